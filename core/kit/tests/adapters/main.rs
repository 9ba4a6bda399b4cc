//! The `embedded-hal` adapters on models of their hardware, in virtual time.

#![forbid(unsafe_code)]

mod arbiter;
mod arbiter_model;
mod board;
mod i2c;
mod pair;
mod released_hals;
mod resets;
mod spi;
mod suspension;
