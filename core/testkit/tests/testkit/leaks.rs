//! By default, a boot's memory is leaked.

use std::cell::Cell;
use std::rc::Rc;

use ostrakon_kit::link::LinkMemory;
use ostrakon_kit::{Clock, Duration, kv};
use ostrakon_testkit::Pair;

type Memory = kv::memory!(volume_bytes: 2 << 20);

#[test]
fn boot_leaks_no_more_than_the_guide_says() {
    let bytes = size_of::<Memory>() + (32 << 10) + size_of::<LinkMemory>();
    assert!((150 << 10..=200 << 10).contains(&bytes), "{bytes}");
}

#[test]
fn reference_that_outlives_its_boot_stays_valid() {
    let first = Rc::new(Cell::new(None));
    let shared = first.clone();
    let mut pair = Pair::new(1, move |hw| {
        let memory: &u64 = hw.memory(hw.clock.now().0);
        shared.set(shared.get().or(Some((memory, *memory))));
    });

    pair.run(Duration::from_secs(10));
    drop(pair);

    let (memory, value) = first.get().unwrap();
    assert_eq!(*std::hint::black_box(memory), value);
}
