//! The pool's io_uring backend, for store reads and writes. The event loop submits and reaps them itself,
//! which saves two context switches per request.
//!
//! An io_uring write can outlive its process, but other processes take the release of a node's lock file
//! and device claim as proof that it no longer writes. So both are registered with the ring: the kernel
//! then closes them only after the ring's last request has completed.

#![allow(unsafe_code)]

#[path = "abandonable.rs"]
pub(super) mod abandonable;

use std::collections::BTreeMap;
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::sync::Arc;

use io_uring::{IoUring, opcode, squeue, types};
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{DiskRequest, Instant};
use rustix::event::{PollFd, PollFlags};
use rustix::io::{Errno, ReadWriteFlags};

use super::file::check_length;
use super::worker::{Finished, Job};
use super::{BlockIo, IoError, Plain};

/// Maximum number of requests in the ring, including hung ones.
const REQUESTS_MAX: usize = 128;

/// The best-effort class (2, above the 13 bits of the level), at its highest level (0).
///
/// Inheriting the event loop's real-time class would starve the
/// kernel's own requests that complete a durable write. Election I/O still has precedence.
const IO_PRIORITY: u16 = 2 << 13;

pub(super) struct Ring {
    device: Arc<dyn BlockIo>,
    queued: Vec<Job>,
    /// `None` only while the ring is dropped.
    kernel: Option<KernelRing>,
    /// The kernel left an entry in the submission queue. Nothing may be submitted again, because that
    /// would issue the stale entry, possibly after its deadline.
    is_broken: bool,
    /// The error that broke the ring, until the pool takes it.
    pub(super) refusal: Option<io::Error>,
}

/// The io_uring instance, and the jobs whose buffers the kernel may access, by serial number.
struct KernelRing {
    uring: IoUring,
    in_flight: BTreeMap<u64, Job>,
}

impl Ring {
    /// Creates a ring whose completions are poll events with `token`. Fails before Linux 5.19, and where
    /// io_uring is disabled.
    pub(super) fn new(device: Arc<dyn BlockIo>, registry: &Registry, token: Token) -> io::Result<Self> {
        let Plain { lock, claim, .. } = device.plain().ok_or(io::ErrorKind::Unsupported)?;
        let mut builder = IoUring::builder();
        let uring = builder
            .dontfork()
            .setup_coop_taskrun()
            .build(REQUESTS_MAX as u32)?;

        let held: Vec<_> = claim.iter().chain([&lock]).map(AsRawFd::as_raw_fd).collect();
        uring.submitter().register_files(&held)?;
        registry.register(&mut SourceFd(&uring.as_raw_fd()), token, Interest::READABLE)?;

        let in_flight = BTreeMap::new();
        Ok(Self {
            device,
            queued: Vec::new(),
            kernel: Some(KernelRing { uring, in_flight }),
            is_broken: false,
            refusal: None,
        })
    }

    /// The number of requests that are queued or in flight.
    pub(super) fn len(&self) -> usize {
        self.queued.len() + self.kernel.as_ref().map_or(0, |kernel| kernel.in_flight.len())
    }

    /// Queues a job for the next [`begin`](Self::begin). Returns it if the ring cannot take it.
    pub(super) fn offer(&mut self, job: Job) -> Option<Job> {
        if self.is_broken || self.len() == REQUESTS_MAX || matches!(job.request, DiskRequest::Flush { .. }) {
            return Some(job);
        }
        self.queued.push(job);
        None
    }

    /// Submits the queued jobs, and returns those that were overdue or not accepted. Never blocks on a
    /// block device. An image's filesystem may block while its disk's queue is full.
    pub(super) fn begin(&mut self, now: Instant) -> Vec<Job> {
        let mut unsubmitted: Vec<_> = self.queued.extract_if(.., |job| now >= job.deadline).collect();
        let (Some(kernel), Some(Plain { file, .. }), false) =
            (&mut self.kernel, self.device.plain(), self.queued.is_empty())
        else {
            unsubmitted.append(&mut self.queued);
            return unsubmitted;
        };
        debug_assert!(!self.is_broken, "a broken ring must never submit again");

        let mut serials = Vec::new();
        for mut job in self.queued.drain(..) {
            let entry = entry(file, &mut job);
            // SAFETY: the buffer is a mapping, so its address is stable when the job moves. `in_flight`
            // keeps it untouched until its completion is reaped, or until it is certain that the kernel
            // will never consume the entry. `device` keeps the file open.
            if unsafe { kernel.uring.submission().push(&entry) }.is_err() {
                unsubmitted.push(job);
                continue;
            }
            serials.push(job.serial);
            kernel.in_flight.insert(job.serial, job);
        }

        let submitted = kernel.uring.submit();
        let refused = kernel.uring.submission().len();
        self.is_broken = refused > 0;
        if self.is_broken {
            self.refusal = Some(submitted.err().unwrap_or_else(|| Errno::AGAIN.into()));
        }

        // The kernel consumes entries in order, so the refused ones are those that were pushed last.
        let refused = serials.iter().rev().take(refused);
        unsubmitted.extend(refused.filter_map(|serial| kernel.in_flight.remove(serial)));
        unsubmitted
    }

