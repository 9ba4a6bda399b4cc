//! The kit on simulated hardware, in virtual time.

#![forbid(unsafe_code)]

mod asynch;
mod bad_blocks;
mod board_defaults;
mod cable;
mod clock;
mod disk;
mod durable;
mod kv;
mod line;
mod link;
mod mounts;
mod power_fence;
mod rules;
mod sd_card;
mod sd_short;
mod shared_bus;
mod stack;
mod standard;
mod swaps;
