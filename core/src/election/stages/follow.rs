//! The first stages of a voter. In the *entry wait*, a voter that no server has admitted checks that not
//! too many others are active (A5). As a follower, it votes for other candidates until its election timer
//! expires, and then starts a pre-vote. Both decide after each collect (a read of the whole quorum
//! region).
//!
//! # Choosing a candidate
//!
//! - **A voter that cannot serve only votes.** If its server fails to start, it holds off from candidacy
//!   for 1 s, growing with each failure up to 60 s. It also gives each other voter a window to become a
//!   candidate, as long as its own stop took and at most 5.6 s.
//!   - A voter that is leaving abandons its clean unmount after two such failures, but only after this
//!     window, because the others may need its vote.
//!   - A voter whose static memory cannot hold the client table never becomes a candidate again.
//!   - After three refused fences, a candidate withdraws and waits, so that each other voter can try. That
//!     wait ends once another voter has led.
//! - **A platform may prefer a host** (`Eagerness`). A *reluctant* voter delays its pre-vote by 2 s, and an
//!   *unwilling* one never starts one. Both still vote. An *invited* voter starts as soon as the leader has
//!   stopped, and does not pause between cycles during a quick handover.
//!   - A voter that becomes unwilling ends its pre-vote. A reluctant one continues a pre-vote in progress,
//!     and may beat an invited one.
//!   - A leader without a quorum counts only pre-candidates, so it does not stop for unwilling voters that
//!     cannot reach it. They remain without a server.
//! - **Competing candidates.** The one with the lower ballot voids it, so that no successor fences it, and
//!   waits for twice the duration of a seal.
//! - **Timeouts scale with disk latency.** Each is a multiple of the cycle times that voters measure and
//!   publish. A voter discards its measurements after 20 s of idleness. A leader that has published more
//!   than 100 ms measures and publishes again after 10 s, and then measures every minute until the times
//!   are short. It publishes those results only if the old time exceeds twice that of its reads by 100 ms.
//! - **Slow voters.** A voter with a much slower disk lets others become candidates first. If it wins, the
//!   others write at most once in each of its cycles, because more writes would prevent its seal. They wait
//!   for the vote of a voter whose cycle takes up to 10 s. A quorum that needs a slower one may never elect
//!   a leader.
//! - **A candidate rereads the superblock** once in 64 cycles, and after a failure. If its ballot is
//!   covered, other voters drop it from every block that they write, so it can never be sealed, and only
//!   the superblock reveals this. A waiting pre-candidate also reads it once in 64 cycles.

use super::prevote::PreVote;
use super::{Next, Transition, VoterStage};
use crate::bounds::{
    BACKOFF_MIN, CROWDED_ENTRY_WAIT_MAX, ELECTION_TIMEOUT_MIN, ENTRY_WAIT_MAX, RELUCTANCE, VOTERS_MAX,
};
use crate::election::Eagerness;
use crate::election::rules::votes::Peer;
use crate::election::voter::Voter;
use crate::format::VolumeFormat;
use crate::format::ids::{Ballot, Rid, Term};
use crate::platform::detection::Detection;
use crate::platform::event::{Event, Fault};
use crate::platform::time::{Duration, Instant};

/// The entry wait. A voter that no server has admitted makes two collects before its first write,
/// with a random wait between them.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(in crate::election) struct Entry {
    /// When the second collect is due; `None` before the first.
    wait_until: Option<Instant>,
}

/// An election timer. Its length is computed at each check, because the speed of the disk changes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(in crate::election) struct ElectionTimer {
    pub(in crate::election) since: Instant,
    /// The random number that decides the length.
    pub(in crate::election) random: u32,
    pub(in crate::election) kind: TimerKind,
}

/// The purpose of an election timer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(in crate::election) enum TimerKind {
    /// The first timer since this node lost its server.
    Fresh,
    /// Any later timer.
    Plain,
    /// The long timer of a voter that was beaten or has just stopped.
    StandsBack,
}

impl VoterStage {
    /// Begins to take part.
    pub(in crate::election) fn enter(now: Instant, voter: &mut Voter) -> Self {
        voter.seen.forget_region();
        if voter.inputs.membership.admitted {
            Self::Follow(voter.timer(now, TimerKind::Fresh))
        } else {
            Self::Entry(Entry { wait_until: None })
        }
    }

