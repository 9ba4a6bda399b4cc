//! Which blocks of a disk are bad.

use ostrakon_core::platform::disk::DiskError;
use ostrakon_core::platform::time::{Duration, Instant};

/// The disk counts as present for this long after a successful read. This is much less than any W,
/// so a disk that is gone never makes a block count as empty.
const RECENTLY: Duration = Duration::from_millis(100);

/// Tells a block that cannot be read from a disk that is gone. A virtio disk reports the same error
/// for both.
#[derive(Default)]
pub struct Medium {
    read_at: Option<Instant>,
}

impl Medium {
    /// Something was read.
    pub const fn read(&mut self, now: Instant) {
        self.read_at = Some(now);
    }

    /// The class of an error of a read.
    pub fn failed(&self, now: Instant) -> DiskError {
        match self.read_at {
            Some(at) if now.since(at) < RECENTLY => DiskError::Medium,
            _ => DiskError::Failed,
        }
    }
}
