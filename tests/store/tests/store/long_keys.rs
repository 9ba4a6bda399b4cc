//! The long keys and the long transactions of format 4.

use std::panic::catch_unwind;

use fastrand::Rng;
use ostrakon_core::Duration;
use ostrakon_core::format::Kind;
use ostrakon_core::store::tools::{COPIES, Link, NODES, Root, branch_bytes};
use ostrakon_core::store::*;
use ostrakon_seeds::seeds;
use ostrakon_store_tests::holders::codec;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::responses::{Call, abbreviate};
use ostrakon_store_tests::world::World;

use crate::corruption::{has_kind, read_all, restart_on};
use crate::leases::execute;
use crate::oracle::Oracle;
use crate::random::run_with_keys;
use crate::scenarios::{control, grant, key, put, put_with};

pub(crate) const ATTACHMENTS: u8 = 1;

const ALL: Keys<'_> = Keys::From(&[]);
const DELETE_ALL: Op<'_> = Op::Delete {
    keys: ALL,
    previous: false,
};

fn world(blocks: u64, request_bytes: usize, machine: Machine) -> World {
    World::new(
        1,
        Layout::plan_large(blocks, Some(request_bytes)).unwrap(),
        machine,
        2,
    )
}

/// Each key forks from an earlier one. Most forks and ends lie at or beside the end of a segment.
fn forking_keys(seed: u64, count: usize) -> Vec<Vec<u8>> {
    let mut rng = Rng::with_seed(seed);
    let mut keys = vec![vec![b'a']];
    let length = |rng: &mut Rng| match rng.u8(..8) {
        0 => rng.usize(1..40),
        1 => rng.usize(1..=LARGE_KEY_BYTES_MAX),
        2 => LARGE_KEY_BYTES_MAX,
        _ => KEY_BYTES_MAX - 1 + 512 * [0, 0, 1, 2, 6][rng.usize(..5)] + rng.usize(..4),
    };
    while keys.len() < count {
        let mut key = keys[rng.usize(..keys.len())].clone();
        key.truncate(length(&mut rng) - 1);
        key.resize(
            length(&mut rng).max(key.len() + 1),
            [0, 1, b'a', 0xff][rng.usize(..4)],
        );
        if !keys.contains(&key) {
            keys.push(key);
        }
    }
    keys
}

/// The longest key, with a number at this offset.
fn longest(number: u64, offset: usize) -> Vec<u8> {
    let mut key = vec![b'x'; LARGE_KEY_BYTES_MAX];
    key[offset..][..8].copy_from_slice(&number.to_be_bytes());
    key
}

