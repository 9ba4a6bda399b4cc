//! Resolves what `ostrakon check` should check: a plain command line, or a configuration as its systemd
//! unit will see it. For a configuration, infers the daemon and reconstructs the unit's arguments and
//! environment.
//!
//! A configuration has up to two kinds of file. `NAME.toml` (`file` below) has the daemon's options.
//! `NAME.conf` (`conf`) is the unit's environment file. The unit passes `OSTRAKON_ARGS` to the daemon, which
//! is just NAME unless `NAME.conf` or a drop-in sets it.

use std::ffi::OsString;
use std::path::Path;

use ostrakon_daemon::setup::{Cause, Failure, OwnUnit, UnitProblem};
use ostrakon_sys::problem::Problem;
use ostrakon_sys::root::Root;

use crate::daemon::{Daemon, subject_first};
use crate::etcd;
use crate::service::environment_file::{EnvironmentFile, SkippedLine};
use crate::service::file::{self, CONFIG_DIR, ServiceFile};
use crate::service::unit_file::{ARGUMENTS, UnitFile};

/// `systemctl enable` links the packaged units here.
const ENABLED_UNITS: &str = "/etc/systemd/system/multi-user.target.wants";

/// The daemon to check, with the arguments and environment that it would get.
pub(super) struct Subject {
    pub(super) daemon: Daemon,
    /// The daemon's arguments, with those from its file.
    pub(super) arguments: Vec<OsString>,
    /// Empty without a `NAME.toml`.
    pub(super) file: ServiceFile,
    /// The unit's environment, or that of this process for a plain command line.
    pub(super) variables: Vec<(OsString, OsString)>,
    /// `None` for a plain command line.
    pub(super) unit: Option<OwnUnit>,
}

fn invalid(why: impl Into<Problem>) -> Failure {
    Cause::Options.because(why)
}

