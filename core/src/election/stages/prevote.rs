//! The pre-vote stage. Before it raises the term, a *pre-candidate* finds out whether a quorum would
//! elect it, and whether the leader that the superblock names is dead.
//!
//! It *rings* the doorbell by writing that block. A live leader *answers* in the quorum region, with its
//! voter count. `rules::prevote` makes the decision, and this file handles the timing.
//!
//! *Seats* are the two leader slots of a volume without a fence.
//!
//! # Detecting a dead leader
//!
//! - **Ring before disconnecting.** A voter pings the leader every 375 ms, rings the doorbell after 750 ms
//!   without a response, and disconnects after 3 s. Only ping responses show liveness, because any other
//!   message may have been delayed. The network may merely be slow, so during these 3 s the voter does not
//!   challenge a leader that answers the doorbell, even if the connection breaks.
//! - **The doorbell depends only on the disk.** A leader polls it twice per second regardless of network
//!   traffic. Otherwise an attacker who delays packets could suppress the polling and have it fenced.
//! - **A starting leader keeps writing** while another voter is active, but pauses for one cycle after each
//!   write. On a disk that takes one request at a time, its server would otherwise get one request per
//!   cycle. The pause is at most the cycle time that the write has published, and 500 ms, so the next write
//!   comes within the two cycles below. It ends when a lease is due for renewal.
//! - **A leader that is stepping down keeps writing** to the region, so that it is not presumed dead.
//! - **Doorbell timeout.** A voter presumes the leader dead after the time in the table, plus two cycles
//!   for the leader to answer and two to read the answer. It assumes that the leader's cycles take at least
//!   as long as its own. A crash notice skips the wait. If the voter could not ring for 3 s, the wait
//!   restarts, because a leader answers only while the doorbell rings.
//!
//!   The leader publishes its cycle time with each region write. If its disk latency then rises above
//!   100 ms, it may answer too late.
//!
//!   | case | time |
//!   |---|---|
//!   | this voter has seen the leader write, and the leader's newest block holds a doorbell answer (its disk may just be stalling) | 5.6 s |
//!   | the same, if the quorum is one and the leader has written during this pre-vote or the preceding 3 s. Also if this voter was never connected, and the leader's last answer counts no other voter | W + 0.6 s, at least 4.2 s |
//!   | otherwise | 1.2 s |
//!
//! A standby without a network that can elect itself rings every 750 ms, and its leader writes once per
//! ring. The timeout counts from the first unanswered ring.

use super::candidate::Candidate;
use super::{Next, Transition, VoterStage};
use crate::bounds::{
    ANSWER_INTERVAL_MIN, ANSWERING_STALLED_MIN, BACKOFF_MAX, BACKOFF_MIN, BELL_INTERVAL, DEAD_AFTER_MIN,
    MUCH_SLOWER, OUTVOTED_TIME, RING_PAUSE, RINGING_TIME, SEAT_DEAD_AFTER_MIN, SEAT_STALLED_MIN,
    STALL_MARGIN, STALLED_MIN,
};
use crate::election::inputs::Eviction;
use crate::election::rules::prevote::{LeaderSeen, Verdict, judge};
use crate::election::rules::votes::Peer;
use crate::election::voter::Voter;
use crate::election::{Eagerness, Lost};
use crate::format::ids::Ballot;
use crate::format::{Answer, VoteKind};
use crate::platform::detection::Detection;
use crate::platform::event::Event;
use crate::platform::time::{Duration, Instant};

/// On a slow disk a pre-candidate rings once per cycle. A gap of this many cycles means that it stalled.
const CYCLES_PER_RING_MAX: u64 = 4;

