//! Checks a configuration against the systemd unit that will run ostrakon. The unit's sandbox allows less
//! than the shell that runs `ostrakon check`, so this module models its mounts, and repeats the file and
//! startup checks on a thread with the unit's groups and capabilities.
//!
//! The unit lacks `CAP_DAC_OVERRIDE`, so it cannot read another user's private files. A drop-in can also block the
//! daemon's own files: locks in `/run/ostrakon`, state in `/var/lib/ostrakon` and `/var/lib/ostrakon-mounts`, or a
//! replica's undo file. `check` fails for those only if the locks are certainly blocked.
//!
//! `check` picks the unit from the keys, or else takes the enabled one, or `ostrakon-etcd@` if NAME contains
//! "etcd". With another user, another root directory or a bind mount from elsewhere, it warns that it has not
//! checked the files.

mod credentials;
mod files;
mod mounts;
mod properties;

use std::ffi::OsString;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use ostrakon_linux_shim::net::port;
use ostrakon_sys::problem::Problem;
use ostrakon_sys::root::Root;

use self::credentials::Credentials;
pub use self::files::{FileUsage, NeededFile};
use self::mounts::{Mounts, Visibility};
use self::properties::Properties;
use super::finding::TopicFindings;
use super::{Cause, Failure, Findings, Options, Setup, Topic};

/// With these settings the unit has another user or another root directory, which `check` cannot imitate.
const UNPREDICTABLE: [&str; 4] = ["DynamicUser", "PrivateUsers", "RootDirectory", "RootImage"];

/// The systemd unit that will run ostrakon with the configuration that is being checked.
pub struct OwnUnit {
    pub name: String,
    /// The absolute path of `NAME.toml` or `NAME.conf`.
    pub configuration: PathBuf,
    /// What the caller has found before [`examine`](Self::examine), which reports it.
    pub problems: Vec<UnitProblem>,
    /// Whether the configuration is in /etc/ostrakon. Otherwise it is a draft, or is meant to be run by hand.
    is_installed: bool,
    properties: Properties,
}

/// A setting that will not reach the daemon, or a file that it cannot use.
pub struct UnitProblem {
    pub message: Problem,
    /// The daemon would not start, or would lack an argument or an access restriction.
    pub is_fatal: bool,
}

impl UnitProblem {
    fn report(&self, cause: Cause, about: &mut TopicFindings<'_>) {
        const REMEDY: &str = "Allow it with `systemctl edit`";
        if self.is_fatal {
            about.refuse_error(cause, self.message.clone(), REMEDY);
        } else {
            about.warn_error(self.message.clone(), REMEDY);
        }
    }
}

impl OwnUnit {
    /// Queries systemd, which includes the drop-ins. Falls back on `packaged`, the text of the shipped unit.
    pub fn new(root: &Root, name: String, packaged: &str, configuration: &Path, is_installed: bool) -> Self {
        let shown = if is_installed {
            Properties::of_unit(root, &name)
        } else {
            None
        };
        Self {
            properties: shown.unwrap_or_else(|| Properties::of_text(packaged)),
            configuration: configuration.to_owned(),
            problems: Vec::new(),
            is_installed,
            name,
        }
    }

    pub fn warn(&mut self, message: Problem) {
        self.problems.push(UnitProblem {
            message,
            is_fatal: false,
        });
    }

    /// The variables from `Environment=`.
    pub fn environment(&self) -> impl Iterator<Item = (String, String)> {
        self.properties.list("Environment").filter_map(|pair| {
            pair.split_once('=')
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
        })
    }

    /// Each `EnvironmentFile=` that systemd reports, and whether it may be missing.
    pub fn environment_files(&self) -> impl Iterator<Item = (&Path, bool)> {
        self.properties.environment_files()
    }

    /// The directories that systemd creates before each start, so that they may be missing now.
    pub fn managed_directories(&self) -> Vec<PathBuf> {
        mounts::managed_directories(&self.properties)
    }

    /// The directories whose mounts the unit cannot see.
    pub fn hidden_directories(&self) -> Vec<PathBuf> {
        let entries =
            (self.properties.list("TemporaryFileSystem")).chain(self.properties.list("InaccessiblePaths"));
        entries
            .filter_map(|entry| Some(entry.trim_start_matches(['-', '+']).split(':').next()?.into()))
            .collect()
    }

