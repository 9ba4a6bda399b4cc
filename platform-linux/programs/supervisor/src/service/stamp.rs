//! Detects a filesystem that is a clone or an older copy of the one on which the service last ran.
//!
//! Before the program starts, the steward (the process that mounts a service's filesystems) writes a *stamp*
//! to an extended attribute of each filesystem's root directory. It renews the stamp while the program runs.
//! The hosts tell each other of the newest stamp (`placement::stamps`). Only a filesystem that demonstrably
//! lacks it is refused.
//!
//! The leader announces a stamp once it is durable. Each host keeps the newest one that it has heard of in
//! `/var/lib/ostrakon/VOLUME.NODE/stamp`.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::thread;
use std::time::{Duration, Instant};

use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_linux_shim::untrusted::shorten;
use ostrakon_sys::block_device::Sysfs;
use ostrakon_sys::devices;
use rustix::fs::{FsWord, XattrFlags, fgetxattr, fsetxattr};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::Filesystem;

/// Asks the steward to renew the stamp at once. A process without a handler ignores this signal.
pub(crate) const RENEWAL_SIGNAL: i32 = signal_hook::consts::SIGURG;

/// After a crash, a clone that is younger than this goes undetected.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);

/// How often the steward checks that the stamp is still there. `rsync -X` removes it.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// The low bits of a stamp's counter, which count the renewals since the start.
const RENEWAL_BITS: u32 = 32;

/// Leaves space for the rest of a refusal in a host's report.
const DIRECTORY_CHARS_MAX: usize = 44;

/// The C library's constants have another type on some targets.
const ALWAYS_JOURNALLED: [FsWord; 2] = [libc::XFS_SUPER_MAGIC as _, libc::BTRFS_SUPER_MAGIC as _];

/// The steward's variable with the [`StampCheck`] as JSON.
pub(crate) const VARIABLE: &str = "OSTRAKON_STAMP_CHECK";

/// The service's user can neither see nor change an attribute in this namespace.
const ATTRIBUTE: &str = "trusted.ostrakon.stamp";

/// More than the volume's ID and two numbers take.
const VALUE_BYTES_MAX: usize = 128;

/// Orders the states of a filesystem: the leader's term, and a counter for restarts and renewals within it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Stamp(pub u64, pub u64);

impl Stamp {
    const fn next(self) -> Self {
        Self(self.0, self.1.saturating_add(1))
    }

    /// The lowest stamp of a later start.
    const fn next_start(self) -> Self {
        Self(self.0, self.1 | ((1 << RENEWAL_BITS) - 1)).next()
    }

    /// Whether both stamps are from one run of the service.
    pub const fn has_same_start(self, other: Self) -> bool {
        self.0 == other.0 && self.1 >> RENEWAL_BITS == other.1 >> RENEWAL_BITS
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
pub struct StampCheck {
    pub volume: String,
    pub newest: Stamp,
    /// The mount points of the filesystems that must have that stamp, or a newer one.
    pub directories: Vec<String>,
}

/// The result of a [`StampCheck`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StampOutcome {
    /// The stamp is durable on the filesystems at these mount points.
    Stamped(Stamp, Vec<String>),
    /// The same for a later stamp of the running service.
    Renewed(Stamp, Vec<String>),
    /// No filesystem has taken this stamp, and one has lost its last stamp, which must no longer be expected.
    Erased(Stamp),
    /// The service is not started. The text has the cause.
    Refused(String),
}

impl StampCheck {
    /// The check that this steward was given, and its leader's term.
    pub(super) fn inherited() -> Option<(Self, u64)> {
        let check = serde_json::from_str(&std::env::var(VARIABLE).ok()?).ok()?;
        Some((check, std::env::var("OSTRAKON_TERM").ok()?.parse().ok()?))
    }

    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("the check has only text and numbers")
    }

