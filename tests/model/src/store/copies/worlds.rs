//! The model configurations with two replicas.

use ostrakon_mirror::rules::{Rule, Rules};

use super::{Copies, Mishap, Violation, Witness};
use crate::store::Operator;
use crate::store::resync::{self, Resync};
use crate::store::worlds::{Case, World};

/// Two hosts. Explores only which may go standalone.
const HEADS: Copies = Copies {
    rules: Rules::ALL,
    hosts: 2,
    epochs: 2,
    slots: 2,
    witness: Witness::Shared,
    mishap: Mishap::None,
    has_requests: false,
    has_caches: false,
    claims_land_in_time: true,
    checks_progress: true,
};

const REQUESTS: Copies = Copies {
    epochs: 1,
    has_requests: true,
    ..HEADS
};

const CACHES: Copies = Copies {
    has_caches: true,
    ..REQUESTS
};

/// With one slot, the ring wraps in each epoch.
const THIRD_HOST: Copies = Copies {
    hosts: 3,
    slots: 1,
    ..HEADS
};

impl Copies {
    const fn epochs(self, epochs: u64) -> Self {
        Self { epochs, ..self }
    }

    const fn witness(self, witness: Witness) -> Self {
        Self { witness, ..self }
    }

    const fn mishap(self, mishap: Mishap) -> Self {
        Self { mishap, ..self }
    }
}

/// Two blocks, so that a resync can be half done.
const fn resyncs(mishap: resync::Mishap) -> Resync {
    Resync {
        rules: Rules::ALL,
        blocks: 2,
        writes: 2,
        sync_points: 2,
        resyncs: 2,
        mishap,
    }
}

/// A world without a rule that it needs, and what happens there.
fn without(rule: Rule) -> (World, Violation) {
    use Violation::{
        FalseDamage, LeadsAfterSplit, Lost, NoProgress, NotPromotable, ReplicasDiffer, Stale, TwoAlone,
    };
    use resync::Mishap::{Fork, LostWrite, OldRelease, Restore};
    let rules: Rules = Rules::ALL.without(rule);
    let of_resync = |mishap: resync::Mishap| {
        World::Resync(Resync {
            rules,
            ..resyncs(mishap)
        })
    };
    let (world, violation) = match rule {
        Rule::MarkFirst
        | Rule::BothBitmaps
        | Rule::FlushSyncPoint
        | Rule::KeepOpenWrites
        | Rule::KeepUncompared => return (of_resync(resync::Mishap::None), ReplicasDiffer),
        Rule::SharedPoint => return (of_resync(Restore), ReplicasDiffer),
        Rule::NamedBitmap => return (of_resync(OldRelease), ReplicasDiffer),
        Rule::SaveFirst | Rule::SaveOnce | Rule::KeepUndo => {
            return (of_resync(resync::Mishap::None), NotPromotable);
        }
        Rule::NewerWins | Rule::OnlyAcknowledged => return (of_resync(LostWrite), Lost),
        Rule::SameHistory | Rule::OwnHistory => return (of_resync(Fork), Lost),
        Rule::Ancestry | Rule::ForkPosition | Rule::BranchLease => {
            return (World::Operator(Operator { rules, steps: 6 }), Lost);
        }
        Rule::HaltOnSplit => (HEADS.witness(Witness::Restored), LeadsAfterSplit),
        Rule::OneRole | Rule::ForgetClaim | Rule::BehindNeverLeads | Rule::ReadAfter | Rule::OwnSlot => {
            (HEADS, TwoAlone)
        }
        Rule::ConsentDurable | Rule::LeaderFirst => (HEADS, TwoAlone),
        Rule::Consent | Rule::OneConsent | Rule::BehindFirst => (HEADS, NoProgress),
        Rule::ReadBefore | Rule::OrHigher | Rule::SamePair | Rule::RandomPair => (THIRD_HOST, TwoAlone),
        Rule::NamedWitness => (HEADS.witness(Witness::Replaced).epochs(1), TwoAlone),
        Rule::ProveWitness => (HEADS.witness(Witness::Cloned), TwoAlone),
        Rule::HeedRank => (HEADS.mishap(Mishap::Restore), TwoAlone),
        Rule::OwnWritesEnd | Rule::FlushFirst | Rule::PeerDurable | Rule::FlushResync => (CACHES, Lost),
        Rule::WaitForPeer | Rule::AloneRefuses | Rule::ForwardInResync | Rule::RangeLock => (REQUESTS, Lost),
        Rule::AlwaysResync => (REQUESTS.epochs(2), Lost),
        Rule::ConfirmReads => (REQUESTS, Stale),
        Rule::HealReads | Rule::KeepIntact => (REQUESTS.mishap(Mishap::Damage), FalseDamage),
        Rule::ReadAgain => (REQUESTS.mishap(Mishap::Misread), Lost),
    };
    let checks_progress: bool = violation == NoProgress;
    (
        World::Copies(Copies {
            rules,
            checks_progress,
            ..world
        }),
        violation,
    )
}

