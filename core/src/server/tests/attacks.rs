//! Attackers that have recorded all traffic, but do not know the key.

extern crate std;

use std::vec::Vec;

use super::hostile::{assert_still_serving, frame, greeting, world};
use crate::bounds::{EVENTS_MAX, MESSAGE_BYTES_MAX};
use crate::format::hello::{CHALLENGE_BYTES, Offer};
use crate::format::wire::Command;
use crate::platform::event::{Event, Fault};
use crate::platform::time::Duration;
use crate::server::members::timeouts::EVENTS_RESERVED;
use crate::testing::sessions::{ADD, World};

/// Records the encrypted messages of a client in a short session.
fn record(world: &mut World) -> (usize, Vec<Vec<u8>>) {
    let raw = world.newcomer(0, Offer::OURS);
    let from = world.insider_on(raw).said.len();
    world.settle();
    let mut messages = world.insider_on(raw).said[from..].to_vec();
    for plain in [
        greeting(99, |_| {}),
        frame(ADD, 1, &[1]),
        frame(Command::PING, 0, &[]),
        frame(ADD, 2, &[1]),
    ] {
        let encrypted = world.encrypted(raw, &plain);
        world.say_raw(raw, &encrypted);
        world.settle();
        messages.push(encrypted);
    }
    assert_eq!(messages.len(), 5, "the hello, the greeting and what followed");
    assert_eq!(world.server(0).service().executed, 2);
    (raw, messages)
}

fn assert_closed_silently(world: &mut World, raw: usize, what: &str) {
    world.settle();
    assert!(world.wires[raw].is_closed(), "{what}");
    assert!(
        world.heard(raw).len() <= CHALLENGE_BYTES,
        "{what}: not even a reply"
    );
    let executed = world.server(0).service().executed;
    assert_eq!(executed, 2, "{what}: nothing was done again");
    assert_still_serving(world);
    world.server(0).service().executed = 2;
}

#[test]
fn rejects_replay_on_another_connection() {
    let mut world = world();
    let (_, messages) = record(&mut world);
    for (at, message) in messages.iter().enumerate() {
        let raw = world.raw(0).unwrap();
        world.settle();
        world.say_raw(raw, message);
        assert_closed_silently(&mut world, raw, &std::format!("message {at} alone"));
    }
    let raw = world.raw(0).unwrap();
    world.settle();
    for message in &messages {
        world.say_raw(raw, message);
    }
    assert_closed_silently(&mut world, raw, "the whole session");
}

#[test]
fn rejects_replay_to_another_server() {
    let mut world = world();
    let (_, messages) = record(&mut world);
    world.kill_server(0);
    world.serve(0, 2);
    world.pass(Duration::from_secs(1));
    for (at, message) in messages.iter().enumerate() {
        let raw = world.raw(0).unwrap();
        world.settle();
        world.say_raw(raw, message);
        world.settle();
        assert!(world.wires[raw].is_closed(), "message {at}");
        assert_eq!(world.heard(raw).len(), CHALLENGE_BYTES, "message {at}");
    }
    assert_eq!(world.server(0).service().executed, 0);
}

/// The next frames of a session in progress, encrypted and not sent.
fn pending(world: &mut World, raw: usize) -> [Vec<u8>; 2] {
    [3, 4].map(|id| world.encrypted(raw, &frame(ADD, id, &[1])))
}

#[test]
fn tampered_frames_close_only_their_session() {
    type Attack = fn(&[Vec<u8>], &[Vec<u8>; 2]) -> Vec<u8>;
    let table: [(&str, Attack); 6] = [
        ("the last frame again", |past, _| past[4].clone()),
        ("the greeting again", |past, _| past[1].clone()),
        ("one left out", |_, [_, second]| second.clone()),
        ("two in the wrong order", |_, [first, second]| {
            [second.clone(), first.clone()].concat()
        }),
        ("one twice", |_, [first, _]| {
            [first.clone(), first.clone()].concat()
        }),
        ("one that lost its end", |_, [first, second]| {
            [&first[..first.len() - 1], second].concat()
        }),
    ];
    for (what, attack) in table {
        let mut world = world();
        let (raw, past) = record(&mut world);
        let next = pending(&mut world, raw);
        world.say_raw(raw, &attack(&past, &next));
        world.settle();
        assert!(world.wires[raw].is_closed(), "{what}");
        assert_eq!(
            world.server(0).service().executed,
            2,
            "{what}: an answer would have no way"
        );
        assert!(world.recorded().contains(&99), "{what}: it is still mounted");
        assert_still_serving(&mut world);
    }
}

