//! Changes the image. The application works on a copy of the state, so that a failure changes nothing.
//!
//! The *image* is what a commit writes: the state, the table of fenced clients, and a *session* with each
//! client's last response. A *slot* holds one client's current request, and later its response.

use zerocopy::FromBytes;

use super::deadlines::Deadlines;
use super::fenced::{Entry, RELEASED};
use super::image::{Image, SessionHead, View};
use super::slots::{Slot, SlotState};
use super::storage::Origin;
use super::wire::ID_QUERY;
use super::{Application, Buffer, Error, FenceStage, FencedClient, Label, Problem, Request, Spec};
use crate::format::ids::Rid;
use crate::platform::time::{Duration, Instant};
use crate::safety;

pub(super) struct Batch<'a> {
    pub(super) spec: &'a Spec,
    pub(super) application: &'a dyn Application,
    pub(super) image: Image<'a>,
    pub(super) state: &'a mut [u8],
    pub(super) response: &'a mut [u8],
    pub(super) deadlines: &'a mut Deadlines,
    /// The changes since the last commit began.
    pub(super) changes: &'a mut u8,
}

fn copy_state<'a>(image: &Image<'_>, memory: &'a mut [u8]) -> Buffer<'a> {
    let mut state = Buffer::new(memory, Error::StateTooLarge);
    // A validated image fits.
    let _ = state.extend(image.view().state());
    state
}

