//! Flushes and drops the kernel's caches of a service's disks and of network filesystems (*shares*).
//!
//! Before a start, cached pages must be dropped, because another host has written to the disks. After a
//! stop, dirty pages must be written before another host takes over. Any of these calls can hang, so each
//! runs in a thread, with a timeout.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{Advice, OFlags};
use rustix::io::Errno;

use super::claims::{held, is_busy, open};
use super::in_flight::{self, Requests};
use super::{names, writers};
use crate::block_device::{BlockDevice, Sysfs};
use crate::devices::{self, Device, name};
use crate::problem::Problem;
use crate::{kernel, mounted};

/// The writeback timeout after the program has exited. It is shorter than core's step-down timeout, so
/// that an event can still report the cause.
const WRITE_TIME: Duration = Duration::from_secs(8);

/// How long each step of the refresh of disks may take.
const REFRESH_TIME: Duration = Duration::from_secs(3);

/// How often running steps are polled.
const STEP_INTERVAL: Duration = Duration::from_millis(1);

/// How often a file server that cannot be reached is asked again.
const SHARE_INTERVAL: Duration = Duration::from_secs(1);

/// A step for one disk or network filesystem. It may hang.
#[derive(Clone, Copy)]
struct CacheStep {
    /// Returns false if the step must be repeated.
    run: fn(&Path) -> bool,
    /// Identifies the step's threads.
    name: &'static str,
    /// The message if the step takes too long for this path.
    timeout_message: fn(&str) -> String,
}

/// Runs a step that is never repeated.
fn once<T>(run: fn(&Path) -> T, disk: &Path) -> bool {
    run(disk);
    true
}

/// For each disk whose step has started: whether it is done.
type StepProgress = BTreeMap<PathBuf, Arc<AtomicBool>>;

/// Writes back and drops the cache. `PURGE` also drops pages that are mapped or otherwise referenced.
const FLUSH: CacheStep = CacheStep {
    run: |disk| once(flush, disk),
    name: "flush",
    timeout_message: |disk| format!("the kernel's cache of {disk} is not flushed yet"),
};

const FLUSH_SHARE: CacheStep = CacheStep {
    run: |disk| once(flush_share, disk),
    ..FLUSH
};

const PURGE: CacheStep = CacheStep {
    run: |disk| once(purge, disk),
    name: "purge",
    timeout_message: |disk| {
        format!(
            "the kernel's cache of {disk} may still hold stale data (check the path to this disk, and what \
             is using it)"
        )
    },
};

/// `PURGE` for a disk that was just found free. It is repeated while the disk is busy, because another
/// process may claim the disk for a moment, to test it.
const PURGE_FREE: CacheStep = CacheStep {
    run: |disk| purge(disk) != Err(Errno::BUSY),
    ..PURGE
};

const AWAIT_READS: CacheStep = CacheStep {
    run: |disk| once(in_flight::await_reads, disk),
    name: "await reads",
    timeout_message: |disk| {
        format!(
            "{disk} may still have a read in flight that returns stale data (check the path to this disk)"
        )
    },
};

const AWAIT_WRITES: CacheStep = CacheStep {
    run: |disk| once(in_flight::await_writes, disk),
    name: "await writes",
    timeout_message: |disk| format!("{disk} may still have a write in flight (check the path to this disk)"),
};

/// The latest thread for each disk and step. So a disk that hangs holds only one thread for each
/// step, however often it is tried. The value lives as long as the thread. A `JoinHandle` would
/// keep the stack of a thread that has ended.
static THREADS: Mutex<BTreeMap<(PathBuf, &str), Weak<()>>> = Mutex::new(BTreeMap::new());

/// The disks that a service may write to.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Disks {
    /// The operator has not named them, so every disk of this host counts.
    #[default]
    All,
    /// These disks, with the devices stacked below and above them.
    Named(Vec<PathBuf>),
}

/// Why a service cannot start.
#[derive(Debug)]
pub enum NoStart {
    /// A disk is held exclusively, for example by a filesystem in any mount namespace. A new mount would
    /// share that filesystem's stale cache. It may also write while another host leads, so no stop is
    /// clean.
    InUse(String),
    /// Something else is wrong, and nothing is left that could write.
    Failed(String),
}

