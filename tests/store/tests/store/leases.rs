//! Leases across leaders, and the requests that format 2 adds.

use ostrakon_core::Duration;
use ostrakon_core::store::*;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::responses::{Call, abbreviate};
use ostrakon_store_tests::world::World;

use crate::scenarios::{control, exists, grant, key, put, put_with, world};

pub(crate) fn execute(world: &mut World, extension: Extension<'_>) -> Call {
    let mut bytes = vec![0; extension.encode(&mut []).unwrap_err()];
    extension.encode(&mut bytes).unwrap();
    let call = world.begin_bytes(0, bytes);
    world.run_until(|world| world.call(0, call).result.is_some());
    world.call(0, call).clone()
}

#[test]
fn lease_expires_on_time_across_leader_changes() {
    const TIME: Duration = Duration::from_secs(4);
    const PAUSE: Duration = Duration::from_secs(30);
    for (end, rounds_max) in [(World::stop_cleanly as fn(&mut World), 7), (World::crash, 9)] {
        let mut world = world(1000, Machine::SMALLEST);
        let lease = grant(&mut world, TIME.as_millis_ceil());
        put_with(&mut world, 0, b"k", lease).unwrap();
        world.run_for(Duration::from_secs(3));
        let mut earliest_end = world.now + TIME;
        let mut rounds = 0;
        control(&mut world, Control::KeepAlive(lease)).unwrap();
        while exists(&mut world, b"k") {
            end(&mut world);
            (world.now, earliest_end, rounds) = (world.now + PAUSE, earliest_end + PAUSE, rounds + 1);
            assert!(rounds <= rounds_max);
            world.run_for(Duration::from_millis(700));
        }
        assert!(world.now >= earliest_end, "after {rounds} leaders");
    }
}

#[test]
fn store_without_a_lease_stops_recording_its_clock() {
    let mut world = world(1000, Machine::SMALLEST);
    let lease = grant(&mut world, 3_600_000);
    world.run_for(Duration::from_secs(1));
    control(&mut world, Control::Revoke(lease)).unwrap();
    world.run_for(Duration::from_secs(6));
    let writes = world.writes;
    world.run_for(Duration::from_secs(20));
    assert_eq!(world.writes, writes);
}

#[test]
fn chosen_lease_id_is_unique_and_skipped_by_allocator() {
    let mut world = world(1000, Machine::SMALLEST);
    let mut choose = |id| {
        execute(
            &mut world,
            Extension::Grant {
                id: LeaseId(id),
                time_ms: 60_000,
            },
        )
    };
    assert!((5..15).all(|id| choose(id).lease == Some((LeaseId(id), 60_000))));
    assert_eq!(choose(7).outcome, Some((1, false)));
    assert!(
        [0, 1 << 63]
            .into_iter()
            .all(|id| choose(id).result == Some(Err(Failure::Malformed)))
    );
    assert_eq!(grant(&mut world, 60_000), LeaseId(15));
    world.fail_over();
    control(&mut world, Control::Revoke(LeaseId(15))).unwrap();
    assert_eq!(grant(&mut world, 60_000), LeaseId(16));
}

#[test]
fn lease_key_listing_is_paginated() {
    let mut world = world(1000, Machine::SMALLEST);
    let lease = grant(&mut world, 60_000);
    let other = grant(&mut world, 60_000);
    let padded = |number| {
        [
            key(number),
            vec![b'x'; [0, 75, KEY_BYTES_MAX - 9][number as usize / 20]],
        ]
        .concat()
    };
    let mut keys: Vec<_> = (0..45).map(padded).collect();
    for key in &keys {
        put_with(&mut world, 0, key, lease).unwrap();
    }
    put_with(&mut world, 0, &keys.remove(3), other).unwrap();
    let mut found = Vec::new();
    let mut has_more = true;
    while has_more {
        let above = keys[..found.len()].last().map_or(&[][..], Vec::as_slice);
        found.extend(execute(&mut world, Extension::KeysOf { lease, above }).lines);
        has_more = found.pop().unwrap().ends_with("true");
    }
    assert_eq!(
        found,
        keys.iter()
            .map(|key| format!("Found {} c0 m0 v0 l{} ", abbreviate(key), lease.0))
            .collect::<Vec<_>>()
    );
}

#[test]
fn advance_request_durably_raises_revision_and_lease_ids() {
    let mut world = world(1000, Machine::SMALLEST);
    put(&mut world, b"k", b"");
    for revision in [1000, 500] {
        assert_eq!(
            execute(&mut world, Extension::Advance(revision)).outcome,
            Some((1000, true))
        );
        world.fail_over();
    }
    assert!(exists(&mut world, b"k") && put(&mut world, b"k", b"") == 1001 && grant(&mut world, 1).0 > 1000);
    let watch = Request::Watch(Watch {
        keys: Keys::One(b"k"),
        from: 999,
        previous: false,
    });
    assert_eq!(
        world.execute(0, &watch).result,
        Some(Err(Failure::Compacted(1000)))
    );
}
