//! The store with the bare-metal image's memory configuration. The image asserts at compile time that it
//! takes at most 256 KiB.

#[path = "../../../../platform-qemu/src/store/sizes.rs"]
mod sizes;

use ostrakon_core::store::*;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::responses::abbreviate;
use ostrakon_store_tests::world::World;

use crate::scenarios::key;

const ITEMS: u64 = 10_000;

/// The puts of one request. They fit into the longest request of the image.
const BATCH: usize = 50;

const IMAGE: Machine = Machine {
    pages: sizes::PAGES,
    log_blocks: sizes::LOG_BLOCKS,
    calls: sizes::CALLS,
    transfer_blocks: 16,
    parallel: Parallel::ONE,
};

fn value(number: u64) -> Vec<u8> {
    format!("{number:0100}").into_bytes()
}

#[test]
fn bare_metal_memory_serves_ten_thousand_items() {
    let layout = Layout::plan_for(sizes::STORE_BLOCKS_MAX, sizes::REQUEST_BYTES).unwrap();
    assert!(2 * layout.map_bytes() <= sizes::MAP_BYTES);
    let mut world = World::new(1, layout, IMAGE, 1);
    let mut items: Vec<_> = (0..ITEMS).map(|number| (key(number), value(number))).collect();
    world.rng.shuffle(&mut items);
    for batch in items.chunks(BATCH) {
        let puts: Vec<_> = batch.iter().map(|(key, value)| Op::put(key, value)).collect();
        assert_eq!(world.execute(0, &Request::of(&puts)).result, Some(Ok(())));
    }
    world.fail_over();
    let everything = [Op::Range(Range::of(Keys::From(&[])))];
    let mut lines = world.execute(0, &Request::of(&everything)).lines;
    assert_eq!(lines.pop(), Some(format!("done {ITEMS} false")));
    assert_eq!(lines.len(), items.len());
    items.sort();
    for (line, (key, value)) in lines.iter().zip(&items) {
        let (start, end) = (format!("Found {} ", abbreviate(key)), abbreviate(value));
        assert!(line.starts_with(&start) && line.ends_with(&end), "{line}");
    }
}