#[test]
fn any_bit_flip_closes_session() {
    let length = frame(ADD, 3, &[1]).len() + 16;
    for at in 2..length {
        let mut world = world();
        let (raw, _) = record(&mut world);
        let [mut next, _] = pending(&mut world, raw);
        assert_eq!(next.len(), length);
        next[at] ^= 1 << (at % 8);
        world.say_raw(raw, &next);
        world.settle();
        assert!(world.wires[raw].is_closed(), "byte {at}");
        assert_eq!(world.server(0).service().executed, 2, "byte {at}");
    }
}

#[test]
fn version_mismatch_is_reported_to_both_sides() {
    let mut world = world();
    let newer = Offer {
        oldest: 7,
        newest: 9,
        ..Offer::OURS
    };
    let raw = world.newcomer(0, newer);
    world.settle();
    assert!(world.told(0, &Event::Fault(Fault::PeerSpeaks(newer))));
    assert_eq!(
        world
            .insider_on(raw)
            .told
            .map(|offer| (offer.newest, offer.features & Offer::NO_ADMIN)),
        Some((Offer::OURS.newest, Offer::NO_ADMIN)),
        "and it knows the server's"
    );
    let frame = greeting(99, |_| {});
    let encrypted = world.encrypted(raw, &frame);
    world.say_raw(raw, &encrypted);
    world.settle();
    assert!(world.wires[raw].is_closed(), "nothing else is heard from it");
    assert_eq!(world.recorded(), [1, 2]);
    assert_still_serving(&mut world);
}

#[test]
fn version_mismatch_flood_does_not_displace_other_events() {
    let mut world = world();
    let newer = Offer {
        oldest: 7,
        newest: 9,
        ..Offer::OURS
    };
    let told = world.hosts[0].events.len();
    for _ in 0..20 {
        world.newcomer(0, newer);
    }
    world.pass(Duration::from_secs(4));
    // All attempts came at the same instant.
    let faults = world.hosts[0].events[told..].len();
    assert_eq!(faults, EVENTS_MAX - EVENTS_RESERVED);
    assert_still_serving(&mut world);
}

#[test]
fn client_key_exhaustion_reconnects_without_losing_requests() {
    let mut world = world();
    world.nodes[1].client.wear_out();
    let asked = world.submit(1, ADD, &[1]);
    world.pass(Duration::from_secs(1));
    assert_eq!(world.nodes[1].client.answer(asked), [1]);
    assert_eq!(world.server(0).service().executed, 1);
    let disconnected = |event: &&Event| matches!(event, Event::Disconnected { .. });
    assert_eq!(world.hosts[1].events.iter().filter(disconnected).count(), 1);
}

#[test]
fn server_key_exhaustion_executes_request_exactly_once() {
    let mut world = world();
    let asked = world.submit(1, ADD, &[1]);
    // The keys are exhausted while the request is in flight. The server executes it, but cannot answer.
    let now = world.now;
    let client = &mut world.nodes[1].client;
    let mut request = [0; MESSAGE_BYTES_MAX];
    let (_, length) = client.poll_transmit(now, &mut request).unwrap();
    let (_, conn) = world.wires.last().unwrap().place();
    let used = world.server(0).handle_bytes(now, conn, &mut request[..length]);
    assert_eq!(used, length);
    world.server(0).wear_out(conn);
    world.pass(Duration::from_secs(1));
    assert_eq!(world.nodes[1].client.answer(asked), [1]);
    assert_eq!(world.server(0).service().executed, 1);
    let lost = Event::Disconnected {
        server: world.server(0).serving().unwrap(),
    };
    assert!(world.told(1, &lost));
    assert!(world.is_connected(1));
}
