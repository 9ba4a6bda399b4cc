//! What a mirror tells the operator.

use std::net::SocketAddr;

use crate::rules::Standing;

/// The state of one host's mirror.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Report {
    /// `None` while the copy cannot be used.
    pub standing: Option<Standing>,
    /// Whether the store has two copies now.
    pub copies: Copies,
    /// What is wrong with the own copy.
    pub copy: Option<CopyTrouble>,
    /// Why this host could not go on without its peer, or could not elect through the witness.
    pub witness: Option<WitnessTrouble>,
    /// Why this host does not try to lead.
    pub obstacle: Option<Obstacle>,
    /// Where the other host listens, or listened last.
    pub peer: Option<SocketAddr>,
    /// Damaged blocks of either copy that this host has replaced, as the leader.
    pub healed: u64,
    /// A block that the store of this host has found damaged, and that has not healed.
    pub damaged: Option<u64>,
}

/// How many copies are current.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Copies {
    /// Both.
    Two,
    /// A sweep has compared so many hundredths of the store.
    Sweeping(u8),
    /// One at most, as far as this host can tell.
    One(Lack),
}

/// Why there is no second copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lack {
    /// The other host is not heard.
    Peer,
    /// Its copy cannot be used, or is slow.
    PeerCopy,
    /// The own copy cannot be used, or is slow.
    OwnCopy,
    /// Each copy says that it is alone, so one was cloned.
    Split,
    /// Both copies are behind.
    Current,
    /// Both hosts are there, and no leader has begun a sweep yet.
    Sweep,
}

/// What is wrong with a copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CopyTrouble {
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
    /// It is no witness of this mirror, or is damaged.
    Invalid,
    /// It does not show the writes of the other host.
    NotShared,
    /// It is too slow for the election.
    Slow,
    /// The copies were paired with another witness, or before this host had tried this one.
    Unnamed,
}

/// Why a host does not try to lead.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// Its copy cannot be used, or is slow while the other one is not.
    Copy,
    /// Its copy does not count.
    Behind,
    /// Neither the witness nor the peer can say that its copy is current.
    Unconfirmed,
    /// The other seat has claimed this epoch, and is not heard.
    Outclaimed,
    /// It has just lost its network, so the other host goes first.
    CutOff,
}
