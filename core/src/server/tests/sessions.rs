//! Greetings and requests across connections and servers.

use crate::format::wire::{Command, RequestId, Status};
use crate::platform::event::Event;
use crate::platform::time::Duration;
use crate::testing::rid;
use crate::testing::sessions::{ADD, CLIENTS, LONG, World};

fn answered(id: RequestId, length: usize) -> Event {
    Event::Answered {
        id,
        status: Status::Ok,
        length,
    }
}

#[test]
fn client_is_admitted_only_after_record_is_durable() {
    let mut world = World::with_voters(1, 1);
    world.disk.hung = true;
    let plain = world.plain();
    world.pass(Duration::from_millis(500));
    assert!(!world.is_connected(plain));
    world.disk.hung = false;
    world.settle();
    assert!(world.is_connected(plain));
    assert_eq!(world.recorded(), [1, 2]);
}

#[test]
fn repeated_join_request_is_idempotent() {
    let mut world = World::with_voters(1, 1);
    world.disk.hung = true;
    let plain = world.informed();
    world.settle();
    world.mute(plain);
    world.disk.hung = false;
    world.settle();
    assert_eq!(world.recorded(), [1, 2], "admitted, but the answer is lost");
    assert!(!world.is_connected(plain));
    world.cut(plain);
    world.pass(Duration::from_secs(1));
    assert!(world.is_connected(plain));
    assert_eq!(world.recorded(), [1, 2], "with one record");
    assert!(
        world.nodes[plain]
            .client
            .welcome()
            .is_some_and(|welcome| welcome.known)
    );
}

#[test]
fn request_is_executed_once_by_one_server() {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    world.mute(plain);
    let id = world.submit(plain, ADD, &[5]);
    world.settle();
    assert_eq!(world.server(0).service().executed, 1);
    assert!(!world.told(plain, &answered(id, 1)));
    world.cut(plain);
    world.settle();
    assert!(world.told(plain, &answered(id, 1)));
    assert_eq!(world.nodes[plain].client.answer(id), [5]);
    assert_eq!(world.server(0).service().executed, 1);
}

#[test]
fn uncached_long_response_is_recomputed() {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    world.mute(plain);
    let id = world.submit(plain, LONG, &[48]);
    world.settle();
    world.cut(plain);
    world.settle();
    assert_eq!(world.server(0).service().executed, 2);
    assert!(world.told(plain, &answered(id, crate::bounds::REQUEST_KEPT_BYTES)));
}

#[test]
fn only_unanswered_requests_are_resent_to_next_server() {
    let mut world = World::with_voters(1, 2);
    let plain = world.plain();
    world.settle();
    let done = world.submit(plain, ADD, &[1]);
    world.settle();
    assert!(world.told(plain, &answered(done, 1)));
    world.kill_server(0);
    let open = [2, 3, 4].map(|value| world.submit(plain, ADD, &[value]));
    world.serve(1, 2);
    world.pass(Duration::from_secs(2));
    for id in open {
        assert!(world.told(plain, &answered(id, 1)));
    }
    assert_eq!(world.server(1).service().executed, 3);
    assert_eq!(world.nodes[plain].client.answer(open[2]), [9], "in their order");
}

#[test]
fn pending_request_is_answered_after_reconnect() {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    world.nodes[0].may_act = false;
    let id = world.submit(plain, ADD, &[7]);
    world.settle();
    world.cut(plain);
    world.settle();
    world.nodes[0].may_act = true;
    world.pass(Duration::from_secs(5));
    assert!(world.told(plain, &answered(id, 1)));
    assert_eq!(world.server(0).service().executed, 1);
}

#[test]
fn unknown_command_returns_error_status() {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    let id = world.submit(plain, Command(0x7fff), &[]);
    world.settle();
    let event = Event::Answered {
        id,
        status: Status::UnknownCommand,
        length: 0,
    };
    assert!(world.told(plain, &event));
}

#[test]
fn older_connection_of_a_client_is_closed() {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    // The client's end is gone, and the server has not noticed.
    let half_open = world.wires.len() - 1;
    world.wires[half_open].raw = true;
    world.hang_up(half_open, 0);
    world.settle();
    assert!(world.is_connected(plain));
    let orphan = world.wires.iter().find(|wire| wire.raw).unwrap();
    assert!(orphan.is_closed());
    world.pass(Duration::from_secs(30));
    assert!(
        world.is_connected(plain),
        "and that did not take the client with it"
    );
    assert!(!world.told(0, &Event::ClientEvicted(rid(plain))));
}

#[test]
fn full_table_rejects_client_until_slot_is_freed() {
    let mut world = World::with_voters(1, 1);
    world.crowd(CLIENTS - 1);
    assert_eq!(world.recorded().len(), CLIENTS);
    let late = world.plain();
    world.pass(Duration::from_secs(3));
    assert!(!world.is_connected(late));
    let try_again = world.nodes[late].client.next_deadline().unwrap();
    world.pass(try_again.since(world.now));
    assert!(!world.is_connected(late));
    let next = world.nodes[late].client.next_deadline().unwrap();
    assert!(
        next.since(world.now).times(4) >= crate::bounds::RECONNECT_WAIT_MAX.times(3),
        "it does not press"
    );
    let refused = Event::Fault(crate::platform::event::Fault::Refused(Status::Full));
    let told = world.hosts[late].events.iter().filter(|&event| event == &refused);
    assert_eq!(told.count(), 1, "once, however often it tries");
    world.unmount(5);
    world.pass(Duration::from_secs(3));
    assert!(world.is_connected(late));
}

/// Otherwise the leader would yield to a successor that reaches no more voters than it does.
#[test]
fn voters_rejected_by_full_table_count_as_reachable() {
    let mut world = World::with_voters(1, 1);
    world.crowd(CLIENTS - 1);
    let late = world.voter();
    world.pass(Duration::from_secs(3));
    let in_reach = |world: &mut World| {
        let now = world.now;
        world.server(0).voters_in_reach(now)
    };
    assert_eq!(in_reach(&mut world), u16::MAX);
    world.unmount(5);
    world.settle();
    assert!(!world.is_connected(late));
    assert_eq!(in_reach(&mut world), u16::MAX);
    world.pass(Duration::from_secs(5));
    assert!(world.is_connected(late));
    assert_eq!(in_reach(&mut world), 2);
}

#[test]
fn concurrent_admissions_are_batched() {
    let mut world = World::with_voters(1, 1);
    let writes = world.disk.writes;
    let flushes = world.disk.flushes;
    let durable = world.disk.durable_writes;
    world.disk.hung = true;
    for _ in 0..15 {
        world.informed();
    }
    world.settle();
    world.disk.hung = false;
    world.settle();
    assert!((1..16).all(|node| world.is_connected(node)));
    assert!(
        world.disk.flushes - flushes <= 4,
        "the first alone, the others together"
    );
    assert!(world.disk.writes - writes <= 4);
    assert_eq!(world.disk.durable_writes, durable, "the flush makes them so");
}
