//! In format 4, history uses the free space and yields to puts.

use ostrakon_core::Duration;
use ostrakon_core::store::*;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::world::World;

use crate::private::status;
use crate::quota::{Shape, large, usage};
use crate::scenarios::{control, put};

static VALUE: [u8; 20_000] = [7; _];

/// Overwrites one key with this percentage of the quota. Returns the last revision.
fn churn(world: &mut World, percent: u64) -> u64 {
    let puts = world.layout.capacity_bytes() * percent / 100 / VALUE.len() as u64;
    let revision: u64 = (0..puts).fold(0, |_, _| put(world, b"busy", &VALUE));
    world.run_for(Duration::from_secs(11));
    revision
}

#[test]
fn history_fills_the_free_space_without_raising_the_usage() {
    let mut world = large(900);
    churn(&mut world, 85);
    let before = usage(&mut world);
    assert_eq!(
        (before.oldest, status(&mut world).young_revisions_dropped),
        (1, 0)
    );
    churn(&mut world, 150);
    let after = usage(&mut world);
    assert!(after.used_bytes == before.used_bytes && after.used_bytes < 30_000);
    assert!((before.history_bytes..=after.history_bytes_max).contains(&after.history_bytes));
    assert_eq!(status(&mut world).young_revisions_dropped, after.oldest - 1);
}

#[test]
fn puts_shrink_history_but_fragmentation_does_not() {
    let mut world = large(900);
    churn(&mut world, 120);
    Shape::random(20, 300).fill(&mut world, 0..u32::MAX);
    world.run_for(Duration::from_secs(1));
    let full = usage(&mut world);
    assert!(full.used_bytes * 100 > full.used_bytes_max * 99, "{full:?}");
    assert!(full.history_bytes * 100 > full.used_bytes_max * 4, "{full:?}");
}

#[test]
fn dropped_revision_count_excludes_old_and_compacted_history() {
    for (seconds, compacts, is_counted) in [(270, false, true), (300, false, false), (0, true, false)] {
        let mut world = large(900);
        let revision = churn(&mut world, 70);
        world.run_for(Duration::from_secs(seconds));
        if compacts {
            control(&mut world, Control::Compact(revision)).unwrap();
        }
        churn(&mut world, 70);
        assert!(usage(&mut world).oldest > 1);
        assert_eq!(
            status(&mut world).young_revisions_dropped > 0,
            is_counted,
            "{seconds} s"
        );
    }
}

#[test]
fn fixed_size_history_neither_grows_nor_shrinks() {
    const SIZE: u64 = 500_000;
    let mut world = World::new(1, large(900).layout.with_history(SIZE), Machine::LARGE, 1);
    let revision = churn(&mut world, 70);
    let shape = Shape::sorted(20, 3000);
    let has_size = |usage: Usage| (SIZE * 9 / 10..=SIZE).contains(&usage.history_bytes);
    assert!(has_size(usage(&mut world)) && status(&mut world).young_revisions_dropped > 0);
    let count = shape.fill(&mut world, 0..u32::MAX);
    let full = usage(&mut world);
    assert!(
        has_size(full) && full.used_bytes * 100 > full.used_bytes_max * 99,
        "{full:?}"
    );
    control(&mut world, Control::Compact(revision)).unwrap();
    assert!(shape.fill(&mut world, count..u32::MAX) > count + 100);
}

#[test]
fn deletions_that_outgrow_the_history_report_exact_counts() {
    let mut world = large(900);
    let count = Shape::sorted(200, 20).fill(&mut world, 0..u32::MAX);
    world.stop_cleanly();
    world.elect();
    let first_256 = [&[b'x'; 196][..], &[0; 3]].concat();
    let deletions = [Keys::Prefix(&first_256), Keys::One(b"none"), Keys::From(&[])].map(|keys| Op::Delete {
        keys,
        previous: false,
    });
    let call = world.execute(0, &Request::of(&deletions));
    assert_eq!(
        call.lines,
        [256, 0, count - 256].map(|count| format!("done {count} false"))
    );
    assert_eq!(usage(&mut world).oldest, call.outcome.unwrap().0);
}

#[test]
fn large_put_succeeds_after_delete_that_fills_store() {
    let mut world = World::new(
        1,
        Layout::plan_large(1700, Some(400_000)).unwrap(),
        Machine::LARGE,
        1,
    );
    Shape::sorted(400, 0).fill(&mut world, 0..2700);
    // Each of four generations keeps a zone of free pages.
    for _ in 0..3 {
        world.fail_over();
        usage(&mut world);
    }
    let value = vec![1; 390_000];
    let previous = false;
    let ops = [
        Op::Delete {
            keys: Keys::From(&[]),
            previous,
        },
        Op::put(b"k", &value),
    ];
    let call = world.execute(0, &Request::of(&ops));
    assert_eq!(call.result, Some(Ok(())));
    assert_eq!(call.lines, ["done 2700 false", "done 1 false"]);
}

/// Each deletion leaves a tombstone before the first entry, until its history is collected.
#[test]
fn firmware_lists_a_queue_with_as_many_reads_on_any_volume() {
    let reads = [4 << 20, 32 << 20].map(|volume_bytes: u64| {
        let layout = Layout::plan_for(volume_bytes / 4096, 2_000).unwrap();
        let mut world = World::new(1, layout, Machine::SMALLEST, 1);
        let entry = |number: u32| format!("events/{number:0100}").into_bytes();
        // A new leader collects no history in its first ten seconds.
        put(&mut world, &entry(0), b"an event");
        world.run_for(Duration::from_secs(11));
        for number in 20..3_000 {
            put(&mut world, &entry(number), b"an event");
            let oldest = entry(number - 20);
            let delete = Op::Delete {
                keys: Keys::One(&oldest),
                previous: false,
            };
            world.execute(0, &Request::of(&[delete]));
        }

        // A new leader has an empty cache.
        world.stop_cleanly();
        put(&mut world, b"other", b"");
        let before = world.device.reads;
        let list = Op::Range(Range::of(Keys::Prefix(b"events/")));
        assert_eq!(world.execute(0, &Request::of(&[list])).lines.len(), 21);
        world.device.reads - before
    });
    assert!(reads[1] <= reads[0] + reads[0] / 4, "{reads:?}");
}
