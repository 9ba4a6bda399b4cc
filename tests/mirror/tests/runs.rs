//! A few seeded runs. `cargo xtask sim-copies` runs many.

#![forbid(unsafe_code)]

use clap::ValueEnum;
use ostrakon_mirror::rules::{Rule, Rules};
use ostrakon_mirror_tests::{Episode, RunConfig, Stats, run};

/// Each rule with an episode and a seed that fail without it. The search starts at that seed and
/// wraps around, so an outdated seed only costs time.
const RULES: [(Rule, Episode, u64); 24] = [
    (Rule::NamedWitness, Episode::PermanentLoss, 3),
    (Rule::Consent, Episode::LostWitness, 0),
    (Rule::ConsentDurable, Episode::FaultBurst, 422),
    (Rule::ForwardInResync, Episode::LostHost, 3),
    (Rule::RangeLock, Episode::LostHost, 7),
    (Rule::FlushSyncPoint, Episode::InterruptedResync, 59),
    (Rule::HealReads, Episode::Corruption, 18),
    (Rule::KeepIntact, Episode::Corruption, 0),
    (Rule::BothBitmaps, Episode::NetworkFailure, 11),
    (Rule::SharedPoint, Episode::LostHost, 3),
    (Rule::SaveFirst, Episode::InterruptedResync, 0),
    (Rule::NewerWins, Episode::LostWrite, 117),
    (Rule::HaltOnSplit, Episode::SplitBrain, 0),
    (Rule::OwnHistory, Episode::Promotion, 2),
    (Rule::Ancestry, Episode::CarelessOperator, 4),
    (Rule::ForkPosition, Episode::CarelessOperator, 43),
    (Rule::LogEnd, Episode::LostLogTail, 3),
    (Rule::RequireUndo, Episode::FullUndoDisk, 0),
    (Rule::BranchLease, Episode::CarelessOperator, 456),
    (Rule::LateWrites, Episode::CarelessOperator, 36),
    (Rule::TermLeap, Episode::CarelessOperator, 28),
    (Rule::KeepLeader, Episode::CarelessOperator, 36),
    (Rule::ExportFirst, Episode::CarelessOperator, 1),
    (Rule::VerifySource, Episode::CorruptSource, 0),
];

const SEEDS_MAX: u64 = 400;

const fn config(seed: u64, episode: Episode, rules: Rules) -> RunConfig {
    RunConfig {
        seed,
        rules,
        episode: Some(episode),
        is_tracing: false,
    }
}

fn run_each_episode(seed_count: u64) -> Stats {
    let mut stats = Stats::default();
    for &episode in Episode::value_variants() {
        for seed in 0..seed_count {
            stats += run(&config(seed, episode, Rules::ALL)).unwrap_or_else(|violation| {
                let name = episode.to_possible_value().unwrap();
                let options = format!("--seed {seed} --episode {} --trace", name.get_name());
                panic!("{violation}. Replay it with: cargo xtask sim-copies {options}")
            });
        }
    }
    stats
}

#[test]
fn each_fault_scenario_passes_with_one_seed() {
    run_each_episode(1);
}

/// The offline tools draw random ids, which must not steer a run.
#[test]
fn runs_with_offline_tools_are_deterministic() {
    for episode in [Episode::Promotion, Episode::Maintenance] {
        let [first, second] = [(); 2].map(|()| run(&config(1, episode, Rules::ALL)));
        assert_eq!(first, second, "{episode:?}");
    }
}

/// The model shows this for each rule. These runs show that the code obeys the decisions.
#[test]
fn simulation_detects_violation_when_a_replication_safety_rule_is_disabled() {
    for (rule, episode, first) in RULES {
        let fails = |seed| run(&config(seed, episode, Rules::ALL.without(rule))).is_err();
        assert!((first..first + SEEDS_MAX).chain(0..first).any(fails), "{rule:?}");
    }
}

/// An abandoned host boots before its network, with the rules of release 0.8.0.
#[test]
fn simulation_detects_deposed_leader_and_needless_split_brain_after_a_late_boot() {
    let rules = [Rule::ConfirmStart, Rule::KeepLeader, Rule::TermLeap]
        .into_iter()
        .fold(Rules::ALL, Rules::without);
    for (first, violation) in [
        (56, "after a late boot, the clients"),
        (30, "after a late boot, the idle host"),
    ] {
        let fails = |seed| {
            run(&config(seed, Episode::CarelessOperator, rules)).is_err_and(|it| it.contains(violation))
        };
        assert!((first..first + SEEDS_MAX).any(fails), "{violation}");
    }
}

/// The sync point after a resync flushes too, and would hide nearly all of these failures.
#[test]
fn simulation_detects_violation_when_final_resync_flush_is_disabled() {
    let rules = Rules::ALL.without(Rule::FlushSyncPoint);
    let passes = |seed: u64, rules: Rules| run(&config(seed, Episode::InterruptedResync, rules)).is_ok();
    assert!(
        (0..SEEDS_MAX).any(|seed| !passes(seed, rules.without(Rule::FlushResync)) && passes(seed, rules))
    );
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn suggested_commands_resolve_operator_caused_split_brain() {
        let split_brains = |seed: u64| match run(&config(seed, Episode::CarelessOperator, Rules::ALL)) {
            Ok(stats) => stats.split_brains,
            Err(violation) => panic!("seed {seed}: {violation}"),
        };
        assert!((550..600).map(split_brains).sum::<u64>() > 0);
    }

    #[test]
    #[ignore = "slow"]
    fn each_fault_scenario_passes_with_several_seeds() {
        let stats = run_each_episode(8);
        assert!(
            stats.leaders > 80
                && stats.responses > 5_000
                && stats.repaired_blocks > 0
                && stats.lost_writes > 0
                && stats.lost_log_tails > 0
                && stats.interrupted_puts > 0
                && stats.interrupted_resyncs > 0
                && stats.damaged_undo_files > 0
                && stats.promotions > 0
                && stats.exports > 0
                && stats.upgrades > 0
                && stats.repairs > 0
                && stats.growths > 0
                && stats.interrupted_commands > 0,
            "{stats:?}"
        );
    }
}