    /// Checks that the unit can start, and can use each file.
    ///
    /// `needs` has the files that `options` does not name. `variables` are the unit's environment.
    pub fn examine(
        &self,
        options: &Options,
        mut needs: Vec<NeededFile>,
        variables: &[(OsString, OsString)],
        findings: &mut Findings,
    ) {
        let name = &self.name;
        // Ask before this function adds refusals of its own, which concern only the unit.
        let starts_by_hand = findings.accept().is_ok();
        let mut about = findings.about(Topic::Unit);
        for obstacle in &self.problems {
            obstacle.report(Cause::Options, &mut about);
        }

        let unchecked = format!("the file permissions of {name} were not checked");
        if let Some(setting) = UNPREDICTABLE
            .iter()
            .find(|setting| self.properties.is_on(setting))
        {
            return about.warn(
                format!("{unchecked}, because it has {setting}="),
                "Start the unit, and read its log",
            );
        }
        let credentials = match Credentials::of(&self.properties) {
            Ok(credentials) => credentials,
            Err(why) => {
                return about.refuse_error(
                    Cause::Host,
                    why.after(format_args!("{name} has ")),
                    "Correct the unit",
                );
            }
        };

        let mounts = Mounts::of(&self.properties);
        for (setting, path) in &mounts.missing {
            about.refuse(
                Cause::Host,
                format!(
                    "systemd will not start {name}, because the path {} in its {setting}= does not exist",
                    path.display()
                ),
                if path.starts_with("/run") {
                    "Specify /run itself, because its subdirectories are lost at reboot"
                } else {
                    "Create that path, or prefix it with - to make it optional"
                },
            );
        }

        needs.extend(files::named_by(options));
        if self.is_installed {
            needs.extend(files::created_by(options, variables));
        }

        // The check keeps this process's user, and changes only the groups and capabilities of a thread.
        let is_root = rustix::process::geteuid().is_root()
            && ["", "root", "0"].contains(&self.properties.value("User"));
        // systemd will chown these directories before the start, so their permissions now mean nothing.
        let mut reassigned = self.managed_directories();
        reassigned.retain(|directory| files::gets_new_owner(directory, credentials.group));

        let find_problems = || self.find_problems(options, &needs, &mounts, &reassigned, starts_by_hand);
        let obstacles = if is_root {
            credentials.run(find_problems)
        } else {
            None
        };
        let Some(obstacles) = obstacles else {
            return about.warn(
                unchecked,
                "This requires running as root, in a unit without User=",
            );
        };
        for obstacle in &obstacles {
            obstacle.report(Cause::Host, &mut about);
        }
        about.otherwise(if self.is_installed {
            format!("the sandbox of {name} blocks none of the configured paths")
        } else {
            format!(
                "{name} has the file permissions that it needs, but reads its configuration only from \
                 /etc/ostrakon"
            )
        });
    }

    /// Checks each file, and then the startup. Must run with the unit's credentials.
    fn find_problems(
        &self,
        options: &Options,
        needs: &[NeededFile],
        mounts: &Mounts,
        reassigned: &[PathBuf],
        starts_by_hand: bool,
    ) -> Vec<UnitProblem> {
        let mut problems: Vec<UnitProblem> = needs
            .iter()
            .filter_map(|need| self.file_problem(need, mounts, reassigned))
            .collect();

        // A failed dry run is blamed on the unit's capabilities, so skip it if it must fail anyway.
        let may_start = starts_by_hand && !problems.iter().any(|problem| problem.is_fatal);
        // The unit of a service has no sandbox, and so needs no dry run.
        if may_start
            && options.service.is_none()
            && !needs.iter().any(|need| awaits_owner(need, reassigned))
            && let Err(failure) = dry_run_start(options)
        {
            let name = &self.name;
            problems.push(UnitProblem {
                message: failure
                    .why
                    .after(format_args!("with the capabilities of {name}, ")),
                is_fatal: true,
            });
        }
        problems
    }

    /// Why the unit cannot use a file, with the remedy. Must run with the unit's credentials. Permissions
    /// below `reassigned` are ignored, because systemd will chown those directories.
    fn file_problem(
        &self,
        need: &NeededFile,
        mounts: &Mounts,
        reassigned: &[PathBuf],
    ) -> Option<UnitProblem> {
        let problem = |why: Problem, is_fatal: bool| Some(self.problem_of(need, why, is_fatal));

        let Some((real, is_denied)) = need.probe() else {
            return problem(
                Problem::new(
                    "may lack access to this path, which could not be checked because it hangs",
                    "Check again when it responds",
                ),
                false,
            );
        };

        if mounts.visibility(&real) == Visibility::Replaced {
            return problem(
                Problem::new(
                    "sees a different directory at this path, which was not checked",
                    "Start the unit, and read its log",
                ),
                false,
            );
        }
        if is_denied && !reassigned.iter().any(|directory| real.starts_with(directory)) {
            let why = Problem::new(
                format!(
                    "runs as root without CAP_DAC_OVERRIDE, and has no permission to {} {}",
                    if need.usage == FileUsage::Read {
                        "read"
                    } else {
                        "write to"
                    },
                    real.display()
                ),
                "Grant that permission to the user or group root, with search permission on all parent \
                 directories",
            );
            return problem(why, true);
        }

        // Files beside an uninstalled configuration belong to a manual test, which has no sandbox.
        if !self.is_installed
            && self
                .configuration
                .parent()
                .is_some_and(|trial| real.starts_with(trial))
        {
            return None;
        }
        if mounts.visibility(&real) == Visibility::Uncertain && need.usage != FileUsage::Read {
            return problem(
                Problem::new(
                    "can write there only with some versions of systemd",
                    "Add ReadWritePaths=/run with `systemctl edit`",
                ),
                false,
            );
        }

        // A draft is not run by the unit yet, so the sandbox only earns it a warning.
        problem(self.path_problem(need, &real, mounts)?, self.is_installed)
    }