    /// Decides for a voter without a ballot.
    pub(super) fn follow(&mut self, now: Instant, voter: &mut Voter) -> Transition {
        if !voter.inputs.membership.wanted {
            return self.leave_election(voter);
        }

        voter.yielded.expire(now);
        // The first collect fixes the term up to which this voter abstains. It votes only in later ones.
        let on_disk = voter.highest_term();
        voter.published.abstain_up_to.get_or_insert(on_disk);
        let voted = voter.adopt_term_and_vote();

        // A voter that has just voted for another one, or sees one taking over, ends its pre-vote and
        // restarts its timer.
        let rival = voter.seen.rival();
        let beaten = voted || rival.is_some();
        let is_unwilling = voter.eagerness() == Eagerness::Unwilling;
        let stage = match self {
            Self::Entry(entry) => return entry.advance(now, voter),
            Self::PreVote(_) | Self::BackOff(_) if is_unwilling => voter.become_follower(now),
            // The named leader looks like a rival until it has answered the doorbell. Its writes only
            // restart the timeout for that answer.
            Self::PreVote(pre_vote) if !beaten || (!voted && Ballot::same(&rival, &pre_vote.leader)) => {
                if beaten {
                    pre_vote.leader_wrote(now);
                }
                return pre_vote.advance(now, voter);
            }
            _ if beaten => voter.become_follower(now),
            Self::BackOff(back_off) => return back_off.advance(now, voter),
            Self::Follow(timer) if voter.may_prevote(now, *timer) => {
                let mut pre_vote = PreVote::begin(now, BACKOFF_MIN, voter);
                if voter.is_last_of_pair() {
                    // Nobody could answer a request, so the pre-vote decides on this collect.
                    let (stage, next) = pre_vote.advance(now, voter);
                    return (stage.or(Some(Self::PreVote(pre_vote))), next);
                }
                Self::PreVote(pre_vote)
            }
            _ => return (None, voter.vote_as_follower(now)),
        };
        (Some(stage), voter.vote_as_follower(now))
    }

    /// Leaves the election once this voter's void ballots are published. A voter that never wrote
    /// successfully has nothing to void. It leaves at once, because others may wait for that.
    fn leave_election(&self, voter: &mut Voter) -> Transition {
        let void_is_pending = voter.published.void_due || voter.published.void_to_erase.is_some();
        if void_is_pending && voter.published.wrote && !matches!(self, Self::Entry(_)) {
            return (None, Next::Vote);
        }
        voter.dead = None;
        (Some(Self::Off), Next::Sleep)
    }
}

impl Entry {
    /// Starts the wait after the first collect. After the second, becomes a follower, unless too many
    /// others have written in between.
    fn advance(&mut self, now: Instant, voter: &mut Voter) -> Transition {
        let random = voter.random();
        let Some(until) = self.wait_until else {
            let crowded = voter.seen.peers.iter().count() > VOTERS_MAX / 2;
            let longest = if crowded {
                CROWDED_ENTRY_WAIT_MAX
            } else {
                ENTRY_WAIT_MAX
            };
            let pause = longest.drawn(random);
            self.wait_until = Some(now + pause);
            return (None, Next::Pause(pause));
        };
        if now < until {
            return (None, Next::Pause(until.since(now)));
        }

        // `Instant(0)` counts every voter that was seen to write since the peer table was cleared.
        let active = voter.seen.peers.count_active(Instant(0));
        if active >= voter.seen.voters_max() - 1 {
            voter.emit(Event::Fault(Fault::TooManyVoters {
                active: active as u16,
            }));
            // Start over, so that only the voters that still write count next time.
            voter.seen.peers.clear();
            self.wait_until = None;
            return (None, Next::Pause(CROWDED_ENTRY_WAIT_MAX));
        }

        let kind = if voter.is_board_elector() {
            TimerKind::Fresh
        } else {
            TimerKind::Plain
        };
        (Some(VoterStage::Follow(voter.timer(now, kind))), Next::Vote)
    }
}

impl Voter {
    /// Whether an election timer has expired. Its length follows the present cycle time, so one
    /// slow cycle or a jump of the clock does not delay a later election. The long timer applies
    /// only while another voter takes part.
    pub(super) fn has_expired(&self, now: Instant, timer: ElectionTimer) -> bool {
        let recently = self.recently(now);
        let slowest = self.seen.peers.slowest_cycle(recently);
        let length = if timer.kind == TimerKind::StandsBack && self.has_active_peer(now) {
            self.latency.stand_back(slowest, timer.random)
        } else {
            self.latency.election_timeout(slowest, timer.random)
        };
        now.since(timer.since) >= length && !self.yielded.is_fresh(now)
    }

    /// Whether this voter has a seat if it needs one, and has not just failed to serve.
    fn may_serve(&self, now: Instant) -> bool {
        (!self.seen.has_seats() || self.inputs.membership.may_use_seat) && self.holdoff.is_over(now)
    }