fn watch(keys: Keys<'_>) -> Watch<'_> {
    Watch {
        keys,
        from: 2,
        previous: true,
    }
}

fn newest_checkpoint(world: &mut World) -> Root {
    let codec = codec(&world.state, &mut world.device);
    let checkpoints = codec
        .root_blocks()
        .filter_map(|at| codec.read_root(world.device.block(at), at));
    checkpoints
        .max_by_key(|checkpoint| (checkpoint.name.generation.number, checkpoint.name.seq))
        .unwrap()
}

/// Runs until `is_done`, and cuts the power after each of the first checkpoints. Returns their number.
fn cut_after_checkpoints(world: &mut World, is_done: impl Fn(&World) -> bool) -> u32 {
    let mut tree = newest_checkpoint(world).tree;
    let mut cuts = 0;
    while !is_done(world) {
        let writes = world.writes;
        world.run_until(|world| is_done(world) || world.writes > writes);
        let newest = newest_checkpoint(world).tree;
        if cuts < 8 && std::mem::replace(&mut tree, newest) != newest {
            world.fail_over();
            cuts += 1;
        }
    }
    cuts
}

/// Waits for garbage collection, and stops the leader. Returns the table of each trie row on the device.
pub(crate) fn tables_with_tries(world: &mut World) -> Vec<u8> {
    // A new leader collects garbage only after its first response.
    put(world, b"k", b"");
    world.run_for(Duration::from_secs(12));
    put(world, b"k", b"");
    world.stop_cleanly();
    let codec = codec(&world.state, &mut world.device);

    let mut links = vec![newest_checkpoint(world).tree];
    let mut tables = Vec::new();
    while let Some(Link { place, .. }) = links.pop() {
        let (page, _) = codec
            .read_page(world.device.block(codec.page_block(place)), place)
            .unwrap();
        if page.level() > 0 {
            links.extend(page.children().map(|(_, link)| link));
            continue;
        }
        for (row, _) in page.rows() {
            let row = row.strip_prefix(&COPIES).unwrap_or(row);
            tables.extend(
                row.strip_prefix(&NODES)
                    .or(branch_bytes(row).map(|_| row))
                    .map(|row| row[0]),
            );
        }
    }
    tables
}

#[test]
fn long_key_responses_match_reference_map() {
    let run = |seed: u64| {
        run_with_keys(
            seed,
            forking_keys(seed, [5, 30, 150][seed as usize % 3]),
            150,
            None,
        )
    };
    let failed: Vec<_> = seeds(0..12)
        .filter(|&seed| catch_unwind(|| run(seed)).is_err())
        .take(3)
        .collect();
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
}

/// The zone of this store is so small that checkpoints begin between the rows of one key.
#[test]
fn power_cuts_leave_no_unreachable_keys_or_orphan_branches() {
    let mut world = world(1200, 40_000, Machine::SMALLEST);
    let mut oracle = Oracle::new();
    let mut cuts = 0;
    let leases: [LeaseId; 16] = [(); _].map(|()| grant(&mut world, u64::MAX));
    let mut execute = |request: Request<'_>| {
        let call = world.begin(0, &request);
        cuts += cut_after_checkpoints(&mut world, |world| world.call(0, call).result.is_some());
        world.call(0, call).clone()
    };
    for (round, lease) in (0..).zip(leases) {
        let keys: Vec<_> = (0..8)
            .map(|index| longest(index * 100 + round, [0, 0, 2000][index as usize % 3]))
            .collect();
        let puts: Vec<_> = keys
            .iter()
            .map(|key| Op::Put {
                key,
                value: b"v",
                lease,
                previous: false,
            })
            .collect();
        assert_eq!(execute(Request::of(&puts)).lines, oracle.execute(&puts));
    }
    let read = [Op::Range(Range::of(ALL))];
    assert_eq!(execute(Request::of(&read)).lines, oracle.execute(&read));
    // These deletions leave attachments behind for the revokes, if a cut comes between their rows.
    for index in [100, 200, 400, 500, 700] {
        execute(Request::of(&[Op::Delete {
            keys: Keys::Between(&[], &longest(index, 0)),
            previous: false,
        }]));
    }
    for lease in leases {
        assert_eq!(
            execute(Request::Control(Control::Revoke(lease))).result,
            Some(Ok(()))
        );
    }
    assert_eq!(execute(Request::of(&read)).lines, ["done 0 false"]);
    let (revision, _) = execute(Request::of(&[Op::put(b"k", b"")])).outcome.unwrap();
    execute(Request::Control(Control::Compact(revision)));
    for _ in 0..20 {
        put(&mut world, b"k", b"");
        // A new leader keeps all history for 10 s.
        world.run_for(Duration::from_secs(9));
        let collected_at = world.now + Duration::from_secs(3);
        cuts += cut_after_checkpoints(&mut world, |world| world.now >= collected_at);
    }
    assert!(cuts > 50, "{cuts}");
    assert_eq!(tables_with_tries(&mut world), [0_u8; 0]);
}

#[test]
fn long_keys_fill_and_empty_store_with_smallest_cache() {
    for offset in [0, LARGE_KEY_BYTES_MAX - 8] {
        let mut world = world(600, 10_000, Machine::SMALLEST);
        let fits = |&number: &u64| {
            put_with(
                &mut world,
                0,
                &longest(number * 7919 % 10_000, offset),
                LeaseId::NONE,
            )
            .is_ok()
        };
        let count = (0..).take_while(fits).count();
        assert!(count > 50, "{count}");
        world.fail_over();
        assert_eq!(
            world.execute(0, &Request::of(&[DELETE_ALL])).lines,
            [format!("done {count} false")]
        );
        let (revision, _) = world.execute(0, &Request::of(&[])).outcome.unwrap();
        control(&mut world, Control::Compact(revision)).unwrap();
        put(&mut world, b"k", b"");
        control(&mut world, Control::Compact(revision + 1)).unwrap();
        assert_eq!(tables_with_tries(&mut world), [0_u8; 0]);
    }
}

