//! Calls that are cancelled, paused, or resent.

use std::collections::BTreeSet;

use ostrakon_core::Duration;
use ostrakon_core::server::stream::Caller;
use ostrakon_core::store::*;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::world::World;

use crate::scenarios::{exists, put, world};

const SETTLE_TIME: Duration = Duration::from_millis(100);

/// During a recovery the server has no capacity for a long request. Afterwards it asks node 1 to
/// resend, which has not received that frame yet.
fn await_resend_request(world: &mut World) -> Lane {
    // Opens the session, and changes no key.
    world.execute(1, &Request::Control(Control::Compact(1)));
    world.fail_over();
    world.nodes[1].is_receive_paused = true;
    let call = world.begin(1, &Request::of(&[Op::put(b"long", &[0; 100_000])]));
    world.run_for(SETTLE_TIME);
    world.lane(1, call)
}

#[test]
fn cancelled_call_does_not_make_next_call_execute_twice() {
    let mut world = world(1000, Machine::SMALLEST);
    put(&mut world, b"lock", b"");
    let lane = await_resend_request(&mut world);
    world.nodes[1].client.cancel(lane);
    let is_free = Compare {
        keys: Keys::One(b"lock"),
        relation: Relation::Equal,
        field: Field::Version(0),
    };
    let call = world.begin(
        1,
        &Request::Txn {
            compares: &[is_free],
            then: &[Op::put(b"lock", b"")],
            otherwise: &[],
        },
    );
    world.run_for(SETTLE_TIME);
    world.execute(
        0,
        &Request::of(&[Op::Delete {
            keys: Keys::One(b"lock"),
            previous: false,
        }]),
    );
    world.nodes[1].is_receive_paused = false;
    world.run_for(SETTLE_TIME);
    assert_eq!(world.call(1, call).outcome, Some((2, false)));
    assert!(!exists(&mut world, b"lock"));
}

#[test]
fn backpressured_request_does_not_hold_leader_request_buffer() {
    let mut world = world(1000, Machine::SMALLEST);
    let lane = await_resend_request(&mut world);
    world.nodes[1].client.hold(lane, true);
    world.nodes[1].is_receive_paused = false;
    world.run_for(SETTLE_TIME);
    assert!(exists(&mut world, b"long"));
}

/// The refusal is from a moment before the store began to run.
#[test]
fn watch_slot_is_freed_when_client_receives_stale_rejection() {
    let mut world = world(1000, Machine::SMALLEST);
    let watch = Request::Watch(Watch {
        keys: Keys::One(b"k"),
        from: 0,
        previous: false,
    });
    world.begin(1, &watch);
    world.run_for(SETTLE_TIME);
    world.nodes[1].client.refused();
    world.run_for(SETTLE_TIME);
    let call = world.begin(0, &watch);
    world.run_for(SETTLE_TIME);
    assert_eq!(world.call(0, call).result, None);
}

#[test]
fn concurrent_requests_share_scarce_server_slots_fairly() {
    let mut world = world(1000, Machine::SMALLEST);
    let watch = Watch {
        keys: Keys::One(b"k"),
        from: 0,
        previous: false,
    };
    world.begin(1, &Request::Watch(watch));
    world.run_for(SETTLE_TIME);
    for _ in 0..3000 {
        while world.free_lane(0).is_some() {
            world.begin(0, &Request::of(&[]));
        }
        world.step();
    }
    assert!((0..30).all(|call| world.call(0, call).result.is_some()));
}

#[test]
fn rapid_changes_are_batched_for_many_watches() {
    let watchers = 1..300;
    let puts = 40;
    let machine = Machine {
        calls: 512,
        ..Machine::LARGE
    };
    let mut world = World::new(1, Layout::plan(1000).unwrap(), machine, watchers.end);
    let watch = Request::Watch(Watch {
        keys: Keys::One(b"k"),
        from: 1,
        previous: false,
    });
    for node in watchers.clone() {
        world.begin(node, &watch);
    }
    world.run_for(SETTLE_TIME);
    let reported: BTreeSet<_> = (0..puts)
        .map(|_| {
            put(&mut world, b"k", b"");
            world.call(1, 0).through
        })
        .collect();
    assert!(reported.len() < puts / 3, "{reported:?}");
    // Only the end of the pause wakes the server for the last changes.
    world.run_for(SETTLE_TIME);
    for node in watchers {
        assert_eq!(world.call(node, 0).lines.len(), puts);
    }
}
