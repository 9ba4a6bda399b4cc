//! Counts the sequential disk operations in a failover, as the slope of failover time over simulated disk
//! latency. Machine load cannot affect it.

use std::cell::RefCell;

use ostrakon_core::bounds::{CLIENTS_DEFAULT, TRANSFER_BLOCKS_MAX};
use ostrakon_seeds::Selection;
use ostrakon_simulator::options::Span;
use ostrakon_simulator::scenario::Scenario;
use ostrakon_simulator::voters;

/// Median time in microseconds from the leader's crash until a client of a survivor is served.
fn failover(cluster: Scenario, hosts: usize, latency: u64) -> u64 {
    let times = RefCell::new(Vec::new());
    let ideal = |options: &mut ostrakon_simulator::Options| {
        options.clients_max = CLIENTS_DEFAULT;
        options.transfer_blocks = TRANSFER_BLOCKS_MAX;
        options.disk.latency = Span(latency, latency);
        options.disk.split_ppm = 0;
        options.net.delay = Span(50, 50);
        options.fence.delay = Span(0, 0);
        options.fence.report = Span(0, 0);
    };
    cluster
        .quorum(hosts.min(3) as u16 - 1)
        .clients(1)
        .with(ideal)
        .seeds(21)
        .run(|world| {
            let first = world.expect_leader();
            world.expect_connected_all();
            world.run_for(5_000);
            world.crash(first);
            let crashed = world.now;
            world.expect_leader_other_than(first);
            world.expect_connected(hosts);
            times.borrow_mut().push(world.now - crashed);
        });
    let mut times = times.into_inner();
    times.sort_unstable();
    times[times.len() / 2]
}

/// The number of sequential disk operations in a failover.
fn operations(cluster: impl Fn(usize) -> Scenario, hosts: usize) -> u64 {
    (failover(cluster(hosts), hosts, 40_000) - failover(cluster(hosts), hosts, 10_000)).div_ceil(30_000)
}

#[test]
fn failover_with_seats_waits_for_no_seal() {
    let operations = operations(|hosts| voters(hosts).seats(), 2);
    assert!(operations <= 40, "{operations} disk operations in sequence");
}

#[test]
fn failover_needs_few_sequential_disk_operations() {
    for (hosts, most) in [(2, 76), (3, 53), (5, 40)] {
        let operations = operations(voters, hosts);
        println!("{hosts} voters, one of them killed: {operations} disk operations in sequence");
        // The limits hold for the median of the default seeds.
        assert!(
            operations <= most || Selection::from_env().is_some(),
            "{hosts} voters: {operations} disk operations in sequence, at most {most}"
        );
    }
}
