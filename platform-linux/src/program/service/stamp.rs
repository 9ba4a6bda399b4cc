//! Detects a filesystem that is a clone or an older copy of the one on which the service last ran.
//!
//! Before the program starts, the steward (the process that mounts a service's filesystems) writes a *stamp*
//! to an extended attribute of each filesystem's root directory. The hosts tell each other of the newest
//! stamp (`placement::stamps`). Only a filesystem that demonstrably lacks it is refused.
//!
//! The leader announces a stamp once it is durable. Each host keeps the newest one that it has heard of in
//! `/var/lib/ostrakon/VOLUME.NODE/stamp`.

use std::fs::File;
use std::io;

use rustix::fs::{XattrFlags, fgetxattr, fsetxattr};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::Filesystem;
use crate::stderr_log::log_error;

/// The steward's variable with the [`StampCheck`] as JSON.
pub(in crate::program) const VARIABLE: &str = "OSTRAKON_STAMP_CHECK";

/// The service's user can neither see nor change an attribute in this namespace.
const ATTRIBUTE: &str = "trusted.ostrakon.stamp";

/// More than the volume's ID and two numbers take.
const VALUE_BYTES_MAX: usize = 128;

/// Orders the starts of a service: the leader's term, and a counter for restarts within it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Stamp(pub(crate) u64, pub(crate) u64);

impl Stamp {
    const fn next(self) -> Self {
        Self(self.0, self.1.saturating_add(1))
    }

    fn to_value(self, volume: &str) -> String {
        format!("{volume} {} {}", self.0, self.1)
    }

    /// `None` for another volume's stamp, whose terms are unrelated.
    fn from_value(value: &[u8], volume: &str) -> Option<Self> {
        let numbers = str::from_utf8(value).ok()?.strip_prefix(volume)?;
        let (term, counter) = numbers.trim_start().split_once(' ')?;
        Some(Self(term.parse().ok()?, counter.parse().ok()?))
    }
}

/// What the node knows of the last start.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StampCheck {
    pub(crate) volume: String,
    pub(crate) newest: Stamp,
    /// The mount points of the filesystems that must have that stamp, or a newer one.
    pub(crate) directories: Vec<String>,
}

/// The result of a [`StampCheck`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StampOutcome {
    /// The stamp is durable on the filesystems at these mount points.
    Stamped(Stamp, Vec<String>),
    /// The service is not started. The text has the cause and the remedy.
    Refused(String),
}

impl StampCheck {
    /// The check that this steward was given, and its leader's term.
    pub(super) fn inherited() -> Option<(Self, u64)> {
        let check = serde_json::from_str(&std::env::var(VARIABLE).ok()?).ok()?;
        Some((check, std::env::var("OSTRAKON_TERM").ok()?.parse().ok()?))
    }

    pub(in crate::program) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("the check has only text and numbers")
    }

    /// Checks all of these mounted filesystems, and only then stamps them.
    pub(super) fn run(&self, term: u64, filesystems: &[Filesystem]) -> StampOutcome {
        // The new stamp must exceed every earlier one. The term alone does not ensure that: a volume that
        // was restored from a backup may have lower terms than its stamps.
        let mut stamp = Stamp(term, 0).max(self.newest.next());
        let mut readable = Vec::new();
        for filesystem in filesystems {
            let directory = &filesystem.directory;
            match self.read(directory) {
                // `None` sorts below every stamp, so this also refuses a filesystem without one.
                Ok(found) if found < Some(self.newest) && self.directories.contains(directory) => {
                    return StampOutcome::Refused(refusal(directory, found));
                }
                Ok(found) => {
                    stamp = stamp.max(found.unwrap_or_default().next());
                    readable.push(directory);
                }
                Err(error) => log_unstamped(directory, &error),
            }
        }

        let value = stamp.to_value(&self.volume);
        let mut stamped = Vec::new();
        for directory in readable {
            match write(directory, &value) {
                Ok(()) => stamped.push(directory.clone()),
                Err(error) => log_unstamped(directory, &error),
            }
        }
        StampOutcome::Stamped(stamp, stamped)
    }

    fn read(&self, directory: &str) -> io::Result<Option<Stamp>> {
        let mut value = [0; VALUE_BYTES_MAX];
        match fgetxattr(File::open(directory)?, ATTRIBUTE, &mut value) {
            Ok(length) => Ok(Stamp::from_value(&value[..length], &self.volume)),
            Err(Errno::NODATA) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

/// Succeeds only if the stamp is durable: a peer would otherwise refuse the right filesystem.
fn write(directory: &str, value: &str) -> io::Result<()> {
    let root = File::open(directory)?;
    // The `fsync` of a directory can succeed although the disk has rejected the commit. The filesystem
    // then refuses the second round.
    for _ in 0..2 {
        fsetxattr(&root, ATTRIBUTE, value.as_bytes(), XattrFlags::empty())?;
        // Without a journal, `fsync` may leave out the attribute's block.
        rustix::fs::syncfs(&root)?;
        root.sync_all()?;
    }
    Ok(())
}

fn refusal(directory: &str, found: Option<Stamp>) -> String {
    let cause = match found {
        Some(_) => "is a clone or a restored copy",
        None => "is a clone, or was reformatted",
    };
    format!(
        "{directory} lacks the stamp of the service's last start, so it {cause}. Attach the shared disk and \
         run `ostrakon cleanup`, or accept its data with `ostrakon trust-disk` on that host"
    )
}

fn log_unstamped(directory: &str, error: &io::Error) {
    if error.kind() != io::ErrorKind::ReadOnlyFilesystem {
        log_error(format_args!(
            "cannot stamp {directory}, so a clone of this filesystem would go undetected: {error}"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attribute_keeps_its_encoding_and_belongs_to_one_volume() {
        assert_eq!(Stamp(7, 2).to_value("ab"), "ab 7 2");
        assert_eq!(Stamp::from_value(b"ab 7 2", "ab"), Some(Stamp(7, 2)));
        for value in [&b"cd 7 2"[..], b"ab 7", b"ab 7 x", b"", b"\xff"] {
            assert_eq!(Stamp::from_value(value, "ab"), None, "{value:?}");
        }
    }

    #[test]
    fn filesystem_whose_stamp_cannot_be_read_is_neither_refused_nor_stamped() {
        let check = StampCheck {
            volume: "ab".to_owned(),
            newest: Stamp(7, 2),
            directories: vec!["/nonexistent".to_owned()],
        };
        let filesystem = "/dev/a=/nonexistent".parse().unwrap();

        assert_eq!(
            check.run(8, &[filesystem]),
            StampOutcome::Stamped(Stamp(8, 0), Vec::new())
        );
    }
}
