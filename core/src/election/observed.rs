//! A voter's picture of the disk, on which the stages base their decisions: superblock fields, the merged
//! election log, the other voters, and the state of each region block. Each superblock read and each
//! *collect* (a read of the whole quorum region) updates it.

use super::overflow::Overflow;
use super::purge::Purge;
use super::rules::log::{Log, LogFull};
use super::rules::seal::SealCheck;
use super::rules::votes::{Peer, Peers};
use crate::bounds::Limits;
use crate::format::ids::{Ballot, BlockNo, Mark, Rid, Term, VolumeId};
use crate::format::{LogEntry, PackedEntry, VoteKind};
use crate::platform::time::Instant;
use crate::superblock::SuperView;

/// The location of the election's blocks, which never changes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Volume {
    pub(super) id: VolumeId,
    region: BlockNo,
    pub(super) doorbell: BlockNo,
}

/// The first fields come from the election's own reads and updates of the superblock. A read
/// for the client does not change them, because the rules prescribe the order of reads.
#[derive(Clone, Debug)]
// Large fields come last, because a short offset takes less code.
#[repr(C)]
pub(super) struct Observed {
    pub(super) volume: Option<Volume>,
    quorum_count: u16,
    has_seats: bool,
    /// No ballot up to this one issues any more writes.
    silent_up_to: Mark,
    /// The ballot that is named as server.
    server: Option<Ballot>,
    /// The same ballot if it is live.
    live_server: Option<Ballot>,
    /// The highest term in the superblock.
    term: Term,
    /// When the newest collect began.
    pub(super) collect_began: Instant,
    /// The latest collect has not been used for a region write yet. Each collect permits one (R2).
    pub(super) may_write: bool,
    /// The collects that have shown a new write of `live_server`.
    pub(super) leader_sightings: u8,
    /// There was one since the kit last asked.
    pub(super) has_new_sighting: bool,
    pub(super) purge: Purge,
    pub(super) overflow: Overflow,
    pub(super) seal: SealCheck,
    pub(super) peers: Peers,
    pub(super) log: Log,
}

impl Observed {
    // Inlined to build the value in place, like `Voter::new`.
    #[inline(always)]
    pub(super) const fn new(limits: Limits) -> Self {
        Self {
            volume: None,
            // No count of votes reaches this before the superblock has been read.
            quorum_count: u16::MAX,
            has_seats: false,
            silent_up_to: Mark::NONE,
            server: None,
            live_server: None,
            term: Term(0),
            log: Log::with_limits(limits),
            peers: Peers::with_limits(limits),
            seal: SealCheck::new(),
            collect_began: Instant(0),
            may_write: false,
            leader_sightings: 0,
            has_new_sighting: false,
            purge: Purge::NEW,
            overflow: Overflow::NONE,
        }
    }

    /// Discards what earlier collects have shown. The superblock fields stay.
    pub(super) fn forget_region(&mut self) {
        // Cleared in place: a firmware stack cannot hold a second copy.
        self.log.clear();
        self.overflow.is_partial = false;
        self.leader_sightings = 0;
        self.peers.clear();
        self.seal.forget();
    }

    /// Copies the fields that the rules need from a superblock that the election has read or written.
    pub(super) fn set_superblock(&mut self, view: &SuperView) {
        let state = &view.state;
        self.volume = Some(Volume {
            id: state.volume,
            region: state.geometry.region,
            doorbell: state.geometry.doorbell,
        });
        self.quorum_count = state.quorum_count;
        self.seal.format = state.geometry.format;
        if cfg!(feature = "store") {
            self.has_seats = state.geometry.has_seats();
        }
        self.silent_up_to = view.silent_up_to();
        self.server = state.server;
        let before = core::mem::replace(&mut self.live_server, view.live_server());
        if cfg!(feature = "voter") && !Ballot::same(&before, &self.live_server) {
            self.leader_sightings = 0;
        }
        let term = state.server.map_or(Term(0), |server| server.term);
        self.term = term.max(state.silent_up_to.term);
    }

    /// See [`SuperView::silent_up_to`].
    pub(super) const fn silent_up_to(&self) -> Mark {
        self.silent_up_to
    }

    /// The ballot that the superblock names as server.
    pub(super) const fn server(&self) -> Option<Ballot> {
        self.server
    }

    /// See [`SuperView::live_server`].
    pub(super) const fn live_server(&self) -> Option<Ballot> {
        self.live_server
    }

    /// Block `index` of the region.
    pub(super) fn region_block(&self, index: usize) -> Option<BlockNo> {
        Some(BlockNo(self.volume?.region.0 + index as u64))
    }

    /// P: the most voters of this volume (A5).
    pub(super) const fn voters_max(&self) -> usize {
        self.seal.format.voters_max()
    }

    /// N: the carriers that a seal needs on this volume (R4).
    pub(super) const fn seal_blocks(&self) -> usize {
        self.seal.format.seal_blocks()
    }

