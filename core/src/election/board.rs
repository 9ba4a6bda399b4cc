//! Election timing for boards that run the firmware kit. Boards lose their power together, their disk is
//! often flash, and each confirms the fence of its own earlier boot without a reset. These rules only
//! change when a candidacy begins or ends, so safety does not depend on them.
//!
//! - **Boards let the last leader go first.** The kit confirms the fence of its own earlier boot without a
//!   reset. So a board that has had no leader since its start looks at the log's highest ballot, if that is
//!   unfenced and its owner was never seen to write. If the entry has this board's fence parameter, the
//!   board defers to no other pre-candidate. Otherwise it prolongs its pre-vote, for at most 5 s, or 10.6 s
//!   plus four election timeouts while another voter takes part.
//! - **A board's elector skips its first election timer,** because it takes part only once it knows that
//!   nobody leads. It still observes the entry wait (A5). With a quorum of one, it pauses for three cycles
//!   after each write while a peer takes over, to leave the bus to that peer. The model checker covers any
//!   such timing: its processes may become candidates after any collect.

use super::Election;
use super::cycle::CycleStep;
use super::inputs::Timing;
use super::stages::VoterStage;
use super::stages::fence_predecessors::Victim;
use super::stages::follow::TimerKind;
use super::voter::Voter;
use crate::bounds::{ACTIVITY_WINDOW, STALLED_MIN};
use crate::format::ids::Ballot;
use crate::format::{FenceParam, PackedEntry, SUPER_COPIES};
use crate::platform::time::{Duration, Instant};
use crate::superblock::SuperView;

/// How much later than its standby the last leader may boot without being fenced.
const BOOT_SKEW_MAX: Duration = Duration::from_secs(5);

/// A board that has booted needs up to two election timeouts before its pre-vote, and two for that.
const TIMEOUTS_TO_CANDIDACY: u64 = 4;

/// The length of a pause for a peer's takeover. The follower still counts as active.
const BUS_PAUSE_CYCLES: u64 = 3;

impl Election {
    /// Enables the rules of this file. `is_power_on` is false once any run of this boot has seen a leader.
    pub(crate) const fn use_board_timing(&mut self, is_power_on: bool) {
        self.voter.inputs.kind.timing = if is_power_on {
            Timing::BoardAtPowerOn
        } else {
            Timing::Board
        };
    }

    /// Notes the log entry of a leader that a superblock copy names.
    pub(crate) fn note_named(&mut self, entry: &PackedEntry) {
        self.voter.note_named(entry);
    }

    /// Records that this leader has this board's slot. Such a leader is called the board's *namesake*.
    #[cfg(all(feature = "store", feature = "voter"))]
    pub(crate) const fn set_namesake(&mut self, leader: Ballot) {
        self.voter.namesake = Some(leader);
    }

    /// Whether this leader has this board's identity. If it is alive, the board could never take over from it.
    pub(crate) fn is_namesake(&self, leader: Ballot) -> bool {
        Ballot::same(&self.voter.namesake, &Some(leader))
    }

    /// The leader that responds on the disk. One write does not show that, because it may be a dead leader's last.
    #[cfg_attr(not(feature = "voter"), allow(dead_code))]
    pub(crate) fn sees_alive(&self) -> Option<Ballot> {
        let seen = &self.voter.seen;
        seen.live_server()
            .filter(|_| seen.leader_sightings >= 2 && !self.is_off())
    }

    /// Whether a collect has shown a new write of the leader since the last call.
    #[cfg_attr(not(feature = "voter"), allow(dead_code))]
    pub(crate) const fn take_sign_of_life(&mut self) -> bool {
        core::mem::replace(&mut self.voter.seen.has_new_sighting, false)
    }

    /// Keeps a board from reporting that it could take over.
    pub(crate) const fn set_fence_faulty(&mut self, is_faulty: bool) {
        self.voter.inputs.fitness.is_fence_faulty = is_faulty;
    }

    pub(crate) const fn is_fence_faulty(&self) -> bool {
        self.voter.inputs.fitness.is_fence_faulty
    }

    /// Makes a leader read the region, and overwrite one block that counts as damaged (R10).
    pub(crate) fn repair_region(&mut self, now: Instant) {
        self.voter.repairs_region = self.elected().is_some();
        self.check_leadership(now);
    }

