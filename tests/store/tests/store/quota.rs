//! In format 4, usage depends only on the content, and predicts when puts are refused.

use ostrakon_core::Duration;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::tools::{LEASE_CHARGE, Packing, put_charge};
use ostrakon_core::store::*;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::world::World;

use crate::private::{extension, status};
use crate::scenarios::{control, grant, key, put};

const PAGE: u64 = BLOCK_BYTES as u64;

pub(crate) fn large(blocks: u64) -> World {
    World::new(1, Layout::plan_large(blocks, None).unwrap(), Machine::LARGE, 1)
}

pub(crate) fn usage(world: &mut World) -> Usage {
    world.execute(0, &Request::Control(Control::Usage)).usage.unwrap()
}

/// All pages in use. A leak shows here, and not in the usage of format 4.
pub(crate) fn tree_bytes(world: &mut World) -> u64 {
    if world.layout.is_large() {
        u64::from(status(world).tree_pages.unwrap()) * PAGE
    } else {
        usage(world).used_bytes
    }
}

/// A kind of data.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    key_bytes: usize,
    /// Otherwise the keys differ in their first bytes.
    shares_prefix: bool,
    value_bytes: usize,
    is_sorted: bool,
    lease: LeaseId,
}

impl Shape {
    pub(crate) const fn sorted(key_bytes: usize, value_bytes: usize) -> Self {
        Self {
            key_bytes,
            shares_prefix: true,
            value_bytes,
            is_sorted: true,
            lease: LeaseId::NONE,
        }
    }

    pub(crate) const fn random(key_bytes: usize, value_bytes: usize) -> Self {
        Self {
            is_sorted: false,
            ..Self::sorted(key_bytes, value_bytes)
        }
    }

    const fn without_prefix(self) -> Self {
        Self {
            shares_prefix: false,
            ..self
        }
    }

    fn key(self, number: u32) -> Vec<u8> {
        let name = if self.is_sorted {
            number
        } else {
            crc32c::crc32c(&number.to_le_bytes())
        };
        let mut key = vec![b'x'; self.key_bytes];
        let at = if self.shares_prefix { self.key_bytes - 4 } else { 0 };
        key[at..at + 4].copy_from_slice(&name.to_be_bytes());
        key
    }

    fn charge(self) -> u64 {
        put_charge(self.key_bytes, self.value_bytes as u32, self.lease)
    }

    /// Puts keys until the store refuses a single one. Returns the number after the last.
    pub(crate) fn fill(self, world: &mut World, mut numbers: std::ops::Range<u32>) -> u32 {
        let value: Vec<u8> = vec![7; self.value_bytes];
        let mut batch = (16_000 / self.charge() as usize).clamp(1, 16);
        while batch > 0 && !numbers.is_empty() {
            let keys: Vec<_> = numbers
                .clone()
                .take(batch)
                .map(|number| self.key(number))
                .collect();
            let puts: Vec<_> = keys
                .iter()
                .map(|key| Op::Put {
                    key,
                    value: &value,
                    lease: self.lease,
                    previous: false,
                })
                .collect();
            match world.execute(0, &Request::of(&puts)).result.unwrap() {
                Ok(()) => numbers.start += keys.len() as u32,
                Err(Failure::Full) => batch /= 2,
                Err(failure) => panic!("{failure}"),
            }
        }
        numbers.start
    }
}

#[test]
fn puts_are_rejected_when_the_usage_reaches_the_quota() {
    let leased = |shape: Shape| Shape {
        lease: LeaseId(77),
        ..shape
    };
    for shape in [
        Shape::random(20, 150),
        Shape::random(50, 321),
        Shape::random(50, 1024),
        Shape::random(50, 30_000),
        Shape::random(441, 320),
        Shape::random(592, 0),
        Shape::random(592, 320),
        Shape::random(600, 320).without_prefix(),
        Shape::random(1104, 320),
        Shape::random(4096, 0).without_prefix(),
        leased(Shape::random(2000, 50).without_prefix()),
        leased(Shape::random(100, 50)),
    ] {
        let mut world = large(900);
        extension(
            &mut world,
            Extension::Grant {
                id: LeaseId(77),
                time_ms: 1 << 40,
            },
        );
        let predicted = (world.layout.capacity_bytes() / shape.charge()) as u32;
        assert_eq!(shape.fill(&mut world, 0..predicted / 2), predicted / 2);
        world.fail_over();
        let count = shape.fill(&mut world, predicted / 2..u32::MAX);
        let Usage {
            used_bytes,
            used_bytes_max,
            ..
        } = usage(&mut world);
        assert_eq!(
            used_bytes,
            (u64::from(count) * shape.charge() + LEASE_CHARGE).next_multiple_of(PAGE)
        );
        assert!(
            used_bytes_max - used_bytes < shape.charge().max(2 * PAGE),
            "{shape:?}: {count} of {predicted}"
        );
        assert!(status(&mut world).is_full);
    }
}

