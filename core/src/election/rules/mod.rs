//! The election's pure decisions. They do no I/O and read no clock.

pub mod block_choice;
pub mod log;
pub mod prevote;
pub mod seal;
pub mod succession;
pub mod timeouts;
pub mod votes;
