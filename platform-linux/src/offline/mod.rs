//! Reads, creates and changes a volume without a mount.
//!
//! - [`Volume`]: a device with a volume. Reads block until the device answers.
//! - [`content`]: whether a device is empty.
//! - [`format`](mod@format): creates a volume.
//! - [`change`]: changes the number of votes.
//! - `in_process`: these commands, for the seeded searches.
//! - `log`: empties an election log that leases have filled.
//! - `upgrade`, `first_layout`: convert a volume of an earlier format.
//! - `mirror`: the copies and the witness of a volume that has them.
//! - `seats`: the hosts that lead a volume without a fence.
//! - `store`: verifies, repairs, upgrades and grows the store.

pub(crate) mod allocation;
pub mod change;
pub mod content;
mod damage;
mod error;
pub(crate) mod exclusive;
pub(crate) mod first_layout;
pub mod format;
#[doc(hidden)]
pub mod in_process;
pub(crate) mod log;
pub(crate) mod mirror;
mod region;
pub(crate) mod seats;
pub(crate) mod store;
mod table;
pub(crate) mod upgrade;
mod volume;
pub(crate) mod witness;

pub use damage::Damage;
pub use error::{OfflineError, super_error_text};
pub use region::{Region, RegionState};
pub use store::StoreHead;
pub use table::{CopyState, Table, TableState};
pub use volume::Volume;

/// The checksum routine of this platform. It uses the processor's instruction if there is one.
pub fn checksum(bytes: &[u8]) -> u32 {
    crc32c::crc32c(bytes)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_fast_checksum_agrees_with_the_portable_one() {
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