    /// Adds the file and the unit's name to `why`. The problem of an optional file is never fatal.
    fn problem_of(&self, need: &NeededFile, why: Problem, is_fatal: bool) -> UnitProblem {
        let loss = need.loss.map(|loss| format!(", so {loss}")).unwrap_or_default();
        let text = format!(
            "{} {}: {} {}{loss}",
            need.option,
            need.path.display(),
            self.name,
            why.text
        );
        UnitProblem {
            message: Problem { text, ..why }.on(need.option),
            is_fatal: is_fatal && need.loss.is_none(),
        }
    }

    /// Why the sandbox hides this path or makes it read-only. `real` is the path without symlinks.
    fn path_problem(&self, need: &NeededFile, real: &Path, mounts: &Mounts) -> Option<Problem> {
        if need.path.is_relative() && !self.properties.is_on("WorkingDirectory") {
            return Some(Problem::new(
                "resolves a relative path from /",
                "Specify an absolute path",
            ));
        }

        // A symbolic link must be visible too.
        let visibility = match mounts.visibility(&need.path) {
            hidden @ (Visibility::Private(_) | Visibility::Empty(_) | Visibility::Inaccessible(_)) => hidden,
            _ => mounts.visibility(real),
        };
        match visibility {
            // Nobody else needs to see scratch files, so a private directory serves as well.
            Visibility::Private(_) if need.usage == FileUsage::Scratch => None,
            Visibility::Private(setting) | Visibility::Empty(setting) | Visibility::Inaccessible(setting) => {
                Some(Problem::new(
                    format!("does not see this path, because of {setting} in its sandbox"),
                    "Move the file, or change that setting with `systemctl edit`",
                ))
            }
            Visibility::Protected | Visibility::ReadOnly if need.usage != FileUsage::Read => {
                Some(Problem::new(
                    format!("sees {} read-only", real.display()),
                    "Allow it with `systemctl edit`: add ReadWritePaths=, or StateDirectory= below /var/lib, \
                     or RuntimeDirectory= below /run",
                ))
            }
            _ => None,
        }
    }
}

/// Whether this file is inaccessible now, but is in a directory that systemd will chown before the start.
fn awaits_owner(need: &NeededFile, reassigned: &[PathBuf]) -> bool {
    reassigned
        .iter()
        .any(|directory| need.path.starts_with(directory))
        && need.probe().is_some_and(|(_, is_denied)| is_denied)
}

/// Repeats the startup checks, because ports, fence agents and disk commands may need a capability that
/// the unit lacks.
fn dry_run_start(options: &Options) -> Result<(), Failure> {
    let is_forbidden =
        |addr: &SocketAddr| port::hold(*addr).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
    if let Some(addr) = [options.server_addr, options.replica_addr()]
        .into_iter()
        .flatten()
        .find(is_forbidden)
    {
        return Err(Cause::Host.because(Problem::new(
            format!("it is not permitted to listen at {addr}"),
            "Allow CAP_NET_BIND_SERVICE with `systemctl edit`",
        )));
    }

    let (setup, mut findings) = Setup::examine(options.clone());
    if options.replica.is_none()
        && let Some((volume, stack)) = options.open(ostrakon_linux_shim::disk::Access::Read, || true)?
    {
        findings.append(setup.examine_device(&volume, &stack));
    }
    findings.accept().map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit(drop_in: &str) -> OwnUnit {
        let text = format!(
            "{drop_in}\n{}",
            include_str!("../../../../../packaging/ostrakon-etcd@.service")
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
    fn reports_sandboxed_path_unless_drop_in_allows_it() {
        for (path, usage, words, drop_in) in [
            ("/var/tmp/key", FileUsage::Read, "PrivateTmp", "PrivateTmp=no"),
            (
                "/root/a.img",
                FileUsage::Write,
                "read-only",
                "ReadWritePaths=/usr -/root",
            ),
            ("/etc/a.sock", FileUsage::Create, "read-only", "ProtectSystem=yes"),
            ("key", FileUsage::Read, "relative", "WorkingDirectory=/srv"),
        ] {
            let judge = |drop_in: &str| {
                let unit = unit(drop_in);
                unit.path_problem(
                    &NeededFile::new("", path.as_ref(), usage),
                    path.as_ref(),
                    &Mounts::of(&unit.properties),
                )
            };
            assert!(judge("").unwrap().to_string().contains(words), "{path}");
            assert_eq!(judge(drop_in), None, "{path}");
        }
    }

    #[test]
    fn parses_environment_from_systemctl() {
        let shown = unit("Environment=\"A=b c\"\nEnvironmentFiles=/e (ignore_errors=yes)");
        assert_eq!(shown.environment().next(), Some(("A".into(), "b c".into())));
        assert!(shown.environment_files().eq([(Path::new("/e"), true)]));
    }
}
