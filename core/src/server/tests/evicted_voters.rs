//! When an evicted voter's slot is freed, and which voter gets it.

extern crate std;

use std::vec::Vec;

use crate::bounds::{EVENTS_MAX, EVICTED_SILENT_TIME, PLACES_MAX, VOTERS_MAX};
use crate::format::FenceParam;
use crate::format::ids::{BootId, HostId};
use crate::platform::config::{Config, VoterConfig};
use crate::platform::event::Event;
use crate::platform::time::{Duration, Instant};
use crate::server::State;
use crate::testing::sessions::{CLIENTS, World};
use crate::testing::{addr, rid};

/// Long enough for a voter that is away to be evicted.
const EVICTED_BY: Duration = Duration::from_secs(12);

fn voter_on(world: &mut World, host: u64, boot: u8) -> usize {
    let at = addr(world.nodes.len());
    let node = world.plain_with(|config: &mut Config| {
        config.voter = Some(VoterConfig::fencing(at, FenceParam::default()));
        config.host = HostId(host);
        config.boot = BootId([boot; 16]);
    });
    world.settle();
    node
}

/// Voters on separate hosts fill all slots, and one of them serves. The named voters are evicted.
fn with_evicted(evicted: &[usize]) -> World {
    let mut world = World::with_voters(2, 1);
    for host in 1..VOTERS_MAX {
        voter_on(&mut world, host as u64, 1);
    }
    for &evicted in evicted {
        world.kill(evicted);
    }
    world.pass(EVICTED_BY);
    assert!(
        evicted
            .iter()
            .all(|&evicted| world.told(0, &Event::ClientEvicted(rid(evicted))))
    );
    world
}

fn has_voter_slot(world: &World, node: usize) -> bool {
    world.nodes[node]
        .client
        .welcome()
        .is_some_and(|welcome| welcome.voter)
}

#[test]
fn reboot_frees_slot_of_evicted_voter_immediately() {
    let mut world = with_evicted(&[3]);
    let reborn = voter_on(&mut world, 3, 2);
    assert!(has_voter_slot(&world, reborn));
    assert!(!world.recorded().contains(&rid(3).value()));
}

/// A client can lie about its boot id. Even then the region must not get more voters than slots.
#[test]
fn spoofed_boot_id_frees_no_voter_slot_for_other_hosts() {
    let mut world = with_evicted(&[3]);
    let waits = voter_on(&mut world, 50, 1);
    let plain = world.plain_with(|config: &mut Config| {
        (config.host, config.boot) = (HostId(3), BootId([2; 16]));
    });
    world.pass(Duration::from_secs(10));
    assert!(world.is_connected(plain) && !has_voter_slot(&world, waits));
    let voter = voter_on(&mut world, 3, 2);
    world.pass(Duration::from_secs(10));
    assert!(has_voter_slot(&world, voter) && !has_voter_slot(&world, waits));
}

#[test]
fn slot_of_evicted_voter_stays_reserved_if_boot_id_is_unchanged() {
    let mut world = with_evicted(&[3]);
    let neighbour = voter_on(&mut world, 3, 1);
    world.pass(Duration::from_secs(60));
    assert!(world.is_connected(neighbour) && !has_voter_slot(&world, neighbour));
    assert!(world.recorded().contains(&rid(3).value()));
}

#[test]
fn missing_boot_id_does_not_prove_reboot() {
    for (evicted_boot, new_boot) in [(1, 0), (0, 1)] {
        let mut world = World::with_voters(2, 1);
        let voters = (1..VOTERS_MAX as u64).map(|host| voter_on(&mut world, host, evicted_boot));
        let last = voters.last().unwrap();
        world.kill(last);
        world.pass(EVICTED_BY);
        let neighbour = voter_on(&mut world, VOTERS_MAX as u64 - 1, new_boot);
        assert!(world.is_connected(neighbour) && !has_voter_slot(&world, neighbour));
    }
}

#[test]
fn missing_host_id_does_not_prove_reboot() {
    let mut world = with_evicted(&[]);
    world.kill(4);
    world.pass(EVICTED_BY);
    let without = voter_on(&mut world, 0, 1);
    world.kill(without);
    world.pass(EVICTED_BY);
    let other = voter_on(&mut world, 0, 2);
    world.pass(Duration::from_secs(60));
    assert!(!has_voter_slot(&world, other));
}

#[test]
fn slot_of_evicted_voter_is_freed_after_inactivity() {
    let mut world = with_evicted(&[]);
    // The server has run long enough to have noticed any write.
    let silence = EVICTED_SILENT_TIME + world.nodes[0].config.write_time_max;
    world.pass(silence);
    world.kill(3);
    world.pass(EVICTED_BY);
    let newcomer = voter_on(&mut world, 50, 1);
    let recorded = |world: &World| world.recorded().contains(&rid(3).value());
    let silent = |world: &mut World, writes: bool| {
        let now = world.now;
        world.server(0).release_silent_evicted(now, |evicted, since| {
            assert_eq!((evicted, since), (rid(3), Instant(now.0 - silence.0)));
            writes
        });
        world.pass(Duration::from_secs(1));
    };
    world.pass(silence - EVICTED_BY - Duration::from_secs(10));
    let now = world.now;
    world
        .server(0)
        .release_silent_evicted(now, |_, _| unreachable!("it was heard since"));
    world.pass(Duration::from_secs(30));
    silent(&mut world, true);
    assert!(recorded(&world), "it writes to the region");
    silent(&mut world, false);
    assert!(!recorded(&world));
    assert!(has_voter_slot(&world, newcomer));
    assert!((1..VOTERS_MAX).all(|node| node == 3 || world.is_connected(node)));
}

