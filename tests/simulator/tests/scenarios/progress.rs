//! Scenarios for each liveness rule. There must be no fence loop and no livelock, and a live quorum must
//! always elect a leader. Healthy hosts must not be harmed meanwhile.

use ostrakon_core::bounds::LOG_ENTRIES_MAX;
use ostrakon_core::{Event, GaveUp, Silenced};
use ostrakon_simulator::dice::Dice;
use ostrakon_simulator::options::{FenceKind, Span};
use ostrakon_simulator::trace::TraceMode;
use ostrakon_simulator::{World, voters};

fn elections(world: &World) -> usize {
    world.count_all_events(|event| matches!(event, Event::Elected(_)))
}

#[test]
fn single_voter_elects_itself() {
    voters(1).quorum(1).clients(3).run(|world| {
        world.expect_leader();
        world.expect_connected_all();
    });
}

#[test]
fn sixteen_voters_elect_a_leader() {
    voters(16).clients(4).seeds(3).run(|world| {
        world.expect_leader();
        world.expect_connected_all();
    });
}

#[test]
fn hundred_clients_mount_and_come_back_after_a_failover() {
    let roomy = |options: &mut ostrakon_simulator::Options| options.clients_max = 160;
    voters(3).clients(100).with(roomy).seeds(2).run(|world| {
        let first = world.expect_leader();
        world.expect_connected_all();
        world.crash(first);
        world.expect_leader_other_than(first);
        world.expect_connected_all();
        world.run_for(world.options.recovery_ms + 2_000);
        assert!(
            world.check.counts.evicted <= 1,
            "nobody is evicted but the mount of the server that died"
        );
    });
}

#[test]
fn many_queued_clients_reconnect_in_time() {
    many_clients_reconnect(Span(1_000, 12_000), 1);
}

#[test]
fn many_high_latency_clients_reconnect_in_time() {
    // The longest round trip that the design supports. The time for a handshake must be long enough
    // for it.
    let one_way = ostrakon_core::bounds::ROUND_TRIP_MAX.0 / 2;
    many_clients_reconnect(Span(one_way / 2, one_way), 2);
}

/// Three hundred clients with this network delay lose their leader. No node may be evicted except
/// that of the dead leader.
fn many_clients_reconnect(delay: Span, seeds: u64) {
    let crowded = |options: &mut ostrakon_simulator::Options| {
        options.clients_max = 340;
        options.net.delay = delay;
        (options.silence_max_ms, options.recovery_ms) = (1_000, 4_000);
    };
    voters(3).clients(300).with(crowded).seeds(seeds).run(|world| {
        let first = world.expect_leader();
        world.expect_connected_all();
        world.crash(first);
        world.expect_leader_other_than(first);
        world.expect_connected_all();
        world.run_for(world.options.recovery_ms + 2_000);
        assert!(
            world.check.counts.evicted <= 1,
            "{} were evicted, expected at most the mount of the server that died",
            world.check.counts.evicted
        );
    });
}

#[test]
fn first_election_on_idle_disk_takes_less_than_two_seconds() {
    voters(3).quorum(2).run(|world| {
        world.expect_within(2_000, "the first server", |world| world.server().is_some());
    });
}

#[test]
fn failover_takes_well_under_a_second() {
    let instant = |options: &mut ostrakon_simulator::Options| {
        options.fence.delay = ostrakon_simulator::options::Span(0, 100);
    };
    voters(3).quorum(2).clients(1).with(instant).run(|world| {
        let first = world.expect_leader();
        world.expect_connected_all();
        world.crash(first);
        world.expect_within(1_000, "the client of a survivor is served", |world| {
            world.is_connected(3)
        });
    });
}

#[test]
fn idle_voters_only_probe_disk_and_clients_do_no_io() {
    voters(3).quorum(2).clients(2).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        world.run_for(10_000);
        let others: Vec<usize> = world
            .live_hosts()
            .into_iter()
            .filter(|&host| host != server)
            .collect();
        let before: Vec<u64> = others.iter().map(|&host| world.requests_of(host)).collect();
        let own = world.requests_of(server);
        world.run_for(60_000);
        let after: Vec<u64> = others.iter().map(|&host| world.requests_of(host)).collect();
        for ((&host, before), after) in others.iter().zip(before).zip(after) {
            // A voter reads both superblock copies every 5 s.
            let expected = if world.hosts[host].voter { 22..=26 } else { 0..=0 };
            assert!(expected.contains(&(after - before)), "{before} and {after}");
        }
        let own = world.requests_of(server) - own;
        assert!(own <= 60 * 3, "the server itself made {own} requests in a minute");
    });
}

