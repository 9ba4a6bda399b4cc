//! The set-up of a mount, and its examination.

pub(crate) mod device;
