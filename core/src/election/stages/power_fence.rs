//! Keeps the fences of one volume from powering every host off. Safety does not depend on these rules.
//!
//! A power fence takes time, and a request that its device has accepted cannot be recalled. So an attempt
//! starts only if a recent collect shows no successor, and counts as running until it is answered, for at most
//! `fence_time_max`. A successor starts no fence while such an attempt may be running. The host of the
//! highest ballot that fences therefore stays on.
//!
//! Only a platform with a power fence calls this code, so other firmware does not link it.

use super::VoterStage;
use super::fence_predecessors::Victim;
use crate::bounds::FENCE_RETRY_PAUSE;
use crate::election::Election;
use crate::election::rules::succession;
use crate::format::ids::Ballot;
use crate::platform::fence::FenceStatus;
use crate::platform::time::{Duration, Instant};

/// An attempt may rely on a cycle that began this much earlier. So the cycle that ends the seal usually
/// suffices, and a failover needs no further read.
const CHECK_AGE_MAX: Duration = Duration::from_millis(250);

impl Election {
    /// Postpones this winner's timeout while an attempt is running, whether its own or a predecessor's.
    /// Returns whether it may request fences.
    pub(crate) fn await_fence_attempts(&mut self, now: Instant) -> bool {
        let waits = self.awaited_attempt(now).is_some();
        let VoterStage::Silence(silence) = &mut self.stage else {
            return true;
        };
        let voter = &self.voter;
        let timeout = voter.settings.fence_time_max;
        // A platform that never answers must not keep the other voters from trying.
        let is_running = |victim: &Victim| victim.is_being_fenced() && now < victim.due + timeout.times(2);
        let has_attempt = voter.victims.iter().any(is_running);
        // That leader must stop for this ballot anyway, and a withdrawal would make its successor wait.
        silence.is_committed = silence.sealed && has_attempt;
        if waits {
            silence.until = silence.until.max(now + voter.victims_write_time + timeout);
        } else if has_attempt {
            // This expires before the next attempt is due, so an overdue candidate withdraws between two.
            silence.until = silence.until.max(now + FENCE_RETRY_PAUSE);
        }
        // A board cannot cancel an attempt. After a stall, it first looks for a successor that may have
        // stopped waiting.
        let is_checked =
            voter.seen.seal.has_completed() && now.since(voter.seen.collect_began).times(2) <= timeout;
        !waits && (is_checked || !voter.inputs.is_board)
    }

    /// A predecessor whose fence request may still act, and until when.
    pub(crate) fn awaited_attempt(&self, now: Instant) -> Option<(Ballot, Instant)> {
        let VoterStage::Silence(silence) = &self.stage else {
            return None;
        };
        let voter = &self.voter;
        let until = silence.since + voter.settings.fence_time_max + CHECK_AGE_MAX;
        // The named leader had all its answers before its claim. Any other predecessor may have requested a
        // fence until this ballot was sealed, and that request outlives a crash.
        let may_fence = |victim: &&Victim| !victim.is_silent() && voter.seen.server() != Some(victim.ballot);
        let victim = voter.victims.iter().find(may_fence)?;
        (now < until).then_some((victim.ballot, until))
    }

    /// See [`Mount::fence_status`](crate::Mount::fence_status).
    pub(crate) fn fence_status(&self, victim: Ballot, start: Instant) -> FenceStatus {
        if !matches!(self.stage, VoterStage::Silence(_)) {
            return FenceStatus::Withdrawn;
        }
        let seen = &self.voter.seen;
        // An expired lease does not count, because the fence also covers a victim that is frozen.
        let silent = succession::is_silent(
            victim,
            0,
            seen.log.fence_confirmed(victim),
            seen.peers.void_term(victim.rid),
            seen.silent_up_to(),
            Duration::ZERO,
            0,
        );
        let is_checked = seen.seal.has_completed()
            && start.back(CHECK_AGE_MAX) <= self.cycle_began
            && self.cycle_began <= seen.collect_began;
        if silent.is_some() {
            FenceStatus::VictimSilent
        } else if is_checked && self.voter.inputs.wanted {
            FenceStatus::Needed
        } else {
            FenceStatus::Unchecked
        }
    }
}