#[test]
fn isolated_voter_neither_deposes_leader_nor_raises_term() {
    voters(3).quorum(2).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        let term = world.check.server.expect("somebody serves").term;
        let severed = world.other_voters(server)[0];
        world.isolate(severed);
        world.run_for(60_000);
        assert_eq!(world.server(), Some(server));
        world.heal();
        world.expect_connected_all();
        assert_eq!(
            world.server(),
            Some(server),
            "it came back without a change of leader"
        );
        assert_eq!(
            world.check.server.expect("somebody serves").term,
            term,
            "and without a new term"
        );
    });
}

#[test]
fn two_hosts_with_a_severed_link_keep_their_leader() {
    // Two controllers with quorum 1 are the most common appliance. They must not fence each other
    // in turn.
    voters(2).quorum(1).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        let fences = world.check.counts.fences;
        world.cut_link(0, 1);
        world.run_for(120_000);
        assert_eq!(
            world.server(),
            Some(server),
            "the leader answers the doorbell and stays"
        );
        assert_eq!(world.check.counts.fences, fences, "no host was fenced");
        world.heal();
        world.expect_connected_all();
        assert_eq!(world.server(), Some(server));
    });
}

#[test]
fn leader_isolated_from_majority_is_replaced() {
    voters(3).quorum(2).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        world.isolate(server);
        world.expect_leader_other_than(server);
    });
}

#[test]
fn survivor_of_pair_with_quorum_one_takes_over() {
    voters(2).quorum(1).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        world.power_off(server);
        world.expect_leader_other_than(server);
        world.restart(server);
        world.expect_connected_all();
    });
}

#[test]
fn clean_stop_fails_over_quickly_without_fence() {
    voters(3).quorum(2).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        let fences = world.check.counts.fences;
        world.unmount(server);
        world.expect_left(server);
        world.expect_within(1_000, "the next server", |world| {
            world.server().is_some_and(|next| next != server)
        });
        assert_eq!(world.check.counts.fences, fences, "nobody was fenced");
    });
}

#[test]
fn candidate_that_gave_up_is_not_fenced() {
    // All voters start at once, so there are competing candidates. The loser must not be fenced.
    voters(5)
        .quorum(1)
        .with(|options| options.start_within_ms = 1)
        .seeds(40)
        .run(|world| {
            world.expect_leader();
            world.expect_connected_all();
            assert_eq!(world.check.counts.healthy_fenced, 0, "no healthy host was fenced");
        });
}

/// Every candidate is killed while it asks for the fences of its predecessors. In the end a dozen
/// ballots are left that nobody can declare void. After that each fence comes in time only every
/// second time. All twelve at once would come in time only once in some 4,000 candidacies.
#[test]
fn fence_that_was_confirmed_is_not_repeated() {
    let fencing = |world: &World| {
        let fences = |host: usize| {
            let own = world
                .history
                .iter()
                .filter(|(_, proc, _)| world.process_on(host) == Some(*proc));
            own.into_iter()
                .any(|(_, _, event)| matches!(event, Event::Fencing { .. }))
        };
        (0..3).find(|&host| fences(host))
    };
    voters(3)
        .quorum(2)
        .with(|options| {
            options.fence.kind = FenceKind::KillProcess;
            options.fence.delay = Span(1_500_000, 3_000_000);
            options.fence.report = Span(0, 100);
            options.fence_time_max_ms = 2_250;
        })
        .seeds(4)
        .run(|world| {
            let first = world.expect_leader();
            world.expect_connected_all();
            world.options.fence.refuse_ppm = 1_000_000;
            world.crash(first);
            world.restart(first);
            for _ in 0..12 {
                world.expect_within(20_000, "a candidate that fences", |world| {
                    fencing(world).is_some()
                });
                let candidate = fencing(world).expect("it was there a moment ago");
                world.crash(candidate);
                world.restart(candidate);
            }
            world.options.fence.refuse_ppm = 0;
            world.expect_within(60_000, "a server", |world| world.server().is_some());
            world.expect_connected_all();
            let before = |event: &Event| {
                matches!(
                    event,
                    Event::Silenced {
                        how: Silenced::FencedBefore,
                        ..
                    }
                )
            };
            assert!(
                world.count_all_events(before) > 0,
                "several candidates were needed"
            );
        });
}

