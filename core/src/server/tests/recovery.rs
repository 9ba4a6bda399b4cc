//! Recovery after a failover, and the eviction of clients that do not return.

extern crate std;

use crate::bounds::{EVENTS_MAX, RETURN_TIME_PER_CLIENT, VOTERS_MAX};
use crate::format::ids::BlockNo;
use crate::platform::event::{Event, Unmounted};
use crate::platform::time::Duration;
use crate::server::members::timeouts::EVENTS_RESERVED;
use crate::testing::rid;
use crate::testing::sessions::{STRANGERS, World};

#[test]
fn new_server_recovers_previous_clients() {
    let mut world = World::with_voters(1, 2);
    for _ in 0..3 {
        world.plain();
    }
    world.settle();
    world.kill(0);
    world.kill(4);
    world.serve(1, 2);
    world.pass(Duration::from_secs(5));
    let newcomer = world.plain();
    world.settle();
    assert!(world.is_connected(newcomer), "nobody waits for the recovery");
    assert!((1..4).all(|node| world.is_connected(node)));
    let recovered = |event: &Event| matches!(event, Event::Recovered { .. });
    assert!(!world.hosts[1].events.iter().any(recovered));
    world.pass(Duration::from_secs(6));
    assert!(world.told(1, &Event::ClientEvicted(rid(0))));
    assert!(world.told(1, &Event::ClientEvicted(rid(4))));
    assert!(world.told(1, &Event::Recovered { clients: 4 }));
    let evicted =
        |event: &Event| matches!(event, Event::ClientEvicted(rid) if rid.value() != 1 && rid.value() != 5);
    assert!(!world.hosts[1].events.iter().any(evicted));
    // A plain client leaves nothing behind; a voter may still vote.
    assert_eq!(world.recorded(), [1, 2, 3, 4, 6]);
}

#[test]
fn recovery_deadline_is_exact() {
    let mut world = World::with_voters(1, 2);
    world.kill(1);
    world.kill_server(0);
    world.pass(Duration::from_millis(137));
    world.serve(0, 2);
    world.settle();
    let recovery_time = world.nodes[0].config.recovery_time;
    let end = world.now + recovery_time + RETURN_TIME_PER_CLIENT.times(2);
    while !world.told(0, &Event::ClientEvicted(rid(1))) {
        assert!(world.now < end);
        let next = world.server(0).next_deadline().unwrap();
        let time = next.since(world.now);
        world.pass(time);
    }
    assert_eq!(world.now, end);
}

#[test]
fn recovery_without_clients_completes_immediately() {
    let world = World::with_voters(1, 1);
    assert!(world.told(0, &Event::Recovered { clients: 0 }));
}

#[test]
fn absent_clients_are_evicted_together() {
    let mut world = World::with_voters(1, 1);
    world.crowd(20);
    for node in 1..21 {
        world.kill(node);
    }
    world.pass(Duration::from_secs(12));
    let evicted = (1..21).filter(|&node| world.told(0, &Event::ClientEvicted(rid(node))));
    assert_eq!(evicted.count(), 20);
    assert_eq!(world.recorded(), [1]);
}

#[test]
fn mass_eviction_leaves_event_queue_headroom() {
    let mut world = World::with_voters(1, 1);
    world.crowd(20);
    for node in 1..21 {
        world.kill(node);
    }
    world.pass(Duration::from_secs(9));
    let mut evicted = std::vec::Vec::new();
    while evicted.is_empty() {
        let at = world.server(0).next_deadline().unwrap();
        world.server(0).poll(at, true);
        evicted.extend(core::iter::from_fn(|| world.server(0).poll_event()));
        if !evicted.is_empty() {
            assert_eq!(world.server(0).next_deadline(), Some(at));
        }
    }
    assert_eq!(evicted.len(), EVENTS_MAX - EVENTS_RESERVED);
}

#[test]
fn recovery_evicts_nobody_while_leadership_is_suspended() {
    let mut world = World::with_voters(1, 2);
    world.kill(1);
    world.kill_server(0);
    world.serve(0, 2);
    world.settle();
    world.nodes[0].may_act = false;
    world.pass(Duration::from_secs(20));
    assert!(!world.told(0, &Event::ClientEvicted(rid(1))));
    world.nodes[0].may_act = true;
    world.pass(Duration::from_secs(8));
    assert!(
        !world.told(0, &Event::ClientEvicted(rid(1))),
        "it could not return before"
    );
    world.pass(Duration::from_secs(4));
    assert!(world.told(0, &Event::ClientEvicted(rid(1))));
}

#[test]
fn client_that_returns_in_time_is_not_evicted() {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    world.mute(plain);
    // The client reconnects whenever it notices the silence. Each new connection is muted too.
    for _ in 0..6 {
        world.pass(Duration::from_millis(4_500));
        world.mute(plain);
    }
    assert!(!world.told(0, &Event::ClientEvicted(rid(plain))));
    world.cut(plain);
    world.settle();
    assert!(world.is_connected(plain));
}

