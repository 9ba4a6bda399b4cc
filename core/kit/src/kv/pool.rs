//! The store's memory. It is divided by the layout that is found on the disk, which an earlier firmware
//! may have formatted with another declaration.

use ostrakon_core::store::{
    Areas, Block, CallSlot, Frame, LOG_BLOCKS_MIN, Layout, Needs, SeatSlot, StoreMemory,
};

#[derive(Default)]
pub(super) struct Pool {
    /// The cache, the log buffer, the allocation maps and the request buffer, in this order.
    bytes: &'static mut [u8],
    frames: &'static mut [Frame],
    calls: &'static mut [CallSlot],
    seats: &'static mut [SeatSlot],
    cache_pages: usize,
    map_bytes: usize,
}

impl Pool {
    pub(super) const fn new(
        bytes: &'static mut [u8],
        frames: &'static mut [Frame],
        calls: &'static mut [CallSlot],
        seats: &'static mut [SeatSlot],
    ) -> Self {
        Self {
            bytes,
            frames,
            calls,
            seats,
            cache_pages: 0,
            map_bytes: 0,
        }
    }

    /// The size of the cache beside the other buffers of this layout. `None` if the memory is too small.
    pub(super) fn cache_pages_for(&self, layout: &Layout) -> Option<usize> {
        let needs = Needs::of(layout, 0);
        let blocks = self
            .bytes
            .len()
            .checked_sub(needs.map_bytes + needs.request_bytes)?
            / size_of::<Block>();
        let pages = blocks.checked_sub(LOG_BLOCKS_MIN)?.min(self.frames.len());
        (pages >= layout.cache_pages_min()).then_some(pages)
    }
}

impl StoreMemory for Pool {
    fn prepare_for(&mut self, layout: &Layout, needs: &Needs) {
        (self.cache_pages, self.map_bytes) = self
            .cache_pages_for(layout)
            .map_or((0, 0), |pages| (pages, needs.map_bytes));
    }

    fn areas(&mut self) -> Areas<'_> {
        let (blocks, rest) = self
            .bytes
            .split_at_mut((self.cache_pages + LOG_BLOCKS_MIN) * size_of::<Block>());
        let (pages, log) = blocks.as_chunks_mut().0.split_at_mut(self.cache_pages);
        let (maps, requests) = rest.split_at_mut(self.map_bytes);
        Areas {
            pages,
            frames: &mut self.frames[..self.cache_pages],
            log,
            maps,
            requests,
            calls: self.calls,
            seats: self.seats,
        }
    }
}
