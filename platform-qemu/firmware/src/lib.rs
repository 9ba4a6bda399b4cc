//! The RISC-V board of the example firmware: QEMU's `virt` with one 32-bit core (riscv32imac).
//!
//! Four programs run `ostrakon-kit`, the firmware runtime, on this board. `main.rs` is a node with a
//! network. `bin/pair.rs` is an *elector*, which elects a leader through the disk alone. `bin/settings`
//! keeps settings in the key-value store, and `bin/fram` on a small shared memory.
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

// A simulator build of core can disable safety rules or use insecure keys, so firmware must not link it.
const _: () = assert!(
    !ostrakon_kit::safety::FOR_TESTS_ONLY,
    "core was built for the simulator (feature `rules-off`, or `--cfg ostrakon_sim`): never use it on a real \
     device"
);
