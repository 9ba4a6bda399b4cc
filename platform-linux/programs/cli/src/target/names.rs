//! Replaces a configuration NAME in a command line by the paths and options that it stands for, before
//! clap parses the line.
//!
//! A bare word can be both a NAME and a relative path. `refuse_ambiguous` decides for all commands
//! whether it may stand for the configuration, so that a script for a local file does not reach a
//! configured volume.
//!
//! A command that is not a daemon reads only `device`, `copy`, `undo-dir`, `server-addr` and `io-timeout`. With a
//! `copy`, the offline store commands, `kv verify` and `dump` read that replica instead of the device.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{Arg, Command};
use ostrakon_linux_shim::disk::Access;
use ostrakon_linux_shim::untrusted::shell_word;
use ostrakon_offline::Volume;
use ostrakon_offline::mirror::assume_undo_dir;

use super::advice::Subject;
use super::configured::{Configured, file_of, is_shadowed};
use super::line::{Line, Operand};
use crate::daemon::Daemon;
use crate::etcd;
use crate::service::file;

/// The size of an image file is a multiple of this.
const SECTOR_BYTES: u64 = 512;

/// The daemon's options that mean the same in each other command that has them.
const IMPLIED_OPTIONS: [&str; 3] = ["copy", "server-addr", "io-timeout-ms"];

const UNDO_DIR: &str = "undo-dir";

/// Adds `--undo-dir` to the offline commands that use a replica's undo file or exports. [`expand`] applies it.
pub(crate) fn accept_undo_dir(root: Command) -> Command {
    root.mut_subcommands(|parent| match parent.get_name() {
        "kv" => add_undo_dir_to(parent, &["verify", "export", "get", "usage"]),
        "mirror" => add_undo_dir_to(parent, &["promote", "undo"]),
        _ => parent,
    })
}

/// Adds the option to the subcommands with these names.
fn add_undo_dir_to(parent: Command, names: &[&str]) -> Command {
    parent.mut_subcommands(|command| {
        if names.contains(&command.get_name()) {
            add_undo_dir(command)
        } else {
            command
        }
    })
}

fn add_undo_dir(command: Command) -> Command {
    let option = Arg::new("undo_dir").long(UNDO_DIR).value_name("DIR");
    let help = "The directory with the undo file of an interrupted resync, if this host has no record of it";
    command.arg(option.value_parser(clap::value_parser!(PathBuf)).help(help))
}

/// Takes the words after `ostrakon`. Returns them for clap, and the volume for the command's advice.
pub(crate) fn expand(root: &Command, words: &[OsString]) -> Result<(Vec<OsString>, Option<Subject>), String> {
    let Some((index, line)) = Line::of(root, words).and_then(|line| Some((line.volume_index()?, line)))
    else {
        return Ok((words.to_vec(), None));
    };

    let argument = Path::new(&line.rest[index]);
    let replica = line.value("copy").map(PathBuf::from);
    // Before the configuration is read, so that the option overrides its key.
    if let Some(directory) = line.value(UNDO_DIR) {
        assume_undo_dir(directory.as_ref());
    }
    refuse_ambiguous(&line, argument)?;

    if line.operand() == Operand::Configuration {
        // Other commands would take the bare word for NAME.conf, so the advice needs a path.
        let is_local = line.is_daemon()
            && file::path_of(argument.as_os_str()).is_none()
            && file_of(argument).is_some_and(|file| file != argument)
            && is_shadowed(argument);
        let subject = if is_local {
            Subject::Device(argument.to_owned(), replica)
        } else {
            Subject::Argument(argument.to_owned(), replica)
        };
        return Ok((words.to_vec(), Some(subject)));
    }

    let Some(configured) = configuration(argument)? else {
        return Ok((
            words.to_vec(),
            Some(Subject::Device(argument.to_owned(), replica)),
        ));
    };

    let mut rest = line.rest.to_vec();
    rest[index] = path_for(&line, argument, &configured)?.into();
    let implied: Vec<OsString> = IMPLIED_OPTIONS
        .into_iter()
        .filter(|option| line.option(option).is_some() && !line.has(option))
        .filter_map(|option| Some(format!("--{option}={}", configured.value(option)?).into()))
        .collect();
    let expanded = [&words[..words.len() - rest.len()], &implied, &rest].concat();
    Ok((expanded, Some(Subject::Argument(argument.to_owned(), replica))))
}