/// Worlds that break an assumption. In each, both replicas go standalone.
const BEYOND: &[(&str, Copies)] = &[
    ("the witness forgets a claim", HEADS.witness(Witness::Forgetful)),
    (
        "a claim lands after the ring has wrapped",
        Copies {
            slots: 1,
            claims_land_in_time: false,
            ..HEADS
        },
    ),
];

/// The small ones take a moment.
const SAFE: &[(&str, Copies)] = &[
    ("small, copies: a third host", THIRD_HOST),
    ("small, copies: two hosts", HEADS),
    (
        "small, copies: a new witness",
        HEADS.witness(Witness::Replaced).epochs(1),
    ),
    ("small, copies: a cloned witness", HEADS.witness(Witness::Cloned)),
    ("small, copies: an old copy", HEADS.mishap(Mishap::Restore)),
    ("small, copies: split brain", HEADS.witness(Witness::Restored)),
    ("small, copies: caches", CACHES),
    ("small, copies: damage", REQUESTS.mishap(Mishap::Damage)),
    ("small, copies: a misread", REQUESTS.mishap(Mishap::Misread)),
    ("copies: the ring wraps", HEADS.epochs(3)),
    (
        "copies: a new witness, two pairings",
        HEADS.witness(Witness::Replaced),
    ),
    ("copies: caches and damage", CACHES.mishap(Mishap::Damage)),
];

const SAFE_RESYNCS: [(&str, resync::Mishap); 5] = [
    ("crashes", resync::Mishap::None),
    ("a lost write", resync::Mishap::LostWrite),
    ("a restored replica", resync::Mishap::Restore),
    ("another history", resync::Mishap::Fork),
    ("an older release", resync::Mishap::OldRelease),
];

/// Each rule left out, each assumption broken, and the safe worlds.
pub(in crate::store) fn cases() -> impl Iterator<Item = Case> {
    let case = |name: String, world: Copies, expected: Option<Violation>| Case {
        name,
        world: World::Copies(world),
        expected,
    };
    let without = Rule::ALL.iter().map(move |&rule| {
        let (world, violation) = without(rule);
        Case {
            name: format!("copies without {rule:?}"),
            world,
            expected: Some(violation),
        }
    });
    let beyond = (BEYOND.iter()).map(move |&(name, world)| {
        case(
            format!("beyond, copies: {name}"),
            world,
            Some(Violation::TwoAlone),
        )
    });
    let safe = SAFE
        .iter()
        .map(move |&(name, world)| case(format!("safe: {name}"), world, None));
    let resyncs = SAFE_RESYNCS.into_iter().flat_map(|(name, mishap)| {
        [("small, ", 1), ("", 2)].map(|(size, blocks)| Case {
            name: format!("safe: {size}copies: resyncs and {name}"),
            world: World::Resync(Resync {
                blocks,
                ..resyncs(mishap)
            }),
            expected: None,
        })
    });
    let operators = [("small, ", 6), ("", 7)].map(|(size, steps)| Case {
        name: format!("safe: {size}copies: a careless operator"),
        world: World::Operator(Operator {
            rules: Rules::ALL,
            steps,
        }),
        expected: None,
    });
    without.chain(beyond).chain(safe).chain(resyncs).chain(operators)
}
