//! Scenarios for each lesson that the authors of scoutfs learned after 2019, and for the
//! smallest cluster: two hosts and one vote.

use ostrakon_core::{Event, GaveUp};
use ostrakon_simulator::{Scenario, World, voters};

fn elections(world: &World) -> usize {
    world.count_all_events(|event| matches!(event, Event::Elected(_)))
}

/// Two controllers on one disk, which is the most common appliance.
fn two_hosts() -> Scenario {
    voters(2).quorum(1)
}

#[test]
fn simultaneous_start_elects_leader_without_fencing() {
    two_hosts().seeds(40).run(|world| {
        world.expect_connected_all();
        world.run_for(5_000);
        assert_eq!(world.check.counts.fences, 0, "nobody had to go");
    });
}

#[test]
fn two_hosts_whose_link_is_severed_keep_their_leader() {
    two_hosts().run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        let elected = elections(world);
        world.cut_link(0, 1);
        world.run_for(60_000);
        assert_eq!(world.server(), Some(server));
        assert_eq!(elections(world), elected, "nobody was deposed");
        world.heal();
        world.expect_connected_all();
        assert_eq!(world.check.counts.fences, 0, "they did not fence each other");
    });
}

#[test]
fn two_hosts_fail_over_repeatedly() {
    two_hosts().seeds(4).run(|world| {
        for _ in 0..8 {
            let server = world.expect_leader();
            world.expect_connected_all();
            world.crash(server);
            world.expect_leader_other_than(server);
            world.restart(server);
        }
        world.expect_connected_all();
    });
}

#[test]
fn frozen_leader_of_pair_is_fenced_once_and_rejoins() {
    two_hosts().run(|world| {
        let first = world.expect_leader();
        world.expect_connected_all();
        world.pause(first);
        world.expect_leader_other_than(first);
        world.resume(first);
        world.restart(first);
        world.expect_connected_all();
        assert_eq!(world.check.counts.fences, 1, "no fence loop");
    });
}

#[test]
fn pair_fails_over_on_disk_loss() {
    two_hosts().run(|world| {
        let first = world.expect_leader();
        world.expect_connected_all();
        world.lose_disk(first, false);
        world.expect_leader_other_than(first);
        world.restore_disk(first);
        world.restart(first);
        world.expect_connected_all();
    });
}

#[test]
fn two_hosts_come_back_after_a_power_cut_of_both() {
    two_hosts().run(|world| {
        world.expect_connected_all();
        world.power_off(0);
        world.power_off(1);
        world.run_for(1_000);
        world.restart(0);
        world.restart(1);
        world.expect_connected_all();
    });
}

#[test]
fn one_host_of_pair_serves_alone_after_power_cut() {
    two_hosts().run(|world| {
        world.expect_connected_all();
        world.power_off(0);
        world.power_off(1);
        world.restart(1);
        world.expect_leader();
    });
}

#[test]
fn connection_reset_causes_no_election() {
    voters(3).quorum(2).clients(2).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        let elected = elections(world);
        for _ in 0..10 {
            world.reset_some_connection();
            world.run_for(200);
        }
        world.expect_connected_all();
        assert_eq!(world.server(), Some(server));
        assert_eq!(elections(world), elected);
    });
}

#[test]
fn terms_increase_monotonically() {
    voters(3).quorum(2).seeds(6).run(|world| {
        let mut before = None;
        for _ in 0..4 {
            let server = world.expect_leader();
            world.expect_connected_all();
            let now = world.check.server.map(|ballot| ballot.term);
            assert!(now > before, "{now:?} comes after {before:?}");
            before = now;
            world.crash(server);
            world.restart(server);
            world.run_for(50);
        }
        world.expect_connected_all();
    });
}

#[test]
fn briefly_paused_client_is_not_evicted() {
    voters(3).quorum(2).clients(1).run(|world| {
        world.expect_connected_all();
        world.pause(3);
        world.run_for(1_500);
        world.resume(3);
        world.expect_connected_all();
        world.run_for(5_000);
        assert_eq!(world.check.counts.evicted, 0);
    });
}

#[test]
fn client_record_survives_failover() {
    voters(3).quorum(2).clients(1).seeds(20).run(|world| {
        let server = world.expect_leader();
        world.expect_connected(3);
        // The next leader knows the client only from its record. That must be enough.
        world.crash(server);
        world.expect_leader_other_than(server);
        world.restart(server);
        world.expect_connected_all();
        let rid = world.procs[world.newest_process_of(3)].rid;
        assert!(world.check.record(rid).is_some());
        assert!(!world.procs[world.newest_process_of(3)].evicted);
    });
}