impl From<String> for NoStart {
    fn from(why: String) -> Self {
        Self::Failed(why)
    }
}

impl Disks {
    /// These disks and some more.
    #[must_use]
    pub(crate) fn and(&self, more: impl IntoIterator<Item = PathBuf>) -> Self {
        match self {
            Self::All => Self::All,
            Self::Named(named) => Self::Named(named.iter().cloned().chain(more).collect()),
        }
    }

    /// Makes the kernel drop its cache of these disks. A new program then reads what earlier
    /// leaders wrote. The kernel drops the cache when the last process closes a disk, but a monitor
    /// may always have it open.
    ///
    /// # Errors
    /// If a read of a disk does not end in time, or if a disk does not count its reads. The kernel
    /// does not drop a page while it reads it.
    pub fn refresh(&self) -> Result<(), String> {
        self.restore_links();
        let disks = FreeDisks::among(self);
        disks.uncounted().map_or(Ok(()), Err)?;

        let deadline = Instant::now() + REFRESH_TIME;
        run_all(&disks.drainable, AWAIT_READS, deadline).map_or(Ok(()), Err)?;

        let late = run_all(&disks.all, FLUSH, Instant::now() + REFRESH_TIME);
        // A slow flush shows that this host writes to the disk. That is an error only if the operator has
        // named the disks: otherwise the disk is taken to belong to another service.
        match late {
            Some(error) if *self != Self::All => Err(error),
            _ => Ok(()),
        }
    }

    /// Like [`refresh`](Self::refresh), and also drops the pages of named disks that are in use.
    /// Call this only before anything of the service runs, because it may drop a new write.
    ///
    /// # Errors
    /// As for `refresh`, or if a named disk, partition or stacked device other than `volume` is in use.
    pub fn purge(&self, volume: &Path) -> Result<(), NoStart> {
        self.refresh()?;
        let uppermost = self.parts(volume, BlockDevice::uppermost);
        check_free(&uppermost)?;

        let named = self.resolve().into_iter().map(BlockDevice::of);
        let parts: BTreeSet<_> = named.flat_map(|disk| disk.numbers_upward()).collect();
        let deadline = Instant::now() + REFRESH_TIME;
        // The uppermost devices were just found free, so their purge must not end with "busy". The kernel
        // may refuse to purge the others, which have devices above them.
        for (parts, step) in [(&parts - &uppermost, PURGE), (&parts & &uppermost, PURGE_FREE)] {
            let late = run_all(&parts.into_iter().filter_map(name).collect(), step, deadline);
            // Another process has claimed the disk since, or the purge hangs and still claims it.
            late.map_or(Ok(()), |late| Err(NoStart::InUse(late)))?;
        }
        Ok(())
    }

    /// Flushes the caches of these disks and of the network filesystems that are not `left_out`, and waits for
    /// in-flight writes. Describes a disk or filesystem that takes too long.
    #[doc(alias = "flush")]
    pub(crate) fn write_out(&self, left_out: &BTreeSet<PathBuf>) -> Option<String> {
        let deadline = Instant::now() + WRITE_TIME;
        self.write_out_by(deadline)
            .or_else(|| run_all(&(&mounted::shares() - left_out), FLUSH_SHARE, deadline))
    }

    /// Like [`write_out`](Self::write_out), without the network filesystems.
    pub(crate) fn write_out_disks(&self) -> Option<String> {
        self.write_out_by(Instant::now() + WRITE_TIME)
    }

    fn write_out_by(&self, deadline: Instant) -> Option<String> {
        let disks = FreeDisks::among(self);
        let round = |_| {
            run_all(&disks.all, FLUSH, deadline).or_else(|| run_all(&disks.drainable, AWAIT_WRITES, deadline))
        };
        // Twice, because the flush of a loop device leaves dirty pages in the cache of the disk below it.
        (0..2).find_map(round).or_else(|| disks.uncounted())
    }

    /// Describes a path to one of these disks whose lost connection may still deliver a write.
    /// A path counts even if it has no name in `/dev`, as in a container.
    pub(super) fn lost_connection(&self) -> Option<String> {
        // If all disks count, leave out those that carry a mounted filesystem or swap, unless they are
        // related to a named disk.
        let counts = |device| {
            is_related(device, &self.resolve())
                || (self.devices().is_none() && !BlockDevice::of(device).underlies_any(&in_use()))
        };
        Sysfs::default().numbers().find_map(|device| {
            let lost = Requests::of(device).lost_connection()?;
            counts(device).then_some(lost)
        })
    }

