//! Corrupt and unreadable blocks.

use ostrakon_core::Duration;
use ostrakon_core::format::Kind;
use ostrakon_core::store::*;
use ostrakon_store_tests::device::Device;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::responses::Call;
use ostrakon_store_tests::world::{World, rid};

use crate::scenarios::{control, exists, key, put, put_with, second_format, world};

pub(crate) const KEYS: u64 = 150;

/// A store with several checkpoints behind it, and some records in its log.
pub(crate) fn filled() -> World {
    // A smaller cache makes more checkpoints, and leaves less in the log.
    let mut world = world(
        1000,
        Machine {
            pages: CACHE_PAGES_MIN,
            ..Machine::SMALLEST
        },
    );
    for number in 0..KEYS {
        put(&mut world, &key(number * 7 % KEYS), &vec![7; number as usize * 3]);
    }
    world.run_for(Duration::from_millis(100));
    world
}

pub(crate) fn restart_on(world: &mut World, device: &Device) {
    world.crash();
    world.late.clear();
    (world.device, world.notices) = (device.clone(), Vec::new());
    world.elect();
}

pub(crate) fn read_all(world: &mut World, revision: u64, salvage: bool) -> Call {
    let range = Range {
        revision,
        salvage,
        ..Range::of(Keys::From(&[]))
    };
    world.execute(0, &Request::of(&[Op::Range(range)]))
}

pub(crate) fn has_kind(block: &[u8], kind: Kind) -> bool {
    block[10] == kind as u8
}

/// Corrupts each block in turn.
#[test]
fn corrupt_block_never_yields_wrong_data() {
    let mut world = filled();
    let expected = read_all(&mut world, 0, false).lines;
    let intact = world.device.clone();
    let mut failed = 0;
    let mut stuck = 0;
    for &at in intact.blocks.keys() {
        restart_on(&mut world, &intact);
        match at % 2 {
            0 => world.device.block(at)[2000] ^= 1,
            _ => _ = world.device.unreadable.insert(at),
        }
        let call = read_all(&mut world, 0, false);
        assert!(expected.starts_with(&call.lines), "block {at}");
        let (block, revision) = match call.result.unwrap() {
            Ok(()) => {
                assert_eq!(call.lines, expected, "block {at}");
                continue;
            }
            Err(Failure::Damaged(block)) => {
                assert!(world.notices.contains(&Notice::Damaged(block)));
                failed += 1;
                (block, 0)
            }
            Err(Failure::Stuck { block, revision }) => {
                stuck += 1;
                (block, revision)
            }
            Err(other) => panic!("block {at}: {other}"),
        };
        assert_eq!(block, world.block_number(at));
        let salvaged = read_all(&mut world, revision, true);
        assert_eq!(salvaged.result, Some(Ok(())));
        assert!(
            salvaged
                .lines
                .iter()
                .all(|line| !line.starts_with("Found") || expected.contains(line))
        );
        assert!(
            revision > 0 || salvaged.lines.len() > expected.len() - 30,
            "block {at}"
        );
    }
    assert!(failed > 0 && stuck > 5, "{failed} {stuck}");
}

/// The log and the first checkpoint of a generation matter only until the next, which needs no load.
#[test]
fn idle_store_survives_loss_of_log_or_any_checkpoint_record() {
    let mut world = second_format(1000, Machine::LARGE);
    put(&mut world, b"k", b"");
    world.run_for(Duration::from_secs(6));
    let intact = world.device.clone();
    let writes = world.writes;
    world.run_for(Duration::from_secs(20));
    assert_eq!(world.writes, writes);
    let blocks_of = |kind| {
        let blocks = intact.blocks.iter().filter(|(_, block)| has_kind(block, kind));
        blocks.map(|(&at, _)| at).collect::<Vec<_>>()
    };
    let log = blocks_of(Kind::StoreLog);
    let checkpoints = blocks_of(Kind::StoreRoot);
    for lost in checkpoints.chunks(2).chain([&log[..]]) {
        restart_on(&mut world, &intact);
        world.device.unreadable.extend(lost);
        assert!(exists(&mut world, b"k"), "{lost:?}");
    }
}

