//! The same random transactions on the store and on redb. Their keys and values must agree. redb
//! has no revisions, so only the plain map of `oracle` checks those.

use std::ops::Bound::{Excluded, Included, Unbounded};

use fastrand::Rng;
use ostrakon_core::store::*;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::responses::{Line, abbreviate};
use ostrakon_store_tests::world::World;
use redb::backends::InMemoryBackend;
use redb::{Database, ReadableTable, TableDefinition};

type Table<'a> = redb::Table<'a, &'static [u8], &'static [u8]>;

/// Keys of few letters, so that many are a prefix of another. Long ones make a deep tree.
fn random_key(rng: &mut Rng) -> Vec<u8> {
    let mut key: Vec<_> = (0..rng.usize(3..8))
        .map(|_| [0, b'a', b'b', 0xff][rng.usize(..4)])
        .collect();
    if rng.u8(..4) == 0 {
        key.resize(rng.usize(8..=KEY_BYTES_MAX), b'a');
    }
    key
}

/// `keys` is sorted. Deletions take few keys, so that the store grows.
fn random_op<'a>(rng: &mut Rng, keys: &'a [Vec<u8>], noise: &'a [u8]) -> Op<'a> {
    let at = rng.usize(..keys.len() - 8);
    let key = &keys[at][..];
    let previous = rng.bool();
    let few = [Keys::One(key), Keys::Between(key, &keys[at + rng.usize(..8)])][rng.usize(..2)];
    let range = |keys, limit| {
        Op::Range(Range {
            limit,
            ..Range::of(keys)
        })
    };
    match rng.u8(..12) {
        0 => Op::Delete { keys: few, previous },
        1 => range(few, 0),
        2 => range(Keys::Prefix(&key[..3]), rng.u64(..10)),
        3 => range(Keys::From(key), rng.u64(1..20)),
        _ => {
            let length = [100, 100, 400, 3000][rng.usize(..4)];
            let value = &noise[rng.usize(..100)..][..rng.usize(..length)];
            let lease = LeaseId::NONE;
            Op::Put {
                key,
                value,
                lease,
                previous,
            }
        }
    }
}

fn find(table: &Table<'_>, keys: Keys<'_>) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
    let (bounds, prefix): (_, &[u8]) = match keys {
        Keys::One(key) => ((Included(key), Included(key)), &[]),
        Keys::Between(start, end) => ((Included(start), Excluded(end)), &[]),
        Keys::From(start) => ((Included(start), Unbounded), &[]),
        Keys::Prefix(prefix) => ((Included(prefix), Unbounded), prefix),
    };
    let rows = table.range(bounds).unwrap().map(Result::unwrap);
    rows.map(|(key, value)| (key.value().to_vec(), value.value().to_vec()))
        .take_while(move |(key, _)| key.starts_with(prefix))
}

/// Executes an operation on redb, and returns the response that the store must give.
fn execute(table: &mut Table<'_>, op: &Op<'_>) -> Vec<Line> {
    let (limit, role) = match *op {
        Op::Range(Range { limit, .. }) => (limit as usize, Some(Role::Found)),
        Op::Put { previous, .. } | Op::Delete { previous, .. } => (0, previous.then_some(Role::Previous)),
    };
    let mut rows = find(table, op.keys());
    let found: Vec<_> = rows
        .by_ref()
        .take(if limit > 0 { limit } else { usize::MAX })
        .collect();
    let mut count = found.len();
    let more = limit > 0 && found.len() == limit && rows.next().is_some();
    drop(rows);
    match *op {
        Op::Put { key, value, .. } => {
            table.insert(key, value).unwrap();
            count = 1;
        }
        Op::Delete { .. } => {
            for (key, _) in &found {
                drop(table.remove(&key[..]).unwrap());
            }
        }
        Op::Range(_) => {}
    }
    let line = |(key, value): &(Vec<u8>, Vec<u8>)| {
        Some(format!("{:?} {} {}", role?, abbreviate(key), abbreviate(value)))
    };
    let items = found.iter().filter_map(line);
    items.chain([format!("done {count} {more}")]).collect()
}

/// Leaves out the revisions, the version and the lease of an item. No key contains a space.
fn without_numbers(line: &Line) -> Line {
    match line.splitn(7, ' ').collect::<Vec<_>>()[..] {
        [role, key, _, _, _, _, value] => format!("{role} {key} {value}"),
        _ => line.clone(),
    }
}

fn run(seed: u64, machine: Machine) {
    let mut world = World::new(seed, Layout::plan(4000).unwrap(), machine, 1);
    let database = Database::builder().create_with_backend(InMemoryBackend::new());
    let transaction = database.unwrap().begin_write().unwrap();
    let mut rng = Rng::with_seed(seed);
    let mut table: Table<'_> = transaction.open_table(TableDefinition::new("kv")).unwrap();
    let mut keys: Vec<_> = (0..2000).map(|_| random_key(&mut rng)).collect();
    keys.sort();
    let noise: Vec<_> = (0..4000).map(|_| rng.u8(..)).collect();
    let mut compare = |world: &mut World, ops: &[Op<'_>]| {
        let expected: Vec<_> = ops.iter().flat_map(|op| execute(&mut table, op)).collect();
        let lines = world.execute(0, &Request::of(ops)).lines;
        let found: Vec<_> = lines.iter().map(without_numbers).collect();
        assert_eq!(found, expected, "seed {seed}");
        found.len()
    };
    for _ in 0..800 {
        let ops: Vec<_> = (0..rng.usize(1..8))
            .map(|_| random_op(&mut rng, &keys, &noise))
            .collect();
        compare(&mut world, &ops);
        if rng.u8(..50) == 0 {
            world.fail_over();
        }
    }
    let kept = compare(&mut world, &[Op::Range(Range::of(Keys::From(&[])))]);
    assert!(kept > 500, "only {kept} keys are left");
}

#[test]
fn store_and_redb_give_the_same_keys_and_values() {
    run(1, Machine::SMALLEST);
    run(2, Machine::LARGE);
}
