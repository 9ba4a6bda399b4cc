//! The server's state during one leadership, and the dispatch of its disk I/O.
//!
//! It loads the client table, commits changes to it, and updates the superblock. A client's request to
//! join or to leave (its *farewell*) is acknowledged only when the change is durable. Raising the
//! *unmount barrier* in the superblock removes all clients at once.

use core::net::SocketAddr;

use super::Parts;
use super::members::commit::{CommitProgress, Committer};
use super::members::departures::Farewells;
use super::members::index;
use super::members::load::{LoadProgress, Loader};
use super::members::reach::RefusedVoters;
use super::members::recovery::{ClientCounts, Recovery};
use super::members::table::Layout;
use super::memory::{ClientSlot, MemberState, NONE, Role};
use super::publisher::{Publisher, Update};
use super::timers::{Timer, Timers};
use crate::bounds::{BLOCK_BYTES, LISTEN_RETRY_WAIT, LISTEN_TRIES_MAX, PLACES_MAX, RENEW_WAIT};
use crate::format::ids::{Ballot, BlockNo, Rid};
use crate::format::{PackedEntry, SUPER_COPIES, SuperBlock};
use crate::platform::config::{BaseConfig, VoterConfig};
use crate::platform::disk::{DiskError, DiskOutcome, DiskRequest, IoId};
use crate::platform::event::{Event, Fault};
use crate::platform::time::Instant;
use crate::server::service::Service;
use crate::session::handshake::KeyPair;
use crate::superblock::{Refused, SuperWriter};

/// The state of a server.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum State {
    /// The server is not started, or has stopped. Requests may still be outstanding: see
    /// `Server::is_off`.
    Off,
    /// The server reads the client table, listens, and publishes its address.
    Starting,
    /// The server's address is published.
    Serving,
    /// The server closes its connections.
    Stopping,
    /// The server could not start, its disk has failed, or it was aborted. It sends nothing more.
    Failed,
}

/// The state of the listening socket.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Listener {
    Closed,
    /// The platform has yet to fetch the request to listen.
    OpenDue,
    /// The platform has yet to report the result.
    Opening,
    Open,
    /// The platform has yet to fetch the request to stop listening.
    CloseDue,
}

impl Listener {
    /// Requests the close, unless the platform was never asked to listen.
    pub(super) const fn close(&mut self) {
        *self = match self {
            Self::Closed | Self::OpenDue => Self::Closed,
            Self::Opening | Self::Open | Self::CloseDue => Self::CloseDue,
        };
    }
}

/// The client table, while it is read and afterwards.
#[derive(Clone, Debug)]
#[repr(u8)]
pub(super) enum Table {
    Loading(Loader),
    Ready(Committer),
}

/// The fields of [`Fault::Disk`], which take a third of the size of a [`Fault`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct DiskFault {
    pub(crate) first: BlockNo,
    pub(crate) write: bool,
    pub(crate) error: DiskError,
}

impl From<DiskFault> for Fault {
    fn from(DiskFault { first, write, error }: DiskFault) -> Self {
        Self::Disk { first, write, error }
    }
}

/// What a disk completion means for the server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum DiskCompletion {
    /// The server does not wait for this request.
    NotMine,
    Fine,
    ReadFailed(DiskFault),
    WriteFailed(DiskFault),
    /// A write to one copy of a table block failed. The block relies on the other copy.
    OneCopyFailed,
}

/// The state of a server under one ballot, apart from its clients and connections.
#[derive(Clone, Debug)]
// Large fields come last, because a short offset takes less code.
#[repr(C)]
pub(super) struct Run {
    /// Another node has tried to join.
    pub(super) remote_seen: bool,
    /// The unmount barrier has released all clients at least once.
    pub(super) released_all: bool,
    /// A standby has reported a backend that the cluster needs.
    pub(super) has_backend_offer: bool,
    /// A voter has said farewell since the standbys were last counted.
    pub(super) has_lost_standby: bool,
    /// Whether other nodes' voters have promised the first fence, if any has pinged since the kit last asked.
    pub(super) standby_ping: Option<bool>,
    /// No slot below this one is free.
    pub(super) free_from: usize,
    /// Failed attempts to listen.
    pub(super) listen_tries: u32,
    #[cfg(feature = "store")]
    pub(super) backend: super::backend::BackendRun,
    pub(super) timers: Timers,
    pub(super) ballot: Ballot,
    pub(super) layout: Layout,
    pub(super) recovery: Recovery,
    pub(super) client_counts: ClientCounts,
    pub(super) farewells: Farewells,
    pub(super) table: Table,
    pub(super) publisher: Publisher,
    /// The indices of the clients that are admitted as voters.
    pub(super) voter_slots: heapless::Vec<u32, PLACES_MAX>,
    pub(super) refused: RefusedVoters,
}

