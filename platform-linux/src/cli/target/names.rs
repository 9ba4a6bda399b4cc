//! Replaces a configuration NAME in a command line by the paths and options that it stands for, before
//! clap parses the line.
//!
//! A bare word can be both a NAME and a relative path. A line that works with the path keeps that
//! meaning, so that a script for a local file does not reach a configured volume.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::Command;

use super::advice::Subject;
use super::configured::{Configured, file_of, is_shadowed};
use super::line::{Line, Operand};
use crate::stderr_log::log_error;
use crate::untrusted::shell_word;

/// The size of an image file is a multiple of this.
const SECTOR_BYTES: u64 = 512;

/// The daemon's options that mean the same in each other command that has them.
const IMPLIED_OPTIONS: [&str; 3] = ["copy", "server-addr", "io-timeout-ms"];

/// Takes the words after `ostrakon`. Returns them for clap, and the volume for the command's advice.
pub(in crate::cli) fn expand(
    root: &Command,
    words: &[OsString],
) -> Result<(Vec<OsString>, Option<Subject>), String> {
    let Some((index, line)) = Line::of(root, words).and_then(|line| Some((line.volume_index()?, line)))
    else {
        return Ok((words.to_vec(), None));
    };
    let argument = Path::new(&line.rest[index]);
    let replica = line.value("copy").map(PathBuf::from);
    if line.operand() == Operand::Configuration {
        // Only these two prefer a volume in the working directory.
        let is_local = matches!(&*line.command, "mount" | "etcd")
            && file_of(argument).is_some_and(|file| file != argument)
            && is_shadowed(argument);
        let subject = if is_local {
            Subject::Device(argument.to_owned(), replica)
        } else {
            Subject::Argument(argument.to_owned(), replica)
        };
        return Ok((words.to_vec(), Some(subject)));
    }
    let Some(configured) = configuration(&line, argument)? else {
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

/// The configuration that the argument means in this line. `None` if it means a path.
fn configuration(line: &Line<'_>, argument: &Path) -> Result<Option<Configured>, String> {
    let Some(file) = file_of(argument) else {
        return Ok(None);
    };
    if file == argument && argument.extension().is_some() {
        // An image file, or one that the command will create, may have any extension.
        let is_text = file
            .metadata()
            .is_ok_and(|found| !found.len().is_multiple_of(SECTOR_BYTES));
        return match Configured::resolve(argument) {
            Err(_) if !is_text => Ok(None),
            resolved => resolved.map(Some),
        };
    }
    let name = shell_word(argument);
    let file = shell_word(file);
    let choice = format!("Use ./{name} for the file, or {file} for the configuration");
    let (is_path, overwrites) = match (line.operand(), line.value("copy")) {
        // With a path, --copy is required.
        (Operand::Mirror, None) => (false, line.command == "mirror create"),
        (Operand::Mirror, Some(replica)) => (
            is_shadowed(argument) || !has_replica(argument, replica.as_ref()),
            true,
        ),
        _ if line.command == "format" => (is_shadowed(argument) || line.has("size"), true),
        _ => (is_shadowed(argument), false),
    };
    if is_path {
        log_error(format_args!(
            "warning: {name} is interpreted as a file in the working directory. {choice}"
        ));
        Ok(None)
    } else if overwrites && line.has("force") {
        Err(format!(
            "{name} could be a file or a configuration, and --force overwrites data. {choice}"
        ))
    } else {
        Configured::resolve(argument).map(Some)
    }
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