    /// Whether a named disk has a partition, or another device is stacked on it.
    pub fn carries_other_devices(&self) -> bool {
        let carries = |disk| BlockDevice::of(disk).numbers_upward().len() > 1;
        self.resolve().into_iter().any(carries)
    }

    /// Whether a named disk has vanished, or cannot be read. Its last writes may have failed too.
    pub(crate) fn has_failed(&self) -> bool {
        matches!(self, Self::Named(named) if named.iter().any(|disk| in_flight::fails(disk)))
    }

    /// Describes a named disk, or a device on it, that is in use, has a writer, or cannot be opened. This
    /// also finds a filesystem that `umount --lazy` has removed from all mount tables.
    pub(crate) fn busy(&self, volume: &Path) -> Option<String> {
        held(&self.parts(volume, BlockDevice::uppermost)).or_else(|| self.writer(volume))
    }

    /// Describes another process of this host that has a named disk open for writing, or a layer on
    /// it that writes by itself. An exclusive open finds neither.
    pub(crate) fn writer(&self, volume: &Path) -> Option<String> {
        let layer = self
            .resolve()
            .into_iter()
            .find_map(|disk| Requests::of(disk).writing_layer());
        layer.or_else(|| writers::of(&self.parts(volume, BlockDevice::numbers_upward)))
    }

    /// A warning if this process lacks the privileges to find every writer.
    pub fn blind_spot(&self) -> Option<Problem> {
        let has_any = matches!(self, Self::Named(named) if !named.is_empty());
        (has_any && !writers::may_inspect_all()).then(|| {
            Problem::new(
                "ostrakon is not permitted to inspect other processes, so a stop cannot detect those that \
                 have a listed disk open for writing",
                "Grant ostrakon CAP_SYS_PTRACE and CAP_DAC_READ_SEARCH, or make --on-deposed fail if a \
                 writer remains",
            )
        })
    }

    /// The devices that `choose` selects on each named disk, and on each loop device backed by one. The
    /// `volume` is left out.
    fn parts(&self, volume: &Path, choose: fn(&BlockDevice) -> BTreeSet<Device>) -> BTreeSet<Device> {
        let named: Vec<_> = self.resolve().into_iter().map(BlockDevice::of).collect();
        let loops: Vec<_> = named
            .iter()
            .flat_map(|disk| Sysfs::default().loops_on(disk))
            .collect();
        let parts = named.iter().chain(&loops).flat_map(choose);
        &parts.collect() - &names::devices_of(volume)
    }

    /// Calls [`restore_link`](super::restore_link) for each named disk.
    pub fn restore_links(&self) {
        if let Self::Named(named) = self {
            for name in named {
                names::restore_link(name);
            }
        }
    }

    /// Remembers the devices of these disks and of the `volume`, because their names may vanish.
    pub fn remember(&self, volume: &Path) {
        self.resolve();
        names::devices_of(volume);
    }

    /// The devices that the named disks are, or were at an earlier call.
    pub(crate) fn resolve(&self) -> BTreeSet<Device> {
        match self {
            Self::All => BTreeSet::new(),
            Self::Named(named) => named.iter().flat_map(|name| names::devices_of(name)).collect(),
        }
    }

    /// `None` means all disks. A link to a disk may vanish with its last path, while the kernel
    /// still has writes for that disk. Then all disks count again.
    fn devices(&self) -> Option<BTreeSet<Device>> {
        match self {
            Self::All => None,
            Self::Named(named) => {
                let devices = self.resolve();
                named
                    .iter()
                    .all(|name| devices::block_device(name).is_some())
                    .then_some(devices)
            }
        }
    }
}

fn check_free(parts: &BTreeSet<Device>) -> Result<(), NoStart> {
    let mut claimed = parts.clone();
    claimed.retain(|&part| name(part).is_some_and(|node| is_busy(&node)));
    held(&claimed).map_or(Ok(()), |held| {
        Err(NoStart::InUse(format!(
            "{held}; the disk must be unused, because its cache may hold stale data. See \
             docs/clean-stop.md#start"
        )))
    })
}

