//! Makes sure that the kernel knows the write cache of a SCSI disk.
//!
//! A reserved disk may refuse to describe its cache to a host without a key. If that host scans the
//! disk, as at each boot, its kernel assumes that there is no cache. `fsync` then flushes nothing.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::fs::{MemfdFlags, memfd_create};

use super::layout::stacked;
use crate::complain::complain;
use crate::disk::stack::{name, text};

/// Makes the kernel flush a path, and each device on top of it. The path must be registered.
/// `has_cache` is the answer of the disk, if it has given one. Returns whether there is a cache.
pub(super) fn enable_flushes(path: &Path, has_cache: Option<bool>) -> Result<bool, String> {
    if has_cache.is_none() && skips_flushes(path) {
        // The kernel has other ways to ask. If it finds no cache either, nothing shows one.
        refresh(path).map_err(|error| {
            format!(
                "{} does not describe its write cache, and a scan failed ({error}); expected a writable /sys. See \
                 \"Write caches\" in OPERATING.md",
                name(path)
            )
        })?;
    }
    if !has_cache.unwrap_or_else(|| !skips_flushes(path)) {
        return Ok(false);
    }
    // Each layer takes its setting from the layers below it.
    for layer in stacked(path).iter().rev().filter(|layer| skips_flushes(layer)) {
        let refreshed = refresh(layer);
        let (disk, device) = (name(path), name(layer));
        if skips_flushes(layer) {
            let why = refreshed.map_or_else(|error| error.to_string(), |()| "no change".to_owned());
            return Err(format!(
                "{disk} has a volatile write cache, but the kernel does not flush {device}, and a refresh failed ({why}); \
                 expected \"write back\" in /sys/block/{device}/queue/write_cache. Turn the cache off at the storage, or \
                 see \"Write caches\" in OPERATING.md"
            ));
        }
        complain(format_args!(
            "{disk} has a volatile write cache that the kernel did not know. The kernel now flushes {device}"
        ));
    }
    Ok(true)
}

pub(super) fn skips_flushes(layer: &Path) -> bool {
    text(&layer.join("queue/write_cache")).is_some_and(|cache| cache == "write through")
}

fn refresh(layer: &Path) -> io::Result<()> {
    match text(&layer.join("dm/name")) {
        Some(name) => reload(&name),
        None => std::fs::write(layer.join("device/rescan"), "1"),
    }
}

/// Loads the table of a device-mapper device again.
fn reload(name: &str) -> io::Result<()> {
    let run = |command| dmsetup(command, name, Stdio::null());
    let reload = match run("info --columns --noheadings --options attr")?.trim() {
        "L--w" => "reload",
        "L--r" => "reload --readonly",
        _ => return Err(io::Error::other("it is suspended, or has an inactive table")),
    };
    let table = run("table")?;
    // Other tables may be incomplete. That of an encrypted disk shows zeros in place of its key.
    let is_plain = |line: &str| matches!(line.split(' ').nth(2), Some("linear" | "striped" | "multipath"));
    if table.is_empty() || !table.lines().all(is_plain) {
        return Err(io::Error::other("it is no plain volume or multipath device"));
    }
    // With a pipe, dmsetup could load half a table if this process is killed.
    let input = File::from(memfd_create("table", MemfdFlags::CLOEXEC)?);
    input.write_all_at(table.as_bytes(), 0)?;
    dmsetup(reload, name, input.into())?;
    let resumed = run("resume --noflush --nolockfs --noudevsync");
    resumed.map(drop).inspect_err(|_| drop(run("clear")))
}

fn dmsetup(command: &str, device: &str, input: Stdio) -> io::Result<String> {
    let failed = |why: &str| io::Error::other(format!("dmsetup {command}: {}", why.trim()));
    let output = Command::new("dmsetup")
        .args(command.split(' '))
        .arg(device)
        .stdin(input)
        .output();
    let output = output.map_err(|error| failed(&error.to_string()))?;
    match output.status.success() {
        true => String::from_utf8(output.stdout).map_err(io::Error::other),
        false => Err(failed(&String::from_utf8_lossy(&output.stderr))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The folders are a forged sysfs, in which no refresh has an effect.
    #[test]
    fn a_disk_with_a_cache_is_refused_unless_every_layer_flushes() {
        for (has_cache, lower, upper, refusal) in [
            (Some(true), "back", "back", None),
            (Some(true), "through", "through", Some("not flush sda")),
            (Some(true), "back", "through", Some("not flush dm-0")),
            (Some(false), "through", "through", None),
            (None, "through", "through", Some("a scan failed")),
            (None, "back", "through", Some("not flush dm-0")),
        ] {
            let sys = tempfile::tempdir().unwrap();
            for (layer, mode) in [("sda", lower), ("sda/holders/dm-0", upper)] {
                let queue = sys.path().join(layer).join("queue");
                std::fs::create_dir_all(&queue).unwrap();
                std::fs::write(queue.join("write_cache"), format!("write {mode}\n")).unwrap();
            }
            let result = enable_flushes(&sys.path().join("sda"), has_cache);
            match refusal {
                None => assert_eq!(result.ok(), has_cache),
                Some(words) => assert!(result.unwrap_err().contains(words)),
            }
        }
    }
}
