//! The smallest cache of a volume serves the deepest tree, and the largest deletion.

use ostrakon_core::store::*;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::world::{World, rid};

use crate::scenarios::{key, put};

const ALL: Op<'_> = Op::Delete {
    keys: Keys::From(&[]),
    previous: false,
};

fn smallest() -> Layout {
    Layout::plan_for(Layout::plan_for(0, 0).unwrap_err(), 0).unwrap()
}

#[test]
fn minimum_cache_scales_with_store_size() {
    let pages =
        [893, 1917, 16_384, 1 << 30].map(|blocks| Layout::plan_for(blocks, 0).unwrap().cache_pages_min());
    assert_eq!((smallest().cache_pages_min(), pages), (14, [17, 20, 26, 35]));
}

/// Keys that differ only at their end make the longest separators.
#[test]
fn longest_keys_fill_and_empty_store_with_smallest_cache() {
    for layout in [smallest(), Layout::plan_for(893, 0).unwrap()] {
        for step in [1, 7919, 99_999] {
            let mut world = World::new(step, layout, Machine::SMALLEST, 1);
            let long = |number: u64| [vec![b'x'; KEY_BYTES_MAX - 9], key(number * step % 100_000)].concat();
            let fits = |&number: &u64| {
                world
                    .execute(0, &Request::of(&[Op::put(&long(number), &[1; 300])]))
                    .outcome
                    .is_some()
            };
            let count = (0..).take_while(fits).count();
            let usage = world.execute(0, &Request::Control(Control::Usage)).usage.unwrap();
            assert!(
                usage.used_bytes + 2 * 4096 > usage.used_bytes_max,
                "only the room ends the puts: {usage:?}"
            );
            world.fail_over();
            let call = world.execute(0, &Request::of(&[ALL]));
            assert_eq!(
                (call.result, call.lines),
                (Some(Ok(())), vec![format!("done {count} false")])
            );
            put(&mut world, &long(0), b"");
        }
    }
}

#[test]
fn range_delete_exceeding_history_capacity_succeeds() {
    for before in [None, Some(Op::put(b"a", b""))] {
        let mut world = World::new(1, smallest(), Machine::SMALLEST, 1);
        for number in 0..1000 {
            put(&mut world, &key(number), &[1; 160]);
        }
        let call = world.execute(
            0,
            &Request::of(&before.into_iter().chain([ALL]).collect::<Vec<_>>()),
        );
        assert_eq!(call.result, Some(Ok(())));
        // Only the count of the first change is known without the history.
        assert_eq!(
            call.lines.last().unwrap(),
            before.map_or("done 1000 false", |_| "done 0 true")
        );
        assert_eq!(
            crate::corruption::read_all(&mut world, 0, false).lines,
            ["done 0 false"]
        );
    }
}

/// `blocks` is the size of the largest store that a cache of `pages` serves.
fn run_concurrent_work(blocks: u64, pages: usize) {
    let layout = Layout::plan_for(blocks, 2000).unwrap();
    assert_eq!(layout.cache_pages_min(), pages);
    let mut world = World::new(
        blocks,
        layout,
        Machine {
            calls: 8,
            ..Machine::SMALLEST
        },
        2,
    );
    let mut refusals = 0;
    world.begin(
        1,
        &Request::Watch(Watch {
            keys: Keys::From(&[]),
            from: 0,
            previous: true,
        }),
    );
    for round in 0..2 * blocks {
        let calls = [0, 0, 0, 1, 1].map(|node| {
            let key = [vec![b'x'; KEY_BYTES_MAX - 9], key(world.rng.u64(..10_000))].concat();
            let value = vec![1; [0, 320, 1200][world.rng.usize(..3)]];
            let near = Keys::Prefix(&key[..KEY_BYTES_MAX - 2]);
            let op = match world.rng.u32(..2000) {
                0 => Op::Delete {
                    keys: Keys::From(&key),
                    previous: false,
                },
                1..40 => Op::Delete {
                    keys: near,
                    previous: true,
                },
                40..300 => Op::Range(Range::of(near)),
                300..700 => Op::Put {
                    key: &key,
                    value: &value,
                    lease: LeaseId::of_mount(rid(node)),
                    previous: true,
                },
                _ => Op::put(&key, &value),
            };
            (node, world.begin(node, &Request::of(&[op])))
        });
        if round % 300 == 0 {
            world.fail_over();
        }
        for (node, call) in calls {
            let mut steps = 0..3_000_000;
            while world.call(node, call).result.is_none() {
                steps.next().expect("no livelock");
                world.step();
            }
            refusals += u32::from(world.call(node, call).result == Some(Err(Failure::Full)));
        }
    }
    assert!(refusals > 100, "{refusals}");
    world.evict(1);
    assert_eq!(world.execute(0, &Request::of(&[ALL])).result, Some(Ok(())));
    put(&mut world, b"k", b"");
}

/// Requests, responses, a watch, garbage collection and packing compete for the cache of a store that is
/// often full. None may keep evicting the pages of another.
#[test]
fn concurrent_work_on_the_longest_keys_makes_progress() {
    run_concurrent_work(535, 14);
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn concurrent_work_makes_progress_in_a_larger_store() {
        run_concurrent_work(1110, 17);
    }
}
