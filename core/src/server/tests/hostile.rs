//! Hostile input harms only the connection that it came on.

extern crate std;

use std::vec::Vec;

use crate::bounds::{
    AUTHENTICATED_TIMEOUT, GREETING_TIMEOUT, MESSAGE_BYTES_MAX, UNAUTHENTICATED_GRACE, UNAUTHENTICATED_MAX,
};
use crate::format::VERSION;
use crate::format::hello::{CHALLENGE_BYTES, HELLO_BYTES, Offer, REPLY_BYTES, hello_head};
use crate::format::ids::{BootId, HostId, Rid, VolumeId};
use crate::format::wire::{Command, Greeting, Message, PONG_BYTES, RequestId, Status, Welcome, frame_length};
use crate::platform::event::Event;
use crate::platform::time::{Duration, Instant};
use crate::session::handshake::{Entropy, Initiator, Secret};
use crate::testing::insider::{Insider, identity};
use crate::testing::sessions::{ADD, CLIENTS, STRANGERS, World};
use crate::testing::{VOLUME, addr, rid};

pub(super) fn frame(command: Command, id: u64, body: &[u8]) -> Vec<u8> {
    let message = Message {
        command,
        answer: false,
        status: Status::Ok,
        id: RequestId(id),
        released: RequestId(1),
        body,
    };
    let mut bytes = std::vec![0; MESSAGE_BYTES_MAX];
    let length = message.encode(&mut bytes).unwrap();
    bytes.truncate(length);
    bytes
}

pub(super) fn greeting(rid: u64, change: impl FnOnce(&mut Greeting)) -> Vec<u8> {
    let mut greeting = Greeting {
        volume: VOLUME,
        format: VERSION,
        rid: Rid::new(rid).unwrap(),
        voter: false,
        farewell: false,
        server: None,
        host: HostId(0),
        boot: BootId([0; 16]),
        addr: None,
    };
    change(&mut greeting);
    let mut body = [0; Greeting::BYTES];
    greeting.encode(&mut body);
    frame(Command::GREETING, 0, &body)
}

pub(super) fn status(bytes: &[u8]) -> Option<Status> {
    let length = frame_length(bytes).unwrap()?;
    Some(Message::decode(&bytes[..length]).unwrap().status)
}

/// A world with a server at 0 and a plain client at 1 that must not notice anything.
pub(super) fn world() -> World {
    let mut world = World::with_voters(1, 1);
    world.plain();
    world.settle();
    world
}

pub(super) fn assert_still_serving(world: &mut World) {
    let before = world.server(0).service().executed;
    world.submit(1, ADD, &[0]);
    world.settle();
    assert_eq!(world.server(0).service().executed, before + 1);
    let disconnected = |event: &Event| matches!(event, Event::Disconnected { .. } | Event::ClientEvicted(_));
    assert!(!world.hosts[1].events.iter().any(disconnected));
    assert!(!world.hosts[0].events.iter().any(disconnected));
}

#[test]
fn port_scan_does_not_disturb_clients() {
    let mut world = world();
    let scanned: Vec<_> = (0..3 * STRANGERS).map(|_| world.raw(0).unwrap()).collect();
    world.settle();
    let open = |world: &World| {
        scanned
            .iter()
            .filter(|&&raw| !world.wires[raw].is_closed())
            .count()
    };
    assert_eq!(open(&world), STRANGERS, "the oldest made room");
    assert_still_serving(&mut world);
    let late = world.plain();
    world.settle();
    assert!(world.is_connected(late), "a client gets through");
    world.pass(Duration::from_millis(1_999));
    assert!(open(&world) > 0);
    world.pass(Duration::from_millis(1));
    assert_eq!(open(&world), 0);
    assert_still_serving(&mut world);
}

#[test]
fn unauthenticated_connection_times_out_on_schedule() {
    let mut world = world();
    world.pass(Duration::from_millis(100));
    let came = world.now;
    let raw = world.raw(0).unwrap();
    while !world.wires[raw].is_closed() {
        let next = world.server(0).next_deadline().unwrap();
        let time = next.since(world.now);
        assert!(time > Duration::ZERO);
        world.pass(time);
    }
    assert_eq!(world.now, came + GREETING_TIMEOUT);
}

