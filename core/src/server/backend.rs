//! Drives a service's [`Backend`], such as the store, and routes its frames and disk I/O.
//!
//! The server enforces the election's rules for it: the backend runs only while the leader may act, and
//! the server does not count as stopped until the backend's writes have completed.
//!
//! A *stream* is the sequence of frames between one client and the backend. A `Seat` here is a client's
//! index in the client table.

use super::connections::{slots, transmit};
use super::members::index;
use super::memory::{ClientSlot, MemberState, NONE, Role};
use super::service::Service;
use super::stream::{
    Action, Backend, BadFrame, FrameBuffer, IsMounted, Membership, Phase, Seat, Site, Timeouts, Transfer,
};
use super::timers::Timer;
use super::{Memory, Parts, Server, State};
use crate::bounds::BLOCK_BYTES;
use crate::format::SuperBlock;
use crate::format::ids::{Ballot, BlockNo, Rid};
use crate::format::wire::{Command, RequestId, Status};
use crate::platform::disk::{DiskOutcome, DiskRequest, IoId};
use crate::platform::net::ConnId;
use crate::platform::request_ids::Owner;
use crate::platform::time::{Duration, Instant, earliest};
use crate::session::Violation;

/// Marks a write or flush. From the top, an I/O id holds its owner, this bit, a 15-bit serial number and
/// the backend's tag.
const WRITE_FLAG: u32 = 1 << 23;
/// The 15 bits of the serial number.
const SERIAL_MASK: u16 = 0x7fff;

/// The time limit for a backend's final writes. It must end before a successor that has requested the
/// stop fences this leader.
const FINISH_TIME: Duration = Duration::from_millis(500);

const _: () = assert!(FINISH_TIME.0 < crate::bounds::DEPOSED_TIME.0);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum BackendState {
    #[default]
    Off,
    /// The backend cannot accept frames yet, so the server does not listen.
    Starting,
    /// The backend cannot start, and will retry. The server refuses streams meanwhile.
    Unavailable,
    Running,
    /// The backend may make its last writes until this time.
    Finishing(Instant),
}

/// The backend during one run of the server.
#[derive(Clone, Debug, Default)]
pub(super) struct BackendRun {
    state: BackendState,
    /// The leader had the right to act at the last poll.
    may_act: bool,
    /// The first block of the backend's disk area, which is `blocks` long.
    first: u64,
    blocks: u64,
    /// The serial number in the last I/O id.
    serial: u16,
    /// Disk requests in flight. They may outlast the backend, and keep the server from counting as off.
    outstanding: u32,
}

impl BackendRun {
    pub(super) const fn is_starting(&self) -> bool {
        matches!(self.state, BackendState::Starting)
    }

    pub(super) const fn is_off(&self) -> bool {
        matches!(self.state, BackendState::Off)
    }

    pub(super) const fn is_outstanding(&self) -> bool {
        self.outstanding > 0
    }

    pub(super) const fn finishes_by(&self) -> Option<Instant> {
        match self.state {
            BackendState::Finishing(until) => Some(until),
            _ => None,
        }
    }

    /// The service's backend, if it has one that was started and has not stopped.
    pub(super) fn active<'a>(&self, service: &'a mut impl Service) -> Option<&'a mut dyn Backend> {
        let backend = service.backend()?;
        (self.state != BackendState::Off).then_some(backend)
    }

    fn next_io_id(&mut self, transfer: &Transfer) -> IoId {
        self.serial = (self.serial + 1) & SERIAL_MASK;
        let writes = if transfer.action == Action::Read {
            0
        } else {
            WRITE_FLAG
        };
        IoId((Owner::Backend as u32) << 24 | writes | u32::from(self.serial) << 8 | u32::from(transfer.tag))
    }
}

impl<M: Memory, S: Service> Server<M, S> {
    /// Starts the service's backend, if it has one, on the volume's reserved blocks.
    pub(super) fn start_backend(&mut self, now: Instant, state: &SuperBlock, ballot: Ballot) {
        let Some(parts) = self.parts() else { return };
        let Some(backend) = parts.service.backend() else {
            return;
        };

        let first = state.geometry.reserved;
        let blocks = state.geometry.reserved_blocks;
        backend.start(&Site {
            volume: state.volume,
            first,
            blocks,
            term: ballot.term,
            clients: state.geometry.clients_max,
            checksum: parts.config.checksum,
        });

        let timeouts = Timeouts {
            recovery_time: parts.config.recovery_time,
            silence_max: parts.config.silence_max,
            write_time_max: parts.config.write_time_max,
        };
        backend.handle_membership(Membership::Started(now, timeouts));

        let run = &mut parts.run.backend;
        run.state = BackendState::Starting;
        run.first = first.0;
        run.blocks = blocks;
    }

