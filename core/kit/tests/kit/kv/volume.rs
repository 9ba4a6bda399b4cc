//! Disks that must not be formatted, the factory reset, and the repair.

use ostrakon_fakes::fence_param;
use ostrakon_kit::kv::{Damage, OpenError};

use super::*;

/// Where the disk has this text.
fn find_on_disk(chassis: &Chassis, text: &[u8]) -> Vec<usize> {
    let bytes = chassis.medium.bytes.borrow();
    (0..bytes.len())
        .filter(|&at| bytes[at] == text[0] && bytes[at..].starts_with(text))
        .collect()
}

#[test]
fn disk_that_is_not_ready_keeps_its_data() {
    let chassis = Chassis::blank();
    chassis.boot(0);
    chassis.node(0).put(b"k", b"1").unwrap();
    chassis.medium.read_error.set(Some(DiskError::Failed));
    chassis.boot(0);
    chassis.run(0, 20);
    assert!(matches!(
        chassis.get(0, b"k"),
        Err(Error::Volume(OpenError::Unreadable(..)))
    ));
    assert_eq!(
        chassis.node(0).board().warning,
        Some(ostrakon_kit::Error::NoVolume)
    );
    chassis.medium.read_error.set(None);
    chassis.node(0).reformat(fence_param(2)).unwrap();
    assert_eq!(chassis.get(0, b"k"), Ok(Some(b"1".to_vec())));
}

#[test]
fn foreign_disk_is_erased_only_on_request() {
    let chassis = Chassis::blank();
    chassis.medium.bytes.borrow_mut()[3..8].copy_from_slice(b"FAT32");
    let before = chassis.medium.bytes.borrow().clone();
    for slot in 0..2 {
        chassis.boot(slot);
    }
    assert_eq!(
        chassis.node(0).put(b"k", b""),
        Err(Error::Volume(OpenError::Foreign(BlockNo(0))))
    );
    for wrong in [0, 1] {
        assert_eq!(
            chassis.node(0).reformat(fence_param(wrong)),
            Err(Error::PeerParam)
        );
    }
    assert!(*chassis.medium.bytes.borrow() == before);
    chassis.node(0).reformat(fence_param(2)).unwrap();
    assert_eq!(chassis.node(0).board().fenced, [fence_param(2)]);
    chassis.boot(1);
    assert_eq!(chassis.node(1).put(b"k", b""), Ok(()));
}

#[test]
fn rejects_disk_or_volume_that_mismatches_declared_size() {
    let chassis = Chassis::blank();
    chassis
        .medium
        .bytes
        .replace(RamDisk::formatted(&chassis.medium.time, 64).bytes.take());
    assert_eq!(chassis.boot_with(0, options(0)), Err(Error::DiskTooSmall));
    chassis.medium.bytes.borrow_mut().resize(VOLUME_BYTES, 0);
    chassis.boot(0);
    assert_eq!(chassis.get(0, b"k"), Err(Error::VolumeMismatch));
}

#[test]
fn either_board_can_factory_reset() {
    let (chassis, ..) = Chassis::pair();
    let watches = [0, 1].map(|slot| chassis.node(slot).watch(b"").unwrap());
    for resetter in 0..2 {
        for slot in 0..2 {
            chassis.node(slot).put(b"password", b"swordfish").unwrap();
        }
        assert_ne!(find_on_disk(&chassis, b"swordfish"), [0_usize; 0]);
        for (slot, watch) in watches.iter().enumerate() {
            chassis.changes_until(slot, watch, "password=swordfish");
        }
        chassis.node(resetter).factory_reset().unwrap();
        assert_eq!(find_on_disk(&chassis, b"swordfish"), [0_usize; 0]);
        for (slot, watch) in watches.iter().enumerate() {
            chassis.changes_until(slot, watch, "Reset");
            assert_eq!(chassis.changes_until(slot, watch, "Synced"), ["Synced"]);
        }
    }
}

