//! Runs each safety rule's scenario with all rules enabled, where it must pass. `rules_off.rs` checks that it
//! fails with the rule disabled.

use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::safety::Rule;
use ostrakon_core::{Event, Fault, SuperBlock};
use ostrakon_simulator::disk::{Area, WriteFault};
use ostrakon_simulator::rule_scenarios::rule_scenarios;
use ostrakon_simulator::{Options, voters};

fn run_scenarios_for(rule: Rule) {
    let mut covered = 0;
    for case in rule_scenarios().into_iter().filter(|case| case.rule == rule) {
        case.scenario.run(case.script);
        covered += 1;
    }
    assert!(covered > 0, "no scenario for {}", rule.name());
}

macro_rules! rule_tests {
    ($($test:ident $rule:ident)*) => {
        $(#[test]
        fn $test() {
            run_scenarios_for(Rule::$rule);
        })*

        #[test]
        fn every_safety_rule_scenario_has_a_test() {
            let covered = [$(Rule::$rule),*];
            assert!(rule_scenarios().iter().all(|case| covered.contains(&case.rule)));
        }
    };
}

rule_tests! {
    lost_vote_does_not_hide_previous_leader MergeAllTerms
    tolerates_failed_writes_landing_late OneWrite
    leader_stops_cleanly_when_its_disk_returns OneBallot
    tolerates_failed_claim_that_landed NoVoidAfterClaim
    election_succeeds_with_sealed_ballot Seal
    lower_candidate_yields_to_waiting_higher_one Abort
    candidate_paused_for_whole_term_does_not_serve CheckSilent
    frozen_leader_is_fenced Silence
    two_frozen_leaders_are_fenced SilenceAll
    unanswered_fence_is_not_treated_as_confirmed FenceConfirmed
    clean_stop_in_one_copy_is_not_trusted StopInBoth
    clean_stop_racing_fence_is_not_overwritten ReadAgain
    superblock_survives_two_leader_crashes_during_updates CopyOrder
    leader_is_fenced_despite_lost_region SilenceNamed
    tolerates_late_superblock_and_client_table_writes BallotBeforeNumber
    unwritable_superblock_copy_causes_no_outage OneCopyIsEnough
    clean_stop_rereads_superblock StopReads
    stopping_server_waits_for_table_write StopLast
    deposed_leader_waits_for_its_program StopAfterPlatform
    paused_check_does_not_renew_lease_of_replaced_leader LookEndsWithSuper
    paused_leader_does_not_act_on_expired_lease WithinRight
    paused_clean_stop_is_not_written_after_takeover StopWithinRight
}

/// Found by random seed 9520. The superblock write that claims leadership fails on both copies. The ballot
/// stays live, and the candidate retries.
/// Covers safety rule R3.
#[test]
fn failed_superblock_claim_is_retried() {
    let no_fence = |options: &mut Options| options.fence.refuse_ppm = 1_000_000;
    voters(2).quorum(1).with(no_fence).run(|world| {
        for copy in SUPER_COPIES {
            world.refuse_writes(copy);
        }
        let failed = |event: &Event| matches!(event, Event::Fault(Fault::Disk { write: true, .. }));
        world.expect("a claim that failed", move |world| {
            world.count_all_events(failed) > 0
        });
        for copy in SUPER_COPIES {
            world.accept_writes(copy);
        }
        world.expect_connected_all();
        assert_eq!(world.check.counts.fences, 0, "no host needed fencing");
    });
}

/// Found by random seed 244606. The second write of a clean stop has all its content in the first sector,
/// which reaches the disk before the trailing zeros. So both superblock copies record the stop, while the
/// leader is still waiting, gets a write error, or has crashed. Its successor must trust the copies, because
/// the late zeros change nothing.
/// Covers safety rule R7.
#[test]
fn unacknowledged_clean_stop_needs_no_fence() {
    #[derive(Clone, Copy, PartialEq, Debug)]
    enum Leader {
        Waits,
        GetsWriteError,
        Dies,
    }
    let long_write_timeout = |options: &mut Options| options.write_time_max_ms = 8_000;
    for leader in [Leader::Waits, Leader::GetsWriteError, Leader::Dies] {
        voters(3).quorum(2).with(long_write_timeout).run(|world| {
            let old = world.expect_leader();
            let ballot = world.serves(old).expect("it serves");
            world.expect_connected_all();
            world.hosts[old].write_fault = Some(WriteFault {
                kind: |area| area == Area::Super(1),
                lands_after: Some(100),
                rest_later: Some(5_000_000),
                fails: leader == Leader::GetsWriteError,
            });
            world.unmount(old);
            world.expect("a stop in both copies", move |world| {
                let stopped =
                    |copy: &SuperBlock| copy.server == Some(ballot) && copy.silent_up_to.covers(ballot);
                world
                    .check
                    .supers
                    .iter()
                    .all(|copy| copy.as_ref().is_some_and(stopped))
            });
            if leader == Leader::Dies {
                world.crash(old);
            }
            world.expect_leader_other_than(old);
            world.run_for(6_000);
            assert_eq!(
                world.check.counts.fences, 0,
                "{leader:?}: a cleanly stopped leader is not fenced"
            );
        });
    }
}

/// Found by random seed 12021. A clean-stop write to one superblock copy fails, but reaches the disk seconds
/// later, after a successor has taken over.
/// Covers safety rule R8.
#[test]
fn late_clean_stop_write_is_harmless() {
    let long_write_timeout = |options: &mut Options| options.write_time_max_ms = 8_000;
    voters(3).quorum(2).with(long_write_timeout).run(|world| {
        let old = world.expect_leader();
        world.expect_connected_all();
        world.hosts[old].write_fault = Some(WriteFault {
            kind: |area| area == Area::Super(1),
            lands_after: Some(5_000_000),
            rest_later: None,
            fails: true,
        });
        world.unmount(old);
        let next = world.expect_leader_other_than(old);
        world.run_for(7_000);
        assert_eq!(
            world.check.counts.fences, 0,
            "a cleanly stopped leader is not fenced"
        );
        world.crash(next);
        world.restart(old);
        world.expect_leader_other_than(next);
    });
}

/// One superblock copy is unwritable. The leader's stop is in flight to the other one when the leader
/// is fenced, and lands after its successor has claimed that copy.
#[test]
fn late_clean_stop_write_to_only_good_superblock_copy_is_harmless() {
    let late = |options: &mut Options| {
        options.write_time_max_ms = 9_000;
        options.fence.late_ppm = 1_000_000;
    };
    // No power cuts: tearing the only writable copy is outside the fault model.
    let failure = voters(3).quorum(2).with(late).find(|world| {
        let old = world.expect_leader();
        world.expect_connected_all();
        world.refuse_writes(SUPER_COPIES[1]);
        world.hosts[old].write_fault = Some(WriteFault {
            kind: |area| area == Area::Super(0),
            lands_after: Some(8_000_000),
            rest_later: None,
            fails: false,
        });
        world.unmount(old);
        world.expect("a clean-stop write in flight", move |world| {
            world.hosts[old].write_fault.is_none()
        });
        world.pause(old);
        world.expect_leader_other_than(old);
        world.run_for(12_000);
        world.expect_connected_all();
    });
    assert_eq!(failure, None);
}
