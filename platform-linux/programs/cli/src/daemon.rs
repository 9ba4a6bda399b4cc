//! The long-running subcommands (`mount`, `run` and `etcd`), and how a configuration file becomes their
//! command line. Used before clap parses the arguments, and by `ostrakon check`.
//!
//! The *subject* of a command line is its positional argument: a device, or the NAME of a configuration.

use std::ffi::OsString;
use std::fmt;
use std::sync::LazyLock;

use clap::{Arg, Args as _, Command};
use ostrakon_daemon::setup::{Cause, Failure};

use super::service::file::{self, ServiceFile};
use super::{etcd, host_name, mount_args, run};

static MOUNT: LazyLock<Command> = LazyLock::new(|| mount_args::Args::augment_args(Command::new("mount")));
static RUN: LazyLock<Command> = LazyLock::new(|| run::Args::augment_args(Command::new("run")));

/// A configuration with any of these options describes a service, and so is for `ostrakon run`.
const SERVICE_PARTS: [&str; 5] = [file::PROGRAM, "ocf", "unit", "filesystem", "address"];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Daemon {
    Mount,
    Run,
    Etcd,
}

/// The options of `ostrakon run`, which include those of `mount`.
pub(super) fn run_options() -> impl Iterator<Item = &'static Arg> {
    RUN.get_arguments()
}

/// The index of the subject: the first argument that is neither an option nor an option's value.
pub(super) fn subject_index(words: &[OsString]) -> Option<usize> {
    let mut words = words
        .iter()
        .take_while(|word| *word != "--")
        .enumerate()
        .peekable();
    while let Some((index, word)) = words.next() {
        match etcd::option_name(word) {
            None => return Some(index),
            Some(name) if word.as_encoded_bytes().contains(&b'=') || is_switch(name) => {}
            // Any other option takes the next word as its value, which therefore is not the subject.
            Some(_) => drop(words.next_if(|(_, value)| !value.as_encoded_bytes().starts_with(b"--"))),
        }
    }
    None
}

/// Whether an option of any daemon needs no value.
pub(super) fn is_switch(name: &str) -> bool {
    etcd::is_switch(name)
        || is_on_by_default(name)
        || run_options().any(|option| option.get_long() == Some(name) && !option.get_action().takes_values())
}

/// Whether this is a switch of `mount` that only `=false` turns off.
pub(super) fn is_on_by_default(name: &str) -> bool {
    run_options().any(|option| option.get_long() == Some(name) && option.is_require_equals_set())
}

/// Moves the device or the NAME before the options.
pub(super) fn subject_first(words: &[OsString]) -> Vec<OsString> {
    let mut words = words.to_vec();
    if let Some(index) = subject_index(&words) {
        words[..=index].rotate_right(1);
    }
    words
}

impl Daemon {
    pub(super) const ALL: [Self; 3] = [Self::Mount, Self::Run, Self::Etcd];

    /// The daemon to which this option is exclusive. `None` for a shared or unknown option.
    pub(super) fn owning(option: &str) -> Option<Self> {
        let takes = |command: &Command| {
            command
                .get_arguments()
                .any(|known| known.get_long() == Some(option))
        };
        if option == file::PROGRAM || (takes(&RUN) && !takes(&MOUNT)) {
            return Some(Self::Run);
        }
        etcd::is_gateway_option(option).then_some(Self::Etcd)
    }

    /// The daemon that these options are meant for. `None` if they suit all three.
    pub(super) fn implied_by<'a>(options: impl Iterator<Item = &'a str> + Clone) -> Option<Self> {
        if options.clone().any(|option| SERVICE_PARTS.contains(&option)) {
            return Some(Self::Run);
        }
        // If the options belong to both `run` and `etcd`, choose `etcd`.
        options
            .filter_map(Self::owning)
            .max_by_key(|&owner| owner == Self::Etcd)
    }

    /// The name of its systemd unit for this instance.
    pub(super) fn unit(self, instance: &str) -> String {
        match self {
            Self::Mount => format!("ostrakon@{instance}.service"),
            Self::Run | Self::Etcd => format!("ostrakon-{self}@{instance}.service"),
        }
    }

    /// The text of its packaged unit.
    pub(super) const fn unit_text(self) -> &'static str {
        match self {
            Self::Mount => include_str!("../packaging/ostrakon@.service"),
            Self::Run => include_str!("../packaging/ostrakon-run@.service"),
            Self::Etcd => include_str!("../packaging/ostrakon-etcd@.service"),
        }
    }

    /// Reads the configuration file named by the first argument. `None` if that argument is a device.
    /// Unless the daemon is `known`, the argument is read as by `run`, and an error suggests any daemon's keys.
    pub(super) fn find_file(known: Option<Self>, words: &[OsString]) -> Result<Option<ServiceFile>, Failure> {
        let daemon = known.unwrap_or(Self::Run);
        let [name, given @ ..] = words else {
            return Ok(None);
        };
        if let Some(path) = file::path_of(name) {
            // The target of a link may be on a filesystem that is not mounted yet.
            let cause = if path.is_symlink() && !path.exists() {
                Cause::Host
            } else {
                Cause::Options
            };
            return ServiceFile::load_for(known, path)
                .map(Some)
                .map_err(|why| cause.because(why));
        }

        // The argument names no configuration file. If the other arguments cannot describe a node by
        // themselves, it was probably meant as a NAME, so report the missing file.
        let mut options = given.iter().filter_map(|word| etcd::option_name(word));
        let (needs_file, cause) = match daemon {
            Self::Run => (
                !options.any(|option| option.starts_with("fence") || option == "seat"),
                Cause::Options,
            ),
            Self::Mount | Self::Etcd => (given.is_empty(), Cause::Host),
        };
        if needs_file && let Some(missing) = ServiceFile::missing(name) {
            return Err(cause.because(missing));
        }
        Ok(None)
    }

    /// Replaces the first argument, which names `file`, with the file's options, and resolves host names.
    pub(super) fn expand(
        self,
        words: &[OsString],
        file: Option<ServiceFile>,
    ) -> Result<(Vec<OsString>, ServiceFile), Failure> {
        let (mut words, file) = match file {
            Some(mut file) => {
                let expanded = file.restrict_to(self).and_then(|()| file.arguments(&words[1..]));
                (expanded.map_err(|why| Cause::Options.because(why))?, file)
            }
            None => (words.to_vec(), ServiceFile::default()),
        };

        host_name::resolve(&mut words).map_err(|failure| failure.cause.because(file.locate(failure.why)))?;
        Ok((words, file))
    }
}

impl fmt::Display for Daemon {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Mount => "mount",
            Self::Run => "run",
            Self::Etcd => "etcd",
        })
    }
}
