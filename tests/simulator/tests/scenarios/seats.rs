//! Complete nodes on a volume without a fence. `src/sim/seats.rs` says what is checked.

use ostrakon_core::Event;
use ostrakon_simulator::disk::{Area, WriteFault};
use ostrakon_simulator::machine::Rules;
use ostrakon_simulator::run::random_run_under;
use ostrakon_simulator::runner::replay_line;
use ostrakon_simulator::store::Operation;
use ostrakon_simulator::trace::TraceMode;
use ostrakon_simulator::{World, voters};

fn settled(world: &mut World) -> usize {
    world.expect_connected_all();
    world.run_for(100);
    world.expect_leader()
}

fn ask(world: &mut World, host: usize, ask: Operation) {
    assert!(world.submit_to_store(host, ask));
    world.expect("the answer", World::is_store_idle);
}

#[test]
fn random_fenceless_smoke_runs_pass() {
    for seed in 0..10 {
        assert_eq!(
            random_run_under(Rules::WithSeats, seed, TraceMode::Off)
                .verdict
                .failure(),
            None,
            "{}",
            replay_line(Rules::WithSeats, None, seed)
        );
    }
}

#[test]
fn evicted_voter_rejoins_after_repeated_start_failures() {
    let outcome = random_run_under(Rules::WithSeats, 44_475, TraceMode::Off);
    assert_eq!(outcome.verdict.failure(), None);
}

#[test]
fn frozen_leader_is_replaced_and_stops_after_thaw() {
    voters(2).quorum(1).clients(1).seats().run(|world| {
        let leader = settled(world);
        ask(world, 2, Operation::Count(0));
        world.pause(leader);
        world.run_for(1_500);
        assert_eq!(world.server(), Some(1 - leader));
        ask(world, 2, Operation::Count(0));
        world.resume(leader);
        assert_eq!(settled(world), 1 - leader);
        ask(world, leader, Operation::Read(0));
    });
}

#[test]
fn simultaneous_starts_give_one_leader_that_reports_its_seal() {
    voters(2).quorum(1).seats().seeds(200).run(|world| {
        let leader = settled(world);
        let terms = world.check.counts.terms;
        assert_eq!((terms.repeated, terms.fallen), (0, 0), "{terms:?}");
        let stages = world
            .history
            .iter()
            .filter(|(_, proc, _)| world.procs[*proc].host == leader);
        let stages: Vec<&Event> = stages
            .map(|(.., event)| event)
            .filter(|event| {
                matches!(
                    event,
                    Event::Elected(_) | Event::Sealed(_) | Event::Serving { .. }
                )
            })
            .collect();
        assert!(
            matches!(
                stages[..],
                [.., Event::Elected(_), Event::Sealed(_), Event::Serving { .. }]
            ),
            "{stages:?}"
        );
    });
}

#[test]
fn voter_without_a_seat_votes_and_never_leads() {
    voters(3).quorum(2).seats().run(|world| {
        let leader = settled(world);
        world.power_off(leader);
        assert_eq!(world.expect_leader(), 1 - leader);
        world.power_off(1 - leader);
        world.run_for(20_000);
        let of_third = |(_, proc, _): &&(_, usize, Event)| world.procs[*proc].host == 2;
        let asks = |(.., event): &(_, _, Event)| matches!(event, Event::Asking { .. } | Event::Elected(_));
        assert!(!world.history.iter().filter(of_third).any(asks));
    });
}

/// Without the wait, the check of F2 fails.
#[test]
fn restarted_node_waits_for_its_late_writes() {
    voters(1).quorum(1).seats().run(|world| {
        settled(world);
        world.hosts[0].write_fault = Some(WriteFault {
            kind: |area| area == Area::Store,
            lands_after: Some(800_000),
            rest_later: None,
            fails: false,
        });
        assert!(world.submit_to_store(0, Operation::Put(0)));
        world.expect("the write", |world| world.hosts[0].write_fault.is_none());
        world.crash(0);
        world.restart(0);
        let crashed_at = world.now;
        world.expect_leader();
        assert!(world.now - crashed_at >= world.options.write_time_max_ms * 990);
        ask(world, 0, Operation::Read(0));
    });
}

#[test]
fn late_writes_do_not_keep_stopped_leader_from_voting() {
    voters(2).quorum(2).seats().run(|world| {
        let leader = settled(world);
        let old = [0, 1].map(|copy| world.super_copy(copy));
        world.pause(1 - leader);
        world.lose_disk(leader, false);
        world.run_for(1_000);
        world.restore_disk(leader);
        world.expect("the clean stop", |world| {
            world.count_events(leader, |event| {
                matches!(event, Event::StoppedServing { clean: true, .. })
            }) == 1
        });
        for (copy, block) in old.iter().enumerate() {
            world.land_overdue(copy, block);
        }
        world.run_for(3_000);
        world.resume(1 - leader);
        let leader = settled(world);
        ask(world, leader, Operation::Put(0));
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn random_fenceless_runs_pass() {
        let mut answered = 0;
        let mut overdue = 0;
        let mut served = 0;
        // The later seeds end with a voter that leaves late, or that pauses beside a slow seal.
        // Seed 647 grows the store again while a failed label write may still land.
        for seed in (0..150).chain([647, 16_534, 26_279, 37_695]) {
            let outcome = random_run_under(Rules::WithSeats, seed, TraceMode::Off);
            let replay = replay_line(Rules::WithSeats, None, seed);
            assert_eq!(outcome.verdict.failure(), None, "{replay}");
            answered += outcome.counts.answered;
            overdue += outcome.counts.overdue;
            served += outcome.counts.served;
        }
        assert!(
            answered > 5_000 && overdue > 300 && served > 250,
            "{answered}, {overdue}, {served}"
        );
    }
}