impl Run {
    pub(super) fn new(
        now: Instant,
        state: &SuperBlock,
        ballot: Ballot,
        addr: SocketAddr,
        identity: KeyPair,
        config: &BaseConfig,
    ) -> Self {
        let layout = Layout::new(state, config.checksum);
        let barrier = state.unmount_barrier;
        Self {
            ballot,
            publisher: Publisher::new(state, addr, identity),
            layout,
            table: Table::Loading(Loader::new(layout, barrier, config.transfer_blocks)),
            voter_slots: heapless::Vec::new(),
            free_from: 0,
            refused: RefusedVoters::NONE,
            listen_tries: 0,
            recovery: Recovery::new(now),
            client_counts: ClientCounts::new(now),
            farewells: Farewells::new(now),
            remote_seen: false,
            released_all: false,
            has_backend_offer: false,
            has_lost_standby: false,
            standby_ping: None,
            #[cfg(feature = "store")]
            backend: super::backend::BackendRun::default(),
            timers: Timers::STOPPED,
        }
    }

    /// Whether the server has read all that it needs before it listens.
    pub(super) const fn is_loaded(&self) -> bool {
        #[cfg(feature = "store")]
        if self.backend.is_starting() {
            return false;
        }
        matches!(self.table, Table::Ready(_))
    }

    /// Whether the unmount barrier has released all clients, or is being raised.
    pub(super) fn releases_all(&self) -> bool {
        self.released_all || self.publisher.is_raising_barrier()
    }

    /// Whether the listener may be opened. The table must be repaired first, so that the server
    /// acknowledges no record that one more fault could destroy.
    pub(super) fn may_listen(&self, now: Instant) -> bool {
        let is_repaired = matches!(&self.table, Table::Ready(committer) if committer.is_settled());
        is_repaired && !self.timers.is_running(Timer::Listen, now)
    }

    /// Counts a failure to listen. Returns the address if that was the last attempt.
    pub(super) fn could_not_listen(&mut self, now: Instant) -> Option<SocketAddr> {
        self.listen_tries += 1;
        self.timers.set(Timer::Listen, now + LISTEN_RETRY_WAIT);
        (self.listen_tries == LISTEN_TRIES_MAX).then_some(self.publisher.addr)
    }

    /// Whether a disk request is in flight, or a failed write may still land.
    pub(super) fn is_outstanding(&self) -> bool {
        #[cfg(feature = "store")]
        if self.backend.is_outstanding() {
            return true;
        }

        let table = match &self.table {
            Table::Loading(loader) => loader.is_outstanding(),
            Table::Ready(committer) => committer.is_outstanding(),
        };
        table || self.publisher.issued.is_some() || self.timers.is_set(Timer::Quiet)
    }

    /// Queues the record in `slot` for the next group commit.
    pub(super) fn mark_dirty(&mut self, slot: u32, clients: &mut [ClientSlot]) {
        if let Table::Ready(committer) = &mut self.table {
            committer.mark(slot, clients);
        }
    }
}