pub(crate) fn blocks_of(device: &Device, kind: Kind, generation: u64) -> Vec<u64> {
    let is_wanted = |block: &[u8]| has_kind(block, kind) && block[64..72] == generation.to_le_bytes();
    let blocks = device.blocks.iter().filter(|(_, block)| is_wanted(block));
    blocks.map(|(&at, _)| at).collect()
}

pub(crate) fn assert_stuck_at_one_of(world: &mut World, blocks: &[u64]) {
    let Some(Err(Failure::Stuck { block, .. })) = read_all(world, 0, false).result else {
        panic!("answered requests are lost without a message");
    };
    assert!(blocks.iter().any(|&at| world.block_number(at) == block));
}

#[test]
fn unreadable_end_of_the_log_is_not_mistaken_for_a_crash() {
    let mut world = world(1000, Machine::LARGE);
    for number in 0..9 {
        put(&mut world, &key(number), b"");
    }
    let intact = world.device.clone();
    let tail = &blocks_of(&intact, Kind::StoreLog, 1)[3..];
    restart_on(&mut world, &intact);
    world.device.unreadable.extend(tail);
    assert_stuck_at_one_of(&mut world, tail);
    world.device.unreadable.clear();
    world.crash();
    world.elect();
    assert!(exists(&mut world, &key(8)));
}

#[test]
fn losing_all_checkpoint_records_does_not_roll_back_generation() {
    for (generation, seconds, is_readable) in [(1, 6, true), (2, 6, true), (2, 0, false)] {
        let mut world = world(1000, Machine::LARGE);
        if generation == 2 {
            put(&mut world, b"old", b"");
            world.crash();
            world.elect();
        }
        put(&mut world, b"new", b"");
        world.run_for(Duration::from_secs(seconds));
        let intact = world.device.clone();
        let checkpoints = blocks_of(&intact, Kind::StoreRoot, generation);
        restart_on(&mut world, &intact);
        if is_readable {
            // Only the epoch record shows that the epoch has begun.
            let lost = [
                blocks_of(&intact, Kind::StoreMarker, generation),
                checkpoints.clone(),
            ]
            .concat();
            for &at in &lost {
                world.device.block(at).fill(7);
            }
        } else {
            world.device.unreadable.extend(&checkpoints);
        }
        assert_stuck_at_one_of(&mut world, &checkpoints);
    }
}

#[test]
fn tolerates_unreadable_old_checkpoint_records() {
    let mut world = world(1000, Machine::LARGE);
    put(&mut world, b"k", b"");
    let intact = world.device.clone();
    restart_on(&mut world, &intact);
    // The next leader dies after writing its epoch record.
    while blocks_of(&world.device, Kind::StoreMarker, 2).is_empty() {
        world.step();
    }
    let intact = world.device.clone();
    restart_on(&mut world, &intact);
    world
        .device
        .unreadable
        .extend(blocks_of(&intact, Kind::StoreRoot, 0));
    assert!(exists(&mut world, b"k"));
}

#[test]
fn detects_lost_page_write() {
    let mut world = filled();
    // Each round uses every page of the store.
    let [old, new] = [1, 2].map(|round| {
        for number in 0..1500 {
            put(&mut world, &key(number * 7 % KEYS), &[round; 1000]);
        }
        world.device.clone()
    });
    let expected = read_all(&mut world, 0, false).lines;
    let mut detected = 0;
    for (&at, page) in old
        .blocks
        .iter()
        .filter(|(_, block)| has_kind(block, Kind::StorePage))
    {
        restart_on(&mut world, &new);
        world.device.block(at).copy_from_slice(page);
        let call = read_all(&mut world, 0, false);
        assert!(
            expected.starts_with(&call.lines) && (call.lines == expected) == call.result.unwrap().is_ok()
        );
        detected += u32::from(call.lines != expected);
    }
    assert!(detected > 0);
}

