//! What a voter has read from the device: the super block, the merged log, the other voters, the
//! blocks of the region.

use super::rules::log::{Log, LogFull};
use super::rules::seal::SealCheck;
use super::rules::votes::{Peer, Peers};
use crate::format::ids::{Ballot, BlockNo, Mark, Rid, Term};
use crate::format::{LogEntry, PackedEntry, SuperBlock, VoteKind};
use crate::platform::time::Instant;
use crate::superblock::SuperView;

#[derive(Clone, Debug)]
pub(super) struct Seen {
    view: Option<SuperView>,
    views: u32,
    pub(super) log: Log,
    pub(super) peers: Peers,
    pub(super) seal: SealCheck,
    /// When the newest collect began.
    pub(super) collect_began: Instant,
    /// No region write rests on the newest collect yet. Each collect is good for one write (R2).
    pub(super) may_write: bool,
}

impl Seen {
    // Inlined to build the value in place, like `Voter::new`.
    #[inline(always)]
    pub(super) const fn new() -> Self {
        Self {
            view: None,
            views: 0,
            log: Log::new(),
            peers: Peers::new(),
            seal: SealCheck::new(),
            collect_began: Instant(0),
            may_write: false,
        }
    }

    /// Forgets the region.
    pub(super) fn forget_region(&mut self) {
        // Cleared in place: a firmware stack has no room for a second copy.
        self.log.clear();
        self.peers.clear();
        self.seal.forget();
    }

    /// Records a super block that this mount has read or written.
    pub(super) fn show(&mut self, view: SuperView) {
        self.view = Some(view);
        self.views = self.views.wrapping_add(1);
    }

    /// The newest super block, and a counter that grows with each reading or update.
    pub(super) const fn view(&self) -> Option<(&SuperView, u32)> {
        match &self.view {
            Some(view) => Some((view, self.views)),
            None => None,
        }
    }

    /// The content of the newest super block.
    pub(super) const fn state(&self) -> Option<&SuperBlock> {
        match &self.view {
            Some(view) => Some(&view.state),
            None => None,
        }
    }

    /// See [`SuperView::silent_up_to`].
    #[inline(never)]
    pub(super) fn silent_up_to(&self) -> Mark {
        self.view.as_ref().map_or(Mark::NONE, SuperView::silent_up_to)
    }

    /// See [`SuperView::live_server`].
    #[inline(never)]
    pub(super) fn live_server(&self) -> Option<Ballot> {
        self.view.as_ref().and_then(SuperView::live_server)
    }

    /// Block `index` of the region.
    pub(super) fn region_block(&self, index: usize) -> Option<BlockNo> {
        Some(BlockNo(self.state()?.geometry.region.0 + index as u64))
    }

    pub(super) fn quorum_count(&self) -> u16 {
        self.state().map_or(u16::MAX, |state| state.quorum_count)
    }

    /// Merges a log entry (R1). `own` says up to which term this mount's own ballots are void.
    pub(super) fn merge(&mut self, entry: &PackedEntry, own: (Rid, Term)) {
        let silent_up_to = self.silent_up_to();
        let void_term = voids(&self.peers, own);
        self.log.add(entry, silent_up_to, &void_term);
    }

    /// Adds the entry of this mount's ballot.
    pub(super) fn add_own(&mut self, entry: &PackedEntry) {
        let silent_up_to = self.silent_up_to();
        self.log.add(entry, silent_up_to, &|_| Term(0));
    }

    /// Ends a merge; see [`Log::settle`].
    pub(super) fn settle(&mut self, entry: Option<&LogEntry>, own: (Rid, Term)) -> Result<(), LogFull> {
        let silent_up_to = self.silent_up_to();
        let void_term = voids(&self.peers, own);
        self.log.settle(silent_up_to, &void_term, entry)
    }

    /// Whether this rid was seen to write in the region at `since` or later.
    pub(super) fn wrote_since(&self, rid: Rid, since: Instant) -> bool {
        self.peers.find(rid).is_some_and(|peer| peer.is_active(since))
    }

    /// Whether the owner of this ballot says that it is sealed.
    pub(super) fn is_sealed_elsewhere(&self, ballot: Ballot) -> bool {
        self.peers
            .find(ballot.rid)
            .is_some_and(|peer| peer.own() == Some(ballot) && peer.sealed())
    }

    /// The highest ballot of a voter that is taking over, and was seen to write in this collect.
    pub(super) fn rival(&self) -> Option<Ballot> {
        let silent_up_to = self.silent_up_to();
        let active = self.peers.active(self.collect_began);
        let highest = Ballot::highest(active.filter_map(Peer::taking_over));
        highest.filter(|&ballot| !silent_up_to.covers(ballot))
    }

    /// A voter that asked in this collect.
    pub(super) fn asker(&self) -> Option<&Peer> {
        let mut active = self.peers.active(self.collect_began);
        active.find(|peer| peer.kind == VoteKind::Ask)
    }

    /// The asker that a follower supports, and its round. `None` if a candidate of `term` is
    /// active.
    ///
    /// An asker that was seen to write in this collect comes first. Otherwise a slow asker keeps
    /// the support, because it needs more time to see it.
    pub(super) fn asker_to_support(&self, term: Term) -> Option<(Rid, u32)> {
        let mut asker = None;
        for peer in self.peers.taking_part(self.collect_began) {
            let active = peer.is_active(self.collect_began);
            if active && peer.is_candidate() && peer.term == term {
                return None;
            }
            if peer.kind == VoteKind::Ask {
                asker = asker.max(Some((active, peer.rid, peer.round)));
            }
        }
        asker.map(|(_, rid, round)| (rid, round))
    }

    /// The highest term in blocks, entries and super block.
    pub(super) fn highest_term(&self) -> Term {
        let entries = Ballot::highest(self.log.ballots());
        let state = self.state().map_or(Term(0), |state| {
            let server = state.server.map_or(Term(0), |server| server.term);
            server.max(state.silent_up_to.term)
        });
        self.peers
            .highest_term()
            .max(entries.map_or(Term(0), |ballot| ballot.term))
            .max(state)
    }
}

/// The term up to which each rid has declared its ballots void, this mount included.
fn voids(peers: &Peers, (me, own): (Rid, Term)) -> impl Fn(Rid) -> Term + '_ {
    move |rid| if rid == me { own } else { peers.void_term(rid) }
}
