//! The leader's end. Whenever no commit is running, it reclaims departed clients, applies the queued
//! requests to the image, and commits that batch.

use zerocopy::{FromBytes, IntoBytes};

use super::image::{Image, Session, SessionHead};
use super::slots::{HEAD_BYTES, Slot, SlotState, Slots};
use super::storage::Storage;
use super::wire::{self, MARKER, RequestHead, ResponseHead};
use super::{Application, Buffer, Error, Problem, Request, Spec};
use crate::format::ids::Rid;
use crate::platform::disk::DiskOutcome;
use crate::platform::time::{Duration, Instant};
use crate::server::stream::{Backend, BadFrame, FrameBuffer, IsMounted, Phase, Seat, Site, Transfer};

/// The most requests and reclaims in one commit. It bounds the time of an event loop iteration.
const BATCH_MAX: usize = 128;

/// The pause before a corrupt or occupied area is read again.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Runs an [`Application`] while its node leads. The volume needs fencing, and must have no store.
#[derive(Clone, Debug)]
pub struct Server<A, M> {
    spec: Spec,
    application: A,
    problem: Option<Problem>,
    /// `None` unless this node leads.
    storage: Option<Storage>,
    image_length: usize,
    slots_used: usize,
    cursors: Cursors,
    memory: M,
}

#[derive(Clone, Debug, Default)]
struct Cursors {
    /// Every session belongs to a mounted client.
    is_reclaimed: bool,
    /// The slot with which the next batch begins, so that no client starves.
    next_request: usize,
    next_response: usize,
}

/// Separate borrows of a leading server's fields and memory.
struct Parts<'a> {
    spec: &'a Spec,
    storage: &'a mut Storage,
    cursors: &'a mut Cursors,
    slots: Slots<'a>,
    batch: Batch<'a>,
}

/// Changes the image. The application works on a copy of the state, so that a failure changes nothing.
struct Batch<'a> {
    application: &'a dyn Application,
    image: Image<'a>,
    state: &'a mut [u8],
    response: &'a mut [u8],
    changes: usize,
}

fn copy_state<'a>(image: &Image<'_>, memory: &'a mut [u8]) -> Buffer<'a> {
    let mut state = Buffer::new(memory, Error::StateTooLarge);
    // A validated image fits.
    let _ = state.extend(image.state());
    state
}

impl Batch<'_> {
    /// A departed client, if there is any. The sessions are compared with the client table,
    /// which also finds those that left under an earlier leader.
    fn find_departed(&self, is_mounted: IsMounted<'_>) -> Option<(Rid, Session)> {
        self.image.sessions().find_map(|session| {
            Some((
                Rid::new(session.head.client.get()).filter(|&client| !is_mounted(client))?,
                session,
            ))
        })
    }

    fn reclaim(&mut self, client: Rid, session: Session) -> Result<(), Problem> {
        let mut state: Buffer<'_> = copy_state(&self.image, self.state);
        self.application.reclaim(&mut state, client);
        state.result.map_err(|_| Problem::LimitsTooSmall)?;
        self.image.remove_session(session);
        self.image.set_state(&state);
        self.changes += 1;
        Ok(())
    }

    fn execute(&mut self, client: Rid, slot: &mut Slot) {
        let session = self
            .image
            .sessions()
            .find(|session| session.head.client == slot.client);
        match &session {
            Some(last) if last.head.sequence > slot.sequence => slot.state = SlotState::IDLE,
            Some(last) if last.head.sequence == slot.sequence => {
                slot.set(
                    SlotState::READY,
                    last.head.result.get(),
                    self.image.response(last),
                );
            }
            // A damaged client table readmits even a client that was reclaimed.
            None if slot.has_session != 0 => slot.set(SlotState::READY, Error::Evicted.number(), &[]),
            _ if slot.result.get() != 0 => slot.state = SlotState::READY,
            _ => self.apply(client, slot, session),
        }
    }

    fn apply(&mut self, client: Rid, slot: &mut Slot, session: Option<Session>) {
        let mut state: Buffer<'_> = copy_state(&self.image, self.state);
        let mut response: Buffer<'_> = Buffer::new(self.response, Error::ResponseTooLarge);
        let result = self
            .application
            .apply(&mut state, &Request::new(client, slot.message()), &mut response);
        let result = state
            .result
            .and(response.result)
            .and(result)
            .map_err(Error::restricted_to_application);
        match result {
            Ok(()) => slot.set(SlotState::COMMITTING, 0, &response),
            Err(error) => slot.set(SlotState::COMMITTING, error.number(), &[]),
        }
        // Reads and errors are committed too. That proves that this leader is not fenced, so they are current.
        let head = SessionHead {
            client: slot.client,
            sequence: slot.sequence,
            result: slot.result,
            length: (slot.message().len() as u16).into(),
        };
        self.image.set_session(session, head, slot.message());
        if result.is_ok() {
            self.image.set_state(&state);
        }
        self.changes += 1;
    }
}

impl Parts<'_> {
    /// Reclaims come first, so that there are never more sessions than clients.
    fn run_batch(&mut self, is_mounted: IsMounted<'_>) -> Result<(), Problem> {
        while !self.cursors.is_reclaimed && self.batch.changes < BATCH_MAX {
            match self.batch.find_departed(is_mounted) {
                Some((client, session)) => self.batch.reclaim(client, session)?,
                None => self.cursors.is_reclaimed = true,
            }
        }
        for from in [self.cursors.next_request, 0] {
            for (index, slot) in self
                .slots
                .in_state(SlotState::QUEUED)
                .filter(|&(index, _)| index >= from)
            {
                if self.batch.changes == BATCH_MAX {
                    break;
                }
                match Rid::new(slot.client.get()).filter(|&client| is_mounted(client)) {
                    Some(client) => self.batch.execute(client, slot),
                    None => slot.state = SlotState::IDLE,
                }
                self.cursors.next_request = index + 1;
            }
        }
        if self.batch.changes > 0 {
            self.storage.begin_commit(&self.batch.image);
        }
        Ok(())
    }

    fn refuse_queued(&mut self, problem: Problem) {
        for (_, slot) in self.slots.in_state(SlotState::QUEUED) {
            slot.set(SlotState::READY, Error::Unavailable(problem).number(), &[]);
        }
    }
}

