//! Chooses and runs a leader's next change of the image.

use super::batch::{Batch, is_confirmation};
use super::slots::{Slot, SlotState, Slots};
use super::storage::Storage;
use super::{Error, Problem};
use crate::format::ids::Rid;
use crate::platform::time::Instant;
use crate::server::stream::IsMounted;

/// The most requests and reclaims in one commit. It bounds the time for which a response waits.
const BATCH_MAX: u8 = 128;

#[derive(Clone, Debug, Default)]
pub(super) struct Cursors {
    /// Every session belongs to a mounted client.
    pub(super) is_reclaimed: bool,
    /// There may be a task, so the next poll is due at once.
    pub(super) has_work: bool,
    /// The leader stops, and only commits the departures that it has seen.
    pub(super) is_finishing: bool,
    /// The platform has fenced this client, and knows whether its last write has landed.
    pub(super) confirmed: Option<Rid>,
    pub(super) is_drained: bool,
    /// A request to the table is queued. It may report the end of a quarantined client.
    pub(super) has_table_request: bool,
    /// The slot with which the next batch begins, so that no client starves.
    next_request: usize,
    pub(super) next_response: usize,
}

/// One change of the image, in the order of priority. Departures precede requests, because they free sessions.
enum Task {
    /// This slot remembers a departure.
    Departure(usize),
    /// This client has a session, and is not mounted.
    Missing(Rid),
    Confirmation(Rid),
    /// This fenced client's last write has landed.
    Drained(Rid),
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
    fn next_task(&mut self, now: Instant, is_mounted: Option<IsMounted<'_>>) -> Option<Task> {
        for state in [SlotState::LEFT, SlotState::EVICTED] {
            if let Some((index, _)) = self.slots.in_state(state).next() {
                return Some(Task::Departure(index));
            }
        }

        let view = self.batch.image.view();
        let deadlines = &mut *self.batch.deadlines;
        if deadlines.expire(now, view.entry_count()) {
            self.cursors.is_reclaimed = false;
        }

        // This also finds the clients that left under an earlier leader.
        if let (Some(is_mounted), false) = (is_mounted, self.cursors.is_reclaimed || deadlines.is_holding()) {
            let mut clients = view
                .sessions()
                .filter_map(|session| Rid::new(session.head.client.get()));
            let may_restart = |(index, _)| !deadlines.restart.has_elapsed(index);
            match clients.find(|&client| !is_mounted(client) && !view.entry(client).is_some_and(may_restart))
            {
                Some(client) => return Some(Task::Missing(client)),
                None => self.cursors.is_reclaimed = true,
            }
        }

        if let Some(client) = self.cursors.confirmed {
            return Some(Task::Confirmation(client));
        }

        if deadlines.may_have_drained {
            match view.first_confirmed() {
                Some((index, client)) if deadlines.drain.has_elapsed(index) => {
                    return Some(Task::Drained(client));
                }
                _ => deadlines.may_have_drained = false,
            }
        }

        is_mounted?;
        // Missing clients keep their sessions during a hold, so a new client may have to wait for its end. Its
        // report needs no session, and must arrive before then.
        let is_holding = deadlines.is_holding() || deadlines.restart.is_running();
        let is_full = is_holding && view.sessions().count() >= self.storage.site.clients as usize;
        [self.cursors.next_request, 0].into_iter().find_map(|from| {
            let (index, _) = self.slots.in_state(SlotState::QUEUED).find(|(index, slot)| {
                *index >= from
                    && (!is_full || is_confirmation(slot) || view.session(slot.client.get()).is_some())
            })?;
            Some(Task::Request(index))
        })
    }

    fn run_task(
        &mut self,
        now: Instant,
        task: Task,
        is_mounted: Option<IsMounted<'_>>,
    ) -> Result<(), Problem> {
        let index = match task {
            Task::Missing(client) => return self.batch.depart(now, client),
            Task::Drained(client) => return self.batch.reclaim(client),
            Task::Confirmation(client) => {
                self.cursors.confirmed = None;
                return self.batch.confirm(now, client, self.cursors.is_drained);
            }
            Task::Departure(index) | Task::Request(index) => index,
        };

        let Some(slot) = self.slots.get(index) else {
            return Ok(());
        };
        let state = core::mem::replace(&mut slot.state, SlotState::IDLE);
        let Some(client) = Rid::new(slot.client.get()) else {
            return Ok(());
        };

        let view = self.batch.image.view();
        if state == SlotState::QUEUED {
            self.cursors.next_request = index + 1;
            if is_mounted.is_some_and(|is_mounted| is_mounted(client)) {
                slot.state = state;
                self.batch.execute(now, client, slot)?;
            }
        } else if view.session(client.value()).is_some() {
            match view.entry(client) {
                Some((entry, _)) if state == SlotState::LEFT => self.batch.await_restart(now, entry),
                _ => self.batch.depart(now, client)?,
            }
        }
        Ok(())
    }

    /// Runs one task, and commits the batch if it was the last. No commit may be running.
    pub(super) fn advance(&mut self, now: Instant, is_mounted: Option<IsMounted<'_>>) -> Result<(), Problem> {
        self.release_responses();
        self.cursors.has_work = false;

        if let Some(task) = self.next_task(now, is_mounted) {
            let entries = self.batch.image.view().entry_count();
            self.run_task(now, task, is_mounted)?;
            if self.batch.image.view().entry_count() < entries {
                for (_, slot) in self.slots.in_state(SlotState::WAITING) {
                    slot.state = SlotState::QUEUED;
                }
            }
            self.cursors.has_work = self.next_task(now, is_mounted).is_some();
            self.release_responses();
        }

        if self.cursors.has_table_request {
            let mut queued = self.slots.in_state(SlotState::QUEUED);
            self.cursors.has_table_request = queued.any(|(_, slot)| slot.flags & Slot::FOR_TABLE != 0);
        }

        if *self.batch.changes >= BATCH_MAX || (*self.batch.changes > 0 && !self.cursors.has_work) {
            *self.batch.changes = 0;
            self.storage.begin_commit(&self.batch.image);
        }
        Ok(())
    }

    fn release_responses(&mut self) {
        if *self.batch.changes == 0 {
            for (_, slot) in self.slots.in_state(SlotState::COMMITTING) {
                slot.state = SlotState::READY;
            }
        }
    }

    pub(super) fn refuse_requests(&mut self, problem: Problem) {
        for state in [SlotState::QUEUED, SlotState::WAITING, SlotState::COMMITTING] {
            for (_, slot) in self.slots.in_state(state) {
                slot.set(SlotState::READY, Error::Unavailable(problem).number(), &[]);
            }
        }
    }
}
