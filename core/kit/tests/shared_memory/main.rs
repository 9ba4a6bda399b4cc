//! The first format and the settings record, with a fault at every byte. `cargo xtask sim-memory` runs
//! the same code under random faults.

#![forbid(unsafe_code)]

mod chip;
mod convert;
mod flips;
mod format;
mod noise;
mod ordinary_disk;
mod outage;
mod repair;
mod settings;
