//! A few seeded runs. `cargo xtask sim-copies` plays many.

#![forbid(unsafe_code)]

use clap::ValueEnum;
use ostrakon_mirror::rules::{Rule, Rules};
use ostrakon_mirror_tests::{Episode, Plan, Tally, run};

/// Rules that a run of this episode soon misses.
const RULES: [(Rule, Episode); 14] = [
    (Rule::NamedWitness, Episode::Ruin),
    (Rule::Consent, Episode::LostWitness),
    (Rule::ConsentDurable, Episode::Storm),
    (Rule::ForwardInResync, Episode::LostHost),
    (Rule::RangeLock, Episode::LostHost),
    (Rule::FlushSyncPoint, Episode::InterruptedResync),
    (Rule::HealReads, Episode::Damage),
    (Rule::KeepIntact, Episode::Damage),
    (Rule::BothBitmaps, Episode::Cut),
    (Rule::SharedPoint, Episode::LostHost),
    (Rule::SaveFirst, Episode::InterruptedResync),
    (Rule::NewerWins, Episode::LostWrite),
    (Rule::HaltOnSplit, Episode::SplitBrain),
    (Rule::OwnHistory, Episode::Promotion),
];

const SEEDS_MAX: u64 = 400;

const fn plan(seed: u64, episode: Episode, rules: Rules) -> Plan {
    Plan {
        seed,
        rules,
        episode: Some(episode),
        traces: false,
    }
}

#[test]
fn each_kind_of_episode_keeps_its_promises() {
    let mut tally = Tally::default();
    for &episode in Episode::value_variants() {
        for seed in 0..8 {
            tally += run(&plan(seed, episode, Rules::ALL)).unwrap_or_else(|wrong| {
                let name = episode.to_possible_value().unwrap();
                let options = format!("--seed {seed} --episode {} --trace", name.get_name());
                panic!("{wrong}. Replay it with: cargo xtask sim-copies {options}")
            });
        }
    }
    assert!(
        tally.leaders > 80
            && tally.answers > 5_000
            && tally.healed > 0
            && tally.lost_writes > 0
            && tally.interrupted_resyncs > 0
            && tally.promotions > 0
            && tally.upgrades > 0
            && tally.repairs > 0
            && tally.growths > 0
            && tally.interrupted_commands > 0,
        "{tally:?}"
    );
}

/// The offline tools draw random ids, which must not steer a run.
#[test]
fn a_seed_decides_a_run_with_the_offline_tools() {
    for episode in [Episode::Promotion, Episode::Maintenance] {
        let [first, second] = [(); 2].map(|()| run(&plan(1, episode, Rules::ALL)));
        assert_eq!(first, second, "{episode:?}");
    }
}

/// The model shows this for each rule. These runs show that the code obeys the decisions.
#[test]
fn the_store_fails_without_a_rule() {
    for (rule, episode) in RULES {
        let fails = |seed| run(&plan(seed, episode, Rules::ALL.without(rule))).is_err();
        assert!((0..SEEDS_MAX).any(fails), "{rule:?}");
    }
}

/// The sync point after a resync flushes too, and would hide nearly all of these failures.
#[test]
fn the_store_fails_without_the_flush_that_ends_a_resync() {
    let rules: Rules = Rules::ALL.without(Rule::FlushSyncPoint);
    let passes = |seed: u64, rules: Rules| run(&plan(seed, Episode::InterruptedResync, rules)).is_ok();
    assert!(
        (0..SEEDS_MAX).any(|seed| !passes(seed, rules.without(Rule::FlushResync)) && passes(seed, rules))
    );
}
