//! The volume of a firmware pair, which `ostrakon_kit::kv` derives from a *memory declaration*.
//!
//! The volume does not record that declaration, but its layout shows enough of it. The firmware's memory is
//! fixed when it is built, so such a volume must keep its sizes. A test compares these rules with the kit's.

use ostrakon_core::Geometry;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::Layout;
use ostrakon_core::volume::VolumePlan;

/// The size of the client table.
pub const CLIENTS: u32 = 8;

pub const VALUE_BYTES_MAX: usize = 16 << 10;
const KEY_BYTES_MAX: usize = 128;
const VOLUME_MIB_MAX: u64 = 1 << 10;

/// How to give a firmware pair a larger volume.
pub const FORMAT_AGAIN: &str = "in the firmware's memory declaration, and `format` the volume again with the \
    same --kv-volume-bytes and --kv-value-bytes. That erases it, so export any keys first";

/// The request limit of a declaration: two keys, two values, and their encoding.
pub const fn request_bytes(value_bytes: usize) -> usize {
    2 * (KEY_BYTES_MAX + value_bytes) + 64
}

/// Whether a declaration can result in this layout.
pub(crate) const fn may_be_declared(layout: &Layout) -> bool {
    layout.is_for_small_caches() && layout.request_bytes() <= request_bytes(VALUE_BYTES_MAX)
}

/// What a volume shows of its declaration.
#[derive(Clone, Copy, Debug)]
pub struct Declaration {
    /// The highest `value_bytes` that gives this layout. All up to 368 give the lowest request limit.
    value_bytes: usize,
}

impl Declaration {
    /// `None` if the volume was not formatted for a firmware pair.
    pub const fn of(layout: &Layout, geometry: &Geometry) -> Option<Self> {
        if geometry.clients_max != CLIENTS || !may_be_declared(layout) {
            return None;
        }
        let value_bytes = (layout.request_bytes() - request_bytes(0)) / 2;
        Some(Self { value_bytes })
    }

    /// Refuses a key or a value that the firmware could not have written.
    pub fn check_put(self, key_bytes: usize, value_bytes: usize) -> Result<(), String> {
        const CAUSE: &str = "because the volume is for a firmware pair";
        let allowed = self.value_bytes;

        if key_bytes > KEY_BYTES_MAX {
            Err(format!(
                "found a key of {key_bytes} bytes, expected at most {KEY_BYTES_MAX}, {CAUSE}. Shorten it"
            ))
        } else if value_bytes > VALUE_BYTES_MAX {
            Err(format!(
                "found a value of {value_bytes} bytes, expected at most {allowed}, {CAUSE}. No memory \
                 declaration allows more than {VALUE_BYTES_MAX}, so split it"
            ))
        } else if value_bytes > allowed {
            Err(format!(
                "found a value of {value_bytes} bytes, expected at most {allowed}, {CAUSE}. Raise value_bytes \
                 {FORMAT_AGAIN}"
            ))
        } else {
            Ok(())
        }
    }

    /// The smallest `volume_bytes`, in MiB, that gives this quota.
    pub fn volume_mib_for(self, quota_bytes: u64) -> Option<u64> {
        let layout = |mib: u64| {
            let plan = VolumePlan::new((mib << 20) / BLOCK_BYTES as u64, CLIENTS).ok()?;
            plan.with_store(request_bytes(self.value_bytes)).ok()?.layout()
        };
        (2..=VOLUME_MIB_MAX).find(|&mib| layout(mib).is_some_and(|new| new.capacity_bytes() >= quota_bytes))
    }
}
