//! Boards whose clock wraps, or whose rid is not unique.

use super::*;
use crate::Unmounted;

const IN_USE: Event = Event::Fault(Fault::RidInUse);

fn restart(world: &mut World, n: usize, slot: u8, seed: u64) {
    let mut config = Config::elector(rid(0), FenceParam([slot; _]));
    config.transfer_blocks = 1;
    world.nodes[n].elector = Elector::new(world.now, config, seed);
}

#[test]
fn lease_without_watchdog_ends_the_elector() {
    for lease in [None, Some(SECOND.times(10))] {
        let mut world = World::electors(1, 1, |config| config.voter.as_mut().unwrap().lease = lease);
        world.nodes[0].orders.has_watchdog = false;
        world.pass(SECOND.times(8));

        let is_refused = world.told(0, &Event::Fault(Fault::LeaseWithoutWatchdog));
        assert_eq!(is_refused, lease.is_some());
        assert_eq!(
            world.nodes[0].orders.leadership == Leadership::None,
            lease.is_some()
        );
    }
}

#[test]
fn detects_clock_wraparound_without_pending_timer() {
    for wrap in [Instant(1 << 32), Instant(1_000 << 32)] {
        let mut world = World::electors(1, 2, |_| {});
        world.now = wrap.back(SECOND.times(9));
        world.expect_lead(SECOND.times(8));
        world.pass(wrap.since(world.now) - Duration(1));
        world.now = Instant(0);
        for n in 0..2 {
            assert!(!world.hosts[n].ios.is_empty(), "an input will bring a turn");
            world.turn(n);
            assert!(world.told(n, &Event::Fault(Fault::ClockWentBack)));
            assert!(world.told(n, &Event::Unmounted(Unmounted::Superseded)));
            assert_eq!(world.nodes[n].orders.leadership, Leadership::None);
        }
    }
}

#[test]
fn clock_crosses_32_bit_boundary_without_events() {
    let mut world = World::electors(1, 2, |_| {});
    world.now = Instant(1 << 32).back(SECOND.times(16));
    world.pass(SECOND.times(15));
    for host in &mut world.hosts {
        host.events.clear();
    }
    world.pass(SECOND.times(5));
    world.expect_lead(Duration::ZERO);
    assert!(world.hosts.iter().all(|host| host.events.is_empty()));
}

#[test]
fn node_with_same_id_as_leader_writes_nothing() {
    let mut world = World::electors(1, 2, |_| {});
    world.hosts[1].frozen = true;
    world.expect_lead(SECOND.times(9));
    restart(&mut world, 1, 0, 99);
    world.hosts[1].frozen = false;
    world.pass(SECOND.times(9));
    assert!(world.told(1, &IN_USE) && world.hosts[1].writes == 0);
    assert_eq!(world.expect_lead(Duration::ZERO), 0);
}

#[test]
fn nodes_with_duplicate_node_id_never_both_lead() {
    for (slot, seed) in [(1, 99), (0, 1), (0, 2), (0, 3)] {
        let mut world = World::electors(1, 2, |_| {});
        restart(&mut world, 1, slot, seed);
        let leads = |board: &Board| matches!(board.orders.leadership, Leadership::Lead { .. });
        assert!(!world.run_until(SECOND.times(9), |world| world.nodes.iter().all(leads)));
        assert!(world.told(0, &IN_USE) || world.told(1, &IN_USE));
    }
}