#[test]
fn server_clock_jump_does_not_evict_clients() {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    world.now += Duration::from_secs(3_600);
    world.pass(Duration::from_secs(15));
    assert!(world.is_connected(plain));
    assert!(!world.told(0, &Event::ClientEvicted(rid(plain))));
}

#[test]
fn server_pause_extends_reconnect_deadline() {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    world.hosts[0].frozen = true;
    world.cut(plain);
    world.pass(Duration::from_secs(60));
    world.hosts[0].frozen = false;
    world.pass(Duration::from_secs(5));
    assert!(world.is_connected(plain));
    assert!(!world.told(0, &Event::ClientEvicted(rid(plain))));
}

#[test]
fn leave_request_during_eviction_completes_after_record_removal() {
    let mut world = World::with_voters(1, 2);
    world.hosts[1].frozen = true;
    world.pass(Duration::from_secs(5));
    world.disk.hung = true;
    world.pass(Duration::from_secs(12));
    assert!(world.told(0, &Event::ClientEvicted(rid(1))));
    world.hosts[1].frozen = false;
    for _ in 0..20 {
        world.inform(1);
        world.pass(Duration::from_millis(100));
    }
    assert!(world.is_connected(1), "it has said farewell");
    world.disk.hung = false;
    // Only the group of writes that began before the farewell completes.
    world.disk.writes_left = Some(2);
    world.settle();
    assert_eq!(world.ended(1), None);
    world.disk.mend();
    world.pass(Duration::from_secs(1));
    assert_eq!(world.ended(1), Some(Unmounted::Evicted));
    assert_eq!(world.recorded(), [1]);
}

#[test]
fn evicted_client_is_notified_and_exits() {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    // The client is frozen for longer than the recovery time.
    world.hosts[plain].frozen = true;
    world.pass(Duration::from_secs(17));
    assert!(world.told(0, &Event::ClientEvicted(rid(plain))));
    assert_eq!(world.recorded(), [1]);
    world.hosts[plain].frozen = false;
    world.pass(Duration::from_secs(8));
    assert!(world.told(plain, &Event::Evicted));
    assert_eq!(world.ended(plain), Some(Unmounted::Evicted));
    assert!(!world.hosts[0].events.contains(&Event::ClientEvicted(rid(0))));
}

#[test]
fn returning_evicted_voter_releases_its_slot() {
    let mut world = World::with_voters(1, 2);
    world.hosts[1].frozen = true;
    world.pass(Duration::from_secs(17));
    assert!(world.told(0, &Event::ClientEvicted(rid(1))));
    assert_eq!(world.recorded(), [1, 2], "it may still vote");
    assert!(world.disk.records()[1].evicted);
    world.hosts[1].frozen = false;
    world.pass(Duration::from_secs(8));
    assert_eq!(world.ended(1), Some(Unmounted::Evicted));
    assert_eq!(world.recorded(), [1]);
}

#[test]
fn voter_eviction_persists_across_servers() {
    let mut world = World::with_voters(1, 2);
    world.kill(1);
    world.pass(Duration::from_secs(12));
    world.kill_server(0);
    world.serve(0, 2);
    world.settle();
    assert!(world.told(0, &Event::Recovered { clients: 1 }) || world.is_connected(0));
    assert_eq!(world.server(0).mounted(), 1);
    world.unmount(0);
    world.settle();
    assert_eq!(world.ended(0), Some(Unmounted::Farewell));
}

#[test]
fn excess_voter_is_admitted_as_plain_client() {
    let world = World::with_voters(2, VOTERS_MAX + 1);
    let beyond = (0..=VOTERS_MAX).filter(|&node| world.told(node, &Event::PlainClient));
    assert_eq!(beyond.count(), 1);
    assert!((0..=VOTERS_MAX).all(|node| world.is_connected(node)));
    let voters = world.disk.records().iter().filter(|record| record.voter).count();
    assert_eq!(voters, VOTERS_MAX);
}

#[test]
fn excess_voter_counts_as_reachable() {
    let mut world = World::with_voters(2, VOTERS_MAX + 1);
    let now = world.now;
    assert_eq!(world.server(0).voters_in_reach(now), VOTERS_MAX as u16 + 1);
}

#[test]
fn excess_voter_gets_next_free_slot() {
    let mut world = World::with_voters(2, VOTERS_MAX + 1);
    let turned_down = (0..=VOTERS_MAX).find(|&node| world.told(node, &Event::PlainClient));
    let turned_down = turned_down.expect("one too many");
    world.unmount(3);
    world.pass(Duration::from_secs(2));
    assert!(world.told(turned_down, &Event::VoterAfterAll));
    let welcome = world.nodes[turned_down].client.welcome();
    assert!(welcome.is_some_and(|welcome| welcome.voter));
    assert!(has_voter_slot(&world, turned_down));
}

/// Whether the next server would treat this node as a voter.
fn has_voter_slot(world: &World, node: usize) -> bool {
    let records = world.disk.records();
    let record = records.iter().find(|record| record.rid == rid(node));
    record.is_some_and(|record| record.voter)
}

