//! Regression scenarios for each safety or liveness flaw of scoutfs's quorum voting of 2019.
//!
//! The simulator checks its invariants after every step. Two leaders, a forgotten leader, a superblock
//! rollback or a lost record fail any scenario.

use ostrakon_core::{Event, GaveUp, Unmounted};
use ostrakon_simulator::options::{FenceKind, Span};
use ostrakon_simulator::{World, voters};

fn elections(world: &World) -> usize {
    world.count_all_events(|event| matches!(event, Event::Elected(_)))
}

#[test]
fn four_voters_with_quorum_two_never_have_two_leaders() {
    voters(4).quorum(2).run(|world| {
        world.expect_leader();
        world.expect_connected_all();
        // Each half can elect a leader alone. They only share the disk.
        for (a, b) in [(0, 2), (0, 3), (1, 2), (1, 3)] {
            world.cut_link(a, b);
        }
        world.run_for(20_000);
        world.heal();
        world.expect_connected_all();
    });
}

#[test]
fn restarting_voter_does_not_vote_twice() {
    voters(3).quorum(2).no_autostart().run(|world| {
        world.restart(0);
        for _ in 0..8 {
            world.restart(1);
            world.run_for(40);
            world.restart(2);
            world.run_for(60);
            world.crash(1);
        }
        world.restart(1);
        world.expect_connected_all();
    });
}

#[test]
fn simultaneous_candidates_cause_no_double_vote() {
    voters(9).quorum(5).disk_latency(2_000, 40_000).run(|world| {
        for _ in 0..3 {
            let server = world.expect_leader();
            // All voters notice the loss at the same time, and none has an advantage.
            world.power_off(server);
            world.run_for(3_000);
            world.restart(server);
        }
        world.expect_connected_all();
    });
}

#[test]
fn successor_does_not_overlook_stalled_leader() {
    voters(3).quorum(2).run(|world| {
        let first = world.expect_leader();
        world.expect_connected_all();
        world.pause(first);
        let second = world.expect_leader_other_than(first);
        world.pause(second);
        // Two leaders are frozen now, and one of them was fenced. The third must handle what both
        // left behind.
        world.restart(first);
        world.expect_leader_other_than(second);
        world.resume(second);
        world.run_for(5_000);
    });
}

#[test]
fn thawed_leader_cannot_overwrite_superblock() {
    for kind in [FenceKind::KillProcess, FenceKind::CutDisk] {
        voters(3).quorum(2).clients(1).fence(kind).run(|world| {
            let old = world.expect_leader();
            world.expect_connected_all();
            // The old leader decides on a write to the superblock or the client table, and freezes before it
            // issues the write.
            world.freeze_in_write(old);
            let leaving = world.options.voters;
            world.unmount(leaving);
            let new = world.expect_leader_other_than(old);
            let before = world.check.server;
            world.resume(old);
            world.run_for(5_000);
            assert_eq!(world.check.server, before, "the superblock still names {new}");
        });
    }
}

#[test]
fn stopping_server_preserves_successor_address() {
    voters(3).quorum(2).run(|world| {
        let old = world.expect_leader();
        world.expect_connected_all();
        world.unmount(old);
        world.expect_left(old);
        let new = world.expect_leader_other_than(old);
        world.run_for(3_000);
        let state = *world
            .check
            .super_block()
            .expect("a copy of the superblock is valid");
        assert_eq!(state.server_addr, Some(world.hosts[new].addr));
    });
}

#[test]
fn unreachable_leader_is_replaced() {
    voters(3)
        .quorum(2)
        .clients(1)
        .with(|options| options.unreachable = Some(0))
        .run(|world| {
            world.expect("a server that can be reached", |world| {
                world.server().is_some_and(|server| server != 0)
            });
            world.expect("all others connected", |world| {
                (1..4).all(|host| world.is_connected(host))
            });
            // The unreachable voter must not take over again later.
            let elected = elections(world);
            world.run_for(20_000);
            assert_eq!(elections(world), elected, "nobody is elected any more");
        });
}

/// Seed 316941 of the random runs. The unreachable leader yields to another one, which loses its
/// disk before it serves. So the unreachable one leads again, and must yield again to the same
/// voter.
#[test]
fn unreachable_leader_yields_again_after_successor_fails() {
    voters(2)
        .quorum(1)
        .clients(1)
        .lease(2_000)
        .no_autostart()
        .with(|options| options.unreachable = Some(0))
        .run(|world| {
            world.restart(0);
            world.expect("a server that nobody reaches", |world| world.server() == Some(0));
            let first = world.serves(0).expect("it serves");
            world.restart(1);
            world.restart(2);
            world.expect("the other is elected", |world| {
                world.count_events(1, |event| matches!(event, Event::Elected(_))) > 0
            });
            world.lose_disk(1, true);
            world.expect("it serves again", move |world| {
                world.serves(0).is_some_and(|ballot| ballot > first)
            });
            world.restore_disk(1);
            world.expect_within(180_000, "a server that can be reached", |world| {
                world.server() == Some(1) && world.is_connected(2)
            });
        });
}

