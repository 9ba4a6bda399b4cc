//! The change feed: one store watch on all keys, which runs while any client is watching.
//!
//! It appends each event to the ring buffer, and marks the matching watches as *due* in their stream's
//! `Inbox`. Streams are woken only when a revision is complete.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ostrakon_linux::kv::{self, Failure};
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use super::WatchId;
use super::changes::{Change, Changes};
use super::history::History;
use super::index::{Index, Serial};
use super::ring::{HOLD_CHECK_INTERVAL, Ring, Wanted};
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
#[derive(Debug)]
pub(super) struct Interest {
    pub(super) inbox: Arc<Inbox>,
    pub(super) id: WatchId,
    /// The watch's start revision.
    pub(super) from: u64,
    /// Whether the watch wants `prev_kv`.
    pub(super) previous: bool,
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
    index: Index<Interest>,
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

    /// Registers a watch, and starts the feed after `revision` if it is not running. The store must have
    /// reached that revision. Also returns the first revision for which the ring takes this watch into
    /// account.
    pub(super) fn add(self: &Arc<Self>, span: &Span, interest: Interest, revision: u64) -> (Serial, u64) {
        let mut state = self.state();
        if state.filler.is_none() {
            state.skip_to(revision);
            let feed = Arc::clone(self);
            let filler = tokio::spawn(async move { tokio::join!(feed.fill(), feed.shrink_ring()) });
            state.filler = Some(filler.abort_handle());
        }
        state.set_position(&interest.inbox, interest.id, interest.from);
        (state.index.add(span, interest), state.newest + 1)
    }

    pub(super) fn remove(&self, span: &Span, serial: Serial) {
        let mut state = self.state();
        state.index.remove(span, serial);
        if state.index.is_empty() {
            state.filler.iter().for_each(AbortHandle::abort);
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

    fn push(&self, event: Event) {
        let mut state = self.state();
        state.push(event);
        if state.ring.is_holding() {
            self.holding.notify_one();
        }
    }

    /// Runs the store watch, and restarts it after each error.
    async fn fill(&self) {
        loop {
            let from = self.state().drop_incomplete();
            let mut changes = Changes::of_all_keys(&self.store, &self.account, from).await;
            let error = loop {
                match changes.next().await {
                    Ok(Change::Event(event)) => self.push(event),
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
    fn push(&mut self, event: Event) {
        let revision = event.revision();
        self.advance(revision - 1);
        self.newest = revision;
        let mut wanted = Wanted::Nothing;
        for interest in self
            .index
            .matching(&event.kv.key)
            .filter(|interest| interest.from <= revision)
        {
            interest.inbox.due().entry(interest.id).or_insert(revision);
            add_waiter(&mut self.waiting, &interest.inbox);
            wanted = wanted.max(if interest.previous {
                Wanted::WithPrevious
            } else {
                Wanted::Event
            });
        }
        self.ring.push(event, wanted);
    }

    /// Evicts what all watches have read. Returns whether the ring must still retain a large revision.
    fn shrink_ring(&mut self) -> bool {
        let due = |interest: &Interest| interest.inbox.first_unread(interest.id);
        let unread = self.index.all().filter_map(due).fold(self.through + 1, u64::min);
        self.ring.shrink(unread);
        self.ring.is_holding()
    }

    fn advance(&mut self, revision: u64) {
        if revision > self.through {
            (self.through, self.newest) = (revision, self.newest.max(revision));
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
        for interest in self.index.all().filter(|interest| interest.from <= revision) {
            interest
                .inbox
                .due()
                .entry(interest.id)
                .or_insert(interest.from.max(self.through + 1));
            add_waiter(&mut self.waiting, &interest.inbox);
        }
        self.ring = Ring::from_revision(revision + 1);
        self.advance(revision);
    }

    /// Records that a watch has read all revisions below `next`.
    pub(super) fn set_position(&self, inbox: &Inbox, id: WatchId, next: u64) {
        debug_assert!(self.through <= self.newest);
        match next > self.newest {
            true => inbox.due().remove(&id),
            false => inbox.due().insert(id, next),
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
mod tests {
    use super::*;
    use crate::proto::KeyValue;

    fn put(key: &'static str, revision: i64) -> Event {
        let kv = KeyValue {
            key: key.into(),
            mod_revision: revision,
            ..KeyValue::default()
        };
        Event {
            kind: 0,
            kv,
            prev_kv: None,
        }
    }

    /// A feed at revision 1, with a watch of the key `a` from each of these revisions.
    fn feed(starts: &[u64]) -> (FeedState, Arc<Inbox>) {
        let (mut state, inbox) = (FeedState::default(), Arc::<Inbox>::default());
        state.skip_to(1);
        for (&from, id) in starts.iter().zip(0..) {
            state.index.add(
                &Span::One("a".into()),
                Interest {
                    inbox: Arc::clone(&inbox),
                    id,
                    from,
                    previous: true,
                },
            );
        }
        (state, inbox)
    }

    #[test]
    fn a_revision_counts_only_when_it_is_complete_and_comes_once_after_a_new_mount() {
        let (mut state, inbox) = feed(&[2, 3]);
        state.push(put("a", 2));
        assert_eq!((state.through, &*inbox.due()), (1, &BTreeMap::from([(0, 2)])));
        assert_eq!(state.drop_incomplete(), 2);
        [put("a", 2), put("b", 2), put("b", 3)]
            .into_iter()
            .for_each(|event| state.push(event));
        assert_eq!(
            (state.through, state.ring.events_from(2, 2).unwrap().count()),
            (2, 3)
        );
        assert!(!inbox.due().contains_key(&1));
    }

    #[test]
    fn a_gap_sends_each_watch_that_it_may_concern_to_the_store() {
        let (mut state, inbox) = feed(&[2, 5, 10]);
        state.skip_to(9);
        assert_eq!(*inbox.due(), BTreeMap::from([(0, 2), (1, 5)]));
        assert!(state.ring.events_from(9, 2).is_none());
    }
}
