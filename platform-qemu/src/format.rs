//! The `format=` boot mode: writes a new volume to a blank disk, as an appliance would in the factory.
//! The image then exits without joining the cluster.

use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::platform::checksum;
use ostrakon_core::store::NewStore;
use ostrakon_core::{BlockNo, Geometry, NewVolume, SuperBlock, VolumeId, VolumeKey};
use ostrakon_devices::{Entropy, Exit, IdentityMapped, Slot};
use virtio_drivers::device::blk::VirtIOBlk;

use crate::log::{error, info, warning};
use crate::{host, missing_device, store};

const SECTORS_PER_BLOCK: u64 = (BLOCK_BYTES / SECTOR_BYTES) as u64;

/// Formats a volume with a quorum of `quorum_count` votes, and with a store if the disk is large enough.
///
/// # Errors
/// If the disk is missing, too small or not empty, or if a write fails.
// Not inlined, so that its block buffers do not use stack when the image runs a node.
#[inline(never)]
pub(crate) fn run(slot: Option<Slot>, quorum_count: u16, entropy: &mut Entropy) -> Result<Exit, Exit> {
    let disk = slot.and_then(|slot| VirtIOBlk::<IdentityMapped, _>::new(slot).ok());
    let mut disk = disk.ok_or_else(|| missing_device("disk"))?;
    disk.disable_interrupts();

    let geometry = Geometry::plan(disk.capacity() / SECTORS_PER_BLOCK, host::CLIENTS as u32);
    let geometry = geometry.map_err(|_| missing_device("disk large enough for a volume"))?;

    // Require zeros in the blocks before the quorum region, to detect an existing volume. Its leader
    // would keep running alongside the new one.
    let mut block = [0; BLOCK_BYTES];
    for at in 0..geometry.region.0 {
        let read = disk.read_blocks((at * SECTORS_PER_BLOCK) as usize, &mut block);
        if read.is_err() || block.iter().any(|&byte| byte != 0) {
            error!(
                "block {} of the disk holds data or is unreadable; expected zeros. Use a new disk",
                at
            );
            return Err(Exit::NoDevice);
        }
    }

    let id = VolumeId(crate::random_bytes(entropy)?);
    let key = VolumeKey(crate::random_bytes(entropy)?);
    let state = SuperBlock::of_new_volume(id, key, quorum_count, geometry);

    // Every write is durable when it completes, because the kit's `Plain` transport disables write caching.
    let mut write = |at: BlockNo, block: &[u8]| disk.write_blocks((at.0 * SECTORS_PER_BLOCK) as usize, block);
    let written = match store::plan(geometry.reserved_blocks) {
        Ok(layout) => NewStore::new(&state, layout, checksum::portable).lay_out(&mut block, &mut write),
        Err(needed) => {
            let blocks = geometry.reserved.0 + needed;
            warning!(
                "formatting without a store, which needs a disk of {} blocks",
                blocks
            );
            Ok(())
        }
    };
    let written = written.and_then(|()| NewVolume { state }.lay_out(checksum::portable, &mut block, write));
    if let Err(why) = written {
        error!("cannot write the new volume: {}", why);
        return Err(Exit::DiskLost);
    }

    info!("formatted a volume with a quorum of {}", quorum_count);
    Ok(Exit::Left)
}