    /// Stops the backend, after its last writes if the leader still has the right to make them.
    pub(super) fn finish_backend(&mut self, now: Instant, may_act: bool) {
        let Some(parts) = self.parts() else { return };
        let run = &mut parts.run.backend;
        if may_act && run.active(parts.service).is_some_and(|backend| backend.finish()) {
            run.state = BackendState::Finishing(now + FINISH_TIME);
        } else {
            self.stop_backend();
        }
    }

    pub(super) fn stop_backend(&mut self) {
        let Some(parts) = self.parts() else { return };
        if let Some(backend) = parts.run.backend.active(parts.service) {
            backend.stop();
        }
        parts.run.backend.state = BackendState::Off;
    }

    /// Lets the backend work while the leader may act, and follows the phase that it reports.
    pub(super) fn poll_backend(&mut self, now: Instant, may_act: bool) {
        let Some(mut parts) = self.parts() else { return };
        parts.run.backend.may_act = may_act;
        let finishes_by = parts.run.backend.finishes_by();
        if finishes_by.is_some_and(|until| now >= until || !may_act) {
            return self.stop_backend();
        }

        // The backend frees the resources of clients that are not mounted. So it gets no answer while the
        // server is starting, or while a client whose record was lost may still return.
        let knows_clients = parts.state == State::Serving && !parts.readmits_unknown(now);
        let Some(backend) = parts.run.backend.active(parts.service) else {
            return;
        };
        if !may_act {
            return;
        }

        let clients = &*parts.clients;
        let is_mounted =
            |rid| index::find(clients, rid).is_some_and(|slot| clients[slot as usize].in_service);
        let is_mounted = knows_clients.then_some::<IsMounted<'_>>(&is_mounted);
        let phase = backend.poll(now, is_mounted);
        if backend.take_restart() {
            parts.restart_streams(now);
        }

        match phase {
            Phase::Starting => {}
            // The state `Finishing` must stay, because it holds the time limit.
            Phase::Running | Phase::Unavailable if finishes_by.is_some() => {}
            Phase::Running => parts.run.backend.state = BackendState::Running,
            Phase::Unavailable => parts.run.backend.state = BackendState::Unavailable,
            Phase::Off => self.stop_backend(),
            Phase::Failed(Some(fault)) => self.fail(fault),
            Phase::Failed(None) => self.abort(),
        }
    }

    /// `None` while the leader may not act, because the backend is not polled then.
    pub(super) fn backend_deadline(&mut self) -> Option<Instant> {
        let run = &self.run.as_ref()?.backend;
        let backend = run.active(&mut self.service)?;
        if !run.may_act {
            return None;
        }
        earliest(&[backend.next_deadline(), run.finishes_by()])
    }

    /// The backend's next disk request. The caller has checked the right to act.
    pub(crate) fn poll_backend_disk(&mut self, now: Instant, buffer: &mut [u8]) -> Option<DiskRequest> {
        let parts = self.parts()?;
        let run = &mut parts.run.backend;
        let limit = parts.config.write_time_max;
        let buffer = &mut buffer[..parts.config.transfer_blocks as usize * BLOCK_BYTES];
        let backend = run.active(parts.service)?;
        let transfer = backend.poll_disk(now, buffer)?;

        // An online growth extends the backend's area during a leadership.
        if cfg!(feature = "store-large") {
            run.blocks = run.blocks.max(backend.grown_blocks());
        }
        assert!(
            // `Transfer::OWNER` selects the one block that a backend has outside its area.
            (transfer.first, transfer.count) == (Transfer::OWNER, 1)
                || transfer.first.saturating_add(transfer.count.into()) <= run.blocks,
            "a backend stays within its blocks"
        );

        run.outstanding += 1;
        let id = run.next_io_id(&transfer);
        let first = Transfer::locate(BlockNo(run.first), transfer.first);
        let count = transfer.count;

        Some(match transfer.action {
            Action::Read => DiskRequest::Read {
                id,
                first,
                count,
                limit,
            },
            Action::Flush => DiskRequest::Flush { id, limit },
            Action::Write | Action::WriteDurably => DiskRequest::Write {
                id,
                first,
                count,
                durable: transfer.action == Action::WriteDurably,
                limit,
            },
        })
    }