/// The leaves that have these bytes.
pub(crate) fn leaves_with(world: &World, bytes: &[u8]) -> Vec<u64> {
    let has = |block: &[u8]| {
        has_kind(block, Kind::StorePage)
            && block[68] == 0
            && block.windows(bytes.len()).any(|part| part == bytes)
    };
    world
        .device
        .blocks
        .iter()
        .filter(|(_, block)| has(block))
        .map(|(&at, _)| at)
        .collect()
}

#[test]
fn compaction_frees_the_history_around_corrupt_pages() {
    let mut world = world(2000, Machine::SMALLEST);
    let value = |number: u64| if number == 20 { [0xee; 1000] } else { [1; 1000] };
    let revision = (0..400)
        .map(|number| put(&mut world, b"k", &value(number)))
        .last()
        .unwrap();
    let history_row = [&[6][..], &200_u64.to_be_bytes(), b"\0k"].concat();
    let corrupt = [
        leaves_with(&world, &[0xee; 900]),
        leaves_with(&world, &history_row),
    ];
    assert!(corrupt.iter().all(|leaves| !leaves.is_empty()));
    world.device.unreadable.extend(corrupt.concat());
    assert_eq!(control(&mut world, Control::Compact(revision)), Ok(()));
    world.run_for(Duration::from_secs(12));
    let usage = world.execute(0, &Request::Control(Control::Usage)).usage.unwrap();
    assert!(usage.used_bytes < 30 * 4096, "{usage:?}");
}

#[test]
fn keys_of_departed_client_are_deleted_once_page_is_readable() {
    let mut world = world(2000, Machine::SMALLEST);
    assert_eq!(
        put_with(&mut world, 1, b"a lock", LeaseId::of_mount(rid(1))),
        Ok(())
    );
    for number in 0..600 {
        put(&mut world, &key(number), &[1; 300]);
    }
    world.device.unreadable.extend(leaves_with(&world, b"\x02a lock"));
    world.evict(1);
    world.run_for(Duration::from_secs(1));
    assert!(matches!(world.notices.last(), Some(Notice::Damaged(_))));
    world.device.unreadable.clear();
    world.run_for(Duration::from_secs(11));
    assert!(!exists(&mut world, b"a lock"));
}

fn run_until_stuck_and_fail_over(world: &mut World) {
    world.run_until(|world| matches!(world.notices.last(), Some(Notice::Stuck { .. })));
    world.run_for(Duration::from_secs(6));
    world.device.unreadable.clear();
    world.fail_over();
}

/// A checkpoint would free the records that were not applied.
#[test]
fn stuck_replay_keeps_its_log_for_the_next_leader() {
    let layout = Layout::plan_for(8000, 4000).unwrap().in_second_format();
    let mut world = World::new(1, layout, Machine::SMALLEST, 1);
    // These are half of the ring. So a checkpoint is due, but the leader dies first.
    let revision = (0..29).map(|_| put(&mut world, b"k", b"") + 1).last();
    world.begin(0, &Request::of(&[Op::put(b"k", b"")]));
    world.run_until(|world| blocks_of(&world.device, Kind::StoreLog, 1).len() == 2 * 31);
    world.fail_over();
    let find = |world: &World, kind, number: u64| {
        let is_expected =
            |block: &[u8]| has_kind(block, kind) && block[64] == 2 && block[80..88] == number.to_le_bytes();
        world
            .device
            .blocks
            .iter()
            .find(|(_, block)| is_expected(block))
            .map(|(&at, _)| at)
    };
    world.run_until(|world| find(world, Kind::StoreRoot, 2).is_some());
    let copy = find(&world, Kind::StoreLog, 0).unwrap();
    world.device.unreadable.extend([copy, copy + 1]);
    run_until_stuck_and_fail_over(&mut world);
    assert_eq!(Some(put(&mut world, b"k", b"") - 1), revision);
}

