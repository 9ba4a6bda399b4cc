//! *Silences* every predecessor before this node leads: makes sure that it issues no more writes (R7).
//!
//! Each lower ballot in the log is a *victim*. Unless it is presumed dead, it first gets a grace period
//! to stop by itself. Then the platform fences it, or this node waits for its lease to expire. If neither
//! works, the candidate withdraws. W is the longest time that a write may take.
//!
//! A board that knows its peer also fences that peer before it claims a volume that has had no server. This
//! *first fence* is a victim with the candidate's own ballot, for which the kit substitutes the peer.
//!
//! The *seal* is the step before this one: the winner writes its ballot to so many blocks that every later
//! candidate sees it. The `safety` module describes the numbered rules and assumptions.

use super::claim::Claim;
use super::{Next, Transition, VoterStage};
use crate::bounds::{ASK_TIME, FENCE_RETRY_PAUSE, FENCE_TRIES, Limits, RING_PAUSE};
use crate::election::rules::seal::Blocks;
use crate::election::rules::succession;
use crate::election::voter::Voter;
use crate::format::ids::Ballot;
use crate::format::{LogEntry, PackedEntry};
use crate::platform::event::{Event, Fault, GaveUp, Silenced};
use crate::platform::fence::{FenceOutcome, FenceRequest};
use crate::platform::time::{Duration, Instant};
use crate::safety::{self, Rule};

/// The stage that silences the predecessors. It follows the seal. If the log is crowded, it also
/// runs before the seal.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(in crate::election) struct Silence {
    pub(super) ballot: Ballot,
    /// False if this stage runs before the seal, to free a crowded log.
    pub(super) sealed: bool,
    /// When this stage began. The wait for a predecessor's lease counts from here.
    pub(super) since: Instant,
    /// When the candidate gives up, if a predecessor without a lease is still not silent.
    pub(super) until: Instant,
    /// A power fence of this sealed ballot is running, so a leader that responds again does not end the ballot.
    pub(super) is_committed: bool,
    /// When the bell was last rung for a predecessor that is asked to stop.
    rang: Option<Instant>,
}

/// The stage in which a candidate waits for the answers to its fences, and then gives up.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(in crate::election) struct Withdraw {
    pub(super) ballot: Ballot,
    /// The ballot is in the election log, so the blocks that list it must be overwritten.
    pub(super) in_log: bool,
    pub(super) why: GaveUp,
}

/// A predecessor.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(in crate::election) struct Victim {
    pub(in crate::election) ballot: Ballot,
    /// The time within which its lease guarantees silence, or 0. The rest of the entry stays in the log.
    quiet_ms: u32,
    state: VictimState,
    /// Earliest time of the next fence attempt.
    pub(super) due: Instant,
}

/// The predecessors of this node's ballot. They are kept until the next `Silence` begins.
pub(in crate::election) type Victims = heapless::Vec<Victim, { Limits::CAPACITY.log_entries }>;

/// How far a predecessor is silenced.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum VictimState {
    /// The victim has time to stop by itself.
    Grace,
    /// The victim must be fenced.
    FenceDue { attempt: u16 },
    /// A fence request is in flight.
    Fencing { attempt: u16 },
    /// This node waits until the victim's lease has expired.
    Waiting,
    /// The fence was confirmed: the victim issues no more writes.
    Fenced,
    /// The victim is silent without a fence.
    Silent,
}

impl Victim {
    pub(super) const fn is_silent(&self) -> bool {
        matches!(self.state, VictimState::Fenced | VictimState::Silent)
    }

    /// Whether a fence request is in flight.
    pub(super) const fn is_being_fenced(&self) -> bool {
        matches!(self.state, VictimState::Fencing { .. })
    }

    /// Whether its fence failed so often that another voter should try.
    const fn was_refused(&self) -> bool {
        matches!(self.state, VictimState::FenceDue { attempt } if attempt > FENCE_TRIES)
    }

