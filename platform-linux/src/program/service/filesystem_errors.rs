//! Finds an ext4 or btrfs that stays mounted after an error, but refuses writes.
//!
//! An XFS fails every `stat` in that state, which `filesystem::watch` notices.

use std::fs;
use std::path::Path;

use rustix::io::Errno;

use super::Filesystem;
use crate::program::namespace::unescape;

/// Fails if one of these filesystems refuses writes because of an error. Writes nothing.
pub(super) fn check(filesystems: &[Filesystem]) -> Result<(), String> {
    match filesystems
        .iter()
        .find(|each| has_failed(&each.directory) == Some(true))
    {
        Some(failed) => Err(format!(
            "{} refuses writes after an error: see the kernel's log",
            failed.directory
        )),
        None => Ok(()),
    }
}

/// `None` if the mount cannot be found.
fn has_failed(directory: &str) -> Option<bool> {
    let directory = fs::canonicalize(directory).ok()?;
    let table = fs::read("/proc/self/mountinfo").ok()?;
    let table = String::from_utf8_lossy(&table);
    let mount = Mount::find(&table, &directory)?;
    Some(match mount.kind {
        "ext2" | "ext3" | "ext4" => mount.is_forced_read_only() || has_shut_down(&directory),
        "btrfs" => mount.is_forced_read_only(),
        _ => false,
    })
}

/// The mount table of Linux 6.12 shows no error of ext4. But every read of an attribute fails.
fn has_shut_down(directory: &Path) -> bool {
    rustix::fs::getxattr(directory, "user.ostrakon", &mut [0_u8; 0]) == Err(Errno::IO)
}

/// A line of the mount table.
struct Mount<'a> {
    kind: &'a str,
    mount_options: &'a str,
    filesystem_options: &'a str,
}

impl<'a> Mount<'a> {
    /// The topmost mount at this directory.
    fn find(table: &'a str, directory: &Path) -> Option<Self> {
        table.lines().rev().find_map(|line| {
            let (mount, filesystem) = line.split_once(" - ")?;
            let (mut mount, mut filesystem) = (mount.split(' '), filesystem.split(' '));
            mount.nth(4).filter(|path| unescape(path) == directory)?;
            Some(Self {
                kind: filesystem.next()?,
                mount_options: mount.next()?,
                filesystem_options: filesystem.nth(1)?,
            })
        })
    }

    /// An operator's `ro` changes the mount too. An error changes only the filesystem.
    fn is_forced_read_only(&self) -> bool {
        let is_read_only = |option| matches!(option, "ro" | "emergency_ro");
        self.mount_options.starts_with("rw") && self.filesystem_options.split(',').any(is_read_only)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_and_new_kernels_show_an_error_in_the_options_of_the_filesystem() {
        for (mount, filesystem, is_forced) in [
            ("rw,relatime", "rw,errors=remount-ro", false),
            ("ro,relatime", "ro", false),
            ("rw,relatime", "ro,errors=remount-ro", true),
            ("rw,relatime", "rw,errors=remount-ro,emergency_ro", true),
        ] {
            let table = format!(
                "71 52 8:1 / /a\\040b rw - ext4 /dev/covered rw\n\
                 72 71 8:2 / /a\\040b {mount} master:1 - ext4 /dev/shared {filesystem}\n\
                 73 52 8:3 / /other rw - ext4 /dev/other ro\n"
            );
            let found = Mount::find(&table, "/a b".as_ref()).unwrap();
            assert_eq!(
                (found.kind, found.is_forced_read_only()),
                ("ext4", is_forced),
                "{table}"
            );
        }
    }
}
