//! Placement state that survives a reboot, one small file each: the standby flag, the operator's
//! directives (such as maintenance), the other hosts' longest `io-timeout`, the newest stamp of the
//! service's filesystems, and whether this host's disk is a clone of the shared one. All methods block.

use std::path::{Path, PathBuf};
use std::{fs, io};

use ostrakon_core::{Duration, VolumeId};
use ostrakon_supervisor::service::Stamp;
use ostrakon_sys::inspect;

use super::stamps::StampRecord;
use super::{CloneRecord, Directives};

const COPIED_DISK: &str = "copied-disk";
const TRUSTED_DISK: &str = "trusted-disk";
const STAMP: &str = "stamp";
const WAIVED_STAMP: &str = "waived-stamp";

/// The state directory of one service on one host.
#[derive(Clone, Debug)]
pub struct StateDir(PathBuf);

impl StateDir {
    /// The directory is under `$OSTRAKON_STATE_DIR`, which defaults to `/var/lib` for root, and to
    /// `~/.local/state` for other users.
    pub fn of(volume: VolumeId, node: &str) -> Self {
        Self(
            ostrakon_linux_shim::machine::state_dir()
                .join("ostrakon")
                .join(format!("{volume}.{node}")),
        )
    }

    /// Whether the operator has excluded this host from running the service. An I/O error counts as
    /// `true`, because another host may be repairing the data.
    pub(super) fn is_on_standby(&self) -> bool {
        use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
        // A user may have no home directory, and so no state.
        !inspect::metadata(self.0.join("standby"))
            .is_err_and(|error| matches!(error.kind(), NotFound | NotADirectory | PermissionDenied))
    }

    /// Begins or ends the standby of this host.
    ///
    /// # Errors
    /// An I/O error, with the path.
    pub fn set_standby(&self, on: bool) -> io::Result<()> {
        match (on, self.is_on_standby()) {
            (true, _) => self.write("standby", b""),
            (false, true) => self.remove("standby"),
            (false, false) => Ok(()),
        }
    }

    /// The saved directives. Without a valid file, the defaults apply until the leader sends newer ones.
    pub(super) fn directives(&self) -> Directives {
        let text = inspect::read(self.0.join("directives")).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    pub(super) fn save_directives(&self, directives: &Directives) -> io::Result<()> {
        self.write("directives", &serde_json::to_vec(directives)?)
    }

    /// The longest `io-timeout` of all voters, if it exceeded this host's.
    pub(super) fn longer_write_time(&self) -> Option<Duration> {
        let text = inspect::read(self.0.join("io-timeout-ms")).ok()?;
        serde_json::from_slice(&text).ok().map(Duration::from_millis)
    }

    pub(super) fn save_longer_write_time(&self, time: Option<Duration>) -> io::Result<()> {
        self.write(
            "io-timeout-ms",
            &serde_json::to_vec(&time.map(Duration::as_millis_ceil))?,
        )
    }

    /// Without a valid file, this host has heard of no stamp.
    pub fn stamp_record(&self) -> StampRecord {
        let text = inspect::read(self.0.join(STAMP)).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    pub(super) fn save_stamp_record(&self, record: &StampRecord) -> io::Result<()> {
        self.set(STAMP, Some(record))
    }

    /// The stamp that the operator has excused the filesystems from having.
    pub(super) fn waived_stamp(&self) -> Option<Stamp> {
        serde_json::from_slice(&inspect::read(self.0.join(WAIVED_STAMP)).ok()?).ok()
    }

    pub fn waive_stamp(&self, stamp: Stamp) -> io::Result<()> {
        self.set(WAIVED_STAMP, Some(stamp))
    }

    /// The directories of all of this host's nodes of a volume.
    pub fn all(volume: VolumeId) -> impl Iterator<Item = Self> {
        inspect::entries(&ostrakon_linux_shim::machine::state_dir().join("ostrakon"))
            .filter(move |dir| inspect::name(dir).starts_with(&format!("{volume}.")))
            .map(Self)
    }

    pub fn clone_record(&self) -> Option<CloneRecord> {
        if inspect::metadata(self.0.join(COPIED_DISK)).is_err() {
            return None;
        }

        let text = inspect::read(self.0.join(COPIED_DISK)).unwrap_or_default();
        Some(serde_json::from_slice(&text).unwrap_or(CloneRecord::Unexplained))
    }

    pub fn set_clone_record(&self, record: Option<CloneRecord>) -> io::Result<()> {
        self.set(COPIED_DISK, record)
    }

    /// Whether the operator has vouched for the disk whose superblock has the sequence number `seq`. The next
    /// election changes that number, so a later clone of this machine does not inherit the trust.
    pub(super) fn is_trusted(volume: VolumeId, seq: u64) -> bool {
        inspect::read_to_string(Self::of(volume, "host").0.join(TRUSTED_DISK))
            .is_ok_and(|text| text.parse() == Ok(seq))
    }

    pub fn set_trusted(volume: VolumeId, seq: Option<u64>) -> io::Result<()> {
        Self::of(volume, "host").set(TRUSTED_DISK, seq)
    }

    /// Stores the value as JSON. `None` removes the file, which need not exist.
    fn set(&self, name: &str, value: Option<impl serde::Serialize>) -> io::Result<()> {
        let is_removal = value.is_none();
        match value.map_or_else(
            || self.remove(name),
            |value| self.write(name, &serde_json::to_vec(&value)?),
        ) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && is_removal => Ok(()),
            result => result,
        }
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let removed = fs::remove_file(self.0.join(name)).and_then(|()| fs::File::open(&self.0)?.sync_all());
        removed.map_err(|error| named(&self.0, &error))
    }

    /// Replaces a file atomically and durably.
    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        replace_file(&self.0, name, bytes).map_err(|error| named(&self.0, &error))
    }
}

fn replace_file(directory: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    let file = tempfile::NamedTempFile::new_in(directory)?;
    fs::write(&file, bytes)?;
    file.as_file().sync_all()?;

    // The rename is durable only after the directory is synced.
    file.persist(directory.join(name))?;
    fs::File::open(directory)?.sync_all()
}

fn named(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_state_directory_keeps_standby_mode() {
        let folder = tempfile::tempdir().unwrap();
        let state = StateDir(folder.path().join("loop"));
        assert!(!state.is_on_standby());
        std::os::unix::fs::symlink("loop", &state.0).unwrap();
        assert!(state.is_on_standby());
    }
}
