//! Queues large requests and large responses, so that only a few are in transfer at once.
//!
//! They share one connection to the leader, so more at once would only finish later, and hold their
//! memory for longer.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};

/// A request in flight has a second copy, in the store's encoding. Those of large requests share this much.
const COPY_BYTES_MAX: usize = 24 << 20;
const LARGE_REQUEST_BYTES: usize = 64 << 10;

/// Only `LARGE_RESPONSES_MAX` responses grow beyond this size at once. The leader pauses the others.
pub(super) const LARGE_RESPONSE_BYTES: usize = 2 << 20;
const LARGE_RESPONSES_MAX: usize = 4;

/// A paused response holds memory of the leader, which those ahead of it may need after a failover. So
/// it continues if they make no progress for this long.
const STANDSTILL_TIME: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct BulkQueues {
    copy_bytes: Semaphore,
    responses: Semaphore,
    /// Counts the parts of large responses.
    progress: AtomicU64,
}

impl BulkQueues {
    pub(super) const fn new() -> Self {
        Self {
            copy_bytes: Semaphore::const_new(COPY_BYTES_MAX),
            responses: Semaphore::const_new(LARGE_RESPONSES_MAX),
            progress: AtomicU64::new(0),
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

    /// Waits until a response may grow beyond `LARGE_RESPONSE_BYTES`.
    pub(super) async fn admit_response(&self, has_leader: impl Fn() -> bool) -> Option<SemaphorePermit<'_>> {
        let mut turn = pin!(self.responses.acquire());
        loop {
            let before: u64 = self.progress.load(Ordering::Relaxed);
            match tokio::time::timeout(STANDSTILL_TIME, &mut turn).await {
                Ok(permit) => return permit.ok(),
                Err(_) if has_leader() && self.progress.load(Ordering::Relaxed) == before => return None,
                Err(_) => {}
            }
        }
    }

    pub(super) fn note_progress(&self) {
        self.progress.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_large_response_waits_for_its_turn_unless_the_others_stand_still() {
        let queues: BulkQueues = BulkQueues::new();
        let admit = || Box::pin(queues.admit_response(|| true));
        let mut turns: Vec<SemaphorePermit<'_>> = (0..LARGE_RESPONSES_MAX)
            .map(|_| admit().now_or_never().flatten().unwrap())
            .collect();
        let mut next = admit();
        assert!((&mut next).now_or_never().is_none());
        turns.pop();
        turns.push(next.await.unwrap());
        assert!(admit().await.is_none());
    }
}
