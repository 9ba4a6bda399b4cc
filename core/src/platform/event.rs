//! The events of a mount.

use core::net::SocketAddr;

use crate::bounds::PEERS_MAX;
use crate::format::hello::Offer;
use crate::format::ids::{Ballot, BlockNo, Rid};
use crate::format::wire::{RequestId, Status};
use crate::platform::disk::DiskError;
use crate::superblock::SuperError;

/// Everything that a mount tells its platform. The binary prints these; a simulator checks them.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Event {
    /// The super block was read; the mount knows its volume.
    Started,
    /// A server answered the greeting: the mount is in the table, durably.
    Connected {
        /// The server's ballot.
        server: Ballot,
        /// Where it was reached; `None` for this mount's own server.
        addr: Option<SocketAddr>,
    },
    /// The connection to the server is gone.
    Disconnected {
        /// The server's ballot.
        server: Ballot,
    },
    /// The server has enough voters already: this mount stays a plain client.
    PlainClient,
    /// A voter's place has become free, and this mount has changed from plain client to voter.
    VoterAfterAll,
    /// This mount reaches no server, and asks whether a quorum would vote for it.
    Asking {
        /// Voters that would vote for this mount, including itself.
        votes: u16,
        /// Votes that elect a leader.
        needed: u16,
    },
    /// This mount won the votes.
    Elected(Ballot),
    /// This mount's ballot is sealed: every collect from now on shows it.
    Sealed(Ballot),
    /// This mount gave its ballot up before it served.
    GaveUp {
        /// The ballot.
        ballot: Ballot,
        /// Why.
        why: GaveUp,
    },
    /// A predecessor is being fenced.
    Fencing {
        /// The predecessor.
        victim: Ballot,
        /// 1 for the first try.
        attempt: u32,
    },
    /// A predecessor is silent.
    Silenced {
        /// The predecessor.
        victim: Ballot,
        /// How that is known.
        how: Silenced,
    },
    /// The fence of a predecessor was refused or not confirmed.
    FenceFailed {
        /// The predecessor.
        victim: Ballot,
        /// Tries so far.
        attempt: u32,
    },
    /// The server listens and its address is published.
    Serving {
        /// The server's ballot.
        ballot: Ballot,
        /// The server's address.
        addr: SocketAddr,
    },
    /// Every client known from before has returned or was evicted.
    Recovered {
        /// Clients mounted.
        clients: u32,
    },
    /// A newer leader takes over; this one stops.
    Superseded {
        /// This leader's ballot.
        ballot: Ballot,
        /// The successor's ballot.
        by: Ballot,
    },
    /// The server stopped.
    StoppedServing {
        /// The server's ballot.
        ballot: Ballot,
        /// The super block records the stop, so no fence is needed.
        clean: bool,
    },
    /// A client did not return in time.
    ClientEvicted(Rid),
    /// This mount was evicted by the server, and has ended; a new mount needs a new rid.
    Evicted,
    /// This mount begins to leave.
    Unmounting,
    /// Leaving needs a server, and there are not enough voters to elect one.
    WaitingForQuorum {
        /// Voters seen, including this one.
        votes: u16,
        /// Votes that elect a leader.
        needed: u16,
    },
    /// This mount has ended.
    Unmounted(Unmounted),
    /// A request was answered.
    Answered {
        /// The request.
        id: RequestId,
        /// How it ended.
        status: Status,
        /// Bytes of the answer's body that were kept, to be fetched with `Mount::answer`.
        length: usize,
    },
    /// A fault that may need an operator.
    Fault(Fault),
    /// The disk works again, after [`Fault::DiskTrouble`].
    DiskReturned,
    /// This voter has now seen a write of the leader, after [`Fault::DiskNotShared`].
    DiskShared,
    /// This leader is not reachable or cannot serve the store, and another voter is ready. This leader resigns.
    HandingOver,
    /// The other voters of this leader. This comes soon after it begins to lead, and then with each
    /// change.
    Spares(Spares),
}

/// The trouble of a voter's disk. Later variants are worse.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[non_exhaustive]
pub enum DiskTrouble {
    /// Reads of one block take more than a second.
    Slow,
    /// Reads get no answer in time.
    Hangs,
    /// Reads fail, or find no super block.
    Fails,
}

/// The other voters that a leader hears, by what they could do if it died.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
#[non_exhaustive]
pub struct Spares {
    /// Voters that could lead.
    pub ready: u16,
    /// Voters that could vote, but would not lead.
    pub voting: u16,
    /// Voters of a release before 0.4, which do not say what they could do.
    pub unknown: u16,
    /// Votes that elect a leader.
    pub needed: u16,
}

impl Spares {
    /// Whether these voters are known to be able to elect a successor.
    pub const fn suffice(&self) -> bool {
        self.ready > 0 && self.ready.saturating_add(self.voting) >= self.needed
    }
}