    /// Encodes this leader's claim for the superblock copy `copy`, unless it leaves that copy out.
    ///
    /// The bytes equal those of the claim, so writing them is as safe as a late write of the claim (R8).
    pub(crate) fn encode_claim(&self, view: &SuperView, copy: usize, block: &mut [u8]) -> bool {
        let Some(own) = self.elected() else { return false };
        // After a failed write, updates leave one copy out.
        let is_left_out = view.state.alone && view.first_to_write() == copy;
        let may_write = view.live_server() == Some(own) && !is_left_out;
        if may_write {
            let entry = PackedEntry::from(&self.voter.entry(own));
            view.state.encode_led(
                Some(&entry),
                SUPER_COPIES[copy],
                self.voter.config.checksum,
                block,
            );
        }
        may_write
    }

    /// Prolongs the pause that a following elector has just begun, if a peer is taking over. That peer needs
    /// no vote, and each collect of the follower would take half of their bus.
    pub(crate) fn leave_bus_to_peer(&mut self, now: Instant) {
        let voter = &self.voter;
        if let (VoterStage::Follow(timer), CycleStep::Pause(until)) = (&self.stage, &mut self.step)
            && voter.inputs.kind.is_board()
            && voter.inputs.membership.wanted
            && voter.seen.quorum_count() == 1
            && voter.published.void_to_erase.is_none()
            && (timer.kind == TimerKind::StandsBack || voter.seen.rival().is_some())
        {
            let pause = voter.latency.cycle().times(BUS_PAUSE_CYCLES).min(ACTIVITY_WINDOW);
            // The pause never gets shorter, and is not extended past the time at which a clock may wrap.
            *until = (now + pause).min(now.wrap_watch_start()).max(*until);
        }
    }
}

impl Voter {
    /// Remembers another run's leader that has this board's fence parameter, unless that is all zeros.
    pub(super) fn note_named(&mut self, entry: &PackedEntry) {
        let leader = entry.ballot();
        if self.inputs.kind.is_board()
            && leader.rid != self.config.rid
            && entry.has_fence_param(&self.settings.fence_param)
            && !entry.has_fence_param(&FenceParam::default())
            && self.namesake.is_none_or(|known| known < leader)
        {
            self.namesake = Some(leader);
        }
    }

    /// Whether this voter skips its first election timer. An elector takes part only once it knows that
    /// nobody leads, and on a board's bus that timer takes seconds.
    pub(super) const fn is_board_elector(&self) -> bool {
        self.inputs.kind.is_board() && self.inputs.kind.has_heartbeat
    }

    /// After a power-on, the board with the highest ballot goes first, because any other would have to fence it.
    /// Returns whether a pre-candidate that has `waited` this long must wait for that board, or `None` if no
    /// board has precedence.
    pub(super) fn awaits_last_leader(
        &self,
        now: Instant,
        waited: Duration,
        election_timeout: Duration,
    ) -> Option<bool> {
        if self.inputs.kind.timing != Timing::BoardAtPowerOn
            || self.inputs.membership.admitted
            || !self.settings.can_fence
            || self.seen.has_seats()
        {
            return None;
        }

        let owner = self.seen.log.highest()?.rid;
        let entries = self.seen.log.entries();
        let entry = entries.iter().find(|entry| entry.ballot().rid == owner)?;
        // A board that was fenced needs no further fence. One that has written since has not been reset.
        if entry.fence_confirmed() || self.seen.wrote_since(owner, Instant(0)) {
            return None;
        }

        let wait_max = if self.has_active_peer(now) {
            Duration(BOOT_SKEW_MAX.0 + STALLED_MIN.0) + election_timeout.times(TIMEOUTS_TO_CANDIDACY)
        } else {
            BOOT_SKEW_MAX
        };
        // The last leader has this board's fence parameter if it was this board, which then goes first.
        (waited < wait_max).then(|| !entry.has_fence_param(&self.settings.fence_param))
    }

    /// Whether this winner depends on a fence that keeps failing or hangs, while no other voter could try
    /// instead. That may last until an operator comes, so it then writes only once per retry.
    pub(super) fn is_blocked_alone(&self, now: Instant) -> bool {
        self.inputs.kind.is_board()
            && !self.has_active_peer(now)
            && self
                .victims
                .iter()
                .any(|victim: &Victim| victim.blocks_takeover(now))
    }
}