    /// The next completed job. `Err` if a thread must retry it.
    pub(super) fn reap(&mut self) -> Option<Result<Finished, Job>> {
        let (job, result) = self.kernel.as_mut()?.reap()?;
        Some(match (job.request, result) {
            // The blocking path distinguishes medium errors from other failures.
            (DiskRequest::Read { .. }, Err(_)) => Err(job),
            // These writes have definitely ended. After any other error a write may still reach the disk,
            // so it is not retried.
            (_, Err(IoError::Os(Errno::AGAIN | Errno::OPNOTSUPP) | IoError::Short { .. })) => Err(job),
            (_, result) => Ok(job.finish(Some(result))),
        })
    }
}

impl KernelRing {
    fn reap(&mut self) -> Option<(Job, Result<(), IoError>)> {
        let completion = self.uring.completion().next()?;
        let job = self.in_flight.remove(&completion.user_data())?;
        // A completion holds the number of bytes transferred, or a negated error number.
        let result = match usize::try_from(completion.result()) {
            Ok(found) => check_length(found, job.bytes()),
            Err(_) => Err(Errno::from_raw_os_error(-completion.result()).into()),
        };
        Some((job, result))
    }

    /// Waits for all requests, then releases the registered files. Closing the ring would release them
    /// only some milliseconds later.
    fn drain(mut self) {
        while !self.in_flight.is_empty() {
            if self.reap().is_none() {
                let _ = rustix::event::poll(&mut [PollFd::new(&self.uring, PollFlags::IN)], None);
            }
        }
        let _ = self.uring.submitter().unregister_files();
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        let Some(kernel) = self.kernel.take() else { return };
        if kernel.in_flight.is_empty() {
            return kernel.drain();
        }

        // A request may hang, so wait in a thread. If none can start, leak the buffers, which the kernel
        // may still access.
        let kernel = ManuallyDrop::new(kernel);
        let waiter = std::thread::Builder::new().name("ostrakon-disk".to_owned());
        let _ = waiter.spawn(move || ManuallyDrop::into_inner(kernel).drain());
    }
}

/// Without `NOWAIT`, the kernel would defer a write that would block, and might issue it after its deadline.
fn write_flags(durable: bool) -> ReadWriteFlags {
    if durable {
        ReadWriteFlags::NOWAIT | ReadWriteFlags::DSYNC
    } else {
        ReadWriteFlags::NOWAIT
    }
}

fn entry(file: BorrowedFd<'_>, job: &mut Job) -> squeue::Entry {
    let file = types::Fd(file.as_raw_fd());
    let length = job.bytes();
    let bytes = job.buffer.bytes_mut()[..length].as_mut_ptr();

    // An offset of -1 would mean the position of the file.
    let offset = |block: u64| block.saturating_mul(BLOCK_BYTES as u64).min(i64::MAX as u64);
    let entry = match job.request {
        DiskRequest::Read { first, .. } => opcode::Read::new(file, bytes, length as u32)
            .offset(offset(first.0))
            .ioprio(IO_PRIORITY)
            .build(),
        DiskRequest::Write { first, durable, .. } => opcode::Write::new(file, bytes, length as u32)
            .offset(offset(first.0))
            .ioprio(IO_PRIORITY)
            .rw_flags(write_flags(durable).bits() as _)
            .build(),
        DiskRequest::Flush { .. } => opcode::Fsync::new(file).build(),
    };
    entry.user_data(job.serial)
}

#[cfg(test)]
#[path = "ring_tests.rs"]
mod tests;
