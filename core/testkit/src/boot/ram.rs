//! Memory that replaces a firmware's `static`.
//!
//! A store node needs `&'static mut` memory. No type can keep such a reference inside its boot: a `kv::Handle` is
//! one, and a firmware could store it in a variable of the test. So the memory is leaked, unless the test vouches
//! for its firmware.

use std::alloc::{Layout, dealloc};
use std::ptr::NonNull;

use crate::Pair;

impl Pair {
    /// Frees what [`Hardware::memory`](crate::Hardware::memory) and [`Hardware::kit`](crate::Hardware::kit)
    /// allocate from now on, when its boot ends. Otherwise that memory is leaked, which only matters in a search
    /// with many thousands of boots.
    ///
    /// # Safety
    /// No such reference, and nothing that holds one, such as a `kv::Node` or a `kv::Handle`, may outlive the
    /// call of the firmware function that has received it.
    pub unsafe fn free_memory_after_each_boot(&mut self) {
        self.world.borrow_mut().frees_memory = true;
    }
}

/// The memory of one value, which is freed when this is dropped. Like a static, the value is never dropped.
pub(super) struct Ram {
    start: NonNull<u8>,
    layout: Layout,
}

impl Ram {
    /// # Safety
    /// The reference must not be used after the `Ram` is dropped.
    pub(super) unsafe fn with_value<T>(value: T) -> (Self, &'static mut T) {
        let mut place = NonNull::from(Box::leak(Box::new(value)));
        let ram = Self {
            start: place.cast(),
            layout: Layout::new::<T>(),
        };
        // SAFETY: this is the only reference, and the caller bounds its life.
        (ram, unsafe { place.as_mut() })
    }
}

impl Drop for Ram {
    fn drop(&mut self) {
        // A box of size zero has allocated nothing.
        if self.layout.size() > 0 {
            // SAFETY: a box has allocated this memory with this layout, and its reference is no longer used.
            unsafe { dealloc(self.start.as_ptr(), self.layout) };
        }
    }
}
