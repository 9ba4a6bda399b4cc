//! The compatibility guarantees: stored data stays readable, and existing programs keep working.

mod cards;
mod firmware_stores;
mod interface;
mod interrupted;
mod promoted_pair;
mod reference;
mod stored;