/// The pause of a voter that has passed its pre-vote, but finds no space in the log or no term left.
const CANDIDACY_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A pre-vote.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(in crate::election) struct PreVote {
    /// When this pre-vote began, or `leader` last changed.
    pub(in crate::election) since: Instant,
    /// The leader that the superblock names.
    pub(in crate::election) leader: Option<Ballot>,
    /// When the first unanswered ring was written, and when the last one. The leader's timeout counts from
    /// the first.
    rang: Option<(Instant, Instant)>,
    /// The leader has answered the last ring, and owes no write before the next one.
    is_answered: bool,
    /// A block of the leader has appeared in a region that had none.
    has_appeared: bool,
    /// When the verdict became `Outvoted`.
    outvoted: Option<Instant>,
    /// When the pre-vote first passed.
    pub(in crate::election) passed: Option<Instant>,
    /// The length of the [`BackOff`] that follows if this voter stays outvoted.
    backoff: Duration,
    /// The voters that would vote for this one, including itself.
    pub(in crate::election) votes: u16,
}

/// The backoff of a pre-candidate with too few votes to depose a live leader.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(in crate::election) struct BackOff {
    until: Instant,
    /// The length of this backoff. The next one is twice as long.
    backoff: Duration,
    /// The leader that has answered.
    leader: Ballot,
}

impl PreVote {
    pub(super) fn begin(now: Instant, backoff: Duration, voter: &mut Voter) -> Self {
        // Supporters echo this number, so their blocks from an earlier pre-vote do not count.
        voter.published.round = voter.published.round.wrapping_add(1);
        Self::new(now, voter.seen.live_server(), backoff, 0)
    }

    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    const fn new(now: Instant, leader: Option<Ballot>, backoff: Duration, votes: u16) -> Self {
        Self {
            since: now,
            leader,
            rang: None,
            is_answered: false,
            has_appeared: false,
            outvoted: None,
            passed: None,
            backoff,
            votes,
        }
    }

    /// Whether the leader answers, and this voter cannot depose it.
    pub(in crate::election) const fn is_outvoted(&self) -> bool {
        self.outvoted.is_some()
    }

    /// Whether this voter has become a standby for a live leader that it cannot reach. It then writes
    /// less often, to limit flash wear.
    pub(in crate::election) fn is_standing_by(&self, now: Instant, voter: &Voter) -> bool {
        let is_settled = self
            .outvoted
            .is_some_and(|since| now.since(since) >= OUTVOTED_TIME);
        is_settled && voter.one_voter_fences()
    }

    /// Whether this voter needs no votes, and has rung for an unresponsive leader. One region read at the
    /// end of the timeout is then enough.
    pub(in crate::election) fn awaits_only_the_leader(&self, now: Instant, voter: &Voter) -> bool {
        let is_silent =
            |leader: Ballot| voter.suspects(now, leader) && !voter.seen.wrote_since(leader.rid, self.since);
        voter.seen.quorum_count() == 1
            && self.leader.is_some_and(is_silent)
            // `until_dead` returns the maximum while no timeout is running.
            && self.until_dead(now, voter) != Duration(u64::MAX)
    }

    /// Counts supporters and checks the leader. Then becomes a candidate, backs off, or keeps asking.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(super) fn advance(&mut self, now: Instant, voter: &mut Voter) -> Transition {
        // The rings and timeouts so far apply only to the leader for which they began.
        let leader = voter.seen.live_server();
        if !Ballot::same(&self.leader, &leader) {
            *self = Self::new(now, leader, BACKOFF_MIN, self.votes);
        }

        // A leader answers only while the doorbell rings. A voter that could not ring for a while has
        // missed the answer, and must restart its timeout.
        let gap = RINGING_TIME.max(voter.latency.cycle().times(CYCLES_PER_RING_MAX));
        self.rang.take_if(|(_, last)| now.since(*last) >= gap);

        let since = self.since.max(voter.recently(now));
        let me = voter.config.rid;
        let round = voter.published.round;
        let votes = 1 + voter.seen.peers.supporters(me, round, since);
        let needed = voter.seen.quorum_count();
        if votes != self.votes {
            voter.emit(Event::Asking { votes, needed });
        }
        self.votes = votes;

