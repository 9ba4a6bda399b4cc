//! A crash, after which the newest checkpoint record and some log blocks are lost. That checkpoint may have
//! captured a part of a transaction, and a repair must not pass the part off as all changes.

use fastrand::Rng;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::{Layout, Op, Request};
use ostrakon_seeds::{covers, seeds};
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::world::World;

use super::Map;
use super::tools::Image;
use crate::store::{Draft, Loss, Scope, Survey};

const KEYS: u32 = 1000;

fn put_all(world: &mut World, keys: &mut Map, numbers: impl Iterator<Item = u32>, value: &[u8]) {
    let names: Vec<_> = numbers.map(u32::to_be_bytes).collect();
    let puts: Vec<_> = names.iter().map(|name| Op::put(name, value)).collect();
    assert_eq!(world.execute(0, &Request::of(&puts)).result, Some(Ok(())));
    keys.extend(names.iter().map(|name| (name.to_vec(), value.to_vec())));
}

/// Returns in how many cases a repair would keep a part of the transaction, although no revision is missing.
fn count_torn_transactions(rng: &mut Rng) -> usize {
    let mut world = World::new(rng.u64(..), Layout::plan(2000).unwrap(), Machine::SMALLEST, 1);
    let mut keys = Map::new();
    for first in (0..KEYS).step_by(50) {
        put_all(&mut world, &mut keys, first..first + 50, &[1; 200]);
    }
    // It changes more pages than the cache holds, so checkpoints interrupt it.
    let moved = vec![2; rng.usize(60..150)];
    put_all(&mut world, &mut keys, (0..KEYS).step_by(10), &moved);
    for number in 0..rng.u32(..3) {
        put_all(&mut world, &mut keys, [10 * number + 1].into_iter(), b"later");
    }

    let image = Image::format(&world);
    image.save(&world);
    let (record, log) = image.with_source(|source| {
        let survey = Survey::scan(source, Scope::Quick, &mut |_, _| {}).unwrap();
        let checkpoint = survey.checkpoint;
        let record: Vec<u64> = source.codec.root(&checkpoint).map(|(at, _)| at).collect();
        let copies = |number| source.codec.log_blocks(checkpoint.name, number).collect();
        let log: Vec<Vec<u64>> = (checkpoint.log_from..survey.log_end).map(copies).collect();
        (record, log)
    });

    // No log block, each single one, and each end of the log.
    let singles = (0..log.len()).map(|index| &log[index..=index]);
    let ends = (0..=log.len()).map(|index| &log[index..]);
    let is_torn = |lost: &&[Vec<u64>]| {
        image.save(&world);
        let blocks = record.iter().chain(lost.iter().flatten());
        image.write(blocks.map(|&at| (at, &[0; BLOCK_BYTES][..])));

        let (found, Draft { losses, .. }) = image.salvage();
        let kept = found.values().filter(|value| **value == moved).count();
        let is_torn = (1..KEYS as usize / 10).contains(&kept);
        if lost.is_empty() {
            assert!(found == keys, "{losses:?}");
            assert!(losses.iter().all(|loss| *loss == Loss::History), "{losses:?}");
        } else if is_torn {
            let is_of_changes =
                |loss: &Loss| matches!(loss, Loss::SomeChangesAfter(_) | Loss::ChangesAfter(_));
            assert!(losses.iter().any(is_of_changes), "{kept} keys, without {lost:?}");
        }
        is_torn && !losses.iter().any(|loss| matches!(loss, Loss::ChangesAfter(_)))
    };
    singles.chain(ends).filter(is_torn).count()
}

#[test]
fn repair_reports_a_transaction_that_it_keeps_in_part() {
    let count = |seed| count_torn_transactions(&mut Rng::with_seed(seed));
    let torn: usize = seeds(0..4).map(count).sum();

    if covers(0..4) {
        assert!(torn > 0, "{torn}");
    }
}
