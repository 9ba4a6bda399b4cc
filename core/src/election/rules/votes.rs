//! The peer table: the newest quorum region block of each other voter, from which votes are counted.
//!
//! Blocks outlive their writers. So a voter counts as *active* only when its write number has advanced
//! between two collects (reads of the whole region).

use crate::base::least;
use crate::bounds::Limits;
use crate::format::ids::{Ballot, Rid, Term, WriteNr};
use crate::format::{Answer, QuorumHead, VoteKind};
use crate::platform::time::{Duration, Instant};

/// The newest block of one voter, by write number. The layout is compact, because a `Peer` is kept
/// for each writer of the region.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Peer {
    /// The voter.
    pub rid: Rid,
    /// Number of the write.
    pub write_nr: WriteNr,
    /// The voter's term.
    pub term: Term,
    /// The voter that gets its vote or pre-vote.
    pub vote_for: Option<Rid>,
    /// All ballots of the voter up to this term are *void*: it has given them up, so they need no fence.
    pub void_term: Term,
    /// The term of its live ballot; 0 without one.
    own_term: Term,
    /// When the voter was last seen to write. Valid only with `SEEN_WRITING`.
    advanced: Instant,
    /// Number of its pre-vote.
    pub round: u32,
    cycle_us: u32,
    answer_interval_us: u32,
    /// The number of voters in its answer to the doorbell; 0 without an answer.
    answer_voters: u16,
    /// The kind of its newest write.
    pub kind: VoteKind,
    flags: u8,
}

// The bits of `Peer::flags`. The first three repeat the fields of its `QuorumHead`.
const WON: u8 = 1;
const SEALED: u8 = 2;
const UNREACHABLE: u8 = 4;
/// A completed collect showed this voter, so any newer block was written since then.
const KNOWN: u8 = 8;
/// `advanced` is valid.
const SEEN_WRITING: u8 = 16;
/// The bits from this one on hold `doublings`.
const DOUBLINGS_SHIFT: u32 = 5;

const _: () = assert!(size_of::<Peer>() == 72, "firmware has room for that, 32 times");

/// Two cycles of the slowest disk with which a voter can be elected. This limits the times that
/// voters publish.
pub(crate) const CYCLES_MAX: Duration = Duration::from_secs(20);

/// Converts to 32 bits of microseconds. They hold 71 minutes, more than any time measured here.
fn micros_u32(span: Duration) -> u32 {
    u32::try_from(span.0).unwrap_or(u32::MAX)
}

impl Peer {
    fn new(head: &QuorumHead) -> Self {
        let flag = |set, flag| if set { flag } else { 0 };
        Self {
            rid: head.writer,
            write_nr: head.write_nr,
            term: head.term,
            vote_for: head.vote_for,
            void_term: head.void_term,
            own_term: head.own.map_or(Term(0), |own| own.term),
            advanced: Instant(0),
            round: head.round,
            cycle_us: micros_u32(head.cycle),
            answer_interval_us: head.answer.map_or(0, |answer| micros_u32(answer.interval)),
            answer_voters: head.answer.map_or(0, |answer| answer.voters),
            kind: head.kind,
            flags: head.doublings << DOUBLINGS_SHIFT
                | flag(head.won, WON)
                | flag(head.sealed, SEALED)
                | flag(head.unreachable, UNREACHABLE),
        }
    }

