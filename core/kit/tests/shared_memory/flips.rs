//! A search that flips each address bit of each write of a boot and a save. The power fails right after the save,
//! so the leader has no time for a repair. `OSTRAKON_SCALE=all` leaves no flip out, and a factor adds areas.

use std::ops::Range;

use ostrakon_kit::shared_memory::{AREA_BYTES_MIN, Area, SETTINGS_BYTES_MAX};
use ostrakon_seeds::Scale;
use rand_core::{Rng, SeedableRng};
use rand_xoshiro::Xoshiro256PlusPlus;

use crate::chip::{CHIP_BYTES, Chip, Node};

pub(crate) fn area(start: u32, capacity: usize) -> Range<u32> {
    start..start + AREA_BYTES_MIN + 2 * capacity as u32
}

/// A record that fills the area.
pub(crate) fn record(range: &Range<u32>, seed: u64) -> Vec<u8> {
    let mut record = vec![0; Area::new(CHIP_BYTES, range.clone()).unwrap().settings_bytes()];
    Xoshiro256PlusPlus::seed_from_u64(seed).fill_bytes(&mut record);
    record
}

/// Each address bit of these writes.
pub(crate) fn flips(writes: Range<usize>) -> impl Iterator<Item = (usize, u32)> {
    writes.flat_map(|write| (0..CHIP_BYTES.ilog2()).map(move |bit| (write, bit)))
}

/// Returns the first flip after which the next boot does not load the saved record. `stride` thins out only the
/// flips of the election, each of which needs an election of its own.
fn find_loss(chip: &Chip, range: &Range<u32>, stride: usize) -> Option<(usize, u32)> {
    let [old, new] = [1, 2].map(|seed| record(range, seed));
    Node::leader_in_area(chip, range.clone(), 1).save(&old).unwrap();
    let restore = |image: &Vec<u8>, flip| {
        let state = &mut *chip.0.borrow_mut();
        state.bytes.clone_from(image);
        (state.writes, state.flip) = (0, flip);
    };
    let keeps_settings = |leader: &mut Node| {
        leader.load() == Ok(Some(old.clone()))
            && leader.save(&new).is_ok()
            && chip.open(range.clone()).is_ok()
            && Node::in_area(chip, range.clone(), 3).load() == Ok(Some(new.clone()))
    };

    let before_election = chip.bytes();
    restore(&before_election, None);
    let mut leader = Node::leader_in_area(chip, range.clone(), 2);
    let election_writes = chip.0.borrow().writes;

    let before_save = chip.bytes();
    restore(&before_save, None);
    assert!(keeps_settings(&mut leader));
    let save_writes = chip.0.borrow().writes;
    assert!(save_writes >= 2 * (1 + new.len().div_ceil(128)));

    let in_save = flips(0..save_writes).find(|&flip| {
        restore(&before_save, Some(flip));
        !keeps_settings(&mut leader)
    });
    in_save.or_else(|| {
        flips(0..election_writes).step_by(stride).find(|&flip| {
            restore(&before_election, Some(flip));
            !keeps_settings(&mut Node::leader_in_area(chip, range.clone(), 2))
        })
    })
}

fn assert_no_loss(range: Range<u32>) {
    let stride = Scale::from_env().stride(23);
    assert_eq!(find_loss(&Chip::blank(0), &range, stride), None, "area {range:?}");
}

#[test]
fn smallest_areas_lose_no_settings() {
    for capacity in [0, 1, 64] {
        assert_no_loss(area(368, capacity));
    }
}

#[test]
fn largest_area_loses_no_settings() {
    assert_no_loss(0..CHIP_BYTES);
}

#[test]
fn sampled_areas_lose_no_settings() {
    for seed in ostrakon_seeds::seeds(0..2) {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        // Small records are the most exposed, so each order of magnitude is equally likely.
        let capacity = random.next_u32() as usize % (SETTINGS_BYTES_MAX >> (random.next_u32() % 6));
        let start = random.next_u32() % (CHIP_BYTES + 1 - area(0, capacity).end);
        assert_no_loss(area(start, capacity));
    }
}

#[test]
fn search_finds_the_loss_in_layout_1() {
    let range = area(368, 64);
    assert!(find_loss(&Chip::of_layout_1(&range), &range, 1).is_some());
}

/// Heartbeats are nearly all writes, so on a noisy bus two of them go astray within one pass of the repair.
#[test]
fn stray_heartbeats_reach_at_most_one_copy() {
    for range in [0..CHIP_BYTES, 256..CHIP_BYTES, 368..CHIP_BYTES] {
        let chip = Chip::blank(0);
        chip.open(range.clone()).unwrap();
        let capacity = record(&range, 1).len();
        let first_copy = range.start as usize + 23_880;
        let copies = [first_copy, first_copy + 464 + capacity];

        for marker in [128 + 68, 128 + 69] {
            let frame = chip
                .bytes()
                .windows(7)
                .position(|bytes| bytes == [0, 0, 0, 0, 0, 0, marker])
                .unwrap();
            let is_reached = |copy: &usize| {
                flips(0..1).any(|(_, bit)| (copy - 56..copy + capacity).contains(&(frame ^ 1 << bit)))
            };
            assert!(!copies.iter().all(is_reached), "{range:?}");
        }
    }
}
