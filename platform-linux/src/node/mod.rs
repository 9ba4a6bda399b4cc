//! Runs one mount after another.

pub(crate) mod mount;
pub(crate) mod reserve;
