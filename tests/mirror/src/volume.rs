//! A new mirror, as `ostrakon mirror create` leaves it.

use std::convert::Infallible;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::rules::{Marker, SEAT_TURNS, TURNS};
use ostrakon_core::store::{Layout, NewStore, SeatNumber, tools};
use ostrakon_core::{BlockNo, Geometry, NewVolume, SuperBlock, VolumeId, VolumeKey};
use ostrakon_mirror::blocks::{self, Codec, CopyLabel, Identity, LABELS, Label};
use ostrakon_mirror::rules::WitnessId;
use ostrakon_simulator::store::growth::{GROWN_BLOCKS_MAX, growable_layout};
use ostrakon_simulator::store::layout;

use crate::disk::Disk;
use crate::run::Episode;

pub(crate) const CLIENTS: u32 = 32;

/// The log grows with this limit, and then holds a put of several group commits without a checkpoint.
const LARGE_REQUEST_BYTES: usize = 32 * 1024;

pub(crate) const CODEC: Codec = Codec {
    identity: Identity {
        volume: VolumeId([7; 16]),
        mirror: [8; 16],
    },
    checksum: crc32c::crc32c,
};

pub(crate) fn state() -> SuperBlock {
    let geometry = Geometry {
        reserved_blocks: layout(true).blocks(),
        ..Geometry::plan(1 << 20, CLIENTS).expect("it fits").with_seats()
    };
    SuperBlock::of_new_volume(CODEC.identity.volume, VolumeKey([9; 32]), 1, geometry)
}

pub(crate) fn blank() -> Disk {
    Disk::new(state().geometry.reserved.0 + GROWN_BLOCKS_MAX)
}

fn put(disk: &mut Disk, at: BlockNo, bytes: &[u8]) -> Result<(), Infallible> {
    disk.write(blocks::place(at).0, bytes, true);
    Ok(())
}

fn with_election(state: SuperBlock) -> Disk {
    let mut disk = blank();
    let Ok(()) = NewVolume { state }.lay_out(CODEC.checksum, &mut [0; BLOCK_BYTES], |at, bytes| {
        put(&mut disk, at, bytes)
    });
    disk
}

pub(crate) fn witness(codec: Codec, state: SuperBlock, id: WitnessId) -> Disk {
    let mut disk = with_election(state);
    for (at, block) in codec.new_witness(state.geometry, id) {
        disk.write(at.0, &block, true);
    }
    disk
}

pub(crate) fn first_replica(witness: WitnessId, sole_episode: Option<Episode>) -> Disk {
    let layout = match sole_episode {
        Some(Episode::Growth) => growable_layout(true),
        Some(Episode::HalfWrittenPut) => Layout::plan_for(layout(false).blocks(), LARGE_REQUEST_BYTES)
            .expect("the store fits")
            .with_seats(),
        // A store for small caches would stay in format 3 at an upgrade.
        _ => layout(false).for_large_caches().with_seats(),
    };
    let mut disk = with_election(state());
    let state = state();
    let store = NewStore::new(&state, layout, CODEC.checksum);
    let Ok(()) = store.lay_out(&mut [0; BLOCK_BYTES], |at, bytes| put(&mut disk, at, bytes));
    let codec = tools::Codec::of_layout(&state, CODEC.checksum, layout).expect("it fits");
    for turn in 0..TURNS {
        let host = Some(blocks::holder(SeatNumber::ALL[(turn / SEAT_TURNS) as usize]));
        for at in tools::Codec::seat_marker_blocks(turn) {
            let (at, block) = codec.seat_marker(at, Marker { number: 0, host });
            disk.write(state.geometry.reserved.0 + at, &block, true);
        }
    }
    for at in LABELS {
        disk.write(
            at.0,
            &CODEC.label(at, &Label::Copy(CopyLabel::first(witness))),
            true,
        );
    }
    disk
}

pub(crate) fn replica_label(disk: &Disk) -> Option<CopyLabel> {
    match label(disk)? {
        Label::Copy(label) => Some(label),
        Label::Witness(_) => None,
    }
}

/// The label that a new process would find.
pub(crate) fn label(disk: &Disk) -> Option<Label> {
    blocks::identify(LABELS.map(|at| &disk.block(at.0)[..]), CODEC.checksum).map(|(_, label)| label)
}
