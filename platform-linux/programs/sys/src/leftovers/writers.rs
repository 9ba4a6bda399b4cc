//! A clean-stop check that scans `/proc` for processes that have a disk open for writing.
//!
//! A virtual machine or a database opens a raw disk without `O_EXCL`, so the exclusive open in `claims`
//! does not detect it.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{AtFlags, CWD, FileType, StatxFlags, statx};
use rustix::thread::CapabilitySet;

use super::claims::BUSY_TIME;
use crate::devices::Device;
use crate::inspect::{self, entries};

/// The interval between scans of all processes.
const SCAN_INTERVAL: Duration = Duration::from_millis(100);

/// The mode of a link in `fd` or `map_files` has this bit if the file is open for writing.
const WRITABLE: u32 = 0o200;

/// Describes another process that keeps one of these devices open for writing.
pub(super) fn of(devices: &BTreeSet<Device>) -> Option<String> {
    if devices.is_empty() {
        return None;
    }

    let deadline = Instant::now() + BUSY_TIME;
    loop {
        let writer = find(devices)?;
        if Instant::now() >= deadline {
            return Some(writer);
        }
        thread::sleep(SCAN_INTERVAL);
    }
}

/// Whether this process may see the open files of all users.
pub(super) fn may_inspect_all() -> bool {
    let reads = CapabilitySet::DAC_READ_SEARCH | CapabilitySet::DAC_OVERRIDE;
    rustix::thread::capabilities(None)
        .is_ok_and(|own| own.effective.contains(CapabilitySet::SYS_PTRACE) && own.effective.intersects(reads))
}

fn find(devices: &BTreeSet<Device>) -> Option<String> {
    // This process opens the disks to register its keys.
    let own = inspect::read_link("/proc/self").ok();
    entries("/proc".as_ref()).find_map(|process| {
        let pid: u32 = process.file_name()?.to_str()?.parse().ok()?;
        if own.as_deref() == process.file_name().map(Path::new) {
            return None;
        }

        let thread = living_thread(&process)?;
        let mut files = entries(&thread.join("fd")).chain(shared_mappings(&thread));
        let node = files.find_map(|file| written_node(&file, devices))?;
        let name = inspect::read_to_string(process.join("comm")).unwrap_or_default();
        Some(format!(
            "process {pid} ({}) has {} open for writing",
            name.trim_end().escape_debug(),
            node.display()
        ))
    })
}

/// The `/proc` directory of a live thread. A process's own directory shows no files once its main thread
/// has exited. `/proc` has a directory for each other thread, although it does not list them.
fn living_thread(process: &Path) -> Option<PathBuf> {
    let mut threads = entries(&process.join("task"));
    let thread = threads.find(|thread| inspect::read_link(thread.join("exe")).is_ok())?;
    Some(process.with_file_name(thread.file_name()?))
}

/// Links to the files that a thread has mapped as shared. It may have closed these files since.
fn shared_mappings(thread: &Path) -> Vec<PathBuf> {
    // Line by line, because any user can make this file very large.
    let links = inspect::retry_on_shortage(thread, |thread| {
        let mut links = Vec::new();
        for line in BufReader::new(File::open(thread.join("maps"))?).split(b'\n') {
            links.extend(shared_mapping(thread, &String::from_utf8_lossy(&line?)));
        }
        io::Result::Ok(links)
    });
    links.unwrap_or_default()
}

/// The link for this line of a thread's `maps` file, if the mapping is shared.
fn shared_mapping(thread: &Path, line: &str) -> Option<PathBuf> {
    let (range, rest) = line.split_once(' ')?;
    // The permissions come next, such as `rw-s`.
    if rest.get(3..4) != Some("s") {
        return None;
    }

    let (start, end) = range.split_once('-')?;
    // The name of the link has no leading zeros.
    let [start, end] = [start, end].map(|address| u64::from_str_radix(address, 16).ok());
    Some(thread.join(format!("map_files/{:x}-{:x}", start?, end?)))
}

/// The path of this open file, if it is one of the devices and is open for writing.
fn written_node(link: &Path, devices: &BTreeSet<Device>) -> Option<PathBuf> {
    if inspect::symlink_metadata(link).ok()?.mode() & WRITABLE == 0 {
        return None;
    }

    // The file may be on a share that hangs. With this flag the kernel answers from its cache.
    let ask = |link| statx(CWD, link, AtFlags::STATX_DONT_SYNC, StatxFlags::TYPE);
    let found = inspect::retry_on_shortage(link, ask).ok()?;
    let is_block = FileType::from_raw_mode(found.stx_mode.into()) == FileType::BlockDevice;
    let is_named = is_block && devices.contains(&(found.stx_rdev_major, found.stx_rdev_minor));
    is_named.then(|| inspect::read_link(link).unwrap_or_default())
}
