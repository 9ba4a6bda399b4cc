//! The device changes that a running voter makes when a replicated store grows online.
//!
//! It extends its replica, and updates the witness's copy of the store's *label*, the block that holds
//! the layout and limits.

use std::path::Path;

use ostrakon_core::store::Layout;
use ostrakon_core::store::tools::Codec;
use ostrakon_core::{BlockNo, VolumeId};
use ostrakon_linux_shim::disk::{Access, DeviceFile};

use super::content::preallocate;
use super::{Result, flush, read, write};
use crate::{OfflineError, Volume, checksum};

/// Extends a replica to `blocks`. It takes no lock, so only the voter that holds the replica may call it.
pub fn extend_replica(path: &Path, blocks: u64) -> Result<()> {
    preallocate(
        &DeviceFile::open(path, Access::ReadWrite).map_err(OfflineError::Open)?,
        blocks,
    )
}

/// Updates the store's label on the witness, where clients read the limits.
pub fn publish_limits(witness: &Path, id: VolumeId, layout: Layout) -> Result<()> {
    let volume = Volume::open(witness, Access::ReadWrite)?;
    let state = volume.state();
    let device = volume.device();
    let codec = match Codec::of_layout(state, checksum, layout) {
        Some(codec) if volume.is_witness() && state.volume == id => codec,
        _ => return Ok(()),
    };

    for (at, block) in Codec::LABELS.map(|at| codec.label(at, false)) {
        let at = BlockNo(state.geometry.reserved.0 + at);
        // Each copy is durable before the next is written, so a power cut tears at most one. A copy that is
        // already current is skipped, so a repeated call writes nothing.
        if !read(device, at, 1).is_ok_and(|found| found == block) {
            write(device, at, &block)?;
            flush(device)?;
        }
    }
    Ok(())
}
