//! Lays a new volume out on the disk, as an appliance does in the factory.

use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::platform::checksum;
use ostrakon_core::{Geometry, NewVolume, SuperBlock, VolumeId, VolumeKey};
use ostrakon_devices::{Exit, IdentityMapped, Plain};
use virtio_drivers::device::blk::VirtIOBlk;

use crate::log::{error, info};
use crate::{Drawn, host, missing};

const SECTORS: u64 = (BLOCK_BYTES / SECTOR_BYTES) as u64;

/// Overwrites the disk with a volume on which `quorum_count` votes elect a leader.
///
/// # Errors
/// If the disk is missing or too small, or if a write fails.
pub(crate) fn run(slot: Option<Plain>, quorum_count: u16, drawn: Drawn) -> Result<Exit, Exit> {
    let disk = slot.and_then(|slot| VirtIOBlk::<IdentityMapped, _>::new(slot).ok());
    let mut disk = disk.ok_or_else(|| missing("disk"))?;
    disk.disable_interrupts();
    let geometry = Geometry::plan(disk.capacity() / SECTORS, host::CLIENTS as u32);
    let geometry = geometry.map_err(|_| missing("disk with room for a volume"))?;
    // No mount follows in this boot, so its random bytes serve as the volume's id and key.
    let (id, key) = (VolumeId(drawn.boot.0), VolumeKey(drawn.seed));
    let state = SuperBlock::of_new_volume(id, key, quorum_count, geometry);
    // Every write is durable when it completes. See `Plain`.
    let written = NewVolume { state }.lay_out(checksum::portable, &mut [0; BLOCK_BYTES], |at, block| {
        disk.write_blocks((at.0 * SECTORS) as usize, block)
    });
    if let Err(why) = written {
        error!("cannot write the new volume: {}", why);
        return Err(Exit::DiskLost);
    }
    info!("has laid out a volume on which {} votes elect", quorum_count);
    Ok(Exit::Left)
}
