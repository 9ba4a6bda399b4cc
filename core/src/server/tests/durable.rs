//! Power cuts after any write. Acknowledged records stay, and removed records do not come back.

extern crate std;

use std::vec::Vec;

use crate::format::ids::BlockNo;
use crate::format::{TableBlock, encode_table_block};
use crate::platform::checksum::portable;
use crate::platform::disk::DiskError;
use crate::platform::event::{Event, Fault, Unmounted};
use crate::platform::time::Duration;
use crate::server::State;
use crate::testing::sessions::World;
use crate::testing::{Loss, Trouble, VOLUME, rid};

macro_rules! losses {
    ($($test:ident $loss:ident)*) => {
        const LOSSES: &[Loss] = &[$(Loss::$loss),*];

        $(#[test]
        fn $test() {
            let cuts = (0..).take_while(|&writes| !cut_after(writes, Loss::$loss)).count();
            assert!(cuts >= 12, "only {cuts} writes were cut");
        })*
    };
}

// A power cut at any write loses no record that was acknowledged.
losses! {
    records_survive_power_cut_with_torn_last_write LastTorn
    records_survive_power_cut_with_partial_last_write LastHalved
    records_survive_power_cut_with_garbled_last_write LastGarbled
    records_survive_power_cut_with_all_writes_lost All
    records_survive_power_cut_with_only_last_write_kept AllButLast
}

/// Mounts and unmounts in all three blocks of the table, and cuts the power after `writes` writes.
/// Returns whether all work was done before the cut.
fn cut_after(writes: u32, loss: Loss) -> bool {
    let mut world = World::with_voters(1, 1);
    world.crowd(75);
    let settled = world.nodes.len();
    assert_eq!(world.recorded().len(), settled);
    world.disk.writes_left = Some(writes);

    // Clients leave, and others take their slots and new ones. This takes several groups of writes.
    for node in [3, 40, 74] {
        world.unmount(node);
    }
    world.settle();
    for _ in 0..5 {
        world.plain();
        world.settle();
    }
    world.unmount(41);
    world.settle();
    world.pass(Duration::from_millis(10));
    let complete = !world.disk.hung;

    let mounted: Vec<_> = (0..world.nodes.len())
        .filter(|&node| world.is_connected(node))
        .collect();
    let left: Vec<_> = (0..world.nodes.len())
        .filter(|&node| world.ended(node) == Some(Unmounted::Farewell))
        .collect();
    world.lose_power(loss);
    let recorded = world.recorded();
    for node in mounted {
        let leaving = world.nodes[node].client.is_leaving();
        assert!(
            leaving || recorded.contains(&rid(node).value()),
            "mount {node} was acknowledged and is lost after {writes} writes, {loss:?}"
        );
    }
    for node in &left {
        assert!(
            !recorded.contains(&rid(*node).value()),
            "mount {node} left and is back after {writes} writes, {loss:?}"
        );
    }
    let mut distinct = recorded.clone();
    distinct.sort_unstable();
    distinct.dedup();
    assert_eq!(distinct.len(), recorded.len(), "no rid twice");

    // The next server loads the same records.
    world.kill_server(0);
    world.serve(0, 2);
    world.pass(Duration::from_secs(3));
    assert!((0..settled).all(|node| world.is_connected(node) || world.ended(node).is_some()));
    complete
}

#[test]
fn sole_valid_table_copy_is_overwritten_last() {
    for &loss in LOSSES {
        let mut world = World::with_voters(1, 1);
        // With this many clients, the next record lies beyond the first sector.
        world.crowd(9);
        // The power fails while the second copy is written, and again while the next server repairs
        // it.
        world.disk.writes_left = Some(1);
        world.plain();
        world.settle();
        world.lose_power(Loss::LastTorn);
        world.kill_server(0);
        assert_eq!(world.disk.table(0).len(), 1);
        world.disk.writes_left = Some(0);
        world.serve(0, 2);
        world.settle();
        world.lose_power(loss);
        world.kill_server(0);
        assert_eq!(world.recorded().len(), 11, "{loss:?}");
    }
}

