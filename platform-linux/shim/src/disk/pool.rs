//! Threads that carry out core's disk requests and answer them within their time limits.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, mpsc};

use mio::{Registry, Token};
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::platform::disk::{DiskError, DiskOutcome, DiskRequest, IoId};
use ostrakon_core::platform::time::{Duration, Instant};

use super::hung::{HungReads, HungWrites};
use super::ring::Ring;
use super::worker::{Finished, Job, Queue, Worker};
use super::{AlignedBuffer, BlockIo, IoError};

/// Threads that are ready to serve. A mount has few requests under way at once, and more threads
/// would only change their order.
const WORKERS: usize = 4;

/// The most hung threads that are replaced. After that, requests wait in the queue, time out there
/// and are never begun.
const STUCK_MAX: usize = 16;

/// Buffers kept for the next request. Others go back to the system. The loop asks for one in each
/// turn, and a mount seldom has more than one request under way.
const SPARE_BUFFERS_MAX: usize = 2;

/// One more buffer is kept for this many further requests. Most of those need only a small one.
const SPARE_SHARE: usize = 16;

/// Blocks of a small buffer. While other requests are under way, a short request gets a small one.
const SMALL_BLOCKS: usize = 4;

/// A pool is busy if it has begun this many requests in this time.
const BUSY_REQUESTS: u32 = 32;
const BUSY_TIME: Duration = Duration::from_millis(250);

/// An answered request.
#[derive(Debug)]
pub struct Completed {
    /// The request.
    pub request: DiskRequest,
    /// Result of the request.
    pub outcome: Outcome,
    buffer: Option<AlignedBuffer>,
}

/// Result of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// It completed.
    Done,
    /// The device answered with an error.
    Failed(IoError),
    /// The time limit passed without an answer. If the request was `begun`, the device may still
    /// carry it out.
    TimedOut {
        /// Whether the kernel had got it.
        begun: bool,
    },
}

impl Completed {
    /// Id of the request.
    pub const fn id(&self) -> IoId {
        self.request.id()
    }

    /// The result for core.
    pub fn outcome(&self) -> DiskOutcome<'_> {
        match (self.outcome, self.request, &self.buffer) {
            (Outcome::Done, DiskRequest::Read { count, .. }, Some(buffer)) => {
                DiskOutcome::Read(&buffer.bytes()[..count as usize * BLOCK_BYTES])
            }
            (Outcome::Done, ..) => DiskOutcome::Done,
            (Outcome::Failed(error), ..) => DiskOutcome::Failed(error.class()),
            (Outcome::TimedOut { .. }, ..) => DiskOutcome::Failed(DiskError::TimedOut),
        }
    }
}

struct Pending {
    request: DiskRequest,
    deadline: Instant,
    /// The request is never begun, because another one hangs. It only waits for its time limit.
    is_forbidden: bool,
}

/// Carries out core's disk requests.
///
/// A request that hangs is answered with [`Outcome::TimedOut`] at the end of its time limit. Its
/// thread is replaced, and the device's late answer is ignored. At most 16 threads are replaced.
/// Later requests wait in the queue, time out there and are never begun. While a write
/// hangs, no other write of its blocks begins. A hung write of the store forbids all writes.
///
/// The requests of the store go through io_uring, where the system allows it.
///
/// Each request that is under way or stuck needs one buffer. A few spare buffers are kept.
pub struct Pool {
    queue: Arc<Queue>,
    device: Arc<dyn BlockIo>,
    wake: Arc<dyn Fn() + Send + Sync>,
    finished: mpsc::Receiver<Finished>,
    finished_by_workers: mpsc::Sender<Finished>,
    pending: BTreeMap<u64, Pending>,
    serial: u64,
    /// Threads that hang in requests after these have timed out, and how many of them were
    /// replaced.
    stuck: usize,
    replaced: usize,
    hung: HungWrites,
    hung_reads: HungReads,
    /// A write has failed or timed out after its begin, at any time.
    has_failed_write: bool,
    transfer_blocks: usize,
    spare: Vec<AlignedBuffer>,
    spare_small: Vec<AlignedBuffer>,
    /// Threads that were started beyond the usual ones, and their limit.
    added: usize,
    added_max: usize,
    /// The number of requests that were submitted since this time.
    lately: (u32, Instant),
    busy_until: Instant,
    ring: Option<Ring>,
    /// Whether the store has written. A volume without a store gets no ring.
    wants_ring: bool,
    has_tried_ring: bool,
    ring_refusal: Option<io::Error>,
}

