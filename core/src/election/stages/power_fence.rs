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
use crate::format::{FenceParam, PackedEntry};
use crate::platform::fence::FenceStatus;
use crate::platform::time::{Duration, Instant};

/// An attempt may rely on a cycle that began this much earlier. So the cycle that ends the seal usually
/// suffices, and a failover needs no further read.
const CHECK_AGE_MAX: Duration = Duration::from_millis(250);

/// A board's attempt may rely on a collect that began this much earlier, however short `fence_time_max` is.
/// Otherwise a slow disk would never allow a fence. It is fixed, because a successor must wait as long.
const BOARD_CHECK_AGE: Duration = Duration::from_secs(5);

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
        // A leader that responds again must stop for this sealed ballot anyway, and a withdrawal would make
        // its successor wait.
        silence.is_committed = silence.sealed && has_attempt;

        if waits {
            silence.until = silence.until.max(now + voter.victims_write_time + timeout);
        } else if has_attempt {
            // This expires before the next attempt is due, so an overdue candidate withdraws between two.
            silence.until = silence.until.max(now + FENCE_RETRY_PAUSE);
        }

        // A board cannot cancel an attempt. After a stall, it first looks for a successor that may have
        // stopped waiting.
        let age_max = Duration(timeout.0 / 2).max(BOARD_CHECK_AGE);
        let is_checked = voter.seen.seal.has_completed() && now.since(voter.seen.collect_began) <= age_max;
        !waits && (is_checked || !voter.inputs.kind.is_board())
    }

    /// A predecessor whose fence request may still act, and until when.
    pub(crate) fn awaited_attempt(&self, now: Instant) -> Option<(Ballot, Instant)> {
        let VoterStage::Silence(silence) = &self.stage else {
            return None;
        };

        let voter = &self.voter;
        let mut wait = voter.settings.fence_time_max;
        if voter.inputs.kind.is_board() {
            if self.succeeds_only_itself() {
                return None;
            }
            // A board's switch acts within half of the timeout, after a check of the greatest age.
            wait = wait.max(Duration(wait.0 / 2) + BOARD_CHECK_AGE);
        }

        let until = silence.since + wait + CHECK_AGE_MAX;
        // The named leader had all its answers before its claim, and fences only clients since. Any other
        // predecessor may have requested a fence until this ballot was sealed, and that request outlives a crash.
        let may_fence = |victim: &&Victim| {
            !victim.is_silent()
                && victim.ballot != silence.ballot
                && (voter.inputs.leader.may_be_fenced || voter.seen.server() != Some(victim.ballot))
        };
        let victim = voter.victims.iter().find(may_fence)?;
        (now < until).then_some((victim.ballot, until))
    }

    /// See [`Mount::set_may_be_fenced`](crate::Mount::set_may_be_fenced).
    #[cfg(all(feature = "store", feature = "voter"))]
    pub(crate) fn set_may_be_fenced(&mut self, now: Instant, may_be_fenced: bool) {
        if core::mem::replace(&mut self.voter.inputs.leader.may_be_fenced, may_be_fenced) != may_be_fenced {
            self.wake(now);
        }
    }

    /// Whether the named leader and every logged ballot are this board's own. It then switches no board off, and
    /// its earlier boots cannot have fenced it.
    ///
    /// With another board in the log it must wait. Confirming its earlier boot's fence would end that board's
    /// wait too, while an attempt against that board may still be running.
    fn succeeds_only_itself(&self) -> bool {
        let seen = &self.voter.seen;
        let is_own = |entry: &PackedEntry| {
            entry.has_fence_param(&self.voter.settings.fence_param)
                && !entry.has_fence_param(&FenceParam::default())
        };

        seen.server().is_some_and(|leader| self.is_namesake(leader)) && seen.log.entries().iter().all(is_own)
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
        // An attempt needs a complete collect from a cycle that began shortly before it, or later.
        let is_checked = seen.seal.has_completed()
            && start.back(CHECK_AGE_MAX) <= self.cycle_began
            && self.cycle_began <= seen.collect_began;

        if silent.is_some() {
            FenceStatus::VictimSilent
        } else if is_checked && self.voter.inputs.membership.wanted {
            FenceStatus::Needed
        } else {
            FenceStatus::Unchecked
        }
    }
}