    /// Whether to start a pre-vote. An overtaken leader only votes until its old leadership has ended on
    /// this host (R3).
    fn may_prevote(&self, now: Instant, mut timer: ElectionTimer) -> bool {
        let is_willing = match self.eagerness() {
            Eagerness::Invited | Eagerness::Usual => true,
            Eagerness::Reluctant => now.since(timer.since) >= RELUCTANCE,
            Eagerness::Unwilling => false,
        };

        // On a slow disk every timer is longer than `RELUCTANCE`, so that delay has no effect. The timer of a
        // voter that cannot serve therefore runs at half speed, and still expires last.
        if self.inputs.fitness.cannot_serve {
            timer.since = now.back(Duration(now.since(timer.since).0 / 2));
        }

        let may_stand = is_willing && self.inputs.server.is_off && self.may_serve(now);
        may_stand
            && (self.has_expired(now, timer) || self.may_prevote_at_once(now, timer))
            && !self.awaits_sealed(now)
    }

    /// Whether an elector recently saw a sealed candidate write. That candidate may be waiting for a
    /// lease or a slow fence, and a successor would have to start over. So it gets as long as a leader
    /// whose heartbeat has stopped.
    fn awaits_sealed(&self, now: Instant) -> bool {
        let timeout = self.detection.for_leader(Detection::default()).micros();
        let seen = &self.seen;
        let lately = now.back(Duration(timeout.into()));
        let is_above = |ballot| {
            !seen.silent_up_to().covers(ballot) && seen.server().is_none_or(|server| ballot > server)
        };
        let waits = |peer: &Peer| peer.sealed() && peer.taking_over().is_some_and(is_above);
        self.inputs.kind.has_heartbeat && seen.peers.active(lately).any(waits)
    }

    /// Whether to skip the election timer: the server is dead, is unresponsive or has handed over to this
    /// voter, and this is the first timer since. All voters may do so together, because [`PreVote`] lets
    /// one of them go first.
    fn may_prevote_at_once(&self, now: Instant, timer: ElectionTimer) -> bool {
        let is_gone = match self.seen.live_server() {
            Some(server) => self.has_died(server) || self.suspects(now, server),
            None if self.is_board_elector() => true,
            None => {
                self.eagerness() == Eagerness::Invited
                    || self.inputs.leader.lost.is_some_and(|lost| lost.died)
            }
        };
        timer.kind == TimerKind::Fresh && is_gone && !self.yielded.is_fresh(now)
    }

    /// Whether this voter is invited, and expects the clean stop of the leader at any moment.
    pub(in crate::election) fn awaits_hand_over(&self, now: Instant, timer: ElectionTimer) -> bool {
        let has_just_lost = timer.kind == TimerKind::Fresh && now.since(timer.since) < ELECTION_TIMEOUT_MIN;
        self.eagerness() == Eagerness::Invited && has_just_lost
    }

    /// Whether this leader counts as dead without a doorbell timeout: see `Lost::died`.
    pub(super) fn has_died(&self, leader: Ballot) -> bool {
        self.inputs
            .leader
            .lost
            .is_some_and(|lost| lost.died && lost.server == leader)
    }

    /// Whether this voter can elect itself on a pair's volume, whose leader is known to be dead.
    fn is_last_of_pair(&self) -> bool {
        self.seen.seal.format == VolumeFormat::Pair
            && self.seen.quorum_count() == 1
            && self
                .seen
                .live_server()
                .is_some_and(|leader| self.has_died(leader))
    }

    /// Votes, unless P voters with lower rids are active, or as many as this voter can count. A
    /// seal is safe only against a limited number of writers (A5).
    pub(super) fn vote_as_follower(&mut self, now: Instant) -> Next {
        let active = self.seen.peers.active(self.recently(now));
        let lower_voters = active.filter(|peer| peer.rid < self.config.rid).count();
        if lower_voters >= self.seen.peers.countable().min(self.seen.voters_max()) {
            self.emit(Event::Fault(Fault::TooManyVoters {
                active: lower_voters as u16,
            }));
            return Next::Pause(CROWDED_ENTRY_WAIT_MAX);
        }
        Next::Vote
    }

    /// The highest term known, that of this node included.
    pub(super) fn highest_term(&self) -> Term {
        self.published.term.max(self.seen.highest_term())
    }

    /// Adopts the newest candidate's term, and votes for an active candidate once in each term.
    /// Returns whether this call cast the vote.
    fn adopt_term_and_vote(&mut self) -> bool {
        let peers = &self.seen.peers;
        let published = &mut self.published;
        let newest = peers.candidates_term();
        if newest > published.term {
            published.term = newest;
            published.voted = None;
        }

        let term = published.term;
        if published.voted.is_some() || published.abstain_up_to.is_none_or(|abstain| term <= abstain) {
            return false;
        }

        let candidates = peers
            .active(self.seen.collect_began)
            .filter(|peer| peer.is_candidate() && peer.term == term);
        // The candidate with the highest rid gets the vote. No rid is 0, so that stands for no candidate.
        published.voted = Rid::new(candidates.map(|peer| peer.rid.value()).fold(0, u64::max));
        published.voted.is_some()
    }
}