#[test]
fn rejected_put_keeps_history_and_delete_frees_quota() {
    let mut world = large(900);
    let shape = Shape::sorted(20, 3000);
    let count = shape.fill(&mut world, 0..u32::MAX);
    assert_eq!(usage(&mut world).oldest, 1);
    let first = shape.key(count / 2);
    let previous = false;
    world.execute(
        0,
        &Request::of(&[Op::Delete {
            keys: Keys::From(&first),
            previous,
        }]),
    );
    assert!(!status(&mut world).is_full);
    assert!(shape.fill(&mut world, count..u32::MAX) >= count + count / 2 - 1);
}

#[test]
fn usage_follows_replacements_deletions_and_leases_through_crashes() {
    let mut world = large(900);
    let lease = grant(&mut world, 1 << 40);
    let mut charges: [(u64, LeaseId); 200] = [(0, LeaseId::NONE); _];
    for round in 0..600 {
        let index = world.rng.usize(..charges.len());
        let key = key(index as u64);
        let value = vec![1; world.rng.usize(..5000)];
        let lease = [LeaseId::NONE, lease][world.rng.usize(..2)];
        let previous = false;
        let (op, charge) = match round % 4 {
            0 => (
                Op::Delete {
                    keys: Keys::One(&key),
                    previous,
                },
                0,
            ),
            _ => (
                Op::Put {
                    key: &key,
                    value: &value,
                    lease,
                    previous,
                },
                put_charge(key.len(), value.len() as u32, lease),
            ),
        };
        charges[index] = (charge, lease);
        let call = world.begin(0, &Request::of(&[op]));
        if round % 37 == 36 {
            for _ in 0..world.rng.u32(..30) {
                world.step();
            }
            world.fail_over();
        }
        assert_eq!(world.finish(0, call).result, Some(Ok(())));
    }
    control(&mut world, Control::Revoke(lease)).unwrap();
    let left: u64 = charges
        .iter()
        .filter(|each| each.1 != lease)
        .map(|each| each.0)
        .sum();
    assert_eq!(usage(&mut world).used_bytes, left.next_multiple_of(PAGE));
}

#[test]
fn upgraded_store_recounts_its_usage_while_keys_change() {
    let new = large(1500);
    let shape = Shape::random(20, 300);
    let mut world = World::new(1, new.layout.in_third_format(), Machine::SMALLEST, 1);
    shape.fill(&mut world, 0..2000);
    world.stop_cleanly();
    // The kind of a label, as in `docs/internals/store.md`.
    let labels = new.device.blocks.into_iter().filter(|(_, bytes)| bytes[10] == 5);
    world.device.blocks.extend(labels);
    world.layout = new.layout;
    world.elect();
    shape.fill(&mut world, 2000..2400);
    world.run_for(Duration::from_secs(6));
    let expected = (2400 * shape.charge()).next_multiple_of(PAGE);
    assert_eq!(usage(&mut world).used_bytes, expected);
    world.fail_over();
    assert_eq!(usage(&mut world).used_bytes, expected, "the root has the count");
}

