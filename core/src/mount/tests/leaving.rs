//! How mounts end, alone and together, and which events they tell.

use super::world::{World, connected, serving, stopped};
use crate::bounds::{DRAIN_TIME, RESIGNING_TIME};
use crate::mount::Lifecycle;
use crate::platform::event::{Event, Unmounted};
use crate::platform::time::{Duration, Instant};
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
fn a_mount_tells_once_that_it_started_leaves_and_has_ended() {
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
fn nothing_is_told_before_the_super_block_was_read() {
    let mut world = World::new(1);
    let at = world.voter(|_| {});
    world.hosts[at].fault = Trouble::Hangs.always();
    world.pass(SECOND);
    assert_eq!(world.hosts[at].events, []);
    assert_eq!(world.nodes[at].super_view(), None);
}

#[test]
fn a_mount_that_waits_for_its_device_alone_is_not_called_for_nothing() {
    let mut world = World::new(1);
    let at = world.voter(|_| {});
    world.hosts[at].fault = Trouble::Hangs.always();
    world.round();
    let now = world.now;
    let next = world.nodes[at].next_deadline();
    assert!(next.is_none_or(|next| next > now), "{next:?}");
}

#[test]
fn a_voter_leaves_while_another_one_leads_and_the_leader_leaves_while_a_quorum_stays() {
    let mut world = World::with_voters(2, 4);
    let (leader, others) = (world.leader(), world.followers());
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
fn a_held_farewell_is_sent_in_the_turn_in_which_the_election_ends() {
    let mut world = World::with_voters(1, 2);
    let (leader, voter) = (world.leader(), world.followers()[0]);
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
fn a_leader_through_whom_everybody_leaves_stays_until_the_last_one_has_heard_of_it() {
    let mut world = World::with_voters(2, 2);
    let (leader, other) = (world.leader(), world.followers()[0]);
    world.nodes[other].unmount(world.now);
    world.pass(SECOND);
    assert!(
        !world.nodes[other].has_ended(),
        "it is needed while the leader stays"
    );
    world.nodes[leader].unmount(world.now);
    // The other voter freezes, so it has not read its answer when the barrier is written.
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
fn a_leader_through_whom_everybody_leaves_does_not_wait_for_one_that_is_frozen() {
    let mut world = World::with_voters(2, 2);
    let (leader, other) = (world.leader(), world.followers()[0]);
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
fn one_that_waits_for_a_quorum_to_leave_says_so_once_and_only_if_it_leaves() {
    let mut world = World::with_voters(2, 2);
    let (leader, other) = (world.leader(), world.followers()[0]);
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
fn a_quorum_that_waits_for_the_end_of_its_leader_is_not_missed_by_those_who_leave() {
    let mut world = World::with_voters(2, 3);
    let (leader, others) = (world.leader(), world.followers());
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
fn one_that_is_forced_while_it_only_waits_for_its_device_has_ended_as_it_did() {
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
fn one_whose_device_hangs_winds_up_for_as_long_as_it_may_and_no_longer() {
    let time = SECOND.times(2);
    let mut world = World::new(2);
    let at = world.voter(|config| config.unmount_time_max = Some(time));
    world.until(at, SECOND, |event| matches!(event, Event::Asking { .. }));
    world.hosts[at].fault = Trouble::Hangs.always();
    world.pass(SECOND);
    world.nodes[at].unmount(world.now);
    let began = world.now;
    let ended = world.until(at, SECOND.times(9), unmounted(Unmounted::NeverMounted));
    let took: Duration = ended.since(began);
    let most = time + WRITE_TIME_MAX;
    assert!(took >= most && took < most + Duration::from_millis(1), "{took:?}");
}

#[test]
fn one_that_is_alone_and_cannot_serve_leaves_without_an_answer_and_stays_if_it_does_not_leave() {
    let mut world = World::with_voters(1, 1);
    world.hosts[0].can_listen = false;
    world.nodes[0].resign(world.now);
    world.pass(SECOND.times(60));
    assert!(world.nodes[0].connected_to().is_none());
    assert!(!world.nodes[0].has_ended());
    world.nodes[0].unmount(world.now);
    let began: Instant = world.now;
    let ended = world.until(0, SECOND.times(9), unmounted(Unmounted::LeftRecord));
    assert!(ended.since(began) < SECOND);
}

#[test]
fn one_whose_server_failed_before_leaves_through_the_server_that_it_follows_now() {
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
fn a_leader_that_resigns_has_stopped_as_soon_as_its_clients_are_gone() {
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
fn impatient(time: Duration) -> World {
    let mut world = World::alone(1, |config| config.unmount_time_max = Some(time));
    world.until(0, SECOND.times(3), connected);
    world
}

#[test]
fn a_mount_whose_device_answers_nothing_ends_when_it_was_told_to() {
    let time = SECOND.times(2);
    let mut world = impatient(time);
    world.disk.hung = true;
    let began = world.now;
    world.nodes[0].unmount(world.now);
    let ended = world.until(0, SECOND.times(30), unmounted(Unmounted::LeftRecord));
    // The limit applies twice: to the farewell, and to winding up.
    assert!(ended.since(began) >= time && ended.since(began) <= time.times(2) + WRITE_TIME_MAX + SECOND);
    assert!(world.nodes[0].has_ended());
}

#[test]
fn a_leader_that_cannot_stop_in_time_does_not_say_that_it_left_cleanly() {
    let time = SECOND.times(2);
    let mut world = impatient(time);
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
fn a_leader_that_is_forced_out_of_its_stop_was_forced() {
    let mut world = impatient(SECOND.times(20));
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
fn a_leader_that_resigns_closes_on_a_client_that_is_frozen_and_has_stopped_at_once() {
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
