//! The change feed: one store watch on all keys, which runs while any client is watching.
//!
//! It appends each event to the ring buffer, and marks the matching watches as *due* in their stream's
//! `Inbox`. Streams are woken only when a revision is complete.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ostrakon_host::kv::{self, Failure};
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use super::WatchId;
use super::changes::{Change, Changes};
use super::history::History;
use super::index::{Index, Serial};
use super::matches::Matches;
use super::pacing::Pacer;
use super::ring::{HOLD_CHECK_INTERVAL, Ring, Wanted};
use super::selection::Selection;
use crate::limits::Account;
use crate::proto::Event;
use crate::store::{Span, Store};

/// The delay before a failed store watch is restarted.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The feed's notifications for one stream.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    /// The first unread revision of each watch that may have events. All other watches are caught up, or
    /// in `pending`.
    due: Mutex<BTreeMap<WatchId, u64>>,
    /// The same for the watches that read in the background. The stream need not visit them.
    pending: Mutex<BTreeMap<WatchId, u64>>,
    pub(super) wakeup: Notify,
    /// The stream is listed in `FeedState::waiting`.
    is_waiting: AtomicBool,
}

impl Inbox {
    pub(super) fn first_unread(&self, id: WatchId) -> Option<u64> {
        let pending = self.pending().get(&id).copied();
        pending.or_else(|| self.due().get(&id).copied())
    }