impl Subject {
    /// `typed` holds the arguments after `ostrakon check`.
    pub(super) fn of(typed: &[OsString]) -> Result<Self, Failure> {
        let typed: &[OsString] = &subject_first(typed);
        let first = typed.first().map_or("".as_ref(), OsString::as_os_str);
        let mut conf = UnitFile::load(first).map_err(invalid)?;
        if let Some(conf) = &conf {
            conf.refuse_trailing_comment().map_err(invalid)?;
        }

        // The unit's arguments replace the typed NAME. Further typed options must precede the program.
        let arguments = conf.as_ref().map_or(typed.to_vec(), |conf| {
            let (options, program) = split_program(&conf.arguments);
            [&subject_first(options), &typed[1..], program].concat()
        });
        let by_arguments = implied_by(&arguments);
        let file = Daemon::find_file(by_arguments, &arguments)?;

        // Without either file there is no unit, so the command line is checked as it is.
        let path = conf
            .as_ref()
            .map(|conf| conf.path.clone())
            .or_else(|| file.as_ref()?.paths().next());
        let Some(path) = path.and_then(|path| std::path::absolute(path).ok()) else {
            let daemon = by_arguments.unwrap_or(Daemon::Mount);
            let (arguments, file) = daemon.expand(&arguments, file)?;
            return Ok(Self {
                daemon,
                arguments,
                file,
                variables: std::env::vars_os().collect(),
                unit: None,
            });
        };

        // The unit reads the variables in NAME.conf even if its arguments come from NAME.toml.
        let conf_path = path.with_extension("conf");
        let is_installed = path.parent() == Some(CONFIG_DIR.as_ref());
        // Outside /etc/ostrakon, NAME.conf may be the managed program's own configuration.
        if conf.is_none() && is_installed && conf_path.exists() {
            conf = UnitFile::load(conf_path.as_os_str()).map_err(invalid)?;
        }

        // Choose the daemon by the strongest evidence: the file's keys, the arguments, the enabled unit, and
        // last any hint of etcd.
        let instance = path.file_stem().unwrap_or_default().to_string_lossy();
        let enabled = if is_installed {
            enabled_daemons(&instance)
        } else {
            Vec::new()
        };
        let suggests_etcd =
            conf.as_ref().is_some_and(has_etcd_variables) || (file.is_some() && instance.contains("etcd"));
        let known = (file.as_ref().and_then(ServiceFile::daemon))
            .or(by_arguments)
            .or(enabled.last().copied())
            .or(suggests_etcd.then_some(Daemon::Etcd));
        let daemon = known.unwrap_or(Daemon::Mount);

        let mut unit = OwnUnit::new(
            &Root::default(),
            daemon.unit(&instance),
            daemon.unit_text(),
            &path,
            is_installed,
        );
        if known.is_none() {
            unit.warn(Problem::new(
                format!(
                    "the configuration has neither an etcd gateway nor a program, so it was checked only for \
                     {}",
                    unit.name
                ),
                "If that is not the intended unit, add listen-client-urls or [program]",
            ));
        }
        for other in enabled.into_iter().filter(|&other| other != daemon) {
            unit.warn(Problem::new(
                format!(
                    "{} is enabled, but these settings are for {}",
                    other.unit(&instance),
                    unit.name
                ),
                "Disable the first unit",
            ));
        }

        let environment = examine_environment(&mut unit, conf, daemon).map_err(invalid)?;
        let (arguments, file) = daemon.expand(&arguments, file)?;

        // A single path means that this host has no NAME.host.toml, where its address would be.
        let is_voter = arguments
            .iter()
            .any(|word| etcd::option_name(word) == Some("server-addr"));
        if !is_voter && file.paths().count() == 1 {
            unit.warn(file.locate(Problem::new(
                "there is no server-addr, so this host neither votes nor leads",
                format!(
                    "Unless that is intended, set server-addr in {}",
                    file.describe_host_file()
                ),
            )));
        }

        let variables = environment
            .variables
            .into_iter()
            .map(|(name, value)| (name.into(), value.into()));
        Ok(Self {
            daemon,
            arguments,
            file,
            variables: variables.collect(),
            unit: Some(unit),
        })
    }

    /// Adds the file location to an option error, and mentions ignored lines that may have caused it.
    pub(super) fn explain(&self, why: Problem) -> Failure {
        let may_pass = why.may_pass;
        let mut text = match (&self.unit, self.file.name()) {
            (Some(unit), None) => format!("{}: {why}", unit.configuration.display()),
            _ => self.file.locate(why).to_string(),
        };
        text.extend(
            self.unit
                .iter()
                .flat_map(|unit| &unit.problems)
                .map(|problem| format!(". Also, {}", problem.message)),
        );
        Cause::Options.because(Problem {
            may_pass,
            ..text.into()
        })
    }
}

/// Splits the arguments at `--`, which stays in the second part.
pub(super) fn split_program(words: &[OsString]) -> (&[OsString], &[OsString]) {
    words.split_at(words.iter().position(|word| word == "--").unwrap_or(words.len()))
}

/// The daemon that these arguments are meant for. `None` if they suit all three.
fn implied_by(words: &[OsString]) -> Option<Daemon> {
    let (options, program) = split_program(words);
    let names = options.iter().filter_map(|word| etcd::option_name(word));
    Daemon::implied_by(names.chain(program.first().map(|_| file::PROGRAM)))
}

/// The daemons whose packaged unit is enabled for this NAME.
fn enabled_daemons(instance: &str) -> Vec<Daemon> {
    let is_enabled = |daemon: &Daemon| Path::new(ENABLED_UNITS).join(daemon.unit(instance)).is_symlink();
    Daemon::ALL.into_iter().filter(is_enabled).collect()
}

