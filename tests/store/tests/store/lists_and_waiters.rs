//! Long lists, and the queue of a lock's waiters.

use fastrand::Rng;
use ostrakon_core::Duration;
use ostrakon_core::store::*;
use ostrakon_seeds::seeds;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::world::World;

use crate::leases::execute;
use crate::scenarios::{control, exists, grant, put, put_with};

const LOCK: &[u8] = b"lock";

fn large_world(seed: u64, machine: Machine, nodes: usize) -> World {
    let layout = Layout::plan_large(4000, Some(48_000)).unwrap();
    let mut world = World::new(seed, layout, machine, nodes);
    for node in &mut world.nodes {
        node.client.application.takes_long_keys = true;
    }
    world
}

fn begin(world: &mut World, node: usize, extension: Extension<'_>) -> usize {
    let mut bytes = vec![0; extension.encode(&mut []).unwrap_err()];
    extension.encode(&mut bytes).unwrap();
    world.begin_bytes(node, bytes)
}

fn delete(world: &mut World, node: usize, key: &[u8]) {
    let delete = Op::Delete {
        keys: Keys::One(key),
        previous: false,
    };
    assert_eq!(world.execute(node, &Request::of(&[delete])).result, Some(Ok(())));
}

/// Lists a lease's keys while connections break and leaders fail. Also returns the number of pages.
fn list_under_faults(world: &mut World, lease: LeaseId, rng: &mut Rng) -> (Vec<Vec<u8>>, usize) {
    let mut found = Vec::<Vec<u8>>::new();
    let mut pages = 0;
    for _ in 0..200 {
        let above = found.last().map_or(&[][..], Vec::as_slice);
        let call = begin(world, 0, Extension::ManyKeysOf { lease, above });
        for _ in 0..rng.u32(..60) {
            world.step();
        }
        match rng.u8(..6) {
            0 => world.disconnect(0),
            1 => world.fail_over(),
            _ => {}
        }

        let call = world.finish(0, call);
        if call.result == Some(Err(Failure::Malformed)) {
            continue;
        }
        assert_eq!(call.result, Some(Ok(())));
        pages += 1;
        found.extend(LongList(&call.value).keys().map(Vec::from));
        if call.lines.last().unwrap().ends_with("false") {
            return (found, pages);
        }
    }
    panic!("the list did not end");
}

#[test]
fn long_lists_have_each_attached_key_once_across_faults() {
    for seed in seeds(0..12) {
        let mut rng = Rng::with_seed(seed);
        let machine = [Machine::LARGE, Machine::FULL_CACHE][rng.usize(..2)];
        let mut world = large_world(seed, machine, 1);
        let [lease, other] = [(); 2].map(|()| grant(&mut world, 3_600_000));

        let mut attached = std::collections::BTreeSet::new();
        for _ in 0..rng.usize(..400) {
            let number = rng.usize(..300);
            let padding = [0, 0, 40, 300, 700, 4000][number % 6];
            let key = [format!("{number:04}").into_bytes(), vec![b'x'; padding]].concat();
            let owner = [lease, lease, lease, other][rng.usize(..4)];
            put_with(&mut world, 0, &key, owner).unwrap();
            attached.remove(&key);
            attached.extend((owner == lease).then_some(key));
        }

        let (found, pages) = list_under_faults(&mut world, lease, &mut rng);
        assert!(found.iter().eq(&attached), "seed {seed}");
        assert!(pages <= 1 + attached.len() / 20, "seed {seed}: {pages} pages");
    }
}

#[test]
fn long_list_has_many_leases_with_their_times() {
    let mut world = large_world(1, Machine::FULL_CACHE, 1);
    let granted: Vec<_> = (0..1500)
        .map(|index| grant(&mut world, 3_600_000 + index))
        .collect();

    let first = execute(&mut world, Extension::ManyLeases { above: LeaseId::NONE });
    let mut found: Vec<_> = LongList(&first.value).leases().collect();
    assert_eq!(first.lines.last().unwrap(), &format!("done {} true", found.len()));

    let above = found.last().unwrap().id;
    let second = execute(&mut world, Extension::ManyLeases { above });
    assert!(second.lines.last().unwrap().ends_with("false"));
    found.extend(LongList(&second.value).leases());

    assert!(found.iter().map(|lease| lease.id).eq(granted));
    for (lease, index) in found.iter().zip(0..) {
        assert!(lease.time_ms == 3_600_000 + index && (1..=lease.time_ms).contains(&lease.left_ms));
    }
}

