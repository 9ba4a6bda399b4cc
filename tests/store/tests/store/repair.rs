//! A leader verifies and repairs its own store. Each key stays, or its loss is reported.

use std::collections::BTreeMap;

use ostrakon_core::Duration;
use ostrakon_core::format::Kind;
use ostrakon_core::store::*;
use ostrakon_store_tests::device::Device;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::responses::{Call, abbreviate};
use ostrakon_store_tests::world::{World, rid};

use crate::corruption::{has_kind, read_all, restart_on};
use crate::scenarios::{control, exists, grant, key, put, put_with};

type Content = BTreeMap<Vec<u8>, Vec<u8>>;

const LEVEL: usize = 68;

/// The second node sends the request.
pub(crate) fn begin(world: &mut World, request: Maintenance) -> usize {
    world.begin_bytes(1, request.to_bytes().into())
}

pub(crate) fn maintain(world: &mut World, request: Maintenance) -> Call {
    let call = begin(world, request);
    world.finish(1, call)
}

pub(crate) fn succeeded(call: &Call) -> bool {
    assert_eq!(call.result, Some(Ok(())));
    call.outcome.unwrap().1
}

/// Short and long values, and records in the log. A long prefix makes the tree deep.
fn filled(keys: u64, prefix_bytes: usize) -> (World, Content) {
    let mut world = World::new(1, Layout::plan_for(1300, 4000).unwrap(), Machine::SMALLEST, 2).maintained();
    let mut content = Content::new();
    for number in 0..keys + 10 {
        let key = [vec![b'k'; prefix_bytes], key(number * 7 % keys)].concat();
        let value = vec![number as u8; if number % 5 == 0 { 1500 } else { 100 }];
        put(&mut world, &key, &value);
        content.insert(key, value);
    }
    world.run_for(Duration::from_millis(100));
    (world, content)
}

/// Returns the keys that are gone. The others must have their values.
fn lost_keys(world: &mut World, content: &Content) -> Vec<Vec<u8>> {
    let all = read_all(world, 0, false);
    assert_eq!(all.result, Some(Ok(())));
    let mut lines = all.lines.iter().peekable();
    let mut lost = Vec::new();
    for (key, value) in content {
        match lines.next_if(|line| line.starts_with(&format!("Found {} ", abbreviate(key)))) {
            Some(line) => assert!(line.ends_with(&abbreviate(value))),
            None => lost.push(key.clone()),
        }
    }
    assert_eq!(lines.count(), 1, "no other key has appeared");
    lost
}

/// The store passes verification, accepts any change, and has leaked no pages.
fn expect_intact(world: &mut World) {
    assert!(succeeded(&maintain(world, Maintenance::Verify)));
    let delete = Op::Delete {
        keys: Keys::From(&[]),
        previous: false,
    };
    assert_eq!(world.execute(0, &Request::of(&[delete])).result, Some(Ok(())));
    let revision = put(world, b"new", b"");
    assert_eq!(control(world, Control::Compact(revision)), Ok(()));
    world.run_for(Duration::from_secs(11));
    let usage = world.execute(0, &Request::Control(Control::Usage)).usage.unwrap();
    assert!(
        usage.used_bytes <= 10 * 4096 && usage.history_bytes < 200,
        "{usage:?}"
    );
}

/// The blocks that the next leader needs.
fn needed_blocks(world: &mut World, device: &Device) -> Vec<u64> {
    restart_on(world, device);
    world.device.read_blocks.clear();
    assert!(succeeded(&maintain(world, Maintenance::Verify)));
    let is_written = |at: &u64| device.blocks.get(at).is_some_and(|bytes| bytes[..] != [0; 4096]);
    world
        .device
        .read_blocks
        .iter()
        .copied()
        .filter(is_written)
        .collect()
}

fn corruption(world: &mut World, at: u64) {
    match at % 2 {
        0 => world.device.block(at)[2000] ^= 1,
        _ => _ = world.device.unreadable.insert(at),
    }
}

fn corrupt_leaves_with(world: &mut World, part: &[u8]) {
    let leaves = world
        .device
        .blocks
        .values_mut()
        .filter(|bytes| has_kind(bytes, Kind::StorePage) && bytes[LEVEL] == 0);
    for bytes in leaves.filter(|bytes| bytes.windows(part.len()).any(|found| found == part)) {
        bytes[0] ^= 1;
    }
}