#[test]
fn slow_fence_does_not_depose_new_leader() {
    let slow = |options: &mut ostrakon_simulator::Options| {
        options.fence.delay = Span(8_000_000, 9_000_000);
        options.fence_time_max_ms = 20_000;
    };
    voters(3).quorum(2).with(slow).run(|world| {
        let first = world.expect_leader();
        world.expect_connected_all();
        let elected = elections(world);
        let fences = world.check.counts.fences;
        world.crash(first);
        world.expect_leader_other_than(first);
        assert_eq!(
            elections(world),
            elected + 1,
            "the fencing host was not disturbed"
        );
        assert_eq!(world.check.counts.fences, fences + 1, "one fence was enough");
    });
}

#[test]
fn elections_complete_on_a_slow_disk() {
    voters(3).quorum(2).disk_latency(38_000, 42_000).run(|world| {
        world.expect_leader();
        world.expect_connected_all();
    });
    let slower = |options: &mut ostrakon_simulator::Options| options.write_time_max_ms = 4_000;
    voters(2)
        .quorum(2)
        .disk_latency(250_000, 400_000)
        .with(slower)
        .seeds(4)
        .run(|world| {
            world.expect_leader();
        });
}

#[test]
fn newer_term_wins_regardless_of_write_numbers() {
    // Restarted voters count their writes from the beginning. The region still has old blocks with
    // higher numbers.
    voters(3).quorum(2).run(|world| {
        for _ in 0..4 {
            let server = world.expect_leader();
            world.expect_connected_all();
            let ballot = world.serves(server).expect("it serves");
            world.power_off(server);
            world.run_for(200);
            world.restart(server);
            world.expect_leader_newer_than(ballot);
        }
    });
}

#[test]
fn term_numbers_keep_increasing_after_quorum_region_is_erased() {
    voters(2).quorum(1).run(|world| {
        let first = world.expect_leader();
        world.expect_connected_all();
        let before = world.check.server.expect("somebody serves");
        let second = 1 - first;
        world.unmount(second);
        world.expect_left(second);
        world.unmount(first);
        world.expect_left(first);
        world.erase_region();
        world.restart(0);
        world.expect_leader();
        let after = world.check.server.expect("somebody serves");
        assert!(after.term > before.term, "{after} comes after {before}");
    });
}

#[test]
fn first_serving_leader_records_all_crashed_candidates_as_quiesced() {
    let seals = |world: &World| world.count_all_events(|event| matches!(event, Event::Sealed(_)));
    let leftover = |world: &World| world.check.region.iter().map(|block| block.carries.len()).max();
    voters(2).quorum(1).seeds(3).run(|world| {
        for _ in 0..24 {
            let before = seals(world);
            world.expect("one more that seals", |world| seals(world) > before);
            for host in 0..2 {
                world.crash(host);
                world.restart(host);
            }
        }
        assert!(
            leftover(world) >= Some(20),
            "they have left no entries: {:?}",
            leftover(world)
        );
        world.expect_connected_all();
        let silent_up_to =
            |world: &World| {
                world.check.carriers.keys().all(|&ballot| {
                    world.check.silent_up_to.covers(ballot) || world.check.server == Some(ballot)
                })
            };
        assert!(silent_up_to(world), "whoever comes next begins with none of them");
    });
}

#[test]
fn dead_leaders_do_not_permanently_fill_election_log() {
    voters(2).quorum(1).seeds(3).run(|world| {
        for _ in 0..60 {
            let server = world.expect_leader();
            world.crash(server);
            world.restart(server);
        }
        world.expect_connected_all();
    });
}

#[test]
fn cluster_survives_torn_writes() {
    voters(3)
        .quorum(2)
        .with(|options| options.disk.split_ppm = 900_000)
        .run(|world| {
            for _ in 0..3 {
                let server = world.expect_leader();
                world.expect_connected_all();
                // The leader writes because another node arrives. It dies during that write, and
                // the write tears.
                let other = world.other_voters(server)[0];
                world.crash(other);
                world.tear_next_write(server);
                world.crash_in_write(server);
                world.restart(other);
                world.expect("the crash", |world| world.process_on(server).is_none());
                world.restart(server);
            }
            world.expect_connected_all();
        });
}

#[test]
fn cluster_repairs_corrupt_superblock_copy() {
    voters(3).quorum(2).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        world.corrupt_superblock(false);
        world.crash(server);
        world.expect_leader_other_than(server);
        world.restart(server);
        world.expect_connected_all();
        let [first, second] = world.check.supers;
        assert!(first.is_some() && first == second, "both copies are valid again");
    });
}

