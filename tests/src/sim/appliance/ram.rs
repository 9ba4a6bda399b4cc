//! The static memory of one boot. The kit borrows it for ever, but a search cannot leak 0.2 MiB for
//! each of its boots.

#![allow(
    unsafe_code,
    reason = "only a reset ends a `'static` borrow, and safe Rust has no reset"
)]

use ostrakon_kit::kv;

use super::firmware::{self, Ram};
use super::hardware::Hardware;

struct Allocation(*mut Ram);

impl Drop for Allocation {
    fn drop(&mut self) {
        // SAFETY: the pointer comes from a box, and its only borrower has returned or unwound.
        drop(unsafe { Box::from_raw(self.0) });
    }
}

/// Runs the firmware in fresh memory, until it ends or a reset unwinds it.
pub(super) fn boot(hardware: Hardware<'_>) -> Result<(), kv::Error> {
    let allocation: Allocation = Allocation(Box::into_raw(Box::new(Ram::new())));
    // SAFETY: this is the only reference. The firmware keeps all that borrows from it on its own
    // stack: neither `Hardware` nor the result has a type that could hold such a borrow.
    firmware::run(hardware, unsafe { &mut *allocation.0 })
}
