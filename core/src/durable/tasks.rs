//! Chooses and runs a leader's next change of the image.
//!
//! Each poll runs one [`Task`] on the image in memory. The changes since the last commit form a *batch*,
//! which is committed when it is full, or no task is left. Responses wait for that commit.
//!
//! A *fenced client* has an entry in the image's table. When it is lost, it is *quarantined*, and keeps what
//! it holds. It is *confirmed* once it issues no more writes, and reclaimed once the last one has *drained*.
//! `deadlines` has the waits between these steps, and the *hold* during which no missing client is reclaimed.
//!
//! A *slot* holds one client's request and then its response, or remembers a client's departure. A
//! *session* is a client's last response in the image, and shows that the client may hold something.

use super::batch::{Batch, is_confirmation};
use super::slots::{Slot, SlotState, Slots};
use super::storage::Storage;
use super::{Error, Problem};
use crate::format::ids::Rid;
use crate::platform::time::Instant;
use crate::server::stream::IsMounted;

/// The most requests and reclaims in one commit. It bounds the time for which a response waits.
const BATCH_MAX: u8 = 128;

/// What a leader remembers between two polls about its remaining work.
#[derive(Clone, Debug, Default)]
pub(super) struct Cursors {
    /// The last search found no missing client that is due. A departure or the end of a wait clears this.
    pub(super) is_search_done: bool,
    /// There may be a task, so the next poll is due at once.
    pub(super) has_work: bool,
    /// The leader stops, and only commits the departures that it has seen.
    pub(super) is_finishing: bool,
    /// The platform has fenced this client, which the image does not record yet.
    pub(super) confirmed: Option<Rid>,
    /// The last write of the `confirmed` client has landed, so it is reclaimed without a wait.
    pub(super) is_confirmed_drained: bool,
    /// A request to the table is queued. It may report the end of a quarantined client.
    pub(super) has_table_request: bool,
    /// The slot at which the next search for a request begins, so that no client starves.
    next_request: usize,
    /// The slot whose response is sent next.
    pub(super) next_response: usize,
}

/// One change of the image, in the order of priority. Departures precede requests, because they free sessions.
enum Task {
    /// This slot remembers a departure.
    Departure(usize),
    /// This client has a session, and is not mounted.
    Missing(Rid),
    /// The platform has fenced this client.
    Confirmation(Rid),
    /// This fenced client's last write has landed.
    Drained(Rid),
    /// This slot has a queued request.
    Request(usize),
}

/// Separate borrows of a leading server's fields and memory.
pub(super) struct Parts<'a> {
    pub(super) storage: &'a mut Storage,
    pub(super) cursors: &'a mut Cursors,
    pub(super) slots: Slots<'a>,
    pub(super) batch: Batch<'a>,
}