    /// Whether only a fence can silence it, and that keeps failing or takes long.
    pub(in crate::election) fn blocks_takeover(&self, now: Instant) -> bool {
        let (VictimState::FenceDue { attempt } | VictimState::Fencing { attempt }) = self.state else {
            return false;
        };
        self.quiet_ms == 0 && (attempt > FENCE_TRIES || now.since(self.due) >= ASK_TIME)
    }

    /// Whether the victim is silent, or only waits for its fence to be requested.
    pub(super) const fn is_fence_due(&self) -> bool {
        self.is_silent() || matches!(self.state, VictimState::FenceDue { .. })
    }

    /// Whether only a fence can silence it, and that has failed at least twice.
    #[cfg(all(feature = "store", feature = "voter"))]
    pub(in crate::election) const fn resists_fence(&self) -> bool {
        self.quiet_ms == 0 && matches!(self.state, VictimState::FenceDue { attempt: 3.. })
    }

    pub(in crate::election) fn fence_confirmed(&self) -> bool {
        self.state == VictimState::Fenced
    }
}

impl Silence {
    /// Lists the victims of `ballot`, and starts their grace periods.
    pub(super) fn begin(now: Instant, ballot: Ballot, sealed: bool, voter: &mut Voter) -> Self {
        voter.victims.clear();
        voter.seen.overflow.evicting = Blocks::NONE;

        let mut longest_grace = Duration::ZERO;
        for entry in succession::victims(&voter.seen.log, ballot) {
            let grace = voter.grace_period(entry.ballot());
            longest_grace = longest_grace.max(grace);
            let victim = Victim {
                ballot: entry.ballot(),
                quiet_ms: entry.quiet_ms(),
                state: VictimState::Grace,
                due: now + grace,
            };
            debug_assert!(!voter.victims.is_full(), "R7: no victim is dropped");
            // Cannot fail: this list is as large as the log.
            let _ = voter.victims.push(victim);
        }

        if sealed {
            voter.emit(Event::Sealed(ballot));
        }
        Self {
            ballot,
            sealed,
            since: now,
            // A leader that steps down gets up to W more before it is fenced.
            until: now + longest_grace + voter.victims_write_time + voter.settings.fence_time_max,
            is_committed: false,
            rang: None,
        }
    }

    /// Whether the ballot is sealed, and every predecessor is silent.
    pub(in crate::election) fn is_over(&self, voter: &Voter) -> bool {
        self.sealed && voter.victims.iter().all(Victim::is_silent)
    }

    /// Advances every victim, and moves on when all are silent. Withdraws if a victim without a lease
    /// cannot be fenced in time, or its fence keeps failing while another voter could try.
    pub(in crate::election) fn advance(&self, now: Instant, voter: &mut Voter) -> Transition {
        let has_active_peer = voter.has_active_peer(now);
        // A board whose fence keeps failing, with no other voter to try instead, stays in this stage past the
        // deadline. Its first candidacy has reported the timeout, and each further one would cost a seal.
        let is_overdue = self.until < now && !(voter.is_blocked_alone(now) && voter.holdoff.is_retrying());
        let mut refused = None;
        for at in 0..voter.victims.len() {
            let mut victim = voter.victims[at];
            if let Err(why) = voter.advance_victim(now, self.since, &mut victim) {
                refused = Some(why);
            // Only a victim without a lease (`quiet_ms` is 0) is a reason to give up. A lease runs out.
            } else if !victim.is_silent()
                && victim.quiet_ms == 0
                && (is_overdue || (victim.was_refused() && has_active_peer))
            {
                refused = Some(GaveUp::FenceRefused(victim.ballot));
            }
            voter.victims[at] = victim;
        }

        if voter.victims.iter().all(Victim::is_silent) {
            return self.all_are_silent(now, voter);
        }
        (refused.map(|why| self.withdraw(why)), Next::Vote)
    }

    /// The stage that gives this ballot up when its fences are answered.
    pub(super) const fn withdraw(&self, why: GaveUp) -> VoterStage {
        VoterStage::Withdraw(Withdraw {
            ballot: self.ballot,
            in_log: self.sealed,
            why,
        })
    }