        let seen = self.check_leader(now, voter);
        // To depose a live leader, this voter must expect to keep more voters than that one has. A voter
        // that is cut off would keep only itself.
        let likely = if voter.inputs.fitness.is_cut_off {
            1
        } else {
            voter.yielded.expected_voters(votes)
        };
        let verdict = judge(votes, likely, needed, seen);
        self.outvoted = (verdict == Verdict::Outvoted).then(|| self.outvoted.unwrap_or(now));

        if verdict == Verdict::Stand && !self.defers_to_peer(now, voter) {
            if voter.inputs.membership.eviction != Eviction::None && leader.is_none() {
                // As leader it would only stop again.
                voter.inputs.membership.eviction = Eviction::PreventsCandidacy;
                return (None, Next::Pause(BELL_INTERVAL));
            }

            return match Candidate::begin(now, voter) {
                // The candidate's own vote may be enough.
                Some(candidate) => match &candidate.count_votes(now, voter) {
                    Some(stage) => (Some(*stage), Next::Vote),
                    None => (Some(VoterStage::Candidate(candidate)), Next::Vote),
                },
                // The log has no space for this ballot. Each write advances the purge that frees some.
                None if voter.seen.blocks_to_purge().is_some() => (None, voter.vote_as_follower(now)),
                None => (None, Next::Pause(CANDIDACY_RETRY_PAUSE)),
            };
        }

