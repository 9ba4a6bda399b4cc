//! Response types and their encoding. The leader streams a response as a sequence of *pieces*, each of
//! which fits in a frame, so neither side has to buffer all of it.

use core::fmt;

use super::bytes::{Input, Output};
use super::request::LeaseId;
use crate::format::ids::BlockNo;
use crate::store::limits::{KEY_BYTES_MAX, LARGE_KEY_BYTES_MAX, LARGE_LIST_LENGTH_MAX, LIST_LENGTH_MAX};

/// Bytes of a [`Piece::Item`] without its key and value.
pub(in crate::store) const ITEM_HEADER_BYTES: usize = 42;

/// One element of a streamed response.
///
/// | request | pieces |
/// |---|---|
/// | transaction | `Outcome`. Then for each operation its items, and `Done` |
/// | watch | The items of each revision, in order. `Through` whenever the watch has caught up |
/// | grant, keep-alive | `Outcome`, `Lease` |
/// | list of leases | `Outcome`, each `Lease`, `Done` |
/// | revoke, compact | `Outcome` |
/// | usage | `Outcome`, `Usage` |
#[doc(alias = "response")]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Piece<'a> {
    /// The request was executed.
    Outcome {
        /// The revision of the store after the request.
        revision: u64,
        /// Whether all compares held.
        succeeded: bool,
    },
    /// A version of a key, with the beginning of its value.
    Item(Item<'a>),
    /// The next bytes of the last item's value.
    Value(&'a [u8]),
    /// The end of an operation or a list.
    Done {
        /// Keys that were read, put or deleted.
        count: u64,
        /// Whether a limit has cut the list short. After a deletion: the history is gone, so `count`
        /// is only a lower bound. All keys were deleted.
        more: bool,
    },
    /// A range with `salvage` skipped this corrupt block. If the last item's value is incomplete, its
    /// remainder is lost. Otherwise whole keys are lost.
    Lost(BlockNo),
    /// A progress notification: the watch has reported every change up to this revision. It may repeat.
    #[doc(alias = "progress notification")]
    Through(u64),
    /// A lease.
    Lease {
        /// The lease id.
        id: LeaseId,
        /// The TTL, which each keep-alive restores.
        time_ms: u64,
        /// The time until the lease expires.
        left_ms: u64,
    },
    /// Space usage.
    Usage(Usage),
}

/// A version of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Item<'a> {
    /// Why the response contains this item.
    pub role: Role,
    /// The key. It is empty if it has come in [parts](crate::store::Application::key_part).
    pub key: &'a [u8],
    /// The revision that created the key.
    pub created: u64,
    /// The revision that made this version.
    pub modified: u64,
    /// The number of puts since the key was created. A deletion has 0.
    pub version: u64,
    /// The lease of the key.
    pub lease: LeaseId,
    /// The length of the value, or 0 if the value was not asked for.
    pub value_bytes: u32,
    /// The beginning of the value. [`Piece::Value`] brings the rest.
    pub value: &'a [u8],
}

/// Why a response contains an item.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// A range has found the item.
    Found,
    /// An operation has replaced or deleted the item. In a watch, that change is the next item.
    Previous,
    /// A watch reports a put.
    Put,
    /// A watch reports a deletion.
    Deleted,
}

/// A store's space usage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Usage {
    /// The oldest revision that can be read.
    pub oldest: u64,
    /// In format 4, the space that keys and leases need, and history only if it has a fixed size.
    /// In older formats, the pages in use, with history and fragmentation.
    pub used_bytes: u64,
    /// The quota, above which puts are refused.
    pub used_bytes_max: u64,
    /// The size of the MVCC history.
    pub history_bytes: u64,
    /// Above this size, the store compacts its history by itself. It may follow the free space.
    pub history_bytes_max: u64,
    /// The longest request.
    pub request_bytes_max: u64,
}

