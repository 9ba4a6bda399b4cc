//! The requests for online verify, repair and factory reset, and the findings that they report.
//!
//! They are meant for firmware, which cannot run the offline tools.

use super::extension::MAINTENANCE;
use super::request::LeaseId;
use super::response::{Item, Piece, Role};
use crate::format::ids::BlockNo;
use crate::store::limits::{INLINE_BYTES_MAX, KEY_BYTES_MAX};

/// A request that only a [`Maintained`](crate::store::Maintained) store executes. Any other store rejects
/// it as [`Malformed`](crate::store::Failure::Malformed).
///
/// Any mount may send it. Other requests wait meanwhile, and no failover occurs. The response is one
/// piece per [`Finding`], and then [`Piece::Outcome`].
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Maintenance {
    /// Reads the labels, checkpoint record, allocation map, log and every page from the disk. `succeeded`
    /// means that none is corrupt.
    Verify,
    /// Verifies, then rewrites or discards what is corrupt. `succeeded` means that the store is writable
    /// again. After data loss, watches fail as compacted.
    Repair,
    /// Overwrites the store with an empty one, even if it is corrupt. `succeeded` is false if a bad block
    /// could not be overwritten. Revisions keep rising, and watches fail as compacted.
    ///
    /// If the leader crashes just before responding, its successor resets the store again.
    FactoryReset,
}

impl Maintenance {
    /// The encoded request.
    pub const fn to_bytes(self) -> [u8; 9] {
        [MAINTENANCE, self as u8, 0, 0, 0, 0, 0, 0, 0]
    }

    pub(in crate::store) fn decode(bytes: &[u8]) -> Option<Self> {
        [Self::Verify, Self::Repair, Self::FactoryReset]
            .into_iter()
            .find(|kind| kind.to_bytes() == bytes)
    }
}

/// A problem reported in response to a [`Maintenance`] request. A repair reports each loss before it
/// makes the change. A finding may repeat.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Finding<'a> {
    /// This block is corrupt or unreadable. Further findings name the affected keys.
    Block(BlockNo),
    /// The corrupt block held keys in this range. Other keys in the range may survive.
    Keys {
        /// The start of the range.
        from: &'a [u8],
        /// The exclusive end of the range, or `None` if it is unbounded.
        below: Option<&'a [u8]>,
    },
    /// The repair removes this key, because a part of its value is lost.
    Value(&'a [u8]),
    /// This lease's TTL is lost. It now lasts until it is revoked.
    LeaseTime(LeaseId),
    /// The repair removes the private value in this slot, because a part of it is lost.
    Private(u8),
    /// A leader cannot repair the store without this block. Use a factory reset, or `ostrakon kv repair`.
    Unrepairable(BlockNo),
    /// The repair continued while this client was disconnected, so findings may be missing.
    Interrupted,
}

impl<'a> Finding<'a> {
    /// Decodes a piece of the response to a [`Maintenance`] request.
    pub fn of(piece: &Piece<'a>) -> Option<Self> {
        let &Piece::Item(Item {
            key,
            value,
            created: number,
            version: kind,
            modified: 0,
            ..
        }) = piece
        else {
            return None;
        };

        Some(match kind {
            1 => Self::Block(BlockNo(number)),
            2 => Self::Keys {
                from: value,
                below: Some(key).filter(|key| !key.is_empty()),
            },
            3 => Self::Value(key),
            4 => Self::LeaseTime(LeaseId(number)),
            5 => Self::Private(number.try_into().ok()?),
            6 => Self::Unrepairable(BlockNo(number)),
            7 => Self::Interrupted,
            _ => return None,
        })
    }

    /// Encodes the finding as an item of revision 0, which no key has.
    pub(in crate::store) fn to_piece(self) -> Piece<'a> {
        let (version, created, key, value): (_, _, &[u8], &[u8]) = match self {
            Self::Block(block) => (1, block.0, &[], &[]),
            // Two long keys do not fit into a frame. A shorter start only widens the range.
            Self::Keys { from, below } => {
                let below = below
                    .filter(|below| below.len() <= KEY_BYTES_MAX)
                    .unwrap_or_default();
                (2, 0, below, &from[..from.len().min(INLINE_BYTES_MAX)])
            }
            Self::Value(key) => (3, 0, key, &[]),
            Self::LeaseTime(lease) => (4, lease.0, &[], &[]),
            Self::Private(slot) => (5, slot.into(), &[], &[]),
            Self::Unrepairable(block) => (6, block.0, &[], &[]),
            Self::Interrupted => (7, 0, &[], &[]),
        };

        Piece::Item(Item {
            role: Role::Found,
            key,
            created,
            modified: 0,
            version,
            lease: LeaseId::NONE,
            value_bytes: value.len() as u32,
            value,
        })
    }
}