/// More candidates are killed than the log has entries, and no fence succeeds meanwhile.
#[test]
fn candidate_crashes_during_fence_failures_do_not_fill_log() {
    let refuses = |options: &mut ostrakon_simulator::Options| options.fence.refuse_ppm = 1_000_000;
    voters(3).quorum(2).with(refuses).seeds(4).run(|world| {
        let first = world.expect_leader();
        world.expect_connected_all();
        world.crash(first);
        world.restart(first);
        for _ in 0..LOG_ENTRIES_MAX + 4 {
            let candidate = |world: &World| {
                (0..3).find(|&host| {
                    let own = world.process_on(host);
                    let is_fencing = |event: &Event| matches!(event, Event::Fencing { .. });
                    let mut history = world.history.iter();
                    history.any(|(_, proc, event)| Some(*proc) == own && is_fencing(event))
                })
            };
            let start = world.now;
            while candidate(world).is_none() && world.now - start < 60_000_000 {
                world.run_for(20);
            }
            let Some(host) = candidate(world) else { break };
            world.crash(host);
            world.restart(host);
        }
        world.options.fence.refuse_ppm = 0;
        world.expect_within(60_000, "a server", |world| world.server().is_some());
        world.expect_connected_all();
    });
}

#[test]
fn competing_candidates_converge() {
    voters(6)
        .quorum(1)
        .disk_latency(1_000, 20_000)
        .with(|options| options.start_within_ms = 1)
        .run(|world| {
            world.expect_leader();
            world.expect_connected_all();
            let elected = elections(world);
            world.run_for(20_000);
            assert_eq!(elections(world), elected, "the cluster is stable afterwards");
        });
}

#[test]
fn cluster_recovers_from_full_power_cut_with_power_fencing() {
    voters(3).quorum(2).fence(FenceKind::PowerOff).run(|world| {
        world.expect_leader();
        world.expect_connected_all();
        for host in 0..3 {
            world.power_off(host);
        }
        world.run_for(500);
        for host in 0..3 {
            world.restart(host);
        }
        world.expect_leader();
        world.expect_connected_all();
    });
}

#[test]
fn leader_that_loses_its_disk_is_replaced() {
    for hangs in [false, true] {
        voters(3).quorum(2).run(|world| {
            let server = world.expect_leader();
            world.expect_connected_all();
            world.lose_disk(server, hangs);
            world.expect_leader_other_than(server);
            world.restore_disk(server);
            world.run_for(3_000);
        });
    }
}

#[test]
fn under_a_lease_a_dead_leader_is_replaced_without_a_fence() {
    voters(3).quorum(2).clients(1).lease(2_000).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        world.power_off(server);
        world.expect_leader_other_than(server);
        world.restart(server);
        world.expect_connected_all();
        assert_eq!(world.check.counts.fences, 0, "there is nothing to fence with");
        let ran_out = |event: &Event| {
            matches!(
                event,
                Event::Silenced {
                    how: Silenced::LeaseRanOut,
                    ..
                }
            )
        };
        assert!(world.count_all_events(ran_out) > 0);
    });
}

#[test]
fn isolated_leader_stops_when_lease_expires() {
    voters(3).quorum(2).lease(2_000).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        world.lose_disk(server, true);
        world.isolate(server);
        world.expect_leader_other_than(server);
        world.heal();
        world.restore_disk(server);
        world.expect_connected_all();
    });
}

#[test]
fn paused_leader_wakes_with_expired_lease() {
    voters(3).quorum(2).lease(2_000).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        world.pause(server);
        world.expect_leader_other_than(server);
        world.resume(server);
        world.expect_connected_all();
    });
}

#[test]
fn slow_disk_scales_every_timer() {
    voters(3).quorum(2).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        world.set_disk_latency(40_000, 60_000);
        world.run_for(10_000);
        assert_eq!(
            world.server(),
            Some(server),
            "a disk that turns slow deposes nobody"
        );
        world.crash(server);
        world.expect_leader_other_than(server);
    });
}

