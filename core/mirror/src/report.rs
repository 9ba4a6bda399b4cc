//! The mirror's health, as `Mirror::report` returns it.
//!
//! The platform presents it to the operator.

use core::net::SocketAddr;

use ostrakon_core::format::hello::Offer;
use serde::{Deserialize, Serialize};

use crate::rules::Standing;

/// The state of one host's mirror.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Report {
    /// The local replica's state. `None` while it is unusable.
    pub standing: Option<Standing>,
    /// Whether both replicas are in sync.
    pub replicas: Redundancy,
    /// What is wrong with the local replica.
    pub replica: Option<ReplicaTrouble>,
    /// Why the witness could not break a tie, or cannot be used for the election.
    pub witness: Option<WitnessTrouble>,
    /// Why this host does not try to lead.
    pub obstacle: Option<Obstacle>,
    /// Where the other host listens, or listened last.
    pub peer: Option<SocketAddr>,
    /// The number of blocks, on either replica, that this host has repaired as the leader.
    pub healed: u64,
    /// A block that the local store has found corrupt, and that has not been repaired.
    pub corrupt: Option<u64>,
    /// An intact block that differs between in-sync replicas, where neither version is provably newer.
    pub mismatched: Option<u64>,
    /// Whether the local replica could be promoted if it is out of date, or else the peer's. `None` if
    /// unknown.
    pub fallback: Option<Fallback>,
}

/// Whether a replica could be promoted if the current one were lost during a resync.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Fallback {
    /// It is consistent, perhaps through its undo file.
    Promotable,
    /// It is new, or was left inconsistent by an earlier process.
    Incomplete,
    /// Its undo file has failed, so the resync waits, or overwrites it in place.
    UndoFailed,
}

/// Why this host refuses to replicate with a peer that knows the volume key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// Its messages lack required fields, as those of release 0.9.0 and older do.
    OlderRelease,
    /// It has sent a message that this release does not know.
    UnknownMessage,
    /// It has made this offer in the handshake, which does not agree with this release's.
    Offer(Offer),
}

/// Why a resync makes no progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stall {
    /// The link connects, and then breaks.
    Link,
    /// The peer is connected, but does not complete its work in time.
    Peer,
    /// The leader cannot read its replica.
    OwnDisk,
    /// The resync requires its target's undo file, which fails (C21).
    Undo,
}

/// How many replicas are current.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Redundancy {
    /// Both replicas are in sync.
    #[doc(alias = "in sync")]
    Two,
    /// A resync is in progress, and this many percent complete.
    Resyncing(u8),
    /// Degraded: at most one replica is up to date, as far as this host knows.
    One(Degraded),
}

/// Why there is no second replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Degraded {
    /// The peer is unreachable or shutting down.
    Peer,
    /// The peer runs an incompatible release.
    Refused(Refusal),
    /// The peer's replica is unusable, slow or too small.
    PeerReplica,
    /// The local replica is unusable, slow or too small.
    OwnReplica,
    /// Split brain: neither replica covers the other (C14).
    Split,
    /// No replica is current: both are out of date.
    Current,
    /// The hosts are connected, but no leader has started a resync yet.
    Resync,
    /// Several resyncs in a row have ended without progress.
    Stalled(Stall),
}

/// What is wrong with a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplicaTrouble {
    /// It is not open, or has failed.
    Fails,
    /// Its labels are unusable for this host, or were changed by someone else.
    Foreign,
    /// Its requests take more than a second.
    Slow,
    /// Its file was deleted or replaced.
    Vanished,
    /// It has writes that a promotion gave up, and their export fails (C21).
    Unsaved,
    /// Its log has lost acknowledged writes, so it is out of date (C10).
    LostWrites,
}

/// What is wrong with a witness.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WitnessTrouble {
    /// It is not open, or fails.
    Fails,
    /// It does not belong to this mirror, or is corrupt.
    Invalid,
    /// It does not show the writes of the other host.
    NotShared,
    /// It is too slow for the election.
    Slow,
    /// The replica header does not record this witness: the replicas were paired with another one, or
    /// before this host had verified it.
    Unnamed,
}

/// Why a host does not try to lead.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// The local replica is unusable, or is slow while the peer's is in sync and fast.
    Copy,
    /// The local replica is out of date.
    Behind,
    /// Neither the witness nor the peer can confirm that the local replica is up to date.
    Unconfirmed,
    /// Only the peer can confirm that, because the replica header names no witness (C8).
    NeedsPeer,
    /// The peer has claimed this epoch on the witness, and is not available to consent.
    Outclaimed,
    /// This host has just lost its network, so it lets the peer take over first.
    CutOff,
    /// Split brain was detected, and the operator must choose a replica.
    Split,
}
