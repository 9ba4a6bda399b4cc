//! Waits for a disk's in-flight requests to drain: writes after a service stops, and reads before it starts.
//!
//! A request can outlive its process: Linux AIO, a raw SCSI command, or readahead. The kernel counts only
//! dispatched requests, not those queued in a blocked session or in a multipath device without a path. A
//! new read waits in the same queue. So the disk must first complete a read, and then its counters must
//! reach zero.
//!
//! A read overtakes a write with a lower priority, so this check misses such a write. For the program's
//! own files, `ostrakon_supervisor::namespace::release_devices` detects it.
//!
//! No counter includes a request that awaits a retry after a SCSI busy status. But each attempt counts as
//! an error, so the error counter must also stop rising.
//!
//! A write that fails on its path goes back into the queue of its multipath device. So if anything
//! has happened there since the read began, the device must answer another read.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use ostrakon_linux_shim::disk::AlignedBuffer;
use rustix::fs::OFlags;
use rustix::io::Errno;

use super::claims::open;
use crate::block_device::{BlockDevice, Sysfs};
use crate::devices::{Device, numbers};
use crate::inspect;

/// The minimum poll interval for the counters. It grows while a disk hangs.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A disk that answers this many reads, and takes this long for them, has a steady reader. Its
/// counter of reads may never reach zero.
const STEADY_READS: u64 = 16;
/// See [`STEADY_READS`].
const STEADY_TIME: Duration = Duration::from_secs(1);

/// Longer than the kernel's pause between two tries of a SCSI command, which is at most a second.
const RETRY_TIME: Duration = Duration::from_millis(1200);

/// The number of errors of each SCSI disk, and when this process first saw that number.
static ERRORS: Mutex<BTreeMap<BlockDevice, (String, Instant)>> = Mutex::new(BTreeMap::new());

/// Field indices in the sysfs files `inflight` and `stat`.
const READS: usize = 0;
const WRITES: usize = 1;
const ENDED_WRITES: usize = 4;

/// The requests of a block device.
pub(super) struct Requests(BlockDevice);

/// Waits, without a timeout, until the disk's counters show no earlier write in flight. Returns at once
/// if this process cannot access the disk.
pub(super) fn await_writes(node: &Path) {
    if let Ok(found) = inspect::metadata(node) {
        Requests::of(numbers(found.rdev())).await_writes(|| Requests::probe(node).is_some());
    }
}

/// Returns when the disk has no read that began before this call, or has a steady reader.
pub(super) fn await_reads(node: &Path) {
    let Some(disk) = Requests::probe(node) else { return };
    // Record the error counter now, so that `await_writes` need not pause unless it changes.
    disk.may_retry(Instant::now());

    let before = disk.0.counter("stat", READS);
    let is_steady = |waited| waited >= STEADY_TIME && disk.0.counter("stat", READS) >= before + STEADY_READS;
    wait_while(|waited| disk.0.counter("inflight", READS) > 0 && !is_steady(waited));
}

/// Whether a read of this disk fails. A disk that is hidden from this process does not count.
pub(super) fn fails(node: &Path) -> bool {
    read_first_block(node).is_err_and(|errno| ![Errno::ACCESS, Errno::PERM].contains(&errno))
}

fn read_first_block(node: &Path) -> Result<usize, Errno> {
    let file = open(node, OFlags::DIRECT)?;
    let mut block = AlignedBuffer::blocks(1);
    inspect::retry_on_shortage(node, |_| {
        rustix::io::retry_on_intr(|| rustix::io::pread(&file, block.bytes_mut(), 0))
    })
}

/// Describes a disk whose requests the kernel does not count. Nobody can wait for these requests.
pub(super) fn uncounted(node: &Path) -> Option<String> {
    let disk = Requests::of(numbers(inspect::metadata(node).ok()?.rdev()));
    let is_hidden = || matches!(open(node, OFlags::empty()), Err(Errno::ACCESS | Errno::PERM));
    (disk.is_uncounted() && !is_hidden()).then(|| {
        format!(
            "{} has I/O statistics disabled, so in-flight writes cannot be detected. Write 1 to \
             {}/queue/iostats",
            node.display(),
            Sysfs::default().short_path(&disk.0).display()
        )
    })
}

/// Describes the state of a physical disk in which a service that has it cannot stop cleanly. Reads only sysfs.
pub fn stop_obstacle(disk: BlockDevice) -> Option<String> {
    let disk = Requests(disk);
    disk.lost_connection().or_else(|| {
        let name = disk.0.name();
        disk.is_uncounted()
            .then(|| format!("{name} has I/O statistics disabled, so in-flight writes cannot be detected"))
    })
}

fn wait_while(condition: impl Fn(Duration) -> bool) {
    let begun = Instant::now();
    while condition(begun.elapsed()) {
        // Sleep for a thousandth of the time waited so far, so that a hung disk is polled ever less often.
        thread::sleep(POLL_INTERVAL.max(begun.elapsed() / 1000));
    }
}