/// How a mount ended.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Unmounted {
    /// The server answered the farewell. Or an elector has left cleanly.
    Farewell,
    /// The unmount barrier in the super block released the mount.
    Barrier,
    /// No server ever admitted the mount, so it had no record to delete. Or the volume is of the
    /// wrong kind, as a [`Fault`] has said.
    NeverMounted,
    /// The mount waited for longer than
    /// [`Config::unmount_time_max`](crate::platform::config::Config::unmount_time_max), and left
    /// its record or its ballot behind. The next server evicts its record. The next leader silences
    /// its ballot, perhaps with a fence.
    LeftRecord,
    /// The platform told the mount to end at once.
    Forced,
    /// The server evicted the mount.
    Evicted,
    /// The mount led, and could neither stop cleanly nor declare its ballot void. The next leader
    /// silences that ballot. Mount anew with a fresh rid.
    ///
    /// This also follows [`Fault::ClockWentBack`] and [`Fault::RidInUse`]. Writes may then still be
    /// outstanding.
    Superseded,
    /// The mount led, and something of its leadership is left on this host, or its platform did not
    /// answer. The next leader has this host fenced, or waits until its lease has run out.
    NotSteppedDown,
}

/// Why a ballot was given up before it served.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum GaveUp {
    /// Not enough votes in time.
    TooFewVotes,
    /// A higher ballot is in the log (rule R5), or another voter is already taking over.
    Higher(Ballot),
    /// `silent_up_to` covers the ballot, or another leader has its term (rules R6 and R8). Or the
    /// log says that the ballot was fenced, or is too long to rule that out (R12).
    Overtaken,
    /// A predecessor could not be silenced.
    FenceRefused(Ballot),
    /// A predecessor promises no lease and this host cannot fence.
    CannotFence(Ballot),
    /// A server was reached.
    ServerReached,
    /// The mount was told to leave.
    Unmounting,
    /// The server could not start.
    ServerFailed,
}

/// How a predecessor was silenced (rule R7).
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Silenced {
    /// The predecessor's own block says that it gave the ballot up.
    Void,
    /// The predecessor stopped cleanly.
    Stopped,
    /// The platform confirmed its fence.
    Fenced,
    /// The log says that an earlier candidate has fenced the predecessor.
    FencedBefore,
    /// The lease that the predecessor promised has run out.
    LeaseRanOut,
}

/// Something that is wrong.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Fault {
    /// The super block cannot be read.
    Super(SuperError),
    /// A disk request failed.
    Disk {
        /// The first block of the request, or of the region that it was for.
        first: BlockNo,
        /// Whether it was a write.
        write: bool,
        /// How it failed.
        error: DiskError,
    },
    /// A block of the quorum region is damaged. Voters repair it with their later writes.
    DamagedBlock(BlockNo),
    /// A log entry in this block has an impossibly high term, and is ignored.
    AbsurdTerm(BlockNo),
    /// The merged log has more entries than this voter has room for. Nobody is elected until a
    /// voter has fenced the leaders in it, which it does without an operator.
    LogFull,
    /// The log has no room for another leader. Without fences, this happens when some 34 leaders
    /// in a row die before they serve. For electors, some 20 are enough. `ostrakon clear-log`
    /// empties the log.
    LogAlmostFull,
    /// More voters are active than the volume admits: this one abstains.
    TooManyVoters {
        /// Voters active, at most [`PEERS_MAX`].
        active: u16,
    },
    /// Both copies of a block of the client table are invalid. The server writes the block anew.
    /// Its clients are admitted again if they return in time.
    TableDamaged(BlockNo),
    /// The volume has room for more clients than this server was given memory for.
    TableTooLarge {
        /// Clients the volume has room for.
        volume: u32,
        /// Clients this server has memory for.
        memory: u32,
    },
    /// The server cannot listen at its address.
    CannotListen(SocketAddr),
    /// The server refused the greeting.
    Refused(Status),
    /// The server knows the volume's key, but its versions or features do not match this mount's.
    ServerSpeaks(Offer),
    /// A peer knows the volume's key, but its versions or features do not match this server's.
    PeerSpeaks(Offer),
    /// A peer that knows the volume's key claimed to be this client, and could not prove it; it was
    /// refused.
    Impostor(Rid),
    /// The peer at the server's address has not shown that it knows the volume's key.
    Unproven(SocketAddr),
    /// The right to act ran out: the server holds its answers back.
    LeaseRanOut,
    /// The volume was formatted for no clients, so only electors can use it. This mount ends.
    VolumeForElectors,
    /// The volume was formatted for clients, so only mounts can use it. This elector ends.
    VolumeForMounts,
    /// The platform's clock has gone back, perhaps because a 32-bit counter has wrapped. The mount
    /// or elector steps down and ends. Extend the counter to 64 bits.
    ClockWentBack,
    /// The device has this rid in a block that another host or an earlier start has written. The
    /// mount or elector steps down and ends. Draw a new random rid for each start.
    RidInUse,
    /// The device does not give this mount's seat to this host. So this mount cannot serve.
    #[cfg(feature = "store")]
    SeatTaken,
    /// This voter's disk has failed more than once. This comes again if the trouble gets worse, and
    /// [`Event::DiskReturned`] ends it.
    DiskTrouble(DiskTrouble),
    /// This voter's disk lacks what the server has written, so it is a copy. The voter does not
    /// lead until [`Event::DiskShared`].
    DiskNotShared {
        /// The server's ballot.
        server: Ballot,
    },
    /// The store has this format, which this build cannot lead: format 4 needs the feature
    /// `store-large`. The store stays off, and the mount hands over to any voter that is ready.
    #[cfg(feature = "store")]
    StoreFormat(u32),
}

const _: () = assert!(PEERS_MAX <= u16::MAX as usize);
