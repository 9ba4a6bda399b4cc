//! The interface as a port in C calls it.

#![allow(unsafe_code, reason = "these tests call the interface as C does")]

mod board;
mod choices;
#[path = "../common/mod.rs"]
mod common;
mod electors;
mod misuse;
mod platform;
mod store;