/// Why a request failed. If [`Piece::Outcome`] arrived first, the request was applied, and only the rest
/// of its response is missing. Otherwise it changed nothing, unless the variant says so.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failure {
    /// The volume has no store, or the leader cannot run it. The request may still be applied if an
    /// earlier leader received it, or if the store has just started. A mount also gets this when its
    /// session has ended, because an earlier leader evicted it.
    NoStore,
    /// The request is invalid, or has a longer key or list than the volume allows. Or the response has a
    /// longer key than the [application accepts](crate::store::Application::takes_long_keys).
    Malformed,
    /// The request is longer than this many bytes.
    TooLong(u64),
    /// The store is out of space.
    Full,
    /// The revision was compacted. This is the oldest one that is left.
    Compacted(u64),
    /// The revision does not exist yet. This is the newest one.
    Future(u64),
    /// The lease has ended, never existed, or belongs to another mount.
    NoSuchLease,
    /// The leader has reached its limit on watches.
    TooManyWatches,
    /// The request needs this block, which is corrupt. If an earlier leader received the request, it may
    /// have been applied.
    #[doc(alias = "corrupt")]
    Damaged(BlockNo),
    /// A corrupt block prevents recovery, or applying the log. The store serves only ranges at an
    /// explicit revision. The leader retries, so the request may still be applied if the block becomes
    /// readable.
    Stuck {
        /// The block, or [`NO_FREE_PAGE`](Self::NO_FREE_PAGE).
        block: BlockNo,
        /// The newest revision that can be read.
        revision: u64,
    },
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::NoStore => {
                f.write_str("the volume has no store, or its leader cannot run it: see the leader's log")
            }
            Self::Malformed => write!(
                f,
                "invalid request, or a key too long for this client: expected keys of 1 to {KEY_BYTES_MAX} bytes, \
                 lists of at most {LIST_LENGTH_MAX} elements ({LARGE_KEY_BYTES_MAX} and {LARGE_LIST_LENGTH_MAX} in store format 4), \
                 and leases of at least 1 ms"
            ),
            // This is `TooLong(0)`, so it must precede the next arm.
            Self::UNFINISHED_IMPORT => f.write_str("an import has not finished, so the store may lack keys: complete it"),
            Self::TooLong(max) => write!(f, "the request is too long: this volume allows {max} bytes"),
            Self::Full => f.write_str("the store is full: delete keys, or expand it. Compact any history of fixed size"),
            Self::Compacted(oldest) => write!(f, "the revision was compacted: the oldest one is {oldest}"),
            // `STALE` is `Future(0)`, so this arm must precede the next.
            Self::STALE => f.write_str("the store's metadata has changed: read it again"),
            Self::Future(newest) => write!(f, "the revision does not exist yet: the newest one is {newest}"),
            Self::NoSuchLease => f.write_str("no such lease: it has ended or never existed"),
            Self::TooManyWatches => f.write_str("too many watches on the leader: cancel one first"),
            Self::Damaged(block) => write!(
                f,
                "block {} of the store is corrupt. Run `ostrakon kv verify DEVICE`, which shows how to repair it, \
                 and which keys that would lose",
                block.0
            ),
            Self::Stuck {
                block: Self::NO_FREE_PAGE,
                ..
            } => f.write_str(
                "the store has no free page to replay its log. Run `ostrakon kv verify DEVICE`, which shows how to \
                 repair it",
            ),
            Self::Stuck { block, revision } => write!(
                f,
                "block {} of the store is corrupt, so writes fail; revision {revision} can be read. Run \
                 `ostrakon kv verify DEVICE`, which shows how to repair it, and which keys that would lose",
                block.0
            ),
        }
    }
}

impl core::error::Error for Failure {}

impl Failure {
    /// The private values do not have the version of the request's
    /// [precondition](crate::store::precondition), or have changed while one was read. No store has
    /// revision 0, so this cannot be confused with a real `Future`.
    pub const STALE: Self = Self::Future(0);

    /// An import into an empty store is running or was interrupted, so keys and leases may be missing. No volume
    /// limits requests to 0 bytes, so this cannot be confused with a real `TooLong`.
    pub const UNFINISHED_IMPORT: Self = Self::TooLong(0);

    /// The block in [`Stuck`](Self::Stuck) when nothing is corrupt, but no free page is left to apply a
    /// log record. Block 0 is never part of a store.
    pub const NO_FREE_PAGE: BlockNo = BlockNo(0);

    /// The wire form: a nonzero code and two arguments.
    pub(super) const fn to_numbers(self) -> (u8, u64, u64) {
        match self {
            Self::NoStore => (1, 0, 0),
            Self::Malformed => (2, 0, 0),
            Self::TooLong(max) => (3, max, 0),
            Self::Full => (4, 0, 0),
            Self::Compacted(oldest) => (5, oldest, 0),
            Self::Future(newest) => (6, newest, 0),
            Self::NoSuchLease => (7, 0, 0),
            Self::TooManyWatches => (8, 0, 0),
            Self::Damaged(block) => (9, block.0, 0),
            Self::Stuck { block, revision } => (10, block.0, revision),
        }
    }

    pub(super) fn decode(input: &mut Input<'_>) -> Option<Self> {
        Some(match (input.u8()?, input.u64()?, input.u64()?) {
            (1, 0, 0) => Self::NoStore,
            (2, 0, 0) => Self::Malformed,
            (3, max, 0) => Self::TooLong(max),
            (4, 0, 0) => Self::Full,
            (5, oldest, 0) => Self::Compacted(oldest),
            (6, newest, 0) => Self::Future(newest),
            (7, 0, 0) => Self::NoSuchLease,
            (8, 0, 0) => Self::TooManyWatches,
            (9, block, 0) => Self::Damaged(BlockNo(block)),
            (10, block, revision) => Self::Stuck {
                block: BlockNo(block),
                revision,
            },
            _ => return None,
        })
    }
}

