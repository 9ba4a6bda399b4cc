//! Looks for an application's data in the *reserved area*, the blocks that a store would otherwise use.

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::durable::{
    FENCED_CLIENTS_MAX, FIRST_WRITE, LABEL_BLOCKS, Label, MESSAGE_BYTES_MAX, STATE_BYTES_MAX, Spec,
    holds_data, is_of_other_volume, read_label,
};
use ostrakon_core::server::stream::Transfer;
use ostrakon_core::{BlockNo, Geometry};
use ostrakon_linux_shim::disk::{AlignedBuffer, DeviceFile};

use super::{OfflineError, StoreHead, Volume, checksum, content};

/// The application with the highest limits.
pub(super) const LARGEST: Spec =
    Spec::new("any", 0, STATE_BYTES_MAX, MESSAGE_BYTES_MAX).with_fenced_clients(FENCED_CLIENTS_MAX);

/// Blocks per read: 1 MiB.
const STEP_BLOCKS: u64 = 256;

/// The first block with other data, among the area's first `blocks`. A `Backend` may write anywhere and
/// needs no label, so this reads all of them.
pub(super) fn first_foreign_block(
    volume: &Volume,
    blocks: u64,
    except: Option<BlockNo>,
) -> Result<Option<BlockNo>, OfflineError> {
    let geometry = volume.state().geometry;
    let end = geometry.reserved.0 + blocks.min(geometry.reserved_blocks);
    let mut buffer = AlignedBuffer::blocks(STEP_BLOCKS as usize);
    for first in (geometry.reserved.0..end).step_by(STEP_BLOCKS as usize) {
        let bytes = &mut buffer.bytes_mut()[..STEP_BLOCKS.min(end - first) as usize * BLOCK_BYTES];
        volume
            .device()
            .read_at(BlockNo(first), bytes)
            .map_err(|error| OfflineError::Io {
                path: volume.device().path().to_owned(),
                block: first,
                error,
            })?;

        let mut numbered = bytes.chunks(BLOCK_BYTES).zip((first..).map(BlockNo));
        if let Some((_, at)) = numbered
            .find(|&(block, at)| Some(at) != except && holds_data(block, at, volume.state().volume, checksum))
        {
            return Ok(Some(at));
        }
    }
    Ok(None)
}

/// The durable application to which the area belongs. `None` if there is a store, because a store that has
/// replaced an application may leave its label behind.
pub fn application_label(volume: &Volume) -> Option<Label> {
    let geometry = volume.state().geometry;
    let mut buffer = AlignedBuffer::blocks(1);
    let mut blocks = LABEL_BLOCKS
        .into_iter()
        .filter(|&at| (at < geometry.reserved_blocks || at == Transfer::OWNER) && !geometry.has_seats());
    let label = blocks.find_map(|at| {
        let at = Transfer::locate(geometry.reserved, at);
        volume.device().read_at(at, buffer.bytes_mut()).ok()?;
        read_label(buffer.bytes(), at, volume.state().volume, checksum)
    })?;
    StoreHead::read(volume).is_none().then_some(label)
}

/// Like [`check_owner`], for a client, which cannot upgrade the state.
pub fn check_owner_as_client(volume: &Volume, own: Label) -> Result<(), String> {
    match application_label(volume) {
        Some(found) if found.precedes(&own) => Err(format!(
            "{} belongs to the application {found}; expected {own}. This client is newer than the state, so it can \
             connect only after a voter of the new build has led: see docs/own-service.md#upgrade",
            volume.device().path().display()
        )),
        _ => check_owner(volume, own),
    }
}

/// Fails if the area belongs to a store or to another application.
pub fn check_owner(volume: &Volume, own: Label) -> Result<(), String> {
    let path = volume.device().path().display();
    match application_label(volume) {
        Some(found) if found.precedes(&own) => Err(format!(
            "{path} belongs to the application {found}; expected {own}. To upgrade it, implement \
             Application::upgrade for that version, and let a voter of the new build lead: see \
             docs/own-service.md#upgrade"
        )),
        Some(found) if own.precedes(&found) => Err(format!(
            "{path} belongs to the application {found}; expected {own}. Install the newer build"
        )),
        Some(found) if found != own && found.name() == own.name() => Err(format!(
            "{path} belongs to the application {found}; expected {own}. Adding or removing fenced clients \
             needs a new version: see docs/own-service.md#upgrade"
        )),
        Some(found) if found != own => Err(format!(
            "{path} belongs to the application {found}; expected {own}. Check the device"
        )),
        None if StoreHead::read(volume).is_some() => Err(format!(
            "{path} has a key-value store, which occupies the space that {own} needs. Format another volume \
             without --store"
        )),
        _ => Ok(()),
    }
}

/// A block that was copied from another volume's application. `format --force` leaves none.
pub(super) fn state_of_other_volume(volume: &Volume) -> Option<BlockNo> {
    let geometry = volume.state().geometry;
    let mut buffer = AlignedBuffer::blocks(1);
    (LABEL_BLOCKS.into_iter())
        .filter(|&at| at < geometry.reserved_blocks)
        .map(|at| Transfer::locate(geometry.reserved, at))
        .find(|&at| {
            volume.device().read_at(at, buffer.bytes_mut()).is_ok()
                && is_of_other_volume(buffer.bytes(), at, volume.state().volume, checksum)
        })
}

/// Fails if the application has no state yet, and its area holds other data.
pub fn check_blank(volume: &Volume, spec: &Spec) -> Result<(), String> {
    if application_label(volume).is_some() {
        return Ok(());
    }
    if let Some(block) = state_of_other_volume(volume) {
        return Err(format!(
            "block {block} of {} holds an application's state from another volume; expected free space for {}. \
             Export it from that volume, and run `ostrakon state import --force`. To discard it, \
             use `format --force`",
            volume.device().path().display(),
            spec.label()
        ));
    }

    let geometry = volume.state().geometry;
    // A crash may have torn the application's very first write, so that block is not foreign data.
    let torn = BlockNo(geometry.reserved.0 + FIRST_WRITE);
    match first_foreign_block(volume, spec.disk_blocks(geometry.clients_max), Some(torn)) {
        // A leader may have created the state meanwhile.
        Ok(Some(block)) if application_label(volume).is_none() => Err(format!(
            "block {block} of {} holds unknown data; expected free space for {}. Check the device. \
             `format --force` would destroy all data on the volume",
            volume.device().path().display(),
            spec.label()
        )),
        // The leader reports an unreadable block, and retries it.
        _ => Ok(()),
    }
}

/// Erases the blocks that the largest durable application would use. A sparse image keeps its holes.
pub(super) fn erase_application_area(device: &DeviceFile, geometry: &Geometry) -> Result<(), OfflineError> {
    let end = geometry.reserved.0
        + LARGEST
            .disk_blocks(geometry.clients_max)
            .min(geometry.reserved_blocks);
    content::zero(device, geometry.reserved.0..end)
}
