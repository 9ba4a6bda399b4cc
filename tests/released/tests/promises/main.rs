//! The two promises: stored data opens, and programs keep working.

mod interface;
mod stored;
