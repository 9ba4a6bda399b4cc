//! Tests of ostrakon as a whole: a deterministic simulator that runs the real core, and tools that
//! use it.
//!
//! - [`sim`]: hosts, a shared disk, a network, clocks and a fence service in virtual time. One seed
//!   decides everything, and invariants are checked after every step. There are scenarios and
//!   random runs.

#![forbid(unsafe_code)]

pub mod sim;

/// The porting guide's examples are compiled with the other documentation tests.
#[cfg(doctest)]
#[doc = include_str!("../../docs/firmware/porting.md")]
struct PortingGuide;
