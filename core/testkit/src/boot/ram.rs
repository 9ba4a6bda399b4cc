//! Memory that is `'static` for one boot.
//!
//! A store node needs `&'static mut` memory, and leaking it would cost about 200 KiB per boot. No type can keep a
//! `'static` reference inside its boot: a `kv::Handle` is one, and a firmware could store it in a variable of the
//! test. So the pages are freed, but **their addresses are never used again**, and stay mapped without access
//! rights. A reference that outlives its boot faults at its first use, as a stack overflow does on a guard page.
//! It cannot read or change other data.

use std::ops::Range;
use std::sync::{Mutex, PoisonError};

/// The span of one page table on common hosts. A freed range of whole spans leaves no table behind.
const ALIGNMENT: usize = 2 << 20;

/// Addresses are reserved in large ranges, in which the kernel merges all freed parts into one mapping.
const RESERVATION_BYTES: usize = 1 << 30;

/// The part of the latest reservation that no boot has used yet.
static UNUSED: Mutex<Range<usize>> = Mutex::new(0..0);

/// The pages of one value.
pub(super) struct Ram(Range<usize>);

impl Ram {
    /// Like a static, the value is never dropped. The reference works until `Ram` is dropped, and faults afterwards.
    pub(super) fn with_value<T>(value: T) -> (Self, &'static mut T) {
        const { assert!(align_of::<T>() <= ALIGNMENT) };
        let length = size_of::<T>().max(1);
        let ram = Self(take_addresses(length.next_multiple_of(ALIGNMENT)));

        // SAFETY: `take_addresses` returns each part of our own reservation only once.
        let place = unsafe { map(Some(ram.0.start), length, libc::PROT_READ | libc::PROT_WRITE) }.cast::<T>();

        // SAFETY: the place is aligned, writable and large enough. No other reference to these addresses exists or
        // will ever be created. The module's comment explains what happens if this one outlives `ram`.
        let reference = unsafe {
            place.write(value);
            &mut *place
        };
        (ram, reference)
    }
}

impl Drop for Ram {
    fn drop(&mut self) {
        // SAFETY: this value owns the range. It stays reserved, so that nothing else can be mapped there.
        unsafe { map(Some(self.0.start), self.0.len(), libc::PROT_NONE) };
    }
}

fn take_addresses(length: usize) -> Range<usize> {
    let mut unused = UNUSED.lock().unwrap_or_else(PoisonError::into_inner);
    if unused.len() < length {
        let reserved = length.max(RESERVATION_BYTES);
        // SAFETY: without an address, the kernel picks an unused range.
        let start = unsafe { map(None, reserved + ALIGNMENT, libc::PROT_NONE) };
        let start = start.addr().next_multiple_of(ALIGNMENT);
        *unused = start..start + reserved;
    }

    let start = unused.start;
    unused.start += length;
    start..unused.start
}

/// Maps fresh, zeroed pages.
///
/// # Safety
/// The pages at `address` are replaced, so the caller must own them.
unsafe fn map(address: Option<usize>, length: usize, protection: libc::c_int) -> *mut libc::c_void {
    let placement = if address.is_some() { libc::MAP_FIXED } else { 0 };
    let flags = libc::MAP_PRIVATE | libc::MAP_ANON | placement;
    let address = std::ptr::without_provenance_mut(address.unwrap_or(0));

    // SAFETY: an anonymous mapping affects only its own range, for which the caller vouches.
    let start = unsafe { libc::mmap(address, length, protection, flags, -1, 0) };
    assert!(
        start != libc::MAP_FAILED,
        "cannot map {length} bytes for a simulated board: {}. Check that `ulimit -v` is unlimited",
        std::io::Error::last_os_error()
    );
    start
}
