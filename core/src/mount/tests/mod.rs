//! Tests of complete nodes, driven by `Mount::turn`. This file has the single-node tests.

mod breaches;
mod eagerness;
mod fitness;
mod joining;
mod late_writes;
mod leadership;
mod leaving;
mod network;
mod service;
mod succession;
mod world;

use crate::bounds::{BLOCK_BYTES, MESSAGES_PER_TURN};
use crate::format::ids::Term;
use crate::platform::event::Fault;
use crate::testing::{Disk, SECOND, VOLUME};
use crate::{Ballot, ConnId, Duration, Event, FenceOutcome, Rid, Unmounted};
use world::{CLIENTS, World, WorldWith, connected, elected, leased, serving, stopped};

/// Many messages must not delay a mount's other work. Nor may the rest wait for the next input.
#[test]
fn messages_per_iteration_are_bounded() {
    const CROWD: usize = MESSAGES_PER_TURN + 20;
    let mut world = WorldWith::<{ CROWD + CLIENTS }>::alone(1, |_| {});
    world.until(0, SECOND.times(3), connected);
    world.pass(Duration::from_millis(20));
    // The server owes each connection a challenge.
    for _ in 0..CROWD {
        assert!(world.raw(0).is_some());
    }
    world.turn(0);
    assert_eq!(world.hosts[0].messages, MESSAGES_PER_TURN);
    assert!(world.nodes[0].next_deadline().is_some_and(|due| due <= world.now));
    world.turn(0);
    assert_eq!(world.hosts[0].messages, CROWD);
}

#[test]
fn lone_voter_connects_locally_and_unmounts_cleanly() {
    let mut world = World::alone(1, |_| {});
    let served = world.until(0, SECOND.times(3), serving);
    let joined = world.until(0, SECOND.times(3), connected);
    assert!(
        joined.since(served) < Duration::from_millis(20),
        "{:#?}",
        world.hosts[0].events
    );
    world.nodes[0].unmount(world.now);
    let began = world.now;
    let ended = world.until(0, SECOND.times(3), |event| {
        *event == Event::Unmounted(Unmounted::Farewell)
    });
    assert!(
        ended.since(began) < Duration::from_millis(50),
        "{:#?}",
        world.hosts[0].events
    );
    assert!(world.nodes[0].has_ended());
    let state = world.disk.super_block();
    assert_eq!(state.unmount_barrier, 1);
    assert!(
        state
            .server
            .is_some_and(|server| state.silent_up_to.covers(server)),
        "it stopped cleanly"
    );
}

#[test]
fn quorum_wait_is_reported_and_cancellable() {
    let mut world = World::alone(2, |_| {});
    world.until(0, SECOND.times(3), |event| {
        matches!(event, Event::Asking { votes: 1, needed: 2 })
    });
    world.nodes[0].unmount(world.now);
    world.until(0, SECOND.times(3), |event| {
        *event == Event::Unmounted(Unmounted::NeverMounted)
    });
    assert!(world.nodes[0].has_ended());
}

#[test]
fn plain_client_never_writes_to_disk() {
    let mut world = World::alone(1, |config| config.voter = None);
    let before = world.disk.bytes.clone();
    assert!(world.run_until(SECOND.times(3600), |world| world.disk.reads >= 1000));
    assert_eq!(world.disk.bytes, before);
}

#[test]
fn resigned_lone_voter_is_reelected_in_higher_term() {
    let mut world = World::alone(1, |_| {});
    world.until(0, SECOND.times(3), serving);
    let first = world.begins_to_lead();
    world.nodes[0].resign(world.now);
    world.nodes[0].resign(world.now);
    let left = world.until(0, SECOND, stopped);
    let again = world.until(0, SECOND.times(9), serving);
    assert!(
        again.since(left) >= Duration::from_millis(900),
        "others had their chance"
    );
    assert!(world.begins_to_lead().term > first.term);
}

#[test]
fn voter_with_too_little_memory_stops_running_for_leader() {
    let mut world = World::alone(1, |_| {});
    let volume = CLIENTS as u32 + 1;
    let memory = CLIENTS as u32;
    world.disk = Disk::format(VOLUME, 1, volume);
    let too_large = Event::Fault(Fault::TableTooLarge { volume, memory });
    world.until(0, SECOND.times(3), |event| *event == too_large);
    world.pass(SECOND.times(300));
    assert_eq!(world.count(0, elected), 1, "{:#?}", world.hosts[0].events);
}

#[test]
#[should_panic(expected = "a buffer of transfer_blocks blocks")]
fn undersized_disk_buffer_panics() {
    let mut world = World::alone(1, |_| {});
    world.nodes[0].poll(world.now);
    let _ = world.nodes[0].poll_disk(world.now, &mut [0; BLOCK_BYTES]);
}

#[test]
fn resign_is_idempotent() {
    let mut world = World::alone(1, |_| {});
    world.nodes[0].resign(world.now);
    assert_eq!((world.nodes[0].clients_mounted(), world.leads(0)), (0, None));
    world.until(0, SECOND.times(3), connected);
    assert_eq!(world.nodes[0].clients_mounted(), 1);
    let led = world.begins_to_lead();
    world.nodes[0].resign(world.now);
    assert_eq!(world.leads(0), None);
    world.nodes[0].resign(world.now);
    let stopped = |event: &Event| {
        *event
            == Event::StoppedServing {
                ballot: led,
                clean: true,
            }
    };
    world.until(0, SECOND.times(3), stopped);
    world.until(0, SECOND.times(20), serving);
    let stops = world.count(0, stopped);
    assert_eq!(stops, 1);
    assert!(world.begins_to_lead() > led);
}

#[test]
fn plain_client_ignores_voter_and_server_inputs() {
    let mut world = World::alone(1, |config| config.voter = None);
    world.pass(SECOND);
    let victim = Ballot {
        term: Term(3),
        rid: Rid::new(9).unwrap(),
    };
    world.nodes[0].handle_fence(world.now, victim, FenceOutcome::Done);
    world.nodes[0].handle_connected(world.now, ConnId(3));
    world.nodes[0].resign(world.now);
    world.pass(SECOND);
    world.nodes[0].unmount(world.now);
    world.until(0, SECOND, |event| matches!(event, Event::Unmounted(_)));
}

#[test]
fn node_frozen_at_startup_does_not_serve_on_expired_lease() {
    let mut world = World::alone(1, leased);
    let published = |world: &World| {
        world
            .disk
            .supers()
            .iter()
            .all(|copy| copy.unwrap().server_addr.is_some())
    };
    while !published(&world) {
        world.turn(0);
        assert!(!world.saw(0, serving), "both copies must have its address first");
        world.now = world.next_due();
        world.complete_due(0);
    }
    // The write has completed. The process freezes until its lease is over.
    world.now += SECOND.times(2);
    world.round();
    assert!(!world.saw(0, serving), "somebody else may serve by now");
    world.until(0, SECOND, serving);
    world.begins_to_lead();
}