#[test]
fn unapplied_record_stays_in_log_for_next_leader() {
    let mut world = world(20_000, Machine::SMALLEST);
    put(&mut world, b"first", &[[1; 20_000], [0xee; 20_000]].concat());
    for number in 0..600 {
        put(&mut world, &key(number), &[1; 300]);
    }
    // The next long value goes after this one. Its record is so long that a checkpoint is due.
    world.device.unreadable.extend(leaves_with(&world, &[0xee; 100]));
    world.begin(1, &Request::of(&[Op::put(b"second", &vec![2; 1_200_000])]));
    run_until_stuck_and_fail_over(&mut world);
    assert!(exists(&mut world, b"second"));
}

/// The mark counts pieces, and one piece stands for all keys of a corrupt page.
#[test]
fn salvage_fails_if_corruption_differs_after_failover() {
    for is_corrupt_first in [false, true] {
        let mut world = world(2000, Machine::SMALLEST);
        for number in 0..600 {
            put(&mut world, &key(number), &[1; 300]);
        }
        let leaves = leaves_with(&world, b"\x02key000020");
        if is_corrupt_first {
            world.device.unreadable.extend(&leaves);
        }
        let range = Range {
            salvage: true,
            ..Range::of(Keys::From(&[]))
        };
        let call = world.begin(0, &Request::of(&[Op::Range(range)]));
        world.run_until(|world| world.call(0, call).lines.len() > 100);
        world.device.unreadable.clear();
        if !is_corrupt_first {
            world.device.unreadable.extend(&leaves);
        }
        world.fail_over();
        world.run_until(|world| world.call(0, call).result.is_some());
        assert!(matches!(
            world.call(0, call).result,
            Some(Err(Failure::Damaged(_)))
        ));
    }
}

#[test]
fn volume_without_a_label_has_no_store_and_is_not_written() {
    let mut world = world(1000, Machine::SMALLEST);
    for copy in [0, 21] {
        world.device.block(copy).fill(0);
    }
    assert_eq!(read_all(&mut world, 0, false).result, Some(Err(Failure::NoStore)));
    assert_eq!((world.writes, &world.notices[..]), (0, &[Notice::NoLabel][..]));
}

#[test]
fn unreadable_label_is_reported_with_exponential_backoff() {
    let mut world = world(1000, Machine::SMALLEST);
    world.device.unreadable.extend([0, 21]);
    world.run_for(Duration::from_secs(20));
    // After 0, 1, 3, 7 and 15 s.
    assert_eq!(world.notices, [Notice::Unreadable(world.block_number(0)); 5]);
}

pub(crate) fn recompute_checksum(block: &mut [u8]) {
    let crc = crc32c::crc32c(&block[4..]);
    block[..4].copy_from_slice(&crc.to_le_bytes());
}

#[test]
fn store_with_mirror_member_in_checkpoint_is_not_written() {
    let mut world = filled();
    let intact = world.device.clone();
    let checkpoints = intact
        .blocks
        .iter()
        .filter(|(_, block)| has_kind(block, Kind::StoreRoot));
    let number = |block: &[u8], at: usize| u64::from_le_bytes(block[at..at + 8].try_into().unwrap());
    let newest = checkpoints
        .clone()
        .map(|(_, checkpoint)| number(checkpoint, 80))
        .max()
        .unwrap();
    for (has_mirror, offset) in [(false, 172), (true, 172), (true, 180)] {
        restart_on(&mut world, &intact);
        for (&at, checkpoint) in checkpoints
            .clone()
            .filter(|(_, checkpoint)| (number(checkpoint, 80) == newest) == has_mirror)
        {
            let members = [156, 164, 172, 180].map(|at| number(checkpoint, at));
            assert_eq!(
                members, [0; 4],
                "the first release takes any other root for damaged"
            );
            world.device.block(at)[offset] = 2;
            recompute_checksum(world.device.block(at));
        }
        let writes = world.writes;
        let result = read_all(&mut world, 0, false).result.unwrap();
        assert_eq!(result.err(), has_mirror.then_some(Failure::NoStore));
        assert!(!has_mirror || (world.writes == writes && world.notices == [Notice::HasMirror]));
    }
}

