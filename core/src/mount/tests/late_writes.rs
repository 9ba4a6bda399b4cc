//! Writes that land although they were reported as failed.

use super::world::{World, connected, serving};
use crate::format::{SUPER_COPIES, SuperBlock};
use crate::platform::checksum::portable;
use crate::platform::disk::{DiskError, DiskOutcome};
use crate::platform::fence::FenceOutcome;
use crate::platform::time::Duration;
use crate::testing::{Io, Port, SECOND};

/// Whether this request writes a server's address to the superblock.
fn publishes(io: &Io) -> bool {
    let state = |at| SuperBlock::decode(&io.bytes, at, None, portable).unwrap();
    let mut copies = SUPER_COPIES.into_iter();
    copies.any(|at| io.writes(at) && state(at).server_addr.is_some())
}

#[test]
fn server_shutdown_waits_for_failed_superblock_write() {
    let mut world = World::new(1);
    world.voter(|_| {});
    let update = world.intercept(0, SECOND.times(3), publishes);
    world.nodes[0].unmount(world.now);
    world.pass(Duration::from_millis(10));
    let failed = DiskOutcome::Failed(DiskError::Failed);
    world.nodes[0].handle_disk(world.now, update.request.id(), failed);
    world.pass(SECOND);
    world.disk.carry_out(&update);
    world.pass(SECOND.times(15));
    assert!(world.nodes[0].has_ended());
    let next = world.voter(|_| {});
    world.pass(SECOND.times(10));
    assert!(world.count(next, serving) > 0, "nobody can read the superblock");
}

/// Two late writes of a fenced leader roll both copies back, after a new voter has read them.
#[test]
fn voter_replaces_dead_leader_after_superblock_rollback() {
    let mut world = World::with_voters(1, 1);
    let old = world.disk.super_block();
    world.fence = Some(FenceOutcome::Done);
    world.kill(0);
    let next = world.voter(|_| {});
    world.until(next, SECOND.times(9), connected);
    world.hosts[next].port = Port::Silent;
    world.kill(next);
    let last = world.voter(|_| {});
    assert!(world.run_until(SECOND, |world| !world.hosts[last].connects.is_empty()));
    for at in SUPER_COPIES {
        old.encode(at, portable, world.disk.block(at));
    }
    world.until(last, SECOND.times(9), serving);
}
