//! The threads that do the I/O, and their queue.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, mpsc};

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::platform::disk::DiskRequest;
use ostrakon_core::platform::time::Instant;

use super::{AlignedBuffer, BlockIo, IoError, Writing};
use crate::clock;
use crate::sys::kernel;

static STAYS_ORDINARY: AtomicBool = AtomicBool::new(false);

/// Later threads of this process get no real-time priority. For a process that never leads.
pub fn keep_threads_ordinary() {
    STAYS_ORDINARY.store(true, Ordering::Relaxed);
}

/// A request on its way to the device.
pub(super) struct Job {
    /// Unlike its id, which core may use again, this number is unique.
    pub(super) serial: u64,
    pub(super) request: DiskRequest,
    pub(super) buffer: AlignedBuffer,
    /// The job must not begin after this. The mount was told that it timed out, and expects it to
    /// be over after W.
    pub(super) deadline: Instant,
    /// Kept from the submission on, because a thread may stall after its check of the deadline.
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

    pub(super) fn finish(self, result: Option<Result<(), IoError>>) -> Finished {
        drop(self.writing);
        Finished {
            serial: self.serial,
            buffer: self.buffer,
            result,
        }
    }
}

/// A job that the device has answered.
pub(super) struct Finished {
    pub(super) serial: u64,
    pub(super) buffer: AlignedBuffer,
    /// Result of the device. `None` if the time limit passed before the job began.
    pub(super) result: Option<Result<(), IoError>>,
}

#[derive(Default)]
struct State {
    jobs: VecDeque<Job>,
    /// Threads that must end, because hung threads that were replaced have returned.
    surplus: usize,
    closed: bool,
}

/// The queue that all threads share.
#[derive(Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    changed: Condvar,
}

impl Queue {
    pub(super) fn push(&self, job: Job) {
        self.lock().jobs.push_back(job);
        self.changed.notify_one();
    }

    /// Takes back a job that no thread has begun.
    pub(super) fn withdraw(&self, serial: u64) -> Option<Job> {
        let mut state = self.lock();
        let place = state.jobs.iter().position(|job| job.serial == serial)?;
        state.jobs.remove(place)
    }

    /// Makes the next idle thread end.
    pub(super) fn dismiss_one(&self) {
        self.lock().surplus += 1;
        self.changed.notify_one();
    }

    /// Ends the threads, and drops jobs that were not begun.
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

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

/// State of a thread.
pub(super) struct Worker {
    pub(super) queue: Arc<Queue>,
    pub(super) device: Arc<dyn BlockIo>,
    pub(super) finished: mpsc::Sender<Finished>,
    pub(super) wake: Arc<dyn Fn() + Send + Sync>,
}

impl Worker {
    /// Carries out jobs until the thread must end.
    pub(super) fn run(self) {
        if !STAYS_ORDINARY.load(Ordering::Relaxed) {
            // Without this privilege, other users can delay the leader until it is fenced.
            let _ = kernel::run_before_others(kernel::Priority::Disk);
        }
        while let Some(mut job) = self.queue.next() {
            if clock::now() >= job.deadline {
                // The job was never begun, so its write cannot land late.
                self.give_back(job, None);
                continue;
            }
            let result = execute(&*self.device, &mut job);
            self.give_back(job, Some(result));
        }
    }

    fn give_back(&self, job: Job, result: Option<Result<(), IoError>>) {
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
