//! A dummy firmware that links the same parts of core and the kit as a real one. It is never run.
//! `ostrakon-size` builds it for bare-metal targets, and measures the code reachable from
//! `ostrakon_probe_start` and `ostrakon_probe_loop`. Cargo features select the variant.

#![no_std]
#![allow(unsafe_code, reason = "the entry points have names for the linker")]

#[cfg(all(feature = "c", not(feature = "client")))]
pub mod c_elector;
#[cfg(all(feature = "c", feature = "client"))]
pub mod c_mount;
#[cfg(not(any(feature = "c", feature = "client")))]
#[cfg_attr(feature = "shared-memory", path = "shared_memory.rs")]
pub mod elector;
#[cfg(not(feature = "c"))]
#[cfg_attr(feature = "shared-memory", allow(dead_code, reason = "there is no disk"))]
pub mod hardware;
#[cfg(all(not(feature = "c"), feature = "client"))]
pub mod mount;
#[cfg(all(not(feature = "c"), feature = "client"))]
#[cfg_attr(feature = "link", path = "serial.rs")]
#[cfg_attr(not(feature = "link"), path = "stack.rs")]
pub mod network;
#[cfg(all(not(feature = "c"), feature = "store"))]
pub mod store;

#[cfg(feature = "firmware")]
#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}
