//! A static cell that hands out one `&'static mut`. The bare-metal programs use it for large buffers,
//! which would overflow the stack and have no heap to live in.

use core::cell::UnsafeCell;
use core::mem::MaybeUninit;
use core::sync::atomic::{AtomicBool, Ordering};

/// Static memory for one `T`, which is created when it is taken.
pub struct TakeOnce<T> {
    taken: AtomicBool,
    storage: UnsafeCell<MaybeUninit<T>>,
}

// SAFETY: only `take` gives access to the memory, and only to its first caller.
unsafe impl<T: Send> Sync for TakeOnce<T> {}

impl<T> Default for TakeOnce<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> TakeOnce<T> {
    /// Memory that was not taken yet.
    pub const fn new() -> Self {
        Self {
            taken: AtomicBool::new(false),
            storage: UnsafeCell::new(MaybeUninit::uninit()),
        }
    }

    /// Returns the memory to the first caller. Later calls panic.
    fn take(&'static self) -> *mut MaybeUninit<T> {
        assert!(!self.taken.swap(true, Ordering::Relaxed), "taken twice");
        self.storage.get()
    }

    /// Takes the memory and creates the value, in place if the compiler can.
    ///
    /// # Panics
    /// If it was taken before.
    #[allow(clippy::mut_from_ref, reason = "`take` lets one caller through, ever")]
    pub fn fill(&'static self, make: impl FnOnce() -> T) -> &'static mut T {
        // SAFETY: `take` returned the only pointer to this memory.
        let storage = unsafe { &mut *self.take() };
        storage.write(make())
    }
}

impl<T, const N: usize> TakeOnce<[T; N]> {
    /// Takes the memory and creates an array, element by element, so that the array is never on the
    /// stack.
    ///
    /// # Panics
    /// If it was taken before.
    #[allow(clippy::mut_from_ref, reason = "`take` lets one caller through, ever")]
    pub fn fill_each(&'static self, mut make: impl FnMut() -> T) -> &'static mut [T; N] {
        let storage = self.take();
        let first: *mut T = storage.cast();
        for index in 0..N {
            // SAFETY: within the array, which nobody else can reach.
            unsafe { first.add(index).write(make()) };
        }
        // SAFETY: every element was just written, and `take` returned the only pointer.
        unsafe { (*storage).assume_init_mut() }
    }
}
