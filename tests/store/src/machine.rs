//! The memory of a server.

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::*;

/// The memory and the disk requests of a server.
#[derive(Clone, Copy, Debug)]
pub struct Machine {
    /// The cache has at least the pages that the layout needs.
    pub pages: usize,
    /// The size of the log buffer.
    pub log_blocks: usize,
    /// The number of call slots.
    pub calls: usize,
    /// The largest disk request.
    pub transfer_blocks: usize,
    /// The limits on concurrent disk requests.
    pub parallel: Parallel,
}

impl Machine {
    /// The minimum of everything, as in firmware.
    pub const SMALLEST: Self = Self {
        pages: 0,
        log_blocks: LOG_BLOCKS_MIN,
        calls: CALLS_MIN,
        transfer_blocks: 1,
        parallel: Parallel::ONE,
    };

    /// A host with concurrent multi-block transfers.
    pub const LARGE: Self = Self {
        pages: 256,
        log_blocks: 32,
        calls: 32,
        transfer_blocks: 16,
        parallel: Parallel {
            reads: 8,
            writes: 3,
            write_blocks: 7,
        },
    };

    /// Caches all of a small store, which makes a long run fast.
    pub const FULL_CACHE: Self = Self {
        pages: 900,
        ..Self::LARGE
    };
}

/// A server's buffers, filled with garbage at first.
pub struct Heap {
    machine: Machine,
    long_key_bytes: usize,
    blocks: Vec<Block>,
    frames: Vec<Frame>,
    maps: Vec<u8>,
    requests: Vec<u8>,
    calls: Vec<CallSlot>,
    seats: Vec<SeatSlot>,
}

impl Heap {
    pub(crate) fn new(mut machine: Machine, layout: &Layout) -> Self {
        machine.pages = machine.pages.max(layout.cache_pages_min());
        Self {
            machine,
            long_key_bytes: usize::from(layout.is_large())
                * (machine.calls - CALLS_MIN)
                * LONG_KEY_CALL_BYTES,
            blocks: vec![[0xa5; BLOCK_BYTES]; machine.pages + machine.log_blocks],
            frames: vec![Frame::EMPTY; machine.pages],
            maps: Vec::new(),
            requests: Vec::new(),
            calls: vec![CallSlot::EMPTY; machine.calls],
            seats: Vec::new(),
        }
    }
}

impl StoreMemory for Heap {
    fn prepare(&mut self, needs: &Needs) {
        self.maps = vec![0xa5; needs.map_bytes];
        self.requests = vec![0xa5; needs.request_bytes + self.long_key_bytes];
        self.seats = vec![SeatSlot::EMPTY; needs.seats];
    }

    fn areas(&mut self) -> Areas<'_> {
        let (pages, log) = self.blocks.split_at_mut(self.machine.pages);
        let Self {
            frames,
            maps,
            requests,
            calls,
            seats,
            ..
        } = self;
        Areas {
            pages,
            frames,
            log,
            maps,
            requests,
            calls,
            seats,
        }
    }
}
