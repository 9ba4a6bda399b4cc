//! Recovery after a fail-over, and the eviction of clients that do not return.

extern crate std;

use crate::bounds::{EVENTS_MAX, RETURN_TIME_PER_CLIENT, VOTERS_MAX};
use crate::format::ids::BlockNo;
use crate::platform::event::{Event, Unmounted};
use crate::platform::time::Duration;
use crate::server::members::timeouts::EVENTS_RESERVED;
use crate::testing::rid;
use crate::testing::sessions::{STRANGERS, World};

#[test]
fn a_new_server_expects_the_clients_of_the_old_one() {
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
fn those_known_from_before_are_waited_for_so_long_and_not_until_the_next_sweep() {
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
fn a_server_without_clients_has_recovered_at_once() {
    let world = World::with_voters(1, 1);
    assert!(world.told(0, &Event::Recovered { clients: 0 }));
}

#[test]
fn many_who_do_not_return_are_evicted_together() {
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
fn many_evictions_leave_room_for_other_news_and_go_on_at_once() {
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
fn without_the_right_the_end_of_the_recovery_is_waited_for_in_peace() {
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
fn a_client_that_returns_in_time_is_not_evicted() {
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
fn a_host_that_slept_does_not_blame_its_clients() {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    world.now += Duration::from_secs(3_600);
    world.pass(Duration::from_secs(15));
    assert!(world.is_connected(plain));
    assert!(!world.told(0, &Event::ClientEvicted(rid(plain))));
}

#[test]
fn a_host_that_slept_gives_those_who_were_away_time_to_return() {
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
fn a_ghost_that_leaves_while_its_eviction_is_written_is_answered_when_it_is_gone() {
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
fn an_evicted_client_hears_of_it_and_ends() {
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
fn an_evicted_voter_gives_its_place_back_when_it_returns() {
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
fn an_evicted_voter_is_a_ghost_for_the_next_server_too() {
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
fn a_voter_beyond_the_places_is_a_plain_client_and_is_told() {
    let world = World::with_voters(2, VOTERS_MAX + 1);
    let beyond = (0..=VOTERS_MAX).filter(|&node| world.told(node, &Event::PlainClient));
    assert_eq!(beyond.count(), 1);
    assert!((0..=VOTERS_MAX).all(|node| world.is_connected(node)));
    let voters = world.disk.records().iter().filter(|record| record.voter).count();
    assert_eq!(voters, VOTERS_MAX);
}

#[test]
fn a_voter_that_was_turned_down_reaches_its_server_like_the_others() {
    let mut world = World::with_voters(2, VOTERS_MAX + 1);
    let now = world.now;
    assert_eq!(world.server(0).voters_in_reach(now), VOTERS_MAX as u16 + 1);
}

#[test]
fn a_voter_that_was_turned_down_gets_the_next_free_place_and_is_told_when_that_is_durable() {
    let mut world = World::with_voters(2, VOTERS_MAX + 1);
    let turned_down = (0..=VOTERS_MAX).find(|&node| world.told(node, &Event::PlainClient));
    let turned_down = turned_down.expect("one too many");
    world.unmount(3);
    world.pass(Duration::from_secs(2));
    assert!(world.told(turned_down, &Event::VoterAfterAll));
    let welcome = world.nodes[turned_down].client.welcome();
    assert!(welcome.is_some_and(|welcome| welcome.voter));
    assert!(has_place(&world, turned_down));
}

/// Whether the next server would take a mount for a voter.
fn has_place(world: &World, node: usize) -> bool {
    let records = world.disk.records();
    let record = records.iter().find(|record| record.rid == rid(node));
    record.is_some_and(|record| record.voter)
}

/// A voter found no place, and then another voter left. The server is handing over the free place.
fn with_a_place_under_way() -> (World, usize) {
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
fn a_place_that_is_not_durable_yet_is_nobodys_however_often_one_greets() {
    let (mut world, turned_down) = with_a_place_under_way();
    world.cut(turned_down);
    world.settle();
    let welcome = *world.nodes[turned_down].client.welcome().unwrap();
    assert!(world.is_connected(turned_down) && welcome.known);
    // The power may fail, and the next server give the place to somebody else.
    assert!(!has_place(&world, turned_down) && !welcome.voter);
    world.disk.mend();
    world.settle();
    assert!(has_place(&world, turned_down));
    assert!(world.told(turned_down, &Event::VoterAfterAll));
}

#[test]
fn a_place_is_offered_to_nobody_whose_own_record_is_still_written() {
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
    assert!(has_place(&world, newcomer));
}

#[test]
fn a_place_that_was_given_to_one_who_is_away_is_its_own_when_it_returns() {
    let (mut world, turned_down) = with_a_place_under_way();
    world.hosts[turned_down].frozen = true;
    world.cut(turned_down);
    world.disk.mend();
    world.settle();
    assert!(has_place(&world, turned_down));
    world.hosts[turned_down].frozen = false;
    world.pass(Duration::from_secs(1));
    assert!(world.is_connected(turned_down));
    assert!(world.told(turned_down, &Event::VoterAfterAll));
}

#[test]
fn nobody_is_evicted_for_being_away_while_the_server_had_no_right_to_answer() {
    let mut world = World::with_voters(1, 1);
    world.crowd(3);
    world.nodes[0].may_act = false;
    world.pass(world.nodes[0].config.recovery_time.times(2));
    assert!((1..=3).all(|node| !world.is_connected(node)), "they gave it up");
    // The clients return only after the server's next sweep.
    (1..=3).for_each(|node| world.hosts[node].frozen = true);
    world.nodes[0].may_act = true;
    world.pass(Duration::from_secs(2));
    (1..=3).for_each(|node| world.hosts[node].frozen = false);
    world.pass(Duration::from_secs(8));
    assert!((1..=3).all(|node| world.is_connected(node)));
    assert!((1..=3).all(|node| !world.told(0, &Event::ClientEvicted(rid(node)))));
}

#[test]
fn nobody_is_evicted_while_strangers_crowd_the_door() {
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
fn one_that_was_away_when_its_record_was_lost_is_evicted_once_the_others_are_back() {
    let mut world = with_lost_records();
    world.serve(0, 2);
    world.pass(world.nodes[0].config.recovery_time + Duration::from_secs(1));
    assert!(world.is_connected(1));
    world.hosts[2].frozen = false;
    world.pass(Duration::from_secs(8));
    assert_eq!(world.ended(2), Some(Unmounted::Evicted));
}