    const fn is(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Whether no earlier collect has shown this voter.
    pub(crate) const fn is_new(&self) -> bool {
        !self.is(KNOWN)
    }

    /// The voter's own ballot won the votes.
    pub(crate) const fn won(&self) -> bool {
        self.is(WON)
    }

    /// The voter's own ballot is sealed.
    pub(crate) const fn sealed(&self) -> bool {
        self.is(SEALED)
    }

    /// The voter is cut off from the network, or no other voter reached it when it last led.
    pub(crate) const fn unreachable(&self) -> bool {
        self.is(UNREACHABLE)
    }

    /// See [`QuorumHead::doublings`].
    pub(crate) const fn doublings(&self) -> u8 {
        self.flags >> DOUBLINGS_SHIFT
    }

    /// The voter's live ballot.
    pub(crate) fn own(&self) -> Option<Ballot> {
        (self.own_term > Term(0)).then_some(Ballot {
            term: self.own_term,
            rid: self.rid,
        })
    }

    /// The voter's answer to the doorbell.
    pub(crate) fn answer(&self) -> Option<Answer> {
        (self.answer_voters > 0).then_some(Answer {
            voters: self.answer_voters,
            interval: Duration(self.answer_interval_us.into()),
        })
    }

    /// The voter's cycle time.
    pub(crate) fn cycle(&self) -> Duration {
        Duration(self.cycle_us.into())
    }

    /// When the voter was last seen with a newer write number than in the collect before. `None` if
    /// only one number was ever seen: the voter may be long dead.
    pub(crate) fn advanced(&self) -> Option<Instant> {
        self.is(SEEN_WRITING).then_some(self.advanced)
    }

    /// Whether the voter was seen to write at `since` or later.
    pub(crate) fn is_active(&self, since: Instant) -> bool {
        self.is(SEEN_WRITING) && self.advanced >= since
    }

    /// Like [`is_active`](Self::is_active), but allows the voter two of its cycles for the next
    /// write.
    pub(crate) fn takes_part(&self, since: Instant) -> bool {
        let cycles = self.cycle().times(2).min(CYCLES_MAX);
        self.advanced().is_some_and(|advanced| advanced + cycles >= since)
    }

    /// Whether the voter is a candidate in its term.
    pub(crate) fn is_candidate(&self) -> bool {
        self.kind == VoteKind::Vote && self.vote_for == Some(self.rid)
    }

    /// The voter's ballot, if it has won the votes and its block has no answer to the doorbell.
    pub(crate) fn taking_over(&self) -> Option<Ballot> {
        let ballot = self.own()?;
        (self.won() && self.answer_voters == 0).then_some(ballot)
    }
}

/// The writers of the region.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
// Large fields come last, because a short offset takes less code.
#[repr(C)]
pub(crate) struct Peers {
    /// The most writers that this list takes.
    limit: usize,
    peers: heapless::Vec<Peer, { Limits::CAPACITY.peers }>,
}

impl Default for Peers {
    fn default() -> Self {
        Self::new()
    }
}

impl Peers {
    /// An empty list.
    pub(crate) const fn new() -> Self {
        Self::with_limits(Limits::CAPACITY)
    }

    /// An empty list with these limits.
    // Inlined to build the value in place, like `Voter::new`.
    #[inline(always)]
    pub(crate) const fn with_limits(limits: Limits) -> Self {
        Self {
            peers: heapless::Vec::new(),
            limit: limits.peers,
        }
    }

    /// The most active writers that this list can detect. Further ones keep displacing each other in its
    /// last two slots, and are never seen to write.
    pub(crate) const fn countable(&self) -> usize {
        self.limit - 2
    }

    /// Whether recording this writer would displace another one.
    pub(crate) fn is_full_for(&self, rid: Rid) -> bool {
        self.peers.len() >= self.limit && self.find(rid).is_none()
    }

    /// Removes all peers.
    pub(crate) fn clear(&mut self) {
        self.peers.clear();
    }

    /// Records a block. A full list first drops the voters that were never seen to write.
    pub(crate) fn note(&mut self, now: Instant, head: &QuorumHead) {
        let mut peer = Peer::new(head);
        let Some(before) = self.peers.iter_mut().find(|peer| peer.rid == head.writer) else {
            return self.insert(peer);
        };
        if before.write_nr >= head.write_nr {
            return;
        }

        // The region also holds older blocks of this writer. So two write numbers in its first
        // collect do not show that it is alive.
        peer.flags |= before.flags & (KNOWN | SEEN_WRITING);
        peer.advanced = before.advanced;
        if before.is(KNOWN) {
            peer.flags |= SEEN_WRITING;
            peer.advanced = now;
        }
        *before = peer;
    }

    /// Adds a new writer. A full list first drops the one that was seen to write least recently.
    fn insert(&mut self, peer: Peer) {
        if self.peers.len() >= self.limit
            && let Some((last, others)) = self.peers.split_last_mut()
        {
            // `swap_remove` or an assignment would link 1.6 KB of `memmove` on a small target.
            if let Some(dropped) = least(others.iter_mut(), |peer| peer.advanced())
                && dropped.advanced() <= last.advanced()
            {
                core::mem::swap(dropped, last);
            }
            self.peers.pop();
        }

        debug_assert!(
            self.peers.len() < self.limit,
            "a full peer table has dropped an entry"
        );
        // Cannot fail: a full list has just lost an entry.
        let _ = self.peers.push(peer);
    }

    /// A collect has completed. Each voter that shows a newer write from now on is alive.
    pub(crate) fn settle(&mut self) {
        for peer in &mut self.peers {
            peer.flags |= KNOWN;
        }
    }

    /// All known voters.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter()
    }

