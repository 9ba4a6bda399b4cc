//! Plans and upgrades layouts for hosts with ample memory. These get larger allocation zones and log
//! rings, and format 4 if the build supports it. Stores that firmware leads stay in format 3.

use super::{LOG_BYTES, Layout, RecordHeader, Scale};
use crate::base::clamp;
use crate::bounds::BLOCK_BYTES;
use crate::store::limits::{Format, LARGE_REQUEST_BYTES_LIMIT, REQUEST_BYTES_LIMIT, SERVES_LARGE};

/// A build plans only what it can lead.
const FORMAT: Format = if SERVES_LARGE { Format::Four } else { Format::Three };

/// A request limit up to this size marks a firmware store. It is too small for transactions with long
/// keys, and earlier releases let firmware lead such a store by default.
const FIRMWARE_REQUEST_BYTES_MAX: u32 = 32 << 10;

/// The default request limit: a 32nd of the store up to `REQUEST_BYTES_LIMIT`, or a 64th if that is more.
///
/// The log rings take eight times the limit, because each of the four holds two copies of the longest
/// record. With the smaller share, a full store of format 3 still restores into one of the same size.
const fn default_request_bytes(blocks: u64) -> u64 {
    let small: u64 = clamp(blocks / 32, 0, (REQUEST_BYTES_LIMIT / BLOCK_BYTES) as u64);
    clamp(
        blocks / 64,
        small,
        (LARGE_REQUEST_BYTES_LIMIT / BLOCK_BYTES) as u64,
    ) * BLOCK_BYTES as u64
}

impl Layout {
    /// Lays out a store [for large caches](Self::for_large_caches) in at most this many blocks.
    /// `request_bytes` is kept within [`LARGE_REQUEST_BYTES_LIMIT`]. By default it follows the size.
    /// With the feature `store-large`, the store has format 4, which firmware cannot lead.
    ///
    /// # Errors
    /// The number of blocks needed, if there are fewer.
    pub fn plan_large(blocks: u64, request_bytes: Option<usize>) -> Result<Self, u64> {
        let fit = |blocks: u64| {
            let bytes = request_bytes.map_or(default_request_bytes(blocks), |bytes| bytes as u64);
            Self::fit_large(blocks, bytes, FORMAT)
        };
        fit(blocks).ok_or_else(|| {
            (blocks..u64::MAX)
                .find(|&more| fit(more).is_some())
                .unwrap_or(u64::MAX)
        })
    }

    /// Plans the same blocks again, for servers with a cache of about 30 MiB. A store above 128 MiB
    /// then makes fewer checkpoints. A server with a small cache would need seconds to recover it.
    #[must_use]
    pub fn for_large_caches(self) -> Self {
        Self::fit_large(
            self.blocks(),
            self.request_bytes.into(),
            self.format.max(Format::Three),
        )
        .unwrap_or(Self {
            has_small_caches: false,
            ..self
        })
    }

    fn fit_large(blocks: u64, request_bytes: u64, format: Format) -> Option<Self> {
        Some(Self {
            has_small_caches: false,
            ..Self::fit(blocks, request_bytes, Scale::LARGE, format)?
        })
    }

    /// Whether the store is for firmware, and so stays in format 3: it was planned for small caches,
    /// or has a fence and requests of at most 32 KiB.
    pub const fn is_for_firmware(&self) -> bool {
        self.has_small_caches || (self.request_bytes <= FIRMWARE_REQUEST_BYTES_MAX && !self.has_seats)
    }

    /// Whether firmware may lead the store, as far as its label tells. Releases before 0.6.0 let it lead
    /// each fenced store with small zones, which is any of up to 128 MiB, and they did not mark those.
    pub const fn may_have_firmware_leader(&self) -> bool {
        !self.is_large() && !self.has_seats && self.zone_pages <= Scale::SMALL.zone_pages
    }

