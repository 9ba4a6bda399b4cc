//! Reads one watch's next batch for its `Subscription`: from the ring buffer of recent events if
//! possible, or else from the store's history.

use std::sync::Arc;

use super::batch::{Backlog, Batch, BatchSize};
use super::feed::{Feed, Interest, Registration};
use crate::error::Result;
use crate::limits::{Account, Resource};
use crate::store::Span;

#[derive(Clone)]
pub(super) struct Reader {
    pub(super) feed: Arc<Feed>,
    pub(super) account: Arc<Account>,
    pub(super) span: Span,
    pub(super) interest: Interest,
    pub(super) registration: Registration,
}

impl Reader {
    /// `None` if the ring lacks the events, or memory is short.
    pub(super) fn try_read(&self, from: u64, horizon: u64, size: BatchSize) -> Result<Option<Batch>> {
        let mut batch = Batch::new(horizon, size, self.account.open(Resource::EventBytes));
        Ok((self.read_ring(from, &mut batch)? && batch.needed_bytes().is_none()).then_some(batch))
    }

    /// Waits for the history and for memory. A partial batch is dropped before waiting for memory, so
    /// that watches cannot deadlock on each other's claims.
    pub(super) async fn read(
        &self,
        from: u64,
        horizon: u64,
        size: BatchSize,
        backlog: &Backlog,
    ) -> Result<Batch> {
        let mut batch = Batch::new(horizon, size, self.account.open(Resource::EventBytes));
        loop {
            if !self.read_ring(from, &mut batch)? {
                batch.charge_to(backlog);
                batch = self.feed.history.fill(self, from, batch).await?;
            }
            let Some(bytes) = batch.needed_bytes() else {
                return Ok(batch);
            };

            drop(batch);
            let overdraft = backlog.overdraft().await;
            batch = Batch::new(
                horizon,
                size,
                self.account.reserve(Resource::EventBytes, bytes).await,
            );
            batch.overdraft = Some(overdraft);
        }
    }

    /// Returns whether the ring has the events.
    fn read_ring(&self, from: u64, batch: &mut Batch) -> Result<bool> {
        let feed = self.feed.state();
        let Some(events) = feed
            .ring
            .events_from(from, self.registration.joined, &self.interest.matches)
        else {
            return Ok(false);
        };

        for event in events.filter(|event| self.span.keys().contains(&event.kv.key)) {
            if !batch.add(event, self.interest.selection.previous)? {
                break;
            }
        }
        Ok(true)
    }
}
