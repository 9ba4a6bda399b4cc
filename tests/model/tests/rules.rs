//! With all rules, no world has a violation. Without any one of them, a world has one.

#![forbid(unsafe_code)]

use ostrakon_core::safety::Rule;
use ostrakon_model::config::{Config, Rules};
use ostrakon_model::search::search;
use ostrakon_model::worlds::{QUICK, rows};

fn rule_off(name: &str) {
    let row = rows()
        .into_iter()
        .find(|row| row.name == name)
        .expect("a row of this name");
    let report = search(&row.config);
    let Some((violation, steps)) = report.violation else {
        panic!(
            "{name}: no violation in {} states: {:?}",
            report.states, row.config
        );
    };
    assert_eq!(steps.len() as u32, report.depth, "the trace is complete");
    println!(
        "{name}: {violation} after {} steps (reference: {})",
        report.depth, row.reference_steps
    );
}

macro_rules! rules_off {
    ($($test:ident $name:literal)* @slow { $($slow_test:ident $slow_name:literal)* }) => {
        $(#[test]
        fn $test() {
            rule_off($name);
        })*

        mod slow {
            $(#[test]
            #[ignore = "slow"]
            fn $slow_test() {
                super::rule_off($slow_name);
            })*
        }

        #[test]
        fn every_safety_rule_case_has_a_test() {
            let tested = [$($name,)* $($slow_name,)*];
            let missed: Vec<_> = rows().iter().map(|row| row.name).filter(|name| !tested.contains(name)).collect();
            assert!(missed.is_empty(), "{missed:?}");
        }
    };
}

rules_off! {
    model_fails_with_seal_too_small_for_two_voters "r4-n-one-too-small-for-two"
    model_fails_with_seal_too_small_for_three_voters "r4-n-one-too-small-for-three"
    model_fails_without_probe_before_write "r2-probe-target"
    model_fails_without_abort_on_higher_ballot "r5-abort"
    model_fails_without_abort_on_fenced_higher_ballot "r5-abort-for-fenced"
    model_fails_without_fencing_superblock_leader "r7-silence-named"
    model_fails_without_ordering_superblocks_by_ballot "r8-ballot-before-number"
    model_fails_without_reread_before_claim "r8-read-again"
    model_fails_if_fence_does_not_stop_writes "r7-fence-stops-writes"
    model_fails_if_invalid_block_counts_as_empty "r10-invalid-is-not-empty"
    model_fails_if_log_purge_does_not_wait "r11-purge-waits"
    model_fails_without_overflow_recovery "r12-overflow-recovery"
    model_fails_if_unmerged_blocks_are_overwritten "r12-merged-blocks-only"
    model_fails_if_partial_scan_can_seal "r12-no-partial-seal"
    model_fails_without_margin_for_skipped_blocks "r4-left-out-without-k"
    model_fails_without_margin_for_torn_writes "r4-torn-without-t"
    model_fails_without_margin_for_late_writes "r4-late-without-d"
    model_fails_without_waiting_for_failed_claim "r3-wait-for-failed-claim"
    model_fails_if_ballot_is_voided_after_claim "r3-no-void-after-claim"
    model_fails_without_superblock_write_order "r8-copy-order"
    model_fails_if_clean_stop_needs_only_one_copy "r7-stop-in-both"
    model_fails_without_second_superblock_read "r10-two-passes"
    model_fails_unless_lease_renewal_reads_superblock_last "lease-look-ends-with-super"
    model_fails_if_clean_stop_ignores_lease "lease-stop-within-right"
    model_fails_without_merging_all_terms "r1-merge-all-terms"
    model_fails_with_scoutfs_2019_rules "rules-2019"

    @slow {
        model_fails_without_second_scan "r4-second-collect"
        model_fails_without_superseded_ballot_check "r6-check-silent"
        model_fails_without_fencing_all_predecessors "r7-silence-all"
        model_fails_without_fence_confirmation "r7-fence-confirmed"
        model_fails_with_multiple_ballots_per_voter "r3-one-ballot"
    }
}

/// The order of merging (R1) makes no difference while R3 holds. A rid has at most one live ballot,
/// and a void covers all lower ballots of its rid.
#[test]
fn log_merge_order_does_not_affect_safety() {
    let world = Config {
        blocks: 0,
        ballots: 4,
        failing_updates: 1,
        ..Config::BASE
    };
    let report = search(&world.without("void_before_highest"));
    assert!(report.complete && report.violation.is_none(), "{report:?}");
}

/// Rules of core that this search does not cover, because its worlds do not contain their subject.
/// The simulator has a scenario for each.
const SIMULATOR_ONLY: [Rule; 8] = [
    Rule::OneWrite,
    Rule::Seal,
    Rule::Silence,
    Rule::OneCopyIsEnough,
    Rule::StopReads,
    Rule::StopLast,
    Rule::StopAfterPlatform,
    Rule::WithinRight,
];

#[test]
fn rule_names_match_core() {
    let here = |rule: &Rule| rows().iter().any(|row| row.name == rule.name());
    let missed: Vec<_> = Rule::ALL.iter().filter(|rule| !here(rule)).copied().collect();
    assert_eq!(missed, SIMULATOR_ONLY);
}

#[test]
fn every_safety_rule_is_tested_or_known_redundant() {
    let left_out = |name: &str| {
        rows()
            .iter()
            .any(|row| row.config.rules == row.config.rules.without(name).expect("a rule"))
    };
    let kept: Vec<_> = Rules::NAMES.iter().filter(|name| !left_out(name)).collect();
    assert_eq!(kept, [&"void_before_highest"]);
}

/// States of each world. `cargo xtask ci` explores the worlds to their end.
const STATES: u64 = 100_000;

#[test]
fn bounded_search_of_quick_configs_finds_no_violation() {
    for config in QUICK {
        let report = search(&Config {
            states_max: STATES,
            ..*config
        });
        assert!(report.violation.is_none(), "{}: {report:?}", config.name);
        assert!(report.complete || report.states >= STATES, "{report:?}");
    }
}
