//! The server's per-client and per-connection state, in slots that the platform supplies: perhaps eight
//! in firmware, and tens of thousands on Linux.
//!
//! Client slots mirror the on-disk client table, whose blocks have two copies and are committed in
//! *groups*. A *greeting* is a client's request to join, a *welcome* its acceptance, and a *farewell* its
//! request to leave. A *rid* is a node's random id. Only a limited number of clients get a *voter slot*.

use crate::bounds::{UNAUTHENTICATED_LIMIT, UNAUTHENTICATED_MAX};
use crate::format::ClientRecord;
use crate::format::wire::{Readiness, RequestId, Status};
use crate::platform::time::Instant;
use crate::session::Window;
use crate::session::handshake::Responder;

/// No slot.
pub(super) const NONE: u32 = u32::MAX;

/// The state of a client's record.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) enum MemberState {
    /// The slot is free.
    #[default]
    Free,
    /// The client has asked to join. Its record is not durable yet.
    Arriving,
    /// The client's record is durable. The client need not be connected.
    Mounted,
    /// The client was evicted, but keeps its voter slot, because it may still write votes.
    EvictedVoter,
    /// The record is deleted, but the deletion is not durable yet.
    Leaving,
}

/// The server's memory for one client. Slot `i` holds record `i` of the client table.
#[derive(Clone, Debug, Default)]
pub struct ClientSlot {
    /// `None` in a free slot. `durable` says whether it belongs on the device.
    pub(super) record: Option<ClientRecord>,
    /// The session's pending requests and cached responses.
    pub(super) window: Window,
    /// The request id of the client's farewell, or 0 before the farewell. A free slot may hold a
    /// departed client's rid here: see `defer_departure`.
    pub(super) farewell: RequestId,
    /// When the client lost its connection. While the table is being read, `load` borrows this field.
    pub(super) disconnected_at: Instant,
    /// The slot of the client's connection, or [`NONE`].
    pub(super) conn: u32,
    pub(super) state: MemberState,
    pub(super) contact: Contact,
    /// The service has not been notified that the client is gone.
    pub(super) in_service: bool,
    /// The client's change is in the group that is being written.
    pub(super) in_this_group: bool,
    /// The client's change waits for the next group.
    pub(super) in_next_group: bool,
    /// The state of the table block that begins with this slot. Unused in the other slots.
    pub(super) block: BlockMarks,
    /// The links of the hash table in `index`.
    pub(super) links: Links,
}

/// What this server has heard from a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Contact {
    /// At most its greeting.
    #[default]
    Silent,
    /// The client was mounted at the previous server, and has not returned yet.
    Expected,
    /// It has sent a message that needs a welcome.
    Spoken,
}

/// The links of the index of clients by rid.
#[derive(Clone, Copy, Debug)]
pub(super) struct Links {
    /// The first client whose rid hashes to this slot, or [`NONE`]. This link belongs to the slot,
    /// not to the client in it.
    pub(super) bucket: u32,
    /// The next client in the same bucket, or [`NONE`].
    pub(super) next: u32,
}

impl Default for Links {
    fn default() -> Self {
        Self {
            bucket: NONE,
            next: NONE,
        }
    }
}

/// What happens to the other copy of a table block, after a write to one copy has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OtherCopy {
    /// It is written as usual.
    Written,
    /// It is not written, because the block has no change.
    Skipped,
}

/// The commit state of one block of the client table.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BlockMarks {
    /// The block is in the group that is being written.
    pub(super) in_this_group: bool,
    /// The block waits for the next group.
    pub(super) in_next_group: bool,
    /// The second copy is written first, because the first copy is the newer one.
    pub(super) second_first: bool,
    /// Set if this group's write to one copy has failed.
    pub(super) after_failure: Option<OtherCopy>,
    /// A write to one copy failed while a former leader's write could still land on the other. The block
    /// stays dirty until it is rewritten after that window.
    pub(super) in_doubt: bool,
    /// Copies on which a write that failed may still land.
    pub(super) may_land_late: [bool; 2],
}

impl ClientSlot {
    /// Whether the client is a member, or is being admitted.
    pub(super) const fn is_mounted(&self) -> bool {
        matches!(self.state, MemberState::Arriving | MemberState::Mounted)
    }

    /// The record that belongs on the device.
    pub(super) fn durable(&self) -> Option<ClientRecord> {
        match self.state {
            MemberState::Free | MemberState::Leaving => None,
            MemberState::Arriving | MemberState::Mounted | MemberState::EvictedVoter => self.record,
        }
    }

    /// Resets the slot to this record. The block marks and the index links stay.
    pub(super) fn fill(&mut self, record: Option<ClientRecord>, state: MemberState) {
        *self = Self {
            record,
            state,
            in_service: matches!(state, MemberState::Arriving | MemberState::Mounted),
            conn: NONE,
            block: self.block,
            links: self.links,
            ..Self::default()
        };
    }