fn path_for(line: &Line<'_>, name: &Path, configured: &Configured) -> Result<PathBuf, String> {
    match (line.operand(), configured.replica()) {
        (Operand::Data, Some(replica)) => Ok(replica),
        (_, Some(_)) if line.command == "format" => Err(format!(
            "{} configures a replicated volume; expected a shared disk. See `ostrakon mirror create --help`",
            name.display()
        )),
        (Operand::Mirror, None) if !line.has("copy") => Err(format!(
            "{} configures no replica. Set the key `copy` to the path of this host's replica",
            name.display()
        )),
        _ => Ok(configured.device.clone()),
    }
}

/// The configuration that the argument means. `None` if it means a path.
fn configuration(argument: &Path) -> Result<Option<Configured>, String> {
    let Some(file) = file_of(argument) else {
        return Ok(None);
    };

    // An image file, or one that the command will create, may have any extension. So a `*.toml` or `*.conf`
    // that fails to load is taken as a path, unless its size shows that it cannot be an image.
    let is_text = file
        .metadata()
        .is_ok_and(|found| !found.len().is_multiple_of(SECTOR_BYTES));
    match Configured::resolve(argument) {
        Err(_) if file == argument && !is_text => Ok(None),
        resolved => resolved.map(Some),
    }
}

/// Refuses the bare NAME of a configuration if the line could also mean a file in the working directory.
fn refuse_ambiguous(line: &Line<'_>, argument: &Path) -> Result<(), String> {
    // A daemon does not read NAME.conf.
    let file = if line.is_daemon() {
        file::path_of(argument.as_os_str())
    } else {
        file_of(argument)
    };
    // If the argument is itself the path of the configuration file, it is not ambiguous.
    let Some(file) = file.filter(|file| file != argument) else {
        return Ok(());
    };

    let why = if prefers_configuration(line, argument) {
        None
    } else if is_shadowed(argument) {
        Some("is both a configuration and a file in the working directory")
    } else if would_create_file(line, argument) {
        Some("could be a configuration or a new file in the working directory")
    } else {
        None
    };
    let why = why.or_else(|| {
        overwrites(line).then_some("could be a file or a configuration, and --force overwrites data")
    });

    why.map_or(Ok(()), |why| {
        Err(format!(
            "{} {why}. Use {} for the file, or {} for the configuration",
            shell_word(argument),
            shell_word(Path::new(".").join(argument)),
            shell_word(file)
        ))
    })
}

/// Whether the line means the configuration even beside a file of the same name.
fn prefers_configuration(line: &Line<'_>, name: &Path) -> bool {
    let options = line.rest.iter().filter_map(|word| etcd::option_name(word));
    let can_serve_file = match &*line.command {
        "mount" | "etcd" => true,
        "check" => Daemon::implied_by(options) == Some(Daemon::Etcd),
        _ => false,
    };

    match line.operand() {
        // The units pass a bare NAME in the root directory, so only a volume there may stop a daemon.
        Operand::Configuration if can_serve_file && Volume::open(name, Access::Read).is_ok() => false,
        Operand::Configuration => file::path_of(name.as_os_str()).is_some(),
        // With a path, --copy is required.
        Operand::Mirror => !line.has("copy"),
        Operand::Device | Operand::Data => false,
    }
}

/// Whether the line also makes sense for a file that does not exist yet.
fn would_create_file(line: &Line<'_>, name: &Path) -> bool {
    match (line.operand(), line.value("copy")) {
        (Operand::Mirror, Some(replica)) => !has_replica(name, replica.as_ref()),
        _ => line.command == "format" && line.has("size"),
    }
}

fn overwrites(line: &Line<'_>) -> bool {
    let can_overwrite = matches!(&*line.command, "format" | "mirror create")
        || (line.operand() == Operand::Mirror && line.has("copy"));
    can_overwrite && line.has("force")
}

fn has_replica(name: &Path, replica: &Path) -> bool {
    let full =
        |path: &Path| -> Option<PathBuf> { path.canonicalize().or_else(|_| std::path::absolute(path)).ok() };
    Configured::resolve(name).is_ok_and(|configured| {
        configured
            .replica()
            .is_some_and(|own| full(&own) == full(replica))
    })
}
