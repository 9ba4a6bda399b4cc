//! When a voter takes part in the election, and when it leaves that to others.

use super::world::{World, connected, disconnected, elected, serving};
use crate::bounds::{CONNECT_TIMEOUT, HOLDOFF_MIN};
use crate::client::{Link, Parting};
use crate::format::ids::{Ballot, Rid, Term};
use crate::platform::event::{Event, Fault};
use crate::platform::request_ids::Owner;
use crate::platform::time::{Duration, Instant};
use crate::testing::{FAILS, Port, SECOND, Trouble};

/// A volume whose superblock names a server on an absent host.
fn led_elsewhere(published: bool) -> World {
    let mut world = World::new(1);
    world.disk.change_super(|state| {
        state.server = Some(Ballot {
            term: Term(3),
            rid: Rid::new(99).unwrap(),
        });
        state.server_addr = published.then(|| ([10, 0, 0, 99], 7000).into());
    });
    world
}

/// Runs for `span`. Returns how long it took until this mount's election used the disk.
fn joins(world: &mut World, at: usize, span: Duration) -> Option<Duration> {
    let began = world.now;
    world.pass(span);
    world.voted_after(at, began).map(|voted| voted.since(began))
}

#[test]
fn voter_starts_election_immediately_without_leader() {
    let mut world = World::new(1);
    let at = world.voter(|_| {});
    let joined = joins(&mut world, at, SECOND.times(3)).expect("it asks");
    assert!(joined < Duration::from_millis(10));
}

#[test]
fn leader_gets_one_second_to_publish_address() {
    let mut world = led_elsewhere(false);
    let at = world.voter(|_| {});
    let joined = joins(&mut world, at, SECOND.times(3));
    assert_eq!(joined, Some(SECOND), "neither sooner nor later");
    assert!(world.hosts[at].connects.is_empty());
}

#[test]
fn election_starts_after_second_failed_connect() {
    for (port, took) in [(Port::Refuses, Duration(0)), (Port::Silent, CONNECT_TIMEOUT)] {
        let mut world = led_elsewhere(true);
        world.elsewhere = port;
        let at = world.voter(|_| {});
        let joined = joins(&mut world, at, SECOND.times(5)).expect("it asks");
        let connects = &world.hosts[at].connects;
        let first = connects[0];
        let second = connects[1];
        let failed = second.since(Instant(1_000_000)) + took;
        assert!(second > first);
        assert!(
            joined >= failed && joined < failed + Duration::from_millis(5),
            "{port:?}: {joined:?}"
        );
    }
}

#[test]
fn slow_connect_does_not_trigger_election() {
    let mut world = World::with_voters(1, 1);
    world.hosts[0].port = Port::Silent;
    let late = world.voter(|_| {});
    world.pass(Duration(CONNECT_TIMEOUT.0 / 2));
    world.hosts[0].port = Port::Open;
    world.until(late, CONNECT_TIMEOUT.times(2), connected);
    assert_eq!(world.voted_after(late, Instant(0)), None);
}

#[test]
fn failed_reconnect_triggers_election() {
    // A voter allows 200 ms to reconnect to a living server.
    let reconnect = Duration::from_millis(200);
    for (port, least, most) in [
        (Port::Refuses, Duration(0), Duration::from_millis(20)),
        (Port::Silent, reconnect, reconnect + Duration(1)),
    ] {
        let mut world = World::with_voters(1, 2);
        let leader = world.leader();
        let at = world.followers()[0];
        world.hosts[leader].port = port;
        world.cut(at);
        let joined = joins(&mut world, at, SECOND.times(2)).expect("it asks");
        assert!(joined >= least && joined < most, "{port:?}: {joined:?}");
    }
}

#[test]
fn expired_reconnect_wait_leaves_no_past_deadline() {
    let mut world = World::with_voters(1, 2);
    let leader = world.leader();
    let at = world.followers()[0];
    world.hosts[leader].port = Port::Silent;
    world.cut(at);
    world.until(at, SECOND, disconnected);
    let Link::Seeking { since, .. } = world.nodes[at].client.link() else {
        panic!("it looks for a server");
    };
    world.hosts[at].fault = Trouble::Hangs.always();
    let due = since + Duration::from_millis(200);
    world.kill(leader);
    world.pass(due.since(world.now));
    assert_eq!(world.now, due);
    world.round();
    world.round();
    assert!(world.voted_after(at, since) == Some(due));
    let next = world.nodes[at].next_deadline();
    assert!(next.is_none_or(|next| next > due), "{next:?}");
}