#[test]
fn killed_client_does_not_block_unmount() {
    voters(3).quorum(2).clients(2).run(|world| {
        world.expect_connected_all();
        world.crash(3);
        let follower = world.other_voters(world.server().expect("somebody serves"))[0];
        world.power_off(follower);
        // Until the leader notices the loss, it counts that voter among those who could elect the
        // next leader.
        world.run_for(2_000);
        world.unmount_all();
    });
}

#[test]
fn voters_needed_for_quorum_wait_for_nonvoting_clients() {
    voters(2).quorum(2).clients(1).run(|world| {
        world.expect_connected_all();
        world.unmount(0);
        world.unmount(1);
        world.run_for(5_000);
        assert!(world.is_connected(2), "the client still has its server");
        world.unmount(2);
        world.expect("the end of all mounts", |world| world.live_hosts().is_empty());
    });
}

#[test]
fn leader_crash_during_final_unmount_blocks_no_node() {
    voters(2).quorum(2).seeds(30).run(|world| {
        world.expect_connected_all();
        let server = world.expect_leader();
        world.unmount(0);
        world.unmount(1);
        let after = world.now % 4_000;
        world.run_until(world.now + after);
        world.crash(server);
        world.restart(server);
        world.expect("the other has left", |world| {
            world.process_on(1 - server).is_none()
        });
        world.unmount(server);
        world.expect("the end of all mounts", |world| world.live_hosts().is_empty());
    });
}

#[test]
fn unauthenticated_connections_cause_no_disruption() {
    voters(3).quorum(2).clients(2).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        let elected = elections(world);
        for _ in 0..20 {
            world.stranger(server, 30);
            world.run_for(300);
        }
        world.run_for(25_000);
        assert_eq!(world.server(), Some(server), "it still serves");
        assert_eq!(elections(world), elected, "nobody was elected");
        assert_eq!(
            world.count_all_events(|event| matches!(event, Event::Disconnected { .. })),
            0
        );
    });
}

#[test]
fn one_failed_connect_does_not_depose_a_healthy_server() {
    voters(3).quorum(1).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        let other = world.other_voters(server)[0];
        // This voter's network card is broken. It reaches the disk, but no other host.
        world.isolate(other);
        world.run_for(30_000);
        assert_eq!(
            world.server(),
            Some(server),
            "the server has most of the voters with it"
        );
        world.heal();
        world.expect_connected_all();
        assert_eq!(world.server(), Some(server));
    });
}

#[test]
fn dead_leader_is_fenced_before_its_successor_serves() {
    voters(3).quorum(2).run(|world| {
        let first = world.expect_leader();
        let dead = world.newest_process_of(first);
        world.expect_connected_all();
        world.power_off(first);
        world.expect_leader_other_than(first);
        assert!(world.procs[dead].fenced, "the fence has acted");
    });
}

#[test]
fn refused_fence_keeps_the_new_leader_from_serving() {
    voters(3).quorum(2).run(|world| {
        let first = world.expect_leader();
        world.expect_connected_all();
        world.options.fence.refuse_ppm = 1_000_000;
        world.pause(first);
        world.run_for(30_000);
        assert_eq!(
            world.server(),
            None,
            "nobody serves while the frozen leader may come back"
        );
        let refused = |event: &Event| {
            matches!(
                event,
                Event::GaveUp {
                    why: GaveUp::FenceRefused(_),
                    ..
                }
            )
        };
        assert!(world.count_all_events(refused) > 0, "it says why");
        world.options.fence.refuse_ppm = 0;
        world.expect_leader_other_than(first);
    });
}

#[test]
fn node_racing_unmount_barrier_exits_cleanly() {
    voters(2).quorum(1).clients(1).seeds(40).run(|world| {
        world.expect_connected_all();
        world.unmount(2);
        world.expect_left(2);
        world.unmount(0);
        world.unmount(1);
        let pause = world.now % 3_000;
        world.run_until(world.now + pause);
        world.restart(2);
        world.run_for(20);
        world.unmount(2);
        // If no voter is left to answer, the client ends as never mounted. Otherwise a voter lets
        // it leave.
        world.expect("the voters have left", |world| {
            world.live_hosts().iter().all(|&host| host == 2)
        });
        if world.process_on(2).is_some() {
            world.restart(0);
            world.expect("the client has left", |world| world.process_on(2).is_none());
            world.unmount(0);
            world.expect_left(0);
        }
        let how = world.procs[world.newest_process_of(2)].ended;
        assert!(matches!(
            how,
            Some(Unmounted::Farewell | Unmounted::Barrier | Unmounted::NeverMounted)
        ));
    });
}