#[test]
fn repair_of_one_corrupt_block_loses_keys_only_if_block_is_a_leaf() {
    for (keys, prefix_bytes) in [(1, 0), (150, 0), (50, 500)] {
        let (mut world, content) = filled(keys, prefix_bytes);
        let intact = world.device.clone();
        let mut losses = 0;
        for at in needed_blocks(&mut world, &intact) {
            println!("{keys} keys, block {at}");
            restart_on(&mut world, &intact);
            corruption(&mut world, at);
            let is_broken = read_all(&mut world, 0, false).result != Some(Ok(()));
            let verify = maintain(&mut world, Maintenance::Verify);
            let is_found = verify
                .findings
                .others
                .contains(&Finding::Block(world.block_number(at)));
            assert!(
                is_found != succeeded(&verify) && (is_found || !is_broken),
                "{verify:?}"
            );
            let repair = maintain(&mut world, Maintenance::Repair);
            assert!(succeeded(&repair), "{repair:?}");
            if at % 3 == 0 {
                world.fail_over();
            }
            let lost = lost_keys(&mut world, &content);
            let bytes = &intact.blocks[&at];
            assert!(lost.iter().all(|key| repair.findings.covers(key)), "{repair:?}");
            assert!(
                lost.len()
                    <= if has_kind(bytes, Kind::StorePage) && bytes[LEVEL] == 0 {
                        32
                    } else {
                        0
                    }
            );
            losses += lost.len();
            expect_intact(&mut world);
        }
        assert!(losses >= content.len() / 2);
    }
}

#[test]
fn repair_of_several_pages_survives_power_cuts() {
    let (mut world, content) = filled(50, 500);
    let intact = world.device.clone();
    let mut interrupted = 0;
    let mut pages = needed_blocks(&mut world, &intact);
    pages.retain(|at| has_kind(&intact.blocks[at], Kind::StorePage));
    for round in 0..80 {
        world.rng.shuffle(&mut pages);
        let [uninterrupted, cut] = [0, 3].map(|cuts| {
            restart_on(&mut world, &intact);
            for &at in &pages[..1 + round % 8] {
                corruption(&mut world, at);
            }
            let call = begin(&mut world, Maintenance::Repair);
            for _ in 0..cuts {
                let cut = world.writes + world.rng.u64(..40);
                world.run_until(|world| world.writes > cut || world.call(1, call).result.is_some());
                world.fail_over();
            }
            let repair = world.finish(1, call);
            assert!(succeeded(&repair), "round {round}: {repair:?}");
            let lost = lost_keys(&mut world, &content);
            let was_cut = repair.findings.others.contains(&Finding::Interrupted);
            assert!(was_cut || lost.iter().all(|key| repair.findings.covers(key)));
            interrupted += u32::from(was_cut);
            expect_intact(&mut world);
            lost
        });
        assert!(
            uninterrupted == cut,
            "round {round}: a power cut costs no further key"
        );
    }
    assert!(interrupted > 20);
}

#[test]
fn resuming_repair_requires_maintenance_support() {
    let (mut world, content) = filled(150, 0);
    world.fail_over();
    let inner = world
        .device
        .blocks
        .values_mut()
        .filter(|bytes| has_kind(bytes, Kind::StorePage) && bytes[LEVEL] > 0);
    for bytes in inner {
        bytes[0] ^= 1;
    }
    begin(&mut world, Maintenance::Repair);
    let cut = world.writes + 40;
    world.run_until(|world| world.writes > cut);
    world.evict(1);
    world.is_maintained = false;
    world.fail_over();
    world.run_for(Duration::from_secs(1));
    assert_eq!(read_all(&mut world, 0, false).result, Some(Err(Failure::NoStore)));
    world.is_maintained = true;
    world.fail_over();
    assert!(lost_keys(&mut world, &content).is_empty());
}

#[test]
fn repair_restores_corrupt_page_from_cache() {
    let (mut world, content) = filled(20, 0);
    world.await_idle_checkpoint();
    corrupt_leaves_with(&mut world, b"\x02key000007");
    assert!(maintain(&mut world, Maintenance::Verify).findings.covers(&key(7)));
    let repair = maintain(&mut world, Maintenance::Repair);
    assert!(succeeded(&repair) && repair.findings.ranges.is_empty());
    world.fail_over();
    assert!(lost_keys(&mut world, &content).is_empty());
}

#[test]
fn corrupt_metadata_is_detected_and_repaired_online() {
    for kind in [Kind::StoreLabel, Kind::StoreRoot, Kind::StoreMap, Kind::StoreLog] {
        let (mut world, content) = filled(20, 0);
        for bytes in world
            .device
            .blocks
            .values_mut()
            .filter(|bytes| has_kind(bytes, kind))
        {
            bytes[0] ^= 1;
        }
        assert!(!succeeded(&maintain(&mut world, Maintenance::Verify)), "{kind:?}");
        assert!(succeeded(&maintain(&mut world, Maintenance::Repair)));
        world.fail_over();
        assert!(lost_keys(&mut world, &content).is_empty());
    }
}

