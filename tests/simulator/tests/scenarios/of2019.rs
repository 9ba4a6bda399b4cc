//! Runs the election rules of scoutfs of 2019 in the same simulator, which must find their errors.

use ostrakon_simulator::machine::Rules;
use ostrakon_simulator::run::{Verdict, random_run_under};
use ostrakon_simulator::trace::TraceMode;
use ostrakon_simulator::world::RunFailure;
use ostrakon_simulator::{Scenario, voters};

fn of_2019(scenario: Scenario) -> Scenario {
    scenario.with(|options| options.rules = Rules::Of2019)
}

#[test]
fn scoutfs_2019_rules_elect_without_faults() {
    of_2019(voters(3).quorum(2).clients(2)).run(|world| {
        world.expect_leader();
        world.expect_connected_all();
    });
}

#[test]
fn scoutfs_2019_rules_reelect_after_crash() {
    of_2019(voters(3).quorum(2)).run(|world| {
        let first = world.expect_leader();
        world.expect_connected_all();
        world.crash(first);
        world.expect_leader_other_than(first);
    });
}

#[test]
fn scoutfs_2019_rules_overlook_unfenced_leader() {
    // Votes may be lost when two voters write to one block. Both versions of the rules expect that.
    let lossy = of_2019(voters(3).quorum(2)).with(|options| options.disk.lost_ppm = 200_000);
    let failure = lossy.seeds(300).find(|world| {
        let first = world.expect_leader();
        world.expect_connected_all();
        world.isolate(first);
        world.run_for(20_000);
    });
    let Some(RunFailure::Safety(what)) = &failure else {
        panic!("{failure:?}");
    };
    assert!(what.contains("two unfenced servers"), "{what}");
}

#[test]
fn scoutfs_2019_rules_never_elect_on_slow_disk() {
    let slow = of_2019(voters(3).quorum(2).disk_latency(38_000, 42_000));
    let failure = slow.seeds(1).find(|world| {
        world.expect_leader();
    });
    assert!(matches!(failure, Some(RunFailure::NoProgress(_))), "{failure:?}");
}

#[test]
fn random_runs_find_violations_under_scoutfs_2019_rules() {
    let mut verdicts = (0..100).map(|seed| random_run_under(Rules::Of2019, seed, TraceMode::Off).verdict);
    assert!(verdicts.any(|verdict| verdict != Verdict::Passed));
}
