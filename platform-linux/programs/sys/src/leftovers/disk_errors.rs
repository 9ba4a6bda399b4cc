//! Monitors the SCSI error counters, so that a clean stop can wait out failed writes.
//!
//! A disk may still apply a write for up to W (`--io-timeout-ms`) after it was reported as failed. With
//! iSCSI and NBD, that time starts only when the write has left its socket.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use super::disk_sockets::DiskSockets;
use crate::inspect::{self, entries};

/// How often the counters are read. They also grow on healthy hosts, for example by SMART queries,
/// so the time of the last error matters.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// How long `iscsid` may take to close a failed connection, and how often that is checked.
const CLOSE_TIME: Duration = Duration::from_secs(1);
const CLOSE_INTERVAL: Duration = Duration::from_millis(50);

/// Watches the error counters of all SCSI disks until it is dropped.
pub struct DiskErrors(Arc<Mutex<ErrorState>>);

struct ErrorState {
    counters: BTreeMap<PathBuf, String>,
    sockets: DiskSockets,
    /// The last result of [`DiskSockets::unsent`].
    unsent: Option<String>,
    changed_at: Option<Instant>,
}

impl DiskErrors {
    pub fn watch() -> Self {
        Self::watch_with(DiskSockets::of_this_host())
    }

    fn watch_with(sockets: DiskSockets) -> Self {
        let seen = Arc::new(Mutex::new(ErrorState {
            counters: counters(),
            sockets,
            unsent: None,
            changed_at: None,
        }));

        let watched = Arc::downgrade(&seen);
        // Without this thread, `wait_out` treats an old error as new, which is safe.
        let _ = thread::Builder::new().spawn(move || {
            loop {
                thread::sleep(SAMPLE_INTERVAL);
                let Some(seen) = watched.upgrade() else { return };
                let _ = Self(seen).sample();
            }
        });
        Self(seen)
    }

    /// Waits until W has passed since the last error before this call. Describes a failed write for
    /// which no wait is long enough.
    #[must_use]
    pub(super) fn wait_out(&self, write_time_max: Duration) -> Option<String> {
        let begun = Instant::now();
        loop {
            match self.sample() {
                Ok(None) => return None,
                Ok(Some(changed_at)) => {
                    thread::sleep(write_time_max.saturating_sub(changed_at.elapsed()));
                    return None;
                }
                Err(unsent) if begun.elapsed() >= CLOSE_TIME => return Some(unsent),
                Err(_) => thread::sleep(CLOSE_INTERVAL),
            }
        }
    }

    /// Returns when the last change was seen. A disk that comes or goes is a change too, because
    /// its first or last errors are not known. The error describes a socket that holds a write.
    fn sample(&self) -> Result<Option<Instant>, String> {
        let mut seen = self.0.lock().expect("no holder panics");
        let counters = counters();
        if counters != seen.counters {
            seen.counters = counters;
            seen.changed_at = Some(Instant::now());
        }

        let unsent = seen.sockets.unsent();
        // A socket that has become empty may have delivered its write just now.
        if unsent != seen.unsent {
            seen.unsent = unsent;
            seen.changed_at = Some(Instant::now());
        }

        seen.unsent.clone().map_or(Ok(seen.changed_at), Err)
    }
}

/// The counters of failed and timed-out commands. Leaves out empty drives, where every poll fails.
fn counters() -> BTreeMap<PathBuf, String> {
    let is_empty = |disk: PathBuf| inspect::read(disk.join("size")).is_ok_and(|size| size == b"0\n");
    entries(Path::new("/sys/class/scsi_disk"))
        .filter(|disk| !entries(&disk.join("device/block")).any(is_empty))
        .flat_map(|disk| ["device/ioerr_cnt", "device/iotmo_cnt"].map(|name| disk.join(name)))
        .filter_map(|file| inspect::read_to_string(&file).ok().map(|count| (file, count)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leftovers::disk_sockets::tests::Host;

    #[test]
    fn write_timeout_starts_after_socket_drains() {
        let write_time_max = Duration::from_millis(200);
        let host = Host::new("failed");
        host.sockets("tcp", &[(3261, 4, 561)]);
        let errors = DiskErrors::watch_with(host.disk_sockets());
        assert!(errors.wait_out(write_time_max).is_some());

        let delivered = Instant::now();
        host.sockets("tcp", &[]);
        assert_eq!(errors.wait_out(write_time_max), None);
        assert!(delivered.elapsed() >= write_time_max);
    }
}
