//! Guards against keys and values that look like options, as in `kv put DEVICE KEY -V`.
//! clap would silently treat them as options, and a script would believe that its write succeeded.

use std::ffi::OsString;
use std::io;

use ostrakon_linux_shim::untrusted::printable;
use rustix::fs::{FileType, fstat};

use super::session::{CommandError, read_value};
use crate::Exit;

const REMEDY: &str = "If a key or a value begins with a hyphen, put -- before the key, as in \
     `ostrakon kv put DEVICE -- KEY -V`";

/// Rejects a `kv` or `lock` command that has a help or version flag among other arguments, because it
/// would do nothing and exit with 0. Call it when clap has found such a flag. `arguments` begin with the
/// subcommand.
pub(crate) fn refuse_stray_help(root: &clap::Command, arguments: &[OsString]) -> Result<(), String> {
    if !arguments
        .first()
        .is_some_and(|first| first == "kv" || first == "lock")
    {
        return Ok(());
    }

    let mut command = root;
    let mut rest = arguments;
    while let Some(inner) = rest.first().and_then(|word| command.find_subcommand(word)) {
        command = inner;
        rest = &rest[1..];
    }
    if rest.len() <= 1 || command.has_subcommands() {
        return Ok(());
    }

    let remedy = match command.get_name() {
        "txn" => "For a value that begins with a hyphen, use put-stdin",
        "lock" => "A lock name cannot begin with a hyphen",
        _ => REMEDY,
    };
    Err(format!(
        "-h, -V, --help and --version cannot be combined with other arguments, so nothing was done. {remedy}"
    ))
}

/// Reads the value of a `put` from stdin. `kv put DEVICE KEY --json` may mean the value `--json`, so that
/// form requires stdin to be a pipe or a file.
pub(super) fn value_from_input() -> Result<Vec<u8>, CommandError> {
    let is_option = |word: &&OsString| word.len() > 1 && word.as_encoded_bytes().starts_with(b"-");
    let arguments: Vec<_> = std::env::args_os().collect();
    let option = match &arguments[..] {
        [_, _, _, _device, key, value] => [key, value].into_iter().find(is_option),
        _ => None,
    };
    let Some(option) = option else {
        return read_value();
    };

    let ambiguity = format!(
        "{} was parsed as an option, and standard input has no value. {REMEDY}",
        printable(option.as_encoded_bytes())
    );
    if fstat(io::stdin())
        .is_ok_and(|found| FileType::from_raw_mode(found.st_mode) == FileType::CharacterDevice)
    {
        return Err(CommandError::Because(Exit::Usage, ambiguity));
    }
    read_value()
}
