//! The store's memory. The store never allocates: the platform lends it all buffers through
//! [`StoreMemory`], and needs to do so only while its node leads.

use super::disk::Layout;
use super::limits::{Block, CACHE_PAGES_MIN, CALLS_MIN, LOG_BLOCKS_MIN, LONG_KEY_CALL_BYTES};
use super::serve::{CallSlot, SeatSlot};
use super::tree::Frame;

/// The buffer sizes that a leader needs for a given volume.
#[doc(alias = "memory requirements")]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Needs {
    /// The length of [`Areas::maps`].
    pub map_bytes: usize,
    /// The length of [`Areas::requests`].
    pub request_bytes: usize,
    /// The length of [`Areas::seats`].
    pub seats: usize,
}

impl Needs {
    /// The sizes for this layout, on a volume with capacity for `clients` clients.
    pub const fn of(layout: &Layout, clients: u32) -> Self {
        Self {
            map_bytes: 2 * layout.map_bytes()
                + layout.is_large() as usize * size_of::<super::ledger::Ledger>(),
            request_bytes: layout.request_bytes()
                + layout.is_large() as usize * CALLS_MIN * LONG_KEY_CALL_BYTES,
            seats: clients as usize,
        }
    }
}

/// The store's buffers. Their initial contents do not matter.
#[doc(alias = "buffers")]
#[derive(Debug)]
pub struct Areas<'a> {
    /// The page cache, with at least [`Layout::cache_pages_min`] pages.
    pub pages: &'a mut [Block],
    /// One descriptor per cache page.
    pub frames: &'a mut [Frame],
    /// The write-ahead log buffer, with at least [`LOG_BLOCKS_MIN`] blocks.
    pub log: &'a mut [Block],
    /// The page allocation map, a snapshot of it that a checkpoint writes while requests continue, and
    /// format 4's accounting: [`Needs::map_bytes`].
    pub maps: &'a mut [u8],
    /// Holds requests that are too long for their call slots. Format 4 also reserves
    /// [`LONG_KEY_CALL_BYTES`] per call slot here, and uses only the slots that this covers.
    /// [`Needs::request_bytes`] covers [`CALLS_MIN`] slots.
    pub requests: &'a mut [u8],
    /// One slot per request in flight, and at least [`CALLS_MIN`]. Further requests wait.
    /// Watches may take three quarters of the slots.
    pub calls: &'a mut [CallSlot],
    /// One slot per entry of the volume's client table.
    pub seats: &'a mut [SeatSlot],
}

impl Areas<'_> {
    /// Whether this memory is enough for any store before format 4 with these needs.
    pub const fn meets(&self, needs: &Needs) -> bool {
        self.has(CACHE_PAGES_MIN, needs)
    }

    /// Whether this memory is enough for this layout and number of clients.
    pub const fn serves(&self, layout: &Layout, clients: u32) -> bool {
        layout.is_served() && self.has(layout.cache_pages_min(), &Needs::of(layout, clients))
    }

    pub(super) const fn has(&self, cache_pages: usize, needs: &Needs) -> bool {
        self.pages.len() >= cache_pages
            && self.frames.len() == self.pages.len()
            && self.log.len() >= LOG_BLOCKS_MIN
            && self.calls.len() >= CALLS_MIN
            && self.maps.len() >= needs.map_bytes
            && self.requests.len() >= needs.request_bytes
            && self.seats.len() >= needs.seats
    }
}

/// Lends the memory of a store.
pub trait StoreMemory {
    /// This mount leads a volume that has a store. The platform may allocate now.
    fn prepare(&mut self, _needs: &Needs) {}
    /// Like [`prepare`](Self::prepare), for a platform that sizes its cache by the store.
    fn prepare_for(&mut self, _layout: &Layout, needs: &Needs) {
        self.prepare(needs);
    }
    /// The memory. From `prepare` to `release` it must stay the same, and only the store may change it.
    fn areas(&mut self) -> Areas<'_>;
    /// The store has stopped. The platform may free the memory.
    fn release(&mut self) {}
}

/// Memory that exists all the time, such as statics.
impl StoreMemory for Areas<'_> {
    fn areas(&mut self) -> Areas<'_> {
        Areas {
            pages: self.pages,
            frames: self.frames,
            log: self.log,
            maps: self.maps,
            requests: self.requests,
            calls: self.calls,
            seats: self.seats,
        }
    }
}