#[test]
fn new_server_restarts_evicted_voter_timer() {
    let mut world = World::with_voters(1, 2);
    world.kill(1);
    world.pass(EVICTED_BY);
    let now = world.now;
    world
        .server(0)
        .release_silent_evicted(now, |_, _| unreachable!("no clock is as old as that"));
    world.pass(EVICTED_SILENT_TIME);
    world.kill_server(0);
    world.serve(0, 2);
    world.pass(Duration::from_secs(30));
    let now = world.now;
    world
        .server(0)
        .release_silent_evicted(now, |_, _| unreachable!("it could not have been heard"));
    assert_eq!(world.recorded(), [1, 2]);
    world.pass(EVICTED_SILENT_TIME);
    let now = world.now;
    world.server(0).release_silent_evicted(now, |_, _| false);
    world.pass(Duration::from_secs(1));
    assert_eq!(world.recorded(), [1]);
}

#[test]
fn fenced_voter_loses_record_and_slot_immediately() {
    let mut world = World::with_voters(1, 3);
    world.kill(0);
    world.serve(1, 2);
    world.server(1).remove_fenced(rid(0));
    assert!(world.recorded().contains(&1), "it does not serve yet");
    world.pass(Duration::from_secs(2));
    assert_eq!(world.server(1).state(), State::Serving);
    assert!(world.is_connected(2));
    // A connected voter stays, even if it is reported as fenced. An unknown rid is ignored.
    world.server(1).remove_fenced(rid(2));
    world.server(1).remove_fenced(rid(40));
    world.server(1).remove_fenced(rid(0));
    world.pass(Duration::from_secs(1));
    assert_eq!(world.recorded(), [2, 3]);
    let evicted = |event: &&Event| matches!(event, Event::ClientEvicted(_));
    let told: Vec<_> = world.hosts[1].events.iter().filter(evicted).collect();
    assert_eq!(told, [&Event::ClientEvicted(rid(0))]);
}

#[test]
fn every_fenced_voter_gets_eviction_event() {
    let mut world = World::with_voters(1, EVENTS_MAX + 4);
    let last = EVENTS_MAX + 3;
    for node in 0..last {
        world.kill(node);
    }
    world.serve(last, 2);
    world.settle();
    for node in 0..last {
        world.server(last).remove_fenced(rid(node));
    }
    world.pass(EVICTED_BY);
    let told = (0..last).filter(|&node| world.told(last, &Event::ClientEvicted(rid(node))));
    assert_eq!(told.count(), last);
}

#[test]
fn recovered_event_survives_full_event_queue() {
    let mut world = World::with_voters(1, EVENTS_MAX + 1);
    let last = EVENTS_MAX;
    for node in 0..last {
        world.kill(node);
    }
    world.serve(last, 2);
    world.settle();
    let recovered = Event::Recovered { clients: 1 };
    assert!(!world.told(last, &recovered));
    for node in 0..last {
        world.server(last).remove_fenced(rid(node));
    }
    let now = world.now;
    world.server(last).poll(now, true);
    let told: Vec<_> = core::iter::from_fn(|| world.server(last).poll_event()).collect();
    assert_eq!(told.len(), EVENTS_MAX);
    assert!(!told.contains(&recovered));
    world.pass(Duration::from_secs(1));
    assert!(world.told(last, &recovered));
}

#[test]
fn new_leaders_get_voter_slots_while_available() {
    let mut world = World::new(1);
    for leader in 0..=PLACES_MAX {
        world.voter();
        world.serve(leader, leader as u64 + 1);
        world.settle();
        assert_eq!(world.server(leader).state(), State::Serving);
        assert_eq!(has_voter_slot(&world, leader), leader < PLACES_MAX, "{leader}");
        world.kill(leader);
    }
}

#[test]
fn rebooted_host_replaces_own_record_in_full_table() {
    let mut world = World::with_voters(1, 1);
    let evicted = voter_on(&mut world, 3, 1);
    world.crowd(CLIENTS - 2);
    world.kill(evicted);
    world.pass(EVICTED_BY);
    let other = voter_on(&mut world, 4, 1);
    world.pass(Duration::from_secs(3));
    assert!(!world.is_connected(other), "it is full");
    let reborn = voter_on(&mut world, 3, 2);
    world.pass(Duration::from_secs(3));
    assert!(world.is_connected(reborn) && !world.is_connected(other));
}

/// A5.
#[test]
fn volume_for_a_pair_admits_four_voters() {
    let mut world = World::new(1);
    world
        .disk
        .change_super(|state| state.geometry.format = crate::format::VolumeFormat::Pair);
    world.voter();
    world.serve(0, 1);
    world.settle();

    let others = [1, 2, 3, 4].map(|host| voter_on(&mut world, host, 1));
    assert_eq!(
        others.map(|node| has_voter_slot(&world, node)),
        [true, true, true, false]
    );
    assert!(world.is_connected(others[3]));
}
