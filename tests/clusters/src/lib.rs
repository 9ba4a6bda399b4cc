//! What tests use of the project's commands.
//!
//! - [`torture`]: hosts that fail and are restarted, judged by what their programs wrote.

#![forbid(unsafe_code)]

pub mod torture;

pub use ostrakon_harness::{cluster, failure, lan, skipped};
