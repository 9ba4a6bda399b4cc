//! The leader's end. Whenever no commit is running, it handles departed clients, applies the queued
//! requests to the image, and commits that batch. Each poll calls the application at most once, so that the
//! event loop sends its heartbeats in between.

use zerocopy::{FromBytes, IntoBytes};

use super::batch::Batch;
use super::deadlines::Deadlines;
use super::fenced::{Entry, RELEASED};
use super::image::{Image, View};
use super::slots::{Slot, SlotState, Slots};
use super::storage::{Origin, Storage};
use super::tasks::{Cursors, Parts};
use super::wire::{self, MARKER, RequestHead, ResponseHead, TABLE_MARKER};
use super::{Application, Error, FenceStage, FencedClient, Problem, Spec, Stored};
use crate::format::ids::Rid;
use crate::platform::disk::DiskOutcome;
use crate::platform::fence::FenceOutcome;
use crate::platform::time::{Duration, Instant};
use crate::server::stream::{
    Backend, BadFrame, FrameBuffer, IsMounted, Membership, Phase, Seat, Site, Transfer,
};

/// The pause before a corrupt or occupied area is read again.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Runs an [`Application`] while its node leads. The volume needs fencing, and must have no store.
///
/// `&RefCell<Server>` is a [`Backend`] too, for a loop that borrows the whole mount while it runs.
#[derive(Clone, Debug)]
pub struct Server<A, M> {
    spec: Spec,
    application: A,
    problem: Option<Problem>,
    /// Why this standby could not serve the stored state.
    standby_problem: Option<Problem>,
    /// `None` unless this node leads.
    storage: Option<Storage>,
    /// The bytes of `memory` that the image fills.
    image_length: usize,
    /// The slots in `memory` that are initialized. Each holds one client's request, and then its response.
    slots_used: usize,
    /// The changes of the image since the last commit began.
    changes: u8,
    cursors: Cursors,
    deadlines: Deadlines,
    memory: M,
}

/// How full the state is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Usage {
    /// Its size.
    pub used_bytes: usize,
    /// Its limit in this leader's [`Spec`].
    pub used_bytes_max: usize,
}

impl<A: Application, M: AsMut<[u8]>> Server<A, M> {
    /// `memory` has at least [`Spec::memory_bytes`], with any contents.
    pub fn new(spec: Spec, application: A, memory: M) -> Self {
        Self {
            spec,
            application,
            problem: None,
            standby_problem: None,
            storage: None,
            image_length: 0,
            slots_used: 0,
            changes: 0,
            cursors: Cursors::default(),
            deadlines: Deadlines::UNKNOWN,
            memory,
        }
    }

    /// Why this node cannot serve as leader. A problem of the node itself outlasts its leadership.
    pub const fn problem(&self) -> Option<Problem> {
        self.problem
    }

    /// Whether this node leads, and has loaded the state.
    pub fn is_serving(&self) -> bool {
        self.storage.as_ref().is_some_and(Storage::is_loaded)
    }

    /// How full the state is. `None` unless this node [serves](Self::is_serving).
    pub fn usage(&mut self) -> Option<Usage> {
        let parts = self.parts().filter(|parts| parts.storage.is_loaded())?;
        Some(Usage {
            used_bytes: parts.batch.image.view().state().len(),
            used_bytes_max: parts.batch.spec.state_bytes,
        })
    }

    /// The lost clients that keep their resources until they are fenced. Fence those whose fence
    /// [is due](FencedClient::is_fence_due), one at a time, and call [`confirm_fence`](Self::confirm_fence).
    /// The list is empty unless this node serves. The next leader lists each unconfirmed client again.
    pub fn quarantined(&mut self, now: Instant) -> impl Iterator<Item = FencedClient> {
        let is_fence_due = self.is_report_overdue(now) && self.deadlines.hears_voter(now);
        let confirmed = self.cursors.confirmed;
        self.fenced_clients()
            .filter(move |fenced| fenced.stage == FenceStage::Quarantined && Some(fenced.rid) != confirmed)
            .map(move |fenced| FencedClient {
                is_fence_due,
                ..fenced
            })
    }

    /// Whether the quarantined clients have had their time to report their end. A fence is then due, if this
    /// leader hears another voter or has fenced the voter on the client's host.
    #[doc(hidden)]
    pub fn is_report_overdue(&self, now: Instant) -> bool {
        self.deadlines.has_recovery_ended(now) && !self.cursors.has_table_request
    }

