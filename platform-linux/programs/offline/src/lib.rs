//! Offline tools: they inspect, format and change a volume with blocking I/O, without joining its cluster.
//! The `ostrakon` commands and a node's startup checks use them. The election's rules, such as R8, are in
//! `docs/internals/design.md`. This crate is built on `ostrakon-sys`.
//!
//! - [`Volume`]: an open device and its superblock.
//! - `archive`: the format of an export.
//! - `content`: checks whether a device is blank.
//! - [`format`](mod@format): creates a volume.
//! - `change`: changes the quorum count.
//! - `in_process`: entry points for the simulator.
//! - `log`: clears a full election log.
//! - `upgrade`, `first_layout`: convert a volume of an earlier format.
//! - `mirror`: manages the replicas and the witness of a replicated volume.
//! - `seats`: assigns the two hosts that may lead a volume without fencing.
//! - `serial_pair`: recognizes a leader that has no network.
//! - `state`: reads, exports and imports a durable application's state.
//! - `store`: verifies, repairs, upgrades and grows the store.
//! - `Region`, `Table`: the voters' election blocks, and the table of admitted nodes.
//! - `allocation`, `exclusive`, `witness`: helpers for preallocation, ordered writes, and paths that may
//!   hang.
//! - `sorted`, `window`: sort and reread an import that exceeds memory.
//! - `writes`: issues every write, and names the devices that a failed command has changed.

#![allow(missing_docs, reason = "only our own crates use this interface")]

pub mod allocation;
pub mod archive;
pub mod change;
pub mod compression;
pub(crate) mod content;
mod damage;
mod error;
pub mod exclusive;
pub mod first_layout;
pub mod format;
pub mod in_process;
#[cfg(any(test, feature = "testing"))]
pub mod interruption;
pub mod log;
pub mod mirror;
mod region;
pub mod reserved;
pub mod seats;
mod serial_pair;
pub mod sorted;
pub mod state;
pub mod store;
mod table;
pub mod upgrade;
mod volume;
pub mod window;
pub mod witness;
pub mod writes;

pub use damage::Damage;
pub use error::OfflineError;
pub use error::super_error_text;
pub use region::{Region, RegionState};
pub use store::StoreHead;
pub use table::Table;
pub use table::{CopyState, TableState};
pub use volume::Volume;
pub use volume::is_free_block;
pub use volume::superblock_of;

/// CRC-32C, hardware-accelerated where the CPU supports it.
pub fn checksum(bytes: &[u8]) -> u32 {
    crc32c::crc32c(bytes)
}

#[cfg(test)]
mod tests {
    #[test]
    fn fast_checksum_agrees_with_the_portable_one() {
        let bytes: Vec<u8> = (0..5000u32).map(|n| ((n * n) >> 3) as u8).collect();
        for length in [0, 1, 7, 64, 4092, 4096, 5000] {
            let bytes = &bytes[..length];
            assert_eq!(
                super::checksum(bytes),
                ostrakon_core::platform::checksum::portable(bytes)
            );
        }
    }
}
