//! Attaches core's key-value store to a node's event loop: sizes and allocates its page cache and buffers
//! while the node leads, and reports its events.

use memmap2::{Advice, MmapMut};
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::{
    self, Areas, CallSlot, Frame, LONG_KEY_CALL_BYTES, Layout, Needs, Parallel, SeatSlot, Store, StoreMemory,
    WithStreams,
};
use ostrakon_core::{Instant, Mount, Service};

use super::memory::try_filled;
use super::{HeapMemory, HostEvent, LoopExtension, Notice, Steering};

/// Large enough for the dirty pages of two checkpoints.
const AUTOMATIC_CACHE_BYTES_MIN: u64 = 30 << 20;
/// As for `--store-cache`: a new leader initializes the cache index in its event loop.
const AUTOMATIC_CACHE_BYTES_MAX: u64 = 8 << 30;
/// An automatic cache may grow to 1/32 of the host's memory.
const AUTOMATIC_CACHE_SHARE: u64 = 32;

const LOG_BYTES: usize = 1 << 20;
const REQUESTS_BYTES_MIN: usize = 4 << 20;
/// Memory left for other requests while the largest possible one is buffered.
const REQUESTS_SPARE_BYTES: usize = 2 << 20;
/// The number of slots for concurrent client calls.
const CALLS: usize = 2_048;

const PARALLEL: Parallel = Parallel {
    reads: 64,
    writes: 32,
    write_blocks: 96,
};

/// The store's maximum of in-flight disk requests. The extra five are two log writes, a leadership check,
/// a flush and a scrub read.
pub(super) const DISK_REQUESTS_MAX: usize = PARALLEL.reads + PARALLEL.writes + 5;

/// A service, and the store beside it.
pub type WithStore<S> = WithStreams<S, Store<StoreHeap>, ()>;

/// Adds the store to a service. It runs while the node leads a volume that has a store.
pub fn with_store<S>(service: S) -> WithStore<S> {
    WithStreams {
        service,
        backend: Store::new(StoreHeap::default(), PARALLEL),
        caller: (),
    }
}

/// The maximum size of the page cache.
#[derive(Clone, Copy, Debug)]
pub enum CacheSize {
    Bytes(u64),
    Automatic { memory_bytes: u64 },
}

impl Default for CacheSize {
    fn default() -> Self {
        Self::Bytes(AUTOMATIC_CACHE_BYTES_MIN)
    }
}

impl CacheSize {
    fn pages(self, store_bytes: u64) -> usize {
        let limit = match self {
            Self::Bytes(bytes) => bytes,
            Self::Automatic { memory_bytes } => (memory_bytes / AUTOMATIC_CACHE_SHARE)
                .clamp(AUTOMATIC_CACHE_BYTES_MIN, AUTOMATIC_CACHE_BYTES_MAX),
        };
        // A cache larger than the store is useless, but a small store still gets the minimum.
        let bytes = limit.min(store_bytes.max(AUTOMATIC_CACHE_BYTES_MIN));
        // A 32-bit host lacks the address space for more.
        bytes.min(usize::MAX as u64 / 4) as usize / BLOCK_BYTES
    }
}

/// The memory of the store: its cache and buffers while it runs, and none otherwise.
#[derive(Debug, Default)]
pub struct StoreHeap {
    pub cache_size: CacheSize,
    store_bytes: u64,
    /// Cache, log, requests and maps. The kernel provides each page at its first use, also in a
    /// process that has locked its memory. `None` if the kernel has refused the mapping.
    bytes: Option<MmapMut>,
    /// The part of `requests_bytes` that is reserved for long keys.
    long_key_bytes: usize,
    requests_bytes: usize,
    frames: Vec<Frame>,
    calls: Vec<CallSlot>,
    seats: Vec<SeatSlot>,
}

impl StoreHeap {
    fn allocate(&mut self, cache_size: CacheSize, needs: &Needs) {
        let pages = cache_size.pages(self.store_bytes);
        self.requests_bytes =
            REQUESTS_BYTES_MIN.max(needs.request_bytes + REQUESTS_SPARE_BYTES) + self.long_key_bytes;
        let length = pages * BLOCK_BYTES + LOG_BYTES + self.requests_bytes + needs.map_bytes;

        // Without any of these, the store reports that it lacks memory, and tries again.
        if let Ok(bytes) = MmapMut::map_anon(length)
            && let Some(frames) = try_filled(pages, || Frame::EMPTY)
            && let Some(calls) = try_filled(CALLS, || CallSlot::EMPTY)
            && let Some(seats) = try_filled(needs.seats, || SeatSlot::EMPTY)
        {
            // Huge pages save a fault for each page that the recovery reads. They are optional.
            let _ = bytes.advise_range(Advice::HugePage, 0, pages * BLOCK_BYTES);
            *self = Self {
                bytes: Some(bytes),
                frames,
                calls,
                seats,
                ..*self
            };
        }
    }
}

impl StoreMemory for StoreHeap {
    fn prepare_for(&mut self, layout: &Layout, needs: &Needs) {
        self.store_bytes = layout.blocks() * BLOCK_BYTES as u64;
        self.long_key_bytes = usize::from(layout.is_large()) * CALLS * LONG_KEY_CALL_BYTES;
        self.prepare(needs);
    }

