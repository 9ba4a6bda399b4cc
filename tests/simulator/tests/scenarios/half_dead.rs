//! The partial-failure matrix, and handovers between hosts that have lost their links.

use ostrakon_core::Event;
use ostrakon_simulator::half_dead::Case;
use ostrakon_simulator::machine::{Machine, Rules};
use ostrakon_simulator::run::{Verdict, random_run_under};
use ostrakon_simulator::runner::replay_line;
use ostrakon_simulator::trace::TraceMode;
use ostrakon_simulator::{Scenario, World, voters};

/// `cargo xtask sim --half-dead` runs each case many times.
#[test]
fn all_partial_failure_cases_pass() {
    for seed in 0..Case::all().len() as u64 {
        let verdict = random_run_under(Rules::HalfDead, seed, TraceMode::Off).verdict;
        let replay = replay_line(Rules::HalfDead, None, seed);
        assert_eq!(verdict, Verdict::Passed, "replay: {replay}");
    }
}

/// Pairs with the default timeout: with fences and either quorum, and with seats.
fn pairs() -> [Scenario; 3] {
    let pair = |quorum| {
        voters(2)
            .quorum(quorum)
            .seeds(4)
            .with(|options| options.silence_max_ms = 3_000)
    };
    [pair(1), pair(2), pair(1).seats()]
}

/// Returns the leader and the standby.
fn settled(world: &mut World) -> (usize, usize) {
    world.expect_connected_all();
    world.run_for(2_000);
    let leader = world.expect_leader();
    (leader, 1 - leader)
}

fn report_reachable(world: &mut World, host: usize, reachable: bool) {
    let machine = &mut world.hosts[host];
    let now = machine.clock.local(world.now);
    if let Some(Machine::Ours(mount)) = machine.process.as_mut().map(|process| &mut process.mount) {
        mount.set_reachable(now, reachable);
    }
}

#[test]
fn leader_hands_over_only_once_standby_has_link() {
    for pair in pairs() {
        // The standby is not evicted meanwhile, and so need not mount again.
        pair.with(|options| options.recovery_ms = 200_000).run(|world| {
            let (leader, standby) = settled(world);
            let ballot = world.serves(leader);
            world.isolate(leader);
            report_reachable(world, standby, false);
            report_reachable(world, leader, false);
            // The standby's pause between two pre-votes grows to its limit.
            world.run_for(75_000);
            assert_eq!(world.serves(leader), ballot);
            report_reachable(world, standby, true);
            world.expect_within(2_000, "the hand-over", |world| world.server() == Some(standby));
            world.run_for(70_000);
            assert_eq!(
                world.count_all_events(|event| matches!(event, Event::Serving { .. })),
                2
            );
            assert_eq!(world.check.counts.fences, 0);
        });
    }
}

#[test]
fn restarted_successor_gets_second_handover() {
    let [pair, ..] = pairs();
    pair.with(|options| options.recovery_ms = 200_000).run(|world| {
        let (leader, standby) = settled(world);
        world.isolate(leader);
        world.run_for(10_000);
        report_reachable(world, leader, false);
        world.expect_within(2_500, "the hand-over", |world| world.server() == Some(standby));
        world.crash(standby);
        world.expect_leader_other_than(standby);
        world.restart(standby);
        // A leader that no voter has reached would yield after 5 s in any case.
        world.expect_within(4_500, "the second one", |world| world.server() == Some(standby));
    });
}

#[test]
fn isolated_leader_hands_over_to_evicted_standby() {
    let [pair, ..] = pairs();
    pair.run(|world| {
        let (leader, standby) = settled(world);
        world.isolate(leader);
        world.expect_within(20_000, "the eviction", |world| {
            world.process_on(standby).is_none()
        });
        world.restart(standby);
        world.run_for(40_000);
        report_reachable(world, leader, false);
        world.expect_within(2_500, "the hand-over", |world| world.server() == Some(standby));
    });
}

#[test]
fn alternating_cable_pulls_hand_over_quickly() {
    for pair in pairs() {
        pair.run(|world| {
            for _ in 0..5 {
                let (leader, standby) = settled(world);
                world.isolate(leader);
                report_reachable(world, leader, false);
                world.expect_within(2_500, "the hand-over", |world| world.server() == Some(standby));
                world.heal();
                report_reachable(world, leader, true);
            }
        });
    }
}

#[test]
fn host_without_a_link_takes_over_from_a_dead_leader() {
    let [fenced, _, seats] = pairs();
    for pair in [fenced, seats] {
        pair.run(|world| {
            let (leader, standby) = settled(world);
            world.isolate(standby);
            report_reachable(world, standby, false);
            world.power_off(leader);
            world.expect_within(6_000, "the take-over", |world| world.server() == Some(standby));
        });
    }
}

#[test]
fn leader_stall_does_not_slow_later_failover() {
    let [fenced, _, seats] = pairs();
    for (pair, usual_ms) in [(fenced, 2_500), (seats, 1_500)] {
        pair.with(|options| options.write_time_max_ms = 4_000)
            .run(|world| {
                let (leader, standby) = settled(world);
                // The standby rings, and the leader's disk stalls while it answers.
                world.cut_link(leader, standby);
                world.run_for(2_000);
                for host in 0..2 {
                    world.stall_disk(host, 3_000_000);
                }
                world.run_for(3_200);
                world.heal();
                world.run_for(20_000);
                let leader = world.expect_leader();
                world.power_off(leader);
                world.expect_within(usual_ms, "the fail-over", |world| {
                    world.server() == Some(1 - leader)
                });
            });
    }
}
