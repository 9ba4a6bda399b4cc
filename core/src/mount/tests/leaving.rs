//! How nodes shut down, alone and together, and which events they emit.

use super::world::{World, connected, serving, stopped};
use crate::bounds::{DRAIN_TIME, RESIGNING_TIME};
use crate::mount::Lifecycle;
use crate::platform::event::{Event, Unmounted};
use crate::platform::time::Duration;
use crate::testing::{FAILS, Port, SECOND, Trouble};

/// W, by default.
const WRITE_TIME_MAX: Duration = Duration::from_secs(4);

fn unmounted(how: Unmounted) -> impl Fn(&Event) -> bool {
    move |event| *event == Event::Unmounted(how)
}

fn waiting(event: &Event) -> bool {
    matches!(event, Event::WaitingForQuorum { .. })
}

#[test]
fn lifecycle_events_are_emitted_once() {
    let mut world = World::with_voters(1, 1);
    let at = world.add(|_| {});
    world.until(at, SECOND, connected);
    for _ in 0..3 {
        world.nodes[at].unmount(world.now);
    }
    world.until(at, SECOND, unmounted(Unmounted::Farewell));
    world.nodes[at].unmount(world.now);
    world.pass(SECOND);
    for told in [
        Event::Started,
        Event::Unmounting,
        Event::Unmounted(Unmounted::Farewell),
    ] {
        assert_eq!(world.count(at, |event| *event == told), 1, "{told:?}");
    }
    assert_eq!(world.hosts[at].events[0], Event::Started);
}

#[test]
fn no_events_before_superblock_is_read() {
    let mut world = World::new(1);
    let at = world.voter(|_| {});
    world.hosts[at].fault = Trouble::Hangs.always();
    world.pass(SECOND);
    assert_eq!(world.hosts[at].events, []);
    assert_eq!(world.nodes[at].super_view(), None);
}

#[test]
fn waiting_for_disk_does_not_busy_loop() {
    let mut world = World::new(1);
    let at = world.voter(|_| {});
    world.hosts[at].fault = Trouble::Hangs.always();
    world.round();
    let now = world.now;
    let next = world.nodes[at].next_deadline();
    assert!(next.is_none_or(|next| next > now), "{next:?}");
}

#[test]
fn follower_and_leader_unmount_while_quorum_remains() {
    let mut world = World::with_voters(2, 4);
    let leader = world.leader();
    let others = world.followers();
    for at in [others[0], leader] {
        world.nodes[at].unmount(world.now);
        let began = world.now;
        let ended = world.until(at, SECOND, unmounted(Unmounted::Farewell));
        assert!(
            ended.since(began) < Duration::from_millis(500),
            "the others know that it stops"
        );
        assert!(world.nodes[at].has_ended());
    }
    assert_eq!(world.disk.super_block().unmount_barrier, 0);
    assert!(
        world
            .disk
            .super_block()
            .silent_up_to
            .covers(world.disk.super_block().server.unwrap())
    );
}

/// An election without a device ends within a poll. No input follows that would cause another poll.
#[test]
fn deferred_leave_request_is_sent_when_election_ends() {
    let mut world = World::with_voters(1, 2);
    let leader = world.leader();
    let voter = world.followers()[0];
    let votes = |world: &World| !world.nodes[voter].election.as_ref().unwrap().is_off();
    (world.hosts[leader].frozen, world.hosts[voter].fault) = (true, FAILS.always());
    assert!(world.run_until(SECOND.times(2), votes));
    let sent = world.hosts[voter].messages;
    world.nodes[voter].unmount(world.now);
    world.pass(Duration::from_millis(10));
    assert_eq!(world.hosts[voter].messages, sent, "the farewell is held");
    world.hosts[leader].frozen = false;
    assert!(world.run_until(SECOND, |world| !votes(world)));
    assert_eq!(
        world.hosts[voter].messages,
        sent + 2,
        "the next ping, and the farewell"
    );
    world.until(voter, Duration::from_millis(10), unmounted(Unmounted::Farewell));
}

