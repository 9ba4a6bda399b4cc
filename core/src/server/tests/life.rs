//! Starting, failing, resigning.

use crate::FixedMemory;
use crate::bounds::{LISTEN_TRIES_MAX, RESIGNING_TIME};
use crate::client::{Link, Parting};
use crate::format::ids::{Ballot, BlockNo, Term};
use crate::format::wire::RequestId;
use crate::platform::disk::DiskError;
use crate::platform::event::{Event, Fault};
use crate::platform::net::{ConnId, NetRequest};
use crate::platform::time::Duration;
use crate::server::{Server, State};
use crate::testing::sessions::{ADD, CLIENTS, World};
use crate::testing::{Trouble, addr, rid};

const FIRST: Ballot = Ballot {
    term: Term(1),
    rid: match crate::format::ids::Rid::new(1) {
        Some(rid) => rid,
        None => unreachable!(),
    },
};

#[test]
fn address_is_published_once_the_server_listens() {
    let mut world = World::new(1);
    world.voter();
    world.hosts[0].can_listen = false;
    world.serve(0, 1);
    world.settle();
    assert_eq!(world.disk.super_block().server_addr, None);
    assert_eq!(world.server(0).state(), State::Starting);
    world.hosts[0].can_listen = true;
    world.pass(Duration::from_secs(1));
    assert_eq!(world.disk.super_block().server_addr, Some(addr(0)));
    assert!(world.told(
        0,
        &Event::Serving {
            ballot: FIRST,
            addr: addr(0)
        }
    ));
    assert_eq!(world.server(0).service().started, Some(FIRST));
}

#[test]
fn server_fails_if_it_cannot_listen() {
    let mut world = World::new(1);
    world.voter();
    world.hosts[0].can_listen = false;
    world.serve(0, 1);
    world.pass(Duration::from_millis(200 * (u64::from(LISTEN_TRIES_MAX) - 1) - 1));
    assert_eq!(world.server(0).state(), State::Starting);
    world.pass(Duration::from_millis(1));
    assert_eq!(world.server(0).state(), State::Failed);
    assert!(world.told(0, &Event::Fault(Fault::CannotListen(addr(0)))));
    assert!(world.server(0).is_off());
    assert_eq!(
        world.disk.super_block().server_addr,
        None,
        "it never published itself"
    );
}

#[test]
fn resigning_server_notifies_clients_and_stops() {
    let mut world = World::with_voters(2, 3);
    let now = world.now;
    world.server(0).stop(now, true);
    world.settle();
    for node in 1..3 {
        let Link::Seeking { lost, parting, .. } = world.nodes[node].client.link() else {
            panic!("it lost its server");
        };
        assert_eq!((lost, parting), (Some(FIRST), Parting::Resigned));
        assert!(world.told(node, &Event::Disconnected { server: FIRST }));
    }
    assert!(world.server(0).is_off());
    assert_eq!(world.server(0).state(), State::Off);
    assert_eq!(world.server(0).service().started, None);
    assert_eq!(world.recorded().len(), 3, "nobody left");
}

#[test]
fn unannounced_stop_just_closes_connections() {
    let mut world = World::with_voters(2, 3);
    let now = world.now;
    world.server(0).stop(now, false);
    world.settle();
    for node in &world.nodes[1..3] {
        let link = node.client.link();
        let Link::Seeking { lost, parting, .. } = link else {
            panic!("it lost its server: {link:?}");
        };
        assert_eq!((lost, parting), (Some(FIRST), Parting::Broke));
    }
    assert!(world.server(0).is_off(), "and waits for nobody");
}

#[test]
fn resigning_server_waits_only_for_admitted_clients() {
    let mut world = World::with_voters(1, 1);
    world.insider(0);
    world.raw(0).unwrap();
    let now = world.now;
    world.server(0).stop(now, true);
    world.settle();
    let mut others = world.wires.iter().filter(|wire| wire.raw);
    assert!(others.all(|wire| wire.is_closed()));
    assert!(world.server(0).is_off());
}