/// Flushes the network filesystems, except those in `left_out`. Describes one that takes too long.
pub fn write_out_shares(left_out: &BTreeSet<PathBuf>) -> Option<String> {
    run_all(
        &(&mounted::shares() - left_out),
        FLUSH_SHARE,
        Instant::now() + WRITE_TIME,
    )
}

/// Runs a step for all disks at once, so that a disk that hangs does not delay the others.
/// Describes a disk whose step is not over at the deadline.
fn run_all(disks: &BTreeSet<PathBuf>, step: CacheStep, deadline: Instant) -> Option<String> {
    let mut disks: Vec<_> = disks.iter().collect();
    let mut begun = StepProgress::new();
    loop {
        disks.retain(|disk| !poll_step(disk, step, &mut begun));
        let late = disks.first()?;
        if Instant::now() >= deadline {
            return Some((step.timeout_message)(&late.to_string_lossy()));
        }
        thread::sleep(STEP_INTERVAL);
    }
}

/// Returns whether the step is done for this disk, and otherwise starts it. The start is deferred while
/// an earlier thread still runs that step, or no thread can be spawned.
fn poll_step(disk: &Path, step: CacheStep, begun: &mut StepProgress) -> bool {
    let mut threads = THREADS.lock().expect("no holder panics");
    let key = (disk.to_owned(), step.name);
    if threads.get(&key).is_some_and(|thread| thread.strong_count() > 0) {
        return false;
    }
    if begun.get(disk).is_some_and(|done| done.load(Ordering::SeqCst)) {
        return true;
    }

    let path = disk.to_owned();
    let running = Arc::new(());
    let thread = Arc::downgrade(&running);
    let done = Arc::clone(begun.entry(disk.to_owned()).or_default());
    let run = move || {
        done.store((step.run)(&path), Ordering::SeqCst);
        drop(running);
    };
    if thread::Builder::new().spawn(run).is_ok() {
        threads.insert(key, thread);
    }
    false
}

/// Devices that are mounted, or that the kernel swaps to. It may write to these all the time.
fn in_use() -> BTreeSet<Device> {
    let mut devices = mounted::mounted_anywhere();
    // The mount table names only one disk of a btrfs.
    let members = Sysfs::default()
        .disks_of_each_btrfs()
        .filter(|disks| !disks.is_disjoint(&devices));
    devices.extend(members.flatten().collect::<BTreeSet<_>>());
    devices.extend(mounted::swaps());
    devices
}

/// The selected block devices that are neither mounted nor used as swap.
#[derive(Default)]
struct FreeDisks {
    all: BTreeSet<PathBuf>,
    /// Those without a mounted or swap device on top. The others may have requests in flight at all times.
    drainable: BTreeSet<PathBuf>,
}

impl FreeDisks {
    fn among(disks: &Disks) -> Self {
        let named = disks.devices();
        let mut free = Self::default();
        if named.as_ref().is_some_and(BTreeSet::is_empty) {
            return free;
        }

        let mounted = in_use();
        let counts = |device: &Device| named.as_ref().is_none_or(|named| is_related(*device, named));
        for device in Sysfs::default()
            .numbers()
            .filter(|device| !mounted.contains(device))
            .filter(counts)
        {
            let Some(node) = name(device) else { continue };
            if !BlockDevice::of(device).underlies_any(&mounted) {
                free.drainable.insert(node.clone());
            }
            free.all.insert(node);
        }
        free
    }

    /// Describes a disk for which the kernel keeps no I/O statistics.
    fn uncounted(&self) -> Option<String> {
        self.drainable.iter().find_map(|disk| in_flight::uncounted(disk))
    }
}

/// Whether a device is one of the `named`, or is stacked above or below one.
fn is_related(device: Device, named: &BTreeSet<Device>) -> bool {
    let itself = BTreeSet::from([device]);
    BlockDevice::of(device).underlies_any(named)
        || named
            .iter()
            .any(|&named| BlockDevice::of(named).underlies_any(&itself))
}