        match (self.leader, self.outvoted) {
            // A voter that can elect itself never pauses, or it would miss the death of the leader.
            (Some(leader), Some(since)) if needed > 1 && now.since(since) >= OUTVOTED_TIME => {
                let back_off = BackOff {
                    until: now + self.backoff,
                    backoff: self.backoff,
                    leader,
                };
                (Some(VoterStage::BackOff(back_off)), Next::Pause(BELL_INTERVAL))
            }
            _ => (None, voter.vote_as_follower(now)),
        }
    }

    /// Whether this voter lets another one become a candidate first.
    ///
    /// If all became candidates at once, each would vote for itself, and none would win. So the highest
    /// rid goes first, unless its disk is much slower or its host is cut off. The others wait for one
    /// election timeout.
    fn defers_to_peer(&mut self, now: Instant, voter: &Voter) -> bool {
        if voter.holdoff.is_turn_of_others(now) && voter.has_active_peer(now) {
            return true;
        }

        let recently = voter.recently(now);
        let own_cycle = voter.latency.cycle();
        let slowest = voter.seen.peers.slowest_cycle(recently);
        let timeout = voter.latency.election_timeout(slowest, 0);
        // Among boards that were powered on together, the last leader has precedence over the order below.
        if let Some(waits) = voter.awaits_last_leader(now, now.since(self.since), timeout) {
            return waits;
        }

        let is_unreachable = voter.seems_unreachable();
        let has_better_peer = voter
            .seen
            .peers
            .active(recently.max(self.since))
            .filter(|peer| peer.kind == VoteKind::Ask)
            .any(|peer| {
                // A reachable voter beats an unreachable one, then a much faster disk wins, and last the
                // higher rid.
                if peer.unreachable() != is_unreachable {
                    is_unreachable
                } else if own_cycle > peer.cycle().times(MUCH_SLOWER) {
                    true
                } else if peer.cycle() > own_cycle.times(MUCH_SLOWER) {
                    false
                } else {
                    peer.rid > voter.config.rid
                }
            });
        let since = *self.passed.get_or_insert(now);
        has_better_peer && now.since(since) < timeout
    }

    /// Checks the leader that the superblock names. It counts as dead if the node has reported that
    /// (`Lost::died`), or if it does not answer the doorbell in time.
    fn check_leader(&mut self, now: Instant, voter: &mut Voter) -> LeaderSeen {
        let Some(leader) = self.leader else {
            return LeaderSeen::None;
        };
        if now < voter.inputs.leader.patient_until {
            return LeaderSeen::MayAnswer;
        }
        if voter.has_died(leader) {
            voter.dead = Some((leader, now));
            return LeaderSeen::Dead;
        }

        // The first block that this voter finds of the leader restarts the timeout. This counts only once,
        // because a full peer table may drop a dead leader and add it again.
        if voter.seen.peers.owner(leader).is_some_and(Peer::is_new)
            && !core::mem::replace(&mut self.has_appeared, true)
        {
            self.leader_wrote(now);
        }

        let (answer, timeout) = voter.answer_and_timeout(leader, self.since);
        // A standby that rings for as long as its network is down gets only one write per ring. So after an
        // answer, the timeout waits for the next ring.
        self.is_answered |= answer.is_some()
            && voter.one_voter_fences()
            && voter.seen.wrote_since(leader.rid, voter.seen.collect_began);
        // Blocks outlive their writers, so an answer counts only if the leader was recently seen to write.
        let lately = self.since.max(now.back(timeout));
        if let (Some(answer), true) = (answer, voter.seen.wrote_since(leader.rid, lately)) {
            voter.dead = None;
            // The network may only be slow or briefly down, so a live leader gets `silence_max` to respond.
            let lost_lately = |lost: Lost| now.since(lost.heard) < voter.config.silence_max;
            return if voter.inputs.leader.lost.is_some_and(lost_lately) {
                LeaderSeen::MayAnswer
            } else {
                LeaderSeen::Answers(answer)
            };
        }

        match self.rang {
            Some((first, _)) if now.since(first) > timeout && !self.is_answered => {
                // A leader that steps down still writes, but does not answer. It gets time to stop.
                let writes = voter.seen.wrote_since(leader.rid, voter.recently(now));
                voter.dead = (!writes).then_some((leader, now));
                LeaderSeen::Dead
            }
            _ => LeaderSeen::MayAnswer,
        }
    }

    /// The time left until a leader that does not answer counts as dead. Returns the maximum if no
    /// such wait is running.
    pub(in crate::election) fn until_dead(&self, now: Instant, voter: &Voter) -> Duration {
        let dead_at = self.leader.zip(self.rang).map(|(leader, (first, _))| {
            let (_, timeout) = voter.answer_and_timeout(leader, self.since);
            // `check_leader` requires that more than the timeout has passed.
            first + timeout + Duration(1)
        });
        match dead_at.map_or(Duration::ZERO, |dead_at| dead_at.since(now)) {
            Duration::ZERO => Duration(u64::MAX),
            left => left,
        }
    }

    /// Whether no other voter but the leader takes part. A follower grants the pre-vote only in its next
    /// block, so a pre-candidate must read often while there is one.
    pub(in crate::election) fn is_alone(&self, now: Instant, voter: &Voter) -> bool {
        let leader = self.leader.map(|leader| leader.rid);
        let mut others = voter.seen.peers.taking_part(voter.recently(now));
        self.votes <= 1 && others.all(|peer| Some(peer.rid) == leader)
    }

    /// Whether this voter waits only for votes, which should come soon.
    pub(in crate::election) fn expects_votes(&self, now: Instant, voter: &Voter) -> bool {
        let died = self.leader.is_some_and(|leader| voter.has_died(leader));
        let is_invited = self.leader.is_none() && voter.eagerness() == Eagerness::Invited;
        let since = self.passed.or((died || is_invited).then_some(self.since));
        since.is_some_and(|since| since >= voter.recently(now))
    }

    /// Whether a ring is due. A leader that is known to have died needs none.
    pub(super) fn wants_to_ring(&self, now: Instant, voter: &Voter) -> bool {
        self.leader.is_some_and(|leader| !voter.has_died(leader))
            && self
                .rang
                .is_none_or(|(_, last)| now.since(last) >= voter.detection.scale(RING_PAUSE))
    }

    /// Restarts the timeout, because the leader has written but has not counted its voters yet. The
    /// ringing continues, because the leader stops counting when the doorbell is quiet.
    pub(super) fn leader_wrote(&mut self, now: Instant) {
        if let Some((first, _)) = &mut self.rang {
            *first = now;
        }
    }

    /// Records a ring. It starts the leader's timeout, unless an earlier ring is still unanswered.
    pub(super) fn has_rung(&mut self, now: Instant) {
        if core::mem::take(&mut self.is_answered) {
            self.rang = None;
        }
        self.rang = Some((self.rang.map_or(now, |(first, _)| first), now));
    }
}

