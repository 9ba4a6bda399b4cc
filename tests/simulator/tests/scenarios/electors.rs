//! Hosts without a network. They elect through the disk, and the leader writes its heartbeat there.

use ostrakon_core::{BlockNo, Eagerness, Elector, Event, Fault, GaveUp, Unmounted};
use ostrakon_simulator::dice::Dice;
use ostrakon_simulator::host_fault::HostFault;
use ostrakon_simulator::machine::{Machine, Rules};
use ostrakon_simulator::options::Span;
use ostrakon_simulator::run::random_run_under;
use ostrakon_simulator::runner::replay_line;
use ostrakon_simulator::trace::TraceMode;
use ostrakon_simulator::{Options, Scenario, World, voters};

const DOORBELLS: [BlockNo; 2] = [BlockNo(128), BlockNo(129)];

/// Electors with the default timeout. One vote elects, and a disk request takes 1 ms.
fn electors(count: usize) -> Scenario {
    let scenario = voters(count).quorum(1).disk_latency(1_000, 1_000).seeds(4);
    scenario.with(Options::for_electors).with(|options| {
        options.silence_max_ms = 600;
        options.fence.delay = Span(1_000, 1_000);
    })
}

fn elector(world: &mut World, host: usize) -> &mut Elector {
    match world.hosts[host]
        .process
        .as_mut()
        .map(|process| &mut process.mount)
    {
        Some(Machine::Elector(elector)) => elector,
        _ => panic!("no elector runs there"),
    }
}

/// Waits until one host leads and all others hear its heartbeat.
fn settled(world: &mut World) -> usize {
    world.expect_connected_all();
    world.expect_leader()
}

#[test]
fn idle_pair_stays_within_documented_io_rate() {
    electors(2).run(|world| {
        let leader = settled(world);
        world.run_for(5_000);
        let elected = world.check.counts.elected;
        let before = [0, 1].map(|host| world.requests_of(host));
        world.run_for(100_000);
        assert_eq!(
            (world.server(), world.check.counts.elected),
            (Some(leader), elected)
        );
        let a_second = |host: usize| (world.requests_of(host) - before[host]).div_ceil(100);
        let leads = a_second(leader);
        let follows = a_second(1 - leader);
        assert!(leads <= 17 && follows <= 12, "{leads} and {follows}");
    });
}

#[test]
fn readiness_ends_before_the_standby_has_left() {
    let slow_disk = electors(2).disk_latency(1_000, 30_000);
    for scenario in [electors(2), electors(3), slow_disk] {
        scenario.seeds(12).run(|world| {
            let leader = settled(world);
            let standby = usize::from(leader == 0);
            world.run_for(15_000 + world.procs[0].rid.value() % 200);
            let mut expected = elector(world, leader).spares().expect("a count");
            expected.ready -= 1;

            world.unmount(standby);
            world.expect_within(1_500, "the departure", |world| {
                world.hosts[standby].process.is_none()
            });
            assert_eq!(elector(world, leader).spares(), Some(expected));
        });
    }
}

/// The timeout behind these bounds is in `docs/firmware/failover.md`, and the requests are at `Kit::run_elector`.
#[test]
fn takeover_completes_within_documented_time() {
    for (blocks, ms) in [(64, 1_000), (8, 1_200), (1, 3_000)] {
        let scenario = electors(2)
            .seeds(12)
            .with(|options| options.transfer_blocks = blocks);
        scenario.run(|world| {
            let leader = settled(world);
            world.run_for(5_000 + world.procs[0].rid.value() % 200);
            world.power_off(leader);
            world.expect_within(ms, "a successor", |world| world.server() == Some(1 - leader));
            assert_eq!(world.check.counts.fences, 1);
        });
    }
}

/// The simulated fence answers `Done`, so a write of the victim may land until W has passed.
#[test]
fn successor_waits_for_late_writes_before_starting_program() {
    electors(2).run(|world| {
        let leader = settled(world);
        world.power_off(leader);
        let successor = world.expect_leader_other_than(leader);
        world.expect("a program", |world| world.hosts[successor].program.is_some());
        let waited = world.now - world.check.fenced_at;
        assert!(waited >= world.options.write_time_max_ms * 999, "{waited} us");
    });
}

