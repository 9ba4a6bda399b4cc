//! The `Hal` that `virtio-drivers` needs for DMA. Memory is identity-mapped, and there is no IOMMU, so
//! buffers need no translation. Virtqueue pages come from a static bump allocator.

use core::cell::UnsafeCell;
use core::ptr::NonNull;
use core::sync::atomic::{AtomicUsize, Ordering};

use virtio_drivers::{BufferDirection, Hal, PAGE_SIZE, PhysAddr};

/// Pages for virtio queues: two each for disk and entropy, four for the network, and some spare
/// ones.
const PAGES: usize = 16;

#[repr(C, align(4096))]
struct Arena(UnsafeCell<[u8; PAGES * PAGE_SIZE]>);

// SAFETY: pages are handed out once each, by a counter that only grows; nothing else reaches the
// arena.
unsafe impl Sync for Arena {}

static ARENA: Arena = Arena(UnsafeCell::new([0; PAGES * PAGE_SIZE]));
static USED: AtomicUsize = AtomicUsize::new(0);

/// The memory of a program below 4 GiB, where physical and virtual addresses are equal.
pub struct IdentityMapped;

// SAFETY: pages are aligned, zeroed at the start, and handed out only once. All memory of the
// program lies below 4 GiB, where physical and virtual addresses are equal.
unsafe impl Hal for IdentityMapped {
    fn dma_alloc(
        pages: usize,
        _direction: BufferDirection,
        _access_platform: bool,
    ) -> (PhysAddr, NonNull<u8>) {
        let first = USED.fetch_add(pages, Ordering::Relaxed);
        assert!(
            first + pages <= PAGES,
            "the queues need more pages than were set aside"
        );
        let at = ARENA.0.get().cast::<u8>().wrapping_add(first * PAGE_SIZE);
        let page = NonNull::new(at).expect("the arena does not lie at 0");
        (at as PhysAddr, page)
    }

    unsafe fn dma_dealloc(_at: PhysAddr, _page: NonNull<u8>, _pages: usize, _access_platform: bool) -> i32 {
        // Pages are never reused. Devices live as long as the program.
        0
    }

    unsafe fn mmio_phys_to_virt(at: PhysAddr, _size: usize) -> NonNull<u8> {
        NonNull::new(at as *mut u8).expect("no device lies at 0")
    }

    unsafe fn share(buffer: NonNull<[u8]>, _direction: BufferDirection, _access_platform: bool) -> PhysAddr {
        buffer.cast::<u8>().as_ptr() as PhysAddr
    }

    unsafe fn unshare(
        _at: PhysAddr,
        _buffer: NonNull<[u8]>,
        _direction: BufferDirection,
        _access_platform: bool,
    ) {
    }
}