    /// Checks all of these mounted filesystems, and only then stamps them.
    pub(super) fn run(&self, term: u64, filesystems: &[Filesystem]) -> StampOutcome {
        // The new stamp must exceed every earlier one. The term alone does not ensure that: a volume that
        // was restored from a backup may have lower terms than its stamps.
        let mut stamp = Stamp(term, 0).max(self.newest.next_start());
        let mut readable = Vec::new();
        for filesystem in filesystems {
            let directory = &filesystem.directory;
            match File::open(directory).and_then(|root| self.read(&root)) {
                // `None` sorts below every stamp, so this also refuses a filesystem without one.
                Ok(found) if found < Some(self.newest) && self.directories.contains(directory) => {
                    return StampOutcome::Refused(refusal(directory, found));
                }
                Ok(found) => {
                    stamp = stamp.max(found.unwrap_or_default().next_start());
                    readable.push(directory);
                }
                Err(error) => log_unstamped(directory, &error),
            }
        }

        let value = stamp.to_value(&self.volume);
        let mut stamped = Vec::new();
        for directory in readable {
            match File::open(directory).and_then(|root| write(&root, &value)) {
                Ok(()) => stamped.push(directory.clone()),
                Err(error) => log_unstamped(directory, &error),
            }
        }
        StampOutcome::Stamped(stamp, stamped)
    }

