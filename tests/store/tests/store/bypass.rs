//! Reads and keep-alives do not wait for a long deletion.

use ostrakon_core::Duration;
use ostrakon_core::store::*;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::world::World;

use crate::scenarios::{control, exists, key, put_with, world};

const KEYS: u64 = 20_000;

/// Begins to delete all keys but one, which has a lease. Returns the call, and the lease.
fn begin_deletion(world: &mut World, lease_ms: u64) -> (usize, LeaseId) {
    for keys in (0..KEYS).map(key).collect::<Vec<_>>().chunks(100) {
        let puts: Vec<_> = keys.iter().map(|key| Op::put(key, &[1; 100])).collect();
        assert_eq!(world.execute(0, &Request::of(&puts)).result, Some(Ok(())));
    }
    let (lease, _) = world
        .execute(0, &Request::Control(Control::Grant(lease_ms)))
        .lease
        .unwrap();
    put_with(world, 0, b"alive", lease).unwrap();
    world.run_for(Duration::from_secs(10));
    let keys = Keys::Prefix(b"key");
    (
        world.begin(
            1,
            &Request::of(&[Op::Delete {
                keys,
                previous: false,
            }]),
        ),
        lease,
    )
}

#[test]
fn range_delete_is_atomic_to_readers() {
    let mut world = world(8000, Machine::SMALLEST);
    let (deletion, lease) = begin_deletion(&mut world, 60_000);
    let began = world.now;
    let mut longest = Duration(0);
    let mut counts = Vec::new();
    while world.call(1, deletion).outcome.is_none() {
        let sent_at = world.now;
        let ends = [0, KEYS - 1].map(key);
        let read = world.execute(0, &Request::of(&ends.each_ref().map(|key| Op::get(key))));
        assert_eq!(control(&mut world, Control::KeepAlive(lease)), Ok(()));
        counts.push(read.lines.len() - 2);
        longest = longest.max(world.now.since(sent_at));
        world.run_for(Duration::from_millis(10));
    }
    assert!(
        longest.times(5) < world.now.since(began),
        "{longest:?} of {:?}",
        world.now.since(began)
    );
    assert!(
        counts.is_sorted_by(|one, next| one >= next) && !counts.contains(&1),
        "{counts:?}"
    );
}

#[test]
fn keepalive_during_large_delete_survives_failover() {
    for wait_ms in [5, 60, 120] {
        let mut world = world(8000, Machine::SMALLEST);
        let (deletion, lease) = begin_deletion(&mut world, 60_000);
        world.run_for(Duration::from_millis(wait_ms));
        assert_eq!(control(&mut world, Control::KeepAlive(lease)), Ok(()));
        assert!(world.call(1, deletion).outcome.is_none(), "{wait_ms}");
        world.fail_over();
        let (_, left_ms) = world
            .execute(0, &Request::Control(Control::Leases(LeaseId::NONE)))
            .lease
            .unwrap();
        assert!(left_ms > 59_000, "{wait_ms}: {left_ms}");
        world.run_until(|world| world.call(1, deletion).result.is_some());
        assert_eq!(world.call(1, deletion).lines, [format!("done {KEYS} false")]);
        world.fail_over();
        assert!(exists(&mut world, b"alive") && !exists(&mut world, &key(KEYS - 1)));
    }
}
