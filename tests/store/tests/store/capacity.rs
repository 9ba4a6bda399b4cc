//! The advertised capacity is available even under a workload that fragments the leaves.

use ostrakon_core::Duration;
use ostrakon_core::store::*;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::world::World;

use crate::scenarios::{control, put, world};

/// Objects of 0.1 to 6 kB change at random, as those of Kubernetes do, and slowly grow in number. Returns the
/// bytes of the keys and values at the first refusal, in percent of the advertised capacity.
fn fill(mut world: World) -> u64 {
    let mut objects = Vec::<Vec<u8>>::new();
    let mut live = 0;
    let name = |index: usize| {
        format!(
            "/registry/pods/default/pod-{:08x}",
            crc32c::crc32c(&index.to_le_bytes())
        )
    };
    for round in 0.. {
        let index = match round % 4 {
            0 => objects.len(),
            _ => world.rng.usize(..objects.len()),
        };
        let length = [100..320, 321..1500, 1500..6000, 1500..6000].map(|range| world.rng.usize(range));
        let value = vec![round as u8; length[world.rng.usize(..4)]];
        match world
            .execute(0, &Request::of(&[Op::put(name(index).as_bytes(), &value)]))
            .result
        {
            Some(Ok(())) => {}
            Some(Err(Failure::Full)) => break,
            other => panic!("{other:?}"),
        }
        live += value.len() + name(index).len();
        match objects.get_mut(index) {
            Some(old) => live -= std::mem::replace(old, value).len() + name(index).len(),
            None => objects.push(value),
        }
        if round % 701 == 0 {
            world.fail_over();
        }
    }
    world.fail_over();
    for (index, value) in objects.iter().enumerate() {
        assert!(
            world
                .execute(0, &Request::of(&[Op::get(name(index).as_bytes())]))
                .value
                == *value
        );
    }
    let usage = world.execute(0, &Request::Control(Control::Usage)).usage.unwrap();
    (live as u64 + usage.history_bytes) * 100 / usage.used_bytes_max
}

#[test]
fn keys_and_history_fill_most_of_stated_capacity() {
    for (blocks, machine) in [(4000, Machine::LARGE), (1000, Machine::SMALLEST)] {
        let percent = fill(world(blocks, machine));
        println!("{blocks} blocks: {percent} %");
        assert!(percent >= 80, "{blocks} blocks: {percent} %");
    }
}

#[test]
fn compaction_succeeds_after_size_based_trimming() {
    let mut world = World::new(1, Layout::plan(1000).unwrap().with_history(0), Machine::LARGE, 1);
    for _ in 0..9 {
        put(&mut world, b"k", b"");
    }
    world.run_for(Duration::from_secs(11));
    for succeeded in [true, false] {
        let call = world.execute(0, &Request::Control(Control::Compact(5)));
        assert_eq!((call.result, call.outcome), (Some(Ok(())), Some((10, succeeded))));
    }
    assert_eq!(
        control(&mut world, Control::Compact(4)),
        Err(Failure::Compacted(10))
    );
}
