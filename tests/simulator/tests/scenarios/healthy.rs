//! Healthy clients must get a slot, have time to return after an outage, and be able to leave.

use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::{Event, Unmounted};
use ostrakon_simulator::host_fault::HostFault;
use ostrakon_simulator::options::Options;
use ostrakon_simulator::{World, voters};

/// Whether a leader evicted the newest process of this host.
fn was_evicted(world: &World, host: usize) -> bool {
    let rid = world.procs[world.newest_process_of(host)].rid;
    world.count_all_events(|event| *event == Event::ClientEvicted(rid)) > 0
}

#[test]
fn rebooted_host_rejoins_full_client_table() {
    voters(3).with(|options| options.clients_max = 3).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        let follower = world.other_voters(server)[0];
        world.power_off(follower);
        world.run_for(500);
        world.restart(follower);
        let all = world.options.recovery_ms + world.options.silence_max_ms + 5_000;
        world.expect_within(all, "the follower is back", |world| world.is_connected(follower));
    });
}

#[test]
fn crash_looping_voter_rejoins_small_client_table() {
    voters(3)
        .with(|options| options.clients_max = 6)
        .seeds(4)
        .run(|world| {
            let server = world.expect_leader();
            world.expect_connected_all();
            let follower = world.other_voters(server)[0];
            for _ in 0..8 {
                world.crash(follower);
                world.run_for(100);
                world.restart(follower);
                // The leader frees the slots of earlier nodes when these were silent for two minutes.
                world.expect_within(150_000, "the follower is back", |world| {
                    world.is_connected(follower)
                });
            }
        });
}

#[test]
fn leader_evicts_nobody_after_disk_stall() {
    let stalled = |options: &mut Options| {
        (options.write_time_max_ms, options.silence_max_ms) = (30_000, 1_000);
        options.recovery_ms = 4_000;
    };
    voters(2).clients(2).lease(5_000).with(stalled).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        world.stall_disk(server, 20_000_000);
        world.run_for(20_000);
        world.expect_connected_all();
        world.run_for(10_000);
        for host in 0..4 {
            assert!(!was_evicted(world, host), "host {host} was healthy all the time");
        }
    });
}

#[test]
fn two_voters_unmount_as_third_loses_power() {
    voters(3).seeds(40).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        let [first, second] = world.other_voters(server)[..] else {
            panic!("three voters");
        };
        world.power_off(first);
        world.unmount(server);
        world.unmount(second);
        for host in [server, second] {
            assert_eq!(world.expect_left(host), Unmounted::Farewell);
        }
    });
}

/// The other two hosts are a quorum, and clients can reach at least one of them. So a voter in this
/// state must not harm them.
fn run_with_faulty_host(what: HostFault, unreachable: Option<usize>) {
    for host in 0..3 {
        let scenario = voters(3).clients(1).seeds(6).no_autostart().with(|options| {
            options.unreachable = unreachable.map(|next| (host + next) % 3);
        });
        scenario.run(|world| {
            world.set_fault(host, Some(what));
            for host in 0..4 {
                world.restart(host);
            }
            world.expect_connected_all();
            world.run_for(20_000);
            world.expect_connected_all();
        });
    }
}

#[test]
fn read_only_voter_does_not_disrupt_others() {
    run_with_faulty_host(HostFault::ReadOnly, None);
}

#[test]
fn slow_voter_and_bad_address_do_not_disrupt_others() {
    run_with_faulty_host(HostFault::SlowDisk, Some(1));
}

#[test]
fn short_recovery_time_evicts_no_live_client() {
    for recovery_ms in [100, 500] {
        voters(3)
            .clients(4)
            .with(|options| options.recovery_ms = recovery_ms)
            .run(|world| {
                let first = world.expect_leader();
                world.expect_connected_all();
                world.power_off(first);
                world.expect_leader_other_than(first);
                world.expect_connected_all();
                world.run_for(5_000);
                for host in (0..7).filter(|&host| host != first) {
                    assert!(!was_evicted(world, host), "{recovery_ms} ms: host {host}");
                }
            });
    }
}

#[test]
fn read_only_voter_does_not_block_unmount() {
    for quorum in [1, 2] {
        voters(3).quorum(quorum).seeds(6).no_autostart().run(|world| {
            world.set_fault(0, Some(HostFault::ReadOnly));
            // It requests votes, and gets none.
            world.restart(0);
            world.run_for(5_000);
            world.restart(1);
            world.restart(2);
            world.expect_connected_all();
            world.run_for(20_000);
            for host in 0..3 {
                world.unmount(host);
            }
            world.expect_within(20_000, "the end of all mounts", |world| {
                world.live_hosts().is_empty()
            });
        });
    }
}

#[test]
fn one_unwritable_superblock_copy_causes_no_outage() {
    for copy in SUPER_COPIES {
        voters(3).quorum(2).seeds(6).run(|world| {
            let first = world.expect_leader();
            world.expect_connected_all();
            world.refuse_writes(copy);
            world.crash(first);
            world.expect_within(3_000, "another server", |world| {
                world.server().is_some_and(|server| server != first)
            });
            world.expect_connected_all();
        });
    }
}

/// The first voter that is back gets the slot of the fenced leader. Its own old record must go too.
#[test]
fn all_hosts_rejoin_full_client_table_after_power_cut() {
    voters(3)
        .clients(2)
        .with(|options| options.clients_max = 5)
        .run(|world| {
            world.expect_leader();
            world.expect_connected_all();
            for host in 0..5 {
                world.power_off(host);
            }
            for host in 0..5 {
                world.restart(host);
            }
            world.expect_within(20_000, "all are back", |world| {
                (0..5).all(|host| world.is_connected(host))
            });
        });
}

/// A stop takes W if one superblock copy is unwritable. That is longer than the first pauses of a
/// voter that cannot serve.
#[test]
fn slowly_stopping_voters_that_cannot_serve_do_not_starve_healthy_voter() {
    voters(5)
        .with(|options| options.write_time_max_ms = 4_000)
        .seeds(4)
        .run(|world| {
            let server = world.expect_leader();
            world.expect_connected_all();
            let mut others = world.other_voters(server);
            others.sort_by_key(|&host| world.procs[world.newest_process_of(host)].rid);
            for &first_to_stand in &others[1..] {
                world.set_fault(first_to_stand, Some(HostFault::PortTaken));
            }
            world.refuse_writes(SUPER_COPIES[0]);
            world.power_off(server);
            let before = world.check.counts.elected;
            assert_eq!(world.expect_leader(), others[0]);
            let elections = world.check.counts.elected - before;
            assert!(elections <= 6, "{elections} elections");
        });
}

/// A voter that has long requested votes alone reads rarely. The other voter grants the request only in its
/// next block, and never requests votes itself.
#[test]
fn lone_candidate_sees_vote_of_vote_only_node() {
    voters(3).no_autostart().seeds(4).run(|world| {
        world.set_fault(0, Some(HostFault::SmallMemory));
        world.restart(0);
        world.restart(1);
        // Voter 0 learns that it cannot serve when it has won once.
        while world.count_events(0, |event| matches!(event, Event::Elected(_))) == 0 {
            world.expect_leader();
            world.expect_connected_all();
            world.crash(1);
            world.restart(1);
            world.run_for(3_000);
        }
        world.expect_connected_all();
        world.pause(0);
        world.crash(1);
        world.restart(1);
        world.run_for(20_000);
        world.resume(0);
        world.expect_within(5_000, "a server", |world| world.server().is_some());
    });
}