#[test]
fn repair_reports_losses_before_dropping_keys_and_cancelling_watches() {
    let (mut world, _) = filled(150, 0);
    world.stop_cleanly();
    corrupt_leaves_with(&mut world, b"\x02key000070");
    world.elect();
    world.nodes[1].is_receive_paused = true;
    let call = begin(&mut world, Maintenance::Repair);
    world.run_for(Duration::from_secs(2));
    let lane = world.lane(1, call);
    world.nodes[1].client.cancel(lane);
    assert!(matches!(
        read_all(&mut world, 0, false).result,
        Some(Err(Failure::Damaged(_)))
    ));
    world.nodes[1].is_receive_paused = false;
    let watch = world.begin(
        0,
        &Request::Watch(Watch {
            keys: Keys::From(&[]),
            from: 0,
            previous: false,
        }),
    );
    world.run_for(Duration::from_secs(1));
    assert!(
        maintain(&mut world, Maintenance::Repair)
            .findings
            .covers(&key(70))
    );
    assert!(matches!(
        world.finish(0, watch).result,
        Some(Err(Failure::Compacted(_)))
    ));
    put(&mut world, &key(70), b"default");
}

#[test]
fn keys_expire_correctly_after_lease_records_are_lost() {
    let (mut world, _) = filled(150, 0);
    let lease = grant(&mut world, 5000);
    put_with(&mut world, 0, b"key000070 leased", lease).unwrap();
    put_with(&mut world, 1, b"key000070 lock", LeaseId::of_mount(rid(1))).unwrap();
    world.stop_cleanly();
    corrupt_leaves_with(&mut world, &[&[1][..], &lease.0.to_be_bytes(), b"key"].concat());
    corrupt_leaves_with(&mut world, &[&[24, 0, 3][..], &lease.0.to_be_bytes()].concat());
    world.elect();
    assert!(
        maintain(&mut world, Maintenance::Repair)
            .findings
            .others
            .contains(&Finding::LeaseTime(lease))
    );
    world.run_for(Duration::from_secs(20));
    assert!(exists(&mut world, b"key000070 leased") && exists(&mut world, b"key000070 lock"));
    assert_eq!(control(&mut world, Control::Revoke(lease)), Ok(()));
    world.evict(1);
    world.run_for(Duration::from_secs(1));
    assert!(!exists(&mut world, b"key000070 leased") && !exists(&mut world, b"key000070 lock"));
}

#[test]
fn full_store_survives_the_loss_of_all_inner_pages() {
    let (mut world, mut content) = filled(1, 0);
    for key in (1..).map(|number| key(number * 7919 % 100_000)) {
        if world
            .execute(0, &Request::of(&[Op::put(&key, &[1; 300])]))
            .outcome
            .is_none()
        {
            break;
        }
        content.insert(key, vec![1; 300]);
    }
    world.stop_cleanly();
    let inner = world
        .device
        .blocks
        .values_mut()
        .filter(|bytes| has_kind(bytes, Kind::StorePage) && bytes[LEVEL] > 0);
    for bytes in inner {
        bytes[0] ^= 1;
    }
    world.elect();
    assert!(succeeded(&maintain(&mut world, Maintenance::Repair)));
    assert!(lost_keys(&mut world, &content).is_empty());
    expect_intact(&mut world);
}

#[test]
fn lost_checkpoint_records_or_labels_need_offline_repair() {
    for kind in [Kind::StoreRoot, Kind::StoreLabel] {
        let (mut world, content) = filled(20, 0);
        let flip = |world: &mut World| {
            world.fail_over();
            for bytes in world
                .device
                .blocks
                .values_mut()
                .filter(|bytes| has_kind(bytes, kind))
            {
                bytes[0] ^= 1;
            }
        };
        flip(&mut world);
        let repair = maintain(&mut world, Maintenance::Repair);
        assert!(!succeeded(&repair) && matches!(repair.findings.others[..], [.., Finding::Unrepairable(_)]));
        flip(&mut world);
        assert!(lost_keys(&mut world, &content).is_empty());
    }
}

#[test]
fn requests_during_verify_or_repair_execute_once() {
    let (mut world, _) = filled(150, 0);
    let first = put(&mut world, b"k", b"");
    for round in 1..100 {
        let call = world.begin(0, &Request::of(&[Op::put(&key(round * 37 % 150), &[1; 3000])]));
        for _ in 0..round % 40 {
            world.step();
        }
        let request = [Maintenance::Verify, Maintenance::Repair][round as usize % 2];
        assert!(succeeded(&maintain(&mut world, request)));
        assert_eq!(world.finish(0, call).outcome, Some((first + round, true)));
    }
}

#[test]
fn repair_reports_leaf_corrupted_after_verification() {
    let (mut world, content) = filled(150, 0);
    world.stop_cleanly();
    corrupt_leaves_with(&mut world, b"\x02key000120");
    world.elect();
    let call = begin(&mut world, Maintenance::Repair);
    world.run_until(|world| world.call(1, call).findings.covers(&key(120)));
    corrupt_leaves_with(&mut world, b"\x02key000040");
    let repair = world.finish(1, call);
    let lost = lost_keys(&mut world, &content);
    assert!(lost.contains(&key(40)) && lost.iter().all(|key| repair.findings.covers(key)));
}
