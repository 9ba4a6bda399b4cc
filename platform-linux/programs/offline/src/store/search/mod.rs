//! A seeded random test of the offline tools. A real leader fills a store and stops or crashes, the tools
//! rewrite it, and the next leader must serve the same keys and acknowledge a put.
//!
//! `OSTRAKON_SEED` and `OSTRAKON_SCALE` choose other seeds.

mod busy;
mod load;
mod lost_checkpoint;
mod power_cuts;
mod tools;

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::catch_unwind;

use fastrand::Rng;
use ostrakon_core::store::Layout;
use ostrakon_seeds::{SEED_VARIABLE, covers, seeds};

use load::{Leader, Shape};
use tools::Image;

/// The reference model: each key with its value.
type Map = BTreeMap<Vec<u8>, Vec<u8>>;

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}

/// Draws the size, the format, the history and the seats independently.
fn draw_layout(rng: &mut Rng) -> Layout {
    let request_bytes: Option<usize> = Some(pick(rng, &[16_000, 40_000, 120_000]));
    let large = Layout::plan_large(pick(rng, &[700, 1200, 2000]), request_bytes)
        .or_else(|needed| Layout::plan_large(needed, request_bytes))
        .unwrap();
    let layout = match rng.u8(..8) {
        0 => large.in_second_format(),
        1..4 => large.in_third_format(),
        _ => large,
    };
    let layout = match rng.u8(..4) {
        0 => layout.with_history(pick(rng, &[0, 200_000])),
        _ => layout,
    };
    if layout.version() >= 3 && rng.bool() {
        layout.with_seats()
    } else {
        layout
    }
}

fn run(seed: u64) {
    let rng = &mut Rng::with_seed(seed);
    let layout = draw_layout(rng);
    // A lost page may keep a revoke from finding its keys, so the model cannot predict leases and
    // corruption together.
    let has_corruption = rng.bool();
    let shape = Shape::draw(rng, &layout, !has_corruption);
    let mut leader = Leader::first(rng, layout, shape);
    let image = Image::format(&leader.world);
    for _ in 0..rng.usize(1..=3) {
        leader.load(rng);
        if rng.u8(..4) == 0 {
            busy::verify_under_load(rng, &mut leader, &image);
        }
        let outcomes = leader.end(rng);
        image.save(&leader.world);
        let is_exhausted = rng.u8(..3) == 0;
        if is_exhausted {
            image.exhaust(rng);
        }
        let mut keys = image.export();
        assert!(outcomes.contains(&keys), "the export differs from the plain map");
        if has_corruption && rng.bool() {
            image.corrupt_and_repair(rng, &mut keys);
        }
        for _ in 0..rng.usize(1..=2) {
            image.run_tool(rng);
        }
        if is_exhausted {
            // An interrupted tool may have left the store as unusable as it was.
            image.repair();
        }
        leader = leader.successor(rng, &image, keys);
        leader.check_keys();
        leader.require_put();
    }
}

fn search(seeds: Range<u64>) {
    let failed: Vec<String> = seeds
        .filter(|&seed| catch_unwind(|| run(seed)).is_err())
        .map(|seed| format!("{SEED_VARIABLE}={seed} cargo test -p ostrakon-offline store::search"))
        .inspect(|command| eprintln!("replay: {command}"))
        .collect();
    assert!(failed.is_empty(), "replay with:\n{}", failed.join("\n"));
}

#[test]
fn offline_tools_rewrite_random_stores() {
    search(seeds(0..1));
}

#[test]
fn verify_under_load_reports_exactly_the_corrupt_pages() {
    let is_overtaken = |&seed: &u64| -> bool {
        let rng = &mut Rng::with_seed(seed);
        let layout = draw_layout(rng);
        let shape = Shape::draw(rng, &layout, false);
        let mut leader = Leader::first(rng, layout, shape);
        let image = Image::format(&leader.world);
        leader.load(rng);
        busy::verify_under_load(rng, &mut leader, &image)
    };
    let overtaken = seeds(0..4).filter(is_overtaken).count();
    if covers(0..4) {
        assert!(overtaken >= 2, "{overtaken}");
    }
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn offline_tools_rewrite_random_stores_with_more_seeds() {
        search(1..4);
    }
}