#[test]
fn leader_is_fenced_if_program_cleanup_fails() {
    let scenario = electors(2).with(|options| options.program.leftovers_ppm = 1_000_000);
    scenario.run(|world| {
        let leader = settled(world);
        world.unmount(leader);
        assert_eq!(world.expect_left(leader), Unmounted::NotSteppedDown);
        world.expect_leader_other_than(leader);
        assert_eq!(world.check.counts.fences, 1);
    });
}

/// Here the election ends the leadership, and the platform learns of it afterwards (R9).
#[test]
fn clean_stop_after_disk_failure_waits_for_program_exit() {
    let scenario = electors(1).with(|options| options.program.stop = Span(2_500_000, 2_500_000));
    scenario.run(|world| {
        settled(world);
        world.lose_disk(0, false);
        // Three reads have failed by then.
        world.run_for(1_000);
        world.restore_disk(0);
        let stopped = |event: &Event| matches!(event, Event::StoppedServing { clean: true, .. });
        world.expect("the clean stop", |world| world.count_events(0, stopped) > 0);
        assert!(world.hosts[0].program.is_none());
    });
}

#[test]
fn frozen_leader_is_fenced_or_its_lease_is_waited_out() {
    for scenario in [electors(2), electors(2).lease(1_000), electors(3).quorum(2)] {
        scenario.run(|world| {
            let leader = settled(world);
            world.pause(leader);
            let successor = world.expect_leader_other_than(leader);
            world.resume(leader);
            world.run_for(20_000);
            assert_eq!(world.server(), Some(successor));
        });
    }
}

#[test]
fn slow_program_stop_does_not_get_leader_fenced() {
    let scenario = electors(2).with(|options| options.program.stop = Span(1_500_000, 1_500_000));
    scenario.run(|world| {
        let leader = settled(world);
        world.unmount(leader);
        assert_eq!(world.expect_left(leader), Unmounted::Farewell);
        world.expect_within(500, "a successor", |world| world.server() == Some(1 - leader));
        assert_eq!(world.check.counts.fences, 0);
    });
}

#[test]
fn shared_disk_stall_causes_no_failover() {
    let scenario = electors(2).with(|options| options.write_time_max_ms = 4_000);
    scenario.run(|world| {
        let leader = settled(world);
        let until = world.now + 3_000_000;
        for host in &mut world.hosts {
            host.stalled_until = until;
        }
        world.run_for(10_000);
        assert_eq!((world.server(), world.check.counts.fences), (Some(leader), 0));
    });
}

#[test]
fn one_bad_doorbell_block_neither_deposes_leader_nor_prevents_takeover() {
    for bell in DOORBELLS {
        electors(2).run(|world| {
            let leader = settled(world);
            world.refuse_writes(bell);
            world.run_for(10_000);
            assert_eq!((world.server(), world.check.counts.fences), (Some(leader), 0));
            let reports =
                |event: &Event| matches!(event, Event::Fault(Fault::Disk { first, .. }) if *first == bell);
            assert_eq!(world.count_events(leader, reports), 1);
            world.power_off(leader);
            world.expect_within(2_000, "a successor", |world| world.server() == Some(1 - leader));
        });
    }
}

/// Each successor would be fenced for the same reason.
#[test]
fn leader_is_not_fenced_if_both_doorbells_are_bad() {
    // Not run with power cuts, because no host could take over after one.
    let mut world = World::new(electors(2).options, Dice::new(0), TraceMode::Off);
    for host in 0..2 {
        world.restart(host);
    }
    let leader = settled(&mut world);
    for bell in DOORBELLS {
        world.refuse_writes(bell);
    }
    world.run_for(30_000);
    assert_eq!((world.server(), world.check.counts.fences), (Some(leader), 0));
}

#[test]
fn leader_too_slow_for_its_lease_is_replaced() {
    let scenario = electors(2)
        .lease(1_000)
        .with(|options| options.transfer_blocks = 1);
    scenario.seeds(2).run(|world| {
        let leader = settled(world);
        world.set_fault(leader, Some(HostFault::SlowDisk));
        world.expect_within(60_000, "a successor", |world| world.server() == Some(1 - leader));
        world.set_fault(leader, None);
    });
}

