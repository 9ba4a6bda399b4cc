//! Complete nodes with a store. `src/sim/store/` checks every response and every write.

use ostrakon_core::Event;
use ostrakon_core::format::Kind;
use ostrakon_simulator::disk::{Area, WriteFault};
use ostrakon_simulator::machine::Rules;
use ostrakon_simulator::options::FenceKind;
use ostrakon_simulator::run::{random_run_under, random_world};
use ostrakon_simulator::runner::replay_line;
use ostrakon_simulator::store::{Operation, WRITTEN};
use ostrakon_simulator::trace::TraceMode;
use ostrakon_simulator::{Scenario, World, voters};

/// The plain client of [`cluster`].
const CLIENT: usize = 3;

fn cluster() -> Scenario {
    voters(3).clients(1).store().seeds(4)
}

fn settled(world: &mut World) -> usize {
    world.expect_connected_all();
    world.run_for(100);
    world.expect_leader()
}

fn ask(world: &mut World, host: usize, ask: Operation) {
    assert!(world.submit_to_store(host, ask));
    world.expect("the answer", World::is_store_idle);
}

/// Returns when the leader has issued a write of the log, which lands 0.8 s later.
fn begin_slow_write(world: &mut World, leader: usize, fails: bool) {
    world.hosts[leader].write_fault = Some(WriteFault {
        kind: |area| area == Area::Store,
        lands_after: Some(800_000),
        rest_later: None,
        fails,
    });
    assert!(world.submit_to_store(CLIENT, Operation::Count(0)));
    world.expect("the write", |world| world.hosts[leader].write_fault.is_none());
}

#[test]
fn random_store_runs_pass() {
    let mut answered = 0;
    let mut replayed = 0;
    let mut growths = 0;
    for seed in 0..40 {
        let outcome = random_run_under(Rules::WithStore, seed, TraceMode::Off);
        let replay = replay_line(Rules::WithStore, None, seed);
        assert_eq!(outcome.verdict.failure(), None, "{replay}");
        answered += outcome.counts.answered;
        replayed += outcome.counts.replayed;
        growths += outcome.counts.growths;
    }
    assert!(
        answered > 1_000 && replayed > 20 && growths > 3,
        "{answered}, {replayed}, {growths}"
    );
}

#[test]
fn random_runs_survive_wear_of_each_block_kind() {
    for kind in WRITTEN.into_iter().chain([Kind::Doorbell]) {
        let aims = |&seed: &u64| {
            let disk = random_world(Rules::WithStore, seed, TraceMode::Off).options.disk;
            disk.wears_out.is_some_and(|(aim, _)| aim == kind)
        };
        let hits = |&seed: &u64| {
            let outcome = random_run_under(Rules::WithStore, seed, TraceMode::Off);
            let replay = replay_line(Rules::WithStore, None, seed);
            assert_eq!(outcome.verdict.failure(), None, "{replay}");
            outcome.stats.worn_out.is_some()
        };
        assert_eq!(
            (0..1_000).filter(aims).filter(hits).take(3).count(),
            3,
            "{kind:?}"
        );
    }
}

#[test]
fn clean_stop_waits_for_an_outstanding_write_of_the_store() {
    cluster().run(|world| {
        let leader = settled(world);
        let ballot = world.serves(leader).expect("it serves");
        begin_slow_write(world, leader, false);
        world.unmount(leader);
        world.expect_leader_other_than(leader);
        assert!(world.check.leaders[&ballot].stopped_at.is_some());
        world.expect_connected(CLIENT);
        world.expect_store_responses();
    });
}

#[test]
fn clean_stop_waits_until_failed_write_of_store_cannot_land() {
    cluster().run(|world| {
        let leader = settled(world);
        let ballot = world.serves(leader).expect("it serves");
        begin_slow_write(world, leader, true);
        world.expect_leader_newer_than(ballot);
        assert!(world.check.leaders[&ballot].stopped_at.is_some());
        world.expect_connected_all();
        world.expect_store_responses();
    });
}

#[test]
fn store_is_inactive_while_leader_lease_is_expired() {
    cluster().lease(1_000).run(|world| {
        let leader = settled(world);
        let proc = world.newest_process_of(leader);
        world.begin_work();
        world.run_for(200);
        world.pause(leader);
        world.expect("the end of the lease", |world| world.may_act(proc).is_none());
        world.resume(leader);
        world.run_for(500);
        world.expect_connected_all();
        world.expect_store_responses();
    });
}

