//! Two boards with the kit ride out bad reads, and work with a W that only just covers a write.

use std::collections::BTreeSet;

use ostrakon_core::Duration;
use ostrakon_simulator::appliance::noise::{Noise, ReadError};
use ostrakon_simulator::appliance::{Appliance, Call, Chassis, glitch_search, partial_search, search};
use ostrakon_simulator::trace::TraceMode;

use crate::appliance::{SECOND, put};

/// Board 0 runs alone, on a blank disk with a latency of 0.5 to 1.5 ms.
fn single_board(is_async: bool, write_time: Duration) -> Appliance {
    let rig = Appliance::new(1);
    rig.chassis().boards[0].setup.is_async = is_async;
    rig.chassis().boards[0].setup.write_time = write_time;
    rig.chassis().reset(0, Some(Duration::ZERO));
    rig
}

#[test]
fn random_bus_glitches_cause_no_switchover_and_meet_coverage_goals() {
    let mut conditions: BTreeSet<&str> = BTreeSet::new();
    for seed in 1..=40 {
        let (verdict, reached) = glitch_search::random_run(seed, TraceMode::Off);
        assert_eq!(verdict.failure(), None, "{}", search::replay_line(seed));
        conditions.extend(reached);
    }
    assert_eq!(conditions.len(), 9, "{conditions:?}");
}

#[test]
fn random_partial_failures_pass_and_meet_coverage_goals() {
    let mut conditions = BTreeSet::new();
    for seed in 1..=60 {
        let (verdict, reached) = partial_search::random_run(seed, TraceMode::Off);
        assert_eq!(verdict.failure(), None, "{}", search::replay_line(seed));
        conditions.extend(reached);
    }
    assert_eq!(conditions.len(), 9, "{conditions:?}");
}

#[test]
fn put_survives_one_second_of_failed_reads() {
    for is_async in [false, true] {
        let mut rig = single_board(is_async, Duration::from_millis(2));
        put(&mut rig, 0, b"a", b"b");
        for error in [ReadError::Fails, ReadError::AllOnes] {
            rig.run(SECOND.times(10));
            let until = rig.chassis().now + SECOND;
            rig.chassis().noise = Some(Noise {
                error,
                percent: 100,
                until,
            });
            put(&mut rig, 0, b"a", b"c");
            assert!(rig.chassis().now < until + Duration::from_millis(50));
            assert_eq!(rig.chassis().step_downs, 0);
        }
    }
}

#[test]
fn tight_write_timeout_suffices_for_format_maintenance_and_switchover() {
    for seed in 1..=4 {
        let mut rig = Appliance::new(seed);
        rig.chassis().tighten_write_time();
        rig.chassis().power_cycle();
        rig.until(Chassis::is_pair);
        for call in [Call::Verify, Call::Repair, Call::FactoryReset, Call::Resign] {
            rig.run(SECOND.times(15));
            let leader = rig.chassis().leader().unwrap();
            assert!(rig.call(leader, call).succeeded());
            put(&mut rig, leader, b"a", b"b");
        }
        // Outlasts the idle checkpoint.
        rig.run(SECOND.times(130));
        assert_eq!(rig.chassis().step_downs, 1);
        assert_eq!(rig.chassis().write_time_warnings, 0);
    }
}

#[test]
fn too_short_write_timeout_is_reported_once_a_minute() {
    for is_async in [false, true] {
        let mut rig = single_board(is_async, Duration(400));
        rig.run(SECOND.times(90));
        assert_eq!(rig.chassis().write_time_warnings, 2);
    }
}
