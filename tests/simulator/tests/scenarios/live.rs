//! A live quorum must elect a leader and keep it, whatever is wrong with one host or with the network. There
//! is a scenario for each way in which this once failed.

use ostrakon_core::{BlockNo, Event, Fault};
use ostrakon_simulator::disk::{Area, WriteFault};
use ostrakon_simulator::host_fault::HostFault;
use ostrakon_simulator::options::{FenceKind, Span};
use ostrakon_simulator::{Options, World, voters};

fn elections(world: &World) -> usize {
    world.count_all_events(|event| matches!(event, Event::Elected(_)))
}

/// Of all voters that ask at the same time, the one with the highest rid becomes a candidate first.
fn next_candidate(world: &World, server: usize) -> usize {
    let rid = |host: usize| world.procs[world.newest_process_of(host)].rid;
    let others = world.other_voters(server).into_iter();
    others.max_by_key(|&host| rid(host)).expect("two are left")
}

/// Checks that the leader stays and that no other voter is elected during this time.
fn expect_stable_leader(world: &mut World, ms: u64) {
    let server = world.server();
    let before = elections(world);
    world.run_for(ms);
    assert_eq!(elections(world), before, "elections while nothing changed");
    assert_eq!(world.server(), server);
}

#[test]
fn voter_whose_port_is_in_use_votes_for_another_candidate() {
    voters(3).quorum(2).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        let next = next_candidate(world, server);
        world.set_fault(next, Some(HostFault::PortTaken));
        world.power_off(server);
        world.expect_within(15_000, "the next server", |world| world.server().is_some());
        expect_stable_leader(world, 60_000);
    });
}

#[test]
fn high_latency_voters_keep_stable_leader() {
    let one_way = ostrakon_core::bounds::ROUND_TRIP_MAX.0 / 2;
    for count in [9, 16] {
        let far = |options: &mut Options| options.net.delay = Span(one_way * 9 / 10, one_way);
        voters(count).with(far).seeds(4).run(|world| {
            let first = world.expect_leader();
            world.expect_connected_all();
            world.crash(first);
            world.expect_leader_other_than(first);
            world.expect_connected_all();
            expect_stable_leader(world, 30_000);
        });
    }
}

#[test]
fn full_partition_causes_few_elections() {
    voters(3).quorum(2).seeds(3).run(|world| {
        world.expect_leader();
        world.expect_connected_all();
        for host in 0..3 {
            world.isolate(host);
        }
        world.run_for(30_000);
        expect_stable_leader(world, 25_000);
        let before = elections(world);
        world.run_for(3_600_000);
        assert!(
            elections(world) - before <= 14,
            "{} elections in an hour",
            elections(world) - before
        );
        world.heal();
        for host in 0..3 {
            // The evicted node has ended.
            world.restart(host);
        }
        world.expect_connected_all();
    });
}

#[test]
fn voter_that_cannot_fence_yields_to_another_candidate() {
    voters(3)
        .quorum(2)
        .with(|options| options.fence_time_max_ms = 30_000)
        .run(|world| {
            let server = world.expect_leader();
            world.expect_connected_all();
            let next = next_candidate(world, server);
            world.set_fault(next, Some(HostFault::CannotFence));
            world.power_off(server);
            world.expect_within(50_000, "the next server", |world| world.server().is_some());
        });
}

#[test]
fn leader_whose_disk_stalls_for_a_moment_is_not_mistaken_for_dead() {
    let usual = |options: &mut Options| options.write_time_max_ms = 4_000;
    voters(2).quorum(1).with(usual).seeds(60).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        world.cut_link(0, 1);
        let wait = world.options.silence_max_ms + 4_000 + world.now % 7_000;
        world.run_for(wait);
        world.stall_disk(server, 3_500_000);
        world.run_for(60_000);
        assert_eq!(world.check.counts.fences, 0, "a live leader was fenced");
        assert_eq!(world.server(), Some(server));
    });
}

#[test]
fn lease_lapse_is_reported_once() {
    let lapses = |world: &World, host| {
        world.count_events(host, |event| matches!(event, Event::Fault(Fault::LeaseRanOut)))
    };
    let long_write_timeout = |options: &mut Options| options.write_time_max_ms = 9_000;
    voters(1)
        .quorum(1)
        .lease(2_000)
        .with(long_write_timeout)
        .run(|world| {
            let server = world.expect_leader();
            world.run_for(3_000);
            assert_eq!(lapses(world, server), 0);
            world.stall_disk(server, 5_000_000);
            world.run_for(4_000);
            assert_eq!(lapses(world, server), 1);
            world.run_for(20_000);
            assert_eq!(world.server(), Some(server));
            assert_eq!(lapses(world, server), 1);
        });
}