    /// After the seal, proceeds to the claim. Before it, first frees log space for this ballot, by
    /// purging (R11) and by further rounds of fencing (R12), and then seals.
    fn all_are_silent(&self, now: Instant, voter: &mut Voter) -> Transition {
        // More ballots may fit into the log once the blocks that list the evicted ones are overwritten.
        if voter.seen.overflow.is_evicting() {
            return (None, Next::Vote);
        }

        if !self.sealed && !voter.has_log_space(now) {
            let is_new =
                |entry: &PackedEntry| voter.victims.iter().all(|victim| victim.ballot != entry.ballot());
            if succession::victims(&voter.seen.log, self.ballot).any(is_new) {
                // R12: more ballots now fit into the log, and must be fenced too.
                let next_round = Self::begin(now, self.ballot, false, voter);
                return (Some(VoterStage::Silence(next_round)), Next::Vote);
            }
            if voter.seen.may_purge() && now < self.until {
                return (None, Next::Vote);
            }

            // This voter continues to purge as a follower, if there is anything to purge.
            voter.emit(Event::Fault(Fault::LogAlmostFull));
            let stays = voter.victims.first().map_or(self.ballot, |victim| victim.ballot);
            return (Some(self.withdraw(GaveUp::FenceRefused(stays))), Next::Vote);
        }

        if !self.sealed {
            // This stage runs again after the seal (R7), and finds these confirmed fences in the log.
            return (Some(voter.begin_seal(self.ballot)), Next::Vote);
        }

        if self.owes_first_fence(voter) {
            return self.begin_first_fence(now, voter);
        }

        debug_assert!(
            self.is_over(voter),
            "R7: sealed and all victims silent before the claim"
        );
        (
            Some(VoterStage::Claim(Claim::begin(self.ballot))),
            Next::ReadSuperAgain,
        )
    }

    /// The peer may work on in an outage of a medium that this one has replaced.
    fn owes_first_fence(&self, voter: &Voter) -> bool {
        voter.fences_first()
            && voter.seen.server().is_none()
            && voter
                .victims
                .last()
                .is_none_or(|victim| victim.ballot != self.ballot)
            && safety::fences_first()
    }

    fn begin_first_fence(&self, now: Instant, voter: &mut Voter) -> Transition {
        // Cannot fail: this list is as large as the log, whose entry for this ballot is no victim.
        let _ = voter.victims.push(Victim {
            ballot: self.ballot,
            quiet_ms: 0,
            state: VictimState::FenceDue { attempt: 1 },
            due: now,
        });

        let until = now + voter.settings.fence_time_max;
        // The fence's answer ends the pause.
        (
            Some(VoterStage::Silence(Self { until, ..*self })),
            Next::Pause(voter.latency.cycle()),
        )
    }

    /// Whether the doorbell is to be rung for a predecessor that may still stop.
    pub(super) fn wants_to_ring(&self, now: Instant, voter: &Voter) -> bool {
        let is_in_grace = |victim: &Victim| victim.state == VictimState::Grace;
        self.rang.is_none_or(|last| now.since(last) >= RING_PAUSE) && voter.victims.iter().any(is_in_grace)
    }

    pub(super) const fn has_rung(&mut self, now: Instant) {
        self.rang = Some(now);
    }
}

impl Withdraw {
    /// Gives up once all requested fences are answered.
    pub(super) fn advance(&self, now: Instant, voter: &mut Voter) -> Option<VoterStage> {
        if voter.victims.iter().any(Victim::is_being_fenced) {
            return None;
        }
        Some(voter.give_up(now, self.ballot, self.in_log, self.why))
    }
}

impl VoterStage {
    /// Whether fences of predecessors may still be in flight.
    const fn awaits_fences(&self) -> bool {
        matches!(self, Self::Silence(_) | Self::Withdraw(_))
    }

