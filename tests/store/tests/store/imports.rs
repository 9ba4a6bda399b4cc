//! The mark of an unfinished import: other clients see none of its keys, or all of them.

use ostrakon_core::Duration;
use ostrakon_core::store::*;
use ostrakon_seeds::seeds;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::world::World;

use crate::corruption::leaves_with;
use crate::private::extension;
use crate::scenarios::{exists, grant, key, put, put_with, world};

const IMPORTER: usize = 0;
const READER: usize = 1;
const KEY_COUNT: u64 = 30;

const REFUSED: Option<Result<(), Failure>> = Some(Err(Failure::UNFINISHED_IMPORT));

fn with_reader(mut world: World) -> World {
    world.nodes[READER].client.application.accepts_unfinished_import = false;
    world
}

fn watch_all() -> Request<'static> {
    Request::Watch(Watch {
        keys: Keys::Prefix(b""),
        from: 1,
        previous: false,
    })
}

fn set_mark(world: &mut World, value: &[u8]) {
    let slot = IMPORT_SLOT;
    let call = extension(world, Extension::SetPrivate { slot, value });
    assert_eq!(call.result, Some(Ok(())));
}

/// Performs the step, while the reader counts the keys and a random fault may happen. Returns that count, or
/// `None` if it was refused.
fn count_during(world: &mut World, step: impl FnOnce(&mut World)) -> Option<u64> {
    let count = Range {
        detail: Detail::Keys,
        ..Range::of(Keys::Prefix(b""))
    };
    let call = world.begin(READER, &Request::of(&[Op::Range(count)]));
    for _ in 0..world.rng.usize(..20) {
        world.step();
    }

    match world.rng.u8(..8) {
        0 => world.fail_over(),
        1 => world.disconnect(READER),
        2 => world.disconnect(IMPORTER),
        3 => world.await_idle_checkpoint(),
        _ => {}
    }
    step(world);

    let call = world.finish(READER, call);
    if call.result == REFUSED {
        return None;
    }
    assert_eq!(call.result, Some(Ok(())));
    // The last line ends the range.
    Some(call.lines.len() as u64 - 1)
}

#[test]
fn reader_never_sees_a_part_of_an_import() {
    for seed in seeds(0..24) {
        let layouts = [Layout::plan_for(1000, 16_000), Layout::plan_large(1000, None)];
        let layout = layouts[seed as usize % 2].unwrap();
        let machine = Machine {
            pages: layout.cache_pages_min(),
            ..Machine::SMALLEST
        };
        let mut world = with_reader(World::new(seed, layout, machine, 2));
        assert_eq!(count_during(&mut world, |_| {}), Some(0), "{seed}");
        let watch = world.begin(READER, &watch_all());
        world.run_for(Duration::from_millis(100));

        let count = count_during(&mut world, |world| set_mark(world, b"input"));
        assert!(matches!(count, None | Some(0)), "{seed}: {count:?}");

        for number in 0..KEY_COUNT {
            let count = count_during(&mut world, |world| {
                put(world, &key(number), &[1; 3000]);
            });
            assert_eq!(count, None, "{seed}");
        }

        let watch = world.finish(READER, watch);
        assert_eq!((watch.result, watch.lines.len()), (REFUSED, 0), "{seed}");

        let count = count_during(&mut world, |world| set_mark(world, b""));
        assert!(matches!(count, None | Some(KEY_COUNT)), "{seed}: {count:?}");
        assert_eq!(count_during(&mut world, |_| {}), Some(KEY_COUNT), "{seed}");
    }
}

#[test]
fn lease_does_not_age_while_the_mark_is_set() {
    const TTL: Duration = Duration::from_secs(2);
    for seed in seeds(0..12) {
        let layouts = [Layout::plan_for(1000, 16_000), Layout::plan_large(1000, None)];
        let layout = layouts[seed as usize % 2].unwrap();
        let machine = Machine {
            pages: layout.cache_pages_min(),
            ..Machine::SMALLEST
        };
        let mut world = World::new(seed, layout, machine, 2);
        set_mark(&mut world, b"input");
        let lease = grant(&mut world, TTL.as_millis_ceil());
        put_with(&mut world, IMPORTER, b"lock", lease).unwrap();

        for number in 0..8 {
            match world.rng.u8(..4) {
                0 => world.fail_over(),
                1 => world.await_idle_checkpoint(),
                2 => _ = put(&mut world, &key(number), &[1; 15_000]),
                _ => _ = extension(&mut world, Extension::SetPrivate { slot: 1, value: b"v" }),
            }
            world.run_for(TTL.times(2));
            assert!(exists(&mut world, b"lock"), "{seed}");
        }

        set_mark(&mut world, b"");
        world.run_for(Duration::from_millis(1500));
        assert!(exists(&mut world, b"lock"), "{seed}");
        world.run_for(TTL);
        assert!(!exists(&mut world, b"lock"), "{seed}");
    }
}

#[test]
fn mark_refuses_keys_and_leases_but_not_the_usage() {
    let mut world = with_reader(world(1000, Machine::LARGE));
    set_mark(&mut world, b"input");
    let revision = put(&mut world, b"k", b"");

    for request in [
        Request::of(&[Op::get(b"k")]),
        Request::of(&[Op::put(b"k", b"other")]),
        watch_all(),
        Request::Control(Control::Grant(1000)),
        Request::Control(Control::KeepAlive(LeaseId(1))),
        Request::Control(Control::Leases(LeaseId::NONE)),
    ] {
        assert_eq!(world.execute(READER, &request).result, REFUSED, "{request:?}");
    }

    for request in [Request::Control(Control::Usage), Request::of(&[])] {
        let call = world.execute(READER, &request);
        assert_eq!(
            (call.result, call.outcome),
            (Some(Ok(())), Some((revision, true)))
        );
    }
}

#[test]
fn retry_of_a_write_from_before_the_mark_gets_its_result() {
    let mut world = with_reader(world(1000, Machine::LARGE));
    world.execute(READER, &Request::of(&[Op::put(b"k", b"first")]));
    world.nodes[READER].is_receive_paused = true;
    let call = world.begin(READER, &Request::of(&[Op::put(b"k", b"second")]));
    world.run_for(Duration::from_millis(100));

    set_mark(&mut world, b"input");
    world.fail_over();
    world.nodes[READER].is_receive_paused = false;

    assert_eq!(world.finish(READER, call).result, Some(Ok(())));
}

#[test]
fn corrupt_page_of_the_mark_leaves_intact_keys_readable() {
    let mut world = with_reader(world(1000, Machine::LARGE));
    let value = b"the gateway's members";
    extension(&mut world, Extension::SetPrivate { slot: 1, value });
    for number in 0..KEY_COUNT {
        put(&mut world, &key(number), &[1; 300]);
    }
    world.await_idle_checkpoint();

    let leaves = leaves_with(&world, value);
    assert!(!leaves.is_empty());
    world.device.unreadable.extend(leaves);
    world.fail_over();

    let last = key(KEY_COUNT - 1);
    let call = world.execute(READER, &Request::of(&[Op::get(&last)]));
    assert_eq!((call.result, call.value), (Some(Ok(())), vec![1; 300]));
}
