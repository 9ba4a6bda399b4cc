//! Arbitrary network partitions. If any voter can reach a quorum, such a voter must lead and stay leader.

use ostrakon_core::Event;
use ostrakon_simulator::dice::Dice;
use ostrakon_simulator::host_fault::HostFault;
use ostrakon_simulator::options::{Options, Span};
use ostrakon_simulator::{World, voters};

/// Draws links to cut among `count` voters. Also returns whether any voter still reaches a quorum.
fn draw_cuts(dice: &mut Dice, count: usize, quorum: usize) -> (Vec<(usize, usize)>, bool) {
    let mut cuts: Vec<(usize, usize)> = Vec::new();
    let share = dice.between(1, 7);
    let mut reached = vec![count; count];
    for one in 0..count {
        for other in one + 1..count {
            if dice.below(10) < share {
                cuts.push((one, other));
                reached[one] -= 1;
                reached[other] -= 1;
            }
        }
    }
    (cuts, reached.into_iter().any(|reached| reached >= quorum))
}

#[test]
fn voter_that_reaches_a_quorum_leads() {
    // Evicted nodes restart.
    let restarts = |options: &mut Options| options.restart_after = Some(Span(500_000, 1_000_000));
    let mut checked: u32 = 0;
    for seed in 0..24 {
        let mut dice = Dice::new(seed);
        let count = dice.between(3, 9) as usize;
        let quorum = count / 2 + 1;
        let (cuts, has_quorum) = draw_cuts(&mut dice, count, quorum);
        checked += u32::from(has_quorum);
        voters(count).seeds(1).with(restarts).run(|world| {
            world.expect_leader();
            world.expect_connected_all();
            for &(one, other) in &cuts {
                world.cut_link(one, other);
            }
            if !has_quorum {
                return;
            }
            // Wait until the broken connections have timed out.
            world.run_for(5_000);
            world.expect_within(120_000, "a server with a quorum", |world| {
                (0..count).filter(|&host| world.is_connected(host)).count() >= quorum
            });
            let elections =
                |world: &World| world.count_all_events(|event| matches!(event, Event::Elected(_)));
            let before = elections(world);
            world.run_for(40_000);
            assert_eq!(elections(world), before, "elections while nothing changed");
        });
    }
    assert!(checked >= 12, "only {checked} of 24 partitions leave a quorum");
}

/// Cuts links so that only the hub, the last voter to campaign, reaches a quorum. Returns the number of
/// elections until it leads.
fn cut_to_a_star(world: &mut World, within_ms: u64) -> u64 {
    let leader = world.expect_leader();
    world.expect_connected_all();
    world.run_for(5_000);
    let rid = |host: &usize| world.procs[world.newest_process_of(*host)].rid;
    let hub = world.other_voters(leader).into_iter().min_by_key(rid);
    let spokes = world.other_voters(hub.expect("there are other voters"));
    for (at, &one) in spokes.iter().enumerate() {
        for &other in &spokes[..at] {
            world.cut_link(one, other);
        }
    }
    let before = world.check.counts.elected;
    world.expect_within(within_ms, "the hub serves", |world| world.server() == hub);
    world.expect_connected_all();
    world.check.counts.elected - before
}

/// A leader that was deposed may be elected again before the hub, and must then yield again.
#[test]
fn star_topology_converges_within_two_elections_per_voter() {
    let usual = |options: &mut Options| (options.silence_max_ms, options.recovery_ms) = (3_000, 10_000);
    for (count, seeds) in [(5, 4), (9, 2), (16, 1)] {
        voters(count as usize).with(usual).seeds(seeds).run(|world| {
            let elections = cut_to_a_star(world, 4_000 + count * 2_500);
            assert!(elections <= 2 * count, "{elections} elections");
            assert_eq!((world.check.counts.evicted, world.check.counts.fences), (0, 0));
        });
    }
}

/// The leader's first write after a ring has no response yet. Voters that then stop ringing for one election
/// timeout never get the response, because a slow leader makes this timeout long.
#[test]
fn partitioned_leader_with_slow_disk_is_replaced() {
    let by_block = |options: &mut Options| (options.transfer_blocks, options.write_time_max_ms) = (1, 4_000);
    voters(3)
        .disk_latency(100, 100)
        .with(by_block)
        .seeds(3)
        .run(|world| {
            let leader = world.expect_leader();
            world.expect_connected_all();
            world.set_fault(leader, Some(HostFault::SlowDisk));
            world.isolate(leader);
            world.expect_within(20_000, "another server", |world| {
                world.server().is_some_and(|host| host != leader)
            });
        });
}

/// The voter at the other end of the link may lead for a moment, and must yield each time.
#[test]
fn link_that_fails_every_two_minutes_leaves_no_voter_waiting() {
    let usual = |options: &mut Options| {
        (options.silence_max_ms, options.recovery_ms) = (3_000, 10_000);
        options.restart_after = Some(Span(500_000, 1_000_000));
    };
    voters(3).quorum(3).with(usual).seeds(2).run(|world| {
        for _ in 0..6 {
            let leader = world.expect_leader();
            world.expect_connected_all();
            world.run_for(20_000);
            let rid = |host: &usize| world.procs[world.newest_process_of(*host)].rid;
            let next = world.other_voters(leader).into_iter().max_by_key(rid);
            world.cut_link(leader, next.expect("there are other voters"));
            world.run_for(5_000);
            world.expect_within(10_000, "a server for all", World::is_converged);
            world.run_for(90_000);
            world.heal();
        }
    });
}

/// A slow disk lengthens the election timeout of all voters, and so each turn must be longer too. The
/// timeouts are random, and in about one world of 15 a turn still ends too soon.
#[test]
fn fully_connected_voter_wins_despite_slow_peer() {
    let usual = |options: &mut Options| {
        (options.silence_max_ms, options.recovery_ms) = (3_000, 10_000);
        options.write_time_max_ms = 4_000;
    };
    let scenario = voters(3).quorum(3).disk_latency(500, 1_500);
    let in_time = std::cell::Cell::new(0);
    let script = |world: &mut World| {
        let leader = world.expect_leader();
        world.expect_connected_all();
        world.run_for(6_000);
        let rid = |host: &usize| world.procs[world.newest_process_of(*host)].rid;
        let slow = world.other_voters(leader).into_iter().max_by_key(rid);
        let slow = slow.expect("there are other voters");
        world.set_fault(slow, Some(HostFault::SlowDisk));
        world.cut_link(leader, slow);
        world.run_for(5_000);
        world.run_for(25_000);
        in_time.set(in_time.get() + u32::from(world.is_converged()));
    };
    assert_eq!(scenario.with(usual).seeds(20).find(script), None);
    assert!(in_time.get() >= 15, "{} of 20", in_time.get());
}