#[test]
fn accept_readiness_reflects_unauthenticated_capacity() {
    let mut world = world();
    for _ in 0..STRANGERS {
        let now = world.now;
        assert!(world.server(0).may_accept(now));
        world.raw(0).unwrap();
    }
    let full = world.now;
    assert!(!world.server(0).may_accept(full));
    // The grace time grows with the number of unauthenticated connections.
    let grace = UNAUTHENTICATED_GRACE
        .times(STRANGERS as u64)
        .divided(UNAUTHENTICATED_MAX as u16);
    let before = Instant(full.0 + grace.0 - 1);
    let then = full + grace;
    assert!(!world.server(0).may_accept(before));
    assert!(world.server(0).may_accept(then), "the oldest had its time");
    world.server(0).stop(full, false);
    assert!(world.server(0).may_accept(full), "whoever comes now is sent away");
}

/// A valid hello in answer to the challenge on this connection.
pub(super) fn hello(world: &mut World, raw: usize) -> Vec<u8> {
    let state = world.disk.super_block();
    let secret = Secret::from(&state);
    let mut challenge = world.heard(raw);
    let mut line = Initiator::new(Offer::OURS);
    assert!(line.take(&secret, &identity(9), &mut challenge).is_ok());
    let mut bytes = std::vec![0; HELLO_BYTES];
    let length = line.hello(&secret, &identity(9), &mut Entropy::new([9; 32]), &mut bytes);
    assert_eq!(length, Some(HELLO_BYTES));
    bytes
}

#[test]
fn unauthenticated_peer_receives_only_random_challenge() {
    let mut world = world();
    let raws = [world.raw(0).unwrap(), world.raw(0).unwrap()];
    world.settle();
    let heard = raws.map(|raw| world.heard(raw));
    assert_eq!(heard.each_ref().map(Vec::len), [CHALLENGE_BYTES; 2]);
    assert_ne!(heard[0], heard[1]);
    world.pass(Duration::from_secs(2));
    for raw in raws {
        assert!(world.heard(raw).is_empty());
        assert!(world.wires[raw].is_closed());
    }
}

#[test]
fn trickled_bytes_do_not_extend_handshake_timeout() {
    let mut world = world();
    let raw = world.raw(0).unwrap();
    world.settle();
    let bytes = hello(&mut world, raw);
    for byte in &bytes[..20] {
        assert!(!world.wires[raw].is_closed());
        world.say_raw(raw, &[*byte]);
        world.pass(Duration::from_millis(101));
    }
    assert!(world.wires[raw].is_closed());
}

#[test]
fn authenticated_peer_without_join_request_times_out() {
    let mut world = world();
    let insiders: Vec<_> = (0..3).map(|_| world.insider(0)).collect();
    world.pass(AUTHENTICATED_TIMEOUT - Duration::from_millis(1));
    assert!(insiders.iter().all(|&raw| !world.wires[raw].is_closed()));
    world.pass(Duration::from_secs(1));
    assert!(insiders.iter().all(|&raw| world.wires[raw].is_closed()));
    assert_still_serving(&mut world);
}

#[test]
fn idle_authenticated_peers_do_not_lock_out_clients() {
    let mut world = world();
    let besiege = |world: &mut World| {
        for _ in 0..CLIENTS + STRANGERS {
            if let Some(raw) = world.raw(0) {
                world.wires[raw].insider = Some(Insider::new(Offer::OURS));
                world.settle();
            }
        }
    };
    besiege(&mut world);
    world.cut(1);
    besiege(&mut world);
    world.pass(AUTHENTICATED_TIMEOUT - Duration::from_secs(1));
    assert!(world.is_connected(1));
    assert!(!world.told(0, &Event::ClientEvicted(rid(1))));
}

#[test]
fn unauthenticated_garbage_closes_only_its_connection() {
    let table = [
        ("noise", std::vec![0xa5; 2_000]),
        ("another protocol", b"GET / HTTP/1.1\r\n\r\n".to_vec()),
        ("another handshake", [b"oS".as_slice(), &[2, 0]].concat()),
        (
            "a hello without the key",
            [&hello_head(1), [0x77; HELLO_BYTES - 4].as_slice()].concat(),
        ),
        ("a greeting in clear text", greeting(99, |_| {})),
        ("a ping in clear text", frame(Command::PING, 0, &[])),
    ];
    for (what, bytes) in table {
        let mut world = world();
        let raw = world.raw(0).unwrap();
        world.settle();
        assert_eq!(world.heard(raw).len(), CHALLENGE_BYTES);
        world.say(raw, &bytes);
        world.settle();
        assert!(world.wires[raw].is_closed(), "{what}");
        assert!(world.heard(raw).is_empty(), "{what}: no word about why");
        assert_eq!(world.recorded(), [1, 2], "{what}");
        assert_still_serving(&mut world);
    }
}