#[test]
fn one_unreadable_block_does_not_slow_failover() {
    voters(3).quorum(2).disk_latency(5_000, 10_000).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        assert!(world.corrupt_region(true), "a block goes bad");
        world.crash(server);
        world.expect_within(1_500, "the next server", |world| {
            world.server().is_some_and(|next| next != server)
        });
    });
}

#[test]
fn slow_voter_does_not_block_failover() {
    voters(6).quorum(4).disk_latency(800, 2_400).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        let next = next_candidate(world, server);
        let others = world.other_voters(server);
        let another = others
            .into_iter()
            .find(|&host| host != next)
            .expect("five are left");
        for slow in [next, another] {
            world.set_fault(slow, Some(HostFault::SlowDisk));
        }
        world.crash(server);
        world.expect_within(20_000, "the next server", |world| world.server().is_some());
    });
}

#[test]
fn failover_succeeds_when_successive_leaders_are_isolated() {
    voters(3).quorum(2).seeds(6).run(|world| {
        let mut server = world.expect_leader();
        for _ in 0..3 {
            world.expect_connected_all();
            world.isolate(server);
            world.expect_within(20_000, "another server", |world| {
                world.server().is_some_and(|next| next != server)
            });
            world.heal();
            server = world.expect_leader();
        }
    });
}

/// Each dead process keeps its record, because its host did not reboot. So nobody has a slot, not even the
/// leader, and one of the others cannot reach it.
#[test]
fn leader_with_full_client_table_keeps_leading_until_slots_free_up() {
    let full = |options: &mut Options| options.clients_max = 3;
    voters(3).quorum(2).lease(2_000).with(full).seeds(3).run(|world| {
        world.expect_leader();
        world.expect_connected_all();
        for host in 0..3 {
            world.crash(host);
            world.restart(host);
        }
        let server = world.expect_leader();
        let others = world.other_voters(server);
        world.cut_link(server, others[0]);
        world.expect_within(140_000, "a place", |world| world.is_connected(others[1]));
    });
}

/// An eviction is final. So the survivor reads it on the device, and mounts again while the leader lives.
#[test]
fn evicted_survivor_rejoins_and_takes_over() {
    voters(2).quorum(1).run(|world| {
        let leader = world.expect_leader();
        world.expect_connected_all();
        world.cut_link(0, 1);
        world.run_for(20_000);
        assert!(world.count_events(leader, |event| matches!(event, Event::ClientEvicted(_))) == 1);
        let survivor = 1 - leader;
        assert!(
            world.process_on(survivor).is_none(),
            "the evicted mount has not ended"
        );
        world.restart(survivor);
        world.run_for(20_000);
        assert_eq!(world.server(), Some(leader));
        world.power_off(leader);
        world.expect_within(6_000, "a server that stays", |world| world.is_connected(survivor));
        expect_stable_leader(world, 60_000);
    });
}

/// The leader reaches too few voters, and those whom it does not reach are too few to elect another.
#[test]
fn leader_without_quorum_yields_to_one_with_quorum() {
    for (count, quorum) in [(3, 3), (4, 3), (6, 4), (16, 9)] {
        voters(count).quorum(quorum).seeds(12).run(|world| {
            let leader = world.expect_leader();
            world.expect_connected_all();
            let others = world.other_voters(leader);
            for &other in &others[usize::from(quorum) - 2..] {
                world.cut_link(leader, other);
            }
            world.run_for(5_000);
            world.expect_within(60_000, "a server with a quorum", |world| {
                let hosts = 0..count;
                hosts.filter(|&host| world.is_connected(host)).count() >= usize::from(quorum)
            });
            expect_stable_leader(world, 200_000);
        });
    }
}

#[test]
fn many_voters_unable_to_fence_do_not_block_failover() {
    voters(7)
        .quorum(4)
        .with(|options| options.fence_time_max_ms = 30_000)
        .seeds(6)
        .run(|world| {
            let server = world.expect_leader();
            world.expect_connected_all();
            let mut others = world.other_voters(server);
            let rid = |host: usize| world.procs[world.newest_process_of(host)].rid;
            others.sort_by_key(|&host| rid(host));
            for &host in &others[1..] {
                world.set_fault(host, Some(HostFault::CannotFence));
            }
            world.power_off(server);
            world.expect_within(40_000, "the next server", |world| world.server().is_some());
        });
}

/// Both votes are needed, and one disk is a hundred times slower.
#[test]
fn slow_voter_can_vote_and_be_elected() {
    for (latency, other) in [
        (4_500, None),
        (150, Some(HostFault::PortTaken)),
        (700, Some(HostFault::PortTaken)),
    ] {
        voters(2)
            .quorum(2)
            .disk_latency(latency, latency)
            .no_autostart()
            .seeds(8)
            .run(|world| {
                world.set_fault(0, Some(HostFault::SlowDisk));
                world.set_fault(1, other);
                world.restart(0);
                world.restart(1);
                world.expect_within(60_000, "a server", |world| world.server().is_some());
                expect_stable_leader(world, 60_000);
            });
    }
}