#[test]
fn first_write_after_a_factory_reset_survives_a_failover() {
    let (chassis, active, standby) = Chassis::pair();
    chassis.node(standby).put(b"k", b"old").unwrap();
    chassis.node(active).factory_reset().unwrap();
    chassis.run(standby, 2);

    chassis.nodes[active].take();
    assert_eq!(chassis.node(standby).put(b"k", b"new"), Ok(()));
}

#[test]
fn card_that_drops_writes_is_reported_by_the_next_put() {
    let (chassis, active, _) = Chassis::pair();
    for drops_writes in [false, true] {
        chassis.node(active).put(b"k", b"1").unwrap();
        chassis.run(active, 11);
        chassis.medium.drops_writes.set(drops_writes);
        chassis.node(active).board().warning = None;

        _ = chassis.node(active).put(b"k", b"2");
        let warning = chassis.node(active).board().warning;
        assert_eq!(
            warning,
            drops_writes.then_some(ostrakon_kit::Error::WritesDropped)
        );
    }
}

#[test]
fn maintenance_must_be_enabled_on_both_boards() {
    let chassis = Chassis::blank();
    chassis.boot_with(0, Options::serial(Slot::First)).unwrap();
    chassis.node(0).put(b"k", b"").unwrap();
    chassis.boot(1);
    for slot in 0..2 {
        assert_eq!(chassis.node(slot).factory_reset(), Err(Error::NoMaintenance));
    }
    assert_eq!(chassis.get(1, b"k"), Ok(Some(Vec::new())));
}

#[test]
fn repair_reports_exactly_the_keys_that_it_drops() {
    let chassis = Chassis::blank();
    chassis.boot(0);
    let keys: Vec<_> = (0..100)
        .map(|number| format!("key{number:03}").into_bytes())
        .collect();
    for key in &keys {
        chassis.node(0).put(key, &[0; 200]).unwrap();
    }
    // The log and the history then have no other key.
    for _ in 0..100 {
        chassis.node(0).put(b"z", &[0; VALUE_BYTES]).unwrap();
    }
    assert_eq!(chassis.node(0).verify(|damage| panic!("{damage:?}")), Ok(true));
    chassis.node(0).unmount().unwrap();
    for at in find_on_disk(&chassis, &keys[50]) {
        chassis.medium.bytes.borrow_mut()[at] ^= 1;
    }
    chassis.boot(0);
    assert_eq!(chassis.get(0, &keys[50]), Err(Error::Damaged));
    assert_eq!(
        chassis.node(0).board().warning,
        Some(ostrakon_kit::Error::StoreDamaged)
    );
    chassis.boot(1);
    let mut has_block = false;
    let mut kept = keys.clone();
    assert_eq!(
        chassis
            .node(1)
            .verify(|damage| has_block |= matches!(damage, Damage::Block(1..))),
        Ok(false)
    );
    let forget = |damage: Damage<'_>| {
        if let Damage::Keys { from, below } = damage {
            kept.retain(|key| &key[..] < from || below.is_some_and(|below| &key[..] >= below));
        }
    };
    chassis.node(1).repair(forget).unwrap();
    assert!(has_block && (70..100).contains(&kept.len()), "{}", kept.len());
    assert_eq!(
        chassis
            .list(0, b"key")
            .unwrap()
            .into_iter()
            .map(|(key, _)| key)
            .collect::<Vec<_>>(),
        kept
    );
    assert_eq!(chassis.node(1).put(&keys[50], b"again"), Ok(()));
    assert_eq!(chassis.node(0).verify(|_| ()), Ok(true));
}

#[test]
fn reformat_continues_past_call_timeout() {
    // The shorter timeout ends before the election that follows the format.
    for (timeout_ms, result) in [(10_000, Ok(())), (10, Err(Error::OutcomeUnknown))] {
        let mut chassis = Chassis::blank();
        Rc::get_mut(&mut chassis).unwrap().medium.latency = Duration::from_millis(2);
        chassis.medium.bytes.borrow_mut()[3..8].copy_from_slice(b"FAT32");
        let options = options(0).with_timeout(Duration::from_millis(timeout_ms));
        chassis.boot_with(0, options).unwrap();
        assert_eq!(chassis.node(0).reformat(fence_param(2)), result);
        assert!(chassis.medium.time.now() > Instant(timeout_ms * 1000));
        assert_eq!(find_on_disk(&chassis, b"FAT32"), [0_usize; 0]);
    }
}