impl Requests {
    pub(super) fn of(device: Device) -> Self {
        Self(BlockDevice::of(device))
    }

    /// Reads the first block with direct I/O. An error is as good as success: the kernel has then failed
    /// earlier requests as well. `None` if this process, and hence its children, may not access the disk.
    fn probe(node: &Path) -> Option<Self> {
        let disk = Self::of(numbers(inspect::metadata(node).ok()?.rdev()));
        let answer = if disk.takes_reads() {
            read_first_block(node).map(drop)
        } else {
            open(node, OFlags::DIRECT).map(drop)
        };
        (!matches!(answer, Err(Errno::ACCESS | Errno::PERM))).then_some(disk)
    }

    /// Whether a probe read is harmless. It may be slow on removable media, and on one path of a
    /// multipath device it may trigger a controller failover.
    fn takes_reads(&self) -> bool {
        self.0.multipath_above().is_none() && self.0.counter("removable", 0) == 0
    }

    /// Whether the kernel leaves the requests of this disk out of `inflight`. A device without its
    /// own queue passes them on to a disk, or keeps them in memory.
    fn is_uncounted(&self) -> bool {
        self.0.has("mq") && self.0.attribute_is("queue/iostats", "0") && self.0.counter("size", 0) > 0
    }

    /// Describes a connection of this disk that has carried writes, and is down.
    ///
    /// A closed socket withdraws nothing from the queues of the network card. The target takes such
    /// a write until it learns that the connection has ended.
    pub(super) fn lost_connection(&self) -> Option<String> {
        let paths = self.0.nvme_paths().into_iter().chain([self.0.clone()]).map(Self);
        paths
            .filter(|path| path.0.counter("stat", ENDED_WRITES) > 0)
            .find_map(|path| {
                Some(format!(
                    "the {} of {} is down, and may still deliver a write (see docs/storage.md#lost-paths)",
                    path.lost_session().or_else(|| path.lost_controller())?,
                    path.0.name()
                ))
            })
    }

    fn lost_session(&self) -> Option<String> {
        let session = self.0.iscsi_session()?;
        let state = inspect::text(&session.join("state"))?;
        (state != "LOGGED_IN").then(|| format!("iSCSI {}", inspect::name(&session)))
    }

    fn lost_controller(&self) -> Option<String> {
        let is_lost = self.0.is_on_fabric() && !self.0.attribute_is("device/state", "live");
        is_lost.then(|| "NVMe connection".to_owned())
    }

    /// `inflight` leaves out raw SCSI commands, and `device_busy` those of a blocked disk.
    fn may_write(&self) -> bool {
        self.0.counter("inflight", WRITES) > 0
            || self.0.counter("device/device_busy", 0) > 0
            || self.0.attribute_is("device/state", "blocked")
    }

    /// `probe` reads the disk, and returns `false` if it is inaccessible.
    fn await_writes(&self, probe: impl Fn() -> bool) {
        wait_while(|_| {
            let before = self.path_errors();
            if !probe() {
                return false;
            }

            let was_idle = !self.may_write();
            // In this order, because the kernel counts the error before it stops counting the request.
            // `|` evaluates both sides, so that `may_retry` sees each change of the error counter.
            wait_while(|_| self.may_write() | self.may_retry(Instant::now()));
            // Probe again if the device has paths below it, and was busy or has had a new error on one. A
            // write that failed on its path may be back in the multipath queue, where nothing counts it.
            !before.is_empty() && (!was_idle || before != self.path_errors())
        });
    }

    /// The error counter of each path below this device.
    fn path_errors(&self) -> Vec<Option<String>> {
        let paths = self.0.below().into_iter();
        paths.map(|path| path.text("device/ioerr_cnt")).collect()
    }

    /// Whether a command may have failed within [`RETRY_TIME`].
    fn may_retry(&self, now: Instant) -> bool {
        let count = self.0.text("device/ioerr_cnt").unwrap_or_default();
        let mut errors = ERRORS.lock().expect("no holder panics");
        let (known, since) = errors.entry(self.0.clone()).or_insert((String::new(), now));
        if *known != count {
            *known = count;
            *since = now;
        }
        // An empty counter means that this is no SCSI disk.
        !known.is_empty() && now < *since + RETRY_TIME
    }