    /// Forgets the client.
    pub(super) fn clear(&mut self) {
        self.fill(None, MemberState::Free);
    }

    /// Whether the client takes part in an election when it loses this server. A voter that was denied a
    /// voter slot does so too, after a delay.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(super) fn is_voter(&self) -> bool {
        self.record
            .is_some_and(|record| record.voter || record.addr.is_some())
    }

    /// Whether the client is connected and waits for a voter slot. Only voters have an address.
    pub(super) fn awaits_voter_slot(&self) -> bool {
        let plain = self
            .record
            .is_some_and(|record| !record.voter && record.addr.is_some());
        plain && self.state == MemberState::Mounted && self.conn != NONE && self.farewell == RequestId(0)
    }

    /// Whether the welcome may grant voter status. The voter slot must be durable first, or else the next
    /// leader could give it to another voter after a power failure.
    pub(super) fn may_vote(&self) -> bool {
        // A pending change of a mounted client's record is the grant of its voter slot. An arriving
        // client gets no welcome before its record is durable.
        let changing = self.in_this_group || self.in_next_group;
        self.has_voter_slot() && !(changing && self.state == MemberState::Mounted)
    }

    /// Whether the client has a voter slot, which need not be durable yet.
    pub(super) fn has_voter_slot(&self) -> bool {
        self.record.is_some_and(|record| record.voter)
    }
}

/// The lifecycle state of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) enum Role {
    /// The slot is free.
    #[default]
    Free,
    /// The peer has not proved that it knows the volume's key.
    Unauthenticated,
    /// The peer knows the key. It has not greeted yet, or was refused.
    Authenticated,
    /// The connection belongs to a client.
    Client,
    /// The client has no record any more, and may fetch the response to its farewell.
    Departing,
    /// The connection waits to be closed.
    Closing,
}

/// The queue that a connection is in.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) enum Queue {
    #[default]
    None,
    Free,
    /// An admitted client's connection that has a message to send.
    Established,
    /// The connection is new, and has a message to send.
    Ready,
    /// The connection waits for the CPU-intensive key exchange.
    KeyExchange,
    Closing,
}

/// The messages to send on a connection. Each kind is a flag, so a peer cannot exhaust memory.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Due {
    /// The handshake's first message.
    pub(super) challenge: bool,
    /// The handshake's reply, which needs the key exchange.
    pub(super) reply: bool,
    /// The negative response to a greeting.
    pub(super) refusal: bool,
    pub(super) welcome: bool,
    /// The acknowledgement of a farewell.
    pub(super) farewell: bool,
    /// The client's window may have a response to send, or a request to execute.
    pub(super) responses: bool,
    pub(super) ping: bool,
    /// The response to the peer's ping.
    pub(super) pong: bool,
    /// The notice that this leader stops.
    pub(super) resigning: bool,
    /// The refusal of a stream frame that no backend can serve.
    #[cfg(feature = "store")]
    pub(super) no_backend: bool,
}

/// The server's memory for one connection.
#[derive(Clone, Debug, Default)]
pub struct ConnSlot {
    /// When the peer's last message arrived. For an unauthenticated connection, when it was opened.
    pub(super) last_seen: Instant,
    /// The request id of the farewell to acknowledge.
    pub(super) farewell: RequestId,
    /// The slot of the connection's client, or [`NONE`].
    pub(super) client: u32,
    /// The neighbours of this connection in `queue`.
    pub(super) queue_previous: u32,
    /// See `queue_previous`.
    pub(super) queue_next: u32,
    /// The neighbours in the list of unauthenticated connections, which is sorted by age.
    pub(super) age_older: u32,
    /// See `age_older`.
    pub(super) age_younger: u32,
    pub(super) role: Role,
    pub(super) queue: Queue,
    pub(super) due: Due,
    /// The status of a refusal.
    pub(super) refusal: Option<Status>,
    /// Whether the welcome says that the client was known.
    pub(super) known: bool,
    /// Whether the platform has fetched the frame to send on this connection if the process dies.
    pub(super) has_proof: bool,
    /// The state that the client reported in its last ping.
    pub(super) readiness: Readiness,
    /// This server has promised the first fence to the connection's voter.
    pub(super) has_promise: bool,
    /// The ping interval that the client was given, or 0 before the welcome.
    pub(super) ping_ms: u16,
    /// Encrypts and decrypts the messages of this connection.
    pub(super) crypto: Responder,
}

const _: () = assert!(
    size_of::<ClientSlot>() + size_of::<ConnSlot>() <= 512,
    "the memory of one client stays within half a kilobyte"
);

/// The memory of a server. The server does not start on a volume that was formatted for more
/// clients than there are slots.
pub trait Memory {
    /// The slots for clients and for connections. Their lengths must stay the same, and only the
    /// server may change their contents. The last connection slot is for the leader's own client.
    ///
    /// The first call comes when this node first leads, so the platform may allocate then.
    fn slots(&mut self) -> (&mut [ClientSlot], &mut [ConnSlot]);

