//! Tests with real processes on image files. Several run at once, beside all other tests.
//! Those in a module named `timed` run alone, with `cargo xtask test --all`.
//!
//! They use no block device. A voter with a program or a hook gets `--disk none`, because it would
//! otherwise wait for the disks of other tests.

#![forbid(unsafe_code)]

#[path = "../common/mod.rs"]
mod common;

mod advice;
mod agents;
mod alerts;
mod clear_log;
mod cluster;
mod configuration;
mod copied_disk;
mod device;
mod directives;
mod fence_kill;
mod guard;
mod hooks;
mod image_mode;
mod large_input;
mod memory;
mod mirror;
mod mount;
mod names;
mod offline;
mod overlay;
mod package;
mod pair;
mod power;
mod printing;
mod priority;
mod run;
mod secrets;
mod simulated_card;
mod store;
mod store_blocks;
mod truth;
mod voters;
mod waiting;
