//! The state machine in a process: a real node, an elector, or a node under the 2019 rules, behind one
//! interface.

use ostrakon_core::format::wire::{Command, RequestId};
use ostrakon_core::server::{ClientSlot, ConnSlot, unauthenticated_for};
use ostrakon_core::{
    Ballot, ConnId, DiskOutcome, Elector, ElectorPlatform, FenceOutcome, Instant, IoId, Memory, Mount,
    Platform,
};

use super::of2019;
use super::service::{Act, Adder};
use super::store::Ends;

/// The rules that a run follows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Rules {
    /// Our rules.
    #[default]
    Ours,
    /// Our rules, on a volume with a store. The options of such a run say `Ours`, and have a store.
    WithStore,
    /// The same without a fence.
    WithSeats,
    /// Our rules, with a durable application. The options of such a run say `Ours`.
    Durable,
    /// The same, with fenced clients that write to a data disk under the application's locks.
    DirectWriters,
    /// Our rules, for hosts without a network.
    Electors,
    /// Our rules, with a half-dead host. The options of such a run say `Ours` or `Electors`.
    HalfDead,
    /// Our rules, in a storm of failed takeovers. The options of such a run say `Ours` or `Electors`.
    Storm,
    /// The rules of scoutfs's quorum voting of 2019.
    Of2019,
}

/// Memory for the server of a node.
#[derive(Debug)]
pub struct Slots {
    clients: Vec<ClientSlot>,
    conns: Vec<ConnSlot>,
}

impl Slots {
    /// Room for this many clients.
    pub fn new(clients: usize) -> Self {
        Self {
            clients: (0..clients).map(|_| ClientSlot::default()).collect(),
            conns: (0..clients + unauthenticated_for(clients))
                .map(|_| ConnSlot::default())
                .collect(),
        }
    }
}

impl Memory for Slots {
    fn slots(&mut self) -> (&mut [ClientSlot], &mut [ConnSlot]) {
        (&mut self.clients, &mut self.conns)
    }
}

/// A node.
#[allow(clippy::large_enum_variant, reason = "nearly all of them are the large one")]
pub enum Machine {
    /// The real node.
    Ours(Mount<Slots, Adder>),
    /// The election alone.
    Elector(Elector),
    /// A node under the 2019 rules.
    Of2019(of2019::Mount),
}

impl Machine {
    /// The ballot with which this node may act as leader.
    pub fn right(&self, now: Instant) -> Option<Ballot> {
        match self {
            Self::Ours(mount) => mount.acting_ballot(now),
            Self::Elector(elector) => elector.acting_ballot(now),
            Self::Of2019(mount) => mount.serves(),
        }
    }

    pub(crate) fn handle_disk(&mut self, now: Instant, id: IoId, outcome: DiskOutcome<'_>) {
        match self {
            Self::Ours(mount) => mount.handle_disk(now, id, outcome),
            Self::Elector(elector) => elector.handle_disk(now, id, outcome),
            Self::Of2019(mount) => mount.handle_disk(now, id, outcome),
        }
    }

    pub(crate) fn handle_fence(&mut self, now: Instant, victim: Ballot, outcome: FenceOutcome) {
        match self {
            Self::Ours(mount) => mount.handle_fence(now, victim, outcome),
            Self::Elector(elector) => elector.handle_fence(now, victim, outcome),
            Self::Of2019(mount) => mount.handle_fence(now, outcome),
        }
    }

    pub(crate) fn may_accept(&mut self, now: Instant) -> bool {
        match self {
            Self::Ours(mount) => mount.may_accept(now),
            Self::Elector(_) => false,
            Self::Of2019(_) => true,
        }
    }

    pub(crate) fn handle_accept(&mut self, now: Instant) -> Option<ConnId> {
        match self {
            Self::Ours(mount) => mount.handle_accept(now),
            Self::Elector(_) => None,
            Self::Of2019(mount) => Some(mount.network().handle_accept(now)),
        }
    }

    pub(crate) fn handle_connected(&mut self, now: Instant, id: ConnId) {
        match self {
            Self::Ours(mount) => mount.handle_connected(now, id),
            Self::Elector(_) => {}
            Self::Of2019(mount) => mount.network().handle_connected(now),
        }
    }

    pub(crate) fn handle_closed(&mut self, now: Instant, id: ConnId) {
        match self {
            Self::Ours(mount) => mount.handle_closed(now, id),
            Self::Elector(_) => {}
            Self::Of2019(mount) => mount.network().handle_closed(id),
        }
    }

    pub(crate) fn handle_bytes(&mut self, now: Instant, id: ConnId, bytes: &mut [u8]) -> usize {
        match self {
            Self::Ours(mount) => mount.handle_bytes(now, id, bytes),
            Self::Elector(_) => 0,
            Self::Of2019(mount) => mount.network().handle_bytes(now, id, bytes),
        }
    }

    /// One turn of the shipped loop.
    pub(crate) fn turn(&mut self, platform: &mut (impl Platform + ElectorPlatform)) {
        match self {
            Self::Ours(mount) => _ = mount.turn(platform),
            Self::Elector(elector) => _ = elector.turn(platform),
            Self::Of2019(mount) => mount.turn(platform),
        }
    }

    pub(crate) fn next_deadline(&mut self) -> Option<Instant> {
        match self {
            Self::Ours(mount) => mount.next_deadline(),
            Self::Elector(elector) => elector.next_deadline(),
            Self::Of2019(mount) => mount.next_deadline(),
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        match self {
            Self::Ours(mount) => mount.has_ended(),
            Self::Elector(elector) => elector.has_ended(),
            Self::Of2019(mount) => mount.has_ended(),
        }
    }

    pub(crate) fn unmount(&mut self, now: Instant) {
        match self {
            Self::Ours(mount) => mount.unmount(now),
            Self::Elector(elector) => elector.unmount(now),
            Self::Of2019(mount) => mount.unmount(),
        }
    }

    pub(crate) fn force(&mut self) {
        match self {
            Self::Ours(mount) => mount.force(),
            Self::Elector(elector) => elector.force(),
            Self::Of2019(mount) => mount.force(),
        }
    }

    /// Sends a request to the service. The 2019 rules have no service.
    pub(crate) fn submit(&mut self, command: Command, body: &[u8]) -> Option<RequestId> {
        match self {
            Self::Ours(mount) => mount.submit(command, body),
            Self::Elector(_) | Self::Of2019(_) => None,
        }
    }

    pub(crate) fn answer(&self, id: RequestId) -> &[u8] {
        match self {
            Self::Ours(mount) => mount.answer(id),
            Self::Elector(_) | Self::Of2019(_) => &[],
        }
    }

    /// The store and its client, if the volume has a store.
    pub(crate) fn store(&mut self) -> Option<&mut Ends> {
        match self {
            Self::Ours(mount) => mount.service().store.as_deref_mut(),
            Self::Elector(_) | Self::Of2019(_) => None,
        }
    }

    /// Actions of the node as leader since the last call.
    pub(crate) fn take_acts(&mut self) -> Vec<Act> {
        match self {
            Self::Ours(mount) => std::mem::take(&mut mount.service().acts),
            Self::Elector(_) | Self::Of2019(_) => Vec::new(),
        }
    }
}