impl<A: Application, M: AsMut<[u8]>> Server<A, M> {
    /// `memory` has at least [`Spec::memory_bytes`], with any contents.
    pub fn new(spec: Spec, application: A, memory: M) -> Self {
        Self {
            spec,
            application,
            problem: None,
            storage: None,
            image_length: 0,
            slots_used: 0,
            cursors: Cursors::default(),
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

    fn report(&mut self, problem: Problem) {
        if self.problem.replace(problem) != Some(problem) {
            self.application.unavailable(problem);
        }
    }

    fn parts(&mut self) -> Option<Parts<'_>> {
        let storage = self.storage.as_mut()?;
        let spec = &self.spec;
        let mut memory = self.memory.as_mut();
        let batch: Batch<'_> = Batch {
            application: &self.application,
            image: Image {
                memory: memory.split_off_mut(..spec.image_bytes(storage.site.clients))?,
                length: &mut self.image_length,
            },
            state: memory.split_off_mut(..spec.state_bytes)?,
            response: memory.split_off_mut(..spec.message_bytes)?,
            changes: 0,
        };
        let slots: Slots<'_> = Slots {
            memory,
            slot_bytes: HEAD_BYTES + spec.message_bytes,
            used: &mut self.slots_used,
        };
        Some(Parts {
            spec,
            storage,
            cursors: &mut self.cursors,
            slots,
            batch,
        })
    }
}

impl<A: Application, M: AsMut<[u8]>> Backend for Server<A, M> {
    fn start(&mut self, site: &Site) {
        (self.problem, self.slots_used, self.cursors) = (None, 0, Cursors::default());
        if self.memory.as_mut().len() < self.spec.memory_bytes(site.clients) {
            return self.report(Problem::MemoryTooSmall);
        }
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
        frame.starts_with(&MARKER)
    }

    fn is_unfit(&self) -> bool {
        self.problem.is_some_and(Problem::makes_unfit)
    }

    fn is_required(&self) -> bool {
        true
    }

    fn stop(&mut self) {
        (self.storage, self.problem) = (None, self.problem.filter(|problem| problem.makes_unfit()));
    }

    /// Never returns `Starting`, so that clients can join and leave during the wait for late writes.
    fn poll(&mut self, now: Instant, is_mounted: Option<IsMounted<'_>>) -> Phase {
        if self.is_serving() {
            self.problem = None;
        }
        let (problem, Some(mut parts)) = (self.problem, self.parts()) else {
            return Phase::Off;
        };
        parts.storage.starts_at.take_if(|at| now >= *at);
        if parts.storage.fault.is_some() {
            return Phase::Failed(parts.storage.fault.clone());
        } else if let Some(problem) = problem {
            parts.refuse_queued(problem);
        } else if parts.storage.is_idle() {
            for (_, slot) in parts.slots.in_state(SlotState::COMMITTING) {
                slot.state = SlotState::READY;
            }
            if let Some(is_mounted) = is_mounted
                && let Err(problem) = parts.run_batch(is_mounted)
            {
                *parts.storage = Storage::new(parts.storage.site, Instant::NEVER);
                parts.refuse_queued(problem);
                self.report(problem);
            }
        }
        Phase::Running
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.storage.as_ref()?.starts_at?.if_ever()
    }

    fn take(&mut self, seat: Seat, client: Rid, frame: &[u8]) -> Result<(), BadFrame> {
        let (head, body) = RequestHead::ref_from_prefix(frame).map_err(|_| BadFrame)?;
        if head.has_session > 1 {
            return Err(BadFrame);
        }
        let mut parts = self.parts().ok_or(BadFrame)?;
        let slot = parts.slots.get(seat.0 as usize).ok_or(BadFrame)?;
        (slot.client, slot.sequence, slot.has_session) =
            (client.value().into(), head.sequence, head.has_session);
        // A refusal is queued too: this leader may be the one at fault, or the request a duplicate.
        if head.label != parts.spec.label {
            slot.set(SlotState::QUEUED, Error::WrongApplication.number(), &[]);
        } else if body.len() > parts.spec.message_bytes {
            slot.set(SlotState::QUEUED, Error::RequestTooLarge.number(), &[]);
        } else {
            slot.set(SlotState::QUEUED, 0, body);
        }
        Ok(())
    }

    fn end_stream(&mut self, seat: Seat) {
        if let Some(mut parts) = self.parts()
            && let Some(slot) = parts.slots.get(seat.0 as usize)
        {
            slot.state = SlotState::IDLE;
        }
    }

    fn client_gone(&mut self) {
        self.cursors.is_reclaimed = false;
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
        parts.storage.poll_disk(parts.spec, &parts.batch.image, buffer)
    }

    fn handle_disk(&mut self, now: Instant, _: u8, outcome: DiskOutcome<'_>) {
        let Some(mut parts) = self.parts() else { return };
        if let Err(problem) = parts
            .storage
            .handle_disk(parts.spec, &mut parts.batch.image, outcome)
        {
            let retry_at = if problem.is_local() {
                Instant::NEVER
            } else {
                now + RETRY_INTERVAL
            };
            *parts.storage = Storage::new(parts.storage.site, retry_at);
            self.report(problem);
        }
    }
}
