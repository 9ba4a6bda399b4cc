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
fn service_answers_local_and_remote_clients() {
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
fn local_client_transmits_before_server() {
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
fn pending_requests_complete_before_unmount() {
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
fn accept_pauses_while_unauthenticated_slots_are_full() {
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
fn non_leader_refuses_connections_immediately() {
    let mut world = World::new(2);
    world.voter(|_| {});
    world.pass(SECOND);
    let now = world.now;
    let mount = &mut world.nodes[0];
    assert!(mount.may_accept(now), "it is refused at once");
    assert_eq!(mount.handle_accept(now), None);
}

#[test]
fn broken_connection_reconnects_without_eviction() {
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
fn idle_cluster_sends_only_pings() {
    let mut world = World::with_voters(2, 3);
    world.pass(SECOND.times(5));
    let before: usize = world.hosts.iter().map(|host| host.messages).sum();
    world.pass(SECOND.times(10));
    let after: usize = world.hosts.iter().map(|host| host.messages).sum();
    // Each of two clients sends three pings a second, and gets their responses.
    assert!(after - before <= 120, "{} messages", after - before);
}

/// A failed send is an input, and the mount acts on inputs only when it is polled.
#[test]
fn failed_send_schedules_immediate_poll() {
    let mut world = World::with_voters(1, 1);
    world.hosts[0].sends_fail = true;
    let now = world.now;
    let mount = &mut world.nodes[0];
    assert!(mount.next_deadline() > Some(now));
    mount.handle_accept(now).expect("there is room");
    mount.turn(&mut world.hosts[0]);
    assert!(mount.next_deadline().is_some_and(|due| due <= now));
}