    /// Whether this winner has silenced all victims before its seal, so that it may evict them (R12).
    pub(in crate::election) fn may_evict(&self, voter: &Voter) -> bool {
        matches!(self, Self::Silence(silence) if !silence.sealed)
            && voter.victims.iter().all(Victim::is_silent)
    }

    /// The next predecessor to fence.
    pub(in crate::election) fn next_fence(&self, now: Instant, voter: &mut Voter) -> Option<FenceRequest> {
        // A candidate whose leader is back gives up after its next collect.
        if !matches!(self, Self::Silence(_))
            || !voter.inputs.membership.wanted
            || voter.inputs.leader.holds_back
        {
            return None;
        }

        // Retry a fence only after rereading the region. Another leader may have silenced the victim
        // while this node was frozen or had no disk, and the victim's host may be in use again.
        let began = voter.seen.collect_began;
        let completed = voter.seen.seal.has_completed();
        let log = &mut voter.seen.log;
        for victim in &mut voter.victims {
            if let VictimState::FenceDue { attempt } = victim.state
                && victim.due <= now
                && (attempt == 1 || (completed && victim.due <= began))
                // The log keeps a rid's highest ballot, and fencing the rid covers all its ballots. A
                // victim that has left the log is void or stopped, which the next cycle detects.
                && let Some(entry) = &log.of_rid(victim.ballot.rid)
            {
                victim.state = VictimState::Fencing { attempt };
                let victim = victim.ballot;
                let attempt = attempt.into();
                if safety::left_out(Rule::FenceConfirmed) {
                    log.confirm_fence(victim);
                }

                voter.emit(Event::Fencing { victim, attempt });
                return Some(FenceRequest {
                    victim: LogEntry {
                        ballot: victim,
                        ..*entry
                    },
                    attempt,
                });
            }
        }
        None
    }

    /// Handles a fence outcome. Unless it is `Drained`, a victim's write may still land for W (A4).
    pub(in crate::election) fn fence_answered(
        &self,
        now: Instant,
        ballot: Ballot,
        outcome: FenceOutcome,
        voter: &mut Voter,
    ) {
        if !self.awaits_fences() {
            return;
        }
        let Some(victim) = voter.victims.iter_mut().find(|victim| victim.ballot == ballot) else {
            return;
        };
        let VictimState::Fencing { attempt } = victim.state else {
            return;
        };

        let event = match outcome {
            FenceOutcome::Done | FenceOutcome::Drained => {
                victim.state = VictimState::Fenced;
                if outcome == FenceOutcome::Done {
                    voter.victims_quiet_at = voter.victims_quiet_at.max(now + voter.victims_write_time);
                }
                // In the log, a confirmed first fence would end this node's own ballot.
                if ballot.rid == voter.config.rid {
                    return;
                }
                voter.seen.log.confirm_fence(ballot);
                voter.seen.purge.has_new_fence = true;
                Event::Silenced {
                    victim: ballot,
                    how: Silenced::Fenced,
                }
            }
            FenceOutcome::Failed => {
                victim.due = now + FENCE_RETRY_PAUSE;
                victim.state = VictimState::FenceDue {
                    attempt: attempt.saturating_add(1),
                };
                Event::FenceFailed {
                    victim: ballot,
                    attempt: attempt.into(),
                }
            }
        };
        voter.emit(event);
    }
}

