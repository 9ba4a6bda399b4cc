//! Switches off each safety rule in the real core, and checks that the simulator notices.
//! `cargo xtask ci rules-off` runs this, because an ordinary build of core cannot disable a rule.
//!
//! Each violation needs a specific sequence of events, which a scripted scenario provides. So this takes
//! seconds and does not depend on luck. `cargo xtask sim --rules-off RULE --minutes 10` searches at random.

#![forbid(unsafe_code)]

use std::sync::Mutex;

use ostrakon_core::safety::{Rule, switch_off, switch_on_all};
use ostrakon_simulator::machine::Rules;
use ostrakon_simulator::rule_scenarios::rule_scenarios;
use ostrakon_simulator::run::{Verdict, random_run_under};
use ostrakon_simulator::trace::TraceMode;
use ostrakon_simulator::world::RunFailure;

/// Rules are switched off for the whole process, so only one test may run at a time.
static TURN: Mutex<()> = Mutex::new(());

/// Rules without a scenario. Only the exhaustive search shows what becomes unsafe without them
/// (`tests/model/tests/rules.rs`).
///
/// - `MergeAllTerms`: the superblock names a frozen leader, so it is silenced even if no log lists it.
/// - `AbortForFenced`: a candidate continues below a fenced one whose claim has not landed yet. This
///   needs the death of two other processes.
/// - `BallotBeforeNumber`: a late write has the same number as a claim only for a moment.
/// - `InvalidIsNotEmpty`: a leader is forgotten only if every block that lists it is invalid at
///   once. These are 28 blocks of a real region, and two in the smallest world of the search.
/// - `TwoPasses`: matters only if a reader gets a mixture of two states. All changes are in one
///   sector, which a device writes whole or not at all (A1).
const BY_EXHAUSTIVE_SEARCH: [Rule; 5] = [
    Rule::MergeAllTerms,
    Rule::AbortForFenced,
    Rule::BallotBeforeNumber,
    Rule::InvalidIsNotEmpty,
    Rule::TwoPasses,
];

/// Rules whose scenario ends with a cluster without a leader. The exhaustive search shows that two
/// leaders can write at once without them.
const STALLS: [Rule; 4] = [
    Rule::OneBallot,
    Rule::CheckSilent,
    Rule::SilenceAll,
    Rule::OneCopyIsEnough,
];

fn failure_without(rule: Rule) -> Option<RunFailure> {
    let _turn = TURN.lock();
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    switch_off(rule);
    let mut own = rule_scenarios().into_iter().filter(|case| case.rule == rule);
    let noticed = own.find_map(|case| case.scenario.find(case.script));
    switch_on_all();
    std::panic::set_hook(hook);
    noticed
}

/// Storms need no scenario: most of them overflow the log. Odd seeds have electors.
/// Covers safety rule R12.
#[test]
fn election_stalls_when_log_overflow_recovery_is_disabled() {
    let _turn = TURN.lock();
    switch_off(Rule::OverflowRecovery);
    let stalls = |seed: u64| {
        let verdict = random_run_under(Rules::Storm, seed, TraceMode::Off).verdict;
        matches!(verdict, Verdict::Failed(RunFailure::NoProgress(_)))
    };
    let noticed = [0, 1].map(|first| (first..16).step_by(2).any(stalls));
    switch_on_all();
    assert_eq!(noticed, [true; 2]);
}

fn expect_writer_failure(rule: Rule, mut seeds: impl Iterator<Item = u64>, expected: &str) {
    let _turn = TURN.lock();
    switch_off(rule);
    let failure = seeds.find_map(|seed| {
        random_run_under(Rules::DirectWriters, seed, TraceMode::Off)
            .verdict
            .failure()
    });
    switch_on_all();
    let failure = failure.expect("a run fails");
    assert!(failure.contains(expected), "{failure}");
}

/// The seeds whose runs check fences and reclaims.
fn episode_seeds() -> impl Iterator<Item = u64> {
    (2..600).step_by(3)
}

#[test]
fn client_writes_after_its_successor_without_the_quarantine() {
    expect_writer_failure(Rule::ClientQuarantine, 0..200, "after its successor has begun");
}

#[test]
fn failed_write_lands_late_without_the_wait_after_a_close() {
    expect_writer_failure(
        Rule::ClientCloseWait,
        episode_seeds(),
        "after its successor has begun",
    );
}

#[test]
fn healthy_host_is_fenced_without_a_new_leaders_delay() {
    expect_writer_failure(Rule::ClientFenceDelay, episode_seeds(), "needless fence");
}

#[test]
fn crash_loop_blocks_reclaims_without_the_bound() {
    expect_writer_failure(Rule::ClientWaitBound, episode_seeds(), "is not back");
}

macro_rules! rules_off {
    ($($test:ident $rule:ident)*) => {
        $(#[test]
        fn $test() {
            let noticed = failure_without(Rule::$rule);
            let what = noticed.unwrap_or_else(|| panic!("the simulator finds no violation without {}", Rule::$rule.name()));
            println!("without {}: {what}", Rule::$rule.name());
            assert_eq!(matches!(what, RunFailure::NoProgress(_)), STALLS.contains(&Rule::$rule));
        })*

        #[test]
        fn every_safety_rule_has_a_negative_control() {
            // `tests/boards/tests/rules_off.rs` has the last five.
            let left_out = [
                $(Rule::$rule,)* Rule::OverflowRecovery, Rule::ClientQuarantine,
                Rule::ClientCloseWait, Rule::ClientFenceDelay, Rule::ClientWaitBound,
                Rule::RepairChip, Rule::HarmlessStatusRead, Rule::SuspendPeer,
                Rule::KeepBallot, Rule::FenceFirst,
            ];
            let kept: Vec<_> = Rule::ALL.iter().copied().filter(|rule| !left_out.contains(rule)).collect();
            assert_eq!(kept, BY_EXHAUSTIVE_SEARCH);
        }
    };
}

rules_off! {
    simulation_fails_with_concurrent_writes_per_voter OneWrite
    simulation_fails_with_multiple_ballots_per_voter OneBallot
    simulation_fails_if_ballot_is_voided_after_claim NoVoidAfterClaim
    simulation_fails_without_seal Seal
    simulation_fails_without_abort_on_higher_ballot Abort
    simulation_fails_without_superseded_ballot_check CheckSilent
    simulation_fails_without_fencing Silence
    simulation_fails_without_fencing_all_predecessors SilenceAll
    simulation_fails_without_fence_confirmation FenceConfirmed
    simulation_fails_if_clean_stop_needs_only_one_copy StopInBoth
    simulation_fails_without_reread_before_claim ReadAgain
    simulation_fails_without_superblock_write_order CopyOrder
    simulation_fails_without_fencing_superblock_leader SilenceNamed
    simulation_fails_if_update_needs_both_superblock_copies OneCopyIsEnough
    simulation_fails_without_reread_before_clean_stop StopReads
    simulation_fails_if_clean_stop_precedes_server_shutdown StopLast
    simulation_fails_if_clean_stop_precedes_step_down StopAfterPlatform
    simulation_fails_unless_lease_renewal_reads_superblock_last LookEndsWithSuper
    simulation_fails_if_leader_ignores_lease_expiry WithinRight
    simulation_fails_if_clean_stop_ignores_lease StopWithinRight
}
