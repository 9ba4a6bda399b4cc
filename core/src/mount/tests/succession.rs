//! How a mount fences its predecessor, and takes over its clients.

extern crate std;

use std::vec::Vec;

use super::world::{World, connected, leased, led, serving, stopped};
use crate::bounds::{EVICTED_SILENT_TIME, VOTERS_MAX};
use crate::format::ClientRecord;
use crate::format::ids::{BootId, Fingerprint, HostId, Rid};
use crate::platform::config::Config;
use crate::platform::event::{Event, Silenced};
use crate::platform::fence::FenceOutcome;
use crate::platform::time::Duration;
use crate::testing::sessions::ADD;
use crate::testing::{Port, SECOND, Trouble, addr, rid};

fn evicted(event: &Event) -> bool {
    matches!(event, Event::ClientEvicted(_))
}

#[test]
fn leader_that_died_is_fenced_and_the_next_one_serves() {
    let mut world = World::with_voters(1, 2);
    let dead = world.leader();
    let next = world.followers()[0];
    let led = world.leads(dead).unwrap();
    world.kill(dead);
    // The successor does not serve until its platform has answered.
    world.until(next, SECOND.times(9), |event| {
        matches!(event, Event::Fencing { attempt: 1, .. })
    });
    world.pass(SECOND.times(5));
    assert_eq!(world.count(next, serving), 0);
    assert_eq!(world.hosts[next].fencing, [led]);
    world.nodes[next].handle_fence(world.now, led, FenceOutcome::Done);
    world.until(next, SECOND, serving);
    assert_eq!(
        world.count(next, |event| matches!(
            event,
            Event::Silenced {
                how: Silenced::Fenced,
                ..
            }
        )),
        1
    );
}

#[test]
fn fenced_leader_is_evicted_immediately() {
    let mut world = World::with_voters(1, 2);
    let dead = world.leader();
    let next = world.followers()[0];
    world.fence = Some(FenceOutcome::Done);
    world.kill(dead);
    world.until(next, SECOND.times(9), serving);
    world.pass(Duration::from_millis(20));
    assert_eq!(
        world.count(next, |event| *event == Event::ClientEvicted(rid(dead))),
        1
    );
    assert_eq!(world.nodes[next].clients_mounted(), 1);
}

#[test]
fn unreachable_leader_yields_to_new_voter() {
    let mut world = World::with_voters(1, 1);
    world.hosts[0].port = Port::Refuses;
    // At first, the leader assumes that others do not know its address yet.
    world.pass(SECOND.times(10));
    let other = world.voter(|_| {});
    world.until(other, SECOND.times(30), serving);
    assert_eq!(world.count(0, stopped), 1);
    world.until(0, SECOND.times(5), connected);
}

/// Evicted voters hold all slots but one, and the leader holds the last. A second voter has joined and found
/// no free slot.
fn with_full_voter_slots(change: impl Fn(&mut Config)) -> World {
    let mut world = World::new(1);
    let evicted = |at: usize| ClientRecord {
        rid: Rid::new(100 + at as u64).unwrap(),
        barrier: 0,
        voter: true,
        evicted: true,
        host: HostId(100 + at as u64),
        boot: BootId([1; 16]),
        addr: Some(addr(100 + at)),
        fingerprint: Fingerprint::default(),
    };
    let records: Vec<_> = (0..VOTERS_MAX - 1).map(evicted).collect();
    world.disk.put_table(0, 2, &records);
    for _ in 0..2 {
        world.voter(&change);
        world.pass(SECOND.times(3));
    }
    assert_eq!(world.leader(), 0);
    assert_eq!(world.count(1, |event| *event == Event::PlainClient), 1);
    world
}

#[test]
fn new_voter_gets_slot_of_evicted_voter_after_timeout() {
    for change in [(|_| {}) as fn(&mut Config), leased] {
        let mut world = with_full_voter_slots(change);
        let began = world.now;
        let given = world.until(1, EVICTED_SILENT_TIME.times(2), |event| {
            *event == Event::VoterAfterAll
        });
        assert!(given.since(began) + SECOND.times(9) > EVICTED_SILENT_TIME);
        assert!(world.hosts.iter().all(|host| !host.asked_to_fence()));
    }
}

#[test]
fn server_with_expired_lease_executes_no_requests() {
    let mut world = World::new(1);
    world.voter(|config| config.voter.as_mut().unwrap().lease = Some(SECOND));
    let plain = world.add(|config| config.silence_max = SECOND.times(60));
    world.until(plain, SECOND.times(9), connected);
    world.hosts[0].fault = Trouble::Hangs.always();
    let (_, until) = led(world.nodes[0].leadership(world.now)).expect("it leads");
    world.pass(until.since(world.now));
    let id = world.nodes[plain].submit(ADD, &[1]).unwrap();
    world.pass(Duration::from_millis(100));
    assert_eq!(world.nodes[0].service().executed, 0);
    assert_eq!(world.nodes[plain].answer(id), []);
}

#[test]
fn dead_client_is_evicted_only_after_timeout() {
    let mut world = World::with_voters(1, 1);
    let plain = world.add(|_| {});
    world.until(plain, SECOND, connected);
    world.kill(plain);
    let began = world.now;
    let gone = world.until(0, SECOND.times(20), evicted);
    assert!(gone.since(began) >= SECOND.times(10));
    assert_eq!(world.nodes[0].clients_mounted(), 1);
}

#[test]
fn successor_waits_for_longest_write_timeout() {
    for (others, seconds) in [(20, 20), (1, 4)] {
        let mut world = World::with_voters(1, 2);
        let dead = world.leader();
        let next = world.followers()[0];
        world.nodes[next].set_others_write_time(SECOND.times(others));
        world.fence = Some(FenceOutcome::Done);
        world.kill(dead);
        let fenced = world.until(next, SECOND.times(9), |event| {
            matches!(event, Event::Silenced { .. })
        });
        assert!(world.run_until(SECOND.times(30), |world| world.leads(next).is_some()));
        assert_eq!(world.now.since(fenced).0 / SECOND.0, seconds);
    }
}