#[test]
fn server_stop_completes_only_after_listener_closes() {
    let mut world = World::with_voters(1, 1);
    world.nodes[0].client.force();
    world.settle();
    world.server(0).abort();
    assert!(!world.server(0).is_off());
    assert_eq!(world.server(0).poll_net(), Some(NetRequest::Unlisten));
    assert!(world.server(0).is_off());
}

#[test]
fn server_keeps_serving_without_clients() {
    let mut world = World::with_voters(1, 1);
    world.nodes[0].client.force();
    world.settle();
    let stranger = world.raw(0).unwrap();
    world.pass(Duration::from_secs(20));
    assert!(world.wires[stranger].is_closed());
    assert_eq!(world.server(0).state(), State::Serving);
    assert!(
        world.told(0, &Event::ClientEvicted(rid(0))),
        "it looks on who is away"
    );
}

#[test]
fn resignation_times_out_on_unresponsive_clients() {
    let mut world = World::with_voters(2, 3);
    world.mute(1);
    let now = world.now;
    world.server(0).stop(now, true);
    world.settle();
    assert!(!world.server(0).is_off());
    assert_eq!(world.server(0).next_deadline(), Some(now + RESIGNING_TIME));
    world.pass(Duration::from_millis(300));
    assert!(world.server(0).is_off());
}

#[test]
fn write_failure_closes_connections_and_waits_for_write_timeout() {
    let mut world = World::with_voters(2, 3);
    world.fault = Trouble::Fails(DiskError::TimedOut).on(|io| !io.is_read());
    let late = world.plain();
    world.settle();
    assert_eq!(world.server(0).state(), State::Failed);
    assert!(!world.is_connected(1) && !world.is_connected(2) && !world.is_connected(late));
    assert_eq!(world.server(0).service().started, None);
    let fault = |event: &Event| matches!(event, Event::Fault(Fault::Disk { write: true, .. }));
    assert!(world.hosts[0].events.iter().any(fault));
    assert!(!world.server(0).is_off(), "the write may still land");
    let write_time_max = world.nodes[0].config.write_time_max;
    world.pass(Duration(write_time_max.0 - 1));
    assert!(!world.server(0).is_off());
    world.pass(Duration(1));
    assert!(world.server(0).is_off());
}

#[test]
fn aborted_server_waits_for_in_flight_write() {
    let mut world = World::with_voters(1, 2);
    let writes = world.disk.writes;
    let flushes = world.disk.flushes;
    world.disk.hung = true;
    world.informed();
    world.settle();
    assert_eq!(world.hosts[0].ios.len(), 1);
    world.server(0).abort();
    world.pass(Duration::from_millis(50));
    assert!(!world.server(0).is_off());
    world.disk.hung = false;
    world.settle();
    assert!(world.server(0).is_off());
    assert_eq!(
        (world.disk.writes - writes, world.disk.flushes - flushes),
        (1, 0),
        "what was under way ended, and nothing more was begun"
    );
}

#[test]
fn aborted_server_waits_for_address_write_only_if_started() {
    for begun in [true, false] {
        let mut world = World::with_voters(1, 1);
        world.kill_server(0);
        world.disk.writes_left = Some(0);
        world.serve(0, 2);
        world.nodes[0].may_act = begun;
        world.settle();
        assert!(world.raw(0).is_some(), "it listens");
        assert_eq!(world.hosts[0].ios.len(), usize::from(begun));
        world.server(0).abort();
        world.settle();
        assert_eq!(world.server(0).is_off(), !begun);
        world.disk.mend();
        world.settle();
        assert!(world.server(0).is_off());
    }
}

#[test]
fn stopped_server_ignores_final_write_completion() {
    // One disk request remains until the client's departure, or the barrier, is durable.
    for everybody in [false, true] {
        let mut world = World::with_voters(1, 1);
        let plain = world.plain();
        world.settle();
        if everybody {
            world.unmount(plain);
            world.settle();
            world.disk.writes_left = Some(1);
        } else {
            world.disk.flushes_left = Some(1);
        }
        let last = if everybody { 0 } else { plain };
        let (_, conn) = world.place(last).unwrap();
        world.unmount(last);
        world.settle();
        stop_while_it_writes(&mut world, conn);
        assert_eq!(world.disk.super_block().unmount_barrier, u64::from(everybody));
        assert_eq!(world.recorded().len(), usize::from(!everybody));
    }
}

