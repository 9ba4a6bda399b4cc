//! Zeroes a replica or a witness whose volume has moved to another device.
//!
//! Until the last write, the device has the label of a witness without an id. No voter uses such a device, and a
//! rerun knows by that label that the rest is its own to erase.

use std::ops::Range;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_linux_shim::disk::DeviceFile;
use ostrakon_mirror::blocks::{Identity, LABELS, Label};

use super::{Result, flush, label_order, write, write_labels};
use crate::content::{is_zero, zero};
use crate::volume::size_blocks;

/// The label of a device that a command is filling or erasing.
pub(super) const UNFINISHED: Label = Label::Witness(None);

fn around_labels(device: &DeviceFile) -> Result<[Range<u64>; 3]> {
    let end = size_blocks(device)?;
    let [first, second] = LABELS.map(|at| at.0.min(end));
    Ok([0..first, first + 1..second, second + 1..end])
}

/// Zeroes the whole device, durably.
pub(super) fn erase(device: &DeviceFile, identity: Identity) -> Result<()> {
    write_labels(device, identity, UNFINISHED)?;
    for blocks in around_labels(device)? {
        zero(device, blocks)?;
    }
    flush(device)?;
    erase_labels(device)
}

pub(super) fn erase_labels(device: &DeviceFile) -> Result<()> {
    for at in label_order(device) {
        write(device, at, &[0; BLOCK_BYTES])?;
        flush(device)?;
    }
    Ok(())
}

/// Whether the whole device is zero, except perhaps where its labels belong. A power cut leaves that if it tears
/// the first write to a blank device, or the last write of an erasure.
pub(super) fn is_zero_around_labels(device: &DeviceFile) -> Result<bool> {
    let has_labels = size_blocks(device)? > LABELS[1].0;
    Ok(has_labels
        && around_labels(device)?
            .into_iter()
            .all(|blocks| is_zero(device, blocks)))
}