impl Voter {
    /// Checks whether a victim has become silent, or must be fenced now (R7).
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    fn advance_victim(
        &mut self,
        now: Instant,
        sealed_at: Instant,
        victim: &mut Victim,
    ) -> Result<(), GaveUp> {
        // A silenced victim must be reported, so it waits for the next cycle if the event queue is nearly
        // full.
        if !self.has_event_space() {
            return Ok(());
        }

        let ballot = victim.ballot;
        if victim.state == VictimState::Grace {
            // `due` may be too late, if a jump of the clock was taken for a slow disk.
            victim.due = victim.due.min(sealed_at + self.grace_period(ballot).times(2));
        }

        let silent = succession::is_silent(
            ballot,
            victim.quiet_ms,
            self.seen.log.fence_confirmed(ballot),
            self.seen.peers.void_term(ballot.rid),
            self.seen.silent_up_to(),
            now.since(sealed_at),
            self.settings.clock_error_ppm,
        );
        // The order of the arms matters. A victim that is ending its ballot by itself keeps its grace period
        // even when that is overdue.
        let how = match (victim.state, silent) {
            // A requested fence may still act, so only its outcome ends the state `Fencing`.
            (VictimState::Silent | VictimState::Fenced | VictimState::Fencing { .. }, _) => return Ok(()),
            (_, Some(how)) => how,
            _ if safety::left_out(Rule::Silence) => Silenced::Fenced,
            (VictimState::Grace, None) if self.is_withdrawing(now, sealed_at, victim) => return Ok(()),
            (VictimState::Grace, None) if victim.due <= now => {
                victim.due = now;
                victim.state = match (self.settings.can_fence, victim.quiet_ms) {
                    (true, _) => VictimState::FenceDue { attempt: 1 },
                    // Without a fence, only the end of a lease can silence the victim.
                    (false, 0) => return Err(GaveUp::CannotFence(ballot)),
                    (false, _) => VictimState::Waiting,
                };
                return Ok(());
            }
            _ => return Ok(()),
        };

        victim.state = match how {
            Silenced::FencedBefore => {
                // The log does not say when that fence was confirmed, so the wait for a last write starts
                // now.
                self.victims_quiet_at = self.victims_quiet_at.max(now + self.victims_write_time);
                VictimState::Fenced
            }
            _ => VictimState::Silent,
        };
        self.emit(Event::Silenced { victim: ballot, how });
        Ok(())
    }

    /// How much time a predecessor gets to stop by itself.
    fn grace_period(&self, ballot: Ballot) -> Duration {
        if self.is_dead(ballot) {
            Duration::ZERO
        } else if self.seen.server() == Some(ballot) {
            // This includes a leader between the two writes of its clean stop.
            ASK_TIME.max(self.latency.longest_io().times(4))
        } else {
            // A candidate gives up by itself once a collect has shown it this higher ballot (R5).
            let slowest = self.seen.peers.slowest_cycle(self.seen.collect_began);
            self.latency.election_timeout(slowest, 0)
        }
    }

    /// Whether this leader was presumed dead, and has not been seen to write since.
    fn is_dead(&self, ballot: Ballot) -> bool {
        let peer = self.seen.peers.owner(ballot);
        let writes = |since| peer.is_some_and(|peer| peer.is_active(since));
        self.dead
            .is_some_and(|(dead, since)| dead == ballot && !writes(since))
    }

    /// Whether the victim is ending its ballot by itself, so that its fence can wait.
    ///
    /// - A leader may be waiting for the last write of its own predecessor. It gets W or its quiet
    ///   time more, whichever is longer.
    /// - A candidate may be waiting for its own fences, and gets half of `fence_time_max`. After a
    ///   write that stalled or failed it seems dead for W (R2), so it gets that long at least.
    fn is_withdrawing(&self, now: Instant, sealed_at: Instant, victim: &Victim) -> bool {
        let ballot = victim.ballot;
        // This holds even if one copy of the superblock has the victim's clean stop already.
        let leads = self.seen.server() == Some(ballot);
        let (since, timeout) = if leads {
            let quiet = Duration::from_millis(victim.quiet_ms.into()).max(self.victims_write_time);
            (self.recently(now), ASK_TIME + quiet)
        } else {
            let stall_time = self.config.write_time_max + self.grace_period(ballot);
            let since = now.back(stall_time);
            (
                since,
                stall_time.max(Duration(self.settings.fence_time_max.0 / 2)),
            )
        };

        let owner = self.seen.peers.owner(ballot);
        owner.is_some_and(|peer| peer.is_active(since))
            && !self.is_dead(ballot)
            && now.since(sealed_at) < timeout
    }
}
