//! Writes that land after the next leader has begun to serve. Those that arrive long after the write time
//! bound W can erase its address, which it must then rewrite.

use ostrakon_core::bounds::LOOK_INTERVAL;
use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::{BlockNo, Event, Fault};
use ostrakon_simulator::options::FenceKind;
use ostrakon_simulator::scenario::Scenario;
use ostrakon_simulator::{World, voters};

const CLIENT: usize = 2;

/// The second client stays connected. A leader that nobody has reached would make way for a voter.
fn clusters() -> [Scenario; 2] {
    [voters(2), voters(2).lease(3_000)].map(|cluster| cluster.quorum(1).clients(2).seeds(4))
}

/// The leader and the client leave, and the other voter takes over. Returns the host of the old
/// leader. Its clean stop and its successor's claim are returned as they stood in each copy.
fn hand_over(world: &mut World) -> (usize, [Vec<u8>; 2], [Vec<u8>; 2]) {
    let old = world.expect_leader();
    world.expect_connected_all();
    world.unmount(CLIENT);
    world.expect_left(CLIENT);
    let ballot = world.check.server;
    world.unmount(old);
    let mut copies_when = |what, is_old: bool| {
        world.expect(what, |world| {
            let fits = |state: &ostrakon_core::SuperBlock| {
                state.server_addr.is_none() && (state.server == ballot) == is_old
            };
            world
                .check
                .supers
                .iter()
                .all(|copy| copy.as_ref().is_some_and(fits))
        });
        [0, 1].map(|copy| world.super_copy(copy))
    };
    let stop = copies_when("the stop", true);
    let claim = copies_when("the claim", false);
    world.expect_leader_other_than(old);
    world.expect_left(old);
    world.run_for(10_000);
    (old, stop, claim)
}

/// The host starts, and reaches the leader that served before.
fn expect_to_find_the_leader(world: &mut World, host: usize, ms: u64) {
    let leader = world.check.server;
    world.restart(host);
    world.expect_within(ms, "a connection", |world| world.is_connected(host));
    assert_eq!(world.check.server, leader);
}

#[test]
fn voter_finds_leader_after_late_superblock_writes() {
    for cluster in clusters() {
        cluster.run(|world| {
            let (old, stop, claim) = hand_over(world);
            world.land_overdue(0, &stop[0]);
            world.land_overdue(1, &claim[1]);
            expect_to_find_the_leader(world, old, 10_000);
        });
    }
}

#[test]
fn plain_client_finds_leader_after_late_superblock_writes() {
    for cluster in clusters() {
        cluster.run(|world| {
            let (_, stop, _) = hand_over(world);
            world.land_overdue(0, &stop[0]);
            world.land_overdue(1, &stop[1]);
            expect_to_find_the_leader(world, CLIENT, LOOK_INTERVAL.0 / 1_000 + 10_000);
        });
    }
}

#[test]
fn leader_rewrites_its_only_superblock_copy_after_rollback() {
    for cluster in clusters() {
        cluster.run(|world| {
            let old = world.expect_leader();
            world.expect_connected_all();
            let before = world.super_copy(0);
            world.refuse_writes(SUPER_COPIES[1]);
            world.crash(old);
            world.expect_leader_other_than(old);
            world.run_for(10_000);
            world.land_overdue(0, &before);
            expect_to_find_the_leader(world, old, 10_000);
        });
    }
}

#[test]
fn leader_does_not_rewrite_intact_superblock() {
    for cluster in clusters() {
        cluster.run(|world| {
            hand_over(world);
            let before = world.check.supers;
            world.run_for(2 * LOOK_INTERVAL.0 / 1_000);
            assert_eq!(world.check.supers, before);
        });
    }
}

/// The simulator checks each number. Either failed write could land long after W.
#[test]
fn failed_superblock_claim_does_not_reuse_sequence_numbers() {
    voters(1).seeds(4).no_autostart().run(|world| {
        for copy in SUPER_COPIES {
            world.refuse_writes(copy);
        }
        world.restart(0);
        world.expect("two failed writes", |world| {
            world.count_events(0, |event| {
                matches!(event, Event::Fault(Fault::Disk { write: true, .. }))
            }) >= 2
        });
        for copy in SUPER_COPIES {
            world.accept_writes(copy);
        }
        world.expect_leader();
    });
}

#[test]
fn unwritable_client_table_copy_delays_serving_after_fence() {
    for copy in 0..2 {
        voters(3).fence(FenceKind::PowerOff).seeds(4).run(|world| {
            let old = world.expect_leader();
            world.expect_connected_all();
            let geometry = world.check.super_block().expect("a volume").geometry;
            world.refuse_writes(BlockNo(
                geometry.clients.0 + copy * u64::from(geometry.clients_blocks),
            ));
            world.power_off(old);
            world.expect("a fence", |world| world.check.counts.fences > 0);
            let fenced_at = world.now;
            world.expect_leader_other_than(old);
            assert!(world.now - fenced_at >= world.options.write_time_max_ms * 990);
            // A leader that gave up could not stop cleanly while its write hangs. Each successor
            // would fence the one before.
            assert_eq!(
                world.count_all_events(|event| matches!(event, Event::StoppedServing { .. })),
                0
            );
        });
    }
}
