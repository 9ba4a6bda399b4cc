//! What goes over the network, to this mount's own server or to another one.

extern crate std;

use super::world::{CLIENTS, World, connected, disconnected};
use crate::bounds::{MESSAGE_BYTES_MAX, UNAUTHENTICATED_GRACE};
use crate::format::wire::{RequestId, Status};
use crate::platform::event::Event;
use crate::platform::time::Duration;
use crate::testing::sessions::ADD;
use crate::testing::{SECOND, addr, rid};
use std::vec::Vec;

fn ask(world: &mut World, at: usize, number: u8) -> RequestId {
    world.nodes[at].submit(ADD, &[number]).expect("there is room")
}

#[test]
fn the_service_of_the_leader_answers_its_own_mount_and_others() {
    let mut world = World::with_voters(1, 1);
    let plain = world.add(|_| {});
    assert_eq!(world.nodes[plain].connected_to(), None);
    world.until(plain, SECOND, connected);
    let view = world.nodes[plain].super_view().expect("it read it");
    assert_eq!(view.state, world.disk.super_block());
    let led = world.leads(0).expect("it serves");
    let mut sum = 0;
    for (at, way) in [(plain, Some(addr(0))), (0, None), (plain, Some(addr(0)))] {
        assert_eq!(world.nodes[at].rid(), rid(at));
        assert_eq!(world.nodes[at].connected_to(), Some((led, way)));
        let id = ask(&mut world, at, 7);
        sum += 7;
        let began = world.now;
        let answered = Event::Answered {
            id,
            status: Status::Ok,
            length: 1,
        };
        let came = world.until(at, SECOND, |event| *event == answered);
        assert!(
            came.since(began) < Duration::from_millis(5),
            "nothing waits for a deadline"
        );
        assert_eq!(world.nodes[at].answer(id), [sum]);
    }
    assert_eq!(world.nodes[0].service().executed, 3);
    assert_eq!(world.nodes[0].clients_mounted(), 2);
    assert_eq!(world.nodes[plain].clients_mounted(), 0);
}

/// Other clients can keep the server sending all the time. If the server went first, its own client
/// would be silent, and be evicted.
#[test]
fn the_leaders_own_client_speaks_before_its_server() {
    let mut world = World::with_voters(1, 1);
    ask(&mut world, 0, 1);
    let now = world.now;
    let mount = &mut world.nodes[0];
    let stranger = mount.handle_accept(now).expect("there is room");
    let mut buffer = [0; MESSAGE_BYTES_MAX];
    let said = mount.poll_transmit(now, &mut buffer);
    assert_eq!(said.map(|(conn, _)| conn), Some(stranger));
    assert_eq!(
        mount.client.poll_transmit(now, mount.supers.view(), &mut buffer),
        None
    );
}

#[test]
fn what_was_asked_before_it_leaves_is_answered_and_the_farewell_follows_at_once() {
    let mut world = World::with_voters(1, 1);
    let plain = world.add(|_| {});
    world.until(plain, SECOND, connected);
    for at in [plain, 0] {
        ask(&mut world, at, 1);
        world.nodes[at].unmount(world.now);
        assert_eq!(world.nodes[at].submit(ADD, &[1]), None);
        let began = world.now;
        let told = world.until(at, SECOND, |event| matches!(event, Event::Answered { .. }));
        let next = world.nodes[at].next_deadline();
        assert!(next.is_some_and(|next| next <= told), "now it may say farewell");
        let ended = world.until(at, SECOND, |event| matches!(event, Event::Unmounted(_)));
        assert!(ended.since(began) < Duration::from_millis(50));
        assert_eq!(
            world.count(at, |event| matches!(event, Event::Answered { .. })),
            1
        );
    }
}

#[test]
fn a_crowd_waits_at_the_door_until_those_before_it_had_their_time_or_went() {
    let mut world = World::with_voters(1, 1);
    let now = world.now;
    let mount = &mut world.nodes[0];
    let mut names = Vec::new();
    while mount.may_accept(now) {
        names.push(mount.handle_accept(now).expect("it says that there is room"));
        assert!(names.len() <= CLIENTS);
    }
    assert_eq!(names.len(), 16);
    let later = now + UNAUTHENTICATED_GRACE;
    assert!(mount.may_accept(later), "the oldest had its time");
    assert!(!mount.may_accept(now));
    mount.handle_closed(now, names[3]);
    assert!(mount.may_accept(now), "one has gone");
}

#[test]
fn a_mount_that_does_not_serve_takes_no_connections_and_stops_none_at_the_door() {
    let mut world = World::new(2);
    world.voter(|_| {});
    world.pass(SECOND);
    let now = world.now;
    let mount = &mut world.nodes[0];
    assert!(mount.may_accept(now), "it is refused at once");
    assert_eq!(mount.handle_accept(now), None);
}

#[test]
fn a_connection_that_breaks_is_missed_by_both_ends_and_made_again_at_once() {
    let mut world = World::with_voters(1, 1);
    let plain = world.add(|_| {});
    world.until(plain, SECOND, connected);
    world.pass(SECOND);
    world.cut(plain);
    let began = world.now;
    world.until(plain, SECOND, disconnected);
    let again = world.until(plain, SECOND, connected);
    assert!(again.since(began) < Duration::from_millis(50));
    assert_eq!(world.count(0, disconnected), 0, "its own was not touched");
    world.pass(SECOND.times(15));
    assert_eq!(
        world.count(0, |event| matches!(event, Event::ClientEvicted(_))),
        0
    );
}

#[test]
fn nobody_talks_while_nothing_happens_but_to_keep_in_touch() {
    let mut world = World::with_voters(2, 3);
    world.pass(SECOND.times(5));
    let before: usize = world.hosts.iter().map(|host| host.messages).sum();
    world.pass(SECOND.times(10));
    let after: usize = world.hosts.iter().map(|host| host.messages).sum();
    // Each of two clients sends three pings a second, and gets their answers.
    assert!(after - before <= 120, "{} messages", after - before);
}

/// A failed send is an input, and the mount acts on inputs only when it is polled.
#[test]
fn a_send_that_fails_makes_the_next_turn_due_at_once() {
    let mut world = World::with_voters(1, 1);
    world.hosts[0].sends_fail = true;
    let (now, mount) = (world.now, &mut world.nodes[0]);
    assert!(mount.next_deadline() > Some(now));
    mount.handle_accept(now).expect("there is room");
    mount.turn(&mut world.hosts[0]);
    assert!(mount.next_deadline().is_some_and(|due| due <= now));
}
