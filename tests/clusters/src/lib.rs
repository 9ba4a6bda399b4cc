//! What the tests of this package share with its program.

pub mod faults;
pub mod rng;
pub mod torture;