    pub(super) fn pending(&self) -> MutexGuard<'_, BTreeMap<WatchId, u64>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn due(&self) -> MutexGuard<'_, BTreeMap<WatchId, u64>> {
        self.due.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A watch's registration with the feed.
#[derive(Clone, Debug)]
pub(super) struct Interest {
    pub(super) inbox: Arc<Inbox>,
    pub(super) id: WatchId,
    /// The watch's start revision.
    pub(super) from: u64,
    pub(super) selection: Selection,
    pub(super) matches: Matches,
}

/// The handle by which a watch leaves the feed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Registration {
    puts: Option<Serial>,
    deletions: Option<Serial>,
    /// The first revision for which the ring takes this watch into account.
    pub(super) joined: u64,
}

#[derive(Debug)]
pub(crate) struct Feed {
    store: Arc<Store>,
    pub(super) history: Arc<History>,
    account: Arc<Account>,
    state: Mutex<FeedState>,
    /// Wakes `shrink_ring` when the ring starts retaining events beyond its normal size.
    holding: Notify,
}

#[derive(Debug, Default)]
pub(super) struct FeedState {
    pub(super) ring: Ring,
    /// The newest revision that has been received completely.
    pub(super) through: u64,
    /// The revision of the last event. It is above `through` while that revision is not complete.
    newest: u64,
    /// The watches by kind of event, so that a filtered event costs nothing.
    puts: Index<Interest>,
    deletions: Index<Interest>,
    watches: usize,
    /// The streams to wake when `through` advances.
    waiting: Vec<Arc<Inbox>>,
    /// The task that runs the store watch. `None` while no client is watching.
    filler: Option<AbortHandle>,
}

impl Feed {
    pub(crate) fn new(store: Arc<Store>, account: Arc<Account>) -> Arc<Self> {
        Arc::new(Self {
            history: History::new(Arc::clone(&store), Arc::clone(&account)),
            store,
            account,
            state: Mutex::default(),
            holding: Notify::new(),
        })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, FeedState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The newest revision that has been received completely.
    pub(crate) fn horizon(&self) -> u64 {
        self.state().through
    }

    /// Registers a watch, and starts the feed after `revision` if it is not running. The store must have
    /// reached that revision.
    pub(super) fn add(self: &Arc<Self>, span: &Span, interest: Interest, revision: u64) -> Registration {
        let mut state = self.state();
        if state.filler.is_none() {
            state.skip_to(revision);
            let feed = Arc::clone(self);
            let filler = tokio::spawn(async move { tokio::join!(feed.fill(), feed.shrink_ring()) });
            state.filler = Some(filler.abort_handle());
        }

        state.add(span, interest)
    }

    pub(super) fn remove(&self, span: &Span, registration: Registration) {
        let mut state = self.state();
        state.remove(span, registration);
        if state.watches == 0 {
            if let Some(filler) = &state.filler {
                filler.abort();
            }
            state.wake_streams();
            *state = FeedState::default();
        }
    }

    async fn shrink_ring(&self) {
        loop {
            self.holding.notified().await;
            while self.state().shrink_ring() {
                tokio::time::sleep(HOLD_CHECK_INTERVAL).await;
            }
        }
    }

    /// Appends an event. Returns the number of index nodes visited, by which `fill` decides when to yield.
    fn push(&self, event: Event) -> usize {
        let mut state = self.state();
        let steps = state.push(event);
        if state.ring.is_holding() {
            self.holding.notify_one();
        }
        steps
    }

    /// Runs the store watch, and restarts it after each error.
    async fn fill(&self) {
        let mut pacer = Pacer::default();
        loop {
            let from = self.state().drop_incomplete();
            let mut changes = Changes::of_all_keys(&self.store, &self.account, from).await;
            let error = loop {
                match changes.next().await {
                    Ok(Change::Event(event)) => pacer.count(self.push(event)).await,
                    Ok(Change::Through(revision)) => {
                        self.store.note_revision(revision);
                        self.state().advance(revision);
                    }
                    Err(error) => break error,
                }
            };

            // Skip unreadable revisions. Each watch then reads them from the history, and gets its own error.
            let is_gap = matches!(
                error,
                kv::Error::Store(Failure::Compacted(_) | Failure::Damaged(_) | Failure::Stuck { .. })
            );
            match (is_gap, self.store.usage(&self.account).await) {
                (true, Ok((revision, _))) if revision >= from => self.state().skip_to(revision),
                _ => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }
}

impl FeedState {
    fn add(&mut self, span: &Span, interest: Interest) -> Registration {
        let selection = interest.selection;
        // Part of revision `newest` may have arrived already, so the watch joins only at the next one.
        let joined = self.newest + 1;
        self.set_position(&interest, joined, interest.from);
        self.watches += 1;

        let mut registration = Registration {
            puts: None,
            deletions: None,
            joined,
        };
        if selection.puts {
            registration.puts = Some(self.puts.add(span, interest.clone()));
        }
        if selection.deletions {
            registration.deletions = Some(self.deletions.add(span, interest));
        }
        registration
    }

    fn remove(&mut self, span: &Span, registration: Registration) {
        self.watches -= 1;
        if let Some(serial) = registration.puts {
            self.puts.remove(span, serial);
        }
        if let Some(serial) = registration.deletions {
            self.deletions.remove(span, serial);
        }
    }

    /// Returns the work done, in steps of the index.
    fn push(&mut self, event: Event) -> usize {
        let revision = event.revision();
        let position = self.ring.end();
        // Events arrive in revision order, so all earlier revisions are complete.
        self.advance(revision - 1);
        self.newest = revision;

        let mut wanted = Wanted::Nothing;
        let index = if event.is_deletion() {
            &self.deletions
        } else {
            &self.puts
        };
        let steps = index.for_each_match(&event.kv.key, |interest| {
            if interest.from > revision {
                return;
            }
            interest.matches.add(position);
            // A watch that is already due keeps its earlier revision.
            interest.inbox.due().entry(interest.id).or_insert(revision);
            add_waiter(&mut self.waiting, &interest.inbox);
            wanted = wanted.max(if interest.selection.previous {
                Wanted::WithPrevious
            } else {
                Wanted::Event
            });
        });

        self.ring.push(event, wanted);
        steps
    }

    /// Evicts what all watches have read. Returns whether the ring must still retain a large revision.
    fn shrink_ring(&mut self) -> bool {
        let due = |interest: &Interest| interest.inbox.first_unread(interest.id);
        let all = self.puts.all().chain(self.deletions.all());
        let unread = all.filter_map(due).fold(self.through + 1, u64::min);
        self.ring.shrink(unread);
        self.ring.is_holding()
    }

    fn advance(&mut self, revision: u64) {
        if revision > self.through {
            self.through = revision;
            self.newest = self.newest.max(revision);
            self.wake_streams();
        }
    }

    fn wake_streams(&mut self) {
        for inbox in self.waiting.drain(..) {
            inbox.is_waiting.store(false, Ordering::Relaxed);
            inbox.wakeup.notify_one();
        }
    }

    /// Discards a partly received revision, and returns the revision to resume from.
    fn drop_incomplete(&mut self) -> u64 {
        self.ring.drop_above(self.through);
        self.through + 1
    }

    /// Restarts the ring after `revision`. Watches become due, to read the skipped events from the history.
    fn skip_to(&mut self, revision: u64) {
        let all = self.puts.all().chain(self.deletions.all());
        for interest in all.filter(|interest| interest.from <= revision) {
            interest
                .inbox
                .due()
                .entry(interest.id)
                .or_insert(interest.from.max(self.through + 1));
            add_waiter(&mut self.waiting, &interest.inbox);
        }

        self.ring.restart(revision + 1);
        self.advance(revision);
    }

    /// Records that a watch has read all revisions below `next`.
    pub(super) fn set_position(&self, interest: &Interest, joined: u64, next: u64) {
        debug_assert!(self.through <= self.newest);
        let unread = self.ring.next_unread(next, joined, &interest.matches);
        match unread.filter(|&revision| revision <= self.newest) {
            None => interest.inbox.due().remove(&interest.id),
            Some(revision) => interest.inbox.due().insert(interest.id, revision),
        };
    }

    pub(super) fn wake_at_next_revision(&mut self, inbox: &Arc<Inbox>) {
        add_waiter(&mut self.waiting, inbox);
    }

    /// Forgets a stream that has ended.
    pub(super) fn remove_waiter(&mut self, inbox: &Arc<Inbox>) {
        if inbox.is_waiting.load(Ordering::Relaxed) {
            self.waiting.retain(|other| !Arc::ptr_eq(other, inbox));
        }
    }
}

fn add_waiter(waiting: &mut Vec<Arc<Inbox>>, inbox: &Arc<Inbox>) {
    if !inbox.is_waiting.swap(true, Ordering::Relaxed) {
        waiting.push(Arc::clone(inbox));
    }
}

#[cfg(test)]
mod tests;
