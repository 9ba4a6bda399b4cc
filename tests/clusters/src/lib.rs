//! What the tests of this package share with its program.

pub mod faults;
pub mod torture;