#[test]
fn requests_are_answered_across_a_failover() {
    voters(3).quorum(2).clients(1).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        assert!(world.request(3), "the client takes a request");
        world.expect("the first answer", |world| {
            world.procs[world.newest_process_of(3)].asked.is_empty()
        });
        world.pause(server);
        assert!(world.request(3), "the client takes another");
        world.expect("the second answer", |world| {
            world.procs[world.newest_process_of(3)].asked.is_empty()
        });
    });
}

#[test]
fn leader_does_not_resign_because_its_clients_left() {
    voters(3).quorum(2).clients(2).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        world.unmount(3);
        world.unmount(4);
        world.expect_left(3);
        world.expect_left(4);
        world.run_for(20_000);
        assert_eq!(world.server(), Some(server));
    });
}

#[test]
fn unattainable_quorum_reports_missing_votes() {
    voters(2).quorum(3).run(|world| {
        world.run_for(20_000);
        assert_eq!(elections(world), 0);
        let asks = |event: &Event| matches!(event, Event::Asking { needed: 3, .. });
        assert!(
            world.count_all_events(asks) > 0,
            "they say how many votes they have"
        );
        let few = |event: &Event| {
            matches!(
                event,
                Event::GaveUp {
                    why: GaveUp::TooFewVotes,
                    ..
                }
            )
        };
        assert_eq!(
            world.count_all_events(few),
            0,
            "without a pre-vote nobody becomes a candidate"
        );
    });
}

/// The leader's own host waits for W before it confirms that the dead leader is silent. It asks no
/// agent.
#[test]
fn lone_host_recovers_when_write_timeout_exceeds_fence_timeout() {
    let slow = |options: &mut ostrakon_simulator::Options| {
        (options.write_time_max_ms, options.fence_time_max_ms) = (10_000, 1_000);
    };
    voters(1).fence(FenceKind::PowerOff).with(slow).run(|world| {
        let server = world.expect_leader();
        world.crash(server);
        world.restart(server);
        world.expect_within(15_000, "the host serves again", |world| world.server().is_some());
    });
}

/// The host cannot switch itself off. So it waits for an operator, who reboots it after 30 s.
#[test]
fn lone_host_does_not_serve_after_failed_program_cleanup() {
    let failing_cleanup =
        |options: &mut ostrakon_simulator::Options| options.program.leftovers_ppm = 1_000_000;
    let scenario = voters(1).fence(FenceKind::PowerOff).with(failing_cleanup);
    // Not run with power cuts, after which all nodes must leave cleanly.
    let mut world = World::new(scenario.options, Dice::new(0), TraceMode::Off);
    world.restart(0);
    world.expect_leader();
    world.run_for(1_000);
    world.unmount(0);
    world.run_for(10_000);
    assert!(world.restart(0));
    world.run_for(25_000);
    assert_eq!(world.server(), None);
    world.run_for(25_000);
    world.restart(0);
    world.expect_leader();
}

/// Reading a lost region takes longer than the lease. Without a new region, the leader would lose its lease
/// repeatedly.
#[test]
fn leader_with_lease_repairs_lost_quorum_region() {
    let slow = |options: &mut ostrakon_simulator::Options| options.write_time_max_ms = 1_780;
    let scenario = voters(3).lease(2_045).disk_latency(4_000, 32_000);
    scenario.with(slow).seeds(4).run(|world| {
        world.expect_leader();
        world.expect_connected_all();
        world.erase_region();
        world.expect("an intact region", |world| {
            world.check.region.iter().filter(|block| block.valid).count() > 60
        });
        world.unmount_all();
    });
}

/// Without the doorbell, nobody can tell a dead leader from one behind a cut link.
#[test]
fn dead_leader_is_replaced_once_doorbell_is_writable() {
    voters(3).seeds(3).run(|world| {
        let old = world.expect_leader();
        world.expect_connected_all();
        let doorbell = world.check.super_block().expect("a volume").geometry.doorbell;
        world.refuse_writes(doorbell);
        world.power_off(old);
        world.run_for(30_000);
        assert_eq!(world.check.counts.fences, 0);
        world.accept_writes(doorbell);
        world.expect_leader_other_than(old);
    });
}