#[test]
fn lease_key_listing_stays_ordered_across_failovers() {
    let mut world = world(3000, 10_000, Machine::SMALLEST);
    let mut keys = forking_keys(1, 25);
    let lease = grant(&mut world, u64::MAX);
    for key in &keys {
        put_with(&mut world, 0, key, lease).unwrap();
    }
    put(&mut world, &keys.pop().unwrap(), b"no lease");
    keys.sort();
    let mut listed = 0;
    let mut cuts = 0;
    loop {
        let above: &[u8] = keys[..listed].last().map_or(&[], |key| key);
        let mut bytes: Vec<u8> = vec![0; 11 + above.len()];
        Extension::KeysOf { lease, above }.encode(&mut bytes).unwrap();
        let call = world.begin_bytes(0, bytes);
        world.run_until(|world| {
            world.call(0, call).result.is_some() || !world.call(0, call).long_key.is_empty()
        });
        cuts += u32::from(world.call(0, call).result.is_none());
        world.fail_over();
        let Call { mut lines, .. } = world.finish(0, call);
        let has_more = lines.pop().unwrap().ends_with("true");
        for line in lines {
            assert!(
                line.starts_with(&format!("Found {} ", abbreviate(&keys[listed]))),
                "{line}"
            );
            listed += 1;
        }
        if !has_more {
            return assert!(listed == keys.len() && cuts > 5, "{listed} {cuts}");
        }
    }
}

#[test]
fn client_without_long_key_support_gets_error() {
    let mut world = world(1000, 10_000, Machine::LARGE);
    world.nodes[1].client.application.takes_long_keys = false;
    for length in [KEY_BYTES_MAX, KEY_BYTES_MAX + 1] {
        put(&mut world, &vec![b'x'; length], b"");
    }
    for request in [
        Request::of(&[Op::Range(Range::of(ALL))]),
        Request::Watch(watch(ALL)),
    ] {
        let call = world.execute(1, &request);
        assert_eq!(
            (call.result, call.lines.len()),
            (Some(Err(Failure::Malformed)), 1)
        );
    }
    assert_eq!(
        world.execute(1, &Request::of(&[DELETE_ALL])).lines,
        ["done 2 false"]
    );
}

#[test]
fn long_key_watches_do_not_block_large_requests() {
    let mut world = world(1000, 10_000, Machine::LARGE);
    let keys = [0, 1, 2, 3].map(|number| longest(number, 4000));
    let watches =
        [0, 1, 2].map(|at| world.begin(1, &Request::Watch(watch(Keys::Between(&keys[at], &keys[at + 1])))));
    world.run_for(Duration::from_secs(1));
    for key in &keys {
        put(&mut world, key, &[7; 5800]);
    }
    world.run_for(Duration::from_secs(1));
    for (call, key) in watches.into_iter().zip(&keys) {
        let lines: &[String] = &world.call(1, call).lines;
        assert!(
            matches!(lines, [line] if line.contains(&abbreviate(key))),
            "{lines:?}"
        );
    }
}

