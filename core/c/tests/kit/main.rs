//! The kit as firmware in C calls it, in virtual time.

#![allow(unsafe_code, reason = "these tests call the interface as C does")]

#[path = "../common/mod.rs"]
mod common;
mod first_boot;
mod misuse;
mod outage;
mod own_service;
mod pins;
mod rig;
mod runs;
mod servicing;
mod shared_card;
