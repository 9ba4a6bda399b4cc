//! Asynchronous disk I/O with timeouts, on top of blocking threads and io_uring.
//!
//! The event loop submits core's requests, and polls for completions. A system call cannot be cancelled,
//! so the pool reports a timeout itself, and tracks the request as *stuck* until it returns.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, mpsc};

use mio::{Registry, Token};
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{DiskError, DiskOutcome, DiskRequest, Duration, Instant, IoId};

use super::hung::{HungReads, HungWrites};
use super::ring::Ring;
use super::worker::{Finished, Job, Queue, Worker};
use super::{AlignedBuffer, BlockIo, IoError};

/// Initial number of threads. The election has few requests in flight, and more threads would only
/// reorder them.
const WORKERS: usize = 4;

/// Maximum number of replacements for stuck threads. Once all threads are stuck, requests time out in the
/// queue without being issued.
const STUCK_MAX: usize = 16;

/// Full-size buffers kept for reuse. The event loop borrows one in each iteration, and the election
/// rarely has more than one request in flight.
const SPARE_BUFFERS_MAX: usize = 2;

/// One more full-size buffer is kept per this many extra concurrent requests. Most need only a small one.
const REQUESTS_PER_SPARE_BUFFER: usize = 16;

/// Size of a small buffer, which a short request gets while other requests are in flight.
const SMALL_BLOCKS: usize = 4;

/// The pool counts as busy after this many submissions within `BUSY_TIME`.
const BUSY_REQUESTS: u32 = 32;
const BUSY_TIME: Duration = Duration::from_millis(250);

/// A request that has succeeded, failed or timed out.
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
    /// The request succeeded.
    Done,
    /// The device returned an error.
    Failed(IoError),
    /// The request timed out. If it was `begun`, the device may still execute it.
    TimedOut {
        /// Whether it may have been issued to the kernel.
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
    /// The request conflicts with a hung one. It is never issued, and only waits for its timeout.
    is_forbidden: bool,
}

/// Executes core's disk requests asynchronously, and enforces their timeouts.
///
/// A hung request completes with [`Outcome::TimedOut`], and its late result is discarded. Up to 16 stuck
/// threads at a time are replaced. When no thread is left, requests time out without being issued. Until
/// a timed-out write ends, new writes to its blocks are not issued, and time out too. After a store
/// write, that applies to all blocks.
///
/// Store requests use io_uring where it is available.
///
/// Each request owns a buffer while it is in flight or stuck. A few free buffers are kept for reuse.
pub struct Pool {
    queue: Arc<Queue>,
    device: Arc<dyn BlockIo>,
    wake: Arc<dyn Fn() + Send + Sync>,
    finished: mpsc::Receiver<Finished>,
    finished_by_workers: mpsc::Sender<Finished>,
    /// The requests whose outcome has not been returned yet, by serial number.
    pending: BTreeMap<u64, Pending>,
    /// The serial number of the last request.
    serial: u64,
    /// Requests that have timed out, but have not returned from the kernel.
    stuck: usize,
    /// Threads started to make up for stuck requests.
    replaced: usize,
    hung_writes: HungWrites,
    hung_reads: HungReads,
    /// Whether any issued write has ever failed or timed out.
    has_failed_write: bool,
    transfer_blocks: usize,
    spare_buffers: Vec<AlignedBuffer>,
    spare_small: Vec<AlignedBuffer>,
    /// Threads started on demand, in addition to `WORKERS`.
    extra_workers: usize,
    extra_workers_max: usize,
    /// The start of the current `BUSY_TIME` window, and the number of submissions since.
    window_start: Instant,
    window_requests: u32,
    busy_until: Instant,
    ring: Option<Ring>,
    /// Set by the store's first write, so a volume without a store never sets up io_uring.
    wants_ring: bool,
    has_tried_ring: bool,
    ring_error: Option<io::Error>,
    /// Whether the threads ask for real-time priority.
    is_realtime: bool,
}

const fn is_write(request: &DiskRequest) -> bool {
    matches!(request, DiskRequest::Write { .. })
}

impl Pool {
    /// Starts the threads, which call `wake` when [`next_completed`](Self::next_completed) has a result.
    /// `transfer_blocks` is the maximum request length. The threads get real-time priority if the process may
    /// have it, because a stalled leader is fenced.
    ///
    /// # Errors
    /// If a thread cannot be spawned.
    pub fn start(
        device: Arc<dyn BlockIo>,
        transfer_blocks: u32,
        wake: Arc<dyn Fn() + Send + Sync>,
    ) -> io::Result<Self> {
        Self::start_threads(device, transfer_blocks, wake, true)
    }

