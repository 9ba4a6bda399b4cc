//! Notices failed commands of SCSI disks. A disk may still carry out a failed write within W.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fs, thread};

/// How often the counters are read. They also grow on healthy hosts, for example by SMART queries,
/// so the time of the last error matters.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Watches the error counters of all SCSI disks until it is dropped.
pub(crate) struct DiskErrors(Arc<Mutex<Seen>>);

struct Seen {
    counters: BTreeMap<PathBuf, String>,
    changed_at: Option<Instant>,
}

impl DiskErrors {
    pub(crate) fn watch() -> Self {
        let seen = Arc::new(Mutex::new(Seen {
            counters: counters(),
            changed_at: None,
        }));
        let watched = Arc::downgrade(&seen);
        // Without this thread, `outwait` takes an old error for a new one. That is safe.
        let _ = thread::Builder::new().spawn(move || {
            loop {
                thread::sleep(SAMPLE_INTERVAL);
                let Some(seen) = watched.upgrade() else { return };
                Self(seen).sample();
            }
        });
        Self(seen)
    }

    /// Waits until W has passed since the last error before this call.
    pub(crate) fn outwait(&self, write_time_max: Duration) {
        if let Some(changed_at) = self.sample() {
            thread::sleep(write_time_max.saturating_sub(changed_at.elapsed()));
        }
    }

    /// Returns when the last change was seen. A disk that comes or goes is a change too, because
    /// its first or last errors are not known.
    fn sample(&self) -> Option<Instant> {
        let mut seen = self.0.lock().expect("no holder panics");
        let counters = counters();
        if counters != seen.counters {
            (seen.counters, seen.changed_at) = (counters, Some(Instant::now()));
        }
        seen.changed_at
    }
}

/// The counters of failed and timed-out commands. Leaves out empty drives, where every poll fails.
fn counters() -> BTreeMap<PathBuf, String> {
    let is_empty = |disk: PathBuf| fs::read(disk.join("size")).is_ok_and(|size| size == b"0\n");
    entries(Path::new("/sys/class/scsi_disk"))
        .filter(|disk| !entries(&disk.join("device/block")).any(is_empty))
        .flat_map(|disk| ["device/ioerr_cnt", "device/iotmo_cnt"].map(|name| disk.join(name)))
        .filter_map(|file| fs::read_to_string(&file).ok().map(|count| (file, count)))
        .collect()
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}
