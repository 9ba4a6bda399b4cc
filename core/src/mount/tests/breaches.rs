//! Hosts whose clock goes back, or whose rid is not unique.

use super::world::{World, serving};
use crate::platform::event::Fault;
use crate::testing::{SECOND, rid};
use crate::{Event, Unmounted};

#[test]
fn leader_steps_down_and_stops_writing_if_clock_goes_backwards() {
    for (busy, how) in [(false, Unmounted::Superseded), (true, Unmounted::NotSteppedDown)] {
        let mut world = World::with_voters(1, 1);
        world.hosts[0].busy = busy;
        world.hosts[0].asked.clear();
        world.now = world.now.back(SECOND);
        world.turn(0);
        assert!(world.told(0, &Event::Fault(Fault::ClockWentBack)));
        assert_eq!(world.hosts[0].events.last(), Some(&Event::Unmounted(how)));
        assert!(world.leads(0).is_none() && world.hosts[0].asked.is_empty());
    }
}

#[test]
fn voter_with_same_id_as_unreachable_leader_does_not_serve() {
    let mut world = World::with_voters(1, 1);
    world.hosts[0].frozen = true;
    let twin = world.voter(|config| config.rid = rid(0));
    world.pass(SECOND.times(30));
    assert!(world.told(twin, &Event::Fault(Fault::RidInUse)));
    assert_eq!((world.count(twin, serving), world.hosts[twin].writes), (0, 0));
}