fn stop_while_it_writes(world: &mut World, conn: ConnId) {
    let now = world.now;
    world.server(0).stop(now, false);
    world.settle();
    assert_eq!(world.server(0).state(), State::Off);
    assert!(!world.server(0).is_off(), "the flush is under way");
    world.disk.mend();
    world.settle();
    assert!(world.server(0).is_off());
    // The platform reports a close that it saw before the server asked for it.
    world.server(0).handle_closed(now, conn);
    assert!(world.server(0).is_off());
    assert_eq!(world.server(0).poll_net(), None);
}

#[test]
fn server_survives_corrupt_table_copies() {
    let mut world = World::with_voters(1, 2);
    let table = world.disk.super_block().geometry.clients;
    let copies = u64::from(world.disk.super_block().geometry.clients_blocks);
    world.kill(0);
    world.disk.block(table)[100] ^= 1;
    assert_eq!(world.disk.table(0).len(), 1);
    world.serve(0, 2);
    world.settle();
    assert_eq!(world.server(0).state(), State::Serving);
    assert_eq!(world.disk.table(0).len(), 2, "the other copy was written again");
    assert_eq!(world.recorded(), [1, 2]);

    world.kill_server(0);
    world.disk.block(table)[100] ^= 1;
    world.disk.block(BlockNo(table.0 + copies))[200] ^= 1;
    world.serve(0, 3);
    world.settle();
    assert_eq!(world.server(0).state(), State::Serving);
    assert!(world.told(0, &Event::Fault(Fault::TableDamaged(table))));
    world.pass(Duration::from_secs(1));
    assert!(world.is_connected(1), "its record was there");
    assert_eq!(world.recorded(), [2]);
    assert_eq!(world.disk.table(0).len(), 2);
}

#[test]
fn medium_error_in_one_copy_loses_no_record() {
    let mut world = World::with_voters(1, 2);
    let table = world.disk.super_block().geometry.clients;
    world.kill(0);
    world.fault = Trouble::Fails(DiskError::Medium).on(move |io| io.reads(table));
    world.serve(0, 2);
    world.pass(Duration::from_secs(1));
    assert_eq!(world.server(0).state(), State::Serving);
    assert!(world.is_connected(1));
    assert!(!world.told(1, &Event::Evicted));
}

#[test]
fn rejects_client_table_larger_than_memory() {
    let world = World::new(1);
    let view = world.view();
    let config = crate::platform::config::Config::client(rid(0));
    let mut server = Server::new(
        &config,
        FixedMemory::<8, 12>::default(),
        crate::server::service::NoService,
        crate::session::handshake::Entropy::new([0; 32]),
    );
    server.start(world.now, &view.state, FIRST, addr(0));
    assert_eq!(server.state(), State::Failed);
    let volume = CLIENTS as u32;
    let memory = 8;
    let fault = Event::Fault(Fault::TableTooLarge { volume, memory });
    assert_eq!(server.poll_event(), Some(fault));
    assert!(server.is_off() && server.is_too_small());
}

