//! The systemd unit that runs ostrakon. Its sandbox allows less than the shell in which `check` runs.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::Access;
use rustix::io::Errno;
use rustix::thread::{self, CapabilitySet};

use super::finding::About;
use super::{Cause, Failure, Findings, Options, Setup, Topic};
use crate::offline::witness;
use crate::sys::root::{Answer, Root};

const PROPERTIES: &str = "--property=LoadState,User,WorkingDirectory,CapabilityBoundingSet,PrivateTmp,ProtectSystem,\
                          ProtectHome,ReadOnlyPaths,InaccessiblePaths,ReadWritePaths,BindPaths,BindReadOnlyPaths,\
                          Environment,EnvironmentFiles";

/// What `PrivateTmp=`, `ProtectHome=` and `ProtectSystem=yes` cover.
const TEMPORARY: [&str; 2] = ["/tmp", "/var/tmp"];
const HOMES: [&str; 3] = ["/home", "/root", "/run/user"];
const SYSTEM: [&str; 3] = ["/usr", "/boot", "/efi"];

/// A witness or a replica may hang.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct OwnUnit {
    pub(crate) name: String,
    /// The absolute path of `NAME.toml` or `NAME.conf`.
    pub(crate) configuration: PathBuf,
    pub(crate) problems: Vec<UnitProblem>,
    /// Whether the configuration is where the unit reads it. Otherwise it is a draft, or a trial by hand.
    is_installed: bool,
    properties: Answer,
}

/// A setting that will not reach the daemon, or a file that it cannot use.
pub(crate) struct UnitProblem {
    /// Its second sentence is the remedy.
    pub(crate) message: String,
    /// The daemon would not start, or would lack an argument or an access restriction.
    pub(crate) is_fatal: bool,
}

