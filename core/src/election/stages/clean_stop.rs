//! The *clean stop* (R9): a leader's last superblock write, which says that it will write no more, so
//! that its successor need not fence it. It must therefore follow every other write of this leadership.
//! `mount/leave.rs` lists all steps of a clean shutdown.

use super::{Next, Transition, VoterStage};
use crate::bounds::{RETRY_PAUSE, STALLED_MIN};
use crate::election::rules::succession::{self, Stopping};
use crate::election::voter::Voter;
use crate::format::ids::Ballot;
use crate::platform::event::{Event, GaveUp};
use crate::platform::time::{Duration, Instant};
use crate::safety::{self, Rule};
use crate::superblock::Reading;

/// A leader abandons a blocked stop after this multiple of its lease plus W, the write timeout.
const STOP_TIMEOUT_FACTOR: u64 = 3;

/// A leader that stops.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(in crate::election) struct Stop {
    pub(in crate::election) ballot: Ballot,
    /// When the stop began.
    since: Instant,
    /// Consecutive reads of both copies that do not name the ballot.
    unnamed: u8,
    /// The server is off, and all reads from now on begin after its last write.
    pub(in crate::election) drained: bool,
}

impl Stop {
    pub(in crate::election) const fn begin(now: Instant, ballot: Ballot) -> Self {
        Self {
            ballot,
            since: now,
            unnamed: 0,
            drained: false,
        }
    }

    /// Reads the superblock once the server is off and no write of a fenced predecessor can land.
    /// The wait is needed because the next leader takes a clean stop for the end of all earlier
    /// writes.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(in crate::election) fn next_try(&mut self, now: Instant, voter: &mut Voter) -> Transition {
        if safety::left_out(Rule::OneBallot) && voter.disk_failing {
            return (Some(voter.stopped(now, self, false)), Next::AT_ONCE);
        }

        let quiet = voter.inputs.server.is_off && now >= voter.victims_quiet_at;
        if quiet || safety::left_out(Rule::StopLast) {
            self.drained = true;
            return (None, Next::ReadSuper);
        }

        let next = if now.since(self.since) >= RETRY_PAUSE {
            // Keep writing to the region, so that no voter takes this node for dead.
            Next::Collect
        } else {
            Next::Pause(RETRY_PAUSE)
        };
        (None, next)
    }

    /// Decides on a read of the superblock. `after` says whether it followed or preceded a *collect*, a read
    /// of the whole quorum region.
    pub(in crate::election) fn advance(
        &mut self,
        now: Instant,
        reading: &Reading,
        after: bool,
        voter: &mut Voter,
    ) -> Transition {
        let ballot = self.ballot;
        // Renew the lease while the superblock names this ballot, even if one copy already has the clean
        // stop: the second write needs a valid lease too.
        let leads = reading.names(ballot) && succession::aborts_for(&voter.seen.log, ballot).is_none();
        voter.renew_lease(after && leads);

        // The clean stop must be the last write (R9), so its read must begin after all earlier
        // writes are over. That includes a failed write of the stop itself: if it lands late, the
        // stop is complete, and nobody fences this node. Meanwhile, writes to the region show that
        // this node is alive.
        if !self.drained || voter.failed_writes.may_outdate_reading() {
            return (None, if after { Next::Vote } else { Next::Collect });
        }

        match succession::stopping(reading, ballot) {
            Stopping::Over { clean } => return (Some(voter.stopped(now, self, clean)), Next::AT_ONCE),
            Stopping::Unnamed => return self.not_named(now, reading, voter),
            // This ballot counts as fenced although its node is alive. A successor that trusted the fence
            // may be writing the superblock.
            Stopping::Named if voter.seen.log.fence_confirmed(ballot) => return voter.abandon(ballot),
            Stopping::Named => {}
        }

        // The clean stop needs a valid lease. Only a collect and the superblock read after it can renew one.
        match (
            voter.lease_holds(now) || safety::left_out(Rule::StopWithinRight),
            after,
        ) {
            (true, _) => (None, Next::Update),
            (false, false) => (None, Next::Collect),
            (false, true) => self.wait_or_abandon(now, voter),
        }
    }

    /// Waits for a stop that is blocked, and abandons the ballot after a while. The cause is a
    /// higher ballot that does not serve, or a damaged copy of the superblock. A new mount with a
    /// fresh rid can then silence this ballot like any other.
    fn wait_or_abandon(&self, now: Instant, voter: &mut Voter) -> Transition {
        let lease = voter.settings.lease.unwrap_or(Duration::ZERO);
        let quiet_time = lease + voter.config.write_time_max;
        if now.since(self.since) < quiet_time.times(STOP_TIMEOUT_FACTOR) {
            return (None, Next::Vote);
        }
        voter.abandon(self.ballot)
    }

    /// The claim (R8) failed and may never have reached the device. The ballot may still be voided
    /// when W has passed and two reads of both copies do not name it (R3).
    fn not_named(&mut self, now: Instant, reading: &Reading, voter: &mut Voter) -> Transition {
        self.unnamed = succession::unnamed_readings(reading.copies, self.unnamed);
        // `true` says that the claim was issued, so only the count of reads can allow this.
        if !succession::may_void(true, self.unnamed) {
            return self.wait_or_abandon(now, voter);
        }
        let stage = voter.give_up(now, self.ballot, true, GaveUp::ServerFailed);
        (Some(stage), Next::AT_ONCE)
    }
}

impl Voter {
    /// Ends this node without a clean stop. The ballot stays in the log.
    fn abandon(&mut self, ballot: Ballot) -> Transition {
        self.emit(Event::StoppedServing { ballot, clean: false });
        (Some(VoterStage::Abandoned(ballot)), Next::Sleep)
    }

    /// Reports the end of the leadership, and returns the next stage.
    pub(in crate::election) fn stopped(&mut self, now: Instant, stop: &Stop, clean: bool) -> VoterStage {
        let Stop { ballot, since, .. } = *stop;
        if !self.holdoff.is_over(since) {
            // This node could not serve. The others may fail too, and need as long to stop.
            self.let_others_try(now, now.since(since).min(STALLED_MIN));
        }

        self.disk_failing = false;
        self.drop_own_from_log();
        self.emit(Event::StoppedServing { ballot, clean });

        // A *void* ballot is one that its owner has given up. Publishing that saves the owner from a fence.
        // A voter that is no longer wanted still takes part until it has published its void ballots.
        let stage = self.stand_back(now);
        if self.inputs.membership.wanted || self.published.void_due {
            stage
        } else {
            VoterStage::Off
        }
    }
}