#[test]
fn server_is_inactive_without_leadership() {
    let mut world = World::with_voters(1, 2);
    world.plain();
    world.settle();
    let _ = world.insider(0);
    world.nodes[0].may_act = false;
    let writes = world.disk.writes;
    let newcomer = world.informed();
    let leaver = 2;
    world.unmount(leaver);
    let asked = world.submit(1, ADD, &[1]);
    world.settle();
    assert!(world.nodes[1].client.answer(asked).is_empty());
    world.kill(1);
    let insider = world.wires.iter().position(|wire| wire.raw).unwrap();
    world.say(
        insider,
        &super::hostile::greeting(99, |greeting| greeting.format += 1),
    );
    world.settle();
    assert!(world.heard(insider).is_empty(), "not even a refusal");
    assert!(!world.is_connected(newcomer));
    assert_eq!(world.ended(leaver), None);
    assert_eq!(world.disk.writes, writes);
    world.pass(Duration::from_secs(30));
    assert!(!world.told(0, &Event::ClientEvicted(rid(1))));
    assert_eq!(world.disk.writes, writes);
    assert_eq!(world.server(0).service().executed, 0);

    world.nodes[0].may_act = true;
    world.pass(Duration::from_secs(20));
    assert!(world.is_connected(newcomer));
    assert!(world.told(0, &Event::ClientEvicted(rid(1))));
    assert!(world.ended(leaver).is_some());
}

#[test]
fn idle_cluster_does_no_disk_io() {
    let mut world = World::with_voters(2, 3);
    let plain = world.plain();
    world.pass(Duration::from_secs(1));
    assert!(world.is_connected(plain));
    let writes = world.disk.writes;
    world.pass(Duration::from_secs(10));
    assert_eq!(
        world.disk.writes,
        writes + 2,
        "after W it writes both copies of the table once more"
    );
    let reads = world.disk.reads;
    let writes = world.disk.writes;
    world.pass(Duration::from_secs(60));
    assert_eq!((world.disk.reads, world.disk.writes), (reads, writes));
    assert!((0..4).all(|node| world.is_connected(node)));
}

#[test]
fn leader_counts_responsive_voters() {
    let mut world = World::with_voters(2, 3);
    assert!(world.server(0).remote_client_seen());
    world.pass(Duration::from_millis(1));
    let asked = world.now;
    assert_eq!(
        world.server(0).voters_heard(asked, |_| true),
        1,
        "only its own mount"
    );
    world.server(0).ping_voters();
    world.settle();
    assert_eq!(world.server(0).voters_heard(asked, |_| true), 3);
    assert_eq!(
        world.server(0).voters_heard(asked, |voter| voter == rid(2)),
        2,
        "who was never seen to write is no voter"
    );
    world.kill(2);
    world.settle();
    assert_eq!(world.server(0).voters_heard(asked, |_| true), 2);
}

#[test]
fn tracks_whether_remote_client_has_connected() {
    let mut world = World::with_voters(1, 1);
    assert!(world.is_connected(0), "its own mount is there");
    assert!(!world.server(0).remote_client_seen());
    world.plain();
    world.settle();
    assert!(world.server(0).remote_client_seen());
}

/// A client asks a server whose address is in one copy of the superblock, and not in the other yet.
fn with_request_before_service_start() -> (World, usize, RequestId) {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    world.hosts[plain].frozen = true;
    world.kill_server(0);
    world.disk.writes_left = Some(1);
    world.serve(0, 2);
    world.settle();
    world.inform(plain);
    world.hosts[plain].frozen = false;
    world.settle();
    assert!(world.is_connected(plain));
    let id = world.submit(plain, ADD, &[3]);
    world.settle();
    (world, plain, id)
}

#[test]
fn requests_wait_until_service_has_started() {
    let (mut world, plain, id) = with_request_before_service_start();
    assert_eq!(world.server(0).state(), State::Starting);
    assert_eq!(world.server(0).service().executed, 0);
    world.disk.mend();
    world.settle();
    assert_eq!(world.server(0).state(), State::Serving);
    assert_eq!(world.nodes[plain].client.answer(id), [3]);
}

#[test]
fn request_from_disconnected_client_waits_for_reconnect() {
    let (mut world, plain, id) = with_request_before_service_start();
    world.hosts[plain].frozen = true;
    world.cut(plain);
    world.disk.mend();
    world.settle();
    assert_eq!(world.server(0).state(), State::Serving);
    assert_eq!(world.server(0).service().executed, 0, "its answer has no way");
    world.hosts[plain].frozen = false;
    world.pass(Duration::from_secs(1));
    assert_eq!(world.nodes[plain].client.answer(id), [3]);
    assert_eq!(world.server(0).service().executed, 1);
}
