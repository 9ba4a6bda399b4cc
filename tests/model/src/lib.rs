//! An exhaustive search over the election. It explores every interleaving of single-block reads and
//! writes of two or three processes.
//!
//! Each process may declare itself elected at any time, crash and come back. The device may have
//! the faults that the design must survive. The model decides who reads and writes what, and when.
//! Core makes all other decisions:
//!
//! - `Log` merges (R1), and `SealCheck` seals (R4).
//! - `election::rules::succession` gives up, silences, claims and stops (R3, R5 to R9, the lease).
//! - `superblock` reads the superblock (R7, R10).
//!
//! The modules of the model:
//!
//! - [`config`]: the world and the rules. Each rule can be switched off.
//! - [`state`]: one state, in bytes.
//! - [`converter`]: converts states to core's types and back.
//! - [`world`], `walk`, `leadership`: the steps.
//! - [`action`]: names of steps and violations.
//! - `recovery`: whether an election can follow from a state (R12).
//! - [`search`]: breadth-first search.
//! - [`worlds`]: the worlds to explore, and for each rule a world that needs it.
//!
//! [`store`] is a search of its own, over the rules of the store.

#![forbid(unsafe_code)]

pub mod action;
pub mod config;
pub mod converter;
mod leadership;
mod recovery;
pub mod search;
pub mod state;
pub mod store;
mod walk;
pub mod world;
pub mod worlds;
