//! Converts store responses for the callbacks in `ostrakon_store_user`. A response is streamed as
//! *pieces*, such as one key-value item each, followed by a completion status.

use core::ptr;

use ostrakon_core::store::{Failure, Item, Piece, Role};

/// The kind of a response piece. A transaction yields OUTCOME, and then each operation's items and DONE.
/// A watch yields items and THROUGH. A lease request yields OUTCOME, and LEASE if the lease is still
/// live.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ostrakon_store_piece_kind {
    /// The request was executed, and the store is at `revision`. `flag` is 1 if all compares succeeded.
    Outcome = 0,
    /// An item that a get has found.
    Found = 1,
    /// An item that was replaced or deleted. In a watch, that change is the next item.
    Previous = 2,
    /// An item that a watch reports as put.
    Put = 3,
    /// An item that a watch reports as deleted.
    Deleted = 4,
    /// `value` continues the previous item's value.
    Value = 5,
    /// The end of an operation on `number` keys. `flag` is 1 if a limit truncated the result.
    Done = 6,
    /// A watch has reported every change up to `revision`.
    Through = 7,
    /// `lease` expires in `number` milliseconds.
    Lease = 8,
}

/// One piece of a streamed response. Fields that its kind does not use are 0.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_store_piece {
    /// The kind of the piece.
    pub kind: ostrakon_store_piece_kind,
    /// See the kind.
    pub flag: u32,
    /// For an item, its modification revision. Otherwise see the kind.
    pub revision: u64,
    /// For an item, the total length of its value. Otherwise see the kind.
    pub number: u64,
    /// The revision that created the key. For a lock, this is the fencing token.
    pub created: u64,
    /// The number of puts since the key was created.
    pub version: u64,
    /// The lease, or 0.
    pub lease: u64,
    /// The key.
    pub key: *const u8,
    /// Length of `key`.
    pub key_length: usize,
    /// The start of an item's value. VALUE pieces carry the rest.
    pub value: *const u8,
    /// Length of `value`.
    pub value_length: usize,
}

impl ostrakon_store_piece {
    const fn new(kind: ostrakon_store_piece_kind, revision: u64, number: u64, flag: bool) -> Self {
        Self {
            kind,
            flag: flag as u32,
            revision,
            number,
            created: 0,
            version: 0,
            lease: 0,
            key: ptr::null(),
            key_length: 0,
            value: ptr::null(),
            value_length: 0,
        }
    }

    /// `None` for the pieces of requests that this interface cannot encode.
    pub(super) fn of(piece: Piece<'_>) -> Option<Self> {
        use ostrakon_store_piece_kind as Kind;
        Some(match piece {
            Piece::Outcome { revision, succeeded } => Self::new(Kind::Outcome, revision, 0, succeeded),
            Piece::Item(item) => Self::of_item(&item),
            Piece::Value(bytes) => Self {
                value: bytes.as_ptr(),
                value_length: bytes.len(),
                ..Self::new(Kind::Value, 0, 0, false)
            },
            Piece::Done { count, more } => Self::new(Kind::Done, 0, count, more),
            Piece::Through(revision) => Self::new(Kind::Through, revision, 0, false),
            Piece::Lease { id, left_ms, .. } => Self {
                lease: id.0,
                ..Self::new(Kind::Lease, 0, left_ms, false)
            },
            Piece::Lost(_) | Piece::Usage(_) => return None,
        })
    }

    fn of_item(item: &Item<'_>) -> Self {
        let kind = match item.role {
            Role::Found => ostrakon_store_piece_kind::Found,
            Role::Previous => ostrakon_store_piece_kind::Previous,
            Role::Put => ostrakon_store_piece_kind::Put,
            Role::Deleted => ostrakon_store_piece_kind::Deleted,
        };
        Self {
            created: item.created,
            version: item.version,
            lease: item.lease.0,
            key: item.key.as_ptr(),
            key_length: item.key.len(),
            value: item.value.as_ptr(),
            value_length: item.value.len(),
            ..Self::new(kind, item.modified, item.value_bytes.into(), false)
        }
    }
}

/// A request's completion status. If OUTCOME preceded a failure, the request was executed. Otherwise a
/// failed request had no effect, unless noted below.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ostrakon_store_end {
    /// The response is complete.
    Complete = 0,
    /// The volume has no store, or the leader cannot serve it. The request may still have been executed.
    NoStore = 1,
    /// The request is invalid or exceeds a fixed limit.
    Malformed = 2,
    /// The request is longer than `number` bytes.
    TooLong = 3,
    /// The store is out of space.
    Full = 4,
    /// The revision was compacted. `number` is the oldest one that is left.
    Compacted = 5,
    /// The revision does not exist yet. `number` is the newest one.
    Future = 6,
    /// The lease has expired or been revoked, never existed, or belongs to another mount.
    NoSuchLease = 7,
    /// The leader has reached its limit on watches.
    TooManyWatches = 8,
    /// The request needs block `number`, which is corrupt.
    Damaged = 9,
    /// The store is stalled on the corrupt block `number`. The request may still be executed if the block
    /// becomes readable.
    Stuck = 10,
    /// `ostrakon kv import` is running or was interrupted, so the store may lack keys.
    UnfinishedImport = 11,
}

impl ostrakon_store_end {
    /// The `end` and `number` arguments of the `ended` callback.
    pub(super) const fn of(result: Result<(), Failure>) -> (Self, u64) {
        match result {
            Ok(()) => (Self::Complete, 0),
            Err(Failure::NoStore) => (Self::NoStore, 0),
            Err(Failure::Malformed) => (Self::Malformed, 0),
            Err(Failure::UNFINISHED_IMPORT) => (Self::UnfinishedImport, 0),
            Err(Failure::TooLong(max)) => (Self::TooLong, max),
            Err(Failure::Full) => (Self::Full, 0),
            Err(Failure::Compacted(oldest)) => (Self::Compacted, oldest),
            Err(Failure::Future(newest)) => (Self::Future, newest),
            Err(Failure::NoSuchLease) => (Self::NoSuchLease, 0),
            Err(Failure::TooManyWatches) => (Self::TooManyWatches, 0),
            Err(Failure::Damaged(block)) => (Self::Damaged, block.0),
            Err(Failure::Stuck { block, .. }) => (Self::Stuck, block.0),
        }
    }
}
