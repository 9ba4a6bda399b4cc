//! Writes and drops the kernel's caches of disks and network filesystems, within a time limit.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::fs::{Advice, OFlags};
use rustix::io::Errno;

use super::namespace::{self, Device};
use super::remains::{name, numbers, open};
use crate::kernel;

/// How long writes may take after the program has ended. Less than the mount waits for its platform
/// to step down, so that an event gives the reason.
const WRITE_TIME: Duration = Duration::from_secs(8);

/// How long the refresh of disks may take.
const REFRESH_TIME: Duration = Duration::from_secs(3);

/// How often flushes are checked for their end.
const FLUSH_INTERVAL: Duration = Duration::from_millis(1);

/// How often a file server that cannot be reached is asked again.
const SHARE_INTERVAL: Duration = Duration::from_secs(1);

/// The latest flush of each disk. A disk has at most one flush under way. So a disk that hangs
/// holds only one thread, however often it is tried.
static FLUSHES: Mutex<BTreeMap<PathBuf, JoinHandle<()>>> = Mutex::new(BTreeMap::new());

/// Makes the kernel drop its cache of all disks. A new program then reads what earlier leaders
/// wrote. The kernel drops the cache when the last process closes a disk, but a monitor may always
/// have it open. A flush that takes too long is ignored: this host writes to that disk, so it is
/// not the disk of another leader.
pub fn refresh_disks() {
    flush_all(free_disks(), flush, Instant::now() + REFRESH_TIME);
}

/// Makes the kernel write its cache of all disks and network filesystems. Describes one that takes
/// too long.
pub fn write_out_disks() -> Option<String> {
    let deadline = Instant::now() + WRITE_TIME;
    // Twice, because a loop device writes to another disk.
    let late = (0..2).find_map(|_| flush_all(free_disks(), flush, deadline));
    late.or_else(|| flush_all(namespace::shares(), flush_share, deadline))
}

/// Flushes the network filesystems that were mounted since `before`. Returns whether that ended in
/// time.
pub(super) fn write_out_new_shares(before: &BTreeSet<PathBuf>) -> bool {
    flush_all(
        &namespace::shares() - before,
        flush_share,
        Instant::now() + WRITE_TIME,
    )
    .is_none()
}

/// Flushes all disks at once, so that a disk that hangs does not delay the others. Describes a disk
/// that is not flushed at the deadline.
fn flush_all(
    disks: impl IntoIterator<Item = PathBuf>,
    flush: fn(&Path),
    deadline: Instant,
) -> Option<String> {
    let mut disks = Vec::from_iter(disks);
    let mut begun = BTreeSet::new();
    loop {
        disks.retain(|disk| !is_flushed(disk, flush, &mut begun));
        let late = disks.first()?;
        if Instant::now() >= deadline {
            return Some(format!(
                "the kernel's cache of {} is not written yet",
                late.display()
            ));
        }
        thread::sleep(FLUSH_INTERVAL);
    }
}

/// Starts a flush of this disk unless `begun` lists it, and returns whether that flush is over. The
/// start is put off while an earlier flush runs, or while the system grants no thread.
fn is_flushed(disk: &Path, flush: fn(&Path), begun: &mut BTreeSet<PathBuf>) -> bool {
    let mut flushes = FLUSHES.lock().expect("no holder panics");
    if flushes.get(disk).is_some_and(|flush| !flush.is_finished()) {
        return false;
    }
    if begun.contains(disk) {
        return true;
    }
    let flushed = disk.to_owned();
    if let Ok(flush) = thread::Builder::new().spawn(move || flush(&flushed)) {
        flushes.insert(disk.to_owned(), flush);
        begun.insert(disk.to_owned());
    }
    false
}

/// Devices that are mounted, or that the kernel swaps to. It may write to these all the time.
fn in_use() -> BTreeSet<Device> {
    let mut devices = namespace::mounted_anywhere();
    let swaps = fs::read_to_string("/proc/swaps").unwrap_or_default();
    let swaps = swaps
        .lines()
        .filter_map(|line| fs::metadata(line.split_whitespace().next()?).ok());
    devices.extend(swaps.map(|swap| numbers(swap.rdev())));
    devices
}

/// The block devices of this host that are not in use.
fn free_disks() -> impl Iterator<Item = PathBuf> {
    let mounted = in_use();
    let disks = fs::read_dir("/sys/dev/block").into_iter().flatten().flatten();
    let disks = disks.filter_map(|disk| namespace::number(disk.file_name().to_str()?));
    disks.filter(move |disk| !mounted.contains(disk)).filter_map(name)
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
    if flushed == Err(Errno::NXIO) {
        rustix::fs::sync();
    }
}

/// Writes the cache of a network filesystem, and waits for an answer of its server.
fn flush_share(root: &Path) {
    match open(root, OFlags::empty()).and_then(rustix::fs::syncfs) {
        // The mount table also lists a share that the operator has hidden below another mount.
        Ok(()) | Err(Errno::NOENT) => {}
        // A file server may forbid root to open the folder. Then all filesystems are written.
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
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_disk_that_hangs_gets_no_second_flush_until_it_recovers() {
        let disk = Path::new("/dev/hangs");
        let (recover, hang) = mpsc::channel::<()>();
        let hanging = thread::spawn(move || assert!(hang.recv().is_err()));
        FLUSHES.lock().unwrap().insert(disk.to_owned(), hanging);
        let mut begun = BTreeSet::new();
        assert!(!is_flushed(disk, flush, &mut begun));
        assert!(begun.is_empty());
        drop(recover);
        while !is_flushed(disk, flush, &mut begun) {
            thread::yield_now();
        }
        assert!(begun.contains(disk));
    }
}
