//! A replica's *history*: the evidence that decides whether a resync may overwrite it (C10).
//!
//! A replica serves *standalone*, without its peer, or as one of a *pairing*: two replicas that a resync has
//! brought in sync. A *promotion* is an operator's forced failover. It *abandons* the writes that only the
//! other replica has, which allows a resync to overwrite them.
//!
//! A history is a chain of *branches* with random ids. A branch begins whenever a leader starts to serve
//! standalone, and with each pairing, so only one process ever writes to it. Within a branch, the index of a
//! log record therefore identifies a write.
//!
//! `position` finds how far a replica has got in its newest branch, the *tip*.

mod position;
#[cfg(test)]
mod tests;

use alloc::vec::Vec;
use core::num::NonZeroU64;

use ostrakon_core::Duration;
use serde::{Deserialize, Serialize};

pub(crate) use self::position::LogEnd;
pub use self::position::{LogTracker, Position};
use crate::rules::{EPOCHS_PER_LEAP, Head, Invitation, Rank, Rule, Rules, Standing, checked_counter};

/// Identifies a branch. That of a pairing is its pair id.
pub type BranchId = NonZeroU64;

/// Once the witness shows a standalone leader's branch, the leader adds to it only until this long after its
/// last heartbeat there. So if a promotion has seen no heartbeat for longer, the branch that it abandons is
/// final.
pub const BRANCH_LEASE: Duration = Duration::from_secs(3);

/// The end of a branch that counts in full.
const ENTIRE: u64 = u64::MAX;

/// The end of an abandoned branch from which corruption has taken data. That data may be of any age, so the
/// history then contains no earlier branch in full either.
const CORRUPT: u64 = ENTIRE - 1;

/// How a branch has entered a history.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum BranchKind {
    /// It was written to one replica.
    Standalone,
    /// It was written to both.
    Paired,
    /// It is the other replica's, and a promotion abandoned it.
    Abandoned,
}

impl BranchKind {
    pub(crate) const ALL: [Self; 3] = [Self::Standalone, Self::Paired, Self::Abandoned];

    /// How many ancestors of this kind a history retains. The limits are separate, so that no number of
    /// restarts displaces the branch of an absent peer.
    const fn retained(self) -> usize {
        match self {
            Self::Standalone => 16,
            Self::Paired => 44,
            Self::Abandoned => 12,
        }
    }
}

pub(crate) const ANCESTORS_MAX: usize =
    BranchKind::Standalone.retained() + BranchKind::Paired.retained() + BranchKind::Abandoned.retained();

/// An earlier branch.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub(crate) struct Ancestor {
    pub(crate) id: BranchId,
    pub(crate) kind: BranchKind,
    /// The last of its log records that the history contains, or has abandoned.
    pub(crate) end: u64,
}

/// What a replica contains.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct History {
    /// The newest branch.
    pub tip: BranchId,
    /// The replica's rank when that branch began.
    pub rank: Rank,
    /// How far the replica has got in it.
    pub position: Position,
    /// Whether a standalone leader was extending it, so that `position` may be outdated.
    pub is_open: bool,
    /// The number of branches before it, including those that are no longer retained.
    pub(crate) depth: u64,
    /// The oldest comes first.
    pub(crate) ancestors: Vec<Ancestor>,
}

/// The replica at the other end of the link.
#[derive(Clone, Copy, Debug)]
pub struct Peer<'a> {
    /// Its header.
    pub head: Head,
    /// `None` if it is blank, or was last written by a release before 0.8.0.
    pub history: Option<&'a History>,
    /// The highest rank that its host has seen. `None` if the replica holds no complete store.
    pub newest: Option<Rank>,
}

/// How a replica's history relates to another one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Relation {
    /// It contains the other one, or has abandoned it.
    Covers,
    /// The other one covers it, and has more.
    Superseded,
    /// Each may have acknowledged writes that the other lacks.
    Diverged,
}

impl History {
    /// A history without ancestors.
    fn root(tip: BranchId, header: &Head, position: Position) -> Self {
        Self {
            tip,
            rank: Rank {
                epoch: header.epoch,
                is_alone: header.standing != Standing::Paired,
            },
            position,
            is_open: false,
            depth: 0,
            ancestors: Vec::new(),
        }
    }

    /// Replaces a corrupt history. Only the tip of a paired replica is known without it.
    pub fn unknown(header: &Head, random: BranchId) -> Self {
        let tip = match header.pair {
            Some(pair) if header.standing == Standing::Paired => pair,
            _ => random,
        };
        Self::root(tip, header, Position::default())
    }

