//! The election's pure decisions. They do no I/O and read no clock, so the model checker can call the
//! same code as the stages.

pub(crate) mod block_choice;
pub mod log;
pub(crate) mod prevote;
pub mod seal;
pub mod succession;
pub(crate) mod timeouts;
pub(crate) mod votes;
