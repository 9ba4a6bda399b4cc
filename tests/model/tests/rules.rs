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
            "{name}: nothing was noticed in {} states: {:?}",
            report.states, row.config
        );
    };
    assert_eq!(steps.len() as u32, report.depth, "the trace is the whole way");
    println!(
        "{name}: {violation} after {} steps (then: {})",
        report.depth, row.steps_then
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
            fn $slow_test() {
                super::rule_off($slow_name);
            })*
        }

        #[test]
        fn every_row_has_a_test() {
            let tested = [$($name,)* $($slow_name,)*];
            let missed: Vec<_> = rows().iter().map(|row| row.name).filter(|name| !tested.contains(name)).collect();
            assert!(missed.is_empty(), "{missed:?}");
        }
    };
}

rules_off! {
    rule_off_r4_n_one_too_small_for_two "r4-n-one-too-small-for-two"
    rule_off_r4_n_one_too_small_for_three "r4-n-one-too-small-for-three"
    rule_off_r2_probe_target "r2-probe-target"
    rule_off_r5_abort "r5-abort"
    rule_off_r5_abort_for_fenced "r5-abort-for-fenced"
    rule_off_r7_silence_named "r7-silence-named"
    rule_off_r8_ballot_before_number "r8-ballot-before-number"
    rule_off_r8_read_again "r8-read-again"
    rule_off_r7_fence_stops_writes "r7-fence-stops-writes"
    rule_off_r10_invalid_is_not_empty "r10-invalid-is-not-empty"
    rule_off_r11_purge_waits "r11-purge-waits"
    rule_off_r12_overflow_recovery "r12-overflow-recovery"
    rule_off_r12_merged_blocks_only "r12-merged-blocks-only"
    rule_off_r12_no_partial_seal "r12-no-partial-seal"
    rule_off_r4_left_out_without_k "r4-left-out-without-k"
    rule_off_r4_torn_without_t "r4-torn-without-t"
    rule_off_r4_late_without_d "r4-late-without-d"
    rule_off_r3_wait_for_failed_claim "r3-wait-for-failed-claim"
    rule_off_r3_no_void_after_claim "r3-no-void-after-claim"
    rule_off_r8_copy_order "r8-copy-order"
    rule_off_r7_stop_in_both "r7-stop-in-both"
    rule_off_r10_two_passes "r10-two-passes"
    rule_off_lease_look_ends_with_super "lease-look-ends-with-super"
    rule_off_lease_stop_within_right "lease-stop-within-right"
    rule_off_r1_merge_all_terms "r1-merge-all-terms"
    rule_off_2019 "rules-2019"

    @slow {
        rule_off_r4_second_collect "r4-second-collect"
        rule_off_r6_r8_check_silent "r6-check-silent"
        rule_off_r7_fence_all "r7-silence-all"
        rule_off_r7_fence_confirmed "r7-fence-confirmed"
        rule_off_r3_one_ballot "r3-one-ballot"
    }
}

/// The order of merging (R1) makes no difference while R3 holds. A rid has at most one live ballot,
/// and a void covers all lower ballots of its rid.
#[test]
fn r1_the_order_of_merging_makes_no_difference_while_r3_holds() {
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
/// The simulator has a story for each.
const OF_THE_SIMULATOR: [Rule; 8] = [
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
fn a_rule_has_one_name_here_and_in_core() {
    let here = |rule: &Rule| rows().iter().any(|row| row.name == rule.name());
    let missed: Vec<_> = Rule::ALL.iter().filter(|rule| !here(rule)).copied().collect();
    assert_eq!(missed, OF_THE_SIMULATOR);
}

#[test]
fn every_rule_is_left_out_by_a_row_or_known_to_make_no_difference() {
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
fn all_rules_hold_where_the_quick_worlds_begin() {
    for config in QUICK {
        let report = search(&Config {
            states_max: STATES,
            ..*config
        });
        assert!(report.violation.is_none(), "{}: {report:?}", config.name);
        assert!(report.complete || report.states >= STATES, "{report:?}");
    }
}
