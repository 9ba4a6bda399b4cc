//! Tells a driver that pays for each sector what it may do with the zeros at the end of a block, its *tail*.
//! docs/internals/design.md#short-transfers has the reasons.

use super::header::{self, Kind};
use super::{doorbell, quorum};
use crate::bounds::SECTOR_BYTES;

/// The blocks that only the leader writes, apart from superblocks and labels.
const LEADERS_DATA: [Kind; 6] = [
    Kind::Clients,
    Kind::StoreMarker,
    Kind::StoreRoot,
    Kind::StoreMap,
    Kind::StoreLog,
    Kind::StorePage,
];

/// How the tail of one block may be treated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Tail {
    /// The block is polled, and a reader may take everything from this offset on for zeros.
    pub unread_from: Option<usize>,
    /// The leader need not write zeros over those that it has itself written.
    pub is_reusable: bool,
}

impl Tail {
    /// Judges a block by its unverified first sector. `None` if all its sectors must be moved, in order: a superblock,
    /// a label, an erasure, or anything that this version has not written.
    pub fn of(first: &[u8; SECTOR_BYTES]) -> Option<Self> {
        let (kind, body) = header::kind_and_body(first)?;
        let (unread_from, is_reusable) = if kind == Kind::Quorum as u16 {
            // Other voters write longer logs to the same blocks.
            (Some(quorum::claimed_bytes(body)?), false)
        } else if kind == Kind::Doorbell as u16 {
            (Some(doorbell::RESERVED_FROM), true)
        } else if LEADERS_DATA.iter().any(|&data| kind == data as u16) {
            (None, true)
        } else {
            return None;
        };

        Some(Self {
            unread_from,
            is_reusable,
        })
    }
}