#[test]
fn isolated_host_does_not_raise_term() {
    voters(3).quorum(2).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        let before = world.check.server;
        let severed = world.other_voters(server)[0];
        world.isolate(severed);
        world.run_for(60_000);
        world.heal();
        world.expect_connected_all();
        assert_eq!(world.check.server, before, "the leader is unchanged");
    });
}

#[test]
fn one_way_link_does_not_depose_leader() {
    voters(3).quorum(2).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        let mute = world.other_voters(server)[0];
        world.cut_one_way(mute, server);
        world.run_for(30_000);
        assert_eq!(world.server(), Some(server));
        world.heal();
        world.expect_connected_all();
    });
}

#[test]
fn follower_disk_loss_causes_no_election() {
    voters(3).quorum(2).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        let elected = elections(world);
        let blind = world.other_voters(server)[0];
        world.lose_disk(blind, true);
        world.run_for(20_000);
        assert_eq!((world.server(), elections(world)), (Some(server), elected));
        world.restore_disk(blind);
        world.expect_connected_all();
    });
}

#[test]
fn fence_reporting_false_failure_is_retried() {
    voters(3).quorum(2).run(|world| {
        let first = world.expect_leader();
        world.expect_connected_all();
        world.options.fence.false_failure_ppm = 1_000_000;
        world.crash(first);
        let failed = |event: &Event| matches!(event, Event::FenceFailed { .. });
        world.expect("a fence that fails", |world| world.count_all_events(failed) > 0);
        assert_eq!(world.server(), None, "only a confirmed fence counts");
        world.options.fence.false_failure_ppm = 0;
        world.expect_leader_other_than(first);
    });
}

#[test]
fn hung_fence_makes_candidate_give_up() {
    voters(3).quorum(2).run(|world| {
        let first = world.expect_leader();
        world.expect_connected_all();
        world.options.fence.hang_ppm = 1_000_000;
        world.crash(first);
        let refused = |event: &Event| {
            matches!(
                event,
                Event::GaveUp {
                    why: GaveUp::FenceRefused(_),
                    ..
                }
            )
        };
        world.expect("one that gives up", |world| world.count_all_events(refused) > 0);
        world.options.fence.hang_ppm = 0;
        world.expect_leader_other_than(first);
    });
}

#[test]
fn lost_votes_only_delay_election() {
    let lossy = |options: &mut ostrakon_simulator::Options| options.disk.lost_ppm = 200_000;
    voters(3).quorum(2).with(lossy).run(|world| {
        let first = world.expect_leader();
        world.expect_connected_all();
        world.isolate(first);
        world.run_for(20_000);
        world.heal();
        world.expect_connected_all();
    });
}

#[test]
fn client_with_flapping_link_is_not_evicted() {
    voters(2).quorum(1).clients(1).run(|world| {
        world.expect_connected_all();
        for _ in 0..5 {
            world.isolate(2);
            world.run_for(400);
            world.heal();
            world.run_for(600);
        }
        world.expect_connected_all();
        assert_eq!(world.check.counts.evicted, 0);
    });
}

/// The host without a voter slot. There are seventeen hosts and sixteen slots.
fn host_without_slot(world: &World) -> Option<usize> {
    let rejected = |&host: &usize| world.procs[world.newest_process_of(host)].rejected;
    (0..17).find(rejected)
}

#[test]
fn client_slot_of_dead_voter_is_reassigned_after_timeout() {
    voters(17).quorum(3).seeds(3).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        let next = host_without_slot(world).expect("one is a plain client");
        let dead = (0..17).find(|&host| host != server && host != next).unwrap();
        world.power_off(dead);
        let evicted = |event: &Event| matches!(event, Event::ClientEvicted(_));
        world.expect("that it is missed", |world| {
            world.count_events(server, evicted) > 0
        });
        world.run_for(60_000);
        let waits = host_without_slot(world);
        assert_eq!(waits, Some(next), "the other may still take part in elections");
        world.expect_within(90_000, "a slot for the other", |world| {
            host_without_slot(world).is_none()
        });
        assert_eq!(world.server(), Some(server), "no election");
        assert_eq!(world.check.counts.fences, 0, "nobody is fenced to free a slot");
    });
}

/// A candidate freezes before its first write. The other host takes the same term, and serves.
#[test]
fn no_two_leaders_serve_in_one_term() {
    voters(2).quorum(1).no_autostart().run(|world| {
        world.restart(0);
        while elections(world) == 0 {
            world.freeze_in_write(0);
            world.run_for(50);
            if elections(world) == 0 {
                world.resume(0);
            }
        }
        world.restart(1);
        world.expect_leader();
        let first = world.serves(1).expect("the other host is frozen");
        world.unmount(1);
        world.expect_left(1);
        world.resume(0);
        world.expect_leader_newer_than(first);
        assert!(world.serves(0).is_some_and(|next| next.term > first.term));
    });
}
