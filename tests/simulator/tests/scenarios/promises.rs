//! How long a cluster is without a leader after one fault. `docs/internals/design.md` promises these times.

use ostrakon_core::Event;
use ostrakon_simulator::scenario::Scenario;
use ostrakon_simulator::{Options, World, voters};

/// The default times of a node.
fn defaults(options: &mut Options) {
    options.silence_max_ms = 3_000;
    options.recovery_ms = 10_000;
    options.write_time_max_ms = 4_000;
}

/// The leader suffers this fault. Another leader must come within this time, after one election.
fn expect_failover_within(ms: u64, fault: impl Fn(&mut World, usize)) {
    expect_failover(voters(3), ms, fault);
}

fn expect_failover(scenario: Scenario, ms: u64, fault: impl Fn(&mut World, usize)) {
    scenario.with(defaults).run(|world| {
        let leader = world.expect_leader();
        world.expect_connected_all();
        let wait = 5_000 + world.now % 5_000;
        world.run_for(wait);
        let elections = |world: &World| world.count_all_events(|event| matches!(event, Event::Elected(_)));
        let before = elections(world);
        fault(world, leader);
        world.expect_within(ms, "another server", |world| {
            world.server().is_some_and(|server| server != leader)
        });
        world.run_for(20_000);
        assert_eq!(elections(world), before + 1);
    });
}

#[test]
fn crashed_leader_is_replaced_within_300_ms() {
    expect_failover_within(300, |world, leader| assert!(world.crash(leader)));
}

#[test]
fn unmounted_leader_is_replaced_within_300_ms() {
    expect_failover_within(300, |world, leader| assert!(world.unmount(leader)));
}

#[test]
fn frozen_or_powered_off_leader_is_replaced_within_2500_ms() {
    expect_failover_within(2_500, |world, leader| assert!(world.pause(leader)));
    expect_failover_within(2_500, |world, leader| assert!(world.power_off(leader)));
}

#[test]
fn leader_without_a_network_is_replaced_within_four_seconds() {
    expect_failover_within(4_000, |world, leader| assert!(world.isolate(leader)));
}

#[test]
fn leader_without_disk_is_replaced_after_three_failed_reads() {
    expect_failover_within(4_000, |world, leader| assert!(world.lose_disk(leader, false)));
    expect_failover_within(16_000, |world, leader| assert!(world.lose_disk(leader, true)));
}

/// The leader suffers this fault for a while. It must stay, without an election.
fn expect_stable_leader(fault: impl Fn(&mut World, usize)) {
    voters(3).clients(1).with(defaults).seeds(40).run(|world| {
        let leader = world.expect_leader();
        world.expect_connected_all();
        let wait = 5_000 + world.now % 5_000;
        world.run_for(wait);
        fault(world, leader);
        world.run_for(20_000);
        let elections = world.count_all_events(|event| matches!(event, Event::Elected(_)));
        assert_eq!((elections, world.server()), (1, Some(leader)));
    });
}

#[test]
fn one_second_leader_freeze_causes_no_failover() {
    expect_stable_leader(|world, leader| {
        world.pause(leader);
        world.run_for(1_000);
        world.resume(leader);
    });
}

#[test]
fn two_second_network_outage_causes_no_failover() {
    expect_stable_leader(|world, leader| {
        world.isolate(leader);
        world.run_for(2_000);
        world.heal();
    });
}

/// A voter hears nothing of the leader, and the leader hears the voter. Neither may fence the other.
#[test]
fn one_way_link_failure_causes_no_fence() {
    voters(2).quorum(1).with(defaults).seeds(40).run(|world| {
        let leader = world.expect_leader();
        world.expect_connected_all();
        let wait = 5_000 + world.now % 5_000;
        world.run_for(wait);
        world.cut_one_way(leader, 1 - leader);
        world.run_for(30_000);
        assert_eq!(world.check.counts.fences, 0);
    });
}

/// The leader has evicted the voter meanwhile, and polls the doorbell less often.
#[test]
fn resumed_voter_without_network_does_not_fence() {
    voters(2).quorum(1).with(defaults).seeds(40).run(|world| {
        let leader = world.expect_leader();
        world.expect_connected_all();
        world.pause(1 - leader);
        let wait = 20_000 + world.now % 5_000;
        world.run_for(wait);
        world.isolate(leader);
        world.resume(1 - leader);
        world.run_for(30_000);
        assert_eq!(world.check.counts.fences, 0);
    });
}

/// The wait for the lease and W is 6.5 s.
#[test]
fn lease_failover_adds_lease_and_write_timeout() {
    let lease = || voters(3).lease(2_500);
    expect_failover(lease(), 6_800, |world, leader| assert!(world.crash(leader)));
    expect_failover(lease(), 8_700, |world, leader| assert!(world.pause(leader)));
}
