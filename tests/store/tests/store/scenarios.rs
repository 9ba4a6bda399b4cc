//! Single properties of the store.

use ostrakon_core::Duration;
use ostrakon_core::store::*;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::responses::abbreviate;
use ostrakon_store_tests::world::{World, rid};

pub(crate) fn world(blocks: u64, machine: Machine) -> World {
    World::new(1, Layout::plan(blocks).unwrap(), machine, 2)
}

pub(crate) fn second_format(blocks: u64, machine: Machine) -> World {
    World::new(1, Layout::plan(blocks).unwrap().in_second_format(), machine, 2)
}

pub(crate) fn put(world: &mut World, key: &[u8], value: &[u8]) -> u64 {
    let call = world.execute(0, &Request::of(&[Op::put(key, value)]));
    assert_eq!(call.result, Some(Ok(())));
    call.outcome.unwrap().0
}

pub(crate) fn key(number: u64) -> Vec<u8> {
    format!("key{number:06}").into_bytes()
}

pub(crate) fn exists(world: &mut World, key: &[u8]) -> bool {
    world.execute(0, &Request::of(&[Op::get(key)])).lines.len() == 2
}

pub(crate) fn put_with(world: &mut World, node: usize, key: &[u8], lease: LeaseId) -> Result<(), Failure> {
    let put = Op::Put {
        key,
        value: b"",
        lease,
        previous: false,
    };
    world.execute(node, &Request::of(&[put])).result.unwrap()
}

pub(crate) fn control(world: &mut World, control: Control) -> Result<(), Failure> {
    world.execute(0, &Request::Control(control)).result.unwrap()
}

pub(crate) fn grant(world: &mut World, time_ms: u64) -> LeaseId {
    world
        .execute(0, &Request::Control(Control::Grant(time_ms)))
        .lease
        .unwrap()
        .0
}

#[test]
fn large_value_round_trips_across_failovers() {
    let mut world = world(20_000, Machine::LARGE);
    let value: Vec<_> = (0..3 << 19).map(|_| world.rng.u8(..)).collect();
    let call = world.begin(0, &Request::of(&[Op::put(b"k", &value), Op::get(b"k")]));
    let mut crashes = 0;
    while world.call(0, call).result.is_none() {
        for _ in 0..500 + 700 * crashes {
            world.step();
        }
        world.fail_over();
        crashes += 1;
    }
    assert!(crashes > 5);
    let found = format!("Found k c2 m2 v1 l0 {}", abbreviate(&value));
    assert_eq!(
        world.call(0, call).lines,
        ["done 1 false", &found, "done 1 false"]
    );
}

#[test]
fn store_of_format_1_is_not_served_and_stays_unchanged() {
    let layout = Layout::plan(1000).unwrap().in_first_format().unwrap();
    let mut world = World::new(1, layout, Machine::LARGE, 1);

    let call = world.execute(0, &Request::of(&[Op::put(b"k", b"")]));

    assert_eq!((call.result, world.writes), (Some(Err(Failure::NoStore)), 0));
}

/// A lease scan may begin between the decision on a grant and its row.
#[test]
fn delayed_lease_grant_still_expires() {
    let mut world = world(1000, Machine::SMALLEST);
    for round in 0..30 {
        // This record leaves too little space in its last block for the next one.
        let value = vec![0; 19_870];
        let fills_log_buffer = world.begin(1, &Request::of(&[Op::put(b"k", &value)]));
        for _ in 0..30 + round {
            world.step();
        }
        let call = world.begin(0, &Request::Control(Control::Grant(1)));
        while world.call(0, call).result.is_none() || world.call(1, fills_log_buffer).result.is_none() {
            world.now += Duration::from_millis(60);
            world.step();
        }
        world.run_for(Duration::from_millis(200));
        let (lease, _) = world.call(0, call).lease.unwrap();
        assert_eq!(
            control(&mut world, Control::KeepAlive(lease)),
            Err(Failure::NoSuchLease)
        );
    }
}

#[test]
fn lease_listing_is_paginated() {
    let mut world = world(1000, Machine::SMALLEST);
    let granted: Vec<_> = (0..150)
        .map(|_| format!("lease {}", grant(&mut world, 60_000).0))
        .collect();
    let mut listed = Vec::new();
    let mut above = LeaseId::NONE;
    loop {
        let mut call = world.execute(0, &Request::Control(Control::Leases(above)));
        let end = call.lines.pop().unwrap();
        listed.extend(call.lines);
        if end.ends_with("false") {
            break;
        }
        above = call.lease.unwrap().0;
    }
    assert_eq!(listed, granted);
}

