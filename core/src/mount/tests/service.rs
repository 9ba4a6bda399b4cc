//! What a mount guarantees to an application's `Service`.

use super::world::{World, connected, serving, stopped};
use crate::format::wire::{RequestId, Status};
use crate::testing::sessions::{ADD, LONG};
use crate::testing::{SECOND, rid};
use crate::{Event, FenceOutcome};

const fn answered(id: RequestId, status: Status, length: usize) -> Event {
    Event::Answered { id, status, length }
}

/// Voter 1 has just fenced voter 0. Node 2 is a plain client.
fn after_fence(tolerates_late_writes: bool) -> World {
    let mut world = World::with_voters(1, 2);
    let client = world.add(|_| {});
    world.until(client, SECOND, connected);
    world.nodes[1].service().tolerates_late_writes = tolerates_late_writes;
    world.fence = Some(FenceOutcome::Done);
    world.kill(0);
    world.until(1, SECOND.times(9), serving);
    world
}

#[test]
fn service_waits_for_late_writes_unless_it_tolerates_them() {
    for tolerates in [false, true] {
        let mut world = after_fence(tolerates);
        let id = world.nodes[2].submit(ADD, &[1]).unwrap();
        world.pass(SECOND.times(3));
        assert_eq!(world.nodes[1].service().started.is_some(), tolerates);
        assert_eq!(world.told(2, &answered(id, Status::Ok, 1)), tolerates);
        world.pass(world.nodes[1].settling_time(world.now));
        assert!(world.told(2, &answered(id, Status::Ok, 1)));
    }
}

#[test]
fn departures_are_delivered_after_delayed_service_start() {
    let mut world = after_fence(false);
    world.nodes[2].unmount(world.now);
    world.pass(SECOND.times(2));
    assert!(world.nodes[2].has_ended());
    let newcomer = world.add(|_| {});
    world.until(newcomer, SECOND, connected);
    let service = world.nodes[1].service();
    assert!(service.started.is_none() && service.gone.is_empty());
    world.pass(SECOND.times(3));
    assert_eq!(world.nodes[1].service().gone, [rid(0), rid(2)]);
}

#[test]
fn service_never_starts_if_leader_resigns_during_post_fence_delay() {
    let mut world = after_fence(false);
    world.nodes[1].resign(world.now);
    world.until(1, SECOND.times(9), stopped);
    assert_eq!(world.nodes[1].service().started, None);
}

#[test]
fn oversized_response_is_an_error_on_both_sides() {
    let mut world = World::with_voters(1, 2);
    let [fits, oversized] = [48, 49].map(|bytes| world.nodes[1].submit(LONG, &[bytes]).unwrap());
    world.pass(SECOND);
    assert!(world.told(1, &answered(fits, Status::Ok, 48)));
    assert!(world.told(1, &answered(oversized, Status::ServiceError, 0)));
    assert_eq!(world.nodes[0].service().too_long, 1);
}

#[cfg(feature = "store")]
#[test]
fn admin_command_never_reaches_application_even_when_resent() {
    let mut world = World::with_voters(1, 2);
    world.nodes[0].service().handles_admin_commands = true;
    let tool = world.add(|_| {});
    let first = world.nodes[tool].submit_admin(ADD, &[1]).unwrap();
    world.pass(SECOND);
    assert!(world.told(tool, &answered(first, Status::Ok, 1)) && !world.nodes[tool].leader_lacks_admin());
    let resent = world.nodes[tool].submit_admin(ADD, &[1]).unwrap();
    world.fence = Some(FenceOutcome::Drained);
    world.kill(0);
    world.pass(SECOND.times(9));
    assert!(world.told(tool, &answered(resent, Status::UnknownCommand, 0)));
    assert!(world.nodes[tool].leader_lacks_admin());
    assert_eq!(world.nodes[1].service().executed, 0);
}