    /// Whether the slots are empty only because an allocation has failed, which a later call of
    /// [`slots`](Self::slots) retries. The voter then campaigns again after a pause.
    fn is_allocation_pending(&self) -> bool {
        false
    }
}

/// The recommended number of slots for unauthenticated connections, if memory is plentiful. After a
/// failover all clients connect at once, and each occupies such a slot for one round trip.
pub const fn unauthenticated_for(clients: usize) -> usize {
    match clients / 8 {
        few if few < UNAUTHENTICATED_MAX => UNAUTHENTICATED_MAX,
        many if many > UNAUTHENTICATED_LIMIT => UNAUTHENTICATED_LIMIT,
        some => some,
    }
}

/// Server memory whose size is fixed at compile time.
///
/// `CONNS` should be `CLIENTS` plus [`crate::bounds::UNAUTHENTICATED_MAX`]. Choose more if many clients
/// connect at once. Fewer saves memory, but such clients are then admitted one after another. The last
/// slot is for the leader's own client.
#[derive(Clone, Debug, Default)]
pub struct FixedMemory<const CLIENTS: usize, const CONNS: usize> {
    // The lists are filled at their first use. Arrays would be built on the stack, and then moved.
    clients: heapless::Vec<ClientSlot, CLIENTS>,
    conns: heapless::Vec<ConnSlot, CONNS>,
}

impl<const CLIENTS: usize, const CONNS: usize> Memory for FixedMemory<CLIENTS, CONNS> {
    fn slots(&mut self) -> (&mut [ClientSlot], &mut [ConnSlot]) {
        (filled(&mut self.clients), filled(&mut self.conns))
    }
}

fn filled<T: Default, const N: usize>(list: &mut heapless::Vec<T, N>) -> &mut [T] {
    while !list.is_full() {
        let _ = list.push(T::default());
    }
    list
}

/// Memory of a plain client: it never serves.
impl Memory for () {
    fn slots(&mut self) -> (&mut [ClientSlot], &mut [ConnSlot]) {
        (&mut [], &mut [])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::ids::{BootId, Fingerprint, HostId, Rid};

    /// A client with the given wish to vote, with or without a voter slot.
    fn client(wants: bool, voter: bool) -> ClientSlot {
        let mut client = ClientSlot::default();
        let record = ClientRecord {
            rid: Rid::new(7).unwrap(),
            barrier: 0,
            voter,
            evicted: false,
            host: HostId(0),
            boot: BootId::default(),
            addr: wants.then(|| core::net::SocketAddr::from(([10, 0, 0, 7], 7000))),
            fingerprint: Fingerprint::default(),
        };
        client.fill(Some(record), MemberState::Mounted);
        client
    }

    #[test]
    fn voter_joins_elections_even_without_voter_slot() {
        // Wants to vote, has a place => takes part.
        for (wants, voter, elects) in [
            (false, false, false),
            (true, false, true),
            (true, true, true),
            (false, true, true),
        ] {
            assert_eq!(client(wants, voter).is_voter(), elects, "{wants} {voter}");
        }
        assert!(!ClientSlot::default().is_voter());
    }

    #[test]
    fn voter_slot_is_offered_only_to_connected_requester() {
        let here = |wants, voter| ClientSlot {
            conn: 3,
            ..client(wants, voter)
        };
        assert!(here(true, false).awaits_voter_slot());
        assert!(!here(false, false).awaits_voter_slot(), "it never asked");
        assert!(!here(true, true).awaits_voter_slot(), "it has one");
        assert!(!client(true, false).awaits_voter_slot(), "it is away");
        let leaves = ClientSlot {
            farewell: RequestId(9),
            ..here(true, false)
        };
        assert!(!leaves.awaits_voter_slot());
        for standing in [MemberState::Arriving, MemberState::Leaving] {
            let comes_or_goes = ClientSlot {
                state: standing,
                ..here(true, false)
            };
            assert!(!comes_or_goes.awaits_voter_slot(), "{standing:?}");
        }
    }

    #[test]
    fn voter_slot_is_announced_only_when_durable() {
        // Changes in this group, in the next one => may be told.
        for (this, next, told) in [
            (false, false, true),
            (true, false, false),
            (false, true, false),
            (true, true, false),
        ] {
            let given = ClientSlot {
                in_this_group: this,
                in_next_group: next,
                ..client(true, true)
            };
            assert_eq!(given.may_vote(), told, "{this} {next}");
            // An evicted voter keeps its slot, so it may still vote.
            let goes = ClientSlot {
                state: MemberState::EvictedVoter,
                ..given
            };
            assert!(goes.may_vote());
        }
        assert!(!client(true, false).may_vote());
    }
}
