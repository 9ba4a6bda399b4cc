//! Tests of the time limits and the counts. A world that only seems to be healthy must be detected.

use ostrakon_core::ConnId;
use ostrakon_core::format::hello::HELLO_BYTES;

use crate::clock::Time;
use crate::dice::Dice;
use crate::disk::Path;
use crate::net::{ImpostorKind, Owner};
use crate::options::{FaultKind, Options};
use crate::quorum_first::{OtherVoters, QuorumFirst};
use crate::scenario::{Scenario, voters};
use crate::stats::{RunStats, SearchStats};
use crate::trace::TraceMode;
use crate::world::{RunFailure, World};

/// A world whose faults stop at this moment, and its leader.
fn healed_world(scenario: &Scenario) -> (World, usize) {
    let mut world = scenario.world(1, TraceMode::Off);
    let server = world.expect_leader();
    world.expect_connected_all();
    world.stats.healed_at = world.now;
    (world, server)
}

/// Checks that the run has failed with this message, and not long after this time limit.
fn expect_too_late(world: &World, says: &str, limit: u64) {
    match &world.failure {
        Some(RunFailure::NoProgress(what)) => {
            assert!(what.contains(says), "found, but for another reason: {what}");
        }
        other => panic!("expected no progress that says \"{says}\", found {other:?}"),
    }
    let took = world.now - world.stats.healed_at;
    assert!(
        (limit..limit + 5_000_000).contains(&took),
        "found after {took} us"
    );
}

#[test]
fn accepts_timely_election() {
    let (mut world, server) = healed_world(&voters(3).clients(1));
    world.crash(server);
    world.restart(server);
    world.expect_convergence();
    assert_eq!(world.failure, None);
    assert!(world.stats.to_leader <= world.stats.to_connect);
    assert!(world.stats.to_connect.is_some());
}

#[test]
fn detects_missed_election_deadline() {
    let (mut world, server) = healed_world(&voters(3));
    world.options.fence.refuse_ppm = 1_000_000;
    world.pause(server);
    world.expect_convergence();
    expect_too_late(&world, "no server within", world.options.time_to_leader());
}

#[test]
fn detects_missed_connection_deadline() {
    let (mut world, _) = healed_world(&voters(3).clients(1));
    world.isolate(3);
    world.run_for(3_000);
    world.stats.healed_at = world.now;
    world.expect_convergence();
    expect_too_late(
        &world,
        "not everybody is connected",
        world.options.time_to_connect(),
    );
}

#[test]
fn ineffective_fault_is_not_counted() {
    let mut scenario = voters(2);
    scenario.options.chaos.weights[FaultKind::ALL
        .iter()
        .position(|&it| it == FaultKind::Heal)
        .expect("it is one")] = 1;
    let (mut world, _) = healed_world(&scenario);
    world.chaos = true;
    world.inject_random();
    assert_eq!(world.check.counts.faults, 0, "every link was whole");
    world.cut_link(0, 1);
    world.inject_random();
    assert_eq!(world.check.counts.faults, 1);
}

#[test]
fn fault_actions_report_whether_they_had_effect() {
    let (mut world, _) = healed_world(&voters(3));
    assert!(!world.resume(0) && world.pause(0) && !world.pause(0) && world.resume(0));
    assert!(!world.restart(0) && world.crash(0) && !world.crash(0) && world.restart(0));
    assert!(!world.heal() && world.isolate(1) && !world.isolate(1) && world.heal());
    assert!(
        !world.restore_disk(1)
            && world.lose_disk(1, true)
            && !world.lose_disk(1, true)
            && world.restore_disk(1)
    );
    assert!(world.unmount(1) && !world.unmount(1));
    assert!(world.power_off(2) && !world.power_off(2) && !world.lose_disk(2, true));
}

#[test]
fn aggregates_run_statistics() {
    let stats = |served_in_chaos, seconds| RunStats {
        served_in_chaos,
        to_leader: Some(seconds),
        ..RunStats::default()
    };
    let mut search_stats = SearchStats::default();
    for (seed, stats) in [stats(0, 5), stats(1, 9), stats(2, 7), stats(3, 1)]
        .iter()
        .enumerate()
    {
        search_stats.add(seed as u64, stats);
    }
    assert_eq!((search_stats.contested, search_stats.unserved), (2, 1));
    assert_eq!((search_stats.to_leader.time, search_stats.to_leader.seed), (9, 1));
}