impl BackOff {
    /// Starts another pre-vote when the backoff ends, another voter starts one, or the leader reports
    /// that it is cut off.
    pub(super) fn advance(&self, now: Instant, voter: &mut Voter) -> Transition {
        if voter.seen.live_server() != Some(self.leader) {
            return (Some(voter.become_follower(now)), voter.vote_as_follower(now));
        }
        let is_cut_off = |leader: &Peer| leader.unreachable() && leader.is_active(voter.seen.collect_began);
        let should_take_over =
            !voter.seems_unreachable() && voter.seen.peers.owner(self.leader).is_some_and(is_cut_off);

        if self.until <= now || voter.seen.pre_candidate().is_some() || should_take_over {
            let backoff = self.backoff.times(2).min(BACKOFF_MAX);
            let stage = VoterStage::PreVote(PreVote::begin(now, backoff, voter));
            return (Some(stage), voter.vote_as_follower(now));
        }
        let pause = self.until.since(now).min(BELL_INTERVAL);
        (None, Next::Pause(pause))
    }
}

impl Voter {
    /// The newest answer of a leader, and how long it may leave the bell unanswered in a pre-vote
    /// that began at `since`.
    fn answer_and_timeout(&self, leader: Ballot, since: Instant) -> (Option<Answer>, Duration) {
        let peer = self.seen.peers.owner(leader);
        let answer = peer.and_then(Peer::answer);
        let wrote = peer.and_then(Peer::advanced);
        // The leader polls the doorbell according to its own setting, so the longer of the two settings
        // applies.
        // A leader announces its failure-detection time in the high bits of its write number.
        let announced = Detection::announced_in(peer.map_or(0, |peer| peer.write_nr.0));
        let detection = self.detection.for_leader(announced);
        // Only an interval above the minimum indicates a slow disk.
        let interval = answer
            .map(|answer| answer.interval)
            .filter(|&interval| interval > ANSWER_INTERVAL_MIN);

        // If the leader has answered before, a stalled disk is more likely than its death.
        let stalls = wrote.is_some() && answer.is_some();
        // A standby that has just remounted finds the answer that its previous mount got.
        let is_remount = self.inputs.leader.lost.is_none() && answer.is_some_and(|answer| answer.voters == 1);
        let is_answering =
            is_remount || (stalls && peer.is_some_and(|peer| peer.is_active(since.back(RINGING_TIME))));
        let (usual, with_seats) = if stalls {
            (STALLED_MIN, SEAT_STALLED_MIN)
        } else {
            (DEAD_AFTER_MIN, SEAT_DEAD_AFTER_MIN)
        };

        // With seats nobody is fenced, so a false suspicion costs only an election. Where a single voter
        // can fence, a leader that was answering gets time for one stalled write.
        let least = if self.seen.has_seats() {
            detection.scale(usual).min(with_seats)
        } else if is_answering && self.one_voter_fences() {
            detection
                .scale(ANSWERING_STALLED_MIN)
                .max(self.victims_write_time + STALL_MARGIN)
        } else {
            detection.scale(usual)
        };
        let cycle = peer.map_or(Duration::ZERO, Peer::cycle);
        (answer, self.latency.dead_after(least, cycle, interval))
    }
}