/// A voter found no slot, and then another voter left. The server is handing over the free slot.
fn with_pending_slot_grant() -> (World, usize) {
    let mut world = World::with_voters(2, VOTERS_MAX + 1);
    let turned_down = (0..=VOTERS_MAX).find(|&node| world.told(node, &Event::PlainClient));
    let turned_down = turned_down.expect("one too many");
    world.unmount(3);
    world.settle();
    world.disk.writes_left = Some(0);
    world.pass(Duration::from_secs(2));
    assert!(world.disk.hung, "it is being written");
    (world, turned_down)
}

#[test]
fn voter_slot_is_not_granted_before_durable() {
    let (mut world, turned_down) = with_pending_slot_grant();
    world.cut(turned_down);
    world.settle();
    let welcome = *world.nodes[turned_down].client.welcome().unwrap();
    assert!(world.is_connected(turned_down) && welcome.known);
    // The power may fail, and the next server give the slot to somebody else.
    assert!(!has_voter_slot(&world, turned_down) && !welcome.voter);
    world.disk.mend();
    world.settle();
    assert!(has_voter_slot(&world, turned_down));
    assert!(world.told(turned_down, &Event::VoterAfterAll));
}

#[test]
fn voter_slot_is_not_offered_during_admission_write() {
    let mut world = World::with_voters(2, VOTERS_MAX);
    world.unmount(3);
    world.disk.hung = true;
    world.settle();
    // The newcomer's record is written after the leaving voter's record is removed.
    let newcomer = world.voter();
    world.inform(newcomer);
    world.settle();
    world.disk.mend();
    world.disk.writes_left = Some(2);
    world.settle();
    assert_eq!(world.ended(3), Some(Unmounted::Farewell), "there is a place");
    world.pass(Duration::from_secs(2));
    assert!(!world.is_connected(newcomer));
    world.disk.mend();
    world.settle();
    assert!(world.told(newcomer, &Event::PlainClient));
    assert!(!world.told(newcomer, &Event::VoterAfterAll));
    world.pass(Duration::from_secs(2));
    assert!(world.told(newcomer, &Event::VoterAfterAll));
    assert!(has_voter_slot(&world, newcomer));
}

#[test]
fn slot_granted_while_disconnected_is_kept_on_reconnect() {
    let (mut world, turned_down) = with_pending_slot_grant();
    world.hosts[turned_down].frozen = true;
    world.cut(turned_down);
    world.disk.mend();
    world.settle();
    assert!(has_voter_slot(&world, turned_down));
    world.hosts[turned_down].frozen = false;
    world.pass(Duration::from_secs(1));
    assert!(world.is_connected(turned_down));
    assert!(world.told(turned_down, &Event::VoterAfterAll));
}

#[test]
fn suspended_leadership_does_not_count_toward_eviction() {
    let mut world = World::with_voters(1, 1);
    world.crowd(3);
    world.nodes[0].may_act = false;
    world.pass(world.nodes[0].config.recovery_time.times(2));
    assert!((1..=3).all(|node| !world.is_connected(node)), "they gave it up");
    // The clients return only after the server's next timeout scan.
    for host in &mut world.hosts[1..=3] {
        host.frozen = true;
    }
    world.nodes[0].may_act = true;
    world.pass(Duration::from_secs(2));
    for host in &mut world.hosts[1..=3] {
        host.frozen = false;
    }
    world.pass(Duration::from_secs(8));
    assert!((1..=3).all(|node| world.is_connected(node)));
    assert!((1..=3).all(|node| !world.told(0, &Event::ClientEvicted(rid(node)))));
}

#[test]
fn connection_flood_postpones_eviction() {
    let mut world = World::with_voters(1, 1);
    world.crowd(2);
    let recovery = world.nodes[0].config.recovery_time;
    world.kill(1);
    for _ in 0..60 {
        for _ in 0..=STRANGERS {
            let _ = world.raw(0);
            world.settle();
        }
        world.pass(Duration(recovery.0 / 20));
    }
    assert_eq!(world.recorded(), [1, 2, 3], "it could not come in");
    world.pass(recovery + Duration::from_secs(2));
    assert_eq!(world.recorded(), [1, 3]);
}

/// The server is dead, the first block of the table is lost, and host 2 is frozen.
pub(super) fn with_lost_records() -> World {
    let mut world = World::with_voters(1, 2);
    world.crowd(1);
    let geometry = world.disk.super_block().geometry;
    world.kill_server(0);
    for copy in [0, u64::from(geometry.clients_blocks)] {
        world.disk.block(BlockNo(geometry.clients.0 + copy))[100] ^= 1;
    }
    world.hosts[2].frozen = true;
    world
}

#[test]
fn absent_client_with_lost_record_is_evicted_after_recovery() {
    let mut world = with_lost_records();
    world.serve(0, 2);
    world.pass(world.nodes[0].config.recovery_time + Duration::from_secs(1));
    assert!(world.is_connected(1));
    world.hosts[2].frozen = false;
    world.pass(Duration::from_secs(8));
    assert_eq!(world.ended(2), Some(Unmounted::Evicted));
}