#[test]
fn no_request_fails_when_a_busy_leader_crashes() {
    cluster().run(|world| {
        let leader = settled(world);
        world.begin_work();
        world.run_for(1_000);
        world.tear_next_write(leader);
        world.crash_in_write(leader);
        world.expect_leader_other_than(leader);
        world.run_for(500);
        world.expect_store_responses();
        assert!(world.check.counts.answered > 50);
    });
}

#[test]
fn fenced_leader_serves_no_stale_read_after_thaw() {
    cluster().fence(FenceKind::CutDisk).run(|world| {
        let leader = settled(world);
        ask(world, CLIENT, Operation::Put(0));
        world.pause(leader);
        world.expect_leader_other_than(leader);
        world.expect_connected(CLIENT);
        ask(world, CLIENT, Operation::Put(0));
        world.resume(leader);
        world.submit_to_store(leader, Operation::Read(0));
        world.run_for(500);
    });
}

#[test]
fn leader_opens_the_store_when_its_labels_can_be_read_again() {
    cluster().run(|world| {
        let leader = settled(world);
        ask(world, CLIENT, Operation::Put(0));
        world.crash(leader);
        world.set_labels_readable(false);
        let next = world.expect_leader_other_than(leader);
        let ballot = world.serves(next);
        world.expect_connected_all();
        ask(world, CLIENT, Operation::Read(0));
        assert!(world.is_connected(CLIENT));
        world.run_for(2_000);
        world.set_labels_readable(true);
        world.run_for(10_000);
        world.expect_store_responses();
        assert_eq!(world.serves(next), ballot);
    });
}

#[test]
fn unwritable_epoch_record_delays_store_but_keeps_leader() {
    cluster().run(|world| {
        let leader = settled(world);
        world.options.disk.wears_out = Some((Kind::StoreMarker, 0));
        world.crash(leader);
        let next = world.expect_leader_other_than(leader);
        let ballot = world.serves(next);
        world.expect_connected_all();
        assert!(world.submit_to_store(CLIENT, Operation::Put(0)));
        world.run_for(10_000);
        assert!(!world.is_store_idle());
        world.repair_worn_block();
        world.expect_store_responses();
        assert_eq!(world.serves(next), ballot);
    });
}

#[test]
fn lock_survives_failover_and_ends_with_its_session() {
    cluster().run(|world| {
        let leader = settled(world);
        ask(world, CLIENT, Operation::Lock);
        assert!(world.holds_lock(CLIENT));
        world.crash(leader);
        let next = world.expect_leader_other_than(leader);
        world.expect_connected_all();
        ask(world, next, Operation::Lock);
        assert!(!world.holds_lock(next));
        let rid = world.procs[world.newest_process_of(CLIENT)].rid;
        world.crash(CLIENT);
        world.expect("the eviction", |world| world.check.record(rid).is_none());
        world.run_for(100);
        ask(world, next, Operation::Lock);
        assert!(world.holds_lock(next));
    });
}

#[test]
fn leaders_that_cannot_serve_the_store_hand_over_once_each() {
    voters(3).store().seeds(2).run(|world| {
        let leader = settled(world);
        for host in (0..3).filter(|&host| host != leader) {
            world.starve_store(host);
        }
        world.unmount(leader);
        world.run_for(20_000);
        assert_eq!(world.count_all_events(|event| *event == Event::HandingOver), 1);
        assert!(world.restart(leader));
        world.expect("a leader with memory", |world| world.server() == Some(leader));
        world.expect_connected_all();
        ask(world, leader, Operation::Count(0));
    });
}

/// Starves the stores of both standbys, and stops the leader. Returns its successor that stays.
fn leader_without_memory(world: &mut World) -> usize {
    let first = settled(world);
    for host in (0..3).filter(|&host| host != first) {
        world.starve_store(host);
    }
    world.unmount(first);
    world.run_for(20_000);
    world.expect_leader()
}

#[test]
fn leader_opens_store_once_memory_is_available() {
    voters(3).store().seeds(2).run(|world| {
        let leader = leader_without_memory(world);
        let ballot = world.serves(leader);
        world.run_for(120_000);
        world.end_starvation(leader);
        world.run_for(10_000);
        ask(world, leader, Operation::Count(0));
        assert_eq!(world.serves(leader), ballot);
    });
}

#[test]
fn standby_takes_over_once_memory_is_available() {
    voters(3).store().seeds(2).run(|world| {
        let leader = leader_without_memory(world);
        let standby = world.other_voters(leader)[0];
        world.end_starvation(standby);
        world.expect("a leader with memory", |world| world.server() == Some(standby));
        world.expect_connected_all();
        ask(world, leader, Operation::Count(0));
    });
}
