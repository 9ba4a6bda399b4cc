//! Adds a store to an existing volume, without overwriting an application's data.
//!
//! A power cut may tear one block, which then looks like such data, and would make a rerun refuse the volume.
//! But the blocks are written in a fixed order, so the torn one is the first that differs from the new store,
//! and the blocks before it prove that a run had begun. The very first block has no such proof. So it is
//! written between the two copies of a superblock update, and differing copies are the proof.

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::NewStore;
use ostrakon_core::{BlockNo, Copies, SuperBlock};
use ostrakon_linux_shim::disk::AlignedBuffer;

use super::label::STORE_BLOCKS_MAX;
use super::{Result, StoreError};
use crate::Volume;
use crate::exclusive::{Write, superblock_copies, write_all};
use crate::reserved::{application_label, first_foreign_block};

/// The block that an interrupted [`lay_out`] of this store was writing.
fn interrupted_write(volume: &Volume, store: &NewStore) -> Option<BlockNo> {
    let mut has_begun = volume.view().copies != Copies::Equal && !volume.state().alone;
    let mut buffer = AlignedBuffer::blocks(1);
    let compared = store.lay_out(&mut [0; _], |at, block| {
        if volume.device().read_at(at, buffer.bytes_mut()).is_err() || buffer.bytes() != block {
            return Err(at);
        }
        has_begun = true;
        Ok(())
    });
    if has_begun { compared.err() } else { None }
}

/// Fails if there is other data in any block into which the store could later grow.
pub(super) fn ensure_free(volume: &Volume, store: &NewStore, write: &mut Write<'_>) -> Result<()> {
    if let Some(label) = application_label(volume) {
        return Err(StoreError::ApplicationState(label));
    }
    let Some(first) = first_foreign_block(volume, STORE_BLOCKS_MAX, None)? else {
        return Ok(());
    };

    match first_foreign_block(volume, STORE_BLOCKS_MAX, interrupted_write(volume, store))? {
        Some(block) => Err(StoreError::ForeignData(block)),
        // Erased first, so that another power cut cannot leave two torn blocks.
        None => Ok(write_all(volume, [(first, [0; BLOCK_BYTES])], write)?),
    }
}

/// Writes the new store's blocks, each durably.
pub(super) fn lay_out(volume: &Volume, store: &NewStore, write: &mut Write<'_>) -> Result<()> {
    let old = *volume.state();
    let state = SuperBlock {
        seq: old.seq + 1,
        ..old
    };
    // If one copy stands alone, the other may be unwritable.
    let copies = if old.alone {
        Vec::new()
    } else {
        Vec::from(superblock_copies(volume, &state))
    };

    // One superblock copy precedes the store's first block, and the other follows it. From then on, `copies`
    // is empty.
    let mut copies = copies.into_iter();
    write_all(volume, copies.next(), write)?;
    Ok(store.lay_out(&mut [0; _], |at, block| {
        write_all(volume, [(at, block)], write)?;
        write_all(volume, copies.next(), write)
    })?)
}
