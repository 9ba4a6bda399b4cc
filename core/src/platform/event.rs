//! The events and faults that a `Mount` or an `Elector` reports to its platform. To start and stop a
//! service, follow [`Leadership`](crate::Leadership) instead.
//!
//! The `safety` module defines *ballot*, *seal* and *silence*, and describes the numbered rules.

use core::net::SocketAddr;

use crate::bounds::PEERS_MAX;
use crate::format::hello::Offer;
use crate::format::ids::{Ballot, BlockNo, Rid};
use crate::format::wire::{RequestId, Status};
use crate::platform::disk::DiskError;
use crate::platform::time::Instant;
use crate::superblock::SuperError;

/// Something that a node reports to its platform.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Event {
    /// The superblock was read; the node knows its volume.
    Started,
    /// A server has admitted this node, whose client table record is now durable.
    Connected {
        /// The server's ballot.
        server: Ballot,
        /// Where it was reached; `None` for this node's own server.
        addr: Option<SocketAddr>,
    },
    /// The connection to the server is gone.
    Disconnected {
        /// The server's ballot.
        server: Ballot,
    },
    /// The server has enough voters already: this node stays a plain client.
    PlainClient,
    /// A voter slot has become free, and this node was promoted from plain client to voter.
    VoterAfterAll,
    /// Pre-vote: this node reaches no server, and asks whether a quorum would vote for it.
    #[doc(alias = "prevote")]
    Asking {
        /// Voters that would vote for this node, including itself.
        votes: u16,
        /// Votes that elect a leader.
        needed: u16,
    },
    /// This node won the votes.
    Elected(Ballot),
    /// This node's ballot is sealed: every later candidate will see it, unless the volume has seats.
    Sealed(Ballot),
    /// This node gave its ballot up before it served.
    GaveUp {
        /// The ballot.
        ballot: Ballot,
        /// Why.
        why: GaveUp,
    },
    /// A predecessor is being fenced. A board that knows its peer also fences that before it becomes a
    /// volume's first leader.
    Fencing {
        /// The predecessor. For that first fence, this node's own ballot.
        victim: Ballot,
        /// 1 for the first attempt.
        attempt: u32,
    },
    /// A predecessor is known to issue no more writes.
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
        /// Attempts so far.
        attempt: u32,
    },
    /// The server listens and its address is published.
    Serving {
        /// The server's ballot.
        ballot: Ballot,
        /// The server's address.
        addr: SocketAddr,
    },
    /// Every client of the previous leader has reconnected or was evicted.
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
        /// The superblock records the stop, so no fence is needed.
        clean: bool,
    },
    /// A client did not reconnect in time.
    ClientEvicted(Rid),
    /// The server has evicted this node, which now shuts down. A new mount needs a new rid.
    Evicted,
    /// This node begins to leave.
    Unmounting,
    /// Leaving needs a server, and there are not enough voters to elect one.
    WaitingForQuorum {
        /// Voters seen, including this one.
        votes: u16,
        /// Votes that elect a leader.
        needed: u16,
    },
    /// This node has ended.
    Unmounted(Unmounted),
    /// The response to a request has arrived.
    #[doc(alias = "response received")]
    Answered {
        /// The request.
        id: RequestId,
        /// How it ended.
        status: Status,
        /// The stored length of the response body. Fetch it with `Mount::answer`.
        length: usize,
    },
    /// A fault that may need an operator.
    Fault(Fault),
    /// The disk works again, after [`Fault::DiskTrouble`].
    DiskReturned,
    /// This voter has now seen a write of the leader, after [`Fault::DiskNotShared`].
    DiskShared,
    /// This leader resigns, because it is unreachable or cannot serve the store, and a standby is ready.
    HandingOver,
    /// This leader's standby count. Emitted soon after it begins to lead, and then at each change.
    ///
    /// The first one comes about 10 s after a takeover. When a standby unmounts, the leader emits the next one
    /// before that standby has ended. An elector needs about 0.6 s to tell its leader.
    Spares(Spares),
    /// The firmware kit is about to fence through a board that does not implement `Board::check_fence`.
    PeerWasAlive {
        /// The latest time at which the peer is known to have run.
        at: Instant,
    },
}

/// A problem with a voter's disk, in increasing order of severity.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[non_exhaustive]
pub enum DiskTrouble {
    /// Reads of one block take more than a second.
    Slow,
    /// Reads time out.
    Hangs,
    /// Reads fail, or find no superblock. Also any failure that a leading board outlasts.
    Fails,
}

/// A leader's standbys: the other voters that report to it, by what they could do if it died.
#[doc(alias = "standbys")]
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

/// How a node ended.
#[doc(alias("exit reason", "shutdown"))]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Unmounted {
    /// A clean unmount: the server acknowledged the leave request, or an elector has left.
    Farewell,
    /// A clean unmount together with the last voters, through the superblock's unmount barrier.
    Barrier,
    /// No server ever admitted the node, so it had no record to delete. Or the volume is of the
    /// wrong kind, as a [`Fault`] has said.
    NeverMounted,
    /// The node waited for longer than
    /// [`Config::unmount_time_max`](crate::platform::config::Config::unmount_time_max), and left
    /// its record or its ballot behind. The next server evicts its record. The next leader silences
    /// its ballot, perhaps with a fence.
    LeftRecord,
    /// The platform told the node to end at once.
    Forced,
    /// The server evicted the node.
    Evicted,
    /// The node led, and could neither stop cleanly nor declare its ballot void. The next leader fences
    /// it, or waits out its lease. Remount with a fresh rid.
    ///
    /// This also follows [`Fault::ClockWentBack`] and [`Fault::RidInUse`]. Writes may then still be
    /// outstanding.
    Superseded,
    /// The node led, and something of its leadership is left on this host, or its platform did not
    /// answer. The next leader has this host fenced, or waits until its lease has expired.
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
    /// The node is unmounting.
    Unmounting,
    /// The write that names this ballot as server failed, and never reached the superblock.
    ServerFailed,
}