    /// Whether the request limit is about what `format` or `upgrade` gives a store of this size.
    pub fn has_default_request_bytes(&self) -> bool {
        let is_near = |usual: Self| usual.request_bytes().abs_diff(self.request_bytes()) <= BLOCK_BYTES;
        let upgraded = |old: Self| old.for_large_caches().upgraded();
        Self::plan_large(self.blocks(), None).is_ok_and(is_near)
            || Self::plan(self.blocks()).is_ok_and(|old| is_near(old) || is_near(upgraded(old)))
    }

    /// Whether this build has the code to lead the store.
    pub(in crate::store) const fn is_supported(&self) -> bool {
        self.version() <= FORMAT as u32
    }

    /// Whether this build serves the store. Format 1 has one copy of its log, so a flipped bit could lose an
    /// acknowledged write.
    pub(in crate::store) const fn is_served(&self) -> bool {
        self.is_supported() && !matches!(self.format, Format::One)
    }

    pub(super) const fn newest_format(&self) -> Format {
        if self.is_for_firmware() {
            Format::Three
        } else {
            FORMAT
        }
    }

    /// The same blocks in the newest format. A request limit that was the highest of the old format
    /// rises to what the rings hold.
    pub(in crate::store::disk) const fn upgraded(self) -> Self {
        if self.has_newest_format() {
            return self;
        }

        let mut new = self.in_format(self.newest_format());
        new.has_elastic_history = new.is_large() && self.has_default_history();
        if self.request_bytes() == REQUEST_BYTES_LIMIT {
            new.request_bytes = new.request_bytes_in_place() as u32;
        }
        new
    }

    /// The highest request limit that needs no larger rings.
    pub const fn request_bytes_in_place(&self) -> usize {
        // These invert two bounds of `has_valid_sizes`. Each block of the longest record needs two ring
        // blocks, and four pages beyond the eight allocation zones.
        let by_ring = self.record_blocks() + (self.ring_blocks - self.ring_blocks_min()) / 2;
        let by_pages = (self.pages - 8 * self.zone_pages) / 4;
        let blocks: u64 = clamp(by_ring as u64, 0, by_pages as u64);
        let bytes = blocks * LOG_BYTES as u64 - RecordHeader::bytes(Format::One) as u64;
        let whole_block_bytes = bytes - bytes % BLOCK_BYTES as u64;
        clamp(
            whole_block_bytes,
            self.request_bytes as u64,
            self.format.request_bytes() as u64,
        ) as usize
    }
}

#[cfg(all(test, feature = "store-large"))]
mod tests {
    use super::*;

    const MIB_BLOCKS: u64 = 256;

    #[test]
    fn new_and_upgraded_layouts_keep_limits_and_most_capacity() {
        for mib in (3..2100).chain([40_000]) {
            let old = Layout::plan(mib * MIB_BLOCKS).unwrap().for_large_caches();
            let new = Layout::plan_large(mib * MIB_BLOCKS, None).unwrap();
            let upgraded = old.upgraded();
            for layout in [new, upgraded] {
                assert!(
                    layout.is_valid() && layout.has_elastic_history() && layout.has_default_request_bytes(),
                    "{layout:?}"
                );
                assert!(layout.request_bytes() >= old.request_bytes(), "{layout:?}");
                assert!(
                    100 * layout.tree_capacity() >= 92 * old.tree_capacity(),
                    "{layout:?}"
                );
            }
            assert_eq!(upgraded.in_third_format(), old);
            assert_eq!(new.request_bytes() >= 10 << 20, mib >= 640);
        }
    }

    #[test]
    fn upgrade_keeps_custom_limits_and_firmware_layouts() {
        let plan = |bytes: usize| {
            Layout::plan_large(256 * MIB_BLOCKS, Some(bytes))
                .unwrap()
                .in_third_format()
        };
        let chosen = plan(100_000).with_history(5).upgraded();
        assert!(chosen.is_large() && !chosen.has_elastic_history());
        assert_eq!((chosen.request_bytes(), chosen.history_bytes), (100_000, 5));
        for firmware in [plan(4096), Layout::plan(256 * MIB_BLOCKS).unwrap()] {
            assert_eq!(firmware.in_second_format().upgraded(), firmware);
        }
    }
}