#[test]
fn authenticated_garbage_closes_only_its_connection() {
    let zero_rid = {
        let mut body = [0; Greeting::BYTES];
        body[..16].fill(7);
        frame(Command::GREETING, 0, &body)
    };
    let table = [
        ("a short greeting", frame(Command::GREETING, 0, &[0; 8])),
        ("a greeting from nobody", zero_rid),
        ("a ping before the greeting", frame(Command::PING, 0, &[])),
        ("a farewell before the greeting", frame(Command::FAREWELL, 1, &[])),
        ("a request before the greeting", frame(ADD, 1, &[1])),
    ];
    for (what, bytes) in table {
        let mut world = world();
        let raw = world.insider(0);
        world.say(raw, &bytes);
        world.settle();
        assert!(world.wires[raw].is_closed(), "{what}");
        assert_eq!(world.recorded(), [1, 2], "{what}");
        assert_still_serving(&mut world);
    }
    let lengths: [&[u8]; 4] = [&[0xff, 0xff], &[0, 0], &[23, 0], &[1, 4]];
    for length in lengths {
        let mut world = world();
        let raw = world.insider(0);
        world.say_raw(raw, length);
        world.settle();
        assert!(world.wires[raw].is_closed(), "length {length:?}");
        assert_still_serving(&mut world);
    }
}

#[test]
fn protocol_violation_closes_connection_but_keeps_membership() {
    let answer = {
        let message = Message {
            command: ADD,
            answer: true,
            status: Status::Ok,
            id: RequestId(1),
            released: RequestId(1),
            body: &[],
        };
        let mut bytes = std::vec![0; 100];
        let length = message.encode(&mut bytes).unwrap();
        bytes.truncate(length);
        bytes
    };
    let table = [
        ("a request without a number", frame(ADD, 0, &[1])),
        ("a request beyond the window", frame(ADD, 5, &[1])),
        (
            "a farewell beyond the window",
            frame(Command::FAREWELL, u64::MAX, &[]),
        ),
        ("an answer to nothing", answer),
        ("a greeting from another client", greeting(98, |_| {})),
        ("a greeting that is none", frame(Command::GREETING, 0, &[1])),
    ];
    for (what, bytes) in table {
        let mut world = world();
        let raw = world.insider(0);
        world.say(raw, &greeting(99, |_| {}));
        world.settle();
        assert_eq!(status(&world.heard(raw)), Some(Status::Ok), "{what}");
        world.say(raw, &bytes);
        world.settle();
        assert!(world.wires[raw].is_closed(), "{what}");
        assert!(world.recorded().contains(&99), "{what}: it is still mounted");
        assert_eq!(world.server(0).service().executed, 0, "{what}");
        assert_still_serving(&mut world);
    }
}

#[test]
fn requests_before_the_welcome_close_the_connection() {
    let mut world = world();
    world.disk.hung = true;
    let raw = world.insider(0);
    world.say(raw, &greeting(99, |_| {}));
    world.say(raw, &frame(ADD, 1, &[1]));
    world.settle();
    assert!(world.wires[raw].is_closed());
}

#[test]
fn rejected_join_request_returns_reason() {
    type Change = fn(&mut Greeting);
    let table: [(Change, Status); 4] = [
        (
            |greeting| greeting.volume = VolumeId([8; 16]),
            Status::WrongVolume,
        ),
        (|greeting| greeting.format = VERSION + 1, Status::WrongVersion),
        (|greeting| greeting.voter = true, Status::Malformed),
        (
            |greeting| {
                greeting.server = Some(crate::format::ids::Ballot {
                    term: crate::format::ids::Term(1),
                    rid: greeting.rid,
                });
            },
            Status::Evicted,
        ),
    ];
    for (change, expected) in table {
        let mut world = world();
        let raw = world.insider(0);
        world.say(raw, &greeting(99, change));
        world.settle();
        assert_eq!(status(&world.heard(raw)), Some(expected));
        assert_eq!(world.recorded(), [1, 2]);
        world.pass(Duration::from_secs(3));
        assert!(world.wires[raw].is_closed(), "and it does not stay");
    }
}