#[test]
fn operations_in_largest_transaction_see_earlier_ones() {
    let mut world = world(8000, 400_000, Machine::LARGE);
    let keys: Vec<_> = (0..100)
        .map(key)
        .chain([vec![b'x'; KEY_BYTES_MAX], longest(0, 0)])
        .collect();
    let values: Vec<_> = (0..LARGE_LIST_LENGTH_MAX)
        .map(|index| vec![index as u8; [1, 320, 320, 321][index % 4]])
        .collect();
    let ops: Vec<_> = values
        .iter()
        .zip(keys.iter().cycle())
        .zip(0..)
        .map(|((value, key), index)| match index % 7 {
            0 => Op::get(key),
            1 => Op::Delete {
                keys: Keys::One(key),
                previous: true,
            },
            _ => Op::Put {
                key,
                value,
                lease: LeaseId::NONE,
                previous: true,
            },
        })
        .collect();
    let is_missing = Compare {
        keys: Keys::One(b"k"),
        relation: Relation::Equal,
        field: Field::Version(0),
    };
    let request = Request::Txn {
        compares: &vec![is_missing; LARGE_LIST_LENGTH_MAX],
        then: &ops,
        otherwise: &[],
    };
    let mut oracle = Oracle::new();
    let call = world.begin(0, &request);
    world.run_until(|world| world.call(0, call).lines.len() > 700 || world.call(0, call).result.is_some());
    world.fail_over();
    assert_eq!(world.finish(0, call).lines, oracle.execute(&ops));
    let call = world.begin(1, &Request::Watch(watch(ALL)));
    world.run_until(|world| world.call(1, call).through == 2);
    assert_eq!(world.call(1, call).lines, oracle.watch(&watch(ALL), 2));
}

#[test]
fn request_past_the_limits_of_its_volume_is_rejected() {
    for layout in [
        Layout::plan_for(1000, 40_000),
        Layout::plan_large(1000, Some(40_000)),
    ]
    .map(Result::unwrap)
    {
        let mut world = World::new(1, layout, Machine::LARGE, 1);
        let lease = grant(&mut world, u64::MAX);
        for (excess, expected) in [(0, Some(Ok(()))), (1, Some(Err(Failure::Malformed)))] {
            let key = vec![b'x'; layout.key_bytes() + excess];
            let gets: Vec<Op<'_>> = vec![Op::get(b"k"); layout.list_length() + excess];
            for ops in [
                &gets[..],
                &[Op::put(&key, b"")],
                &[Op::Range(Range::of(Keys::Between(b"", &key)))],
            ] {
                assert_eq!(world.execute(0, &Request::of(ops)).result, expected);
            }
            assert_eq!(
                execute(&mut world, Extension::KeysOf { lease, above: &key }).result,
                expected
            );
        }
        let call = world.execute(
            0,
            &Request::Watch(watch(Keys::One(&vec![0; layout.key_bytes() + 1]))),
        );
        assert_eq!(call.result, Some(Err(Failure::Malformed)));
    }
}

#[test]
fn page_corruption_never_alters_long_key_or_stops_store() {
    let mut world = world(1000, 10_000, Machine::LARGE);
    for key in &forking_keys(2, 30) {
        _ = put(&mut world, key, b"v");
    }
    let expected = read_all(&mut world, 0, false).lines;
    world.stop_cleanly();
    let intact = world.device.clone();
    let mut continued = 0;
    for (&at, _) in intact
        .blocks
        .iter()
        .filter(|(_, block)| has_kind(block, Kind::StorePage))
    {
        restart_on(&mut world, &intact);
        world.device.block(at)[2000] ^= 1;
        let call = read_all(&mut world, 0, false);
        if call.lines != expected {
            assert!(expected.starts_with(&call.lines));
            assert_eq!(call.result, Some(Err(Failure::Damaged(world.block_number(at)))));
            let salvaged = read_all(&mut world, 0, true);
            let mut rest = expected.iter();
            let found: Vec<_> = salvaged
                .lines
                .iter()
                .filter(|line| line.starts_with("Found"))
                .collect();
            assert!(
                salvaged.result == Some(Ok(())) && found.iter().all(|&line| rest.any(|other| other == line))
            );
            continued += u32::from(found.len() > call.lines.len());
        }
        let new = longest(0, 0);
        for op in [Op::put(&new, b""), DELETE_ALL] {
            let result = world.execute(0, &Request::of(&[op])).result.unwrap();
            assert!(matches!(result, Ok(()) | Err(Failure::Damaged(_))), "{result:?}");
        }
    }
    assert!(continued > 5, "{continued}");
}
