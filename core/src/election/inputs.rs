//! What the `Mount` or `Elector` tells the election. The stages change it in only two places: a pre-vote escalates an
//! eviction, and a new leader forgets the facts of its last server.

use super::outage::Pairing;
use super::{Eagerness, LeaderFacts, Lost};
use crate::bounds::ALARM_INTERVAL;
use crate::platform::detection::PeerSignal;
use crate::platform::time::Instant;

#[derive(Clone, Debug)]
pub(super) struct Inputs {
    pub(super) kind: NodeKind,
    pub(super) membership: Membership,
    pub(super) fitness: Fitness,
    pub(super) leader: LeaderEvidence,
    pub(super) server: OwnServer,
}

/// What is fixed at the start.
#[derive(Clone, Debug)]
pub(super) struct NodeKind {
    /// Leaders have a heartbeat, so none needs a ring to learn of a candidate.
    pub(super) has_heartbeat: bool,
    pub(super) timing: Timing,
}

/// Whether the rules in `board.rs` apply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Timing {
    Host,
    Board,
    /// A board that has seen no leader since it booted.
    BoardAtPowerOn,
}

/// This node's standing in the cluster.
#[derive(Clone, Debug)]
pub(super) struct Membership {
    /// This voter should take part.
    pub(super) wanted: bool,
    /// The node is leaving.
    pub(super) is_leaving: bool,
    /// A server has admitted this voter.
    pub(super) admitted: bool,
    /// This node has a seat, and no earlier write of its host can land: see `mount/seat.rs`.
    pub(super) may_use_seat: bool,
    pub(super) eviction: Eviction,
    pub(super) pairing: Pairing,
}

/// Whether the client table says that this node was evicted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Eviction {
    None,
    /// The node remounts, unless it has yielded recently.
    Noted,
    /// The node could have become a candidate, and remounts at once instead.
    PreventsCandidacy,
}

/// How well this node could lead.
#[derive(Clone, Debug)]
pub(super) struct Fitness {
    /// What the platform asks for. [`Self::eagerness`] gives the effective value.
    pub(super) requested: Eagerness,
    /// The platform says that other hosts cannot reach this one.
    pub(super) is_cut_off: bool,
    /// This voter's disk is a clone of the leader's, not the same device.
    pub(super) disk_is_clone: bool,
    /// This voter would hand over at once, because its backend is missing or unfit.
    pub(super) cannot_serve: bool,
    /// The board knows that its fence would fail. It still leads if that needs no fence.
    pub(super) is_fence_faulty: bool,
}

/// What this node knows about another node's leadership, from outside the quorum region.
#[derive(Clone, Debug)]
pub(super) struct LeaderEvidence {
    /// How this node lost its last server.
    pub(super) lost: Option<Lost>,
    /// The *peer signal*, by which hardware shows that the other board runs, has said "alive" since it last said
    /// "down" or "stopped".
    peer_was_alive: bool,
    /// The end of the last alarm that the signal has raised; zero before the first.
    pub(super) alarm_until: Instant,
    /// The leader does not count as dead before then. It may be in an outage of the disk, or still be booting.
    pub(super) patient_until: Instant,
    /// The leader's death is not confirmed yet, so a candidate goes no further than its seal.
    pub(super) holds_back: bool,
    /// The named leader may have requested a power fence of this host, for one of its clients.
    pub(super) may_be_fenced: bool,
}

/// The server that runs under this node's ballot.
#[derive(Clone, Debug)]
pub(super) struct OwnServer {
    pub(super) facts: LeaderFacts,
    /// The server is off and has no write outstanding, and its platform has stepped down.
    pub(super) is_off: bool,
}

impl Inputs {
    // Inlined to build the value in place.
    #[inline(always)]
    pub(super) fn new() -> Self {
        Self {
            kind: NodeKind {
                has_heartbeat: false,
                timing: Timing::Host,
            },
            membership: Membership {
                wanted: false,
                is_leaving: false,
                admitted: false,
                may_use_seat: false,
                eviction: Eviction::None,
                pairing: Pairing::default(),
            },
            fitness: Fitness {
                requested: Eagerness::Usual,
                is_cut_off: false,
                disk_is_clone: false,
                cannot_serve: false,
                is_fence_faulty: false,
            },
            leader: LeaderEvidence {
                lost: None,
                peer_was_alive: false,
                alarm_until: Instant(0),
                patient_until: Instant(0),
                holds_back: false,
                may_be_fenced: false,
            },
            server: OwnServer {
                facts: LeaderFacts::default(),
                is_off: true,
            },
        }
    }
}

impl NodeKind {
    pub(super) const fn is_board(&self) -> bool {
        !matches!(self.timing, Timing::Host)
    }
}

impl Fitness {
    /// How soon this voter becomes a candidate.
    pub(super) const fn eagerness(&self) -> Eagerness {
        if self.disk_is_clone {
            return Eagerness::Unwilling;
        }
        match self.requested {
            Eagerness::Usual if self.is_cut_off || self.cannot_serve => Eagerness::Reluctant,
            requested => requested,
        }
    }

    /// Whether this voter would become a candidate, is not cut off, and can fence.
    pub(super) fn can_take_over(&self) -> bool {
        self.eagerness() != Eagerness::Unwilling && !self.is_cut_off && !self.is_fence_faulty
    }
}

impl LeaderEvidence {
    /// Takes the peer signal's level, and returns whether it has just changed from alive. So a stuck signal has no
    /// effect.
    pub(super) const fn update_signal(&mut self, signal: PeerSignal) -> bool {
        match signal {
            PeerSignal::Alive | PeerSignal::Pulsing => {
                self.peer_was_alive = true;
                false
            }
            PeerSignal::Down | PeerSignal::Stopped => core::mem::replace(&mut self.peer_was_alive, false),
            PeerSignal::Unknown => false,
        }
    }

    /// Alarms are spaced out, so that a loose wire cannot cause one election after another.
    pub(super) fn may_raise_alarm(&self, now: Instant) -> bool {
        self.alarm_until == Instant(0) || now.since(self.alarm_until) >= ALARM_INTERVAL
    }
}
