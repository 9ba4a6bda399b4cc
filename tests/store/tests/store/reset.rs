//! A factory reset is atomic across power cuts, and leaves no old data.

use ostrakon_core::Duration;
use ostrakon_core::format::Kind;
use ostrakon_core::store::*;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::world::World;

use crate::corruption::{has_kind, read_all, restart_on};
use crate::repair::{begin, maintain, succeeded};
use crate::scenarios::{exists, key, put};

const SECRET: &[u8] = b"the old owner's password";
const KEYS: usize = 60;

fn used(seed: u64, layout: Layout, machine: Machine) -> World {
    let mut world = World::new(seed, layout, machine, 2).maintained();
    for number in 0..KEYS {
        put(&mut world, &key(number as u64), &SECRET.repeat(1 + number % 20));
        if number % 25 == 0 {
            world.fail_over();
        }
    }
    world
}

fn layout() -> Layout {
    Layout::plan_for(360, 0).unwrap()
}

fn secret_blocks(world: &World) -> Vec<u64> {
    let has_secret =
        |bytes: &[u8]| bytes != [0; 4096] && bytes.windows(SECRET.len()).any(|part| part == SECRET);
    world
        .device
        .blocks
        .iter()
        .filter(|(_, bytes)| has_secret(bytes))
        .map(|(&at, _)| at)
        .collect()
}

fn expect_new_store(world: &mut World) {
    assert_eq!(read_all(world, 0, false).lines, ["done 0 false"]);
    put(world, b"new", b"");
    world.run_for(Duration::from_secs(1));
    world.fail_over();
    assert!(exists(world, b"new"));
    assert_eq!(secret_blocks(world), []);
    assert!(succeeded(&maintain(world, Maintenance::Verify)));
}

#[test]
fn factory_reset_cancels_watches_and_keeps_revisions_increasing() {
    for layout in [layout(), layout().in_second_format()] {
        let mut world = used(1, layout, Machine::LARGE);
        let watch = world.begin(
            0,
            &Request::Watch(Watch {
                keys: Keys::From(&[]),
                from: 0,
                previous: false,
            }),
        );
        let revision = put(&mut world, b"last", b"");
        let terms = world.terms();
        let reset = maintain(&mut world, Maintenance::FactoryReset);
        assert!(succeeded(&reset) && reset.outcome.unwrap().0 > revision && world.terms() == terms);
        assert!(matches!(
            world.finish(0, watch).result,
            Some(Err(Failure::Compacted(_)))
        ));
        expect_new_store(&mut world);
    }
}

/// Nobody repeats the request, and a second cut hits the leader that resumes.
#[test]
fn factory_reset_is_atomic_across_power_cuts() {
    let mut old = 0;
    let mut new = 0;
    for seed in 0..200 {
        let mut world = used(seed, layout(), Machine::LARGE);
        let call = begin(&mut world, Maintenance::FactoryReset);
        let cut = world.writes + seed % 40;
        world.run_until(|world| world.writes > cut || world.call(1, call).result.is_some());
        world.evict(1);
        world.fail_over();
        let time = Duration::from_millis(world.rng.u64(..230));
        world.run_for(time);
        world.fail_over();
        let keys = read_all(&mut world, 0, false).lines.len() - 1;
        world.nodes[1].client.cancel(Lane(0));
        world.nodes[1].is_mounted = true;
        if keys == KEYS {
            old += 1;
            world.run_for(Duration::from_secs(1));
            world.fail_over();
            assert!(exists(&mut world, &key(0)), "a late intent resets nothing");
        } else {
            new += 1;
            expect_new_store(&mut world);
        }
    }
    assert!(old > 0 && new > 100, "{old} {new}");
}