#[test]
fn departed_voter_must_be_replaced_for_progress() {
    for replaced in [true, false] {
        let (mut world, _) = healed_world(&voters(1));
        world.unmount(0);
        world.heal_all();
        world.stats.voters_leave = replaced;
        world.expect_left(0);
        world.expect_convergence();
        if replaced {
            assert_eq!(world.failure, None);
            assert_eq!(world.newest_process_of(0), 1, "the first has left");
        } else {
            // Nothing happens any more. So nobody checks the world before it is given up.
            assert!(
                matches!(&world.failure, Some(RunFailure::NoProgress(what)) if what.contains("no server within"))
            );
        }
    }
}

/// A world whose leader is outside the recovered quorum.
fn leader_outside_quorum(rest: OtherVoters) -> (World, usize) {
    let (mut world, server) = healed_world(&voters(3).clients(1));
    let first = (server + 1) % 3;
    world.options.quorum_first = Some(QuorumFirst { rest, first });
    (world, server)
}

#[test]
fn quorum_progresses_without_other_voters() {
    for rest in [
        OtherVoters::Frozen,
        OtherVoters::CutOff,
        OtherVoters::NoDisk(false),
        OtherVoters::NoDisk(true),
    ] {
        let (mut world, server) = leader_outside_quorum(rest);
        world.expect_quorum_recovery();
        assert_eq!(world.failure, None, "{rest:?}");
        assert!(
            world.stats.quorum_first && world.stats.quorum_to_connect.is_some(),
            "{rest:?}"
        );
        assert_ne!(world.server(), Some(server), "{rest:?}");
        world.heal_all();
        world.expect_convergence();
        assert_eq!(world.failure, None, "{rest:?}");
    }
    let (mut world, server) = leader_outside_quorum(OtherVoters::AsTheyAre);
    world.expect_quorum_recovery();
    assert_eq!(world.failure, None);
    assert_eq!(world.server(), Some(server), "nothing is wrong with it");
}

#[test]
fn detects_quorum_that_elects_no_leader() {
    let (mut world, _) = leader_outside_quorum(OtherVoters::Frozen);
    // Two voters are frozen, and the third one counts as a quorum.
    world.options.quorum_count = 1;
    world.expect_quorum_recovery();
    expect_too_late(&world, "no server within", world.options.time_to_leader());
}

#[test]
fn quorum_check_is_skipped_when_not_applicable() {
    let (mut world, server) = leader_outside_quorum(OtherVoters::Frozen);
    world.options.quorum_count = 3;
    world.expect_quorum_recovery();
    world.options.quorum_count = 1;
    world.options.quorum_first = Some(QuorumFirst {
        rest: OtherVoters::CutOff,
        first: 0,
    });
    world.expect_quorum_recovery();
    world.options.quorum_count = 2;
    for host in (0..3).filter(|&host| host != server) {
        world.unmount(host);
    }
    world.expect_quorum_recovery();
    assert!(!world.stats.quorum_first);
}

#[test]
fn detects_eviction_only_of_healthy_clients() {
    let (mut world, server) = healed_world(&voters(3).clients(1));
    world.run_for(20_000);
    let client = world.process_on(3).expect("it is connected");
    let rid = world.procs[client].rid;
    let other = (server + 1) % 3;
    let mut is_healthy = |change: &dyn Fn(&mut World)| {
        change(&mut world);
        world.record_removed(rid);
        world.failure.take().is_some()
    };
    assert!(is_healthy(&|_| {}));
    assert!(
        is_healthy(&|world| world.net.set_cut(3, other, true)),
        "it needs not reach everybody"
    );
    assert!(!is_healthy(&|world| world.net.set_cut(server, 3, true)));
    assert!(is_healthy(&|world| world.net.set_cut(server, 3, false)));
    assert!(!is_healthy(&|world| world.hosts[3].path = Path::Failing));
}

/// Seed 2090851 of the random runs. A leader that was cut off evicted a voter, which was correct. The next
/// leader, which can reach that voter, removes its record after the voter has released its slot.
#[test]
fn previously_evicted_voter_may_release_its_slot() {
    let (mut world, server) = healed_world(&voters(3));
    world.run_for(20_000);
    let procs = [0, 1, 2].map(|host| world.process_on(host).expect("it runs"));
    let leads = procs[server];
    let away = (server + 1) % 3;
    world.net.set_cut(server, away, true);
    world.procs[procs[away]].evicted = true;
    super::stub::write_table(&mut world, leads, 1_000, &procs);
    world.net.set_cut(server, away, false);
    let others: Vec<_> = procs.into_iter().filter(|&proc| proc != procs[away]).collect();
    super::stub::write_table(&mut world, leads, 1_001, &others);
    assert_eq!(world.failure, None);
    assert_eq!(world.check.records.len(), 2);
}