impl<S: Service> Parts<'_, S> {
    /// Passes a completion to the superblock's writer if it is the publisher's, and otherwise to the table.
    pub(super) fn handle_disk(
        &mut self,
        now: Instant,
        writer: &mut SuperWriter,
        id: IoId,
        outcome: DiskOutcome<'_>,
    ) -> DiskCompletion {
        if self
            .run
            .publisher
            .issued
            .take_if(|issued| *issued == id)
            .is_none()
        {
            return self.handle_table(now, id, outcome);
        }

        match writer.handle_disk(id, outcome) {
            None => DiskCompletion::Fine,
            Some(Ok(())) => {
                self.superblock_updated(now);
                DiskCompletion::Fine
            }
            Some(Err(Refused { copy, error })) => DiskCompletion::WriteFailed(DiskFault {
                first: SUPER_COPIES[copy],
                write: true,
                error,
            }),
        }
    }

    fn superblock_updated(&mut self, now: Instant) {
        // The barrier may have had to wait for this update.
        self.run.farewells.changed = true;
        if self.run.publisher.finish() == Some(Update::Barrier) && self.state == State::Serving {
            self.barrier_raised(now);
        }
    }

    fn handle_table(&mut self, now: Instant, id: IoId, outcome: DiskOutcome<'_>) -> DiskCompletion {
        match &mut self.run.table {
            Table::Loading(loader) => {
                let transfer_blocks = self.config.transfer_blocks;
                match loader.handle_disk(now, id, outcome, transfer_blocks, self.clients) {
                    None => DiskCompletion::NotMine,
                    Some(LoadProgress::More) => DiskCompletion::Fine,
                    Some(LoadProgress::Failed(fault)) => DiskCompletion::ReadFailed(fault),
                    Some(LoadProgress::Done { seq, repair, lost }) => self.loaded(seq, repair, lost),
                }
            }
            Table::Ready(committer) => match committer.handle_disk(id, outcome, self.clients) {
                None => DiskCompletion::NotMine,
                Some(CommitProgress::More) => DiskCompletion::Fine,
                Some(CommitProgress::OneCopyFailed(fault)) => {
                    // The server continues on the other copy, and rewrites the table some time after the
                    // failed write can no longer land.
                    let timers = &mut self.run.timers;
                    let quiet_at = now + self.config.write_time_max;
                    timers.set(Timer::TableQuiet, quiet_at);
                    timers.set_at_latest(Timer::TableRenewal, quiet_at + RENEW_WAIT);
                    self.try_emit(Event::Fault(fault.into()));
                    DiskCompletion::OneCopyFailed
                }
                Some(CommitProgress::Failed(fault)) => DiskCompletion::WriteFailed(fault),
                Some(CommitProgress::Done) => {
                    // A stopping server has no clients left to respond to.
                    if matches!(self.state, State::Starting | State::Serving) {
                        self.committed(now);
                    }
                    DiskCompletion::Fine
                }
            },
        }
    }

    /// Acknowledges the joins and departures in a group commit that has become durable.
    fn committed(&mut self, now: Instant) {
        // `close_abandoned` visits every connection, so skip it if there is none that it could close.
        let greetings_due = self.slots.iter().any(|conn| conn.role == Role::Authenticated);
        for slot in 0..self.clients.len() {
            let client = &mut self.clients[slot];
            // A change that came later waits for the next group.
            if !core::mem::take(&mut client.in_this_group) || client.in_next_group {
                continue;
            }

            match client.state {
                MemberState::Arriving => {
                    client.state = MemberState::Mounted;
                    let conn = client.conn;
                    if conn != NONE {
                        let known = self.slots[conn as usize].known;
                        self.welcome(conn, known);
                    }
                }
                MemberState::Leaving => {
                    let conn = client.conn;
                    if greetings_due && conn != NONE {
                        self.close_abandoned(conn);
                    }
                    self.depart(now, slot as u32);
                }
                // A member's record changes only when it gets a voter slot.
                MemberState::Mounted if client.conn != NONE => {
                    let conn = client.conn;
                    self.welcome(conn, true);
                }
                MemberState::EvictedVoter => self.notify_client_gone(slot as u32),
                MemberState::Free | MemberState::Mounted => {}
            }
        }

        self.run.farewells.changed = true;
    }

    /// Indexes the loaded table, and counts the clients that are expected back.
    fn loaded(&mut self, seq: u64, repair: bool, lost: Option<BlockNo>) -> DiskCompletion {
        if let Some(at) = lost {
            self.run.recovery.records_lost = true;
            self.try_emit(Event::Fault(Fault::TableDamaged(at)));
        }

        let layout = self.run.layout;
        index::build(self.clients);
        // `|` does not short-circuit, so duplicates are deleted even if a repair is already due.
        let repair = repair | self.delete_duplicates();
        self.run.table = Table::Ready(Committer::new(layout, seq, repair));

        // A fenced predecessor's write may still land on the table that was just read.
        if self.run.timers.is_set(Timer::PredecessorQuiet)
            && let Table::Ready(committer) = &mut self.run.table
        {
            committer.overtake_predecessor(self.run.ballot.term, self.clients);
        }

        for (slot, client) in self.clients.iter().enumerate() {
            let slot = slot as u32;
            self.run.recovery.count(client);
            if client.has_voter_slot() {
                // No server admits more voters than fit here. Any further record still counts as a
                // voter's.
                let _ = self.run.voter_slots.push(slot);
            }
        }
        DiskCompletion::Fine
    }

    /// Removes duplicates that a fenced leader's delayed write may have added, and returns whether there
    /// were any. A client would reconnect to only one of its records, and be evicted for the other.
    fn delete_duplicates(&mut self) -> bool {
        let mut any = false;
        for slot in 0..self.clients.len() as u32 {
            let Some(record) = self.clients[slot as usize].record else {
                continue;
            };
            // The index finds one slot per rid. If that is another slot, the rid has two records.
            let Some(other) = index::find(self.clients, record.rid).filter(|&found| found != slot) else {
                continue;
            };

            // Keep the evicted record, because an eviction is permanent.
            let duplicate = if record.evicted { other } else { slot };
            index::remove(self.clients, duplicate);
            self.clients[duplicate as usize].clear();
            self.run
                .layout
                .first_slot(self.clients, Layout::block_of(duplicate))
                .block
                .in_next_group = true;
            any = true;
        }
        any
    }

    /// Starts the timers once the address is published, because only now can clients reconnect.
    pub(super) fn begin_to_serve(&mut self, now: Instant) {
        self.run.recovery.absence_counts_from = now;
        // Rewrite the table once no former leader's write can land, because one may have changed it since
        // it was read.
        let expected = self.run.timers.due_at(Timer::PredecessorQuiet).if_ever();
        let predecessors_quiet_at = expected.unwrap_or(now).max(now + self.config.write_time_max);
        self.run.timers.set(Timer::TableRenewal, predecessors_quiet_at);

        self.update_client_counts(now);
        self.schedule_scan(now);
        self.run.farewells.changed = true;
        self.resume_requests();
    }

    /// The next disk request. Writes need `may_act`, and the superblock has priority over the table.
    pub(super) fn poll_disk(
        &mut self,
        now: Instant,
        may_act: bool,
        writer: &mut SuperWriter,
        id: IoId,
        voter: Option<&VoterConfig>,
        buffer: &mut [u8],
    ) -> Option<DiskRequest> {
        let limit = self.config.write_time_max;
        if self.state == State::Stopping {
            return None;
        }
        // Loading only reads, so it need not wait for the right to act.
        if let Table::Loading(loader) = &mut self.run.table {
            return loader.poll_disk(now, id, limit);
        }
        if !may_act {
            return None;
        }

        if self.run.publisher.is_due(writer) {
            let leader = voter.map(|voter| PackedEntry::from(&voter.entry(self.config, self.run.ballot)));
            self.run.publisher.issued = Some(id);
            return writer.poll_disk(id, limit, self.config.checksum, leader.as_ref(), buffer);
        }

        let Table::Ready(committer) = &mut self.run.table else {
            return None;
        };
        if self.run.timers.expire(Timer::TableQuiet, now) {
            committer.forget_failed_writes(self.clients);
        }
        // This changes only between groups. A group that began earlier may be overwritten by the
        // predecessor.
        if committer.is_idle() && self.run.timers.expire(Timer::PredecessorQuiet, now) {
            committer.predecessor_writes = false;
        }

        let blocks = (buffer.len() / BLOCK_BYTES).min(self.config.transfer_blocks as usize);
        committer.poll_disk(id, limit, self.clients, &mut buffer[..blocks * BLOCK_BYTES])
    }

    /// See `Server::is_drained`.
    pub(super) fn is_drained(&self) -> bool {
        let waiting = |conn: &super::ConnSlot| matches!(conn.role, Role::Client | Role::Departing);
        self.run.released_all && (!self.run.timers.is_set(Timer::Drain) || !self.slots.iter().any(waiting))
    }

    /// The slot of a client.
    pub(super) fn find(&self, rid: Rid) -> Option<u32> {
        index::find(self.clients, rid)
    }
}

#[cfg(feature = "voter")]
impl<M: super::Memory, S: Service> super::Server<M, S> {
    /// Whether the superblock, the client table or the backend has a write to issue.
    pub(crate) fn is_write_due(&mut self, writer: &SuperWriter) -> bool {
        let Some(parts) = self.parts() else { return false };
        #[cfg(feature = "store")]
        if parts
            .run
            .backend
            .active(parts.service)
            .is_some_and(|backend| backend.is_write_due())
        {
            return true;
        }

        parts.run.publisher.is_write_due(writer)
            || matches!(&parts.run.table, Table::Ready(committer) if committer.is_write_due())
    }
}