/// The records of dead voters are freed only by a leader that stays for two minutes.
#[test]
fn full_client_table_causes_no_leader_flapping() {
    let small = |options: &mut Options| options.clients_max = 4;
    voters(4).quorum(2).with(small).seeds(4).run(|world| {
        world.expect_leader();
        world.expect_connected_all();
        for (one, other) in [(0, 2), (0, 3), (1, 2), (1, 3)] {
            world.cut_link(one, other);
        }
        for host in 0..4 {
            world.crash(host);
            world.restart(host);
        }
        world.run_for(30_000);
        let before = elections(world);
        world.run_for(150_000);
        assert_eq!(elections(world), before, "elections while nothing changed");
        assert_eq!((0..4).filter(|&host| world.is_connected(host)).count(), 2);
    });
}

/// The leader crashes while fences are refused. Returns it, and the first candidate whose fence
/// has failed.
fn fail_a_fence(world: &mut World) -> (usize, usize) {
    let victim = world.expect_leader();
    world.expect_connected_all();
    world.options.fence.refuse_ppm = 1_000_000;
    world.crash(victim);
    let failed = |event: &Event| matches!(event, Event::FenceFailed { .. });
    let candidate = |world: &World| (0..world.hosts.len()).find(|&host| world.count_events(host, failed) > 0);
    world.expect("a fence that fails", |world| candidate(world).is_some());
    (victim, candidate(world).expect("it was there a moment ago"))
}

/// Without a disk, a candidate cannot learn that another leader has silenced the victim.
#[test]
fn candidate_without_disk_does_not_retry_fence() {
    voters(3).seeds(3).run(|world| {
        let (_, candidate) = fail_a_fence(world);
        world.lose_disk(candidate, false);
        world.run_for(5_000);
        assert_eq!(
            world.count_events(candidate, |event| matches!(event, Event::Fencing { .. })),
            1
        );
    });
}

#[test]
fn thawed_candidate_does_not_fence_rebooted_host() {
    // This fence lets the candidate's process continue.
    voters(5).fence(FenceKind::CutDisk).seeds(3).run(|world| {
        let (victim, candidate) = fail_a_fence(world);
        world.pause(candidate);
        world.options.fence.refuse_ppm = 0;
        world.expect_leader();
        world.options.fence.kind = FenceKind::PowerOff;
        world.restart(victim);
        world.run_for(1_000);
        world.resume(candidate);
        world.run_for(3_000);
        assert!(world.is_connected(victim), "a healthy host was switched off");
    });
}

#[test]
fn failed_quorum_region_write_is_reported_with_its_block() {
    voters(3).seeds(2).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        let state = world.check.super_block().expect("a valid superblock");
        let bad = BlockNo(state.geometry.region.0 + 20);
        world.refuse_writes(bad);
        world.isolate((server + 1) % 3);
        world.expect("a report of the block", |world| {
            let names =
                |event: &Event| matches!(event, Event::Fault(Fault::Disk { first, .. }) if *first == bad);
            world.count_all_events(names) > 0
        });
    });
}

/// The leader leaves. Returns the voter that is elected next, when its ballot is in a few blocks.
fn interrupt_a_seal(world: &mut World) -> usize {
    let first = world.expect_leader();
    world.expect_connected_all();
    let before = world.history.len();
    world.unmount(first);
    let elected = |world: &World| {
        let mut since = world.history[before..].iter();
        let found = since.find(|(_, _, event)| matches!(event, Event::Elected(_)));
        found.map(|&(_, proc, _)| world.procs[proc].host)
    };
    world.expect("an election", |world| elected(world).is_some());
    let candidate = elected(world).expect("it was there a moment ago");
    let requests = world.requests_of(candidate);
    world.expect("some writes", |world| world.requests_of(candidate) > requests + 4);
    candidate
}

/// After a failed write, the candidate may not write for W (R2). So it cannot give up sooner.
#[test]
fn candidate_whose_write_failed_is_not_fenced() {
    voters(9).run(|world| {
        let candidate = interrupt_a_seal(world);
        world.hosts[candidate].write_fault = Some(WriteFault {
            kind: |area| matches!(area, Area::Region(_)),
            lands_after: None,
            rest_later: None,
            fails: true,
        });
        world.expect_leader();
        world.expect_connected_all();
        assert_eq!(world.check.counts.fences, 0);
    });
}

#[test]
fn candidate_whose_disk_stalls_is_not_fenced() {
    voters(9).run(|world| {
        let candidate = interrupt_a_seal(world);
        world.stall_disk(candidate, world.options.write_time_max_ms * 500);
        world.expect_leader();
        world.expect_connected_all();
        assert_eq!(world.check.counts.fences, 0);
    });
}