    /// Describes a device that is stacked on this disk, and may write although nobody uses it.
    pub(super) fn writing_layer(&self) -> Option<String> {
        let layer = self
            .0
            .with_all_above()
            .into_iter()
            .rfind(|layer| *layer != self.0 && layer.writes_in_background())?;
        Some(format!(
            "{} is an active RAID, cache, thin pool, snapshot or pvmove, which issues its own writes",
            layer.name()
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn disk(folder: &Path, files: &[(&str, &str)]) -> Requests {
        for (name, text) in files {
            let path = folder.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
        Requests(BlockDevice::at(folder))
    }

    #[test]
    fn in_flight_check_counts_writes_but_not_reads() {
        for (file, text, counts) in [
            ("inflight", "       3        0", false),
            ("inflight", "       0        1", true),
            ("device/device_busy", "1", true),
            ("device/state", "blocked", true),
            ("device/state", "transport-offline", false),
        ] {
            let folder = tempfile::tempdir().unwrap();
            assert_eq!(disk(folder.path(), &[(file, text)]).may_write(), counts, "{text}");
        }
    }

    #[test]
    fn write_retry_is_assumed_until_error_count_is_stable() {
        let folder = tempfile::tempdir().unwrap();
        let start = Instant::now();
        assert!(!disk(folder.path(), &[]).may_retry(start), "no SCSI disk");
        for (ms, errors, retries) in [
            (0, "0x5", true),
            (9_000, "0x5", false),
            (9_001, "0x6", true),
            (10_100, "0x6", true),
            (10_300, "0x6", false),
        ] {
            let disk = disk(folder.path(), &[("device/ioerr_cnt", errors)]);
            assert_eq!(disk.may_retry(start + Duration::from_millis(ms)), retries, "{ms}");
        }
        disk(folder.path(), &[("device/ioerr_cnt", "0x7")]).await_writes(|| true);
        assert!(start.elapsed() >= RETRY_TIME, "a new error delays the stop");
    }

    #[test]
    fn multipath_device_is_read_again_after_write_that_may_have_failed() {
        let folder = tempfile::tempdir().unwrap();
        let set = |file, text| disk(folder.path(), &[(file, text)]);
        let errors = "slaves/sda/device/ioerr_cnt";
        let reads = std::cell::Cell::new(0);
        thread::scope(|scope| {
            set(errors, "0x1").await_writes(|| {
                match reads.replace(reads.get() + 1) {
                    0 => _ = set(errors, "0x2"),
                    // This write times out, which is not counted as an error.
                    1 => {
                        set("inflight", "0 1");
                        scope.spawn(|| {
                            thread::sleep(Duration::from_secs(1));
                            set("inflight", "0 0");
                        });
                    }
                    _ => {}
                }
                true
            });
        });
        assert_eq!(reads.get(), 3);
    }

    #[test]
    fn detects_lvm_layers_that_write_in_background() {
        for (names, writes) in [
            (["vg-pvmove0", "my--vg-snap-cow", "vg-pool_tdata"], true),
            (["vg-old--pvmove", "my--vg-cow", "vg-data"], false),
        ] {
            for name in names {
                let folder = tempfile::tempdir().unwrap();
                let files = [("sda1/partition", "1"), ("sda1/holders/dm-0/dm/name", name)];
                assert_eq!(
                    disk(folder.path(), &files).writing_layer().is_some(),
                    writes,
                    "{name}"
                );
            }
        }
    }

    #[test]
    fn multipath_member_is_not_probed_with_reads() {
        for (uuid, takes_reads) in [("mpath-3600", false), ("LVM-abc", true)] {
            let folder = tempfile::tempdir().unwrap();
            let disk = disk(folder.path(), &[("holders/dm-0/dm/uuid", uuid)]);
            assert_eq!(disk.takes_reads(), takes_reads, "{uuid}");
        }
    }

    #[test]
    fn lost_iscsi_session_matters_only_after_writes() {
        for (state, stat, counts) in [
            ("LOGGED_IN", "9 9 9 9 1", false),
            ("FAILED", "9 9 9 9 1", true),
            ("FREE", "9 9 9 9 1", true),
            ("FREE", "9 9 9 9 0", false),
        ] {
            let sys = tempfile::tempdir().unwrap();
            let session = sys.path().join("session2");
            disk(&session, &[("iscsi_session/session2/state", state)]);
            let disk = disk(&session.join("target/lun/block/sdb"), &[("stat", stat)]);
            assert_eq!(disk.lost_connection().is_some(), counts, "{state}, {stat}");
        }
    }

    #[test]
    fn each_path_of_nvme_over_fabrics_must_be_live() {
        for path in ["", "device/nvme1/nvme0c1n1"] {
            for (transport, state, counts) in [
                ("tcp", "live", false),
                ("tcp", "connecting", true),
                ("pcie", "resetting", false),
            ] {
                let sys = tempfile::tempdir().unwrap();
                let top = sys.path().join("nvme0n1");
                let files = [
                    ("stat", "9 9 9 9 1"),
                    ("device/transport", transport),
                    ("device/state", state),
                ];
                disk(&top.join(path), &files);
                assert_eq!(
                    disk(&top, &[]).lost_connection().is_some(),
                    counts,
                    "{path}, {state}"
                );
            }
        }
    }
}