impl Batch<'_> {
    /// Extends this leader's first wait to the write times of the loaded image's confirmed clients.
    pub(super) fn await_loaded_clients(&mut self, origin: Origin) {
        let Origin::Copy { label, .. } = origin else {
            return;
        };

        let view = View {
            has_table: label.is_fenced(),
            ..self.image.view()
        };
        self.deadlines.extend_first_drain(view.drain_time());
    }

    /// Whether [`adopt`](Self::adopt) frees what ended clients held, so that their last writes must land first. An
    /// import drops the replaced state's clients, and a build with a smaller table has no space for them.
    pub(super) fn frees_on_adoption(&self, origin: Origin) -> bool {
        let Origin::Copy { label, is_imported } = origin else {
            return false;
        };

        let view = View {
            has_table: label.is_fenced(),
            ..self.image.view()
        };
        let count = self.spec.fenced_clients;
        (is_imported && self.spec.label.is_fenced())
            || (view.entry_count() > count && view.unconfirmed() <= count.into())
    }

    /// Makes a loaded image this build's own.
    pub(super) fn adopt(&mut self, origin: Origin, clients: u32) -> Result<(), Problem> {
        let own = self.spec.label();
        let Origin::Copy { label, is_imported } = origin else {
            self.image.clear();
            self.image.set_table(own.has_fenced_clients());
            return Ok(());
        };

        let found = Label(label);
        if found != own && !found.precedes(&own) {
            return Err(Problem::OtherApplication);
        }

        self.image.has_table = found.has_fenced_clients();
        // A build without fenced clients would free what those in the table hold.
        if !own.has_fenced_clients() && self.image.view().unconfirmed() > 0 {
            return Err(Problem::OtherApplication);
        }
        self.image.view().validate(self.spec, clients)?;

        let mut state = copy_state(&self.image, self.state);
        if found != own
            && self.application.upgrade(&mut state, found.version()).is_err()
            && state.result.is_ok()
        {
            return Err(Problem::OtherApplication);
        }
        if is_imported && state.result.is_ok() {
            self.application.restored(&mut state);
        }

        while self.image.view().entry_count() > self.spec.fenced_clients
            && let Some((index, client)) = self.image.view().first_confirmed()
        {
            self.application.reclaim(&mut state, client);
            self.image.remove_entry(index);
        }

        match state.result {
            Ok(()) => {}
            Err(Error::Unavailable(Problem::RestoreUnsupported)) => return Err(Problem::RestoreUnsupported),
            Err(_) => return Err(Problem::LimitsTooSmall),
        }

        self.image.set_table(own.has_fenced_clients());
        self.image.set_state(&state);
        Ok(())
    }

    /// Quarantines a fenced client that is gone, and reclaims any other.
    pub(super) fn depart(&mut self, now: Instant, client: Rid) -> Result<(), Problem> {
        match self.image.view().entry(client) {
            Some((index, _)) if safety::quarantines_clients() => {
                self.deadlines.note_quarantine(now);
                self.set_stage(index, client, FenceStage::Quarantined);
                Ok(())
            }
            _ => self.reclaim(client),
        }
    }

    pub(super) fn reclaim(&mut self, client: Rid) -> Result<(), Problem> {
        let mut state = copy_state(&self.image, self.state);
        self.application.reclaim(&mut state, client);
        state.result.map_err(|_| Problem::LimitsTooSmall)?;

        self.image.remove_session(client);
        if let Some((index, _)) = self.image.view().entry(client) {
            self.image.remove_entry(index);
            self.deadlines.note_removal(index);
        }

        self.image.set_state(&state);
        self.note_change();
        Ok(())
    }

    /// Records that a client issues no more writes. One without an entry was reclaimed before.
    pub(super) fn confirm(&mut self, now: Instant, client: Rid, is_drained: bool) -> Result<(), Problem> {
        match self.image.view().entry(client) {
            Some(_) if is_drained => return self.reclaim(client),
            None | Some((_, FenceStage::Confirmed)) => {}
            Some((index, _)) => {
                let index = self.move_entry_to_end(index);
                self.set_stage(index, client, FenceStage::Confirmed);
                let entry = self.image.view().fenced_clients().nth(index.into());
                let write_time = entry.map_or(Duration::ZERO, |entry| entry.write_time);
                self.deadlines.note_confirmation(now, index, write_time);
            }
        }
        Ok(())
    }

    /// A fenced client has left without a release. As after a crash, its host has the recovery time to report
    /// its end.
    pub(super) fn await_restart(&mut self, now: Instant, index: u16) {
        let index = self.move_entry_to_end(index);
        self.deadlines.note_unmount(now, index);
    }

    fn move_entry_to_end(&mut self, index: u16) -> u16 {
        self.deadlines.note_removal(index);
        self.image.move_entry_to_end(index)
    }

    /// Only a registered client has a session.
    fn set_stage(&mut self, index: u16, client: Rid, stage: FenceStage) {
        self.image.set_stage(index, stage);
        self.image.remove_session(client);
        self.note_change();
    }

    const fn note_change(&mut self) {
        *self.changes = self.changes.saturating_add(1);
    }

    /// Leaves the response in the slot. It waits for the batch's commit, on which it may depend.
    pub(super) fn execute(&mut self, now: Instant, client: Rid, slot: &mut Slot) -> Result<(), Problem> {
        let view = self.image.view();
        let is_for_table = slot.flags & Slot::FOR_TABLE != 0;
        let is_confirmation = is_confirmation(slot);

        match view.session(client.value()) {
            // A client's numbers only grow, and no release or confirmation is saved. So an earlier node with this
            // ID has left the result.
            Some(last)
                if last.head.sequence > slot.sequence
                    || (last.head.sequence == slot.sequence && is_confirmation) =>
            {
                slot.sequence = ID_QUERY.into();
                slot.set(SlotState::COMMITTING, 0, &[]);
            }
            // A resent request gets its saved response, and is not applied again.
            Some(last) if last.head.sequence == slot.sequence => {
                slot.set(
                    SlotState::COMMITTING,
                    last.head.result.get(),
                    view.response(&last),
                );
            }
            // A damaged client table readmits even a client that was reclaimed.
            None if slot.flags == Slot::HAS_SESSION => refuse(slot, Error::Evicted),
            // The server has refused this request on arrival, and the slot already has the error.
            _ if slot.result.get() != 0 => slot.state = SlotState::COMMITTING,
            _ if is_for_table => return self.change_table(now, client, slot),
            _ if view.has_table && !matches!(view.entry(client), Some((_, FenceStage::Registered))) => {
                refuse(slot, Error::NotRegistered);
            }
            _ => self.apply(client, slot),
        }
        Ok(())
    }

    fn change_table(&mut self, now: Instant, sender: Rid, slot: &mut Slot) -> Result<(), Problem> {
        let Ok(mut entry) = Entry::read_from_bytes(slot.message()) else {
            refuse(slot, Error::RequestTooLarge);
            return Ok(());
        };

        if entry.stage() != FenceStage::Registered as u8 {
            slot.set(SlotState::COMMITTING, 0, &[]);
            // Even without a change, the commit proves that this leader's table is current.
            self.note_change();
            // A client cannot know whether a write that has failed will still land.
            let is_drained = entry.stage() == RELEASED && !safety::waits_after_close();
            return self.confirm(now, Rid::new(entry.client.get()).unwrap_or(sender), is_drained);
        }

        entry.client = sender.value().into();
        let Some(client) = entry.decode().filter(|client| self.application.admits(client)) else {
            refuse(slot, Error::NotFenceable);
            return Ok(());
        };

        // This precedes the check for space, which it frees. After a wait, the other boot may be the later one.
        while slot.flags & Slot::HAS_WAITED == 0
            && let Some(earlier) = self.of_earlier_boot(&client)
        {
            self.confirm(now, earlier, false)?;
        }
        self.register(sender, &entry, slot);
        Ok(())
    }

    fn register(&mut self, sender: Rid, entry: &Entry, slot: &mut Slot) {
        let view = self.image.view();

        match view.entry(sender) {
            Some((_, FenceStage::Registered)) => {}
            Some((_, FenceStage::Quarantined)) => return refuse(slot, Error::Evicted),
            None if view.entry_count() < self.spec.fenced_clients => self.image.add_entry(entry),
            None if view.first_confirmed().is_none() => {
                return refuse(slot, Error::TooManyFencedClients);
            }
            // Wait until a confirmed client's entry is removed. The registration is then queued again.
            None | Some((_, FenceStage::Confirmed)) => {
                slot.state = SlotState::WAITING;
                slot.flags |= Slot::HAS_WAITED;
                return;
            }
        }

        slot.set(SlotState::COMMITTING, 0, &[]);
        self.store_response(slot);
    }

    fn of_earlier_boot(&self, client: &FencedClient) -> Option<Rid> {
        let mut all = self.image.view().fenced_clients();
        let is_earlier = |other: &FencedClient| {
            other.stage != FenceStage::Confirmed
                && other.is_of_other_boot(client.address, client.host, client.boot)
        };
        Some(all.find(is_earlier)?.rid)
    }

    fn apply(&mut self, client: Rid, slot: &mut Slot) {
        let mut state = copy_state(&self.image, self.state);
        let mut response = Buffer::new(self.response, Error::ResponseTooLarge);
        let result = self
            .application
            .apply(&mut state, &Request::new(client, slot.message()), &mut response);
        match state.result.and(response.result).and(result) {
            Ok(()) => {
                slot.set(SlotState::COMMITTING, 0, &response);
                self.image.set_state(&state);
            }
            Err(error) => refuse(slot, error.restricted_to_application()),
        }

        // Reads and errors are committed too. That proves that this leader is not fenced, so they are current.
        self.store_response(slot);
    }

    fn store_response(&mut self, slot: &Slot) {
        let head = SessionHead {
            client: slot.client,
            sequence: slot.sequence,
            result: slot.result,
            length: (slot.message().len() as u16).into(),
        };
        self.image.set_session(head, slot.message());
        self.note_change();
    }
}

/// Whether the request is a release, or a report of a client's end.
pub(super) fn is_confirmation(slot: &Slot) -> bool {
    slot.flags & Slot::FOR_TABLE != 0
        && Entry::ref_from_bytes(slot.message())
            .is_ok_and(|entry| entry.stage() != FenceStage::Registered as u8)
}

fn refuse(slot: &mut Slot, error: Error) {
    slot.set(SlotState::COMMITTING, error.number(), &[]);
}