    /// The history of a replica that begins to serve standalone in `epoch`. `header` and `before` are its
    /// state until then. This migrates a replica without a history, which descends from its last pairing.
    pub fn standalone(before: Option<&Self>, header: &Head, at: Position, tip: BranchId, epoch: u64) -> Self {
        let rank = Rank {
            epoch,
            is_alone: true,
        };
        let paired = header.with(Standing::Paired);
        match (before, header.pair, header.standing) {
            (Some(before), ..) => before.fork(at.logged, tip, rank),
            (None, Some(pair), Standing::Paired | Standing::Alone) => {
                Self::root(pair, &paired, at).fork(at.logged, tip, rank)
            }
            (None, ..) => Self {
                rank,
                ..Self::root(tip, header, at)
            },
        }
    }

    /// The history of both replicas after a resync from this one.
    #[must_use]
    pub fn paired(&self, invitation: Invitation) -> Self {
        let rank = Rank {
            epoch: invitation.epoch,
            is_alone: false,
        };
        // The leader keeps writing while it records the pairing, so the old branch's end is not known yet.
        // Both replicas get all of it.
        self.fork(ENTIRE, invitation.pair, rank)
    }

    fn fork(&self, end: u64, tip: BranchId, rank: Rank) -> Self {
        let kind = if self.rank.is_alone {
            BranchKind::Standalone
        } else {
            BranchKind::Paired
        };
        // After corruption, claim no record of the old branch. A peer of release 0.9.0 exports an abandoned
        // branch only if this history lacks one of its records.
        let end = if self.is_corrupt() { 0 } else { end };

        let mut next = Self {
            tip,
            rank,
            is_open: false,
            depth: self.depth.saturating_add(1),
            ..self.clone()
        };
        next.add(Ancestor {
            id: self.tip,
            kind,
            end,
        });
        next
    }

    /// Takes the position from the log on the disk. Records beyond its end are lost, even those of an earlier
    /// branch, so the history no longer covers a replica that has committed them.
    pub fn end_at(&mut self, position: Position) {
        self.position = position;
        // No replica is left in a branch that has ended with a pairing.
        let is_forked =
            |ancestor: &&mut Ancestor| ancestor.kind != BranchKind::Abandoned && ancestor.end != ENTIRE;
        for ancestor in self.ancestors.iter_mut().filter(is_forked) {
            ancestor.end = ancestor.end.min(position.logged);
        }
    }

    fn add(&mut self, ancestor: Ancestor) {
        let is_same_kind = |other: &Ancestor| other.kind == ancestor.kind;
        if self.count(ancestor.kind) >= ancestor.kind.retained()
            && let Some(oldest) = self.ancestors.iter().position(is_same_kind)
        {
            self.ancestors.remove(oldest);
        }
        self.ancestors.push(ancestor);
    }

    fn count(&self, kind: BranchKind) -> usize {
        self.ancestors
            .iter()
            .filter(|ancestor| ancestor.kind == kind)
            .count()
    }

    /// Whether a history from a disk or a peer is within the limits of the disk format.
    pub(crate) fn is_valid(&self) -> bool {
        checked_counter(self.rank.epoch).is_some()
            && (BranchKind::ALL.into_iter()).all(|kind| self.count(kind) <= kind.retained())
    }

    /// Records that a promotion abandons `other`. If that is open, its [`BRANCH_LEASE`] must have expired.
    pub fn abandon(&mut self, other: &Self) {
        // A leader that was extending the branch may have written beyond the position that it published,
        // until its lease ended. Any other branch is given up only as far as it was seen.
        let tip_end = if other.is_open {
            ENTIRE
        } else {
            other.position.logged
        };
        let contained = other
            .ancestors
            .iter()
            .filter(|ancestor| ancestor.kind != BranchKind::Abandoned);

        for (id, end) in contained
            .map(|ancestor| (ancestor.id, ancestor.end))
            .chain([(other.tip, tip_end)])
        {
            // An abandoned branch is recorded again, so that the older ones cannot displace it.
            let is_known = |own: &Ancestor| own.id == id && own.end >= end;
            if !(self.ancestors.iter()).any(|own| own.kind != BranchKind::Abandoned && is_known(own)) {
                let kind = BranchKind::Abandoned;
                self.ancestors
                    .retain(|own| (own.id, own.kind) != (id, kind) || own.end > end);
                self.add(Ancestor { id, kind, end });
            }
        }
    }

    /// Records that a promotion is about to discard corrupt data. A replica that may have that data is then
    /// exported before a resync overwrites it (C21).
    pub fn note_corruption(&mut self) {
        if self.is_corrupt() {
            return;
        }

        // The peer of a standalone replica is still in their last pairing.
        let last_pairing = self
            .ancestors
            .iter()
            .rfind(|ancestor| ancestor.kind == BranchKind::Paired);
        if let Some(pairing) = last_pairing
            && self.rank.is_alone
        {
            self.note_loss_of(pairing.id);
        }
        self.note_loss_of(self.tip);
    }

