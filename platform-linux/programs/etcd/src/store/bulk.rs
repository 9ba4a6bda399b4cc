//! Queues large requests and large reads, so that only a few are in transfer at once.
//!
//! They share one connection to the leader, so more at once would only finish later, and hold their
//! memory for longer.
//!
//! A unary request is charged by its announced length. Its copy in the store's encoding is not charged.
//! Copies above 64 KiB share 24 MiB, and queue for it. Only four reads grow beyond 2 MiB at once. The
//! others are cancelled and sent again in turn, so they hold no request slot meanwhile.

use tokio::sync::{Semaphore, SemaphorePermit};

/// A request in flight has a second copy, in the store's encoding. Those of large requests share this much.
const COPY_BYTES_MAX: usize = 24 << 20;
const LARGE_REQUEST_BYTES: usize = 64 << 10;

/// Only `LARGE_READS_MAX` reads grow beyond this size at once. The others are cancelled, and sent again in
/// their turn, so that they hold no request slot meanwhile.
pub(super) const LARGE_READ_BYTES: usize = 2 << 20;
const LARGE_READS_MAX: usize = 4;

#[derive(Debug)]
pub(super) struct BulkQueues {
    copy_bytes: Semaphore,
    reads: Semaphore,
}

impl BulkQueues {
    pub(super) const fn new() -> Self {
        Self {
            copy_bytes: Semaphore::const_new(COPY_BYTES_MAX),
            reads: Semaphore::const_new(LARGE_READS_MAX),
        }
    }

    /// Waits until a request of this encoded length may be sent.
    pub(super) async fn admit_request(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        if bytes < LARGE_REQUEST_BYTES {
            return None;
        }
        self.copy_bytes
            .acquire_many(bytes.min(COPY_BYTES_MAX) as u32)
            .await
            .ok()
    }

    pub(super) const fn read_turn(&self) -> ReadTurn<'_> {
        ReadTurn {
            queue: &self.reads,
            permit: None,
        }
    }
}

/// One read's place in the queue of large reads.
pub(super) struct ReadTurn<'a> {
    queue: &'a Semaphore,
    permit: Option<SemaphorePermit<'a>>,
}

impl ReadTurn<'_> {
    /// Whether a read may continue beyond this many bytes now.
    pub(super) fn allows(&mut self, bytes: usize) -> bool {
        if bytes > LARGE_READ_BYTES && self.permit.is_none() {
            self.permit = self.queue.try_acquire().ok();
        }
        bytes <= LARGE_READ_BYTES || self.permit.is_some()
    }

    /// Waits until the read may have any size.
    pub(super) async fn wait(&mut self) {
        self.permit = self.queue.acquire().await.ok();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn concurrent_large_reads_are_limited() {
        let queues = BulkQueues::new();
        let mut running: Vec<ReadTurn<'_>> = (0..LARGE_READS_MAX).map(|_| queues.read_turn()).collect();
        assert!(running.iter_mut().all(|turn| turn.allows(usize::MAX)));
        let mut next: ReadTurn<'_> = queues.read_turn();
        assert!(next.allows(LARGE_READ_BYTES) && !next.allows(LARGE_READ_BYTES + 1));
        assert!(next.wait().now_or_never().is_none());
        running.pop();
        assert!(next.wait().now_or_never().is_some() && next.allows(usize::MAX));
    }
}
