//! Tests that load the processors, or judge times. They run last, and one at a time.

#![forbid(unsafe_code)]

#[path = "../common/mod.rs"]
mod common;

mod death;
mod flood;
mod idle;
mod intruders;
mod scale;
mod stalled_disk;
