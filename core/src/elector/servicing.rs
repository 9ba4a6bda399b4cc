//! A switchover, and a departure for an update, for the kit. **An elector leaves only while its peer works:**
//!
//! - A leader waits for a new report of a ready standby, and resigns. It is then a standby itself.
//! - A standby watches the leader work, and says farewell, so that the leader does not hand over to it. It stays
//!   a voter until a later beat shows that the leader still works.
//!
//! An elector that has decided to leave never leads again, so two cannot leave on each other's word.

use core::ops::ControlFlow::{self, Break, Continue};

use super::{Elector, Lifecycle};
use crate::bounds::BEAT_INTERVAL;
use crate::platform::handover::{HandoverBackoff, PROBATION};
use crate::platform::leadership::Leadership;
use crate::platform::time::{Duration, Instant};

/// How long a standby waits for a leader that works.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A report lies in its doorbell for up to two beats. One that is read any earlier may predate the call.
const REPORT_DELAY: Duration = Duration(3 * BEAT_INTERVAL.0);

/// A call acts on a report or a beat for this long. It is older only if the caller has stalled.
const EVIDENCE_AGE_MAX: Duration = Duration::from_secs(1);

/// What the caller wants.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Goal {
    /// The peer works, and this elector is its standby.
    SwitchOver,
    /// The peer works, and this elector has ended.
    LeaveForUpdate,
}

/// The result of a call after which the elector runs on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The switchover has succeeded.
    SwitchedOver,
    /// The peer is absent, not ready or leaving, or the medium fails. For a departure, also a failed handover.
    PeerNotReady,
    /// A switchover was requested from an elector that does not lead.
    NotActive,
    /// The work has stopped for a switchover, and the peer has not taken it over.
    SwitchoverFailed,
}

/// The progress of a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CallStage {
    Idle,
    /// The leader waits for a report that it reads at `since` or later.
    Confirming {
        since: Instant,
    },
    /// The leader has resigned.
    HandingOver {
        until: Instant,
    },
    /// The standby waits until its leader has worked for long enough.
    Watching {
        until: Instant,
    },
    /// The standby waits for the end of its farewell, and for a beat that it reads at `since` or later.
    SayingFarewell {
        since: Instant,
    },
    Leaving,
}

impl Elector {
    /// For the kit: starts or continues a call, before a turn. A successful departure has no verdict, but ends
    /// the elector: see [`is_leaving_for_update`](Self::is_leaving_for_update).
    #[doc(hidden)]
    pub fn advance_call(
        &mut self,
        now: Instant,
        goal: Goal,
        backoff: &mut HandoverBackoff,
    ) -> Option<Verdict> {
        if self.lifecycle != Lifecycle::Running {
            return None;
        }
        self.is_call_attended = true;

        let next = if let Leadership::Lead { .. } = self.leadership(now) {
            self.advance_as_leader(now, goal, backoff)
        } else {
            self.advance_as_standby(now, goal, backoff)
        };
        self.call = next.continue_value().unwrap_or(CallStage::Idle);
        next.break_value()
    }

    /// A turn that does not follow [`advance_call`](Self::advance_call) shows that the caller has given up.
    pub(super) fn forget_abandoned_call(&mut self) {
        let is_attended = core::mem::take(&mut self.is_call_attended);
        if !is_attended && !self.is_leaving_for_update() {
            self.call = CallStage::Idle;
        }
    }

    /// For the kit: whether this elector unmounts, or has ended, because it has seen its peer work.
    #[doc(hidden)]
    pub fn is_leaving_for_update(&self) -> bool {
        self.call == CallStage::Leaving
    }

    fn advance_as_leader(
        &mut self,
        now: Instant,
        goal: Goal,
        backoff: &mut HandoverBackoff,
    ) -> ControlFlow<Verdict, CallStage> {
        let is_delayed = goal == Goal::LeaveForUpdate && backoff.is_waiting(now);
        match self.call {
            CallStage::HandingOver { .. } => Break(fail_handover(now, goal, backoff)),
            _ if is_delayed || !self.has_ready_standby() => Break(Verdict::PeerNotReady),
            _ if self.election.is_medium_in_doubt(now) => Break(Verdict::PeerNotReady),
            // Without a fence, it could not take the work back from a successor that hangs.
            _ if self.election.is_fence_faulty() => Break(Verdict::PeerNotReady),
            // A standby that has just lost its power or its disk still counts as ready for 20 s.
            CallStage::Confirming { since } if self.has_seen_peer(now, since) => {
                backoff.begin_attempt(now);
                self.resign(now);
                Continue(CallStage::HandingOver { until: now + TIMEOUT })
            }
            CallStage::Confirming { .. } => Continue(self.call),
            _ => Continue(CallStage::Confirming {
                since: now + REPORT_DELAY,
            }),
        }
    }

    fn advance_as_standby(
        &mut self,
        now: Instant,
        goal: Goal,
        backoff: &mut HandoverBackoff,
    ) -> ControlFlow<Verdict, CallStage> {
        let worked = self.heartbeat.leader_work_time();
        match self.call {
            CallStage::HandingOver { .. } if worked >= PROBATION => {
                *backoff = HandoverBackoff::NEW;
                match goal {
                    Goal::SwitchOver => Break(Verdict::SwitchedOver),
                    Goal::LeaveForUpdate => Continue(self.begin_farewell(now)),
                }
            }
            CallStage::HandingOver { until } if now >= until => Break(fail_handover(now, goal, backoff)),
            CallStage::HandingOver { .. } => Continue(self.call),

            _ if goal == Goal::SwitchOver => Break(Verdict::NotActive),
            CallStage::Idle | CallStage::Confirming { .. } => {
                Continue(CallStage::Watching { until: now + TIMEOUT })
            }
            // A leader that has fenced starts its work only after W, and not every release says so in its beats.
            CallStage::Watching { .. } if worked >= PROBATION + self.election.config().write_time_max => {
                Continue(self.begin_farewell(now))
            }
            CallStage::Watching { until } if now >= until => Break(Verdict::PeerNotReady),

            CallStage::SayingFarewell { .. } if worked < PROBATION => Break(Verdict::PeerNotReady),
            CallStage::SayingFarewell { .. } if self.heartbeat.is_saying_farewell() => {
                Continue(CallStage::SayingFarewell { since: now })
            }
            CallStage::SayingFarewell { since } if self.has_seen_peer(now, since) => {
                self.unmount(now);
                Continue(CallStage::Leaving)
            }
            CallStage::Watching { .. } | CallStage::SayingFarewell { .. } | CallStage::Leaving => {
                Continue(self.call)
            }
        }
    }

    fn begin_farewell(&mut self, now: Instant) -> CallStage {
        self.heartbeat.begin_farewell();
        CallStage::SayingFarewell { since: now }
    }

    /// The standby must be ready both in the debounced count, and by its last report. A new leader has no such
    /// count for 10 s, so it does not hand back to a peer that is about to leave.
    fn has_ready_standby(&self) -> bool {
        self.spares()
            .is_some_and(|spares| spares.suffice() && self.heartbeat.standbys(spares.needed).suffice())
    }

    fn has_seen_peer(&self, now: Instant, since: Instant) -> bool {
        self.heartbeat.peer_seen_at() >= since.max(now.back(EVIDENCE_AGE_MAX))
    }
}

fn fail_handover(now: Instant, goal: Goal, backoff: &mut HandoverBackoff) -> Verdict {
    backoff.restart_delay(now);
    match goal {
        Goal::SwitchOver => Verdict::SwitchoverFailed,
        Goal::LeaveForUpdate => Verdict::PeerNotReady,
    }
}