/// Writes the cache of a disk, and then drops it.
fn flush(disk: &Path) {
    let flushed = open(disk, OFlags::empty()).and_then(|disk| {
        kernel::flush_buffers(&disk).or_else(|_| {
            // Without privileges.
            kernel::write_out(&disk)?;
            rustix::fs::fadvise(&disk, 0, None, Advice::DontNeed)
        })
    });

    // An offline disk cannot be opened, but keeps its cache until its path returns. `sync` reaches
    // that cache: each write then succeeds or is dropped. An empty drive has another error.
    if matches!(flushed, Err(Errno::NXIO | Errno::NOMEM)) {
        rustix::fs::sync();
    }
}

/// Drops the pages that [`flush`] leaves: those that a process has mapped, or has sent to a pipe or
/// socket. Only a change of the block size does that, as when ext4 is mounted.
///
/// The kernel refuses this for a disk that is mounted or has a device above it. Before Linux 6.15,
/// it has no second size for a disk with sectors of 4096 bytes.
fn purge(disk: &Path) -> Result<(), Errno> {
    // A disk and its partition cannot be claimed at the same time.
    static PURGE_LOCK: Mutex<()> = Mutex::new(());
    let _guard = PURGE_LOCK.lock();

    let disk = open(disk, OFlags::EXCL)?;
    let usual = kernel::block_size(&disk)?;
    kernel::set_block_size(&disk, usual / 2).or_else(|_| kernel::set_block_size(&disk, usual * 2))?;
    kernel::set_block_size(&disk, usual)
}

/// Writes the cache of a network filesystem, and waits for an answer of its server.
fn flush_share(root: &Path) {
    match open(root, OFlags::empty()).and_then(rustix::fs::syncfs) {
        // The mount table also lists a share that the operator has hidden below another mount.
        Ok(()) | Err(Errno::NOENT) => {}
        // A file server may forbid root to open the directory. Then sync all filesystems.
        Err(_) => rustix::fs::sync(),
    }

    // No flush waits for the direct write of a killed process. This request is sent after it, and
    // hangs as long as the kernel tries to reach the server. On a soft mount the kernel gives up,
    // so only a refusal counts as an answer.
    let refusals = [Errno::ACCESS, Errno::PERM, Errno::STALE, Errno::NOENT];
    while rustix::fs::statfs(root).is_err_and(|errno| !refusals.contains(&errno)) {
        thread::sleep(SHARE_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn finished_cache_operations_release_their_thread_stacks() {
        let reserved_mib = || {
            let status = fs::read_to_string("/proc/self/status").unwrap();
            let kib = status.lines().find_map(|line| line.strip_prefix("VmData:"));
            kib.unwrap().trim_end_matches("kB").trim().parse::<i64>().unwrap() / 1024
        };
        let before = reserved_mib();
        for number in 0..256 {
            let disk = [format!("/nonexistent/{number}").into()].into();
            let deadline = Instant::now() + Duration::from_secs(60);
            assert_eq!(run_all(&disk, FLUSH, deadline), None);
        }
        // A stack has 2 MiB. Other tests of this process reserve memory too.
        let more = reserved_mib() - before;
        assert!(more < 384, "{more} MiB");
    }

    #[test]
    fn cache_purge_is_retried_until_success_or_deadline() {
        static WAS_TRIED: AtomicBool = AtomicBool::new(false);
        let run = |run, time| {
            run_all(
                &["/dev/claimed".into()].into(),
                CacheStep { run, ..PURGE },
                Instant::now() + time,
            )
        };
        assert!(run(|_| false, Duration::from_millis(100)).is_some());
        assert!(
            run(
                |_| WAS_TRIED.swap(true, Ordering::SeqCst),
                Duration::from_secs(60)
            )
            .is_none()
        );
    }

    #[test]
    fn disk_that_hangs_gets_no_second_flush_until_it_recovers() {
        let disk = Path::new("/dev/hangs");
        let hanging = Arc::new(());
        THREADS
            .lock()
            .unwrap()
            .insert((disk.to_owned(), FLUSH.name), Arc::downgrade(&hanging));
        let mut begun = StepProgress::new();
        assert!(!poll_step(disk, FLUSH, &mut begun));
        assert!(begun.is_empty());
        drop(hanging);
        while !poll_step(disk, FLUSH, &mut begun) {
            thread::yield_now();
        }
        assert!(begun.contains_key(disk));
    }
}
