//! A client that waits for a server, or for its welcome.

extern crate std;

use std::vec::Vec;

use super::ballot;
use crate::bounds::{
    LOST_TIME, LOST_WAIT_MAX, RECONNECT_WAIT_MAX, RECONNECT_WAIT_MIN, WELCOME_CHECKS_MAX, WELCOME_TIMEOUT,
};
use crate::client::Link;
use crate::format::SUPER_COPIES;
use crate::format::ids::{Ballot, Term};
use crate::platform::disk::DiskError;
use crate::platform::event::{Event, Fault};
use crate::platform::net::{ConnId, NetRequest};
use crate::platform::time::{Duration, Instant};
use crate::testing::sessions::World;
use crate::testing::{Io, Trouble, addr, rid};

/// Voters, and a client that has greeted the server. The server may not act, but the disk works.
fn waiting(voters: usize) -> (World, usize) {
    let mut world = World::with_voters(1, voters);
    world.disk.hung = true;
    let plain = world.informed();
    world.settle();
    world.nodes[0].may_act = false;
    world.disk.hung = false;
    world.pass(Duration::from_secs(1));
    (world, plain)
}

#[test]
fn queued_client_keeps_connection_while_checking_for_successor() {
    let mut world = World::with_voters(1, 1);
    // As if thousands had come before, whose records are being written.
    world.disk.hung = true;
    let plain = world.informed();
    world.settle();
    let wires = world.wires.len();
    let conn = world.wires[wires - 1].place();
    world.pass(Duration::from_secs(7));
    assert!(!world.is_connected(plain));
    let Link::Seeking { failures, .. } = world.nodes[plain].client.link() else {
        panic!("nobody answered")
    };
    assert!(failures >= 2, "a voter would ask for an election by now");
    assert_eq!(world.wires[wires - 1].place(), conn, "it did not come anew");
    world.disk.hung = false;
    world.settle();
    assert!(world.is_connected(plain));
}

#[test]
fn queued_client_does_not_report_failed_superblock_reads() {
    let (mut world, plain) = waiting(1);
    let reads = world.disk.reads;
    world.fault = Trouble::Fails(DiskError::Failed).on(Io::is_read);
    world.pass(WELCOME_TIMEOUT.times(2));
    assert!(world.disk.reads > reads);
    assert_eq!(world.hosts[plain].events, []);
    world.fault = None;
    world.nodes[0].may_act = true;
    world.settle();
    assert!(world.is_connected(plain));
}

#[test]
fn queued_client_avoids_redundant_superblock_reads() {
    let (mut world, plain) = waiting(1);
    let reads = world.disk.reads;
    for _ in 0..100 {
        world.inform(plain);
        world.pass(WELCOME_TIMEOUT.divided(20));
    }
    assert_eq!(world.disk.reads, reads);
    world.disk.hung = true;
    world.pass(WELCOME_TIMEOUT.times(3));
    assert_eq!(
        world.hosts[plain].ios.len(),
        SUPER_COPIES.len(),
        "both copies, once"
    );
    world.disk.hung = false;
    world.settle();
    assert!(world.disk.reads > reads);
}

#[test]
fn queued_client_reconnects_after_maximum_checks() {
    let (mut world, plain) = waiting(1);
    let first = world.place(plain);
    world.pass(WELCOME_TIMEOUT.times(u64::from(WELCOME_CHECKS_MAX)));
    assert_eq!(world.place(plain), first, "it keeps its place");
    let Link::Seeking { failures, .. } = world.nodes[plain].client.link() else {
        panic!("nobody answered")
    };
    assert_eq!(failures, u32::from(WELCOME_CHECKS_MAX), "each look counts");
    world.pass(WELCOME_TIMEOUT);
    assert_ne!(world.place(plain), first);
}

#[test]
fn queued_client_switches_only_to_successor() {
    let mut world = World::with_voters(1, 1);
    let older = world.view();
    world.kill_server(0);
    world.serve(0, 2);
    world.pass(Duration::from_secs(1));
    world.disk.hung = true;
    let plain = world.informed();
    world.settle();
    let client = &mut world.nodes[plain].client;
    let same = *client.supers.view().unwrap();
    for view in [same, older] {
        client.see_super(world.now, &view);
        client.poll(world.now);
        assert_eq!(client.poll_net(), None);
    }
    let mut newer = same;
    newer.state.server = Some(ballot(3));
    newer.state.server_addr = Some(addr(8));
    client.see_super(world.now, &newer);
    client.poll(world.now);
    let asked: Vec<_> = core::iter::from_fn(|| client.poll_net()).collect();
    let connect = NetRequest::Connect(ConnId::CLIENT, addr(8));
    assert_eq!(asked, [NetRequest::Close(ConnId::CLIENT), connect]);
}

/// The first waits of a client that finds no server.
fn waits_without_a_server() -> [Duration; 30] {
    let mut world = World::new(1);
    let plain = world.plain();
    world.settle();
    core::array::from_fn(|_| {
        let next = world.nodes[plain].client.next_deadline().unwrap();
        let wait = next.since(world.now);
        world.pass(wait);
        wait
    })
}

#[test]
fn server_discovery_backs_off_exponentially() {
    let waits = waits_without_a_server();
    let mut longest = RECONNECT_WAIT_MIN;
    for wait in waits {
        assert!(wait <= longest && wait.times(4) >= longest.times(3), "{waits:?}");
        longest = longest.divided(2).times(3).min(RECONNECT_WAIT_MAX);
    }
}

