//! The pool's worker threads and their shared job queue. A worker makes one blocking call at a time,
//! sends the result to the pool, and wakes the event loop.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, mpsc};

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{DiskRequest, Instant};

use super::{AlignedBuffer, BlockIo, IoError, Writing};
use crate::clock;
use crate::sys::kernel;

/// A submitted request with its buffer.
pub(super) struct Job {
    /// Unique within the pool, unlike the request id, which core may reuse.
    pub(super) serial: u64,
    pub(super) request: DiskRequest,
    pub(super) buffer: AlignedBuffer,
    /// The job must not be issued after this. Core then sees a timeout, and assumes that a write has
    /// ended once W, the maximum write time, has passed.
    pub(super) deadline: Instant,
    /// The write guard. It is held from submission, because a thread may stall between checking the
    /// deadline and issuing the write.
    pub(super) writing: Option<Writing>,
}

impl Job {
    /// The length of the transfer.
    pub(super) const fn bytes(&self) -> usize {
        match self.request {
            DiskRequest::Read { count, .. } | DiskRequest::Write { count, .. } => {
                count as usize * BLOCK_BYTES
            }
            DiskRequest::Flush { .. } => 0,
        }
    }

    /// Ends the job, and releases its write guard. `result` is `None` if the job was never issued.
    pub(super) fn finish(mut self, result: Option<Result<(), IoError>>) -> Finished {
        // A read through io_uring has not passed through `DeviceFile::read_at`.
        if let (DiskRequest::Read { .. }, Some(Ok(()))) = (self.request, &result) {
            let length = self.bytes();
            ostrakon_core::format::expand_blocks(&mut self.buffer.bytes_mut()[..length]);
        }

        drop(self.writing);
        Finished {
            serial: self.serial,
            buffer: self.buffer,
            result,
        }
    }
}

/// A job's result, which returns its buffer to the pool.
pub(super) struct Finished {
    pub(super) serial: u64,
    pub(super) buffer: AlignedBuffer,
    /// `None` if the deadline passed before the job was issued.
    pub(super) result: Option<Result<(), IoError>>,
}

#[derive(Default)]
struct QueueState {
    jobs: VecDeque<Job>,
    /// How many threads must exit, because the stuck threads that they replaced have returned.
    surplus: usize,
    closed: bool,
}

/// The queue that all threads share.
#[derive(Default)]
pub(super) struct Queue {
    state: Mutex<QueueState>,
    changed: Condvar,
}

impl Queue {
    pub(super) fn push(&self, job: Job) {
        self.lock().jobs.push_back(job);
        self.changed.notify_one();
    }

    /// Removes a job, unless a thread has already taken it.
    pub(super) fn withdraw(&self, serial: u64) -> Option<Job> {
        let mut state = self.lock();
        let index = state.jobs.iter().position(|job| job.serial == serial)?;
        state.jobs.remove(index)
    }

    /// Makes the next idle thread exit.
    pub(super) fn retire_one(&self) {
        self.lock().surplus += 1;
        self.changed.notify_one();
    }

    /// Makes all threads exit, and drops the queued jobs.
    pub(super) fn close(&self) {
        let mut state = self.lock();
        state.closed = true;
        state.jobs.clear();
        self.changed.notify_all();
    }

    fn next(&self) -> Option<Job> {
        let mut state = self.lock();
        loop {
            if state.closed {
                return None;
            }
            if state.surplus > 0 {
                state.surplus -= 1;
                return None;
            }
            if let Some(job) = state.jobs.pop_front() {
                return Some(job);
            }

            state = self
                .changed
                .wait(state)
                .unwrap_or_else(std::sync::PoisonError::into_inner);
        }
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

pub(super) struct Worker {
    pub(super) queue: Arc<Queue>,
    pub(super) device: Arc<dyn BlockIo>,
    pub(super) finished: mpsc::Sender<Finished>,
    pub(super) wake: Arc<dyn Fn() + Send + Sync>,
    pub(super) is_realtime: bool,
}

impl Worker {
    /// Executes jobs until the queue is closed, or retires this thread.
    pub(super) fn run(self) {
        if self.is_realtime {
            // Needs privileges. At normal priority, other users' load can stall the leader until it is
            // fenced.
            let _ = kernel::set_realtime_priority(kernel::Priority::Disk);
        }

        while let Some(mut job) = self.queue.next() {
            if clock::now() >= job.deadline {
                // Never issue an overdue job: its write would reach the disk later than core allows for.
                self.send_result(job, None);
                continue;
            }

            let result = execute(&*self.device, &mut job);
            self.send_result(job, Some(result));
        }
    }

    fn send_result(&self, job: Job, result: Option<Result<(), IoError>>) {
        // The receiver is gone once the pool was dropped.
        if self.finished.send(job.finish(result)).is_ok() {
            (self.wake)();
        }
    }
}

fn execute(device: &dyn BlockIo, job: &mut Job) -> Result<(), IoError> {
    let length = job.bytes();
    let bytes = &mut job.buffer.bytes_mut()[..length];
    match job.request {
        DiskRequest::Read { first, .. } => device.read(first, bytes),
        DiskRequest::Write { first, durable, .. } => device.write_before(job.deadline, first, bytes, durable),
        DiskRequest::Flush { .. } => device.flush(),
    }
}
