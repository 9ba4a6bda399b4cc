//! Scenarios for the safety rules. With all rules they pass. `rules_off.rs` checks that each story fails
//! without its rule.

use ostrakon_core::format::{SUPER_COPIES, SuperBlock};
use ostrakon_core::platform::event::{Event, Fault};
use ostrakon_core::safety::Rule;
use ostrakon_tests::sim::disk::{Area, Plot};
use ostrakon_tests::sim::stories::stories;
use ostrakon_tests::sim::{Options, voters};

fn tell(rule: Rule) {
    let mut told = 0;
    for story in stories().into_iter().filter(|story| story.rule == rule) {
        story.scenario.play(story.tell);
        told += 1;
    }
    assert!(told > 0, "a story about {}", rule.name());
}

macro_rules! stories_told {
    ($($test:ident $rule:ident)*) => {
        $(#[test]
        fn $test() {
            tell(Rule::$rule);
        })*

        #[test]
        fn every_rule_scenario_has_a_test() {
            let told = [$(Rule::$rule),*];
            assert!(stories().iter().all(|story| told.contains(&story.rule)));
        }
    };
}

stories_told! {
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

/// Seed 9520 of the random runs. A claim fails, and lands nowhere. Its ballot stays live, and claims again.
/// Covers safety rule R3.
#[test]
fn failed_claim_is_retried() {
    let no_fence = |options: &mut Options| options.fence.refuse_ppm = 1_000_000;
    voters(2).quorum(1).with(no_fence).play(|world| {
        SUPER_COPIES
            .into_iter()
            .for_each(|copy| world.refuse_writes(copy));
        let failed = |event: &Event| matches!(event, Event::Fault(Fault::Disk { write: true, .. }));
        world.expect("a claim that failed", move |world| {
            world.told_by_anybody(failed) > 0
        });
        SUPER_COPIES
            .into_iter()
            .for_each(|copy| world.accept_writes(copy));
        world.expect_connected_all();
        assert_eq!(world.check.counts.fences, 0, "nobody was dead");
    });
}

/// Seed 244606 of the random runs. The second write of a clean stop has all its content in the first sector.
/// That sector has landed, and the zeros after it have not. So both copies record the stop, but the leader
/// still waits, is told that the write failed, or has died. Its successor must trust the copies. The late
/// zeros change nothing.
/// Covers safety rule R7.
#[test]
fn unacknowledged_clean_stop_needs_no_fence() {
    #[derive(Clone, Copy, PartialEq, Debug)]
    enum Leader {
        Waits,
        IsToldThatItFailed,
        Dies,
    }
    let patient = |options: &mut Options| options.write_time_max_ms = 8_000;
    for leader in [Leader::Waits, Leader::IsToldThatItFailed, Leader::Dies] {
        voters(3).quorum(2).with(patient).play(|world| {
            let old = world.expect_server();
            let ballot = world.serves(old).expect("it serves");
            world.expect_connected_all();
            world.hosts[old].plot = Some(Plot {
                kind: |area| area == Area::Super(1),
                lands_after: Some(100),
                rest_later: Some(5_000_000),
                fails: leader == Leader::IsToldThatItFailed,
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
            world.expect_another_server_than(old);
            world.run_for(6_000);
            assert_eq!(
                world.check.counts.fences, 0,
                "{leader:?}: who stopped is not fenced"
            );
        });
    }
}

/// Seed 12021 of the random runs. One copy refuses a clean stop, which lands there seconds later,
/// when a successor serves.
/// Covers safety rule R8.
#[test]
fn late_clean_stop_write_is_harmless() {
    let patient = |options: &mut Options| options.write_time_max_ms = 8_000;
    voters(3).quorum(2).with(patient).play(|world| {
        let old = world.expect_server();
        world.expect_connected_all();
        world.hosts[old].plot = Some(Plot {
            kind: |area| area == Area::Super(1),
            lands_after: Some(5_000_000),
            rest_later: None,
            fails: true,
        });
        world.unmount(old);
        let next = world.expect_another_server_than(old);
        world.run_for(7_000);
        assert_eq!(world.check.counts.fences, 0, "who stopped is not fenced");
        world.crash(next);
        world.restart(old);
        world.expect_another_server_than(next);
    });
}

/// One copy of the superblock is unwritable. The leader's stop is in flight to the other one when the leader
/// is fenced, and lands after its successor has claimed that copy.
#[test]
fn late_stop_write_to_only_good_copy_is_harmless() {
    let late = |options: &mut Options| {
        options.write_time_max_ms = 9_000;
        options.fence.late_ppm = 1_000_000;
    };
    // Without power cuts: a torn write of the only copy would be one loss more than is promised.
    let wrong = voters(3).quorum(2).with(late).find(|world| {
        let old = world.expect_server();
        world.expect_connected_all();
        world.refuse_writes(SUPER_COPIES[1]);
        world.hosts[old].plot = Some(Plot {
            kind: |area| area == Area::Super(0),
            lands_after: Some(8_000_000),
            rest_later: None,
            fails: false,
        });
        world.unmount(old);
        world.expect("a stop under way", move |world| world.hosts[old].plot.is_none());
        world.pause(old);
        world.expect_another_server_than(old);
        world.run_for(12_000);
        world.expect_connected_all();
    });
    assert_eq!(wrong, None);
}