#[test]
fn session_keys_are_deleted_even_across_failover() {
    for leader_crashes in [false, true] {
        let mut world = world(1000, Machine::SMALLEST);
        let [own, other] = [0, 1].map(|node| LeaseId::of_mount(rid(node)));
        assert_eq!(
            put_with(&mut world, 0, b"stolen", other),
            Err(Failure::NoSuchLease)
        );
        assert_eq!(put_with(&mut world, 0, b"stays", own), Ok(()));
        assert_eq!(put_with(&mut world, 1, b"goes", other), Ok(()));
        world.evict(1);
        if leader_crashes {
            world.fail_over();
        }
        world.run_for(Duration::from_millis(100));
        assert!(exists(&mut world, b"stays") && !exists(&mut world, b"goes"));
    }
}

#[test]
fn full_store_refuses_puts_and_still_deletes_and_compacts() {
    // Small values leave the most history when they are deleted.
    for (value_bytes, keys_per_put) in [(3000, 1), (0, 20)] {
        let mut world = World::new(
            1,
            Layout::plan_for(500, 4000).unwrap().with_history(u64::MAX),
            Machine::SMALLEST,
            1,
        );
        let value = vec![1; value_bytes];
        let mut next = 0;
        let mut fill = |world: &mut World| loop {
            let keys: Vec<_> = (next..next + keys_per_put)
                .map(|number| key(number * 7919 % 100_000))
                .collect();
            next += keys_per_put;
            let call = world.execute(
                0,
                &Request::of(&keys.iter().map(|key| Op::put(key, &value)).collect::<Vec<_>>()),
            );
            let Some((revision, _)) = call.outcome else {
                assert_eq!(call.result, Some(Err(Failure::Full)));
                return next;
            };
            assert_eq!(control(world, Control::Compact(revision)), Ok(()));
        };
        let first = fill(&mut world);
        let delete = Op::Delete {
            keys: Keys::From(&[]),
            previous: false,
        };
        let (revision, _) = world.execute(0, &Request::of(&[delete])).outcome.unwrap();
        world.fail_over();
        assert_eq!(control(&mut world, Control::Compact(revision)), Ok(()));
        let second = fill(&mut world) - first;
        assert!(first > 150 && second > first * 9 / 10, "{first} {second}");
    }
}

/// Each lane of each mount keeps a result, and a compaction adds one even to a full store.
#[test]
fn cached_results_of_many_clients_leave_space_to_delete() {
    let mut world = World::new(1, Layout::plan_for(500, 4000).unwrap(), Machine::LARGE, 2);
    let is_put = |world: &mut World, number| {
        world
            .execute(0, &Request::of(&[Op::put(&key(number), &[1; 3000])]))
            .result
            == Some(Ok(()))
    };
    let keys = (0..).take_while(|&number| is_put(&mut world, number)).count() as u64;
    let refusal = (2..20_000).find_map(|mount| {
        world.shared_rid = Some(rid(mount));
        world.nodes[1].client = Client::new(Default::default());
        world
            .execute(1, &Request::Control(Control::Compact(keys + 1)))
            .result
            .unwrap()
            .err()
    });
    assert_eq!(refusal, Some(Failure::Full));
    let delete = Op::Delete {
        keys: Keys::From(&[]),
        previous: false,
    };
    world.shared_rid = Some(rid(0));
    assert_eq!(
        world.execute(0, &Request::of(&[delete])).outcome,
        Some((keys + 2, true))
    );
    assert!(!exists(&mut world, &key(0)));
}

#[test]
fn paused_reader_keeps_snapshot_without_blocking_others() {
    let mut world = World::new(
        1,
        Layout::plan(4000).unwrap().with_history(0),
        Machine::SMALLEST,
        2,
    );
    for number in 0..100 {
        put(&mut world, &key(number), &[1; 200]);
    }
    let everything = [Op::Range(Range::of(Keys::From(&[])))];
    let expected = world.execute(1, &Request::of(&everything)).lines;
    let call = world.begin(1, &Request::of(&everything));
    world.run_until(|world| !world.call(1, call).lines.is_empty());
    let lane = world.lane(1, call);
    world.nodes[1].client.hold(lane, true);
    for number in 0..200 {
        put(&mut world, &key(number), b"later");
    }
    world.run_for(Duration::from_secs(20));
    assert!(world.call(1, call).lines.len() < 50);
    world.nodes[1].client.hold(lane, false);
    world.run_until(|world| world.call(1, call).result.is_some());
    assert_eq!(world.call(1, call).lines, expected);
}