    /// Finds the newest block of one rid.
    pub(crate) fn find(&self, rid: Rid) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.rid == rid)
    }

    /// The voter whose own ballot this is.
    pub(crate) fn owner(&self, ballot: Ballot) -> Option<&Peer> {
        self.find(ballot.rid).filter(|peer| peer.own() == Some(ballot))
    }

    /// The term up to which this rid has declared its ballots void.
    pub(crate) fn void_term(&self, rid: Rid) -> Term {
        self.find(rid).map_or(Term(0), |peer| peer.void_term)
    }

    /// The voters that were seen to write at `since` or later.
    pub(crate) fn active(&self, since: Instant) -> impl Iterator<Item = &Peer> {
        self.peers.iter().filter(move |peer| peer.is_active(since))
    }

    /// The number of [`active`](Self::active) voters.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(crate) fn count_active(&self, since: Instant) -> usize {
        self.active(since).count()
    }

    /// The active voters, and the slow voters whose next write may still come.
    pub(crate) fn taking_part(&self, since: Instant) -> impl Iterator<Item = &Peer> {
        self.peers.iter().filter(move |peer| peer.takes_part(since))
    }

    /// The slowest published cycle of the voters that take part.
    pub(crate) fn slowest_cycle(&self, since: Instant) -> Duration {
        let cycles = self.taking_part(since).map(Peer::cycle);
        cycles.fold(Duration::ZERO, Duration::max)
    }

    /// Counts the votes of others for `candidate` in `term`. A vote counts in its own term only.
    pub(crate) fn votes(&self, term: Term, candidate: Rid) -> u16 {
        let votes = self.peers.iter().filter(|peer| {
            peer.rid != candidate
                && peer.kind == VoteKind::Vote
                && peer.term == term
                && peer.vote_for == Some(candidate)
        });
        votes.count() as u16
    }

    /// Counts the other voters that would vote for the pre-candidate `asker` in its `round`: those that
    /// say so, and those with a pre-vote of their own at `since` or later. The latter reach no server
    /// either, and vote for the first candidate of a new term.
    pub(crate) fn supporters(&self, asker: Rid, round: u32, since: Instant) -> u16 {
        let supporters = self.peers.iter().filter(|peer| {
            peer.rid != asker
                && match peer.kind {
                    // `Ask` is a voter's own pre-vote, and `Yes` grants that of another voter.
                    VoteKind::Yes => peer.vote_for == Some(asker) && peer.round == round,
                    VoteKind::Ask => peer.takes_part(since),
                    VoteKind::Vote | VoteKind::Leader => false,
                }
        });
        supporters.count() as u16
    }

    /// The highest term in which a voter is a candidate, or 0. A follower adopts this term.
    pub(crate) fn candidates_term(&self) -> Term {
        let candidates = self.peers.iter().filter(|peer| peer.is_candidate());
        candidates.map(|peer| peer.term).fold(Term(0), Term::max)
    }

    /// The highest term that any voter names.
    pub(crate) fn highest_term(&self) -> Term {
        let terms = self
            .peers
            .iter()
            .map(|peer| peer.term.max(peer.void_term).max(peer.own_term));
        terms.fold(Term(0), Term::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rid(n: u64) -> Rid {
        Rid::new(n).unwrap()
    }

    fn head(writer: u64, write_nr: u64, term: u64, kind: VoteKind, vote_for: u64) -> QuorumHead {
        QuorumHead {
            write_nr: WriteNr(write_nr),
            term: Term(term),
            kind,
            vote_for: Rid::new(vote_for),
            round: 4,
            cycle: Duration::ZERO,
            ..QuorumHead::first_of(rid(writer))
        }
    }

    #[test]
    fn stale_blocks_do_not_count_as_active_peers() {
        let mut peers = Peers::new();
        for time in 0..3 {
            for write_nr in [3, 9, 5] {
                peers.note(Instant(time), &head(1, write_nr, 1, VoteKind::Vote, 0));
            }
            peers.settle();
            assert_eq!(peers.active(Instant(0)).count(), 0);
        }
        peers.note(Instant(7), &head(1, 10, 1, VoteKind::Vote, 0));
        assert_eq!(peers.active(Instant(7)).count(), 1);
        assert_eq!(peers.active(Instant(8)).count(), 0);
    }

    #[test]
    fn only_newest_vote_of_matching_term_counts() {
        let mut peers = Peers::new();
        peers.note(Instant(0), &head(1, 9, 5, VoteKind::Vote, 3));
        peers.note(Instant(0), &head(1, 4, 4, VoteKind::Vote, 2));
        peers.note(Instant(0), &head(2, 1, 5, VoteKind::Vote, 3));
        peers.note(Instant(0), &head(3, 1, 5, VoteKind::Vote, 3));
        assert_eq!(peers.votes(Term(5), rid(3)), 2, "its own vote is not among them");
        assert_eq!(
            peers.votes(Term(4), rid(2)),
            0,
            "an older write of rid 1 does not count"
        );
        assert_eq!(peers.votes(Term(6), rid(3)), 0);
        assert_eq!(peers.candidates_term(), Term(5));
    }

    #[test]
    fn prevote_support_is_limited_to_current_round() {
        let mut peers = Peers::new();
        peers.note(Instant(0), &head(1, 1, 5, VoteKind::Yes, 9));
        peers.note(Instant(0), &head(2, 1, 5, VoteKind::Ask, 2));
        peers.note(Instant(0), &head(3, 1, 5, VoteKind::Vote, 9));
        peers.settle();
        peers.note(Instant(5), &head(2, 2, 5, VoteKind::Ask, 2));
        assert_eq!(peers.supporters(rid(9), 4, Instant(5)), 2);
        assert_eq!(peers.supporters(rid(9), 5, Instant(6)), 0);
    }

    #[test]
    fn own_prevote_is_not_counted_as_support() {
        let mut peers = Peers::new();
        peers.note(Instant(0), &head(9, 1, 5, VoteKind::Yes, 9));
        assert_eq!(peers.supporters(rid(9), 4, Instant(0)), 0);
        assert_eq!(
            peers.supporters(rid(8), 4, Instant(0)),
            0,
            "it says yes to another"
        );
    }

    #[test]
    fn peer_state_comes_from_newest_block() {
        let ballot = Ballot {
            term: Term(5),
            rid: rid(1),
        };
        let answer = Answer {
            voters: 3,
            interval: Duration(70),
        };
        let mut peers = Peers::new();
        assert_eq!(peers.void_term(rid(1)), Term(0));
        let mut newest = QuorumHead {
            own: Some(ballot),
            void_term: Term(4),
            cycle: Duration(1_234),
            ..head(1, 1, 5, VoteKind::Vote, 1)
        };
        peers.note(Instant(0), &newest);
        let peer = *peers.find(rid(1)).unwrap();
        assert_eq!(peers.find(rid(2)), None);
        assert_eq!(
            (peer.own(), peer.cycle(), peer.answer()),
            (Some(ballot), Duration(1_234), None)
        );
        assert!(peer.is_candidate() && !peer.won() && !peer.sealed() && !peer.unreachable());
        assert_eq!((peer.taking_over(), peers.void_term(rid(1))), (None, Term(4)));
        assert_eq!(
            (peers.highest_term(), peers.slowest_cycle(Instant(0))),
            (Term(5), Duration::ZERO)
        );

        peers.settle();
        (newest.write_nr, newest.kind) = (WriteNr(2), VoteKind::Leader);
        (newest.won, newest.sealed, newest.unreachable) = (true, true, true);
        peers.note(Instant(1), &newest);
        let peer = *peers.find(rid(1)).unwrap();
        assert!(!peer.is_candidate() && peer.won() && peer.sealed() && peer.unreachable());
        assert_eq!(peer.taking_over(), Some(ballot), "until it answers");
        assert_eq!(
            peers.slowest_cycle(Instant(1)),
            Duration(1_234),
            "it was seen to write"
        );
        assert_eq!(
            [2_469, 2_470].map(|since| peers.slowest_cycle(Instant(since)).0),
            [1_234, 0],
            "two of its cycles later it counts no more"
        );

        (newest.write_nr, newest.answer) = (WriteNr(3), Some(answer));
        peers.note(Instant(2), &newest);
        let peer = *peers.find(rid(1)).unwrap();
        assert_eq!((peer.answer(), peer.taking_over()), (Some(answer), None));

        newest.write_nr = WriteNr(4);
        (newest.own, newest.won, newest.answer, newest.kind) = (None, false, None, VoteKind::Vote);
        newest.cycle = Duration(u64::MAX);
        peers.note(Instant(3), &newest);
        let peer = *peers.find(rid(1)).unwrap();
        assert_eq!(
            (peer.own(), peer.taking_over()),
            (None, None),
            "it gave its ballot up"
        );
        assert_eq!(
            peer.cycle(),
            Duration(u32::MAX.into()),
            "as long as there is room for"
        );
        peers.clear();
        assert_eq!(peers.iter().count(), 0);
    }

    #[test]
    fn full_peer_table_evicts_inactive_peers_first() {
        for limits in [Limits::CAPACITY, Limits::ELECTOR] {
            let mut peers = Peers::with_limits(limits);
            peers.note(Instant(0), &head(1, 1, 1, VoteKind::Vote, 0));
            peers.settle();
            peers.note(Instant(1), &head(1, 2, 1, VoteKind::Vote, 0));
            for writer in 2..200 {
                peers.note(Instant(1), &head(writer, 1, 1, VoteKind::Vote, 0));
            }
            assert!(peers.find(rid(1)).is_some());
            assert_eq!(peers.iter().count(), limits.peers);
        }
    }
}
