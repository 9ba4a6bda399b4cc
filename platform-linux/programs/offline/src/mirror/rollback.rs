//! Rolls back a replica whose resync was interrupted, so that it can be promoted (forced into service).
//!
//! Such a replica mixes old and new blocks. Its undo file has the previous content of each overwritten
//! block (C12).

use std::io;

use ostrakon_core::BlockNo;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_linux_shim::disk::{AlignedBuffer, DeviceFile, SavedBlocks};
use ostrakon_mirror::blocks::{CopyLabel, Identity, store};
use ostrakon_sys::problem::Problem;

use super::make::chunks;
use super::{ERASE_REPLICA, Result, UndoStorage, device_error, write};
use crate::Volume;

/// What is left of the undo file, so that even a replica with a defective one can be salvaged.
pub(crate) fn remaining_blocks(
    device: &DeviceFile,
    identity: Identity,
    label: &CopyLabel,
) -> Option<SavedBlocks> {
    let file = UndoStorage::assumed(device.path(), identity, label.seat?).file;
    file.saved_blocks(label.undo?).ok()
}

/// Opens the undo file for a rollback. `None` unless the label names one. An error includes the file's path.
pub(super) fn saved_blocks(
    device: &DeviceFile,
    identity: Identity,
    label: &CopyLabel,
) -> Option<io::Result<SavedBlocks>> {
    let file = UndoStorage::assumed(device.path(), identity, label.seat?).file;
    let saved = file.saved_blocks(label.undo?).and_then(SavedBlocks::complete);
    Some(saved.map_err(|error| io::Error::other(format!("{}: {error}", file.path().display()))))
}

impl Volume {
    /// Why this replica holds no consistent store, with the remedy. `None` if it is consistent, can be rolled
    /// back, or is no replica.
    #[doc(hidden)]
    pub fn inconsistency(&self) -> Option<Problem> {
        let (identity, _) = self.mirror()?;
        let label = self.replica_label().filter(|label| !label.is_consistent)?;
        let path = self.device().path().display();
        match saved_blocks(self.device(), identity, &label) {
            Some(Ok(_)) => None,
            Some(Err(error)) => Some(Problem::new(
                format!(
                    "{path} cannot be promoted: its resync is unfinished, and its undo file is unusable \
                     ({error})"
                ),
                format!(
                    "Restore that file, or name its directory with --undo-dir. If it is lost, and `kv \
                     verify` passes on the other host, stop this host's voter, run {ERASE_REPLICA}, and \
                     start the voter. Otherwise save what is left with `ostrakon kv export --salvage`"
                ),
            )),
            None => Some(Problem::new(
                format!("{path} cannot be promoted: its resync is unfinished, and has no undo file"),
                "Let the other host finish the resync. If that host's replica is lost, restore a backup, or \
                 try `ostrakon kv export --salvage`",
            )),
        }
    }
}

/// Writes the saved blocks back. The caller must flush them before the label drops the undo file. The undo
/// file is only read, so this can be repeated after an interruption.
pub(super) fn roll_back(volume: &Volume, saved: &SavedBlocks) -> Result<()> {
    let device = volume.device();
    let blocks = store(&volume.state().geometry);
    let extent = volume.replica_label().map_or(0, |label| label.extent);

    let current = |at: BlockNo| {
        let mut buffer = AlignedBuffer::blocks(1);
        let mut block = [0; BLOCK_BYTES];
        if device.read_physical(at, buffer.bytes_mut()).is_ok() {
            block.copy_from_slice(buffer.bytes());
        }
        block
    };

    // The superblock keeps its old size after an online growth. The label's extent covers the added blocks,
    // which the resync may have overwritten too (C15).
    for (first, count) in chunks(blocks.start..blocks.end.max(extent)) {
        let blocks = saved
            .read(first, count as usize, current)
            .map_err(|error| device_error(device, first, error))?;
        for (at, block) in (first.0..).zip(blocks) {
            block.map_or(Ok(()), |block| write(device, BlockNo(at), &*block))?;
        }
    }
    Ok(())
}