/// Why a predecessor is known to issue no more writes, which a winner must ensure before it serves (R7).
#[doc(alias = "quiesced")]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Silenced {
    /// The predecessor's own block says that it gave the ballot up.
    Void,
    /// The superblock says so: the predecessor stopped cleanly, or another leader has replaced it.
    Stopped,
    /// The platform confirmed its fence.
    Fenced,
    /// The log says that an earlier candidate has fenced the predecessor.
    FencedBefore,
    /// The lease that the predecessor promised has expired.
    LeaseRanOut,
}

/// A problem that [`Event::Fault`] reports.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Fault {
    /// The superblock cannot be read.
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
    /// A block of the quorum region is corrupt. Voters repair it with their later writes.
    DamagedBlock(BlockNo),
    /// A log entry in this block has an impossibly high term, and is ignored.
    AbsurdTerm(BlockNo),
    /// The election log has more entries than this voter can hold. Nobody is elected until a voter has
    /// fenced the leaders in it, which needs no operator.
    LogFull,
    /// The election log has no space for another leader. Without fences, this happens when about 34
    /// leaders in a row die before they serve, or about 20 electors. `ostrakon clear-log` empties the
    /// log.
    LogAlmostFull,
    /// More voters are active than the volume admits: this one abstains.
    TooManyVoters {
        /// Voters active, at most twice [`VOTERS_MAX`](crate::bounds::VOTERS_MAX).
        active: u16,
    },
    /// Both copies of a client table block are invalid. The server rewrites the block, and readmits its
    /// clients if they reconnect in time.
    TableDamaged(BlockNo),
    /// The volume is formatted for more clients than this server has memory for.
    TableTooLarge {
        /// The volume's capacity, in clients.
        volume: u32,
        /// Clients this server has memory for.
        memory: u32,
    },
    /// The server cannot listen at its address.
    CannotListen(SocketAddr),
    /// The server refused the join request.
    Refused(Status),
    /// The server knows the volume's key, but its versions or features do not match this node's.
    ServerSpeaks(Offer),
    /// A peer knows the volume's key, but its versions or features do not match this server's.
    PeerSpeaks(Offer),
    /// A peer that knows the volume's key claimed to be this client, and could not prove it; it was
    /// refused.
    Impostor(Rid),
    /// Authentication failed: the peer at the server's address has not proved that it knows the volume's key.
    Unproven(SocketAddr),
    /// The leader's lease has expired, so the server withholds its responses.
    LeaseRanOut,
    /// The volume was formatted for no clients, so only electors can use it. This node ends.
    VolumeForElectors,
    /// The volume was formatted for clients, so only a `Mount` can use it. This elector ends.
    VolumeForMounts,
    /// The platform's clock has gone back, perhaps because a 32-bit counter has wrapped. The `Mount`
    /// or elector steps down and ends. Extend the counter to 64 bits.
    ClockWentBack,
    /// The device, the leader or the store knows this rid from another host or an earlier start. The `Mount`
    /// or elector steps down and ends. Draw a new random rid for each start.
    RidInUse,
    /// The device does not give this node's seat to this host. So this node cannot serve.
    #[cfg(feature = "store")]
    SeatTaken,
    /// This voter's disk has failed more than once. This comes again if the trouble gets worse, and
    /// [`Event::DiskReturned`] ends it. A board that keeps working without its disk reports this at once.
    ///
    /// An idle voter probes its disk by reading two blocks every 5 s. A standby store node in firmware also reads
    /// the quorum region every 20 s, and reports this if it could not complete an election there.
    DiskTrouble(DiskTrouble),
    /// This voter's disk lacks the server's writes, so it is a clone rather than the shared device. The
    /// voter does not lead until [`Event::DiskShared`].
    DiskNotShared {
        /// The server's ballot.
        server: Ballot,
    },
    /// The store has this format, which this build cannot lead: format 1 needs `ostrakon upgrade`, and
    /// format 4 the feature `store-large`. The store stays off, and the node hands over to any voter that is ready.
    #[cfg(feature = "store")]
    StoreFormat(u32),
    /// The shared memory chip is readable but refuses writes: it is write-protected, or worn out. No failover
    /// is possible meanwhile. The firmware kit reports this at most once a minute.
    WriteProtected,
    /// Another shared memory chip was swapped in, or a fence has left this leader running. The firmware kit
    /// reports this, and ends the run.
    DiskSwapped,
    /// The leader has found one redundant part of a shared memory chip damaged, and has repaired it. Nothing
    /// was lost. A reset during a write causes this too, but frequent repairs mean a noisy bus.
    Repaired(ChipPart),
    /// The status register of an SPI chip protects a part of the shared memory area against writes. The
    /// firmware kit reports this when it first finds these bits.
    BlockProtection {
        /// The register's bits WPEN (0x80), BP1 (0x08) and BP0 (0x04).
        status: u8,
    },
    /// The configuration has a lease, but the platform does not declare a watchdog, so a hung leader would
    /// outlive its lease. The node ends. Arm a watchdog in `guard` and return `true` from `supports_lease`,
    /// or use a fence.
    LeaseWithoutWatchdog,
}

/// A redundant structure of a shared memory chip.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum ChipPart {
    /// A copy of the settings, or its header.
    Settings,
    /// One of the two labels.
    Label,
    /// A copy of the superblock.
    Superblock,
    /// A block of the quorum region.
    VoteBlock,
}

const _: () = assert!(PEERS_MAX <= u16::MAX as usize);