    pub(crate) fn handle_backend_disk(&mut self, now: Instant, id: IoId, outcome: DiskOutcome<'_>) {
        let Some(parts) = self.parts() else { return };
        let run = &mut parts.run.backend;
        run.outstanding = run.outstanding.saturating_sub(1);

        if let Some(backend) = run.active(parts.service) {
            // The lowest byte of the id is the backend's tag.
            backend.handle_disk(now, id.0 as u8, outcome);
        }

        // A failed write may still land, so the server does not count as off before that time has passed.
        if id.0 & WRITE_FLAG != 0 && outcome != DiskOutcome::Done {
            let quiet_at = now + parts.config.write_time_max;
            parts.run.timers.set(Timer::Quiet, quiet_at);
        }
    }

    /// Whether this client has an open connection to the server.
    #[cfg(feature = "voter")]
    pub(crate) fn is_connected(&mut self, client: Rid) -> bool {
        self.parts().is_some_and(|parts| {
            (parts.find(client)).is_some_and(|slot| open_conn(&parts.clients[slot as usize]).is_some())
        })
    }

    /// Chooses the connection for the backend's next frame.
    pub(crate) fn choose_stream(&mut self, can_send: &mut dyn FnMut(ConnId) -> bool) -> Option<ConnId> {
        let parts = self.serving_parts()?;
        let conn_of = |seat: Seat| {
            let slot = open_conn(parts.clients.get(seat.0 as usize)?)?;
            (parts.slots[slot as usize].role == Role::Client).then(|| slots::conn_id(slot, parts.slots.len()))
        };
        let backend = parts.run.backend.active(parts.service)?;
        conn_of(backend.choose_seat(&mut |seat| conn_of(seat).is_some_and(&mut *can_send))?)
    }

    /// Writes the backend's frame for the connection that was just chosen, and returns its length.
    pub(crate) fn transmit_stream(&mut self, now: Instant, conn: ConnId, buffer: &mut [u8]) -> Option<usize> {
        let mut parts = self.parts()?;
        let mut body: FrameBuffer = [0; _];
        let length = parts.run.backend.active(parts.service)?.give(&mut body)?;
        let length =
            transmit::response(Command::STREAM, Status::Ok, RequestId(0), &body[..length]).encode(buffer)?;

        let slot = slots::slot(conn, parts.slots.len())?;
        let encrypted = parts.slots[slot as usize].crypto.encrypt(buffer, length);
        // The keys have reached their frame limit. The client reconnects, and gets new ones.
        if encrypted.is_none() {
            parts.close(now, slot);
        }
        encrypted
    }
}

fn open_conn(client: &ClientSlot) -> Option<u32> {
    Some(client.conn).filter(|&conn| conn != NONE)
}

impl<S: Service> Parts<'_, S> {
    /// Passes a frame to the backend. The frames of a client that is leaving are dropped.
    pub(super) fn handle_stream_frame(
        &mut self,
        slot: u32,
        client: u32,
        frame: &[u8],
    ) -> Result<(), Violation> {
        let sender = &self.clients[client as usize];
        let rid = match (sender.state, sender.record) {
            (MemberState::Mounted, Some(record)) => record.rid,
            (MemberState::EvictedVoter | MemberState::Leaving, _) => return Ok(()),
            _ => return Err(Violation),
        };

        let run = &self.run.backend;
        match run
            .active(self.service)
            .filter(|backend| run.state != BackendState::Unavailable && backend.accepts(frame))
        {
            Some(backend) => backend
                .take(Seat(client), rid, frame)
                .map_err(|BadFrame| Violation),
            None => {
                self.conns.mark(self.slots, slot, |due| due.no_backend = true);
                Ok(())
            }
        }
    }

    /// Closes all client connections, so that the clients reconnect and resend their requests.
    fn restart_streams(&mut self, now: Instant) {
        for slot in 0..self.slots.len() {
            if self.slots[slot].role == Role::Client {
                self.close(now, slot as u32);
            }
        }
    }

    /// Notifies the backend that this client's connection was closed or replaced.
    pub(super) fn end_stream(&mut self, client: u32) {
        if let Some(backend) = self.run.backend.active(self.service)
            && client != NONE
        {
            backend.end_stream(Seat(client));
        }
    }

    /// Notifies the backend that this client has left or was evicted. An evicted one has no `farewell`.
    pub(super) fn leave_backend(&mut self, client: u32, rid: Rid, farewell: RequestId) {
        if let Some(backend) = self.run.backend.active(self.service) {
            backend.end_stream(Seat(client));
            backend.handle_membership(match farewell {
                RequestId(0) => Membership::Evicted(rid),
                _ => Membership::Left(rid),
            });
            backend.client_gone();
        }
    }

    pub(super) fn notify_backend(&mut self, change: Membership) {
        if let Some(backend) = self.run.backend.active(self.service) {
            backend.handle_membership(change);
        }
    }
}