#[test]
fn factory_reset_overwrites_late_write_of_previous_leader() {
    let mut world = used(1, layout(), Machine::LARGE);
    let call = world.begin(0, &Request::of(&[Op::put(b"late", SECRET)]));
    let mut late = loop {
        world.step();
        if let Some(io) = world
            .in_flight()
            .iter()
            .find(|io| io.is_write() && has_kind(&io.bytes, Kind::StoreLog))
        {
            break io.clone();
        }
    };
    let lane = world.lane(0, call);
    world.nodes[0].client.cancel(lane);
    world.fail_over();
    let reset = begin(&mut world, Maintenance::FactoryReset);
    world.run_for(Duration::from_millis(180));
    world.device.complete(&mut late);
    assert!(succeeded(&world.finish(1, reset)));
    expect_new_store(&mut world);
}

#[test]
fn factory_reset_succeeds_despite_any_corruption() {
    let kinds = [
        Kind::StoreLabel,
        Kind::StoreRoot,
        Kind::StoreMap,
        Kind::StoreLog,
        Kind::StorePage,
    ];
    for (lost, is_unreadable) in kinds
        .map(Some)
        .into_iter()
        .chain([None])
        .flat_map(|kind| [(kind, false), (kind, true)])
    {
        let mut world = used(1, layout(), Machine::SMALLEST);
        let mut device = world.device.clone();
        for (&at, bytes) in device
            .blocks
            .iter_mut()
            .filter(|(_, bytes)| lost.is_none_or(|kind| has_kind(bytes, kind)))
        {
            bytes[2000] ^= 1;
            device.unreadable.extend(is_unreadable.then_some(at));
        }
        restart_on(&mut world, &device);
        world.run_for(Duration::from_secs(2));
        assert!(
            succeeded(&maintain(&mut world, Maintenance::FactoryReset)),
            "{lost:?}"
        );
        expect_new_store(&mut world);
    }
}

#[test]
fn block_that_cannot_be_overwritten_is_reported() {
    let mut world = used(1, layout(), Machine::LARGE);
    world.run_for(Duration::from_secs(6));
    let bad = *secret_blocks(&world).last().unwrap();
    world.device.unwritable.insert(bad);
    let reset = maintain(&mut world, Maintenance::FactoryReset);
    assert!(!succeeded(&reset));
    assert_eq!(reset.findings.others, [Finding::Block(world.block_number(bad))]);
    assert_eq!(secret_blocks(&world), [bad]);
}

#[test]
fn write_interrupted_by_factory_reset_is_not_repeated() {
    let mut world = used(1, layout(), Machine::LARGE);
    world.nodes[0].is_receive_paused = true;
    let call = world.begin(0, &Request::of(&[Op::put(b"once", SECRET)]));
    world.run_for(Duration::from_secs(1));
    assert!(succeeded(&maintain(&mut world, Maintenance::FactoryReset)));
    world.nodes[0].is_receive_paused = false;
    assert_eq!(world.finish(0, call).result, Some(Err(Failure::NoStore)));
    expect_new_store(&mut world);
}

#[test]
fn factory_reset_with_lost_response_is_not_repeated() {
    let mut world = used(1, layout(), Machine::LARGE);
    world.nodes[1].is_receive_paused = true;
    let reset = begin(&mut world, Maintenance::FactoryReset);
    world.run_for(Duration::from_secs(1));
    put(&mut world, b"new", b"");
    world.disconnect(1);
    world.nodes[1].is_receive_paused = false;
    assert!(succeeded(&world.finish(1, reset)));
    assert!(exists(&mut world, b"new") && !exists(&mut world, &key(0)));
}

#[test]
fn factory_reset_requires_maintenance_support_and_fencing() {
    let world = |layout| World::new(1, layout, Machine::SMALLEST, 2);
    for mut world in [world(layout()), world(layout().with_seats()).maintained()] {
        put(&mut world, b"k", b"");
        assert_eq!(
            maintain(&mut world, Maintenance::FactoryReset).result,
            Some(Err(Failure::Malformed))
        );
        assert!(exists(&mut world, b"k"));
    }
}