#[test]
fn expected_server_is_sought_often_and_the_backoff_starts_afterwards() {
    let mut world = World::new(1);
    let plain = world.plain();
    world.settle();
    let mut next_wait = |is_expected: bool| {
        let client = &mut world.nodes[plain].client;
        if is_expected {
            client.expect_server(world.now);
        }
        let wait = client.next_deadline().unwrap().since(world.now);
        world.pass(wait);
        wait
    };

    for _ in 0..30 {
        assert_eq!(next_wait(true), crate::bounds::LOST_WAIT_MIN);
    }
    let wait = next_wait(false);
    assert!(
        wait > RECONNECT_WAIT_MIN.divided(2) && wait <= RECONNECT_WAIT_MIN,
        "{wait:?}"
    );
}

/// A flooded server makes room once a second. A client with the same period could always miss that.
#[test]
fn retry_intervals_are_jittered() {
    let waits = &waits_without_a_server()[10..];
    let spread = *waits.iter().max().unwrap() - *waits.iter().min().unwrap();
    assert!(spread > RECONNECT_WAIT_MAX.divided(8), "{waits:?}");
}

#[test]
fn earlier_backoff_does_not_slow_retries_after_server_loss() {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    let view = world.view();
    world.kill_server(0);
    let lost_at = world.now;
    let mut tries = 0;
    let client = &mut world.nodes[plain].client;
    let mut now = lost_at;
    while now.since(lost_at) < Duration::from_secs(2) {
        client.see_super(now, &view);
        client.poll(now);
        if client.poll_net().is_some() {
            tries += 1;
            client.handle_closed(now, ConnId::CLIENT);
        }
        now = client.next_deadline().unwrap();
    }
    assert!(tries > 12, "{tries}");
}

/// A client that is shown the superblock has just lost its server, and every connect is refused. Returns when
/// the next connect begins.
fn refused_until(world: &mut World, plain: usize) -> Instant {
    let view = world.view();
    let client = &mut world.nodes[plain].client;
    client.handle_closed(world.now, ConnId::CLIENT);
    loop {
        world.now = client.next_deadline().unwrap();
        client.see_super(world.now, &view);
        client.poll(world.now);
        if client.poll_net().is_some() {
            return world.now;
        }
    }
}

#[test]
fn slowly_refused_connect_is_retried_after_half_the_attempt_duration() {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    world.kill_server(0);
    world.nodes[plain].client.poll(world.now);
    assert!(world.nodes[plain].client.poll_net().is_some());
    let took = Duration::from_millis(400);
    world.now += took;
    let refused_at = world.now;
    let waited = refused_until(&mut world, plain).since(refused_at);
    assert!(waited >= took.divided(2), "{waited:?}");
    assert!(waited < took.divided(2) + LOST_WAIT_MAX.times(2), "{waited:?}");
}

#[test]
fn client_uses_normal_discovery_backoff_after_long_server_outage() {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    world.kill_server(0);
    world.now += LOST_TIME;
    let client = &mut world.nodes[plain].client;
    client.poll(world.now);
    assert!(client.poll_net().is_some());
    client.handle_closed(world.now, ConnId::CLIENT);
    let wait = client.next_deadline().unwrap().since(world.now);
    assert!(wait <= RECONNECT_WAIT_MIN, "{wait:?}");
}

#[test]
fn repeated_close_before_authentication_is_reported_once() {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    let view = world.view();
    let mut told = Vec::new();
    for _ in 0..6 {
        let client = &mut world.nodes[plain].client;
        client.see_super(world.now, &view);
        client.poll(world.now);
        let asked = client.poll_net();
        assert_eq!(asked, Some(NetRequest::Connect(ConnId::CLIENT, addr(0))));
        client.handle_connected(world.now, ConnId::CLIENT);
        client.handle_closed(world.now, ConnId::CLIENT);
        told.push(client.poll_event());
        world.now = client.next_deadline().unwrap();
    }
    // A single failure is not reported, because the server may just have stopped.
    let fault = Some(Event::Fault(Fault::Unproven(addr(0))));
    assert_eq!(told, [None, None, fault, None, None, None]);
}

#[test]
fn connects_immediately_when_superblock_names_new_server() {
    let mut world = World::new(1);
    let plain = world.plain();
    world.pass(Duration::from_secs(20));
    let nobody = world.view();
    let client = &mut world.nodes[plain].client;
    let due = client.next_deadline();
    assert!(due > Some(world.now));
    client.see_super(world.now, &nobody);
    assert_eq!(client.next_deadline(), due, "that was known");
    let mut somebody = nobody;
    somebody.state.server = Some(Ballot {
        term: Term(1),
        rid: rid(4),
    });
    somebody.state.server_addr = Some(addr(8));
    client.see_super(world.now, &somebody);
    assert_eq!(client.next_deadline(), Some(world.now));
    client.poll(world.now);
    let connect = NetRequest::Connect(ConnId::CLIENT, addr(8));
    assert_eq!(client.poll_net(), Some(connect));
}

#[test]
fn queued_client_finds_successor() {
    let (mut world, plain) = waiting(2);
    world.serve(1, 2);
    world.pass(WELCOME_TIMEOUT);
    assert_eq!(
        world.nodes[plain].client.connected_to(),
        Some((
            Ballot {
                term: Term(2),
                rid: rid(1)
            },
            Some(addr(1))
        ))
    );
}

#[test]
fn client_of_frozen_server_finds_successor_before_timeout() {
    let mut world = World::with_voters(1, 2);
    let plain = world.plain();
    world.settle();
    world.hosts[0].frozen = true;
    world.serve(1, 2);
    world.pass(Duration::from_secs(2));
    let connected_to = world.nodes[plain].client.connected_to();
    assert_eq!(connected_to.map(|(server, _)| server.rid), Some(rid(1)));
}
