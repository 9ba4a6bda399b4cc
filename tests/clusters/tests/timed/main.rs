//! CPU-heavy and timing-sensitive tests. They run last, one at a time.

#![forbid(unsafe_code)]

#[path = "../common/mod.rs"]
mod common;

mod crash_detection;
mod flood;
mod idle;
mod intruders;
mod scale;
mod stalled_disk;
