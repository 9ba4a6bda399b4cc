//! The values and errors of the on-disk format that the rest of the API refers to.
//!
//! A volume consists of two superblock copies, the quorum region, the doorbell, the client table and
//! space for the store: see [`Geometry`]. Blocks are 4 KiB, little-endian and checksummed.
//! Invalid bytes from the device or a peer cause an error that names the reason, never a panic.

mod clients;
mod doorbell;
mod error;
pub(crate) mod field;
pub(crate) mod geometry;
pub(crate) mod header;
pub(crate) mod ids;
pub(crate) mod layout;
mod length;
pub(crate) mod quorum;
pub(crate) mod superblock;
#[cfg(test)]
mod tests;

pub use error::{BlockError, Field};
pub use geometry::VolumeFormat;
pub use header::{Kind, SHORT_VERSION, VERSION};
pub use length::expand_blocks;
#[doc(inline)]
pub use {
    hello::Offer,
    ids::{Fingerprint, Mark},
};

// The block and wire codecs, for the project's own tools and tests.
#[doc(hidden)]
pub mod hello;
#[doc(hidden)]
pub mod wire;
#[doc(hidden)]
pub use {
    clients::{CLIENTS_PER_BLOCK, ClientRecord, TableBlock, encode_table_block},
    doorbell::Doorbell,
    geometry::SUPER_COPIES,
    header::{identify, intact_header, is_whole, names_volume},
    ids::WriteNr,
    length::{Shortener, stated_sectors},
    quorum::{Answer, QuorumHead, RegionBlock, VoteKind, encode_empty, encode_quorum},
};

pub(crate) use geometry::Geometry;
pub(crate) use length::has_short_block;
pub(crate) use quorum::{FenceParam, LogEntry, PackedEntry, RegionEntries, encode_entries};
pub(crate) use superblock::SuperBlock;
