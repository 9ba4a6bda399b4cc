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
fn whoever_waits_in_a_crowd_keeps_its_place_and_looks_around() {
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
fn whoever_waits_at_a_server_and_looks_around_in_vain_says_nothing_of_it() {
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
fn whoever_waits_at_a_server_reads_once_at_a_time_and_not_while_it_is_fed() {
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
fn whoever_has_looked_around_often_enough_comes_anew() {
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
fn whoever_waits_at_a_server_leaves_it_for_its_successor_and_for_no_other() {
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
fn whoever_finds_nobody_looks_more_and_more_rarely() {
    let (waits, mut longest) = (waits_without_a_server(), RECONNECT_WAIT_MIN);
    for wait in waits {
        assert!(wait <= longest && wait.times(4) >= longest.times(3), "{waits:?}");
        longest = longest.divided(2).times(3).min(RECONNECT_WAIT_MAX);
    }
}

/// A flooded server makes room once a second. A client with the same period could always miss that.
#[test]
fn the_tries_of_a_client_have_no_fixed_period() {
    let waits = &waits_without_a_server()[10..];
    let spread = *waits.iter().max().unwrap() - *waits.iter().min().unwrap();
    assert!(spread > RECONNECT_WAIT_MAX.divided(8), "{waits:?}");
}

#[test]
fn what_one_that_is_fed_has_waited_before_makes_its_tries_no_rarer() {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    let view = world.view();
    world.kill_server(0);
    let (lost_at, mut tries) = (world.now, 0);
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

/// A client that is shown the super block has just lost its server, and every connect is refused.
/// Returns when the next connect begins.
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
fn a_lost_server_that_refuses_slowly_is_tried_again_as_soon_as_half_a_try_took() {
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
fn a_server_that_was_lost_as_long_ago_as_a_fail_over_takes_is_looked_for_like_one_never_met() {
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
fn a_peer_that_closes_before_it_has_shown_that_it_is_a_server_is_told_of_when_it_does_so_again_and_again() {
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
fn whoever_looks_for_a_server_goes_at_once_where_the_news_name_one() {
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
fn whoever_waits_at_a_server_that_was_succeeded_finds_the_next_one() {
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
fn whoever_is_connected_to_a_server_that_it_does_not_hear_finds_the_next_one_before_that_is_given_up() {
    let mut world = World::with_voters(1, 2);
    let plain = world.plain();
    world.settle();
    world.hosts[0].frozen = true;
    world.serve(1, 2);
    world.pass(Duration::from_secs(2));
    let connected_to = world.nodes[plain].client.connected_to();
    assert_eq!(connected_to.map(|(server, _)| server.rid), Some(rid(1)));
}