#[test]
fn quorum_region_write_means_cluster_is_not_settled() {
    let (mut world, server) = healed_world(&voters(3));
    world.run_for(60_000);
    assert!(world.is_settled());
    let other = world.process_on((server + 1) % 3).expect("it is connected");
    let (at, block) = super::stub::region_block(&world, other, 7, &[]);
    super::stub::write(&mut world, other, at, &block);
    assert!(!world.is_settled());
    world.run_for(2_100);
    assert!(world.is_settled());
}

#[test]
fn extended_chaos_is_limited_to_small_clusters() {
    let drawn = (0..400).map(|seed| {
        let mut options = Options::draw(&mut Dice::new(seed));
        let usual = options.chaos_ms;
        options.draw_extras(seed);
        assert_eq!(options.chaos_ms, usual + options.longer_ms);
        assert!(options.longer_ms == 0 || options.hosts() <= 6);
        options.longer_ms > 0
    });
    let longer = drawn.filter(|&longer| longer).count();
    assert!((20..80).contains(&longer), "{longer} of 400");
}

#[test]
fn chaos_ends_at_event_limit() {
    let endless = (0..400).filter(|&seed| {
        let mut options = Options::draw(&mut Dice::new(seed));
        options.draw_extras(seed);
        options.chaos_events == u64::MAX
    });
    let endless = endless.count();
    assert!((5..80).contains(&endless), "{endless} of 400");
    let mut world = World::new(
        Options {
            chaos_ms: 1_000_000,
            chaos_events: 300,
            ..Options::draw(&mut Dice::new(3))
        },
        Dice::new(3),
        TraceMode::Off,
    );
    world.begin_chaos();
    world.run_chaos();
    assert_eq!(world.steps(), 300);
    assert!(world.now < 1_000_000_000);
}

/// A world with one voter that was told to leave within 100 ms, and does not react.
fn ignoring_unmount() -> (World, Time) {
    let scenario = voters(1).with(|options| options.unmount_time_max_ms = Some(100));
    let mut world = scenario.world(1, TraceMode::Off);
    world.run_for(3_000);
    let time = world.options.time_to_leave().expect("it has one");
    world.expect_leaving_in_time(0);
    (world, time / 1_000)
}

#[test]
fn detects_missed_unmount_deadline() {
    let (mut world, time_ms) = ignoring_unmount();
    world.run_for(time_ms - 100);
    assert_eq!(world.failure, None);
    world.run_until(world.now + 200_000);
    let failure = world.failure.expect("it stays");
    assert!(failure.to_string().contains("has not ended"), "{failure}");
}

#[test]
fn pause_extends_unmount_deadline() {
    let (mut world, time_ms) = ignoring_unmount();
    world.pause(0);
    world.run_for(3 * time_ms);
    world.resume(0);
    world.run_for(time_ms - 100);
    assert_eq!(world.failure, None);
    world.unmount(0);
    world.run_for(2 * time_ms);
    assert_eq!(world.failure, None);
}

#[test]
fn detects_data_sent_to_impostor() {
    let mut world = voters(2).world(1, TraceMode::Off);
    world.impersonate(1, ImpostorKind::Mute);
    for (bytes, fine) in [(HELLO_BYTES, true), (HELLO_BYTES + 1, false)] {
        let key = world.open_conn(0, Owner::Process(0, ConnId(99)), 1);
        world.run_for(10);
        world.transmit(key, 0, &vec![7; bytes]);
        world.run_until(world.now + 10_000);
        assert_eq!(world.failure.is_none(), fine, "{:?}", world.failure);
    }
    let failure = world.failure.expect("it said too much").to_string();
    assert!(failure.contains("an impostor heard"), "{failure}");
}

#[test]
fn fault_kinds_match_weight_indices() {
    for (place, &fault_kind) in FaultKind::ALL.iter().enumerate() {
        assert_eq!(fault_kind as usize, place, "{fault_kind:?}");
    }
}
