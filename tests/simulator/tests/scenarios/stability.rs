//! Persistent network faults, disk stalls within the write timeout, and false peer signals must cause few
//! elections and no fencing.

use ostrakon_core::PeerSignal;
use ostrakon_simulator::options::{Options, Span};
use ostrakon_simulator::stability::Detection;
use ostrakon_simulator::trace::TraceMode;
use ostrakon_simulator::{Scenario, World, voters};

/// Voters with default timeouts and a quorum of 1, which restart after an eviction.
fn cluster(count: usize) -> Scenario {
    voters(count).quorum(1).with(|options| {
        (options.silence_max_ms, options.recovery_ms) = (3_000, 10_000);
        options.write_time_max_ms = 4_000;
        options.restart_after = Some(Span(100_000, 1_000_000));
    })
}

/// Runs 20 seeds, and checks that none has a fence or more than `elections_max` elections. Power cuts would
/// make these long runs too slow.
fn run(scenario: &Scenario, elections_max: u64, script: impl Fn(&mut World, u64)) {
    let counts = std::cell::RefCell::new(Vec::new());
    for seed in 0..20 {
        let failure = scenario.run_seed(seed, TraceMode::Off, |world| {
            script(world, seed);
            // Exclude the initial election.
            let found = world.check.counts;
            counts.borrow_mut().push((found.elected - 1, found.fences));
        });
        assert_eq!(failure, None, "seed {seed}");
    }
    let counts = counts.into_inner();
    println!("elections and fences: {counts:?}");
    assert_eq!(counts.len(), 20, "a script did not finish");
    assert!(
        counts
            .iter()
            .all(|&(elections, fences)| elections <= elections_max && fences == 0)
    );
}

/// Waits for a steady state, enables the stability checks, and returns the leader.
fn settle(world: &mut World) -> usize {
    world.expect_connected_all();
    world.run_for(6_000);
    world.require_stability();
    world.expect_leader()
}

/// Stalls a host's disk. A blocking driver also stops the heartbeat wire, so the peer gets a `Down` signal.
fn stall(world: &mut World, host: usize, ms: u64) {
    world.hosts[host].stalled_until = world.now + ms * 1_000;
    world.signal(1 - host, PeerSignal::Alive);
    world.run_for(1_500);
    world.signal(1 - host, PeerSignal::Down);
}

#[test]
fn two_voters_that_refuse_connections_cause_few_elections() {
    run(&cluster(2), 12, |world, _| {
        for host in &mut world.hosts {
            host.unreachable = true;
        }
        world.require_stability();
        world.run_for(300_000);
    });
}

#[test]
fn disconnected_leader_is_not_fenced_for_repeated_short_stalls() {
    run(&cluster(2), 0, |world, seed| {
        let leader = settle(world);
        world.cut_link(0, 1);
        // The first stalls cover the standby's eviction and remount.
        world.run_for(10_000 + 450 * seed);
        for _ in 0..5 {
            stall(world, leader, 3_900);
            world.run_for(28_500);
        }
    });
}

#[test]
fn disconnected_leader_is_not_fenced_within_long_write_timeout() {
    let scenario = cluster(2).with(|options| options.write_time_max_ms = 30_000);
    run(&scenario, 0, |world, seed| {
        let leader = settle(world);
        world.cut_link(0, 1);
        world.run_for(5_000 + 1_500 * seed);
        stall(world, leader, 6_000);
        world.run_for(40_000);
    });
}

/// A pair of voters and a pair of electors, with these failure detection times per host.
fn pairs(settings_ms: [u64; 2], slow_heartbeat: bool) -> [Scenario; 2] {
    let detections = settings_ms.map(|silence_max_ms| Detection {
        silence_max_ms,
        slow_heartbeat,
    });
    let pair = cluster(2)
        .no_autostart()
        .with(|options| options.detections = detections.into());
    [pair.clone(), pair.with(Options::for_electors)]
}

/// Starts host 0 first, so that it becomes the leader.
fn start_in_order(world: &mut World) {
    world.restart(0);
    world.expect_leader();
    world.restart(1);
    world.expect_connected_all();
    for host in 0..2 {
        world.signal(host, PeerSignal::Alive);
    }
    world.run_for(6_000);
}

#[test]
fn standby_honors_longer_failure_detection_time_of_leader() {
    for (leader_ms, pause_ms) in [(30_000, 4_000), (3_000, 1_000), (450, 180)] {
        for pair in pairs([leader_ms, 40], false) {
            run(&pair, 0, |world, seed| {
                start_in_order(world);
                world.require_stability();
                world.run_for(37 * seed);
                world.pause(0);
                world.run_for(pause_ms);
                world.resume(0);
                world.run_for(4_000);
            });
        }
    }
}

#[test]
fn loose_signal_wire_causes_no_fence_and_few_elections() {
    for pair in [pairs([200, 200], true), pairs([600, 200], false)].concat() {
        run(&pair, 3, |world, _| {
            start_in_order(world);
            world.require_stability();
            for _ in 0..300 {
                world.randomize_signals();
                world.run_for(230);
            }
        });
    }
}

#[test]
fn stuck_peer_liveness_signal_delays_failover_by_at_most_13_s() {
    for stuck in [PeerSignal::Alive, PeerSignal::Down, PeerSignal::Unknown] {
        let [_, electors] = pairs([200, 200], true);
        electors.seeds(3).run(|world| {
            start_in_order(world);
            world.signal(1, stuck);
            world.run_for(10_000);
            let leader = world.expect_leader();
            world.pause(leader);
            world.expect_within(13_000, "a successor", |world| world.server() == Some(1 - leader));
        });
    }
}

#[test]
fn slow_heartbeat_setting_does_not_delay_cold_start() {
    let [_, electors] = pairs([200, 200], true);
    electors.seeds(3).run(|world| {
        start_in_order(world);
        for host in 0..2 {
            world.pause(host);
        }
        world.crash(1);
        world.restart(1);
        world.expect_within(3_000, "a successor", |world| world.server() == Some(1));
    });
}

#[test]
fn simulator_notices_needless_fence_and_too_many_elections() {
    let violation = |fault: fn(&mut World, usize) -> bool| {
        let failure = cluster(2).seeds(1).find(|world| {
            settle(world);
            for _ in 0..5 {
                let leader = world.expect_leader();
                fault(world, leader);
                world.run_for(4_000);
                world.restart(leader);
                world.expect_connected_all();
            }
        });
        failure.expect("a violation").to_string()
    };
    assert!(violation(World::pause).contains("although all hosts are healthy"));
    assert!(violation(World::unmount).contains("5 elections among healthy hosts"));
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn dead_switch_causes_few_elections() {
        for (count, quorum, elections_max) in [(3, 1, 6), (3, 2, 6), (5, 1, 12), (5, 3, 12)] {
            run(&cluster(count).quorum(quorum), elections_max, |world, _| {
                settle(world);
                for host in 0..count {
                    world.isolate(host);
                }
                world.run_for(120_000);
            });
        }
    }
}
