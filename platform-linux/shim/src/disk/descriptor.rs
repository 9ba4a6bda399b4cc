//! The file descriptor of a `DeviceFile`, and its system calls, any of which can hang.
//!
//! On NFS and FUSE, `close` can block until the file server responds, so it may run in the background.
//! A request to a block device keeps the process from exiting, unless it is *abandonable*: issued through
//! io_uring, so that the process can exit while the request still hangs.

use std::collections::BTreeSet;
use std::io::IoSlice;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use rustix::io::{ReadWriteFlags, Result};

use super::ring::abandonable;

/// The open block devices, each with its number of uninterruptible calls in progress.
static BLOCK_DEVICES: Mutex<Vec<(PathBuf, Weak<AtomicUsize>)>> = Mutex::new(Vec::new());

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The devices that keep this process from exiting, and still do after `limit`.
pub fn devices_blocking_exit(limit: Duration) -> BTreeSet<PathBuf> {
    let mut busy = BLOCK_DEVICES
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .clone();

    let begun = Instant::now();
    loop {
        busy.retain(|(_, calls)| {
            calls
                .upgrade()
                .is_some_and(|count| count.load(Ordering::Relaxed) > 0)
        });
        if busy.is_empty() || begun.elapsed() >= limit {
            return busy.into_iter().map(|(path, _)| path).collect();
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[derive(Debug)]
pub(super) struct Descriptor {
    fd: Option<OwnedFd>,
    is_block_device: bool,
    blocking_calls: Arc<AtomicUsize>,
    closes_in_background: AtomicBool,
    abandons_reads: AtomicBool,
    abandons_writes: AtomicBool,
}

impl Descriptor {
    /// `block_device` is the path, if it names one.
    pub(super) fn new(fd: OwnedFd, block_device: Option<&Path>) -> Self {
        let blocking_calls: Arc<AtomicUsize> = Arc::default();
        if let Some(path) = block_device {
            let mut open = BLOCK_DEVICES.lock().unwrap_or_else(PoisonError::into_inner);
            open.retain(|(_, calls)| calls.strong_count() > 0);
            open.push((path.to_owned(), Arc::downgrade(&blocking_calls)));
        }

        Self {
            fd: Some(fd),
            is_block_device: block_device.is_some(),
            blocking_calls,
            closes_in_background: AtomicBool::new(false),
            abandons_reads: AtomicBool::new(false),
            abandons_writes: AtomicBool::new(false),
        }
    }

    pub(super) fn close_in_background(&self) {
        self.closes_in_background.store(true, Ordering::Relaxed);
    }

    /// This affects only block devices, because a process can exit while it waits for a file on NFS.
    pub(super) fn abandon_reads_at_exit(&self) {
        self.abandons_reads.store(self.is_block_device, Ordering::Relaxed);
    }

    pub(super) fn abandon_writes_at_exit(&self) {
        self.abandons_writes
            .store(self.is_block_device, Ordering::Relaxed);
    }

    pub(super) fn read(&self, bytes: &mut [u8], offset: u64) -> Result<usize> {
        if self.abandons_reads.load(Ordering::Relaxed)
            && let Some(result) = abandonable::read(self.as_fd(), bytes, offset)
        {
            return result;
        }
        self.blocking(|| rustix::io::pread(self, bytes, offset))
    }

    pub(super) fn write(&self, bytes: &[u8], offset: u64, flags: ReadWriteFlags) -> Result<usize> {
        if self.abandons_writes.load(Ordering::Relaxed)
            && let Some(result) = abandonable::write(self.as_fd(), bytes, offset, flags)
        {
            return result;
        }

        self.blocking(|| {
            if flags.is_empty() {
                rustix::io::pwrite(self, bytes, offset)
            } else {
                rustix::io::pwritev2(self, &[IoSlice::new(bytes)], offset, flags)
            }
        })
    }

    /// Never abandonable: io_uring would flush in a thread of this process.
    pub(super) fn flush(&self) -> Result<()> {
        self.blocking(|| rustix::io::retry_on_intr(|| rustix::fs::fdatasync(self)))
    }

    /// Runs an ordinary system call, and counts it for `devices_blocking_exit` while it lasts.
    fn blocking<T>(&self, call: impl FnOnce() -> T) -> T {
        self.blocking_calls.fetch_add(1, Ordering::Relaxed);
        let result = call();
        self.blocking_calls.fetch_sub(1, Ordering::Relaxed);
        result
    }
}

impl AsFd for Descriptor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_ref().expect("only `drop` takes it").as_fd()
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        if *self.closes_in_background.get_mut() {
            let fd = self.fd.take();
            // If no thread starts, dropping the closure closes the file here.
            let _ = std::thread::Builder::new().spawn(move || drop(fd));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mock_block_device(name: &str) -> Descriptor {
        Descriptor::new(tempfile::tempfile().unwrap().into(), Some(name.as_ref()))
    }

    #[test]
    fn device_is_reported_as_blocking_process_exit_only_during_io() {
        let device = mock_block_device("hung");
        let is_named = || devices_blocking_exit(Duration::ZERO).contains(Path::new("hung"));
        assert!(device.blocking(is_named));
        assert!(!is_named());
    }

    #[test]
    fn abandonable_transfers_match_system_call_results() {
        let device = mock_block_device("witness");
        let mut bytes = [1; 8];
        device.abandon_reads_at_exit();
        device.abandon_writes_at_exit();
        assert_eq!(device.write(b"abc", 2, ReadWriteFlags::DSYNC), Ok(3));
        assert_eq!(device.read(&mut bytes, 1), Ok(4));
        assert_eq!(&bytes[..4], b"\0abc");
        assert_eq!(device.read(&mut bytes, 1 << 63), Err(rustix::io::Errno::INVAL));
    }
}