    /// Records that corruption has taken data which a replica in `branch` may still have (C21).
    pub(crate) fn note_loss_of(&mut self, branch: BranchId) {
        // Claim no record of the branch any more. A peer of release 0.9.0 exports an abandoned branch only if
        // this history lacks one of its records.
        for ancestor in &mut self.ancestors {
            if ancestor.id == branch && ancestor.kind != BranchKind::Abandoned {
                ancestor.end = 0;
            }
        }
        self.add(Ancestor {
            id: branch,
            kind: BranchKind::Abandoned,
            end: CORRUPT,
        });
    }

    /// Whether [`note_corruption`](Self::note_corruption) was called in the newest branch.
    pub fn is_corrupt(&self) -> bool {
        self.ancestors
            .iter()
            .any(|ancestor| (ancestor.id, ancestor.end) == (self.tip, CORRUPT))
    }

    /// Whether a resync from this history may overwrite `other`.
    ///
    /// After a crash, either replica may have a last group commit that the other lacks, and that was never
    /// acknowledged to a client. So only the records before it count, unless the branch was abandoned.
    pub fn covers(&self, rules: Rules, other: &Self) -> bool {
        let reaches = |end: u64, needed: u64| needed <= end || !rules.hold(Rule::ForkPosition);
        let Position {
            committed, logged, ..
        } = other.position;
        if self.tip == other.tip {
            return reaches(self.position.logged, committed);
        }

        (self
            .ancestors
            .iter()
            .rev()
            .filter(|ancestor| ancestor.id == other.tip))
        .any(|ancestor| match ancestor.kind {
            // If this history left the branch earlier, `other` has writes that may have been acknowledged.
            BranchKind::Standalone | BranchKind::Paired => reaches(ancestor.end, committed),
            // The operator gave up the branch only this far, and has not agreed to lose any later record.
            BranchKind::Abandoned => reaches(ancestor.end, logged),
        })
    }

    /// Whether a promotion or corruption in this history lost data of `other`, which a resync would destroy (C21).
    pub(crate) fn discards(&self, other: &Self) -> bool {
        let contains_all = |ancestor: &Ancestor| {
            ancestor.id == other.tip
                && ancestor.kind != BranchKind::Abandoned
                && ancestor.end >= other.position.logged
        };

        // Without the witness, a promotion cannot list what it lacks. And corruption at the end of the log looks
        // like a write that was never acknowledged.
        let was_promoted = self.has_abandoned(other.tip)
            || self.rank.epoch.saturating_sub(other.rank.epoch) >= EPOCHS_PER_LEAP;
        // Branches from before a corruption do not count, because the lost data may be of any age.
        let mut since_corruption = self
            .ancestors
            .iter()
            .rev()
            .take_while(|ancestor| ancestor.end != CORRUPT);
        was_promoted && self.tip != other.tip && !since_corruption.any(contains_all)
    }

    fn has_abandoned(&self, branch: BranchId) -> bool {
        (self.ancestors.iter())
            .any(|ancestor| ancestor.id == branch && ancestor.kind == BranchKind::Abandoned)
    }

    /// Whether `other` is from a later promotion, which gave up a branch that this history has begun since
    /// its last pairing.
    pub(crate) fn is_given_up_by(&self, other: &Self) -> bool {
        let since_pairing =
            (self.ancestors.iter().rev()).take_while(|ancestor| ancestor.kind != BranchKind::Paired);
        let earlier = since_pairing.filter(|ancestor| ancestor.kind == BranchKind::Standalone);
        let mut branches = earlier.map(|ancestor| ancestor.id).chain([self.tip]);
        self.rank.is_alone && other.rank > self.rank && branches.any(|id| other.has_abandoned(id))
    }

    /// Compares this history with another one, whose position may be outdated.
    pub fn relation(&self, rules: Rules, other: &Self) -> Relation {
        if self.covers(rules, other) {
            Relation::Covers
        } else if other.covers(rules, self) {
            Relation::Superseded
        } else {
            Relation::Diverged
        }
    }

    /// Whether `other` could be an ancestor that this history no longer lists. Old ancestors exceed the
    /// retention limits. And a pairing with a release before 0.8.0 dropped the history, which then started again
    /// from that pairing (C18).
    pub(crate) fn may_have_forgotten(&self, other: &Self) -> bool {
        let has_just_migrated = self.count(BranchKind::Paired) == 1
            && self.count(BranchKind::Abandoned) == 0
            && self.ancestors[0].kind == BranchKind::Paired;
        (has_just_migrated && other.rank.epoch < self.rank.epoch)
            // Standalone branches have a low limit, so this distance may have displaced `other`'s tip.
            || self.depth.saturating_sub(other.depth) > BranchKind::Standalone.retained() as u64
    }
}