    fn read(&self, root: &File) -> io::Result<Option<Stamp>> {
        let mut value = [0; VALUE_BYTES_MAX];
        match fgetxattr(root, ATTRIBUTE, &mut value) {
            Ok(length) => Ok(Stamp::from_value(&value[..length], &self.volume)),
            Err(Errno::NODATA) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Renews the stamp until the process ends. A thread does that, because a write may hang. `stamped` has the mount
    /// points at which the start has succeeded. The others are tried too, because a full disk may get space.
    pub(super) fn keep_renewing(
        self,
        stamp: Stamp,
        mounted: &[Filesystem],
        stamped: &[String],
        report: fn(StampOutcome),
    ) -> io::Result<()> {
        let mut filesystems = Vec::new();
        for Filesystem { directory, .. } in mounted {
            let Ok(found) = std::fs::metadata(directory) else {
                continue;
            };
            let has_stamp = stamped.contains(directory);
            filesystems.push(StampedFilesystem {
                directory: directory.clone(),
                device: found.dev(),
                expected: has_stamp.then_some(stamp),
                has_failed: !has_stamp,
            });
        }
        if filesystems.is_empty() {
            return Ok(());
        }

        let (requests, handler) = UnixStream::pair()?;
        requests.set_read_timeout(Some(READ_INTERVAL))?;
        signal_hook::low_level::pipe::register(RENEWAL_SIGNAL, handler)?;

        let renewer = Renewer {
            check: self,
            stamp,
            filesystems,
        };
        thread::Builder::new().spawn(move || renewer.run(requests, report))?;
        Ok(())
    }
}

struct StampedFilesystem {
    directory: String,
    device: u64,
    /// The last durable stamp, until it is found to be gone.
    expected: Option<Stamp>,
    /// Whether the last renewal has failed here.
    has_failed: bool,
}

impl StampedFilesystem {
    /// The directory is not kept open, because that would make `umount` fail.
    fn open(&self) -> io::Result<File> {
        let root = File::open(&self.directory)?;
        // A stamp on the bare mount point would make the other hosts refuse the right filesystem.
        if root.metadata()?.dev() != self.device {
            return Err(io::Error::other("it is no longer mounted"));
        }
        Ok(root)
    }
}

struct Renewer {
    check: StampCheck,
    stamp: Stamp,
    filesystems: Vec<StampedFilesystem>,
}

impl Renewer {
    fn run(mut self, mut requests: UnixStream, report: fn(StampOutcome)) {
        let mut renewed_at = Instant::now();
        loop {
            let is_requested = requests.read(&mut [0; 64]).is_ok();
            if is_requested || renewed_at.elapsed() >= RENEWAL_INTERVAL || self.has_lost_stamp() {
                renewed_at = Instant::now();
                report(self.renew());
            }
        }
    }

    fn has_lost_stamp(&self) -> bool {
        let mut working = self.filesystems.iter().filter(|each| !each.has_failed);
        working.any(|filesystem| {
            let found = filesystem.open().and_then(|root| self.check.read(&root));
            found.is_ok_and(|found| found != Some(self.stamp))
        })
    }

    fn renew(&mut self) -> StampOutcome {
        self.stamp = self.stamp.next();
        let value = self.stamp.to_value(&self.check.volume);

        let mut stamped = Vec::new();
        let mut is_erased = false;
        for filesystem in &mut self.filesystems {
            let written = filesystem.open().and_then(|root| write(&root, &value));
            match &written {
                Ok(()) => stamped.push(filesystem.directory.clone()),
                Err(_) if filesystem.has_failed => {}
                Err(error) => log_unstamped(&filesystem.directory, error),
            }
            filesystem.has_failed = written.is_err();

            if written.is_ok() {
                filesystem.expected = Some(self.stamp);
            } else if let Ok(found) = filesystem.open().and_then(|root| self.check.read(&root))
                && found < filesystem.expected
            {
                filesystem.expected = None;
                is_erased = true;
            }
        }

        if is_erased && stamped.is_empty() {
            return StampOutcome::Erased(self.stamp);
        }
        StampOutcome::Renewed(self.stamp, stamped)
    }
}

/// Succeeds only if the stamp is durable: a peer would otherwise refuse the right filesystem.
fn write(root: &File, value: &str) -> io::Result<()> {
    // Without a journal, `fsync` may leave out the attribute's block. With one, `syncfs` would only force out the
    // service's dirty pages.
    let needs_syncfs = !has_journal(root)?;

    // The `fsync` of a directory can succeed although the disk has rejected the commit. The filesystem
    // then refuses the second round.
    for _ in 0..2 {
        fsetxattr(root, ATTRIBUTE, value.as_bytes(), XattrFlags::empty())?;
        if needs_syncfs {
            rustix::fs::syncfs(root)?;
        }
        root.sync_all()?;
    }
    Ok(())
}

fn has_journal(root: &File) -> io::Result<bool> {
    let device = devices::numbers(root.metadata()?.dev());
    Ok(ALWAYS_JOURNALLED.contains(&rustix::fs::fstatfs(root)?.f_type)
        || Sysfs::default().has_ext4_journal(device))
}

fn refusal(directory: &str, found: Option<Stamp>) -> String {
    let cause = match found {
        Some(_) => "is a clone or a restored copy",
        None => "is a clone, or was reformatted",
    };
    let directory = shorten(directory, DIRECTORY_CHARS_MAX);
    format!("{directory} lacks the stamp of the last run, so it {cause}")
}

impl StampOutcome {
    /// Whether any filesystem has the new stamp.
    pub const fn has_stamped(&self) -> bool {
        matches!(self, Self::Stamped(_, directories) | Self::Renewed(_, directories) if !directories.is_empty())
    }

    /// Adds the remedy to the cause of a refusal.
    pub fn with_remedy(cause: &str) -> String {
        format!(
            "{cause}. Attach the shared disk and run `ostrakon cleanup`, or accept its data with `ostrakon \
             trust-disk` on that host"
        )
    }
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
    fn start_outranks_every_renewal_of_an_earlier_one() {
        let [first, renewed] = [Stamp(7, 0), Stamp(7, 90)];
        assert!(renewed.has_same_start(first));
        assert!(first.next_start() > renewed && !first.next_start().has_same_start(renewed));
        assert!(!Stamp(8, 0).has_same_start(first));
    }

    #[test]
    fn refusal_fits_into_a_report() {
        let cause = refusal(&"/srv".repeat(100), None);
        assert!(cause.len() <= 120, "{cause}");
        assert!(StampOutcome::with_remedy(&cause).len() <= 240);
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