/// The epoch records and the checkpoint records of block set 0 are adjacent. Without them,
/// generation 4 has left no trace.
#[test]
fn store_waits_while_epoch_and_checkpoint_records_are_unreadable() {
    let mut world = second_format(1000, Machine::SMALLEST);
    for generation in 1..=4 {
        put(&mut world, &key(generation), b"");
        world.fail_over();
    }
    world.device.unreadable.extend(2..10);
    world.run_for(Duration::from_secs(2));
    world.device.unreadable.clear();
    world.run_for(Duration::from_secs(2));
    assert!(exists(&mut world, &key(4)));
}

/// S7. The first leader is not fenced, and sends a response whose leadership check passed long ago.
#[test]
fn superseded_leader_does_not_report_reused_pages_as_corrupt() {
    let mut world = world(700, Machine::SMALLEST);
    let put_all = |world: &mut World, value| {
        for number in 0..600 {
            put(world, &key(number), &[value; 300]);
        }
    };
    put_all(&mut world, 1);
    world.run_for(Duration::from_secs(6));
    world.nodes[1].is_receive_paused = true;
    let call = world.begin(1, &Request::of(&[Op::Range(Range::of(Keys::From(&[])))]));
    world.run_for(Duration::from_millis(100));
    world.elect();
    world.disconnect(0);
    for value in 2..5 {
        put_all(&mut world, value);
    }
    assert!(!world.notices.contains(&Notice::Superseded));
    world.nodes[1].is_receive_paused = false;
    world.run_until(|world| world.call(1, call).result.is_some());
    assert!(!matches!(
        world.call(1, call).result,
        Some(Err(Failure::Damaged(_)))
    ));
    assert!(
        !world
            .notices
            .iter()
            .any(|notice| matches!(notice, Notice::Damaged(_)))
    );
    assert!(world.notices.contains(&Notice::Superseded));
}

/// S1. The leader dies while the pages of its checkpoint are in flight.
#[test]
fn allocation_zones_prevent_reuse_of_pages_with_late_writes() {
    for (rules, spares) in [
        (rules::Rules::ALL, true),
        (rules::Rules::without(rules::Rule::KeepZones), false),
    ] {
        let mut world = world(700, Machine::LARGE);
        world.rules = rules;
        for number in 0..100 {
            put(&mut world, &key(number), &[1; 300]);
        }
        let before = world.device.clone();
        world.run_for(Duration::from_secs(6));
        let mut late = world.device.blocks.clone();
        late.retain(|at, block| has_kind(block, Kind::StorePage) && before.blocks.get(at) != Some(block));
        restart_on(&mut world, &before);
        let are_untouched = |round| {
            for number in 0..600 {
                put(&mut world, &key(number), &[round; 300]);
            }
            late.keys()
                .all(|at| world.device.blocks.get(at) == before.blocks.get(at))
        };
        assert_eq!((0..4).all(are_untouched), spares);
    }
}

#[test]
fn leader_refuses_store_marked_closed() {
    for copy in [0, 1, 21] {
        let mut world = world(1000, Machine::SMALLEST);
        world.device.block(copy)[100] |= 1;
        recompute_checksum(world.device.block(copy));
        assert_eq!(
            (read_all(&mut world, 0, false).result, world.writes),
            (Some(Err(Failure::NoStore)), 0)
        );
    }
}
