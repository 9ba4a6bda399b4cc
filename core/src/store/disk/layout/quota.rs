//! How live data and MVCC history share the pages of a format 4 store. Admission and garbage collection
//! use these thresholds. *Elastic* history has no fixed size, and fills free space.
//!
//! | share of the tree's capacity | limit |
//! |---|---|
//! | 80 % | the quota, which the usage is compared with |
//! | 85 % | above it, history is dropped in the background |
//! | 95 % | above it, a put waits until history is dropped or leaves are packed |
//! | 98 % | the same for a restore, and for private values |

use super::Layout;
use crate::bounds::BLOCK_BYTES;
use crate::store::counters::Counters;
use crate::store::tree::SpaceState;

impl Layout {
    const fn percent_of_capacity(&self, percent: u32) -> u32 {
        self.tree_capacity() * percent / 100
    }

    pub(in crate::store) const fn put_pages_max(&self) -> u32 {
        self.percent_of_capacity(95)
    }

    pub(in crate::store) const fn reserve_pages_max(&self) -> u32 {
        self.percent_of_capacity(98)
    }

    /// Bytes of pages that a [restore](crate::store::Extension::UseReserve) may fill.
    pub const fn restore_capacity_bytes(&self) -> u64 {
        if self.version() >= 3 {
            self.reserve_pages_max() as u64 * BLOCK_BYTES as u64
        } else {
            self.capacity_bytes()
        }
    }

    /// The usage in pages. Puts are refused when it reaches [`used_max`](Self::used_max).
    pub(in crate::store) fn usage_pages(&self, space: &SpaceState, counters: &Counters) -> u32 {
        if !self.is_large() {
            return space.used;
        }

        let history = if self.has_elastic_history() {
            0
        } else {
            counters.history_bytes.min(self.history_bytes)
        };
        let bytes = if space.is_counted {
            space.charged_bytes + history
        } else {
            // An estimate that includes fragmentation. No put is refused for it, so it stays below the quota.
            (bytes_beside_history(space, counters) + history).min(self.capacity_bytes() / 20 * 19)
        };
        bytes.div_ceil(BLOCK_BYTES as u64).clamp(1, (u32::MAX / 4).into()) as u32
    }

    /// The floor for elastic history, which is undercut only if packing has failed. Otherwise
    /// fragmentation could displace all history.
    pub(in crate::store) fn history_bytes_min(&self, space: &SpaceState, counters: &Counters) -> u64 {
        let usage = self.usage_pages(space, counters).min(self.used_max());
        u64::from(self.put_pages_max() - usage) * BLOCK_BYTES as u64 / 3
    }

    /// The size that elastic history may have now.
    pub(in crate::store) fn elastic_history_bytes(&self, space: &SpaceState, counters: &Counters) -> u64 {
        (u64::from(self.percent_of_capacity(85)) * BLOCK_BYTES as u64)
            .saturating_sub(bytes_beside_history(space, counters))
            .max(self.history_bytes_min(space, counters))
    }
}

const fn bytes_beside_history(space: &SpaceState, counters: &Counters) -> u64 {
    (space.used as u64 * BLOCK_BYTES as u64).saturating_sub(counters.history_bytes)
}
