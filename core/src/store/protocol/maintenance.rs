//! The requests by which firmware looks after its store, and their findings.

use super::answer::{Item, Piece, Role};
use super::extension::MAINTENANCE;
use super::request::LeaseId;
use crate::format::ids::BlockNo;
use crate::store::limits::{INLINE_BYTES_MAX, KEY_BYTES_MAX};

/// A request that only a [`Maintained`](crate::store::Maintained) store carries out. Any other store
/// refuses it as [`Malformed`](super::answer::Failure::Malformed).
///
/// Any mount may send it. Other requests wait meanwhile, and the leader stays. The answer is a piece
/// for each [`Finding`], and then [`Piece::Outcome`].
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Maintenance {
    /// Reads the labels, the root, the map, the log and each page from the disk. It has `succeeded`
    /// if none is damaged.
    Verify,
    /// Verifies, and then rewrites or gives up what is damaged. It has `succeeded` if the store is
    /// writable again. After a loss, watches end as compacted.
    Repair,
    /// Overwrites the store with an empty one, also if it is damaged. It has `succeeded` unless a bad
    /// block could not be overwritten. Revisions keep rising, and watches end as compacted.
    ///
    /// If the leader dies just before its answer, the next one resets the store again.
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

/// A part of the answer to a [`Maintenance`] request. A repair reports a loss before it makes the
/// change. A finding may come more than once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Finding<'a> {
    /// This block is damaged or unreadable. Further findings say which keys that costs.
    Block(BlockNo),
    /// Keys in this range were in the damaged block. The range may also have keys that survive.
    Keys {
        /// The start of the range.
        from: &'a [u8],
        /// The first key behind the range, unless that has no end.
        below: Option<&'a [u8]>,
    },
    /// The repair removes this key, because a part of its value is lost.
    Value(&'a [u8]),
    /// The time of this lease is lost. It now lasts until it is revoked.
    LeaseTime(LeaseId),
    /// The repair removes the private value in this slot, because a part of it is lost.
    Private(u8),
    /// A leader cannot repair the store without this block. Use a factory reset, or `ostrakon kv repair`.
    Unrepairable(BlockNo),
    /// The repair went on while this client was not connected, so findings may be missing.
    Interrupted,
}

impl<'a> Finding<'a> {
    /// The finding in a piece of the answer to a [`Maintenance`] request.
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

    /// A finding travels as an item of revision 0, which no key has.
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
