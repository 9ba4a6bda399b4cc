//! What a mirror tells the operator.

use core::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::rules::Standing;

/// The state of one host's mirror.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Report {
    /// `None` while the replica cannot be used.
    pub standing: Option<Standing>,
    /// Whether the store has two replicas now.
    pub replicas: Redundancy,
    /// What is wrong with the own replica.
    pub replica: Option<ReplicaTrouble>,
    /// Why this host could not go on without its peer, or could not elect through the witness.
    pub witness: Option<WitnessTrouble>,
    /// Why this host does not try to lead.
    pub obstacle: Option<Obstacle>,
    /// Where the other host listens, or listened last.
    pub peer: Option<SocketAddr>,
    /// Damaged blocks of either replica that this host has replaced, as the leader.
    pub healed: u64,
    /// A block that the store of this host has found corrupt, and that has not healed.
    pub corrupt: Option<u64>,
    /// An intact block that differs between in-sync replicas, with nothing to say which is right.
    pub mismatched: Option<u64>,
    /// The state of the replica that is out of date, or else of the peer's. `None` if unknown.
    pub fallback: Option<Fallback>,
}

/// Whether a replica could be promoted if the current one were lost during a resync.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Fallback {
    /// It is consistent, perhaps through its undo file.
    Promotable,
    /// It is new, or was left inconsistent by an earlier process.
    Incomplete,
    /// Its undo file has failed, so the resync overwrites it in place.
    UndoFailed,
    /// Its host runs release 0.5.0, which keeps no undo file.
    OldRelease,
}

/// Why a resync makes no progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stall {
    /// The link connects, and then breaks.
    Link,
    /// The peer is heard, but does not complete its work in time.
    Peer,
    /// The leader cannot read its replica.
    OwnDisk,
}

/// How many replicas are current.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Redundancy {
    /// Both.
    Two,
    /// A resync has compared this percentage of what it must.
    Resyncing(u8),
    /// One at most, as far as this host can tell.
    One(Degraded),
}

/// Why there is no second replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Degraded {
    /// The other host is not heard.
    Peer,
    /// Its replica cannot be used, or is slow.
    PeerReplica,
    /// The own replica cannot be used, or is slow.
    OwnReplica,
    /// Split brain: both replicas have been standalone (C14).
    Split,
    /// Both replicas are behind.
    Current,
    /// Both hosts are there, and no leader has begun a resync yet.
    Resync,
    /// Several resyncs in a row have ended without progress.
    Stalled(Stall),
}

/// What is wrong with a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplicaTrouble {
    /// It is not open, or has failed.
    Fails,
    /// Its labels are not those that this host has written, or can use.
    Foreign,
    /// Its requests take more than a second.
    Slow,
    /// Its path names another file now, or none.
    Vanished,
}

/// What is wrong with a witness.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WitnessTrouble {
    /// It is not open, or fails.
    Fails,
    /// It is no witness of this mirror, or is corrupt.
    Invalid,
    /// It does not show the writes of the other host.
    NotShared,
    /// It is too slow for the election.
    Slow,
    /// The replicas were paired with another witness, or before this host had tried this one.
    Unnamed,
}

/// Why a host does not try to lead.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// Its replica cannot be used, or is slow while the other one is not.
    Copy,
    /// Its replica does not count.
    Behind,
    /// Neither the witness nor the peer can say that its replica is current.
    Unconfirmed,
    /// The other seat has claimed this epoch, and is not heard.
    Outclaimed,
    /// It has just lost its network, so the other host goes first.
    CutOff,
    /// Split brain was detected, and the operator must choose a replica.
    Split,
}