/// A reservation refuses writes, and permits reads. The leader watches only the first doorbell.
#[test]
fn leader_with_failing_heartbeats_checks_for_successor() {
    electors(2).seeds(2).run(|world| {
        let leader = settled(world);
        world.run_for(5_000);
        let proc = world.newest_process_of(leader);
        world.procs[proc].region_read = 0;
        world.refuse_writes(DOORBELLS[1]);
        world.run_for(1_000);
        assert_eq!(world.procs[proc].region_read, u64::MAX);
    });
}

#[test]
fn frozen_follower_does_not_depose_leader() {
    electors(2).run(|world| {
        let leader = settled(world);
        let elected = world.check.counts.elected;
        world.pause(1 - leader);
        world.run_for(5_000);
        world.resume(1 - leader);
        world.run_for(5_000);
        assert_eq!(
            (world.server(), world.check.counts.elected),
            (Some(leader), elected)
        );
    });
}

#[test]
fn candidate_gives_up_when_the_heartbeat_returns() {
    // With one block in a request, the seal takes a second on this disk.
    electors(2)
        .disk_latency(8_000, 8_000)
        .with(|options| options.transfer_blocks = 1)
        .run(|world| {
            let leader = settled(world);
            let elected = world.check.counts.elected;
            world.pause(leader);
            world.expect("an election", |world| world.check.counts.elected > elected);
            world.resume(leader);
            world.run_for(10_000);
            let reached = |event: &Event| {
                matches!(
                    event,
                    Event::GaveUp {
                        why: GaveUp::ServerReached,
                        ..
                    }
                )
            };
            assert_eq!(world.count_events(1 - leader, reached), 1);
            assert_eq!((world.server(), world.check.counts.fences), (Some(leader), 0));
        });
}

/// Its successor would have to wait for the whole lease again.
#[test]
fn candidate_that_waits_for_lease_is_not_replaced_after_short_stall() {
    electors(3).lease(5_000).seeds(2).run(|world| {
        let leader = settled(world);
        world.power_off(leader);
        world.run_for(3_000);
        let (_, winner) = world.check.leaders.last_key_value().expect("somebody has won");
        let winner = world.procs[winner.proc].host;
        let elected = world.check.counts.elected;
        world.pause(winner);
        world.run_for(400);
        world.resume(winner);
        assert_eq!(
            (world.expect_leader(), world.check.counts.elected),
            (winner, elected)
        );
    });
}

#[test]
fn resigning_leader_hands_over_to_eligible_elector() {
    electors(3).run(|world| {
        let leader = settled(world);
        let unwilling = (leader + 1) % 3;
        let heir = (leader + 2) % 3;
        elector(world, unwilling).set_eagerness(Eagerness::Unwilling);
        let now = world.hosts[leader].clock.local(world.now);
        elector(world, leader).resign(now);
        world.expect_within(700, "the heir", |world| world.server() == Some(heir));
        assert_eq!((settled(world), world.check.counts.fences), (heir, 0));
    });
}

#[test]
fn electors_and_voters_reject_each_others_volumes() {
    let worlds = [
        (
            voters(1).with(|options| options.clients_max = 0),
            Fault::VolumeForElectors,
        ),
        (
            electors(1).with(|options| options.clients_max = 8),
            Fault::VolumeForMounts,
        ),
    ];
    for (scenario, fault) in worlds {
        scenario.no_autostart().seeds(1).run(|world| {
            world.restart(0);
            assert_eq!(world.expect_left(0), Unmounted::NeverMounted);
            assert_eq!(
                world.count_events(0, |event| *event == Event::Fault(fault.clone())),
                1
            );
            assert_eq!(world.writes(), 0);
        });
    }
}

#[test]
fn random_elector_runs_pass() {
    // In the first two, candidates rang a doorbell that was unwritable, and overtook one another.
    for seed in [1432, 2400].into_iter().chain(1..=200) {
        let failure = random_run_under(Rules::Electors, seed, TraceMode::Off)
            .verdict
            .failure();
        assert_eq!(failure, None, "{}", replay_line(Rules::Electors, None, seed));
    }
}