impl Parts<'_> {
    /// Runs one task, and commits the batch if it was the last. No commit may be running.
    ///
    /// `is_mounted` is `None` until the server knows its clients.
    pub(super) fn advance(&mut self, now: Instant, is_mounted: Option<IsMounted<'_>>) -> Result<(), Problem> {
        self.release_responses();
        self.cursors.has_work = false;

        if let Some(task) = self.next_task(now, is_mounted) {
            let entries_before = self.batch.image.view().entry_count();
            self.run_task(now, task, is_mounted)?;
            if self.batch.image.view().entry_count() < entries_before {
                self.retry_registrations();
            }

            // Look ahead, so that the batch is committed in this call if no task is left.
            self.cursors.has_work = self.next_task(now, is_mounted).is_some();
            // A task that has changed nothing, such as a resent request, causes no commit to wait for.
            self.release_responses();
        }

        // A queued request to the table may report a client's end, so it holds back fences. Recompute the
        // flag here, because the task may have handled the last such request.
        if self.cursors.has_table_request {
            let mut queued = self.slots.in_state(SlotState::QUEUED);
            self.cursors.has_table_request = queued.any(|(_, slot)| slot.flags & Slot::FOR_TABLE != 0);
        }

        let is_batch_full = *self.batch.changes >= BATCH_MAX;
        let is_batch_complete = *self.batch.changes > 0 && !self.cursors.has_work;
        if is_batch_full || is_batch_complete {
            *self.batch.changes = 0;
            self.storage.begin_commit(&self.batch.image);
        }
        Ok(())
    }

    /// The most urgent task. It stays due until [`run_task`](Self::run_task) has run it.
    fn next_task(&mut self, now: Instant, is_mounted: Option<IsMounted<'_>>) -> Option<Task> {
        if let Some(index) = self.find_departure() {
            return Some(Task::Departure(index));
        }

        // The end of a wait may make a client due that the last search has passed over.
        let entry_count = self.batch.image.view().entry_count();
        if self.batch.deadlines.expire(now, entry_count) {
            self.cursors.is_search_done = false;
        }
        if let Some(is_mounted) = is_mounted
            && let Some(client) = self.find_missing(is_mounted)
        {
            return Some(Task::Missing(client));
        }

        if let Some(client) = self.cursors.confirmed {
            return Some(Task::Confirmation(client));
        }
        if let Some(client) = self.find_drained() {
            return Some(Task::Drained(client));
        }

        // Only a mounted client's request may be applied, so all wait until the server knows its clients.
        if is_mounted.is_some()
            && let Some(index) = self.find_request()
        {
            return Some(Task::Request(index));
        }
        None
    }

    /// A slot that remembers a departure which this leader has seen.
    fn find_departure(&mut self) -> Option<usize> {
        for state in [SlotState::LEFT, SlotState::EVICTED] {
            if let Some((index, _)) = self.slots.in_state(state).next() {
                return Some(index);
            }
        }
        None
    }

    /// A client that has a session, but is not mounted. This also finds those that left under an earlier
    /// leader.
    fn find_missing(&mut self, is_mounted: IsMounted<'_>) -> Option<Rid> {
        let deadlines = &*self.batch.deadlines;
        // During a hold, a missing client may still be within its recovery time.
        if self.cursors.is_search_done || deadlines.is_holding() {
            return None;
        }

        let view = self.batch.image.view();
        // A fenced client that has left without a release is not missing until its host's time to report
        // its end has passed. `index` is that of its entry in the table.
        let may_restart = |(index, _)| !deadlines.restart.has_elapsed(index);
        let missing = view
            .sessions()
            .filter_map(|session| Rid::new(session.head.client.get()))
            .find(|&client| !is_mounted(client) && !view.entry(client).is_some_and(may_restart));

        self.cursors.is_search_done = missing.is_none();
        missing
    }

    /// A confirmed client whose last write can no longer land.
    fn find_drained(&mut self) -> Option<Rid> {
        let deadlines = &mut *self.batch.deadlines;
        if !deadlines.may_have_drained {
            return None;
        }

        // The first confirmed client has waited longest, so no other one can be due before it.
        match self.batch.image.view().first_confirmed() {
            Some((index, client)) if deadlines.drain.has_elapsed(index) => Some(client),
            _ => {
                deadlines.may_have_drained = false;
                None
            }
        }
    }

    /// The next slot, in round-robin order, whose queued request can be applied now.
    fn find_request(&mut self) -> Option<usize> {
        let view = self.batch.image.view();
        let deadlines = &*self.batch.deadlines;

        // Missing clients keep their sessions during a hold, so a new client may have to wait for its end.
        // Its report of another client's end needs no session, and must arrive before then.
        let keeps_missing = deadlines.is_holding() || deadlines.restart.is_running();
        let is_full = keeps_missing && view.sessions().count() >= self.storage.site.clients as usize;
        let can_apply =
            |slot: &Slot| !is_full || is_confirmation(slot) || view.session(slot.client.get()).is_some();

        [self.cursors.next_request, 0].into_iter().find_map(|from| {
            let mut queued = self.slots.in_state(SlotState::QUEUED);
            let (index, _) = queued.find(|(index, slot)| *index >= from && can_apply(slot))?;
            Some(index)
        })
    }

    fn run_task(
        &mut self,
        now: Instant,
        task: Task,
        is_mounted: Option<IsMounted<'_>>,
    ) -> Result<(), Problem> {
        match task {
            Task::Departure(index) => self.run_departure(now, index),
            Task::Missing(client) => self.batch.depart(now, client),
            Task::Confirmation(client) => {
                self.cursors.confirmed = None;
                self.batch.confirm(now, client, self.cursors.is_confirmed_drained)
            }
            Task::Drained(client) => self.batch.reclaim(client),
            Task::Request(index) => self.run_request(now, index, is_mounted),
        }
    }

    /// Handles the departure that this slot remembers, and frees the slot.
    fn run_departure(&mut self, now: Instant, index: usize) -> Result<(), Problem> {
        let Some(slot) = self.slots.get(index) else {
            return Ok(());
        };
        let departure = core::mem::replace(&mut slot.state, SlotState::IDLE);
        let Some(client) = Rid::new(slot.client.get()) else {
            return Ok(());
        };

        // A client without a session holds nothing, or is already quarantined or confirmed.
        let view = self.batch.image.view();
        if view.session(client.value()).is_none() {
            return Ok(());
        }

        match view.entry(client) {
            // A fenced client has left without a release. Its host may still report its end, so it is
            // not quarantined yet.
            Some((entry, _)) if departure == SlotState::LEFT => self.batch.await_restart(now, entry),
            _ => self.batch.depart(now, client)?,
        }
        Ok(())
    }

    /// Applies the request in this slot, or drops it if its client is no longer mounted.
    fn run_request(
        &mut self,
        now: Instant,
        index: usize,
        is_mounted: Option<IsMounted<'_>>,
    ) -> Result<(), Problem> {
        let Some(slot) = self.slots.get(index) else {
            return Ok(());
        };
        let Some(client) = Rid::new(slot.client.get()) else {
            slot.state = SlotState::IDLE;
            return Ok(());
        };

        self.cursors.next_request = index + 1;
        if is_mounted.is_some_and(|is_mounted| is_mounted(client)) {
            self.batch.execute(now, client, slot)
        } else {
            slot.state = SlotState::IDLE;
            Ok(())
        }
    }

    /// Queues the registrations again that have waited for an entry of the table to be removed.
    fn retry_registrations(&mut self) {
        for (_, slot) in self.slots.in_state(SlotState::WAITING) {
            slot.state = SlotState::QUEUED;
        }
    }

    /// Lets the waiting responses be sent, unless the image has uncommitted changes on which they may depend.
    fn release_responses(&mut self) {
        if *self.batch.changes == 0 {
            for (_, slot) in self.slots.in_state(SlotState::COMMITTING) {
                slot.state = SlotState::READY;
            }
        }
    }

    /// Responds with `problem` to every request that has no committed response yet.
    pub(super) fn refuse_requests(&mut self, problem: Problem) {
        for state in [SlotState::QUEUED, SlotState::WAITING, SlotState::COMMITTING] {
            for (_, slot) in self.slots.in_state(state) {
                slot.set(SlotState::READY, Error::Unavailable(problem).number(), &[]);
            }
        }
    }
}
