//! Fake board hardware in virtual time, for the kit's tests and the board simulators.
//!
//! Timing and fault models stay with each simulator, because its seeded results depend on them.

#![forbid(unsafe_code)]

mod board;
mod clock;
mod disk;
pub mod hal;
pub mod i2c_chip;
mod restore;
pub mod sd_card;
pub mod spi_chip;
mod task;

pub use board::{MockBoard, fence_param};
pub use clock::VirtualClock;
pub use disk::{AsyncRamDisk, DISK_BLOCKS, DiskCall, RamDisk, format_volume};
pub use restore::restore_state;
pub use task::{WakeFlag, poll_once, until, yield_now};
