//! The watches of one client stream, as registered with the shared change feed.
//!
//! The *horizon* is the newest revision that the feed has received completely. A watch that needs the
//! history, or must wait for memory, reads in a background task, so that it does not block the others.

use std::collections::HashMap;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::WatchId;
use super::batch::{Backlog, Batch, BatchSize};
use super::feed::{Feed, Inbox, Interest};
use super::history::Announcement;
use super::matches::Matches;
use super::reader::Reader;
use super::selection::Selection;
use crate::error::{Error, Result};
use crate::limits::{Account, Claim, Resource};
use crate::proto::Event;
use crate::store::Span;

struct Watched {
    reader: Reader,
    /// The batch that is being read in the background. Dropping this cancels the read.
    pending: Option<oneshot::Receiver<Result<Batch>>>,
    _claim: Claim,
}

pub(crate) struct Subscription {
    feed: Arc<Feed>,
    account: Arc<Account>,
    /// Where the feed marks watches as *due*, which means that they may have unread events.
    inbox: Arc<Inbox>,
    backlog: Backlog,
    watches: HashMap<WatchId, Watched>,
}

impl Subscription {
    pub(crate) fn new(feed: Arc<Feed>, account: Arc<Account>) -> Self {
        Self {
            feed,
            account,
            inbox: Arc::default(),
            backlog: Backlog::default(),
            watches: HashMap::new(),
        }
    }

    /// Announces a watch that may need the history, so that the next scan waits for it.
    pub(crate) fn announce(&self) -> Announcement {
        self.feed.history.announce()
    }

    /// Adds a watch with an unused id. `revision` is one that the store has reached.
    pub(crate) fn add(
        &mut self,
        id: WatchId,
        span: &Span,
        from: u64,
        selection: Selection,
        revision: u64,
    ) -> Result<()> {
        let claim = self.account.claim(Resource::Watches, 1)?;

        // Copy the span, which would otherwise keep its whole request buffer alive.
        let span = span.copied();
        let interest = Interest {
            inbox: Arc::clone(&self.inbox),
            id,
            from,
            selection,
            matches: Matches::default(),
        };
        let registration = self.feed.add(&span, interest.clone(), revision);

        self.watches.insert(
            id,
            Watched {
                reader: Reader {
                    feed: Arc::clone(&self.feed),
                    account: Arc::clone(&self.account),
                    span,
                    interest,
                    registration,
                },
                pending: None,
                _claim: claim,
            },
        );
        Ok(())
    }

    pub(crate) fn remove(&mut self, id: WatchId) {
        if let Some(watch) = self.watches.remove(&id) {
            self.feed.remove(&watch.reader.span, watch.reader.registration);
            self.inbox.due().remove(&id);
            self.inbox.pending().remove(&id);
        }
    }

    /// The newest revision that watches can read.
    pub(crate) fn horizon(&self) -> u64 {
        self.feed.horizon()
    }

    /// The watches that may have events to read now, up to this revision.
    pub(crate) fn behind(&self, horizon: u64) -> Vec<WatchId> {
        self.inbox
            .due()
            .iter()
            .filter(|&(_, &due)| due <= horizon)
            .map(|(&id, _)| id)
            .collect()
    }

    pub(crate) fn is_behind(&self, id: WatchId, horizon: u64) -> bool {
        self.inbox.first_unread(id).is_some_and(|due| due <= horizon)
    }

    /// Whether every watch has read all events up to `horizon`.
    pub(crate) fn is_caught_up(&self, horizon: u64) -> bool {
        self.inbox.pending().is_empty() && self.behind(horizon).is_empty()
    }

    /// Returns when a watch is behind the horizon.
    pub(crate) async fn wait_for_events(&self) {
        self.horizon_at(|| self.inbox.due().values().copied().min()).await;
    }

    /// Waits until the horizon reaches `revision`, which the store must have reached. There must be a watch.
    pub(crate) async fn reach(&self, revision: u64) {
        self.horizon_at(|| Some(revision)).await;
    }

    async fn horizon_at(&self, wanted: impl Fn() -> Option<u64>) {
        loop {
            if let Some(wanted) = wanted() {
                let mut feed = self.feed.state();
                if wanted <= feed.through {
                    return;
                }
                feed.wake_at_next_revision(&self.inbox);
            }
            self.inbox.wakeup.notified().await;
        }
    }

    /// A watch's next events up to `horizon`. `None` if it has none, or while it waits for the history or
    /// for memory. Try again when `wait_for_events` returns.
    pub(crate) fn read(&mut self, id: WatchId, horizon: u64, size: BatchSize) -> Result<Option<Batch>> {
        let Some(from) = self.inbox.due().get(&id).copied().filter(|&from| from <= horizon) else {
            return Ok(None);
        };

        let watch = self
            .watches
            .get_mut(&id)
            .expect("only a watch that exists is behind");
        if watch.pending.as_ref().is_some_and(oneshot::Receiver::is_empty) {
            // Its background read is still running, and will mark the watch as due when it ends.
            self.inbox.due().remove(&id);
            return Ok(None);
        }

        let share = size.shared_by(self.inbox.due().len());
        let batch = match watch.pending.take() {
            Some(mut batch) => Some(batch.try_recv().unwrap_or(Err(Error::Stopped))?),
            None => watch.reader.try_read(from, horizon, share)?,
        };
        if let Some(batch) = batch {
            let Reader {
                interest,
                registration,
                ..
            } = &watch.reader;
            self.feed
                .state()
                .set_position(interest, registration.joined, batch.through + 1);
            return Ok(Some(batch));
        }

        // The events are not in the ring buffer, or memory is short, so read them in the background.
        let (mut done, pending) = oneshot::channel();
        watch.pending = Some(pending);
        self.inbox.due().remove(&id);
        self.inbox.pending().insert(id, from);

        let reader = watch.reader.clone();
        let backlog = self.backlog.clone();
        let inbox = Arc::clone(&self.inbox);
        tokio::spawn(async move {
            let batch = tokio::select! {
                batch = reader.read(from, horizon, size, &backlog) => batch,
                () = done.closed() => return,
            };
            // All tasks share one thread, so the stream sees these changes together.
            if done.send(batch).is_ok() {
                inbox.pending().remove(&id);
                inbox.due().insert(id, from);
                inbox.wakeup.notify_one();
            }
        });
        Ok(None)
    }

    /// Watches `span` after `revision`, which the store must have reached, until `find` returns a value.
    pub(crate) async fn until<T>(
        mut self,
        span: &Span,
        revision: u64,
        find: impl Fn(Event) -> Option<T>,
    ) -> Result<T> {
        self.add(0, span, revision + 1, Selection::ALL, revision)?;
        loop {
            self.wait_for_events().await;
            let batch = self.read(0, self.horizon(), BatchSize::DEFAULT)?;
            if let Some(found) = batch.and_then(|batch| batch.events.into_iter().find_map(&find)) {
                return Ok(found);
            }
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        for watch in self.watches.values() {
            self.feed.remove(&watch.reader.span, watch.reader.registration);
        }
        self.feed.state().remove_waiter(&self.inbox);
    }
}