#[test]
fn full_store_for_firmware_is_restored_to_the_same_layout() {
    for shape in [
        Shape::sorted(9, 256),
        Shape::sorted(128, 0),
        Shape::sorted(20, 1024),
        Shape::sorted(20, 4096),
    ] {
        // The smallest default layout. Both the kit and the import compact its history.
        let layout = Layout::plan(538).unwrap().with_history(0);
        let count = shape.fill(&mut World::new(1, layout, Machine::LARGE, 1), 0..u32::MAX);
        let mut packing = Packing::default();
        for _ in 0..count {
            packing.add(shape.key_bytes, shape.key_bytes - 1, shape.value_bytes as u32);
        }
        assert!(packing.bytes() <= layout.restore_capacity_bytes(), "{shape:?}");

        let mut new = World::new(1, layout, Machine::LARGE, 1);
        extension(&mut new, Extension::UseReserve);
        let restored = shape.fill(&mut new, 0..u32::MAX);
        for _ in count..=restored {
            packing.add(shape.key_bytes, shape.key_bytes - 1, shape.value_bytes as u32);
        }
        assert!(
            packing.bytes() > layout.restore_capacity_bytes(),
            "an import must refuse {shape:?} up front"
        );
        new.fail_over();
        let delete: Op<'_> = Op::Delete {
            keys: Keys::From(&[]),
            previous: false,
        };
        assert_eq!(new.execute(0, &Request::of(&[delete])).result, Some(Ok(())));
        assert_eq!(shape.fill(&mut new, 0..1), 1);
    }
}

#[test]
fn fully_packed_format_3_store_is_restored_using_reserved_space() {
    for shape in [
        Shape::sorted(20, 300),
        Shape::sorted(20, 1024),
        Shape::sorted(592, 0),
        Shape::sorted(592, 0).without_prefix(),
    ] {
        let mut old = World::new(1, Layout::plan(1200).unwrap().with_history(0), Machine::LARGE, 1);
        let count = shape.fill(&mut old, 0..u32::MAX);
        // The rings of format 4 take up to 8 % of the space.
        let mut new = large(1130);
        assert!(new.layout.capacity_bytes() * 100 <= old.layout.capacity_bytes() * 93);
        let mut packing = Packing::default();
        let shared = if shape.shares_prefix {
            shape.key_bytes - 1
        } else {
            3
        };
        for _ in 0..count {
            packing.add(shape.key_bytes, shared, shape.value_bytes as u32);
        }
        assert!(
            packing.bytes() <= new.layout.restore_capacity_bytes(),
            "{shape:?}"
        );
        let within_quota = shape.fill(&mut new, 0..count);
        assert!(within_quota < count);
        extension(&mut new, Extension::UseReserve);
        let restored = shape.fill(&mut new, within_quota..u32::MAX);
        assert!(restored >= count, "{shape:?}");
        for _ in count..=restored {
            packing.add(shape.key_bytes, shared, shape.value_bytes as u32);
        }
        assert!(
            packing.bytes() > new.layout.restore_capacity_bytes(),
            "an import must refuse {shape:?} up front"
        );
        new.fail_over();
        new.execute(
            0,
            &Request::of(&[Op::Delete {
                keys: Keys::From(&[]),
                previous: false,
            }]),
        );
        put(&mut new, b"k", b"");
    }
}

#[test]
fn bulk_load_writes_linearly_with_few_reads() {
    let [small, big] = [600, 6000].map(|count| {
        let mut world = large(3000);
        // A new leader drops no history at first.
        world.run_for(Duration::from_secs(11));
        world.device.read_blocks.clear();
        let before = world.writes;
        assert_eq!(Shape::sorted(20, 300).fill(&mut world, 0..count), count);
        world.run_for(Duration::from_secs(6));
        (world.writes - before, world.device.read_blocks.len())
    });
    assert!(big.0 <= 12 * small.0 && big.1 < 10, "{small:?}, {big:?}");
}

#[test]
fn leaf_splitting_transaction_fits_nearly_full_store() {
    for (shape, length) in [(Shape::sorted(20, 300), 1024), (Shape::random(591, 0), 200)] {
        let mut world = large(1500);
        let count = (world.layout.capacity_bytes() * 9 / 10 / shape.charge()) as u32;
        shape.fill(&mut world, 0..count);
        // Each of four generations keeps a zone of free pages.
        for _ in 0..3 {
            world.fail_over();
            usage(&mut world);
        }
        let keys: Vec<_> = (0..length)
            .map(|index| [shape.key(index * 37 % length * count / length), vec![0]].concat())
            .collect();
        let puts: Vec<_> = keys.iter().map(|key| Op::put(key, b"")).collect();
        assert_eq!(world.execute(0, &Request::of(&puts)).result, Some(Ok(())));
        world.fail_over();
        put(&mut world, b"k", b"");
    }
}