    /// The whole table. It is empty unless this node serves.
    #[doc(hidden)]
    pub fn fenced_clients(&mut self) -> impl Iterator<Item = FencedClient> {
        let length = if self.is_serving() { self.image_length } else { 0 };
        let view = View {
            bytes: &self.memory.as_mut()[..length],
            has_table: self.spec.label.is_fenced(),
        };
        view.fenced_clients()
    }

    /// Reports the outcome of a quarantined client's fence. Run a turn right afterwards. Unless the outcome is
    /// `Drained`, the leader waits for the client's last write. `Failed`, or any other client, changes nothing.
    ///
    /// # Errors
    /// [`Error::Busy`] until a turn has applied the previous confirmation.
    pub fn confirm_fence(&mut self, client: Rid, outcome: FenceOutcome) -> Result<(), Error> {
        if outcome == FenceOutcome::Failed || !self.quarantined(Instant(0)).any(|fenced| fenced.rid == client)
        {
            return Ok(());
        } else if self.cursors.confirmed.is_some() {
            return Err(Error::Busy);
        }

        self.cursors.confirmed = Some(client);
        self.cursors.is_confirmed_drained = outcome == FenceOutcome::Drained;
        self.cursors.has_work = true;
        Ok(())
    }

    /// Tries whether this standby could serve a state that its platform has read. If not, it is
    /// [unfit](Backend::is_unfit) until the next call. A leader knows without this.
    ///
    /// # Errors
    /// The problem that it would have as leader.
    #[doc(hidden)]
    pub fn try_state(&mut self, stored: &Stored<impl AsRef<[u8]>>, clients: u32) -> Result<(), Problem> {
        if self.storage.is_some() {
            return Ok(());
        }

        let origin = Origin::Copy {
            label: stored.label().0,
            is_imported: stored.is_imported(),
        };
        let is_newer = self.spec.label().precedes(&stored.label());
        let result = match self.split(clients) {
            None => Err(Problem::MemoryTooSmall),
            Some(_) if is_newer => Err(Problem::OtherApplication),
            Some((mut batch, ..)) => match batch.image.memory.get_mut(..stored.image().len()) {
                None => Err(Problem::LimitsTooSmall),
                Some(memory) => {
                    memory.copy_from_slice(stored.image());
                    *batch.image.length = memory.len();
                    batch.adopt(origin, clients)
                }
            },
        };

        self.standby_problem = result.err();
        result
    }

    fn report(&mut self, problem: Problem) {
        if self.problem.replace(problem) != Some(problem) {
            self.application.unavailable(problem);
        }
    }

    /// Divides the memory into the image, the application's two buffers and the slots. `None` if it is too
    /// small.
    fn split(&mut self, clients: u32) -> Option<(Batch<'_>, Slots<'_>, &mut Cursors, Option<&mut Storage>)> {
        let spec = &self.spec;
        let mut memory = self.memory.as_mut();
        let batch = Batch {
            spec,
            application: &self.application,
            image: Image {
                memory: memory.split_off_mut(..spec.image_bytes(clients))?,
                length: &mut self.image_length,
                has_table: spec.label.is_fenced(),
            },
            state: memory.split_off_mut(..spec.state_bytes)?,
            response: memory.split_off_mut(..spec.message_bytes)?,
            deadlines: &mut self.deadlines,
            changes: &mut self.changes,
        };
        let slots = Slots {
            memory,
            slot_bytes: spec.slot_bytes(),
            used: &mut self.slots_used,
        };
        Some((batch, slots, &mut self.cursors, self.storage.as_mut()))
    }

    fn parts(&mut self) -> Option<Parts<'_>> {
        let (batch, slots, cursors, storage) = self.split(self.storage.as_ref()?.site.clients)?;
        Some(Parts {
            storage: storage?,
            cursors,
            slots,
            batch,
        })
    }
}

impl<A: Application, M: AsMut<[u8]>> Backend for Server<A, M> {
    fn start(&mut self, site: &Site) {
        self.problem = None;
        self.slots_used = 0;
        self.cursors = Cursors::default();
        self.standby_problem = None;
        self.changes = 0;
        self.deadlines = Deadlines::UNKNOWN;

        if self.memory.as_mut().len() < self.spec.memory_bytes(site.clients) {
            return self.report(Problem::MemoryTooSmall);
        }
        // No I/O begins until `expect_late_writes` says when a former leader can no longer write.
        self.storage = Some(Storage::new(*site, Instant::NEVER));
        if site.blocks < self.spec.disk_blocks(site.clients) {
            self.report(Problem::VolumeTooSmall);
        }
    }