#[test]
fn last_leader_waits_until_all_nodes_are_released() {
    let mut world = World::with_voters(2, 2);
    let leader = world.leader();
    let other = world.followers()[0];
    world.nodes[other].unmount(world.now);
    world.pass(SECOND);
    assert!(
        !world.nodes[other].has_ended(),
        "it is needed while the leader stays"
    );
    world.nodes[leader].unmount(world.now);
    // The other voter freezes, so it has not read its response when the barrier is written.
    world.hosts[other].frozen = true;
    let began = world.now;
    world.pass(Duration(DRAIN_TIME.0 / 2));
    assert_eq!(world.disk.super_block().unmount_barrier, 1);
    assert!(!world.nodes[leader].has_ended());
    world.hosts[other].frozen = false;
    world.until(other, Duration::from_millis(20), unmounted(Unmounted::Farewell));
    let ended = world.until(leader, SECOND, unmounted(Unmounted::Farewell));
    assert!(ended.since(began) < DRAIN_TIME, "it waits for nobody else");
}

#[test]
fn last_leader_does_not_wait_for_frozen_node() {
    let mut world = World::with_voters(2, 2);
    let leader = world.leader();
    let other = world.followers()[0];
    world.nodes[other].unmount(world.now);
    world.pass(SECOND);
    world.nodes[leader].unmount(world.now);
    world.hosts[other].frozen = true;
    world.until(leader, DRAIN_TIME.times(2), unmounted(Unmounted::Farewell));
    world.hosts[other].frozen = false;
    world.until(other, SECOND.times(9), |event| {
        matches!(event, Event::Unmounted(_))
    });
}

#[test]
fn waiting_for_quorum_is_reported_once_on_unmount() {
    let mut world = World::with_voters(2, 2);
    let leader = world.leader();
    let other = world.followers()[0];
    world.kill(leader);
    world.until(other, SECOND.times(9), |event| {
        matches!(event, Event::Asking { votes: 1, .. })
    });
    world.pass(SECOND.times(9));
    assert_eq!(world.count(other, waiting), 0);
    world.nodes[other].unmount(world.now);
    world.until(other, SECOND, |event| {
        *event == Event::WaitingForQuorum { votes: 1, needed: 2 }
    });
    let unmounting = |event: &Event| *event == Event::Unmounting;
    assert_eq!(world.count(other, unmounting), 1);
    world.nodes[other].unmount(world.now);
    world.pass(SECOND.times(9));
    assert_eq!(world.count(other, waiting), 1);
    assert_eq!(world.count(other, unmounting), 1, "it leaves already");
}

#[test]
fn no_quorum_warning_while_quorum_waits_for_fence() {
    let mut world = World::with_voters(2, 3);
    let leader = world.leader();
    let others = world.followers();
    // Without a proof of death, the voters ask for a while although they have a quorum.
    world.hosts[leader].port = Port::Silent;
    world.kill(leader);
    for &at in &others {
        world.nodes[at].unmount(world.now);
        world.fence = Some(crate::FenceOutcome::Done);
    }
    world.pass(SECOND.times(20));
    let enough =
        |event: &Event| matches!(event, Event::WaitingForQuorum { votes, needed } if votes >= needed);
    for &at in &others {
        assert_eq!(world.count(at, enough), 0, "{:#?}", world.hosts[at].events);
        assert!(world.nodes[at].has_ended());
    }
}

#[test]
fn forced_unmount_during_shutdown_keeps_exit_reason() {
    let mut world = World::new(2);
    let at = world.voter(|_| {});
    world.until(at, SECOND, |event| matches!(event, Event::Asking { .. }));
    world.hosts[at].fault = Trouble::Hangs.always();
    world.pass(SECOND);
    world.nodes[at].unmount(world.now);
    world.pass(SECOND);
    assert!(
        !world.nodes[at].has_ended(),
        "its election is not done with the device"
    );
    world.nodes[at].force();
    assert!(world.nodes[at].has_ended());
    world.round();
    assert_eq!(world.count(at, unmounted(Unmounted::NeverMounted)), 1);
}

#[test]
fn shutdown_with_hung_device_is_bounded() {
    let time = SECOND.times(2);
    let mut world = World::new(2);
    let at = world.voter(|config| config.unmount_time_max = Some(time));
    world.until(at, SECOND, |event| matches!(event, Event::Asking { .. }));
    world.hosts[at].fault = Trouble::Hangs.always();
    world.pass(SECOND);
    world.nodes[at].unmount(world.now);
    let began = world.now;
    let ended = world.until(at, SECOND.times(9), unmounted(Unmounted::NeverMounted));
    let took = ended.since(began);
    let most = time + WRITE_TIME_MAX;
    assert!(took >= most && took < most + Duration::from_millis(1), "{took:?}");
}