#[test]
fn long_list_is_refused_without_memory_or_lease() {
    let mut world = World::new(1, Layout::plan_for(1000, 8192).unwrap(), Machine::SMALLEST, 1);
    put(&mut world, b"k", b"");
    let refused = execute(&mut world, Extension::ManyLeases { above: LeaseId::NONE });
    assert_eq!(refused.result, Some(Err(Failure::Malformed)));

    let mut world = large_world(1, Machine::LARGE, 1);
    let lease = grant(&mut world, 60_000);
    control(&mut world, Control::Revoke(lease)).unwrap();
    let refused = execute(&mut world, Extension::ManyKeysOf { lease, above: b"" });
    assert_eq!(refused.result, Some(Err(Failure::NoSuchLease)));
}

fn woken(world: &World, calls: &[(usize, usize)]) -> usize {
    let has_ended = |&&(node, call): &&(usize, usize)| world.call(node, call).result.is_some();
    calls.iter().filter(has_ended).count()
}

#[test]
fn deletion_wakes_one_waiter_and_the_next_only_if_the_key_stays_absent() {
    let mut world = large_world(1, Machine::LARGE, 5);
    put(&mut world, LOCK, b"");
    let calls: Vec<_> = (1..5)
        .map(|node| {
            (
                node,
                begin(&mut world, node, Extension::AwaitDeletion { key: LOCK }),
            )
        })
        .collect();
    put(&mut world, b"other", b"");
    delete(&mut world, 0, b"other");
    world.run_for(Duration::from_secs(1));
    assert_eq!(woken(&world, &calls), 0);

    delete(&mut world, 0, LOCK);
    world.run_until(|world| woken(world, &calls) > 0);
    put(&mut world, LOCK, b"");
    world.run_for(Duration::from_secs(1));
    assert_eq!(woken(&world, &calls), 1);

    // Nobody takes the lock this time.
    delete(&mut world, 0, LOCK);
    world.run_for(Duration::from_secs(1));
    assert_eq!(woken(&world, &calls), 4);
}

#[test]
fn waiter_pins_no_history() {
    let mut world = large_world(1, Machine::LARGE, 2);
    put(&mut world, LOCK, b"");
    begin(&mut world, 1, Extension::AwaitDeletion { key: LOCK });
    world.run_for(Duration::from_secs(12));

    let revisions: Vec<_> = (0..20).map(|_| put(&mut world, b"k", &[7; 2000])).collect();
    control(&mut world, Control::Compact(revisions[19])).unwrap();
    world.run_for(Duration::from_secs(1));
    let usage = world.execute(0, &Request::Control(Control::Usage)).usage.unwrap();
    assert!(usage.history_bytes < 5000, "{usage:?}");
}

/// Each of several keys is created and deleted at random, while waiters come and go.
#[test]
fn no_waiter_is_forgotten_or_woken_while_its_key_exists() {
    const NODES: usize = 6;
    for seed in seeds(0..40) {
        let mut rng = Rng::with_seed(seed);
        let mut world = large_world(seed, Machine::LARGE, NODES);
        let keys = [b"a".to_vec(), b"ab".to_vec(), vec![b'l'; 3000]];
        let mut lifetimes = [(); 3].map(|()| Vec::<std::ops::Range<u64>>::new());
        let mut waiters = Vec::new();

        for _ in 0..60 {
            let index = rng.usize(..keys.len());
            let (key, node) = (&keys[index][..], rng.usize(1..NODES));
            let is_present = lifetimes[index].last().is_some_and(|last| last.end == u64::MAX);
            match rng.u8(..12) {
                0 => world.disconnect(node),
                1 if rng.bool() => world.fail_over(),
                2..=4 if is_present => {
                    delete(&mut world, 0, key);
                    let (revision, _) = world.execute(0, &Request::of(&[])).outcome.unwrap();
                    lifetimes[index].last_mut().unwrap().end = revision;
                }
                2..=6 if !is_present => lifetimes[index].push(put(&mut world, key, b"")..u64::MAX),
                _ if world.free_lane(node).is_some() => {
                    waiters.push((
                        index,
                        node,
                        begin(&mut world, node, Extension::AwaitDeletion { key }),
                    ));
                }
                _ => {}
            }
            for _ in 0..rng.u32(..30) {
                world.step();
            }
        }
        world.run_for(Duration::from_secs(5));

        let is_present = keys.each_ref().map(|key| exists(&mut world, key));
        for (index, node, call) in waiters {
            let call = world.call(node, call);
            match call.outcome {
                Some((revision, _)) => assert!(!lifetimes[index].iter().any(|time| time.contains(&revision))),
                None => assert!(
                    is_present[index] && call.result.is_none(),
                    "seed {seed}: {call:?}"
                ),
            }
        }
    }
}