const fn is_write(request: &DiskRequest) -> bool {
    matches!(request, DiskRequest::Write { .. })
}

impl Pool {
    /// Starts the threads. Any of them calls `wake` when [`next_completed`](Self::next_completed)
    /// has a result. `transfer_blocks` is the length of the longest request.
    ///
    /// # Errors
    /// An error of the system, if it grants no threads.
    pub fn start(
        device: Arc<dyn BlockIo>,
        transfer_blocks: u32,
        wake: Arc<dyn Fn() + Send + Sync>,
    ) -> io::Result<Self> {
        let (finished_by_workers, finished) = mpsc::channel();
        let pool = Self {
            queue: Arc::default(),
            device,
            wake,
            finished,
            finished_by_workers,
            pending: BTreeMap::new(),
            serial: 0,
            stuck: 0,
            replaced: 0,
            hung: HungWrites::default(),
            hung_reads: HungReads::default(),
            has_failed_write: false,
            transfer_blocks: transfer_blocks as usize,
            spare: Vec::new(),
            spare_small: Vec::new(),
            added: 0,
            added_max: 0,
            lately: (0, Instant(0)),
            busy_until: Instant(0),
            ring: None,
            wants_ring: false,
            has_tried_ring: false,
            ring_refusal: None,
        };
        for _ in 0..WORKERS {
            pool.start_worker()?;
        }
        Ok(pool)
    }

    /// Allows this many more requests at once. Their threads start when they are needed. So the
    /// election's requests never wait behind those of the store.
    pub const fn allow_more(&mut self, requests: usize) {
        self.added_max = requests;
    }

    /// Begins no further write until all writes that hang now have ended.
    pub fn forbid_writes_while_hung(&mut self) {
        self.hung.forbid_all();
    }

    fn start_worker(&self) -> io::Result<()> {
        let worker = Worker {
            queue: Arc::clone(&self.queue),
            device: Arc::clone(&self.device),
            finished: self.finished_by_workers.clone(),
            wake: Arc::clone(&self.wake),
        };
        std::thread::Builder::new()
            .name("ostrakon-disk".to_owned())
            .spawn(move || worker.run())
            .map(drop)
    }

    /// A buffer for [`Platform::disk_buffer`](ostrakon_core::Platform::disk_buffer). Return it with
    /// [`submit`](Self::submit) or [`recycle`](Self::recycle).
    pub fn buffer(&mut self) -> AlignedBuffer {
        self.spare
            .pop()
            .unwrap_or_else(|| AlignedBuffer::blocks(self.transfer_blocks))
    }

    /// Takes back a buffer that was not needed.
    pub fn recycle(&mut self, buffer: AlignedBuffer) {
        if buffer.bytes().len() < self.transfer_blocks * BLOCK_BYTES {
            self.spare_small.push(buffer);
        } else if self.spare.len() < SPARE_BUFFERS_MAX + self.added_max / SPARE_SHARE {
            self.spare.push(buffer);
        }
    }

    /// Whether requests follow one another so fast that the spare buffers are worth keeping.
    pub fn is_busy(&self, now: Instant) -> bool {
        now < self.busy_until
    }

