//! S8: an evicted mount that is admitted again repeats no request, and a mount that reuses an ID gets none
//! of its results.

use ostrakon_core::Duration;
use ostrakon_core::server::stream::Caller;
use ostrakon_core::store::*;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::responses::USED_LANES;
use ostrakon_store_tests::world::{World, rid};

use crate::scenarios::{exists, put, world};

/// A put is executed, but its response is lost, and its mount is evicted. The next leader has lost the client
/// table, and admits the mount. Returns the put's result and the key.
fn readmit(world: &mut World) -> (Result<(), Failure>, String) {
    put(world, b"earlier", b"");
    world.nodes[0].is_receive_paused = true;
    let call = world.begin(0, &Request::of(&[Op::put(b"k", b"")]));
    world.run_for(Duration::from_secs(1));
    world.evict(0);
    world.run_for(Duration::from_secs(1));
    world.fail_over();
    (world.nodes[0].is_mounted, world.nodes[0].is_receive_paused) = (true, false);
    world.run_until(|world| world.call(0, call).result.is_some());
    (
        world.call(0, call).result.unwrap(),
        world.execute(1, &Request::of(&[Op::get(b"k")])).lines.remove(0),
    )
}

#[test]
fn ended_session_rejects_request_and_new_session_opens() {
    let mut world = world(1000, Machine::LARGE);
    assert_eq!(
        readmit(&mut world),
        (Err(Failure::NoStore), "Found k c3 m3 v1 l0 ".to_owned())
    );
    assert_eq!(put(&mut world, b"later", b""), 4);
}

/// An eviction may come while one lane has its session, and another one still opens it.
#[test]
fn eviction_never_duplicates_request() {
    for seed in 0..300 {
        let mut world = world(1000, Machine::LARGE);
        world.run_until(World::has_one_leader);
        world.rng.seed(seed);
        let calls = [b"a", b"b", b"c"].map(|key| world.begin(0, &Request::of(&[Op::put(key, b"")])));
        world.step();
        world.nodes[0].client.hold(Lane(0), true);
        for _ in 0..seed % 60 {
            world.step();
        }
        world.evict(0);
        world.run_for(Duration::from_millis(100));
        world.nodes[0].is_mounted = true;
        for first_only in [true, false] {
            for lane in USED_LANES {
                world.nodes[0].client.hold(lane, first_only && lane > Lane(0));
            }
            world.run_for(Duration::from_millis(100));
        }
        assert!(
            calls.iter().all(|&call| world.call(0, call).result.is_some()),
            "{seed}"
        );
        let lines = world
            .execute(1, &Request::of(&[Op::Range(Range::of(Keys::From(&[])))]))
            .lines;
        assert!(
            lines.iter().all(|line| !line.contains(" v2 ")),
            "{seed}: {lines:?}"
        );
    }
}

#[test]
fn node_with_reused_id_inherits_no_result() {
    for fails_over in [false, true] {
        let mut world = world(1000, Machine::LARGE);
        world.shared_rid = Some(rid(0));
        put(&mut world, b"first boot", b"");
        if fails_over {
            world.fail_over();
        }

        for _ in 0..3 {
            let call = world.execute(1, &Request::of(&[Op::put(b"second boot", b"")]));
            assert_eq!(call.result, Some(Err(Failure::NoStore)));
        }
        assert!(world.nodes[1].client.has_reused_rid());
        assert!(!exists(&mut world, b"second boot"));
    }
}

/// Three lanes race to open the session, and any of their requests or responses may be lost.
#[test]
fn reconnect_is_never_taken_for_reused_id() {
    for seed in 0..300 {
        let mut world = world(1000, Machine::LARGE);
        world.run_until(World::has_one_leader);
        world.rng.seed(seed);
        let calls = [b"a", b"b", b"c"].map(|key| world.begin(0, &Request::of(&[Op::put(key, b"")])));
        world.step();
        world.nodes[0].client.hold(Lane(0), true);

        for _ in 0..3 {
            for _ in 0..seed % 60 {
                world.step();
            }
            world.disconnect(0);
        }
        world.run_for(Duration::from_millis(100));
        world.nodes[0].client.hold(Lane(0), false);

        for call in calls {
            assert_eq!(world.finish(0, call).result, Some(Ok(())), "{seed}");
        }
        assert!(!world.nodes[0].client.has_reused_rid(), "{seed}");
    }
}

/// The failover comes at every step of three puts, of which the last is on a wide lane.
#[test]
fn failover_to_a_leader_without_wide_lanes_repeats_no_put() {
    let mut failed_versions = std::collections::BTreeSet::new();
    for steps in 0..120 {
        let mut world = world(1000, Machine::LARGE);
        put(&mut world, b"opens the session", b"");
        let keys: [&[u8]; 3] = [b"a", b"b", b"c"];
        let calls = keys.map(|key| world.begin(0, &Request::of(&[Op::put(key, b"")])));
        for _ in 0..steps {
            world.step();
        }
        world.fail_over();
        world.disconnect(0);
        world.has_wide_lanes = false;

        for (key, call) in keys.into_iter().zip(calls) {
            let result = world.finish(0, call).result.unwrap();
            let found = world.execute(1, &Request::of(&[Op::get(key)])).lines.remove(0);
            let version = found
                .split(' ')
                .find(|word| word.starts_with('v'))
                .unwrap_or("none");
            match result {
                Ok(()) => assert_eq!(version, "v1", "{steps}"),
                Err(failure) => {
                    assert_eq!((key, failure), (&b"c"[..], Failure::NoStore), "{steps}");
                    failed_versions.insert(version.to_owned());
                }
            }
        }
    }
    assert_eq!(failed_versions, ["none", "v1"].map(str::to_owned).into());
}
