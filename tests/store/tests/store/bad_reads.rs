//! Transient read errors and misreads on an intact disk are not reported as corruption (S7).

use fastrand::Rng;
use ostrakon_core::format::Kind;
use ostrakon_core::store::{Layout, Maintenance, Notice};
use ostrakon_core::{DiskError, Duration};
use ostrakon_store_tests::device::BadReads;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::world::World;

use crate::corruption::{leaves_with, read_all, restart_on};
use crate::repair::{maintain, succeeded};
use crate::scenarios::{key, put};

fn filled() -> World {
    let mut world = World::new(1, Layout::plan(1300).unwrap(), Machine::SMALLEST, 2).maintained();
    for number in 0..300 {
        put(&mut world, &key(number), &[1; 300]);
    }
    world
}

#[test]
fn all_read_paths_retry_transient_errors() {
    let mut world = filled();
    let expected = read_all(&mut world, 0, false).lines;
    let intact = world.device.clone();
    for kind in [
        Kind::StoreLabel,
        Kind::StoreMarker,
        Kind::StoreRoot,
        Kind::StoreMap,
        Kind::StoreLog,
        Kind::StorePage,
    ] {
        let faults: [(Option<DiskError>, u8); 5] = [
            (None, 45),
            (None, 45),
            (None, 45),
            (Some(DiskError::Failed), 20),
            (Some(DiskError::Medium), 20),
        ];
        for (seed, (error, percent)) in (0..).zip(faults) {
            println!("{kind:?}, {error:?}, seed {seed}");
            restart_on(&mut world, &intact);
            world.notices.clear();
            world.device.bad_reads = Some(BadReads {
                kind,
                error,
                percent,
                rng: Rng::with_seed(seed),
            });
            assert!(read_all(&mut world, 0, false).lines == expected);
            assert!(succeeded(&maintain(&mut world, Maintenance::Verify)));
            for _ in 0..10 {
                world.now += Duration::from_secs(10);
                world.run_for(Duration::from_millis(20));
            }
            assert!(
                matches!(world.notices[..], [Notice::Recovered { .. }]),
                "{:?}",
                world.notices
            );
        }
    }
}

#[test]
fn repair_with_read_timeouts_drops_only_corrupt_leaf() {
    let mut world = filled();
    world.stop_cleanly();
    for at in leaves_with(&world, b"\x02key000150") {
        world.device.block(at)[0] ^= 1;
    }
    let corrupt = world.device.clone();
    let mut keys_left = |percent: u8, seed: u64| -> usize {
        restart_on(&mut world, &corrupt);
        let kind = Kind::StorePage;
        let error = Some(DiskError::TimedOut);
        world.device.bad_reads = Some(BadReads {
            kind,
            error,
            percent,
            rng: Rng::with_seed(seed),
        });
        maintain(&mut world, Maintenance::Repair);
        world.device.bad_reads = None;
        // If that repair has given up, the next leader completes it.
        world.fail_over();
        assert!(succeeded(&maintain(&mut world, Maintenance::Repair)));
        read_all(&mut world, 0, false).lines.len()
    };
    let expected = keys_left(0, 0);
    assert!((270..300).contains(&expected));
    for seed in 0..6 {
        assert_eq!(keys_left(30, seed), expected, "seed {seed}");
    }
}