/// Returns the unit's environment, and notes the settings that it skips or overrides.
fn examine_environment(
    unit: &mut OwnUnit,
    conf: Option<UnitFile>,
    daemon: Daemon,
) -> Result<EnvironmentFile, String> {
    unit.problems.extend(conf.as_ref().and_then(overridden_toml));

    // Keep the arguments that this command checks, to notice below if a drop-in replaces them.
    let checked = conf
        .as_ref()
        .and_then(|conf| conf.environment.variables.get(ARGUMENTS).cloned());
    let environment = environment_of(unit, conf)?;
    for SkippedLine { text, message } in &environment.skipped {
        unit.problems.push(UnitProblem {
            // Without such a line, the daemon would lack arguments or an access restriction.
            is_fatal: text.contains(ARGUMENTS)
                || text.trim_start().starts_with('-')
                || (daemon == Daemon::Etcd && etcd::mentions_restriction(text)),
            message: message.clone(),
        });
    }

    // `%i` is the packaged default, which systemd replaces with NAME.
    let is_checked = |used: &String| match &checked {
        Some(checked) => used == checked,
        None => used == "%i" || daemon.unit(used) == unit.name,
    };
    if !environment.variables.get(ARGUMENTS).is_none_or(is_checked) {
        unit.warn(Problem::new(
            format!(
                "a drop-in of {} sets {ARGUMENTS}, so the unit will not use the settings that were checked",
                unit.name
            ),
            "Remove that line, or pass its arguments to this command",
        ));
    }
    Ok(environment)
}

/// Whether the file is meant for the etcd gateway, even if systemd skips the lines that show it.
fn has_etcd_variables(conf: &UnitFile) -> bool {
    let EnvironmentFile { variables, skipped } = &conf.environment;
    variables.keys().any(|name| name.starts_with("ETCD_"))
        || skipped
            .iter()
            .any(|line| line.text.contains("ETCD_") || etcd::mentions_restriction(&line.text))
}

/// Reports a `NAME.toml` that the unit ignores because of `OSTRAKON_ARGS`. That is fatal if the file is
/// invalid or restricts access.
fn overridden_toml(conf: &UnitFile) -> Option<UnitProblem> {
    let toml = conf.path.with_extension("toml").canonicalize().ok()?;
    let used = conf
        .subject()
        .ok()
        .and_then(|name| file::path_of(name.as_os_str())?.canonicalize().ok());
    (used.as_ref() != Some(&toml)).then(|| UnitProblem {
        message: Problem::new(
            format!(
                "the unit ignores {}, because {} sets {ARGUMENTS}",
                toml.display(),
                conf.path.display()
            ),
            "Remove one of the two",
        ),
        // An invalid file could hold a restriction too, so `None` counts as fatal.
        is_fatal: ServiceFile::find(conf.path.with_extension("toml").as_os_str())
            .ok()
            .flatten()
            .is_none_or(|ignored| ignored.restricts_access()),
    })
}

/// As in systemd, files override `Environment=`, and the files of drop-ins come last.
fn environment_of(unit: &OwnUnit, conf: Option<UnitFile>) -> Result<EnvironmentFile, String> {
    let mut files: Vec<EnvironmentFile> = conf.map(|conf| conf.environment).into_iter().collect();
    for (path, is_optional) in unit
        .environment_files()
        // The unit's own `NAME.conf` is already in the list.
        .filter(|(path, _)| *path != unit.configuration.with_extension("conf"))
    {
        match etcd::gateway::read_bytes(path) {
            Ok(bytes) => files.push(EnvironmentFile::parse(path, &bytes)?),
            Err(_) if is_optional => {}
            Err(error) => {
                return Err(format!(
                    "{}, an EnvironmentFile of {}: {error}",
                    path.display(),
                    unit.name
                ));
            }
        }
    }

    let mut all = EnvironmentFile {
        variables: unit.environment().collect(),
        skipped: Vec::new(),
    };
    for file in files {
        all.variables.extend(file.variables);
        all.skipped.extend(file.skipped);
    }
    Ok(all)
}
