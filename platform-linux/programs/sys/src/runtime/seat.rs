//! A lock that allows only one process per host to use a *seat*, one of the two leader slots of a volume
//! without a fence (F2). The file also records how the seat's last node (*mount*) ended. After a clean
//! end, the next one need not wait for W, the longest time that a write can stay in flight.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};

use ostrakon_core::store::SeatNumber;
use ostrakon_core::{Rid, VolumeId};
use ostrakon_linux_shim::machine;
use rustix::fs::FlockOperation;
use rustix::io::Errno;

use super::{Found, RuntimeDir};

/// Held while a process uses a seat.
#[derive(Debug)]
pub struct SeatLock {
    file: File,
    dir: RuntimeDir,
    volume: VolumeId,
}

/// What the last mount with a seat has left on this host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LastMount {
    /// None of its writes can still land, and it left this signature on the device. A different signature
    /// there means that a node with another runtime directory has used the seat since.
    Quiet(u64),
    /// One of its requests is still in the kernel.
    Hangs,
    /// A write that has failed, or that was issued before a boot, may land within W.
    Unknown,
}

impl RuntimeDir {
    /// `None` if another process has the lock.
    pub fn lock_seat(&self, volume: VolumeId, seat: SeatNumber) -> io::Result<Option<SeatLock>> {
        let path = self.make_dir(volume)?.join(format!("seat{seat}"));
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        let mut options = OpenOptions::new();
        let file = options
            .read(true)
            .write(true)
            .create(true)
            .mode(0o600)
            .open(&path);
        let file = file.map_err(named)?;

        let dir = self.clone();
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(SeatLock { file, dir, volume })),
            Err(Errno::WOULDBLOCK) => Ok(None),
            Err(errno) => Err(named(errno.into())),
        }
    }
}

impl SeatLock {
    pub fn last_mount(&self) -> LastMount {
        let mut bytes = [0; 128];
        let length = self.file.read_at(&mut bytes, 0).unwrap_or(0);
        let text = String::from_utf8_lossy(&bytes[..length]);

        let number = |hex| u64::from_str_radix(hex, 16).ok();
        let lives = |rid| matches!(self.dir.look(self.volume, rid), Found::Alive(_));
        match text.split(' ').collect::<Vec<_>>()[..] {
            ["quiet", boot, hex] if machine::is_this_boot(boot, &self.file) => {
                number(hex).map_or(LastMount::Unknown, LastMount::Quiet)
            }
            ["mount", hex] if number(hex).and_then(Rid::new).is_some_and(lives) => LastMount::Hangs,
            _ => LastMount::Unknown,
        }
    }

    /// Notes the mount that uses the seat from now on.
    pub fn begin(&self, rid: Rid) -> io::Result<()> {
        self.note(&format!("mount {:x}", rid.value()))
    }

    /// Notes that no write for this seat can land.
    pub fn end_quietly(&self, signature: u64) {
        // Without the note, the next mount waits for W.
        let _ = self.note(&format!("quiet {} {signature:x}", machine::boot_id()));
    }

    fn note(&self, text: &str) -> io::Result<()> {
        self.file.set_len(0)?;
        self.file.write_all_at(text.as_bytes(), 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seat_lock_is_exclusive_and_records_last_exit() {
        let folder = tempfile::tempdir().unwrap();
        let dir = RuntimeDir::at(folder.path());
        let volume = VolumeId([1; 16]);
        let rid = Rid::new(7).unwrap();
        let seat = dir.lock_seat(volume, SeatNumber::One).unwrap().unwrap();
        assert!(dir.lock_seat(volume, SeatNumber::One).unwrap().is_none());
        assert!(dir.lock_seat(volume, SeatNumber::Two).unwrap().is_some());
        assert_eq!(seat.last_mount(), LastMount::Unknown);
        seat.end_quietly(77);
        assert_eq!(seat.last_mount(), LastMount::Quiet(77));
        let mount = dir.lock(volume, rid).unwrap();
        seat.begin(rid).unwrap();
        assert_eq!(seat.last_mount(), LastMount::Hangs);
        mount.remove();
        assert_eq!(seat.last_mount(), LastMount::Unknown);
        seat.note("quiet 0123 4d").unwrap();
        assert_eq!(seat.last_mount(), LastMount::Unknown, "of another boot");
    }
}
