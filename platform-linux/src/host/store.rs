//! The store on a host that leads: its memory, and its notices.

use memmap2::{Advice, MmapMut};
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::mount::Mount;
use ostrakon_core::platform::time::Instant;
use ostrakon_core::server::service::Service;
use ostrakon_core::store::{
    Areas, CallSlot, Frame, Needs, Parallel, REQUEST_BYTES_LIMIT, SeatSlot, Store, StoreMemory, WithStreams,
};

use super::{HeapMemory, HostEvent, Notice, Steer, Steering};

const CACHE_PAGES: usize = 7_424;
const LOG_BYTES: usize = 1 << 20;
const REQUESTS_BYTES: usize = 12 << 20;
const CALLS: usize = 2_048;

const _: () = assert!(REQUESTS_BYTES >= REQUEST_BYTES_LIMIT);

const PARALLEL: Parallel = Parallel {
    reads: 64,
    writes: 32,
    write_blocks: 96,
};

/// The most disk requests of the store at once. The last five are two writes of the log, a look, a
/// flush and a read of the patrol.
pub(super) const DISK_REQUESTS_MAX: usize = PARALLEL.reads + PARALLEL.writes + 5;

/// A service, and the store beside it.
pub type WithStore<S> = WithStreams<S, Store<StoreHeap>, ()>;

/// Adds the store to a service. It runs while the mount leads a volume that has a store.
pub fn with_store<S>(service: S) -> WithStore<S> {
    WithStreams {
        service,
        backend: Store::new(StoreHeap::default(), PARALLEL),
        caller: (),
    }
}

/// The memory of the store: about 40 MiB while it runs, and none otherwise.
#[derive(Debug, Default)]
pub struct StoreHeap {
    /// Cache, log, requests and maps. The kernel provides each page at its first use, also in a
    /// process that has locked its memory. `None` if the kernel has refused the mapping.
    bytes: Option<MmapMut>,
    frames: Vec<Frame>,
    calls: Vec<CallSlot>,
    seats: Vec<SeatSlot>,
}

impl StoreMemory for StoreHeap {
    fn prepare(&mut self, needs: &Needs) {
        let length = CACHE_PAGES * BLOCK_BYTES + LOG_BYTES + REQUESTS_BYTES + needs.map_bytes;
        // Without the mapping, the store reports that it lacks memory.
        if let Ok(bytes) = MmapMut::map_anon(length) {
            // Huge pages save a fault for each page that the recovery reads. They are optional.
            let _ = bytes.advise_range(Advice::HugePage, 0, CACHE_PAGES * BLOCK_BYTES);
            *self = Self {
                bytes: Some(bytes),
                frames: vec![Frame::EMPTY; CACHE_PAGES],
                calls: vec![CallSlot::EMPTY; CALLS],
                seats: vec![SeatSlot::EMPTY; needs.seats],
            };
        }
    }

    fn areas(&mut self) -> Areas<'_> {
        let mut rest = self.bytes.as_deref_mut().unwrap_or_default();
        let mut take = |length| rest.split_off_mut(..length).unwrap_or_default();
        Areas {
            pages: take(CACHE_PAGES * BLOCK_BYTES).as_chunks_mut().0,
            log: take(LOG_BYTES).as_chunks_mut().0,
            requests: take(REQUESTS_BYTES),
            maps: rest,
            frames: &mut self.frames,
            calls: &mut self.calls,
            seats: &mut self.seats,
        }
    }

    fn release(&mut self) {
        *self = Self::default();
    }
}

/// Reports the notices of the store, and leaves everything else to another [`Steer`].
#[derive(Debug)]
pub struct StoreNews<'a, T> {
    other: &'a mut T,
    /// When this leader began to open the store.
    opened: Option<Instant>,
}

impl<'a, T> StoreNews<'a, T> {
    /// Wraps the `other` one.
    pub const fn new(other: &'a mut T) -> Self {
        Self { other, opened: None }
    }
}

impl<S: Service, T: Steer<WithStore<S>>> Steer<WithStore<S>> for StoreNews<'_, T> {
    fn hear(&mut self, event: &HostEvent) -> bool {
        self.other.hear(event)
    }

    fn turn(&mut self, now: Instant, mount: &mut Mount<HeapMemory, WithStore<S>>, acts: bool) -> Steering {
        let mut steering = self.other.turn(now, mount, acts);
        let (store, opened) = (&mut mount.service().backend, self.opened.unwrap_or(now));
        self.opened = store.is_on().then_some(opened);
        while let Some(notice) = store.poll_notice() {
            steering.notices.push(Notice::Store(notice, now.since(opened)));
        }
        steering
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_store_fits_into_56_mib_and_a_store_that_is_off_has_no_memory() {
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
        assert!(bytes(&heap) <= 56 << 20, "{}", bytes(&heap));
        heap.release();
        assert!(!heap.areas().meets(&needs));
        assert_eq!(bytes(&heap), 0);
    }
}
