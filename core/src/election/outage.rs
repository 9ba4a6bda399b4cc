//! Lets the leader of a pair of boards keep its ballot and its work while the medium fails: an *outage*.
//! `docs/internals/design.md#working-without-the-medium` has the rule and its argument.
//!
//! The leader repeats a *check*: a superblock read, a collect and a doorbell write. It relies on its peer's
//! *promise* to fence it even on a blank medium, where no log lists its ballot.

use super::Election;
use super::cycle::CycleStep;
use super::stages::VoterStage;
use crate::bounds::BELL_INTERVAL;
use crate::platform::disk::{DiskError, DiskOutcome};
use crate::platform::time::{Duration, Instant};
use crate::safety;
use crate::superblock::{SuperStore, SuperView};

/// The bit of a doorbell's counter that makes the promise.
pub(crate) const PROMISE: u64 = 1 << 39;

/// A running peer shows itself to a new leader within this time.
const PEER_SEARCH_TIME: Duration = Duration::from_secs(10);

/// A voter without the promise outweighs others for this long, which spans several of its messages.
const NO_PROMISE_TIME: Duration = Duration::from_secs(20);

/// No planned handover begins for this long after a failed request.
const DOUBT_TIME: Duration = Duration::from_secs(10);

/// After a timeout, a leader in an outage leaves a shared bus to its standby for W, and at most this long.
const BUS_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Fewer failures in a row may come from a leader that hangs on the bus, whose replacement must not wait.
const FAILURES_TO_PATIENCE: u8 = 3;

/// After its last failed request, the leader needs this long to pause and to check.
const PATIENCE_MARGIN: Duration = Duration::from_secs(3);

/// For the firmware kit: what it knows about its board and the other one.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Pairing {
    /// The kit fences the peer if a request names this node's own ballot.
    pub has_peer: bool,
    /// The work runs, and nothing that the kit knows forbids an outage.
    pub may_work_on: bool,
    /// This boot has seen a peer.
    pub has_seen_peer: bool,
    /// The disk counts as lost. A driver that hangs gives core too few failures to notice that.
    pub is_disk_lost: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outage {
    /// The check must read.
    Reading,
    /// Its reads have succeeded, and no request has failed since.
    Writing,
}

/// What this voter's requests have shown of the medium, and its peer's messages of the promise.
#[derive(Clone, Copy, Debug)]
pub(super) struct MediumWatch {
    outage: Option<Outage>,
    failures_in_a_row: u8,
    /// Whether the peer has promised, if it was heard since the kit last asked.
    new_promise: Option<bool>,
    distrusts_promises_until: Instant,
    in_doubt_until: Instant,
    /// No request is issued until a poll has seen this time. `NEVER` without such a pause.
    bus_pause_ends: Instant,
    /// The last failed request, even if only its block was bad.
    last_failure: Option<(Instant, DiskError)>,
}

impl MediumWatch {
    pub(super) const NEW: Self = Self {
        outage: None,
        failures_in_a_row: 0,
        new_promise: None,
        distrusts_promises_until: Instant(0),
        in_doubt_until: Instant(0),
        bus_pause_ends: Instant::NEVER,
        last_failure: None,
    };

    pub(super) fn note_promise(&mut self, now: Instant, is_given: bool) {
        if !is_given {
            self.distrusts_promises_until = now + NO_PROMISE_TIME;
        }
        self.new_promise = Some(now >= self.distrusts_promises_until);
    }

    pub(super) fn end_bus_pause_if_due(&mut self, now: Instant) {
        if now >= self.bus_pause_ends {
            self.bus_pause_ends = Instant::NEVER;
        }
    }

    pub(super) const fn bus_pause_ends(&self) -> Instant {
        self.bus_pause_ends
    }
}

impl Election {
    pub(crate) fn set_pairing(&mut self, now: Instant, pairing: Pairing) {
        self.voter.inputs.membership.pairing = pairing;
        if pairing.is_disk_lost {
            self.begin_outage(now);
        }
    }

    /// Whether this voter makes the promise. A twin would take the leader for its own earlier boot.
    pub(crate) fn promises(&self, supers: &SuperStore) -> bool {
        let leader = supers.view().and_then(SuperView::live_server);
        self.voter.fences_first()
            && !self.voter.inputs.fitness.is_fence_faulty
            && !leader.is_some_and(|leader| self.is_namesake(leader))
    }

    /// Records whether a new message of another voter has the promise.
    pub(crate) fn note_promise(&mut self, now: Instant, is_given: bool) {
        self.voter.medium.note_promise(now, is_given);
    }

    pub(crate) const fn take_promise(&mut self) -> Option<bool> {
        self.voter.medium.new_promise.take()
    }

    /// It outlasts a resignation until the next cycle, so that the kit ends the run.
    pub(crate) const fn has_outage(&self) -> bool {
        self.voter.medium.outage.is_some()
    }

    /// Whether only the doorbell write of an outage's check is missing.
    pub(crate) fn has_read_in_outage(&self) -> bool {
        self.voter.medium.outage == Some(Outage::Writing)
    }

    /// Whether a planned handover must wait.
    pub(crate) fn is_medium_in_doubt(&self, now: Instant) -> bool {
        self.has_outage() || now < self.voter.medium.in_doubt_until
    }