#[test]
fn table_copies_are_reconciled_before_admitting_clients() {
    let mut world = World::with_voters(1, 1);
    world.disk.writes_left = Some(1);
    let node = world.plain();
    world.settle();
    world.lose_power(Loss::All);
    world.kill_server(0);
    // The table cannot be written. A client whose record is in only one copy gets no welcome.
    world.disk.writes_left = Some(0);
    world.serve(0, 2);
    world.pass(Duration::from_secs(2));
    assert_eq!(world.server(0).state(), State::Starting);
    assert!(!world.is_connected(node));
    world.disk.mend();
    world.pass(Duration::from_secs(2));
    assert!(world.is_connected(node));
    // Now either copy is enough.
    for copy in 0..2 {
        let mut other = world.disk.super_block().geometry.clients;
        other.0 += copy * u64::from(world.disk.super_block().geometry.clients_blocks);
        let kept = world.disk.block(other).to_vec();
        world.disk.block(other).fill(0);
        assert!(
            world.recorded().contains(&rid(node).value()),
            "without copy {copy}"
        );
        world.disk.block(other).copy_from_slice(&kept);
    }
}

#[test]
fn table_loads_with_any_transfer_size() {
    let mut world = World::with_voters(1, 1);
    world.crowd(75);
    let records = world.recorded();
    let table = world.disk.super_block().geometry.clients;
    let copies = u64::from(world.disk.super_block().geometry.clients_blocks);
    for (term, transfer_blocks) in (2..).zip([1, 2, 3, 16]) {
        world.kill_server(0);
        world.nodes[0].config.transfer_blocks = transfer_blocks;
        // One copy of the middle block is unreadable. The other copy of the first block is damaged.
        world.fault = Trouble::Fails(DiskError::Medium).on(move |io| io.reads(BlockNo(table.0 + 1)));
        world.disk.block(BlockNo(table.0 + copies))[100] ^= 1;
        world.serve(0, term);
        world.pass(Duration::from_secs(1));
        assert_eq!(world.server(0).state(), State::Serving, "{transfer_blocks}");
        assert_eq!(world.server(0).mounted(), 76, "{transfer_blocks}");
        assert_eq!(world.recorded(), records);
        assert!((0..76).all(|node| world.is_connected(node)), "{transfer_blocks}");
    }
}

#[test]
fn reports_corrupt_table_block_number() {
    for transfer_blocks in [1, 2, 16] {
        let mut world = World::with_voters(1, 1);
        world.kill_server(0);
        world.nodes[0].config.transfer_blocks = transfer_blocks;
        let geometry = world.disk.super_block().geometry;
        let damaged = BlockNo(geometry.clients.0 + 1);
        for copy in [0, u64::from(geometry.clients_blocks)] {
            world.disk.block(BlockNo(damaged.0 + copy))[100] ^= 1;
        }
        world.serve(0, 2);
        world.settle();
        assert_eq!(world.server(0).state(), State::Serving);
        assert!(world.told(0, &Event::Fault(Fault::TableDamaged(damaged))));
    }
}

#[test]
fn differing_copies_with_same_sequence_are_corrupt() {
    let mut world = World::with_voters(1, 1);
    world.kill_server(0);
    let geometry = world.disk.super_block().geometry;
    let second = BlockNo(geometry.clients.0 + u64::from(geometry.clients_blocks));
    let seq = TableBlock::decode(
        world.disk.block(geometry.clients),
        geometry.clients,
        VOLUME,
        portable,
    )
    .unwrap()
    .seq;
    encode_table_block(
        seq,
        core::iter::empty(),
        second,
        VOLUME,
        portable,
        world.disk.block(second),
    );
    world.serve(0, 2);
    world.settle();
    assert_eq!(world.server(0).state(), State::Serving);
    assert!(world.told(0, &Event::Fault(Fault::TableDamaged(geometry.clients))));
}
