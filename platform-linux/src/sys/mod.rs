//! Facts of the kernel, and no decisions.

pub(crate) mod child;
