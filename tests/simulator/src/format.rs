//! Formats a volume in memory, as `ostrakon format` does on a device.

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::{Doorbell, SUPER_COPIES, encode_empty, encode_table_block};
use ostrakon_core::format::{Fingerprint, Mark, VolumeFormat};
use ostrakon_core::store::{Layout, NewStore};
use ostrakon_core::{BlockNo, Geometry, SuperBlock, VolumeId, VolumeKey};

use super::checksum::checksum;
use super::dice::Dice;
use super::store::growth::GROWN_BLOCKS_MAX;

/// A newly formatted volume.
#[derive(Clone, Debug)]
pub struct Volume {
    /// The blocks of the volume.
    pub bytes: Vec<u8>,
    /// Content of the superblock.
    pub super_block: SuperBlock,
}

/// Formats a volume. Without a store, it reserves `own_blocks` for an application.
///
/// # Panics
/// If no device is large enough for so many clients.
pub fn format(
    dice: &mut Dice,
    quorum_count: u16,
    clients_max: u32,
    store: Option<Layout>,
    own_blocks: u64,
    format: VolumeFormat,
) -> Volume {
    let blocks = Geometry::plan(0, clients_max).expect_err("nothing fits on an empty device");
    let blocks = blocks + store.map_or(own_blocks, |layout| layout.blocks());
    let geometry = Geometry::plan(blocks, clients_max).expect("the size that was asked for is enough");
    let geometry = geometry.in_format(format);
    let geometry = if store.is_some_and(|layout| layout.has_seats()) {
        geometry.with_seats()
    } else {
        geometry
    };
    let mut volume = [0; 16];
    let mut key = [0; 32];
    dice.fill(&mut volume);
    dice.fill(&mut key);
    let super_block = SuperBlock {
        volume: VolumeId(volume),
        seq: 1,
        quorum_count,
        alone: false,
        silent_up_to: Mark::NONE,
        server: None,
        server_addr: None,
        server_fingerprint: Fingerprint::default(),
        unmount_barrier: 1,
        geometry,
        key: VolumeKey(key),
    };
    let grows = store.is_some_and(|layout| layout.is_large());
    let blocks = if grows {
        geometry.reserved.0 + GROWN_BLOCKS_MAX
    } else {
        blocks
    };
    let mut bytes = vec![0; blocks as usize * BLOCK_BYTES];
    if let Some(layout) = store {
        let store = NewStore::new(&super_block, layout, checksum);
        let Ok(()) = store.lay_out(&mut [0; BLOCK_BYTES], |at, block| {
            bytes[at.0 as usize * BLOCK_BYTES..][..BLOCK_BYTES].copy_from_slice(block);
            Ok::<(), std::convert::Infallible>(())
        });
    }
    if geometry.has_seats() {
        super::seats::assign_seats(&super_block, &mut bytes);
    }
    write_all(&super_block, &mut bytes);
    Volume { bytes, super_block }
}

fn write_all(super_block: &SuperBlock, bytes: &mut [u8]) {
    let geometry = super_block.geometry;
    let volume = super_block.volume;
    let mut block = |at: BlockNo, encode: &dyn Fn(BlockNo, &mut [u8])| {
        let start = at.0 as usize * BLOCK_BYTES;
        encode(at, &mut bytes[start..start + BLOCK_BYTES]);
    };
    for copy in SUPER_COPIES {
        block(copy, &|at, out| super_block.encode(at, checksum, out));
    }
    for index in 0..geometry.format.region_blocks() as u64 {
        block(BlockNo(geometry.region.0 + index), &|at, out| {
            encode_empty(at, volume, checksum, out);
        });
    }
    for index in 0..geometry.doorbells() {
        block(BlockNo(geometry.doorbell.0 + index), &|at, out| {
            Doorbell::SILENT.encode(at, volume, checksum, out);
        });
    }
    for index in 0..u64::from(geometry.clients_blocks) * 2 {
        block(BlockNo(geometry.clients.0 + index), &|at, out| {
            encode_table_block(0, std::iter::empty(), at, volume, checksum, out);
        });
    }
}