impl UnitProblem {
    fn report(&self, cause: Cause, about: &mut About<'_>) {
        const REMEDY: &str = "Allow it with `systemctl edit`";
        match self.is_fatal {
            true => about.refuse_error(cause, &self.message, REMEDY),
            false => about.warn_error(&self.message, REMEDY),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Usage {
    Read,
    /// In place. A missing file is created.
    Write,
    /// The file is replaced, so only its directory matters.
    Create,
}

/// A file that the daemon uses.
pub(crate) struct Need {
    option: &'static str,
    path: PathBuf,
    usage: Usage,
}

impl Need {
    pub(crate) fn new(option: &'static str, path: &Path, usage: Usage) -> Self {
        Self {
            option,
            path: path.to_owned(),
            usage,
        }
    }

    /// The real path of the file, or of the directory in which it is created, and whether this thread lacks
    /// permission for it. `None` if the path hangs.
    fn probe(&self) -> Option<(PathBuf, bool)> {
        let usage: Usage = self.usage;
        let probe = move |path: &Path| {
            let (target, access) = match usage {
                Usage::Read => (path, Access::READ_OK),
                Usage::Write if path.exists() => (path, Access::READ_OK | Access::WRITE_OK),
                Usage::Write | Usage::Create => {
                    (path.parent().unwrap_or(path), Access::WRITE_OK | Access::EXEC_OK)
                }
            };
            let is_denied: bool = rustix::fs::access(target, access) == Err(Errno::ACCESS);
            (
                target.canonicalize().unwrap_or_else(|_| target.to_owned()),
                is_denied,
            )
        };
        witness::call(
            &std::path::absolute(&self.path).unwrap_or_default(),
            PROBE_TIMEOUT,
            probe,
        )
        .ok()
    }
}

impl OwnUnit {
    /// Asks systemd, which knows the drop-ins. Without it, the `packaged` text of the unit counts.
    pub(crate) fn new(
        root: &Root,
        name: String,
        packaged: &str,
        configuration: &Path,
        is_installed: bool,
    ) -> Self {
        let shown: Option<Answer> = is_installed
            .then(|| root.ask("systemctl", &["show", PROPERTIES, "--", &name]).ok())
            .flatten();
        Self {
            properties: shown
                .filter(|shown| shown.value("LoadState") == "loaded")
                .unwrap_or_else(|| Answer(packaged.to_owned())),
            configuration: configuration.to_owned(),
            problems: Vec::new(),
            is_installed,
            name,
        }
    }

    /// The second sentence of `message` is the remedy.
    pub(crate) fn warn(&mut self, message: String) {
        self.problems.push(UnitProblem {
            message,
            is_fatal: false,
        });
    }

    fn list(&self, property: &'static str) -> impl Iterator<Item = String> {
        self.properties
            .values(property)
            .filter_map(shlex::split)
            .flatten()
    }

    /// The variables from `Environment=`.
    pub(crate) fn environment(&self) -> impl Iterator<Item = (String, String)> {
        self.list("Environment").filter_map(|pair| {
            pair.split_once('=')
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
        })
    }

    /// Each `EnvironmentFile=` that systemd reports, and whether it may be missing.
    pub(crate) fn environment_files(&self) -> impl Iterator<Item = (&Path, bool)> {
        let entries = self
            .properties
            .values("EnvironmentFiles")
            .filter_map(|entry| entry.rsplit_once(" (ignore_errors="));
        entries.map(|(path, rest)| (Path::new(path), rest.starts_with("yes")))
    }

    /// `needs` has the files that `options` does not name.
    pub(crate) fn examine(&self, options: &Options, mut needs: Vec<Need>, findings: &mut Findings) {
        let (name, starts_by_hand) = (&self.name, findings.accept().is_ok());
        let mut about = findings.about(Topic::Unit);
        self.problems
            .iter()
            .for_each(|obstacle| obstacle.report(Cause::Options, &mut about));
        needs.extend(needs_of(options));
        let is_root: bool = rustix::process::geteuid().is_root()
            && ["", "root", "0"].contains(&self.properties.value("User"));
        let judge = || {
            let mut obstacles = Vec::from_iter(needs.iter().filter_map(|need| self.obstacle(need)));
            // The unit of a service has no sandbox.
            if obstacles.is_empty() && starts_by_hand && options.service.is_none() {
                obstacles.extend(rehearse_start(options).err().map(|failure| UnitProblem {
                    message: format!("with the capabilities of {name}, {}", failure.why),
                    is_fatal: true,
                }));
            }
            obstacles
        };
        let Some(obstacles) = is_root
            .then(|| with_capabilities(self.capabilities(), judge))
            .flatten()
        else {
            return about.warn(
                format!("the file permissions of {name} were not checked"),
                "That needs root, and a unit without User=",
            );
        };
        obstacles
            .iter()
            .for_each(|obstacle| obstacle.report(Cause::Host, &mut about));
        about.otherwise(match self.is_installed {
            true => format!("the sandbox of {name} blocks none of the configured paths"),
            false => format!("{name} has the file permissions that it needs, but reads its configuration only from /etc/ostrakon"),
        });
    }

    fn capabilities(&self) -> CapabilitySet {
        let Some(names) = self.properties.values("CapabilityBoundingSet").next() else {
            return CapabilitySet::all();
        };
        names
            .to_uppercase()
            .split_whitespace()
            .filter_map(|name| CapabilitySet::from_name(name.strip_prefix("CAP_")?))
            .collect()
    }

    /// Why the unit cannot use a file, with the remedy. This thread has the unit's capabilities.
    fn obstacle(&self, need: &Need) -> Option<UnitProblem> {
        // A trial keeps its files beside its configuration, and has no unit.
        let is_of_trial = |real: &Path| {
            !self.is_installed
                && self
                    .configuration
                    .parent()
                    .is_some_and(|trial| real.starts_with(trial))
        };
        let (why, is_fatal): (String, bool) = match need.probe() {
            None => (
                "may lack access to it, but the path hangs. Check again when it responds".to_owned(),
                false,
            ),
            Some((real, true)) => {
                let why: String = format!(
                    "runs as root without CAP_DAC_OVERRIDE, and has no permission to {} {}. Grant that to the user or the \
                     group root, and let root enter each directory above it",
                    if need.usage == Usage::Read {
                        "read"
                    } else {
                        "write to"
                    },
                    real.display()
                );
                (why, true)
            }
            Some((real, false)) if is_of_trial(&real) => return None,
            Some((real, false)) => (self.misplacement(need, &real)?.to_owned(), self.is_installed),
        };
        let message: String = format!("{} {}: {} {why}", need.option, need.path.display(), self.name);
        Some(UnitProblem { message, is_fatal })
    }

    fn misplacement(&self, need: &Need, real: &Path) -> Option<&'static str> {
        let is_listed_in = |property: &'static str| {
            self.list(property).any(|entry| {
                entry
                    .trim_start_matches(['-', '+'])
                    .split(':')
                    .any(|path| real.starts_with(path))
            })
        };
        if is_listed_in("BindPaths") || is_listed_in("BindReadOnlyPaths") && need.usage == Usage::Read {
            return None;
        }
        let is_below = |directories: &[&str]| directories.iter().any(|directory| real.starts_with(directory));
        let is_hidden_by = |directories: &[&str]| {
            is_below(directories)
                || directories
                    .iter()
                    .any(|directory| need.path.starts_with(directory))
        };
        let is_on = |property: &'static str| !["", "no"].contains(&self.properties.value(property));
        let is_read_only: bool = is_on("ProtectHome") && is_below(&HOMES)
            || is_on("ProtectSystem") && is_below(&SYSTEM)
            || self.properties.value("ProtectSystem") == "full" && is_below(&["/etc"])
            || self.properties.value("ProtectSystem") == "strict" && !is_below(&["/dev"])
            || is_listed_in("ReadOnlyPaths");
        if need.path.is_relative() && !is_on("WorkingDirectory") {
            Some("resolves a relative path from /. Give an absolute path")
        } else if is_on("PrivateTmp") && is_hidden_by(&TEMPORARY) {
            Some(
                "has its own /tmp and /var/tmp (PrivateTmp=), so it does not see this path. Use /etc/ostrakon or /var/lib/ostrakon",
            )
        } else if ["yes", "tmpfs"].contains(&self.properties.value("ProtectHome")) && is_hidden_by(&HOMES) {
            Some("does not see home directories (ProtectHome=). Use /etc/ostrakon or /var/lib/ostrakon")
        } else if is_listed_in("InaccessiblePaths") {
            Some("does not see this path. Remove it from InaccessiblePaths=")
        } else if is_read_only && need.usage != Usage::Read && !is_listed_in("ReadWritePaths") {
            Some(
                "sees this directory read-only. Use /var/lib/ostrakon, or add ReadWritePaths= with `systemctl edit`",
            )
        } else {
            None
        }
    }
}

fn needs_of(options: &Options) -> impl Iterator<Item = Need> {
    let device_usage: Usage = if options.is_voter() {
        Usage::Write
    } else {
        Usage::Read
    };
    [
        ("the device", Some(&options.device), device_usage),
        ("--copy", options.copy.as_ref(), Usage::Write),
        ("--fence-map", options.fence_map.as_ref(), Usage::Read),
        ("--watchdog", options.watchdog.as_ref(), Usage::Write),
        ("--events", options.events_file.as_ref(), Usage::Write),
        ("--metrics-file", options.metrics_file.as_ref(), Usage::Create),
    ]
    .into_iter()
    .filter_map(|(option, path, usage)| Some(Need::new(option, path?, usage)))
}

/// Repeats the examination of a start, in which fence agents and disk commands may need a capability.
fn rehearse_start(options: &Options) -> Result<(), Failure> {
    let (setup, mut findings) = Setup::examine(options.clone());
    if options.copy.is_none()
        && let Some((volume, stack)) = options.open(crate::disk::Access::Read, || true)?
    {
        findings.append(setup.examine_device(&volume, &stack));
    }
    findings.accept().map(drop)
}

/// Runs `work` in a thread that has at most these capabilities, like the threads and programs that it starts.
fn with_capabilities<T: Send>(allowed: CapabilitySet, work: impl FnOnce() -> T + Send) -> Option<T> {
    let restricted = || {
        let mut sets = thread::capabilities(None).ok()?;
        sets.effective &= allowed;
        sets.permitted &= allowed;
        // Otherwise a program of root regains all capabilities.
        thread::set_no_new_privs(true).ok()?;
        thread::set_capabilities(None, sets).ok().map(|()| work())
    };
    std::thread::scope(|scope| {
        std::thread::Builder::new()
            .spawn_scoped(scope, restricted)
            .ok()?
            .join()
            .ok()?
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit(drop_in: &str) -> OwnUnit {
        let text: String = format!(
            "{drop_in}\n{}",
            include_str!("../../packaging/ostrakon-etcd@.service")
        );
        OwnUnit::new(
            &Root::at("/nonexistent".as_ref()),
            String::new(),
            &text,
            "/etc/ostrakon/a.toml".as_ref(),
            true,
        )
    }

    #[test]
    fn a_path_that_the_sandbox_hides_or_protects_is_found_unless_a_drop_in_allows_it() {
        for (path, usage, words, drop_in) in [
            ("/var/tmp/key", Usage::Read, "PrivateTmp", "PrivateTmp=no"),
            (
                "/root/a.img",
                Usage::Write,
                "read-only",
                "ReadWritePaths=/srv -/root",
            ),
            ("/etc/a.sock", Usage::Create, "read-only", "ProtectSystem=yes"),
            ("key", Usage::Read, "relative", "WorkingDirectory=/srv"),
        ] {
            let judge = |drop_in: &str| {
                unit(drop_in).misplacement(&Need::new("", path.as_ref(), usage), path.as_ref())
            };
            assert!(judge("").unwrap().contains(words), "{path}");
            assert_eq!(judge(drop_in), None, "{path}");
        }
    }

    #[test]
    fn capabilities_and_variables_are_read_as_systemctl_shows_them() {
        assert_eq!(unit("").capabilities().iter().count(), 4);
        let shown: OwnUnit = unit(
            "CapabilityBoundingSet=cap_dac_override\nEnvironment=\"A=b c\"\nEnvironmentFiles=/e (ignore_errors=yes)",
        );
        assert_eq!(shown.capabilities(), CapabilitySet::DAC_OVERRIDE);
        assert_eq!(shown.environment().next(), Some(("A".into(), "b c".into())));
        assert!(shown.environment_files().eq([(Path::new("/e"), true)]));
    }
}