    /// Like [`start`](Self::start), for a node that never leads. The threads keep their normal priority.
    ///
    /// # Errors
    /// If a thread cannot be spawned.
    pub fn start_for_client(
        device: Arc<dyn BlockIo>,
        transfer_blocks: u32,
        wake: Arc<dyn Fn() + Send + Sync>,
    ) -> io::Result<Self> {
        Self::start_threads(device, transfer_blocks, wake, false)
    }

    fn start_threads(
        device: Arc<dyn BlockIo>,
        transfer_blocks: u32,
        wake: Arc<dyn Fn() + Send + Sync>,
        is_realtime: bool,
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
            hung_writes: HungWrites::default(),
            hung_reads: HungReads::default(),
            has_failed_write: false,
            transfer_blocks: transfer_blocks as usize,
            spare_buffers: Vec::new(),
            spare_small: Vec::new(),
            extra_workers: 0,
            extra_workers_max: 0,
            window_start: Instant(0),
            window_requests: 0,
            busy_until: Instant(0),
            ring: None,
            wants_ring: false,
            has_tried_ring: false,
            ring_error: None,
            is_realtime,
        };

        for _ in 0..WORKERS {
            pool.start_worker()?;
        }
        Ok(pool)
    }

    /// Allows this many extra concurrent requests, so that election I/O never queues behind store I/O.
    /// The extra threads start on demand.
    pub const fn allow_more(&mut self, requests: usize) {
        self.extra_workers_max = requests;
    }

    /// Issues no further write until all currently hung writes have ended.
    pub fn forbid_writes_while_hung(&mut self) {
        self.hung_writes.forbid_all();
    }

    fn start_worker(&self) -> io::Result<()> {
        let worker = Worker {
            queue: Arc::clone(&self.queue),
            device: Arc::clone(&self.device),
            finished: self.finished_by_workers.clone(),
            wake: Arc::clone(&self.wake),
            is_realtime: self.is_realtime,
        };
        std::thread::Builder::new()
            .name("ostrakon-disk".to_owned())
            .spawn(move || worker.run())
            .map(drop)
    }

    /// A buffer for [`Platform::disk_buffer`](ostrakon_core::Platform::disk_buffer). Return it with
    /// [`submit`](Self::submit) or [`recycle`](Self::recycle).
    pub fn buffer(&mut self) -> AlignedBuffer {
        self.spare_buffers
            .pop()
            .unwrap_or_else(|| AlignedBuffer::blocks(self.transfer_blocks))
    }

    /// Takes back a buffer that was not needed.
    pub fn recycle(&mut self, buffer: AlignedBuffer) {
        if buffer.bytes().len() < self.transfer_blocks * BLOCK_BYTES {
            self.spare_small.push(buffer);
        } else if self.spare_buffers.len()
            < SPARE_BUFFERS_MAX + self.extra_workers_max / REQUESTS_PER_SPARE_BUFFER
        {
            self.spare_buffers.push(buffer);
        }
    }

    /// Whether the request rate is high enough that free buffers are worth keeping.
    pub fn is_busy(&self, now: Instant) -> bool {
        now < self.busy_until
    }

    /// Frees the cached buffers. Call it when the node is idle.
    ///
    /// The kernel uses none of them: a thread or the ring owns a request's buffer until the kernel
    /// completes the request, even long after its timeout.
    #[doc(alias = "trim")]
    pub fn rest(&mut self) {
        self.spare_buffers.clear();
        self.spare_small.clear();
    }

    /// Takes back the buffer of a completed request.
    pub fn release(&mut self, completed: Completed) {
        if let Some(buffer) = completed.buffer {
            self.recycle(buffer);
        }
    }

    /// Queues a request, and starts its timeout. For a write, `buffer` holds the data.
    pub fn submit(&mut self, now: Instant, request: DiskRequest, mut buffer: AlignedBuffer) {
        let deadline = now + limit(&request);
        buffer.is_used = true;
        let buffer = self.shrink_buffer(&request, buffer);

        if now.since(self.window_start) >= BUSY_TIME {
            self.window_start = now;
            self.window_requests = 0;
        }
        self.window_requests += 1;
        if self.window_requests >= BUSY_REQUESTS {
            self.busy_until = now + BUSY_TIME;
        }

        self.serial += 1;
        let is_forbidden = self.hung_writes.forbids(now, &request) || self.hung_reads.forbids(&request);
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

        let writing = if is_write(&request) {
            self.device.writing()
        } else {
            None
        };
        let job = Job {
            serial: self.serial,
            request,
            buffer,
            deadline,
            writing,
        };
        if let Some(job) = self.offer_to_ring(job) {
            self.give_to_thread(job);
        }
    }

    /// Queues a store request for io_uring. Returns the job if a thread must execute it instead.
    fn offer_to_ring(&mut self, job: Job) -> Option<Job> {
        // The backend is the store. Election I/O always goes to the threads.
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
        // Each pending or stuck request needs a thread, unless it is in the ring.
        let lacks_thread = self.pending.len() + self.stuck > in_ring + WORKERS + self.extra_workers;
        if lacks_thread && self.extra_workers < self.extra_workers_max && self.start_worker().is_ok() {
            self.extra_workers += 1;
        }
        self.queue.push(job);
    }

    /// Submits the requests queued for io_uring, and sets up the ring on first need. Call it before each
    /// poll. Completions arrive as events with `token`.
    pub fn begin(&mut self, now: Instant, registry: &Registry, token: Token) {
        if self.wants_ring && !std::mem::replace(&mut self.has_tried_ring, true) {
            match Ring::new(Arc::clone(&self.device), registry, token) {
                Ok(ring) => self.ring = Some(ring),
                // Report the error only for a device that could have used io_uring at all.
                Err(error) => self.ring_error = self.device.plain().map(|_| error),
            }
        }

        let Some(ring) = &mut self.ring else { return };
        for job in ring.begin(now) {
            self.give_to_thread(job);
        }
    }

    /// Takes the error that made the pool fall back from io_uring to threads.
    #[doc(hidden)]
    pub fn take_ring_error(&mut self) -> Option<io::Error> {
        (self.ring_error.take()).or_else(|| self.ring.as_mut()?.refusal.take())
    }

    /// Moves a short request to a small buffer, unless it is the only request.
    fn shrink_buffer(&mut self, request: &DiskRequest, buffer: AlignedBuffer) -> AlignedBuffer {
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

    /// The next completed request. Completions are checked before timeouts, so a delayed event loop does
    /// not report a finished request as timed out.
    pub fn next_completed(&mut self, now: Instant) -> Option<Completed> {
        while let Some(finished) = self.finished.try_recv().ok().or_else(|| self.reap()) {
            if let Some(completed) = self.complete(now, finished) {
                return Some(completed);
            }
        }
        self.time_out_one(now)
    }

    /// The next io_uring completion. Jobs that need a retry go to a thread.
    fn reap(&mut self) -> Option<Finished> {
        loop {
            match self.ring.as_mut()?.reap()? {
                Ok(finished) => return Some(finished),
                Err(job) => self.give_to_thread(job),
            }
        }
    }

    /// When the next pending request times out.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.pending.values().map(|pending| pending.deadline).min()
    }

    /// The number of requests whose outcome has not been returned yet.
    pub fn pending(&self) -> usize {
        self.pending.len()
    }

    /// The number of requests that have timed out, and still hang in the kernel.
    pub const fn stuck(&self) -> usize {
        self.stuck
    }

    #[doc(hidden)]
    pub const fn has_failed_write(&self) -> bool {
        self.has_failed_write
    }

    /// Whether a write is in flight, or any has ever failed. Either may still reach the disk (assumption A3).
    #[doc(hidden)]
    pub fn may_write_late(&self) -> bool {
        self.has_failed_write || self.pending.values().any(|pending| is_write(&pending.request))
    }

    /// Matches a result to its request. `None` if that was already reported as timed out.
    fn complete(&mut self, now: Instant, finished: Finished) -> Option<Completed> {
        // A request that is no longer pending has timed out, so this is a stuck one that has returned.
        let Some(pending) = self.pending.remove(&finished.serial) else {
            self.stuck_returned();
            self.hung_writes.returned(now, &finished);
            self.hung_reads.returned(&finished);
            self.recycle(finished.buffer);
            return None;
        };

        self.has_failed_write |= is_write(&pending.request) && matches!(finished.result, Some(Err(_)));
        let outcome = match finished.result {
            Some(Ok(())) => Outcome::Done,
            Some(Err(error)) => Outcome::Failed(error),
            // A thread took the job after its deadline, and did not issue it.
            None => Outcome::TimedOut { begun: false },
        };
        Some(Completed {
            request: pending.request,
            outcome,
            buffer: Some(finished.buffer),
        })
    }

    /// Times out one overdue request. If it is still queued for a thread, it is withdrawn and never
    /// reaches the device. If it was issued, it becomes stuck, and its buffer stays with the job.
    fn time_out_one(&mut self, now: Instant) -> Option<Completed> {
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
            self.hung_writes.timed_out(serial, &request);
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

    /// A stuck request has returned, so its replacement thread can exit.
    fn stuck_returned(&mut self) {
        debug_assert!(self.replaced <= self.stuck, "only stuck threads are replaced");
        self.stuck -= 1;
        if self.replaced > self.stuck {
            self.replaced -= 1;
            self.queue.retire_one();
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        // Do not join the threads, because one may be stuck in I/O.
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