#[test]
fn leader_resignation_triggers_immediate_election() {
    let mut world = World::with_voters(1, 2);
    let leader = world.leader();
    let at = world.followers()[0];
    world.nodes[leader].resign(world.now);
    let lost = world.until(at, SECOND, disconnected);
    let Link::Seeking { parting, .. } = world.nodes[at].client.link() else {
        panic!("it looks for a server");
    };
    assert_eq!(parting, Parting::Resigned);
    world.pass(SECOND);
    let voted = world.voted_after(at, lost).expect("it asks");
    assert!(voted.since(lost) < Duration::from_millis(5));
}

#[test]
fn leader_with_failed_device_stops_without_announcement() {
    let mut world = World::with_voters(1, 2);
    let leader = world.leader();
    let at = world.followers()[0];
    world.hosts[leader].fault = FAILS.always();
    world.until(at, SECOND.times(30), disconnected);
    let link = world.nodes[at].client.link();
    assert!(
        matches!(
            link,
            Link::Seeking {
                parting: Parting::Broke,
                ..
            }
        ),
        "{link:?}"
    );
}

#[test]
fn confirmed_leader_crash_fails_over_faster_than_timeout() {
    let took = |port| {
        let mut world = World::with_voters(2, 3);
        let leader = world.leader();
        let others = world.followers();
        world.fence = Some(crate::FenceOutcome::Done);
        world.hosts[leader].port = port;
        world.kill(leader);
        let began = world.now;
        while !others.iter().any(|&at| world.count(at, serving) > 0) {
            world.pass(Duration::from_millis(20));
            assert!(world.now.since(began) < SECOND.times(30));
        }
        world.now.since(began)
    };
    let proven = took(Port::Refuses);
    let silent = took(Port::Silent);
    assert!(
        proven + SECOND < silent,
        "{proven:?} with a proof, {silent:?} without"
    );
}

#[test]
fn resigned_voter_becomes_candidate_again_after_holdoff() {
    let mut world = World::with_voters(1, 1);
    world.nodes[0].resign(world.now);
    let over = world.now + HOLDOFF_MIN;
    while world.now < over {
        assert_eq!(world.count(0, elected), 1);
        world.pass(Duration::from_millis(10));
    }
    world.pass(Duration::from_millis(500));
    assert_eq!(world.count(0, elected), 2);
}

#[test]
fn listen_failure_backs_off_up_to_one_minute() {
    let mut world = World::new(1);
    world.voter(|_| {});
    world.hosts[0].can_listen = false;
    let cannot = |event: &Event| matches!(event, Event::Fault(Fault::CannotListen(_)));
    let times = [(); 10].map(|()| world.until(0, SECOND.times(70), cannot));
    let pauses = times.windows(2).map(|pair| pair[1].since(pair[0]));
    let expected = [1, 2, 4, 8, 16, 32, 60, 60, 60];
    for (pause, least) in pauses.zip(expected) {
        let least = SECOND.times(least);
        // After the pause the voter is elected, and tries to listen five times.
        assert!(
            pause >= least && pause < least + SECOND.times(4),
            "{pause:?} after {least:?}"
        );
    }
}

#[test]
fn client_skips_disk_reads_during_election() {
    let mut world = World::new(2);
    world.voter(|_| {});
    world.pass(Duration::from_millis(10));
    let began = world.now;
    // After 6.4 s a lone voter pauses longer than `RECONNECT_WAIT_MIN`. Then its client may read.
    world.pass(SECOND.times(6));
    let of = |owner| {
        let asked = world.hosts[0].asked.iter();
        let recent = asked.filter(|(at, request)| *at >= began && Owner::of(request.id()) == Some(owner));
        recent.count()
    };
    assert!(of(Owner::Election) > 100);
    assert_eq!(of(Owner::Client), 0);
}

#[test]
fn leadership_is_granted_only_once_server_is_serving() {
    let mut world = World::new(1);
    world.voter(|_| {});
    world.hosts[0].ignores_net = true;
    world.pass(SECOND.times(3));
    assert!(world.disk.super_block().server.is_some(), "it was elected");
    assert_eq!(world.leads(0), None);
    world.hosts[0].ignores_net = false;
    world.nodes[0].handle_listening(world.now, Ok(()));
    world.until(0, SECOND, serving);
    world.pass(Duration::from_millis(20));
    assert!(world.leads(0).is_some());
}