    fn expect_late_writes(&mut self, until: Instant) {
        if let (Some(storage), None) = (&mut self.storage, self.problem) {
            storage.starts_at = Some(until);
        }
    }

    fn accepts(&self, frame: &[u8]) -> bool {
        frame.starts_with(&MARKER) || frame.starts_with(&TABLE_MARKER)
    }

    fn is_unfit(&self) -> bool {
        self.problem
            .or(self.standby_problem)
            .is_some_and(Problem::makes_unfit)
    }

    fn is_required(&self) -> bool {
        true
    }

    /// The next leader would not know that a client has left cleanly, and would hold its resources.
    fn finish(&mut self) -> bool {
        self.cursors.is_finishing = true;
        self.is_serving() && (self.cursors.has_work || !self.storage.as_ref().is_some_and(Storage::is_idle))
    }

    fn stop(&mut self) {
        self.storage = None;
        self.problem = self.problem.filter(|problem| problem.makes_unfit());
    }

    /// Never returns `Starting`, so that clients can join and leave during the wait for late writes.
    fn poll(&mut self, now: Instant, is_mounted: Option<IsMounted<'_>>) -> Phase {
        if self.is_serving() {
            self.problem = None;
        }
        let applies_requests = self.is_serving() && is_mounted.is_some();
        self.deadlines
            .note_service(now, applies_requests, self.spec.label.is_fenced());

        let problem = self.problem;
        let Some(mut parts) = self.parts() else {
            return Phase::Off;
        };
        parts.storage.starts_at.take_if(|at| now >= *at);
        if parts.storage.fault.is_some() {
            return Phase::Failed(parts.storage.fault.clone());
        } else if let Some(problem) = problem {
            parts.refuse_requests(problem);
        } else if parts.storage.is_idle() {
            if let Err(problem) = parts.advance(now, is_mounted) {
                // The image may hold uncommitted changes, so discard it. This leader does not load it
                // again.
                *parts.storage = Storage::new(parts.storage.site, Instant::NEVER);
                parts.refuse_requests(problem);
                self.report(problem);
            } else if parts.cursors.is_finishing && !parts.cursors.has_work && parts.storage.is_idle() {
                return Phase::Off;
            }
        }
        Phase::Running
    }

    fn next_deadline(&self) -> Option<Instant> {
        let storage = self.storage.as_ref()?;
        if !storage.is_idle() {
            storage.starts_at?.if_ever()
        } else if self.cursors.has_work {
            Some(Instant(0))
        } else {
            self.deadlines.next().if_ever()
        }
    }

    fn take(&mut self, seat: Seat, client: Rid, frame: &[u8]) -> Result<(), BadFrame> {
        let (head, body) = RequestHead::ref_from_prefix(frame).map_err(|_| BadFrame)?;

        let spec = self.spec;
        let mut flags = head.has_session;
        let mut refusal = (head.label != spec.label).then_some(Error::WrongApplication);
        if head.marker == TABLE_MARKER {
            flags |= Slot::FOR_TABLE;
            let stage = Entry::ref_from_bytes(body).map_err(|_| BadFrame)?.stage();
            if !spec.label.is_fenced() {
                refusal = Some(Error::WrongApplication);
            } else if stage == FenceStage::Confirmed as u8 || stage == RELEASED {
                // After an upgrade, the clients of the earlier version must still be able to leave.
                refusal = (!head.label.has_same_name(&spec.label)).then_some(Error::WrongApplication);
            } else if stage != FenceStage::Registered as u8 {
                return Err(BadFrame);
            }
        } else if body.len() > spec.message_bytes {
            refusal.get_or_insert(Error::RequestTooLarge);
        }
        if head.has_session > Slot::HAS_SESSION {
            return Err(BadFrame);
        }

        let mut parts = self.parts().ok_or(BadFrame)?;
        let slot = parts.slots.claim(seat.0 as usize).ok_or(BadFrame)?;
        slot.client = client.value().into();
        slot.sequence = head.sequence;
        slot.flags = flags;
        parts.cursors.has_table_request |= head.marker == TABLE_MARKER;
        // A refusal is queued too: this leader may be the one at fault, or the request a duplicate.
        match refusal {
            Some(error) => slot.set(SlotState::QUEUED, error.number(), &[]),
            None => slot.set(SlotState::QUEUED, 0, body),
        }
        Ok(())
    }

