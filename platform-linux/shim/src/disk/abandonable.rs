//! Blocking transfers that do not keep the process from exiting.
//!
//! `pread` and `pwrite` on a block device sleep uninterruptibly, so the process outlives even SIGKILL until
//! the device responds. A thread that waits for io_uring can die, and the kernel finishes its request alone.

#![allow(unsafe_code)]

use std::cell::RefCell;
use std::os::fd::{AsRawFd, BorrowedFd};

use io_uring::{IoUring, opcode, squeue, types};
use rustix::event::{PollFd, PollFlags};
use rustix::io::{Errno, ReadWriteFlags};

thread_local! {
    /// `None` where io_uring is disabled, and before Linux 5.19.
    static RING: RefCell<Option<IoUring>> =
        RefCell::new(IoUring::builder().dontfork().setup_coop_taskrun().build(1).ok());
}

/// Like `pread`. `None` if nothing was issued.
pub(in crate::disk) fn read(
    file: BorrowedFd<'_>,
    bytes: &mut [u8],
    offset: u64,
) -> Option<Result<usize, Errno>> {
    let read = opcode::Read::new(
        types::Fd(file.as_raw_fd()),
        bytes.as_mut_ptr(),
        bytes.len().try_into().ok()?,
    );
    // SAFETY: `file` and `bytes` stay borrowed during the call.
    unsafe { execute(&read.offset(offset).build()) }
}

/// Like `pwritev2`. `None` if nothing was issued.
pub(in crate::disk) fn write(
    file: BorrowedFd<'_>,
    bytes: &[u8],
    offset: u64,
    flags: ReadWriteFlags,
) -> Option<Result<usize, Errno>> {
    let write = opcode::Write::new(
        types::Fd(file.as_raw_fd()),
        bytes.as_ptr(),
        bytes.len().try_into().ok()?,
    );
    // SAFETY: `file` and `bytes` stay borrowed during the call.
    unsafe { execute(&write.offset(offset).rw_flags(flags.bits() as _).build()) }
}

/// # Safety
/// The entry's file and buffer must stay valid until this returns.
unsafe fn execute(entry: &squeue::Entry) -> Option<Result<usize, Errno>> {
    RING.with_borrow_mut(|slot| {
        let mut ring = slot.take()?;
        // SAFETY: this function returns only after the completion, or after dropping a ring from which
        // the kernel has not consumed the entry.
        unsafe { ring.submission().push(entry) }.ok()?;
        let _ = ring.submit();
        if !ring.submission().is_empty() {
            return None;
        }

        let result = loop {
            if let Some(completion) = ring.completion().next() {
                break completion.result();
            }
            let _ = rustix::event::poll(&mut [PollFd::new(&ring, PollFlags::IN)], None);
        };
        *slot = Some(ring);

        match usize::try_from(result).map_err(|_| Errno::from_raw_os_error(-result)) {
            // The device's queue is full, or the kernel could not start a worker.
            Err(Errno::AGAIN | Errno::CANCELED) => None,
            result => Some(result),
        }
    })
}