    fn prepare(&mut self, needs: &Needs) {
        self.allocate(self.cache_size, needs);
        // Under an address space limit or strict overcommit, a small cache is better than no leader.
        if self.bytes.is_none() && matches!(self.cache_size, CacheSize::Automatic { .. }) {
            self.allocate(CacheSize::default(), needs);
        }
    }

    fn areas(&mut self) -> Areas<'_> {
        let mut rest = self.bytes.as_deref_mut().unwrap_or_default();
        let mut take = |length| rest.split_off_mut(..length).unwrap_or_default();
        Areas {
            pages: take(self.frames.len() * BLOCK_BYTES).as_chunks_mut().0,
            log: take(LOG_BYTES).as_chunks_mut().0,
            requests: take(self.requests_bytes),
            maps: rest,
            frames: &mut self.frames,
            calls: &mut self.calls,
            seats: &mut self.seats,
        }
    }

    fn release(&mut self) {
        *self = Self {
            cache_size: self.cache_size,
            ..Self::default()
        };
    }
}

/// Reports the store's events, and delegates everything else to another [`LoopExtension`].
#[doc(alias = "store events")]
#[derive(Debug)]
pub struct StoreNews<'a, T> {
    pub other: &'a mut T,
    /// When this leader began to open the store.
    opened: Option<Instant>,
    /// The last [`Notice::StoreDamage`], unless a later event has outdated it.
    is_damaged: Option<bool>,
}

impl<'a, T> StoreNews<'a, T> {
    /// Wraps the `other` one.
    pub const fn new(other: &'a mut T) -> Self {
        Self {
            other,
            opened: None,
            is_damaged: None,
        }
    }

    pub fn add_notices(
        &mut self,
        now: Instant,
        store: &mut Store<StoreHeap>,
        mut steering: Steering,
    ) -> Steering {
        let opened = self.opened.unwrap_or(now);
        self.opened = store.is_on().then_some(opened);
        while let Some(notice) = store.poll_notice() {
            if matches!(notice, store::Notice::Damaged(_)) {
                self.is_damaged = None;
            }
            steering.notices.push(Notice::Store(notice, now.since(opened)));
        }

        let is_damaged = store.has_corrupt_page();
        if std::mem::replace(&mut self.is_damaged, is_damaged) != is_damaged {
            steering.notices.extend(is_damaged.map(Notice::StoreDamage));
        }
        steering
    }
}

impl<S: Service, T: LoopExtension<WithStore<S>>> LoopExtension<WithStore<S>> for StoreNews<'_, T> {
    fn hear(&mut self, event: &HostEvent) -> bool {
        self.other.hear(event)
    }

    fn turn(&mut self, now: Instant, mount: &mut Mount<HeapMemory, WithStore<S>>, acts: bool) -> Steering {
        let steering = self.other.turn(now, mount, acts);
        self.add_notices(now, &mut mount.service().backend, steering)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_size_depends_on_store_size_host_memory_and_setting() {
        let automatic = |gib: u64| CacheSize::Automatic {
            memory_bytes: gib << 30,
        };
        for (cache_size, store_mib, cache_mib) in [
            (automatic(64), 8, 30),
            (automatic(0), 4_096, 30),
            (automatic(64), 64, 64),
            (automatic(24), 1_024, 768),
            (automatic(2), 4_096, 64),
            (CacheSize::Bytes(4 << 20), 4_096, 4),
            (CacheSize::Bytes(1 << 30), 64, 64),
        ] {
            let layout = Layout::plan((store_mib << 20) / BLOCK_BYTES as u64).unwrap();
            let needs = Needs {
                map_bytes: 0,
                request_bytes: 0,
                seats: 1,
            };
            let mut heap = StoreHeap {
                cache_size,
                ..StoreHeap::default()
            };
            for _ in 0..2 {
                heap.prepare_for(&layout, &needs);
                assert_eq!(size_of_val(heap.areas().pages).div_ceil(1 << 20), cache_mib);
                heap.release();
            }
        }
    }

    #[test]
    fn heap_is_large_enough_for_smallest_and_largest_format_4_store() {
        for blocks in [1024, u64::MAX >> 16] {
            let layout = Layout::plan_large(blocks, None).unwrap();
            let mut heap = StoreHeap::default();
            heap.prepare_for(&layout, &Needs::of(&layout, 100));
            assert!(heap.areas().serves(&layout, 100));
        }
    }

    #[test]
    fn largest_store_fits_48_mib_and_release_frees_memory() {
        let layout = ostrakon_core::store::Layout::plan(u64::MAX >> 16).unwrap();
        let needs = Needs {
            map_bytes: 2 * layout.map_bytes(),
            request_bytes: layout.request_bytes(),
            seats: 10_000,
        };
        let bytes = |heap: &StoreHeap| {
            let slots = size_of_val(&*heap.frames) + size_of_val(&*heap.calls) + size_of_val(&*heap.seats);
            heap.bytes.as_deref().map_or(0, <[u8]>::len) + slots
        };
        let mut heap = StoreHeap::default();
        heap.prepare(&needs);
        assert!(heap.areas().meets(&needs));
        assert!(bytes(&heap) <= 48 << 20, "{}", bytes(&heap));
        heap.release();
        assert!(!heap.areas().meets(&needs));
        assert_eq!(bytes(&heap), 0);
    }
}