    fn end_stream(&mut self, seat: Seat) {
        if let Some(mut parts) = self.parts()
            && let Some(slot) = parts.slots.get(seat.0 as usize)
            && !slot.state.is_departure()
        {
            slot.state = SlotState::IDLE;
        }
    }

    fn client_gone(&mut self) {
        self.cursors.is_search_done = false;
    }

    fn handle_membership(&mut self, change: Membership) {
        let (state, client) = match change {
            Membership::Started(now, timeouts) => {
                self.deadlines = Deadlines::new(now, timeouts);
                return;
            }
            Membership::VoterHeard(now) => return self.deadlines.note_voter(now),
            Membership::EvictingEarly(now) => {
                self.deadlines.evicts_early = true;
                return self.deadlines.hold(now);
            }
            Membership::Evicting { now, is_table_full } => {
                return self.deadlines.note_eviction(now, is_table_full);
            }
            // An early eviction proves no full absence. The search for missing clients follows the hold.
            Membership::Evicted(_) if self.deadlines.evicts_early => return,
            // A report of a fenced client's end needs the slot that has only now become free. So its host gets
            // one more recovery time, as after a departure without a release.
            Membership::Evicted(client) if self.deadlines.evicts_from_full_table => (SlotState::LEFT, client),
            Membership::Evicted(client) => (SlotState::EVICTED, client),
            Membership::Left(client) => (SlotState::LEFT, client),
        };

        if let Some(mut parts) = self.parts() {
            parts.slots.remember_departure(state, client.value());
            parts.cursors.has_work = true;
        }
    }

    fn choose_seat(&mut self, has_room: &mut dyn FnMut(Seat) -> bool) -> Option<Seat> {
        let mut parts: Parts<'_> = self.parts()?;
        let (index, _) = parts
            .slots
            .in_state(SlotState::READY)
            .find(|&(index, _)| has_room(Seat(index as u32)))?;
        parts.cursors.next_response = index;
        Some(Seat(index as u32))
    }

    fn give(&mut self, frame: &mut FrameBuffer) -> Option<usize> {
        let mut parts: Parts<'_> = self.parts()?;
        let slot = parts
            .slots
            .get(parts.cursors.next_response)
            .filter(|slot| slot.state == SlotState::READY)?;
        slot.state = SlotState::IDLE;

        let head = ResponseHead {
            marker: MARKER,
            sequence: slot.sequence,
            result: slot.result,
        };
        Some(wire::join(frame, head.as_bytes(), slot.message()))
    }

    fn poll_disk(&mut self, _: Instant, buffer: &mut [u8]) -> Option<Transfer> {
        let parts: Parts<'_> = self.parts()?;
        parts
            .storage
            .poll_disk(parts.batch.spec, &parts.batch.image, buffer)
    }

    fn handle_disk(&mut self, now: Instant, _: u8, outcome: DiskOutcome<'_>) {
        let Some(Parts {
            storage, mut batch, ..
        }) = self.parts()
        else {
            return;
        };

        let loaded = storage.handle_disk(batch.spec, &mut batch.image, outcome);
        if let Ok(Some(origin)) = loaded {
            batch.await_loaded_clients(origin);
        }

        let drained_at = batch.deadlines.drain.until;
        let result = match loaded {
            Ok(None) => return,
            // The wait precedes the first commit, after which no leader would know of those clients.
            Ok(Some(origin))
                if batch.frees_on_adoption(origin) && drained_at.if_ever().is_some_and(|at| now < at) =>
            {
                *storage = Storage::new(storage.site, drained_at);
                return;
            }
            Ok(Some(origin)) => batch.adopt(origin, storage.site.clients),
            Err(problem) => Err(problem),
        };

        let Err(problem) = result else {
            batch.deadlines.note_load(batch.image.view().entry_count());
            return storage.begin_commit(&batch.image);
        };

        // Reading again cannot help if this node itself is at fault.
        let retry_at = if problem.is_local() {
            Instant::NEVER
        } else {
            now + RETRY_INTERVAL
        };
        *storage = Storage::new(storage.site, retry_at);
        self.report(problem);
    }
}
