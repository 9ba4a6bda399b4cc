//! The RISC-V board of the example firmware: QEMU's `virt` with one 32-bit core (riscv32imac).
//!
//! Three programs use this board. `main.rs` is a voter with a network, `bin/pair.rs` is an elector
//! without one, and `bin/settings` keeps settings in the store.
//!
//! - [`board`]: clock, sleep, command line and exit.
//! - [`controller`]: the implementation of the kit's `Board` trait.
//! - [`line`](mod@line): the serial control line, which carries events, commands and fence requests.
//! - [`uart`]: the serial ports.

#![no_std]
#![warn(missing_docs, unreachable_pub, rust_2018_idioms)]
#![warn(clippy::undocumented_unsafe_blocks, clippy::missing_safety_doc)]

pub mod board;
pub mod controller;
pub mod line;
pub mod uart;

const _: () = assert!(
    !ostrakon_core::safety::FOR_TESTS_ONLY,
    "core was built for the simulator (feature `rules-off`, or `--cfg ostrakon_sim`): no real device may meet it"
);