    /// Gives the memory of spare buffers back to the system, when nothing is to be done for a
    /// while.
    ///
    /// The device uses none of them. The buffer of a request belongs to its thread or to the ring,
    /// until the kernel has answered. Only then is the buffer spare, also if the request has timed
    /// out long before.
    pub fn rest(&mut self) {
        self.spare.clear();
        self.spare_small.clear();
    }

    /// Takes back the buffer of an answered request.
    pub fn release(&mut self, completed: Completed) {
        if let Some(buffer) = completed.buffer {
            self.recycle(buffer);
        }
    }

    /// Queues a request, with the buffer that holds the bytes of a write.
    pub fn submit(&mut self, now: Instant, request: DiskRequest, mut buffer: AlignedBuffer) {
        let deadline = now + limit(&request);
        buffer.is_used = true;
        let buffer = self.fit(&request, buffer);
        if now.since(self.lately.1) >= BUSY_TIME {
            self.lately = (0, now);
        }
        self.lately.0 += 1;
        if self.lately.0 >= BUSY_REQUESTS {
            self.busy_until = now + BUSY_TIME;
        }
        self.serial += 1;
        let is_forbidden = self.hung.forbids(now, &request) || self.hung_reads.forbids(&request);
        self.pending.insert(
            self.serial,
            Pending {
                request,
                deadline,
                is_forbidden,
            },
        );
        if is_forbidden {
            return self.recycle(buffer);
        }
        let is_write = matches!(request, DiskRequest::Write { .. });
        let job = Job {
            serial: self.serial,
            request,
            buffer,
            deadline,
            writing: is_write.then(|| self.device.writing()).flatten(),
        };
        if let Some(job) = self.offer_to_ring(job) {
            self.give_to_thread(job);
        }
    }

    /// Gives the job back if the ring does not take it.
    fn offer_to_ring(&mut self, job: Job) -> Option<Job> {
        if !job.request.id().is_of_backend() {
            return Some(job);
        }
        self.wants_ring |= matches!(job.request, DiskRequest::Write { .. });
        match &mut self.ring {
            Some(ring) => ring.offer(job),
            None => Some(job),
        }
    }

    fn give_to_thread(&mut self, job: Job) {
        let in_ring = self.ring.as_ref().map_or(0, Ring::len);
        let lacks_thread = self.pending.len() + self.stuck > in_ring + WORKERS + self.added;
        if lacks_thread && self.added < self.added_max && self.start_worker().is_ok() {
            self.added += 1;
        }
        self.queue.push(job);
    }

    /// Begins the requests that go through io_uring. Call it before each wait. Their ends are events
    /// with this token.
    pub fn begin(&mut self, now: Instant, registry: &Registry, token: Token) {
        if self.wants_ring && !std::mem::replace(&mut self.has_tried_ring, true) {
            match Ring::new(Arc::clone(&self.device), registry, token) {
                Ok(ring) => self.ring = Some(ring),
                Err(error) => self.ring_refusal = self.device.plain().map(|_| error),
            }
        }
        let left = self.ring.as_mut().map(|ring| ring.begin(now));
        left.into_iter()
            .flatten()
            .for_each(|job| self.give_to_thread(job));
    }

    /// Says once why the system has refused io_uring.
    #[doc(hidden)]
    pub fn take_ring_refusal(&mut self) -> Option<io::Error> {
        (self.ring_refusal.take()).or_else(|| self.ring.as_mut()?.refusal.take())
    }

    /// Moves a short request to a small buffer, unless it is the only request.
    fn fit(&mut self, request: &DiskRequest, buffer: AlignedBuffer) -> AlignedBuffer {
        let (blocks, filled) = match *request {
            DiskRequest::Read { count, .. } => (count as usize, 0),
            DiskRequest::Write { count, .. } => (count as usize, count as usize * BLOCK_BYTES),
            DiskRequest::Flush { .. } => (0, 0),
        };
        if self.pending.is_empty() || blocks > SMALL_BLOCKS || self.transfer_blocks <= SMALL_BLOCKS {
            return buffer;
        }
        let small = self.spare_small.pop();
        let mut small = small.unwrap_or_else(|| AlignedBuffer::blocks(SMALL_BLOCKS));
        small.bytes_mut()[..filled].copy_from_slice(&buffer.bytes()[..filled]);
        self.recycle(buffer);
        small
    }

