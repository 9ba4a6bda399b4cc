//! The model configurations with two replicas.

use ostrakon_mirror::rules::{Rule, Rules};

use super::{Copies, Fault, Violation, Witness};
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
    fault: Fault::None,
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

    const fn fault(self, fault: Fault) -> Self {
        Self { fault, ..self }
    }
}

/// Two blocks, so that a resync can be half done.
const fn resyncs(fault: resync::Fault) -> Resync {
    Resync {
        rules: Rules::ALL,
        blocks: 2,
        writes: 2,
        sync_points: 2,
        resyncs: 2,
        fault,
    }
}

/// A world that needs this rule, and the violation expected without it. `None` for a rule about the
/// election, clocks or files, which only the simulator has.
fn without(rule: Rule) -> Option<(World, Violation)> {
    use Violation::{
        FalseCorruption, LeadsAfterSplit, Lost, NoProgress, NotPromotable, ReplicasDiffer, SplitBrain, Stale,
    };
    use resync::Fault::{Fork, LostWrite, Restore, UnmarkedWrite};
    let rules = Rules::ALL.without(rule);
    let of_resync = |fault: resync::Fault| {
        World::Resync(Resync {
            rules,
            ..resyncs(fault)
        })
    };
    let (world, violation) = match rule {
        Rule::MarkFirst
        | Rule::BothBitmaps
        | Rule::FlushSyncPoint
        | Rule::KeepOpenWrites
        | Rule::KeepUncompared => return Some((of_resync(resync::Fault::None), ReplicasDiffer)),
        Rule::SharedPoint => return Some((of_resync(Restore), ReplicasDiffer)),
        Rule::NamedBitmap => return Some((of_resync(UnmarkedWrite), ReplicasDiffer)),
        Rule::SaveFirst | Rule::SaveOnce | Rule::KeepUndo => {
            return Some((of_resync(resync::Fault::None), NotPromotable));
        }
        Rule::NewerWins | Rule::OnlyAcknowledged => return Some((of_resync(LostWrite), Lost)),
        Rule::SameHistory | Rule::OwnHistory => return Some((of_resync(Fork), Lost)),
        Rule::Ancestry | Rule::ForkPosition | Rule::BranchLease => {
            return Some((World::Operator(Operator { rules, steps: 6 }), Lost));
        }
        Rule::LogEnd
        | Rule::RequireUndo
        | Rule::LateWrites
        | Rule::TermLeap
        | Rule::ConfirmStart
        | Rule::KeepLeader
        | Rule::ExportFirst
        | Rule::VerifySource => {
            return None;
        }
        Rule::HaltOnSplit => (HEADS.witness(Witness::Restored), LeadsAfterSplit),
        Rule::OneRole | Rule::ForgetClaim | Rule::BehindNeverLeads | Rule::ReadAfter | Rule::OwnSlot => {
            (HEADS, SplitBrain)
        }
        Rule::ConsentDurable | Rule::LeaderFirst => (HEADS, SplitBrain),
        Rule::Consent | Rule::OneConsent | Rule::BehindFirst => (HEADS, NoProgress),
        Rule::ReadBefore | Rule::OrHigher | Rule::SamePair | Rule::RandomPair => (THIRD_HOST, SplitBrain),
        Rule::NamedWitness => (HEADS.witness(Witness::Replaced).epochs(1), SplitBrain),
        Rule::ProveWitness => (HEADS.witness(Witness::Cloned), SplitBrain),
        Rule::HeedRank => (HEADS.fault(Fault::Restore), SplitBrain),
        Rule::OwnWritesEnd | Rule::FlushFirst | Rule::PeerDurable | Rule::FlushResync => (CACHES, Lost),
        Rule::WaitForPeer | Rule::AloneRefuses | Rule::ForwardInResync | Rule::RangeLock => (REQUESTS, Lost),
        Rule::AlwaysResync => (REQUESTS.epochs(2), Lost),
        Rule::ConfirmReads => (REQUESTS, Stale),
        Rule::HealReads | Rule::KeepIntact => (REQUESTS.fault(Fault::Damage), FalseCorruption),
        Rule::ReadAgain => (REQUESTS.fault(Fault::Misread), Lost),
    };
    let checks_progress = violation == NoProgress;
    Some((
        World::Copies(Copies {
            rules,
            checks_progress,
            ..world
        }),
        violation,
    ))
}

/// Worlds that break an assumption. In each, both replicas go standalone.
const BROKEN_ASSUMPTIONS: &[(&str, Copies)] = &[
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

/// Safe worlds. The small ones are quick to explore.
const SAFE: &[(&str, Copies)] = &[
    ("small, copies: a third host", THIRD_HOST),
    ("small, copies: two hosts", HEADS),
    (
        "small, copies: a new witness",
        HEADS.witness(Witness::Replaced).epochs(1),
    ),
    ("small, copies: a cloned witness", HEADS.witness(Witness::Cloned)),
    ("small, copies: an old copy", HEADS.fault(Fault::Restore)),
    ("small, copies: split brain", HEADS.witness(Witness::Restored)),
    ("small, copies: caches", CACHES),
    ("small, copies: damage", REQUESTS.fault(Fault::Damage)),
    ("small, copies: a misread", REQUESTS.fault(Fault::Misread)),
    ("copies: the ring wraps", HEADS.epochs(3)),
    (
        "copies: a new witness, two pairings",
        HEADS.witness(Witness::Replaced),
    ),
    ("copies: caches and damage", CACHES.fault(Fault::Damage)),
];

const SAFE_RESYNCS: [(&str, resync::Fault); 5] = [
    ("crashes", resync::Fault::None),
    ("a lost write", resync::Fault::LostWrite),
    ("a restored replica", resync::Fault::Restore),
    ("another history", resync::Fault::Fork),
    ("a write without marks", resync::Fault::UnmarkedWrite),
];

/// Each rule disabled, each assumption broken, and the safe worlds.
pub(in crate::store) fn cases() -> impl Iterator<Item = Case> {
    let case = |name: String, world: Copies, expected: Option<Violation>| Case {
        name,
        world: World::Copies(world),
        expected,
    };
    let without = Rule::ALL.iter().filter_map(move |&rule| {
        let (world, violation) = without(rule)?;
        Some(Case {
            name: format!("copies without {rule:?}"),
            world,
            expected: Some(violation),
        })
    });
    let beyond = (BROKEN_ASSUMPTIONS.iter()).map(move |&(name, world)| {
        case(
            format!("beyond, copies: {name}"),
            world,
            Some(Violation::SplitBrain),
        )
    });
    let safe = SAFE
        .iter()
        .map(move |&(name, world)| case(format!("safe: {name}"), world, None));
    let resyncs = SAFE_RESYNCS.into_iter().flat_map(|(name, fault)| {
        [("small, ", 1), ("", 2)].map(|(size, blocks)| Case {
            name: format!("safe: {size}copies: resyncs and {name}"),
            world: World::Resync(Resync {
                blocks,
                ..resyncs(fault)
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
