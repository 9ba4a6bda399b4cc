//! Reads and writes.

use std::collections::BTreeMap;

use rand_core::{Rng, SeedableRng};
use rand_xoshiro::Xoshiro256PlusPlus;

use super::*;

#[test]
fn both_boards_match_reference_map() {
    let (chassis, ..) = Chassis::pair();
    let mut map = BTreeMap::<Vec<u8>, Vec<u8>>::new();
    let mut random = Xoshiro256PlusPlus::seed_from_u64(1);
    let mut below = |limit: usize| random.next_u32() as usize % limit;
    for round in 0..800 {
        let mut key: Vec<_> = (0..=below(4)).map(|_| [0, b'a', 0xff][below(3)]).collect();
        let slot = below(2);
        let prefix = key[1..].to_vec();
        key.resize([key.len(), kv::KEY_BYTES_MAX][below(4) / 3], b'k');
        let value: Vec<_> = (round..)
            .map(|at: u32| at as u8)
            .take([0, 3, 9, 330, VALUE_BYTES][below(5)])
            .collect();
        match below(10) {
            0 => assert_eq!(chassis.get(slot, &key), Ok(map.get(&key).cloned())),
            1 => assert_eq!(chassis.node(slot).delete(&key), Ok(map.remove(&key).is_some())),
            2 => {
                let expected = map
                    .clone()
                    .into_iter()
                    .filter(|(key, _)| key.starts_with(&prefix));
                assert_eq!(chassis.list(slot, &prefix), Ok(expected.collect()));
            }
            3 if prefix.len() > 2 => {
                chassis.node(slot).delete_prefix(&prefix).unwrap();
                map.retain(|key, _| !key.starts_with(&prefix));
            }
            4 | 5 => {
                let old = [None, Some(Vec::new()), map.get(&key).cloned()][below(3)].clone();
                let new = (below(4) > 0).then_some(value);
                let holds = map.get(&key) == old.as_ref();
                assert_eq!(
                    chassis
                        .node(slot)
                        .compare_and_swap(&key, old.as_deref(), new.as_deref()),
                    Ok(holds)
                );
                if holds {
                    map.remove(&key);
                    map.extend(new.map(|new| (key, new)));
                }
            }
            _ => {
                chassis.node(slot).put(&key, &value).unwrap();
                map.insert(key, value);
            }
        }
    }
}

#[test]
fn enforces_exact_key_and_value_limits() {
    let chassis = Chassis::blank();
    chassis.boot(0);
    let mut node = chassis.node(0);
    let key = [1; kv::KEY_BYTES_MAX + 1];
    let value = [2; VALUE_BYTES + 1];
    let found = value.len();
    let max = VALUE_BYTES;
    assert_eq!(node.put(b"", b""), Err(Error::KeyLength { found: 0 }));
    assert_eq!(node.delete(&key), Err(Error::KeyLength { found: 129 }));
    assert_eq!(node.watch(&key).err(), Some(Error::KeyLength { found: 129 }));
    assert_eq!(node.put(b"k", &value), Err(Error::ValueLength { found, max }));
    assert_eq!(
        node.compare_and_swap(b"k", Some(&value), None),
        Err(Error::ValueLength { found, max })
    );
    assert_eq!(chassis.medium.time.now(), Instant(0));

    let key = &key[1..];
    let value = &value[1..];
    node.put(key, value).unwrap();
    assert_eq!(node.compare_and_swap(key, Some(value), Some(value)), Ok(true));
    assert_eq!(
        node.get(key, &mut [0; 8]),
        Err(Error::BufferTooSmall { needed: max })
    );
}

#[test]
fn compare_and_swap_applies_once_across_leader_crash() {
    let (chassis, _, mut standby) = Chassis::pair();
    chassis.node(standby).put(b"n", &[0]).unwrap();
    for steps in 0..12 {
        chassis.cut_after.set(Some(steps.into()));
        assert_eq!(
            chassis
                .node(standby)
                .compare_and_swap(b"n", Some(&[steps]), Some(&[steps + 1])),
            Ok(true)
        );
        while !chassis.node(standby).board().leads {
            chassis.run(standby, 1);
        }
        standby = 1 - standby;
        chassis.boot(standby);
        assert_eq!(chassis.get(standby, b"n"), Ok(Some(vec![steps + 1])));
    }
}

#[test]
fn listing_keeps_its_snapshot_across_a_write_and_a_failover() {
    let (chassis, active, standby) = Chassis::pair();
    for key in 0..50 {
        chassis.node(active).put(&[key], b"old").unwrap();
    }
    let mut found = Vec::new();
    let visit = |key: &[u8], value: &[u8]| {
        found.push((key[0], value == b"old"));
        match key[0] {
            3 => chassis.node(active).put(&[49], b"new").unwrap(),
            20 => chassis.cut_after.set(Some(0)),
            _ => {}
        }
    };
    chassis.node(standby).list(b"", visit).unwrap();
    assert_eq!(found, (0..50).map(|key| (key, true)).collect::<Vec<_>>());
    assert!(chassis.node(standby).board().leads);
}

#[test]
fn timeout_error_distinguishes_unknown_outcome() {
    let (chassis, active, standby) = Chassis::pair();
    chassis.nodes[active].take();
    chassis.fence_works.set(false);
    assert_eq!(
        chassis.node(standby).put(b"sent", b""),
        Err(Error::OutcomeUnknown)
    );
    assert_eq!(chassis.node(standby).put(b"unsent", b""), Err(Error::Unavailable));
    chassis.fence_works.set(true);
    assert_eq!(chassis.get(standby, b"unsent"), Ok(None));
}

#[test]
fn delete_frees_space_in_full_store() {
    let (chassis, active, _) = Chassis::pair();
    let put = |key: u16| chassis.node(active).put(&key.to_be_bytes(), &[7; VALUE_BYTES]);
    let count = (0..2000).find(|&key| put(key).is_err()).unwrap();
    assert_eq!(put(count), Err(Error::Full));
    for key in 0..8 {
        assert_eq!(chassis.node(active).delete(&[0, key]), Ok(true));
    }
    assert_eq!(put(count), Ok(()));
}

#[test]
fn switchover_and_unmount_need_no_fence() {
    let (chassis, active, standby) = Chassis::pair();
    chassis.fence_works.set(false);
    chassis.node(active).resign();
    chassis.run(active, 10);
    assert!(chassis.node(standby).board().leads);
    let how = chassis.node(standby).unmount().unwrap();
    assert_eq!(chassis.get(standby, b"k"), Err(Error::Stopped(how)));
    assert_eq!(chassis.node(active).put(b"k", b""), Ok(()));
}