#[test]
fn spare_with_the_slot_of_its_peer_warns_and_is_never_ready() {
    let (chassis, active, standby) = Chassis::pair();
    chassis.boot_with(standby, options(active)).unwrap();
    let end = chassis.medium.time.now() + Duration::from_secs(20);
    while chassis.medium.time.now() < end {
        chassis.step(STEP);
    }

    assert_eq!(
        chassis.node(standby).board().warning,
        Some(ostrakon_kit::Error::Twin)
    );
    for slot in [active, standby] {
        assert!(!chassis.node(slot).pair_state().is_standby_ready);
    }
}

#[test]
fn custom_address_on_a_link_is_compared_with_the_own_one() {
    // The leader has the default address of the second slot.
    let cases = [
        (Slot::Second, 3, None),
        (Slot::First, 2, Some(ostrakon_kit::Error::Twin)),
    ];
    for (slot, host, warning) in cases {
        let chassis = Chassis::blank();
        for (board, slot, host) in [(0, Slot::First, 2), (1, slot, host)] {
            let options = Options::tcp(slot, ([10, 0, 0, host], 7000).into());
            chassis.boot_with(board, options).unwrap();
            let end = chassis.medium.time.now() + Duration::from_secs(20);
            while chassis.medium.time.now() < end {
                chassis.step(STEP);
            }
        }

        assert_eq!(chassis.node(1).board().warning, warning);
        assert_eq!(chassis.node(0).pair_state().is_standby_ready, warning.is_none());
    }
}

/// The scans of both ends find nothing, and the few pages of the tree lie between the evenly spaced samples.
#[test]
fn large_store_that_has_lost_its_start_is_not_formatted() {
    const LARGE_BYTES: usize = 64 << 20;
    type LargeMemory = kv::memory!(volume_bytes: LARGE_BYTES as u64, value_bytes: VALUE_BYTES, watches: 2);
    let chassis = Chassis::blank();
    chassis.medium.bytes.borrow_mut().resize(LARGE_BYTES, 0);
    let boot = || {
        let link = chassis.ports[0].link(0);
        let kit = Kit::new(
            chassis.medium.time.clone(),
            chassis.medium.disk(1),
            chassis.controller(0),
            link,
        );
        let memory: &mut LargeMemory = Box::leak(Box::new(kv::Memory::EMPTY));
        Node::with_config(kit, memory, options(0), |config| {
            config.checksum = checksum::portable
        })
        .unwrap()
    };

    // The second boot writes a checkpoint.
    for key in [b"a", b"b"] {
        boot().put(key, b"kept").unwrap();
    }
    chassis.medium.bytes.borrow_mut()[..2 << 20].fill(0xff);
    assert_eq!(
        boot().get(b"a", &mut [0; VALUE_BYTES]),
        Err(Error::Volume(OpenError::Corrupt))
    );
}

#[test]
fn keys_of_an_unfinished_import_are_refused_until_a_factory_reset() {
    let chassis = Chassis::with_unfinished_import();
    for slot in 0..2 {
        chassis.boot(slot);
    }

    for slot in 0..2 {
        assert_eq!(chassis.get(slot, b"k/1000"), Err(Error::UnfinishedImport));
        assert_eq!(chassis.list(slot, b"k/"), Err(Error::UnfinishedImport));
        assert_eq!(chassis.node(slot).put(b"k", b""), Err(Error::UnfinishedImport));
    }

    let watch = chassis.node(0).watch(b"k/").unwrap();
    chassis.run(0, 1);
    assert_eq!(chassis.node(0).next_change(&watch), Err(Error::UnfinishedImport));

    chassis.node(0).factory_reset().unwrap();
    assert_eq!(chassis.list(1, b""), Ok(Vec::new()));
    assert_eq!(chassis.node(1).put(b"k", b""), Ok(()));
}
