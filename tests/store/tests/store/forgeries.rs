//! Hostile bytes, in blocks with valid checksums and in requests.

use std::panic::{AssertUnwindSafe, catch_unwind};

use ostrakon_core::store::*;
use ostrakon_seeds::seeds;
use ostrakon_store_tests::machine::Machine;

use crate::corruption::{KEYS, filled, recompute_checksum, restart_on};
use crate::scenarios::{put, world};

/// The checksums are right, so the store may return anything.
#[test]
fn forged_blocks_cause_no_panic() {
    let intact = filled().device;
    let blocks: Vec<_> = intact.blocks.keys().copied().collect();
    for seed in seeds(0..400) {
        let mut world = world(1000, Machine::SMALLEST);
        world.rng.seed(seed);
        restart_on(&mut world, &intact);
        for _ in 0..20 {
            let at = blocks[world.rng.usize(..blocks.len())];
            let offset =
                [64..130, 64..4096, 3900..4096].map(|range| world.rng.usize(range))[world.rng.usize(..3)];
            let block = world.device.block(at);
            block[offset] = [0, 0xff, block[offset] ^ 1, world.rng.u8(..)][world.rng.usize(..4)];
            recompute_checksum(block);
        }
        let delete = Op::Delete {
            keys: Keys::Prefix(b"key0000"),
            previous: true,
        };
        let everything = Op::Range(Range {
            salvage: true,
            ..Range::of(Keys::From(&[]))
        });
        world.begin(
            0,
            &Request::of(&[Op::put(b"key000100x", &[1; 1000]), delete, everything]),
        );
        world.begin(
            1,
            &Request::Watch(Watch {
                keys: Keys::From(&[]),
                from: 1,
                previous: true,
            }),
        );
        world.begin(1, &Request::Control(Control::Compact(KEYS)));
        let ran = catch_unwind(AssertUnwindSafe(|| {
            for _ in 0..3000 {
                world.step();
            }
        }));
        assert!(ran.is_ok(), "seed {seed}");
    }
}

#[test]
fn mangled_requests_cause_no_panic() {
    let mut world = filled();
    let compare = Compare {
        keys: Keys::Between(b"a", b"z"),
        relation: Relation::Less,
        field: Field::Value(b"v"),
    };
    let delete = Op::Delete {
        keys: Keys::Prefix(b"key00001"),
        previous: true,
    };
    let txn = Request::Txn {
        compares: &[compare],
        then: &[Op::put(b"k", b"v"), delete],
        otherwise: &[Op::get(b"k")],
    };
    let watch = Request::Watch(Watch {
        keys: Keys::From(b"key"),
        from: 150,
        previous: true,
    });
    for round in 0..2000 {
        let mut bytes = vec![0; 200];
        let length = [txn, txn, watch, Request::Control(Control::Grant(1))][round % 4]
            .encode(&mut bytes)
            .unwrap();
        bytes.truncate(length - usize::from(round % 7 == 0));
        let at = world.rng.usize(..bytes.len());
        bytes[at] = [0xff, world.rng.u8(..12)][world.rng.usize(..2)];
        world.begin_bytes(0, bytes);
        for _ in 0..world.rng.u32(..40) {
            world.step();
        }
        world.nodes[0].client.cancel(Lane(0));
    }
    put(&mut world, b"k", b"the store still works");
}