/// A part of the next item's long key. It is not a [`Piece`], because only some clients support it.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct KeyPart<'a> {
    pub(in crate::store) offset: usize,
    pub(in crate::store) bytes: &'a [u8],
}

impl<'a> KeyPart<'a> {
    const KIND: u8 = 9;
    const HEADER_BYTES: usize = 5;

    pub(in crate::store) fn encode_if_fits(&self, out: &mut Output<'_>) -> bool {
        let fits = Self::HEADER_BYTES + self.bytes.len() <= out.remaining();
        if fits {
            out.u8(Self::KIND)
                .bytes(&(self.offset as u16).to_le_bytes())
                .short(self.bytes);
        }
        fits
    }

    /// Leaves the input as it is, unless it begins with a valid part.
    pub(in crate::store) fn decode(input: &mut Input<'a>) -> Option<Self> {
        let mut rest = Input(input.0.strip_prefix(&[Self::KIND])?);
        let offset = usize::from(rest.u16()?);
        let bytes = rest.short()?;
        (offset + bytes.len() <= LARGE_KEY_BYTES_MAX).then(|| {
            *input = rest;
            Self { offset, bytes }
        })
    }
}

/// The short form of an item that a range has found: only its key and its value.
impl<'a> Item<'a> {
    const BARE_KIND: u8 = 10;

    pub(in crate::store) fn encode_bare(&self, out: &mut Output<'_>) {
        out.u8(Self::BARE_KIND).short(self.key);
        out.u32(self.value_bytes).short(self.value);
    }

    /// Leaves the input as it is, unless it begins with a valid bare item.
    pub(in crate::store) fn decode_bare(input: &mut Input<'a>) -> Option<Self> {
        let mut rest = Input(input.0.strip_prefix(&[Self::BARE_KIND])?);
        let item = Self {
            role: Role::Found,
            key: rest.short()?,
            created: 0,
            modified: 0,
            version: 0,
            lease: LeaseId::NONE,
            value_bytes: rest.u32()?,
            value: rest.short()?,
        };
        *input = rest;
        Some(item)
    }
}

impl<'a> Piece<'a> {
    pub(in crate::store) fn encode(&self, out: &mut Output<'_>) {
        match *self {
            // The first byte is the kind. The kinds 9 and 10 are taken by `KeyPart` and by bare items.
            Self::Outcome { revision, succeeded } => out.u8(1).u64(revision).u8(succeeded.into()),
            Self::Item(item) => {
                out.u8(2).u8(item.role as u8).short(item.key);
                out.u64(item.created).u64(item.modified).u64(item.version);
                out.u64(item.lease.0).u32(item.value_bytes).short(item.value)
            }
            Self::Value(bytes) => out.u8(3).short(bytes),
            Self::Done { count, more } => out.u8(4).u64(count).u8(more.into()),
            Self::Lost(block) => out.u8(5).u64(block.0),
            Self::Through(revision) => out.u8(6).u64(revision),
            Self::Lease { id, time_ms, left_ms } => out.u8(7).u64(id.0).u64(time_ms).u64(left_ms),
            Self::Usage(usage) => {
                out.u8(8)
                    .u64(usage.oldest)
                    .u64(usage.used_bytes)
                    .u64(usage.used_bytes_max);
                out.u64(usage.history_bytes)
                    .u64(usage.history_bytes_max)
                    .u64(usage.request_bytes_max)
            }
        };
    }

    pub(in crate::store) fn decode(input: &mut Input<'a>) -> Option<Self> {
        const ROLES: [Role; 4] = [Role::Found, Role::Previous, Role::Put, Role::Deleted];
        Some(match input.u8()? {
            1 => Self::Outcome {
                revision: input.u64()?,
                succeeded: input.flag()?,
            },
            2 => Self::Item(Item {
                role: *ROLES.get(usize::from(input.u8()?))?,
                key: input.short()?,
                created: input.u64()?,
                modified: input.u64()?,
                version: input.u64()?,
                lease: LeaseId(input.u64()?),
                value_bytes: input.u32()?,
                value: input.short()?,
            }),
            3 => Self::Value(input.short()?),
            4 => Self::Done {
                count: input.u64()?,
                more: input.flag()?,
            },
            5 => Self::Lost(BlockNo(input.u64()?)),
            6 => Self::Through(input.u64()?),
            7 => Self::Lease {
                id: LeaseId(input.u64()?),
                time_ms: input.u64()?,
                left_ms: input.u64()?,
            },
            8 => Self::Usage(Usage {
                oldest: input.u64()?,
                used_bytes: input.u64()?,
                used_bytes_max: input.u64()?,
                history_bytes: input.u64()?,
                history_bytes_max: input.u64()?,
                request_bytes_max: input.u64()?,
            }),
            _ => return None,
        })
    }
}