/// Each evicted voter mounts again, and has then forgotten that it yielded.
#[test]
fn elections_back_off_under_full_partition() {
    let restarts = |options: &mut Options| options.restart_after = Some(Span(500_000, 1_000_000));
    voters(3).with(restarts).seeds(2).run(|world| {
        world.expect_leader();
        world.expect_connected_all();
        for host in 0..3 {
            world.isolate(host);
        }
        world.run_for(480_000);
        let before = elections(world);
        world.run_for(360_000);
        let late = elections(world) - before;
        assert!(late <= 6, "{late} elections in six minutes");
    });
}

#[test]
fn voter_avoids_an_unwritable_block_also_in_later_elections() {
    voters(3).seeds(3).run(|world| {
        world.expect_leader();
        world.expect_connected_all();
        let state = world.check.super_block().expect("a valid superblock");
        world.refuse_writes(BlockNo(state.geometry.region.0 + 20));
        let failed = |event: &Event| matches!(event, Event::Fault(Fault::Disk { write: true, .. }));
        let server = world.expect_leader();
        let follower = (server + 1) % 3;
        for _ in 0..4 {
            world.isolate(follower);
            world.run_for(world.options.recovery_ms / 2);
            world.heal();
            world.expect_connected_all();
            world.run_for(5_000);
        }
        assert_eq!(world.count_events(follower, failed), 1);
    });
}

/// Each change of leader helps, and the network is healthy for more than a minute in between.
#[test]
fn intermittent_link_failures_do_not_accumulate_backoff() {
    voters(3).quorum(3).seeds(2).run(|world| {
        for _ in 0..6 {
            let leader = world.expect_leader();
            world.expect_connected_all();
            world.run_for(100_000);
            let other = world.other_voters(leader)[0];
            world.cut_link(leader, other);
            world.expect_within(10_000, "another server", |world| {
                world.server().is_some_and(|next| next != leader)
            });
            world.heal();
            for host in 0..3 {
                // The voter may have been evicted.
                world.restart(host);
            }
        }
    });
}

#[test]
fn leader_that_answers_doorbell_avoids_unwritable_block() {
    voters(2).quorum(1).no_autostart().seeds(4).run(|world| {
        world.restart(0);
        world.expect_leader();
        world.restart(1);
        world.expect_connected_all();
        let state = world.check.super_block().expect("a valid superblock");
        let unused = world.check.region.iter().position(|view| view.writer.is_none());
        let index = unused.expect("a seal needs 28 blocks") as u64;
        world.refuse_writes(BlockNo(state.geometry.region.0 + index));
        world.cut_link(0, 1);
        expect_stable_leader(world, 30_000);
    });
}

/// Under the lease, the leader must also renew while it may not write (R2).
#[test]
fn leader_keeps_serving_after_quorum_region_write_failure() {
    let usual = |options: &mut Options| options.write_time_max_ms = 4_000;
    voters(3).lease(2_500).with(usual).seeds(3).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        world.hosts[server].write_fault = Some(WriteFault {
            kind: |area| matches!(area, Area::Region(_)),
            lands_after: Some(3_000_000),
            rest_later: None,
            fails: true,
        });
        world.isolate((server + 1) % 3);
        expect_stable_leader(world, 12_000);
        let lapsed = |event: &Event| matches!(event, Event::Fault(Fault::LeaseRanOut));
        assert!(world.hosts[server].write_fault.is_none() && world.count_events(server, lapsed) == 0);
    });
}

#[test]
fn leader_answering_doorbell_avoids_destroyed_block() {
    let usual = |options: &mut Options| options.write_time_max_ms = 4_000;
    voters(2).quorum(1).with(usual).seeds(3).run(|world| {
        world.expect_leader();
        world.expect_connected_all();
        let state = world.check.super_block().expect("a valid superblock");
        world.destroy_block(BlockNo(state.geometry.region.0 + 20));
        world.cut_link(0, 1);
        expect_stable_leader(world, 15_000);
    });
}

/// The leader responds while the requesting voters may not write (R2). The first of them to resume may
/// overwrite that response.
#[test]
fn missed_doorbell_response_causes_no_fence() {
    let usual = |options: &mut Options| (options.silence_max_ms, options.write_time_max_ms) = (3_000, 4_000);
    voters(3)
        .disk_latency(500, 1_500)
        .with(usual)
        .seeds(16)
        .run(|world| {
            let server = world.expect_leader();
            world.expect_connected_all();
            world.run_for(1_000 + world.now % 500);
            let state = world.check.super_block().expect("a valid superblock");
            world.refuse_writes(BlockNo(state.geometry.region.0 + 20));
            world.isolate(server);
            world.expect_leader_other_than(server);
            assert_eq!(world.check.counts.fences, 0);
        });
}
