//! A probe that links the same parts of core as a firmware. It is never run. `ostrakon-size` builds
//! it for small targets, and measures the code that its entry points reach.

#![no_std]
#![allow(unsafe_code, reason = "the entry points have names for the linker")]

#[cfg(feature = "c")]
pub mod c;
#[cfg(not(feature = "c"))]
pub mod rust;

#[cfg(feature = "firmware")]
#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    #[expect(clippy::empty_loop, reason = "nothing here is ever run")]
    loop {}
}