#[test]
fn lone_voter_that_cannot_serve_still_unmounts() {
    let mut world = World::with_voters(1, 1);
    world.hosts[0].can_listen = false;
    world.nodes[0].resign(world.now);
    world.pass(SECOND.times(60));
    assert!(world.nodes[0].connected_to().is_none());
    assert!(!world.nodes[0].has_ended());
    world.nodes[0].unmount(world.now);
    let began = world.now;
    let ended = world.until(0, SECOND.times(9), unmounted(Unmounted::LeftRecord));
    assert!(ended.since(began) < SECOND);
}

#[test]
fn failed_former_leader_unmounts_through_new_leader() {
    let mut world = World::with_voters(1, 1);
    world.hosts[0].can_listen = false;
    world.nodes[0].resign(world.now);
    world.pass(SECOND.times(60));
    world.voter(|_| {});
    world.until(0, SECOND.times(60), connected);
    world.pass(SECOND.times(30));
    world.nodes[0].unmount(world.now);
    world.until(0, SECOND.times(9), unmounted(Unmounted::Farewell));
}

#[test]
fn resignation_completes_once_clients_disconnect() {
    let mut world = World::with_voters(1, 1);
    world.nodes[0].resign(world.now);
    let began = world.now;
    let ended = world.until(0, SECOND, stopped);
    assert!(
        ended.since(began) < Duration::from_millis(20),
        "{:?}",
        ended.since(began)
    );
    assert_eq!(world.count(0, serving), 1);
}

/// A lone, connected voter whose unmount may take this long.
fn with_unmount_timeout(time: Duration) -> World {
    let mut world = World::alone(1, |config| config.unmount_time_max = Some(time));
    world.until(0, SECOND.times(3), connected);
    world
}

#[test]
fn unmount_with_hung_device_honors_timeout() {
    let time = SECOND.times(2);
    let mut world = with_unmount_timeout(time);
    world.disk.hung = true;
    let began = world.now;
    world.nodes[0].unmount(world.now);
    let ended = world.until(0, SECOND.times(30), unmounted(Unmounted::LeftRecord));
    // The limit applies twice: to the farewell, and to the shutdown.
    assert!(ended.since(began) >= time && ended.since(began) <= time.times(2) + WRITE_TIME_MAX + SECOND);
    assert!(world.nodes[0].has_ended());
}

#[test]
fn timed_out_stop_is_not_reported_as_clean() {
    let time = SECOND.times(2);
    let mut world = with_unmount_timeout(time);
    world.nodes[0].unmount(world.now);
    world.run_until(time, |world| world.nodes[0].lifecycle != Lifecycle::Mounted);
    assert!(
        matches!(world.nodes[0].lifecycle, Lifecycle::ShuttingDown { how, .. } if how == Unmounted::Farewell)
    );
    world.disk.hung = true;
    world.until(0, time + WRITE_TIME_MAX + SECOND, |event| {
        matches!(event, Event::Unmounted(_))
    });
    let last = world.hosts[0].events.last();
    assert_eq!(last, Some(&Event::Unmounted(Unmounted::LeftRecord)));
    let led = world.disk.super_block().server;
    assert!(led.is_some_and(|led| !world.disk.super_block().silent_up_to.covers(led)));
}

#[test]
fn forced_unmount_during_clean_stop_is_reported_as_forced() {
    let mut world = with_unmount_timeout(SECOND.times(20));
    world.nodes[0].unmount(world.now);
    let stops =
        |world: &World| world.nodes[0].lifecycle != Lifecycle::Mounted && world.nodes[0].served.is_none();
    assert!(world.run_until(SECOND, stops));
    let led = world.disk.super_block().server;
    assert!(led.is_some_and(|led| !world.disk.super_block().silent_up_to.covers(led)));
    world.nodes[0].force();
    world.until(0, SECOND, |event| *event == Event::Unmounted(Unmounted::Forced));
}

#[test]
fn resigning_leader_disconnects_frozen_client() {
    let mut world = World::with_voters(1, 1);
    let plain = world.add(|_| {});
    world.until(plain, SECOND, connected);
    world.hosts[plain].frozen = true;
    world.nodes[0].resign(world.now);
    let began = world.now;
    let ended = world.until(0, SECOND, stopped);
    let took = ended.since(began);
    assert!(
        took >= RESIGNING_TIME && took < RESIGNING_TIME + Duration::from_millis(10),
        "{took:?}"
    );
}