#[test]
fn repeated_join_request_on_one_connection_is_answered_again() {
    let mut world = world();
    let raw = world.insider(0);
    for _ in 0..2 {
        world.say(raw, &greeting(99, |_| {}));
        world.settle();
        assert_eq!(status(&world.heard(raw)), Some(Status::Ok));
    }
    assert_eq!(world.recorded(), [1, 2, 99]);
}

#[test]
fn ping_flood_responses_are_coalesced() {
    let mut world = world();
    let raw = world.insider(0);
    world.say(raw, &greeting(99, |greeting| greeting.addr = Some(addr(9))));
    world.settle();
    let _ = world.heard(raw);
    let ping = frame(Command::PING, 0, &[]);
    for _ in 0..1_000 {
        world.say(raw, &ping);
    }
    world.settle();
    assert_eq!(world.heard(raw).len(), ping.len() + PONG_BYTES);
    assert_still_serving(&mut world);
}

#[test]
fn stream_may_be_split_at_any_byte() {
    let mut world = world();
    let raw = world.insider(0);
    let mut frames = greeting(99, |_| {});
    frames.extend(frame(Command::PING, 0, &[]));
    frames.extend(frame(Command::PING, 0, &[]));
    for byte in world.encrypted(raw, &frames) {
        world.say_raw(raw, &[byte]);
        world.settle();
    }
    assert!(!world.wires[raw].is_closed());
    let heard = world.heard(raw);
    assert_eq!(status(&heard), Some(Status::Ok));
    let welcome = frame_length(&heard).unwrap().unwrap();
    let pong = frame(Command::PING, 0, &[]).len() + PONG_BYTES;
    assert_eq!(heard.len() - welcome, 2 * pong);
}

#[test]
fn hello_may_be_split_at_any_byte() {
    let mut world = world();
    let raw = world.raw(0).unwrap();
    world.settle();
    for byte in hello(&mut world, raw) {
        assert!(world.heard(raw).is_empty());
        world.say_raw(raw, &[byte]);
        world.settle();
    }
    assert_eq!(world.heard(raw).len(), REPLY_BYTES);
}

#[test]
fn unresponsive_client_is_disconnected_then_evicted() {
    let mut world = world();
    let raw = world.insider(0);
    world.say(raw, &greeting(99, |_| {}));
    world.settle();
    world.pass(Duration::from_secs(6));
    assert!(world.wires[raw].is_closed());
    assert!(world.recorded().contains(&99));
    world.pass(Duration::from_secs(12));
    assert_eq!(world.recorded(), [1, 2]);
}

#[test]
fn unknown_unmounting_clients_are_disconnected() {
    let mut world = world();
    let raws: Vec<_> = (0..2 * STRANGERS as u64)
        .map(|index| {
            let raw = world.insider(0);
            world.say(raw, &greeting(100 + index, |greeting| greeting.farewell = true));
            world.settle();
            let heard = world.heard(raw);
            let welcome = Message::decode(&heard).unwrap();
            assert_eq!(welcome.status, Status::Ok);
            let welcome = Welcome::decode(welcome.body).unwrap();
            assert!(!welcome.known && !welcome.voter, "it is nobody here");
            raw
        })
        .collect();
    assert_eq!(world.recorded(), [1, 2], "and they leave no record");
    let last = raws[raws.len() - 1];
    world.say(last, &frame(Command::FAREWELL, 7, &[]));
    world.settle();
    assert_eq!(status(&world.heard(last)), Some(Status::Ok));
    world.pass(Duration::from_secs(3));
    assert!(raws.iter().all(|&raw| world.wires[raw].is_closed()));
}

#[test]
fn client_from_another_server_gets_fresh_session() {
    let mut world = world();
    let elsewhere = |greeting: &mut Greeting| {
        greeting.server = Some(crate::format::ids::Ballot {
            term: crate::format::ids::Term(77),
            rid: greeting.rid,
        });
    };
    let returns: [fn(&mut Greeting); 2] = [|_| {}, elsewhere];
    for (change, executed) in returns.into_iter().zip([1, 2]) {
        let raw = world.insider(0);
        world.say(raw, &greeting(99, change));
        world.settle();
        world.say(raw, &frame(ADD, 1, &[1]));
        world.settle();
        assert_eq!(world.server(0).service().executed, executed);
    }
}