    pub(super) const fn quorum_count(&self) -> u16 {
        self.quorum_count
    }

    /// Whether the volume has *seats* (two fixed leader slots) instead of a fence. A new leader then does
    /// not stop its predecessors, and the store ensures safety.
    pub(super) const fn has_seats(&self) -> bool {
        cfg!(feature = "store") && self.has_seats
    }

    /// Merges a log entry (R1). The ballots of this node, `me`, are void up to `own_void_term`.
    /// Returns `false` if the entry does not fit.
    pub(super) fn merge(&mut self, entry: &PackedEntry, me: Rid, own_void_term: Term) -> bool {
        let void_term = voids(&self.peers, me, own_void_term);
        let ballot = entry.ballot();
        // A confirmation that is new to this voter restarts the wait before a purge (R11).
        let is_new_fence = entry.fence_confirmed() && !self.log.fence_confirmed(ballot);
        let fits = self.log.try_add(entry, self.silent_up_to, &void_term);
        self.purge.has_new_fence |= is_new_fence && self.log.fence_confirmed(ballot);
        if !fits {
            // This voter's next ballot must also exceed the entries that did not fit (R12).
            self.overflow.highest_term = self.overflow.highest_term.max(ballot.term);
        }
        fits
    }

    /// Adds the entry of this node's ballot.
    pub(super) fn add_own(&mut self, entry: &PackedEntry) {
        // This node's current ballot is never void, so no void terms apply.
        self.log.add(entry, self.silent_up_to, &|_| Term(0));
    }

    /// Ends a merge; see [`Log::settle_partial`].
    pub(super) fn settle(
        &mut self,
        entry: Option<&LogEntry>,
        me: Rid,
        own_void_term: Term,
    ) -> Result<(), LogFull> {
        let void_term = voids(&self.peers, me, own_void_term);
        self.log.settle_partial(self.silent_up_to, &void_term, entry)
    }

    /// Whether this rid was seen to write in the region at `since` or later.
    pub(super) fn wrote_since(&self, rid: Rid, since: Instant) -> bool {
        self.peers.find(rid).is_some_and(|peer| peer.is_active(since))
    }

    /// Counts the collect that has just completed, if it shows a new write of the named leader.
    pub(super) fn count_sighting(&mut self) {
        // An elector watches the heartbeat instead.
        if cfg!(feature = "voter")
            && let Some(leader) = self.live_server
            && self.wrote_since(leader.rid, self.collect_began)
        {
            self.leader_sightings = self.leader_sightings.saturating_add(1);
            self.has_new_sighting = true;
        }
    }

    /// Whether the owner of this ballot says that it is sealed.
    pub(super) fn is_sealed_elsewhere(&self, ballot: Ballot) -> bool {
        self.peers.owner(ballot).is_some_and(Peer::sealed)
    }

    /// The highest ballot of a voter that is taking over, and was seen to write in this collect.
    pub(super) fn rival(&self) -> Option<Ballot> {
        let active = self.peers.active(self.collect_began);
        let highest = Ballot::highest(active.filter_map(Peer::taking_over));
        highest.filter(|&ballot| !self.silent_up_to.covers(ballot))
    }

    /// A voter that this collect saw writing a pre-vote request.
    pub(super) fn pre_candidate(&self) -> Option<&Peer> {
        let mut active = self.peers.active(self.collect_began);
        active.find(|peer| peer.kind == VoteKind::Ask)
    }

    /// The pre-candidate that a follower supports, and its pre-vote round. `None` if a candidate of
    /// `term` is active.
    ///
    /// One that this collect saw writing has priority. Otherwise a slow one keeps the support, because it
    /// needs more time to see it.
    pub(super) fn pre_candidate_to_support(&self, term: Term) -> Option<(Rid, u32)> {
        // The best one so far, and whether this collect saw it writing. Among equals, the highest rid wins.
        let mut chosen: Option<(bool, &Peer)> = None;
        for peer in self.peers.taking_part(self.collect_began) {
            let active = peer.is_active(self.collect_began);
            if active && peer.is_candidate() && peer.term == term {
                return None;
            }
            let is_better = chosen.is_none_or(|best| (active, peer.rid) > (best.0, best.1.rid));
            if peer.kind == VoteKind::Ask && is_better {
                chosen = Some((active, peer));
            }
        }
        chosen.map(|(_, peer)| (peer.rid, peer.round))
    }

    /// The highest term in blocks, entries and superblock.
    pub(super) fn highest_term(&self) -> Term {
        let entries = self.log.ballots().map(|ballot| ballot.term);
        let others = self.term.max(self.overflow.highest_term);
        entries.fold(others, Term::max).max(self.peers.highest_term())
    }
}

/// The term up to which each rid has declared its ballots void, this node included.
fn voids(peers: &Peers, me: Rid, own_void_term: Term) -> impl Fn(Rid) -> Term + '_ {
    move |rid| {
        if rid == me {
            own_void_term
        } else {
            peers.void_term(rid)
        }
    }
}
