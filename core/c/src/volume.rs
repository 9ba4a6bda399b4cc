//! `ostrakon_format`: writes a new volume through a C callback. It takes no lock and does not check that
//! the disk is blank. The `ostrakon_kv_...` calls do their own formatting.

use core::ffi::c_void;

use ostrakon_core::bounds::{CLIENTS_LIMIT, VOTERS_MAX};
use ostrakon_core::{Geometry, NewVolume, SuperBlock, VolumeId, VolumeKey};

use crate::convert::{Outcome, buffer};
use crate::memory::checksum;
use crate::{OSTRAKON_BLOCK_BYTES, ostrakon_error};

/// Parameters of `ostrakon_format`.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_new_volume {
    /// The volume ID: random bytes.
    pub id: [u8; 16],
    /// The secret key that authenticates nodes: random bytes.
    pub key: [u8; 32],
    /// Device size in blocks.
    pub device_blocks: u64,
    /// Capacity of the client table. With 0, the volume is for electors.
    pub clients_max: u32,
    /// Votes needed to elect a leader, from 1 to 16.
    pub quorum_count: u16,
    /// 0.
    pub reserved: u16,
}

/// Formats a volume. The old content of the device is lost, so check first that it is not needed.
///
/// `write` writes one block, and returns 0 when it is durable. Any other value ends the call with
/// DISK_FAILED. `block` is a buffer of `OSTRAKON_BLOCK_BYTES`, which is passed to `write`.
///
/// # Safety
/// `volume` is null or points to an `ostrakon_new_volume`; `block` is null or points to
/// `OSTRAKON_BLOCK_BYTES` bytes; `write` takes `context`.
#[unsafe(export_name = link_name!("ostrakon_format"))]
#[allow(unused_attributes, reason = "cbindgen needs `no_mangle`")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_format(
    volume: *const ostrakon_new_volume,
    block: *mut u8,
    context: *mut c_void,
    write: Option<unsafe extern "C" fn(context: *mut c_void, at: u64, block: *const u8) -> u32>,
) -> ostrakon_error {
    let (false, Some(write)) = (volume.is_null(), write) else {
        return ostrakon_error::NullPointer;
    };
    if !volume.is_aligned() {
        return ostrakon_error::Misaligned;
    }

    // SAFETY: `volume` is not null and aligned, and the caller guarantees the rest.
    let outcome = unsafe { (*volume).format(block, context, write) };
    outcome.err().unwrap_or(ostrakon_error::None)
}

/// Turns each short block in `bytes` into the whole block that it stands for. A port that shares a card with the Rust
/// kit's `Sdmmc` calls this after each read. The C kit does so itself.
///
/// # Safety
/// `bytes` is null or points to `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_expand_blocks(bytes: *mut u8, length: usize) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointer.
    let outcome = unsafe { buffer(bytes, length, length) }.map(ostrakon_core::format::expand_blocks);
    outcome.err().unwrap_or(ostrakon_error::None)
}

impl ostrakon_new_volume {
    /// # Safety
    /// As for [`ostrakon_format`].
    unsafe fn format(
        &self,
        block: *mut u8,
        context: *mut c_void,
        write: unsafe extern "C" fn(context: *mut c_void, at: u64, block: *const u8) -> u32,
    ) -> Outcome {
        // SAFETY: the caller guarantees the pointers.
        let buffer = unsafe { buffer(block, OSTRAKON_BLOCK_BYTES, OSTRAKON_BLOCK_BYTES) }?;
        self.plan()?.lay_out(checksum, buffer, |at, block| {
            // SAFETY: `write` takes this context, and reads one block.
            match unsafe { write(context, at.0, block.as_ptr()) } {
                0 => Ok(()),
                _ => Err(ostrakon_error::DiskFailed),
            }
        })
    }

    fn plan(&self) -> Outcome<NewVolume> {
        if self.id == [0; _] || self.key == [0; _] {
            return Err(ostrakon_error::VolumeSecret);
        }
        if !(1..=VOTERS_MAX).contains(&usize::from(self.quorum_count)) || self.clients_max > CLIENTS_LIMIT {
            return Err(ostrakon_error::VolumeGeometry);
        }

        let geometry = Geometry::plan(self.device_blocks, self.clients_max)
            .map_err(|_| ostrakon_error::VolumeGeometry)?;
        Ok(NewVolume {
            state: SuperBlock::of_new_volume(
                VolumeId(self.id),
                VolumeKey(self.key),
                self.quorum_count,
                geometry,
            ),
        })
    }
}