#[test]
fn historical_read_pins_history_across_failover() {
    let mut world = world(4000, Machine::SMALLEST);
    let revision = (0..100)
        .map(|number| put(&mut world, &key(number), &[1; 200]))
        .last()
        .unwrap();
    let newest = (0..100)
        .map(|number| put(&mut world, &key(number), b"later"))
        .last()
        .unwrap();
    let call = world.begin(
        1,
        &Request::of(&[Op::Range(Range {
            revision,
            ..Range::of(Keys::From(&[]))
        })]),
    );
    world.run_until(|world| world.call(1, call).lines.len() > 5);
    world.fail_over();
    world.run_until(|world| world.call(1, call).lines.len() > 30);
    let lane = world.lane(1, call);
    world.nodes[1].client.hold(lane, true);
    assert_eq!(control(&mut world, Control::Compact(newest)), Ok(()));
    world.run_for(Duration::from_secs(20));
    world.nodes[1].client.hold(lane, false);
    world.run_until(|world| world.call(1, call).result.is_some());
    assert_eq!(world.call(1, call).lines.len(), 101);
}

#[test]
fn idle_watch_survives_compaction_and_failover() {
    let mut world = World::new(
        1,
        Layout::plan(1000).unwrap().with_history(20_000),
        Machine::LARGE,
        2,
    );
    let watch = Watch {
        keys: Keys::One(b"quiet"),
        from: 1,
        previous: false,
    };
    let call = world.begin(1, &Request::Watch(watch));
    world.run_for(Duration::from_secs(11));
    for _ in 0..600 {
        put(&mut world, b"busy", &[0; 100]);
    }
    world.run_for(Duration::from_secs(1));
    let result = world.execute(0, &Request::Watch(watch)).result;
    assert!(
        matches!(result, Some(Err(Failure::Compacted(500..)))),
        "{result:?}"
    );
    world.fail_over();
    put(&mut world, b"quiet", b"now");
    world.run_for(Duration::from_secs(1));
    assert_eq!(world.call(1, call).lines, ["Put quiet c602 m602 v1 l0 now"]);
}

#[test]
fn request_beyond_a_limit_is_rejected() {
    let mut world = world(1000, Machine::SMALLEST);
    let long = vec![0; 1 << 20];
    let at = |revision| {
        Op::Range(Range {
            revision,
            ..Range::of(Keys::One(b"k"))
        })
    };
    let revision = put(&mut world, b"k", b"");
    assert_eq!(control(&mut world, Control::Compact(revision)), Ok(()));
    for (ops, failure) in [
        (&[Op::put(b"", b"")][..], Failure::Malformed),
        (&[Op::put(&long[..=KEY_BYTES_MAX], b"")], Failure::Malformed),
        (&[Op::get(b"k"); LIST_LENGTH_MAX + 1], Failure::Malformed),
        (&[Op::put(b"k", &long)], Failure::TooLong(31 * 4096)),
        (&[Op::put(b"k", b""), at(3)], Failure::Future(2)),
        (&[Op::put(b"k", b""), at(1)], Failure::Compacted(2)),
    ] {
        assert_eq!(world.execute(0, &Request::of(ops)).result, Some(Err(failure)));
    }
    assert_eq!(put(&mut world, b"k", b""), revision + 1);
}

#[test]
fn recovery_reads_barely_grow_with_store_size() {
    let reads = [200, 20_000].map(|keys| {
        let mut world = world(8000, Machine::LARGE);
        for first in (0..keys).step_by(100) {
            let keys: Vec<_> = (first..first + 100).map(key).collect();
            world.execute(
                0,
                &Request::of(&keys.iter().map(|key| Op::put(key, &[1; 100])).collect::<Vec<_>>()),
            );
        }
        world.fail_over();
        let before = world.device.reads;
        world.run_until(World::has_one_leader);
        world.device.reads - before
    });
    assert!(reads[1] < reads[0] + 150, "{reads:?}");
}