    /// Makes a leader write to the region. An idle one only reads, and would miss that its card is read-only.
    #[cfg(all(feature = "store", feature = "voter"))]
    pub(crate) fn request_test_write(&mut self, now: Instant) {
        if let VoterStage::Lead(lead) = &mut self.stage {
            lead.publish_now(now);
        }
        if now >= self.no_writes_until {
            self.wake(now);
        }
    }

    #[cfg(all(feature = "store", feature = "voter"))]
    pub(crate) const fn owes_test_write(&self) -> bool {
        matches!(&self.stage, VoterStage::Lead(lead) if lead.is_publishing())
    }

    /// Whether no request may be issued now.
    pub(crate) fn leaves_bus_free(&self) -> bool {
        self.voter.medium.bus_pause_ends != Instant::NEVER
    }

    /// Records the outcome of a request of any part of this node.
    pub(crate) fn note_outcome(&mut self, now: Instant, outcome: DiskOutcome<'_>) {
        let medium = &mut self.voter.medium;
        let DiskOutcome::Failed(error) = outcome else {
            medium.failures_in_a_row = 0;
            return;
        };

        medium.last_failure = Some((now, error));
        // One bad block must not forbid updates for ever.
        if error == DiskError::Medium {
            return;
        }
        medium.in_doubt_until = now + DOUBT_TIME;
        medium.failures_in_a_row = medium.failures_in_a_row.saturating_add(1);

        if medium.outage.is_some() {
            self.restart_check(now);
        } else if medium.failures_in_a_row >= FAILURES_TO_PATIENCE {
            self.give_leader_time(now);
        }
    }

    /// Handles repeated failures of writes, between which reads may succeed.
    pub(crate) fn note_unwritable(&mut self, now: Instant) {
        if self.has_outage() {
            self.restart_check(now);
        } else if !self.begin_outage(now) {
            self.give_leader_time(now);
        }
    }

    /// The leader may be in an outage, and within a request that has yet to time out.
    pub(super) fn give_leader_time(&mut self, now: Instant) {
        if self.voter.inputs.membership.pairing.has_peer {
            self.voter.inputs.leader.patient_until = self.write_expiry(now) + PATIENCE_MARGIN;
        }
    }

    /// Like [`begin_outage`](Self::begin_outage), for a server that has failed. Only a recent failed request
    /// makes the medium a likely cause.
    #[cfg_attr(not(feature = "voter"), allow(dead_code))]
    pub(crate) fn outlasts_server_failure(&mut self, now: Instant) -> bool {
        let is_recent = |(failed_at, _)| now.since(failed_at) < DOUBT_TIME;
        self.voter.medium.last_failure.is_some_and(is_recent) && self.begin_outage(now)
    }

    /// Decides whether a leader whose medium fails keeps its work. Otherwise the caller stops it.
    pub(super) fn begin_outage(&mut self, now: Instant) -> bool {
        let VoterStage::Lead(lead) = &self.stage else {
            return false;
        };
        if self.has_outage() {
            return true;
        }

        // A successor would wait for a lease instead of fencing.
        let pairing = self.voter.inputs.membership.pairing;
        let is_qualified = pairing.may_work_on
            && self.voter.fences_first()
            && !self.has_lease()
            && (pairing.has_seen_peer || lead.age(now) >= PEER_SEARCH_TIME);
        if is_qualified {
            self.await_failed_writes(now);
            self.restart_check(now);
        }
        is_qualified
    }

    /// Begins or prolongs the outage, after a failed request.
    fn restart_check(&mut self, now: Instant) {
        let medium = &mut self.voter.medium;
        medium.outage = Some(Outage::Reading);
        if let Some((_, DiskError::TimedOut)) = medium.last_failure {
            medium.bus_pause_ends = now + self.voter.config.write_time_max.min(BUS_PAUSE_MAX);
        }
        self.report_outage(now);
    }

    /// Ends an outage whose reads have ended the leadership.
    pub(super) const fn drop_outage(&mut self) {
        self.voter.medium.outage = None;
    }

    /// Replaces the step after a collect that still shows this node as the leader.
    pub(super) fn continue_check(&mut self, now: Instant) {
        self.voter.medium.outage = Some(Outage::Writing);
        if self.voter.inputs.kind.has_heartbeat {
            // The next beat is the write, because either doorbell will do.
            self.pause(now, BELL_INTERVAL);
        } else {
            self.step = CycleStep::RingDue;
        }
    }

    /// Ends the outage if this write completes a check. A mount's server has ended, so its leadership does too.
    pub(crate) fn doorbell_written(&mut self, now: Instant) {
        if !self.has_read_in_outage() {
            return;
        }

        self.drop_outage();
        if !self.voter.inputs.kind.has_heartbeat || !safety::keeps_ballot() {
            self.stop_leading(now);
        }
    }
}

impl super::voter::Voter {
    /// Whether this voter fences its peer before it claims a volume whose superblock names no server.
    pub(super) const fn fences_first(&self) -> bool {
        self.inputs.membership.pairing.has_peer && self.settings.can_fence && !self.seen.has_seats()
    }
}
