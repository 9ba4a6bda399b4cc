//! Background work under steady load: checkpoints, and garbage collection of history.

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::server::stream::Action;
use ostrakon_core::store::*;
use ostrakon_store_tests::device::PendingIo;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::world::World;

use crate::scenarios::{key, put, world};

/// Gives each free lane a put of a random key.
fn keep_busy(world: &mut World) {
    for node in 0..world.nodes.len() {
        while world.free_lane(node).is_some() {
            let key = key(world.rng.u64(..5_000));
            world.begin(node, &Request::of(&[Op::put(&key, &[7; 300])]));
        }
    }
    world.step();
}

fn is_of_log(io: &PendingIo) -> bool {
    // The kind of the first block, as in `docs/internals/store.md`.
    io.is_write() && io.bytes[10] == 9
}

fn has_checkpoint_batch(world: &mut World) -> bool {
    let is_batch_write = |io: &PendingIo| io.transfer.action == Action::Write;
    world.in_flight().iter().any(is_batch_write)
}

#[test]
fn checkpoint_writes_wait_for_pending_log_write() {
    let mut world = world(4_000, Machine::LARGE);
    let mut held = 0;
    for _ in 0..20_000 {
        keep_busy(&mut world);
        let Some(index) = world.in_flight().iter().position(is_of_log) else {
            continue;
        };
        if has_checkpoint_batch(&mut world) {
            let log = world.in_flight().remove(index);
            while has_checkpoint_batch(&mut world) {
                let writes = world.writes;
                world.step();
                assert!(world.writes == writes || !has_checkpoint_batch(&mut world));
            }
            world.in_flight().push(log);
            held += 1;
        }
    }
    assert!(held > 100, "{held}");
}

#[test]
fn history_is_trimmed_by_leaves_and_stays_readable() {
    let size = 16 * BLOCK_BYTES as u64;
    let layout = Layout::plan(4_000).unwrap().with_history(size);
    let mut world = World::new(1, layout, Machine::SMALLEST, 1);
    put(&mut world, b"k", b"");
    world.run_for(ostrakon_core::Duration::from_secs(11));
    let mut shortest = size;
    for round in 0..1_000 {
        put(&mut world, b"k", &[7; 100]);
        world.run_for(ostrakon_core::Duration::from_millis(60));
        let usage = world.execute(0, &Request::Control(Control::Usage)).usage.unwrap();
        assert!(usage.history_bytes <= size);
        if round > 500 {
            shortest = shortest.min(usage.history_bytes);
            let mut range = Range::of(Keys::One(b"k"));
            range.revision = usage.oldest;
            let found = world.execute(0, &Request::of(&[Op::Range(range)])).lines;
            assert!(found[0].contains(&format!(" m{} ", usage.oldest)), "{found:?}");
        }
    }
    assert!(
        (3_000..=BLOCK_BYTES as u64).contains(&(size - shortest)),
        "{shortest}"
    );
}