    /// The next answered request. Checks for answers first, and only then for time limits that have
    /// passed.
    pub fn next_completed(&mut self, now: Instant) -> Option<Completed> {
        while let Some(finished) = self.finished.try_recv().ok().or_else(|| self.reap()) {
            if let Some(completed) = self.take(now, finished) {
                return Some(completed);
            }
        }
        self.give_up_one(now)
    }

    fn reap(&mut self) -> Option<Finished> {
        loop {
            match self.ring.as_mut()?.reap()? {
                Ok(finished) => return Some(finished),
                Err(job) => self.give_to_thread(job),
            }
        }
    }

    /// When the next time limit passes.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.pending.values().map(|pending| pending.deadline).min()
    }

    /// Requests not answered yet.
    pub fn pending(&self) -> usize {
        self.pending.len()
    }

    /// Requests that have timed out, and still hang in the kernel.
    pub const fn stuck(&self) -> usize {
        self.stuck
    }

    #[doc(hidden)]
    pub const fn has_failed_write(&self) -> bool {
        self.has_failed_write
    }

    /// Whether a write is under way, or has ever failed. Such a write may land later (A3).
    #[doc(hidden)]
    pub fn may_write_late(&self) -> bool {
        self.has_failed_write || self.pending.values().any(|pending| is_write(&pending.request))
    }

    fn take(&mut self, now: Instant, finished: Finished) -> Option<Completed> {
        let Some(pending) = self.pending.remove(&finished.serial) else {
            self.came_back();
            self.hung.returned(now, &finished);
            self.hung_reads.returned(&finished);
            self.recycle(finished.buffer);
            return None;
        };
        self.has_failed_write |= is_write(&pending.request) && matches!(finished.result, Some(Err(_)));
        let outcome = match finished.result {
            Some(Ok(())) => Outcome::Done,
            Some(Err(error)) => Outcome::Failed(error),
            None => Outcome::TimedOut { begun: false },
        };
        Some(Completed {
            request: pending.request,
            outcome,
            buffer: Some(finished.buffer),
        })
    }

    fn give_up_one(&mut self, now: Instant) -> Option<Completed> {
        let (&serial, _) = self.pending.iter().find(|(_, pending)| pending.deadline <= now)?;
        let Pending {
            request,
            is_forbidden,
            ..
        } = self.pending.remove(&serial)?;
        let withdrawn = self.queue.withdraw(serial);
        let begun = !is_forbidden && withdrawn.is_none();
        if begun {
            self.has_failed_write |= is_write(&request);
            self.replace_stuck();
            self.hung.timed_out(serial, &request);
            self.hung_reads.timed_out(serial, &request);
        }
        Some(Completed {
            request,
            outcome: Outcome::TimedOut { begun },
            buffer: withdrawn.map(|job| job.buffer),
        })
    }

    fn replace_stuck(&mut self) {
        self.stuck += 1;
        if self.replaced < STUCK_MAX && self.start_worker().is_ok() {
            self.replaced += 1;
        }
    }

    fn came_back(&mut self) {
        self.stuck -= 1;
        if self.replaced > self.stuck {
            self.replaced -= 1;
            self.queue.dismiss_one();
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        // Dropping the pool does not wait for its threads, because one may hang in the device.
        self.queue.close();
    }
}

const fn limit(request: &DiskRequest) -> Duration {
    match *request {
        DiskRequest::Read { limit, .. }
        | DiskRequest::Write { limit, .. }
        | DiskRequest::Flush { limit, .. } => limit,
    }
}

#[cfg(test)]
#[path = "pool_tests.rs"]
mod tests;
