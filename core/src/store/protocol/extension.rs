//! The requests added by store formats 2 to 4, and their encoding.
//!
//! They include *private values*: a few slots outside the key space, for the etcd gateway's users,
//! members and token signing key.

use super::bytes::{Input, Output};
use super::request::LeaseId;
use crate::format::ids::BlockNo;
use crate::store::limits::{ADVANCE_MAX, Format, PRIVATE_SLOTS, SERVES_LARGE};

/// Further requests, in addition to [`Request`](super::request::Request). A store whose format is too old
/// rejects them as [`Malformed`](crate::store::Failure::Malformed).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Extension<'a> {
    /// Grants a lease with a chosen id, from 1 to 2^63 - 1. The response is `Outcome` and `Lease`. If the
    /// id is in use, `succeeded` is false, and nothing follows.
    Grant {
        /// The id.
        id: LeaseId,
        /// The lease ends this long after its last keep-alive.
        time_ms: u64,
    },
    /// Lists some keys of a lease. The response is `Outcome`, items with only key and lease, and `Done`,
    /// which says whether there are more.
    KeysOf {
        /// The lease.
        lease: LeaseId,
        /// The last key of the previous response, or empty to start.
        above: &'a [u8],
    },
    /// Raises the revision to this one, at most 2^52, and compacts everything below. New lease ids rise
    /// with it, so that a restored store reuses no number of its original.
    Advance(u64),
    /// Reports the store's status. The response is `Outcome`, an item whose value is a [`StoreStatus`],
    /// and `Usage`. Leaders before release 0.4.0 reject it as malformed.
    Status,
    /// Reads a *private value*, which lies outside the key space and needs format 3. The response is
    /// `Outcome`, and an item whose `modified` is the [version](StoreStatus::private_version). An update
    /// or a disconnect during the response fails it as [`STALE`](crate::store::Failure::STALE).
    GetPrivate {
        /// Below [`PRIVATE_SLOTS`].
        slot: u8,
    },
    /// Replaces a private value, which needs format 3. Ranges, watches and deletions do not see it, and
    /// the revision does not change. The response is `Outcome`.
    SetPrivate {
        /// Below [`PRIVATE_SLOTS`].
        slot: u8,
        /// Any bytes. All slots of a new store are empty.
        value: &'a [u8],
    },
    /// Sets the stored flag that switches the etcd gateway's authentication on. The store itself checks
    /// no credentials. While the flag is set, a client that sends no greeting, and so would ignore the flag,
    /// is rejected with [`NoStore`](crate::store::Failure::NoStore). Needs format 3. The response is `Outcome`.
    Guard(bool),
    /// Lets this mount exceed the quota, so that the backup of a full store can be restored. It lasts
    /// until the leader changes or another mount asks. It needs format 3, and a leader with the feature
    /// `store-large`. The response is `Outcome`.
    UseReserve,
    /// Like [`KeysOf`](Self::KeysOf), for many keys. The response is `Outcome`, an item whose value is a
    /// [`LongList`](crate::store::LongList), and `Done`.
    ///
    /// It fails as [`Malformed`](crate::store::Failure::Malformed) after a reconnect, if the leader is short
    /// of memory, and before release 0.10.0 or without the feature `store-large`. Send `KeysOf` then.
    ManyKeysOf {
        /// The lease.
        lease: LeaseId,
        /// The last key of the previous response, or empty to start.
        above: &'a [u8],
    },
    /// The same for [`Control::Leases`](crate::store::Control::Leases).
    ManyLeases {
        /// The last lease of the previous response, or [`LeaseId::NONE`] to start.
        above: LeaseId,
    },
    /// Waits until this key does not exist. The response is `Outcome`.
    ///
    /// Unlike a watch, this wakes one client at a time, so that the waiters of a lock do not all compete for
    /// it. The next one follows shortly, unless the key exists again. The request counts as a watch, and
    /// needs a leader of release 0.10.0 with the feature `store-large`.
    AwaitDeletion {
        /// The key.
        key: &'a [u8],
    },
}

/// The response to [`Extension::Status`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct StoreStatus {
    /// Grows with each change of a private value or of the guard. `None` in a store of format 2.
    pub private_version: Option<u64>,
    /// Whether the etcd gateway's authentication is on. See [`Extension::Guard`].
    pub is_guarded: bool,
    /// A page that the background scrub or a request found corrupt.
    pub damaged: Option<BlockNo>,
    /// This leader has refused the last put or grant as full, and the usage has not fallen since.
    pub is_full: bool,
    /// The number of revisions that this leader dropped for lack of space within five minutes of creating
    /// them. 0 before format 4.
    pub young_revisions_dropped: u64,
    /// The pages in use, with history and fragmentation. Firmware and releases before 0.6.0 do not say.
    pub tree_pages: Option<u32>,
}

/// The encoded size of a status. A build without `store-large` omits the last two fields.
const STATUS_BYTES: usize = if SERVES_LARGE { 31 } else { 19 };

impl StoreStatus {
    pub(in crate::store) fn to_bytes(self) -> [u8; STATUS_BYTES] {
        let mut bytes = [0; _];
        let mut out = Output::new(&mut bytes);
        out.u8(self.private_version.is_some().into())
            .u64(self.private_version.unwrap_or(0));
        out.u8(self.is_guarded.into())
            .u64(self.damaged.map_or(0, |block| block.0))
            .u8(self.is_full.into());
        if SERVES_LARGE {
            out.u64(self.young_revisions_dropped)
                .u32(self.tree_pages.unwrap_or(0));
        }
        bytes
    }

    /// Decodes the value of the response's item. Later releases may append fields.
    pub fn decode(value: &[u8]) -> Option<Self> {
        let mut input = Input(value);
        let has_version = input.flag()?;
        let version = input.u64()?;
        Some(Self {
            private_version: has_version.then_some(version),
            is_guarded: input.flag()?,
            damaged: Some(BlockNo(input.u64()?)).filter(|block| block.0 != 0),
            is_full: input.flag()?,
            young_revisions_dropped: input.u64().unwrap_or(0),
            tree_pages: input.u32(),
        })
    }
}

/// A prefix for an encoded request, which then executes only at this
/// [version](StoreStatus::private_version) of the private values. Otherwise it fails as
/// [`STALE`](crate::store::Failure::STALE). A watch is checked when it starts. Needs format 3.
pub fn precondition(private_version: u64) -> [u8; 9] {
    let mut bytes = [0; _];
    Output::new(&mut bytes).u8(PRECONDITION).u64(private_version);
    bytes
}

/// Splits off a request's [`precondition`], if it has one.
pub(in crate::store) fn split_precondition(bytes: &[u8]) -> (Option<u64>, &[u8]) {
    match bytes
        .strip_prefix(&[PRECONDITION])
        .and_then(<[u8]>::split_first_chunk)
    {
        Some((version, request)) => (Some(u64::from_le_bytes(*version)), request),
        None => (None, bytes),
    }
}

// The first byte of an encoded request, which selects its kind.
const GRANT: u8 = 13;
const KEYS_OF: u8 = 14;
const ADVANCE: u8 = 15;
const STATUS: u8 = 16;
const GET_PRIVATE: u8 = 17;
const SET_PRIVATE: u8 = 18;
const GUARD: u8 = 19;
const PRECONDITION: u8 = 20;
pub(super) const MAINTENANCE: u8 = 21;
const USE_RESERVE: u8 = 31;
const MANY_KEYS_OF: u8 = 32;
const MANY_LEASES: u8 = 33;
const AWAIT_DELETION: u8 = 34;

impl<'a> Extension<'a> {
    /// Writes the request into `buffer`, and returns its length.
    ///
    /// # Errors
    /// The length that is needed, if `buffer` is shorter.
    pub fn encode(&self, buffer: &mut [u8]) -> Result<usize, usize> {
        let mut out = Output::new(buffer);
        // Every extension starts with its kind and one number, which is 0 if the request needs none.
        match *self {
            Self::Grant { id, time_ms } => out.u8(GRANT).u64(id.0).u64(time_ms),
            Self::KeysOf { lease, above } => out.u8(KEYS_OF).u64(lease.0).short(above),
            Self::ManyKeysOf { lease, above } => out.u8(MANY_KEYS_OF).u64(lease.0).short(above),
            Self::ManyLeases { above } => out.u8(MANY_LEASES).u64(above.0),
            Self::AwaitDeletion { key } => out.u8(AWAIT_DELETION).u64(0).short(key),
            Self::Advance(revision) => out.u8(ADVANCE).u64(revision),
            Self::UseReserve => out.u8(USE_RESERVE).u64(0),
            Self::Status => out.u8(STATUS).u64(0),
            Self::GetPrivate { slot } => out.u8(GET_PRIVATE).u64(slot.into()),
            Self::SetPrivate { slot, value } => out.u8(SET_PRIVATE).u64(slot.into()).long(value),
            Self::Guard(is_guarded) => out.u8(GUARD).u64(is_guarded.into()),
        };
        if out.fits() {
            Ok(out.length)
        } else {
            Err(out.length)
        }
    }

    /// The first format that has this request.
    pub(super) const fn format(&self) -> Format {
        match self {
            Self::Grant { .. }
            | Self::KeysOf { .. }
            | Self::ManyKeysOf { .. }
            | Self::ManyLeases { .. }
            | Self::AwaitDeletion { .. }
            | Self::Advance(_)
            | Self::Status => Format::Two,
            Self::GetPrivate { .. } | Self::SetPrivate { .. } | Self::Guard(_) | Self::UseReserve => {
                Format::Three
            }
        }
    }

    /// Whether the request is never logged. `UseReserve` changes only the leader's memory.
    pub(super) const fn only_reads(&self) -> bool {
        !matches!(
            self,
            Self::Grant { .. } | Self::Advance(_) | Self::SetPrivate { .. } | Self::Guard(_)
        )
    }

    pub(in crate::store) const fn is_long_list(&self) -> bool {
        SERVES_LARGE && matches!(self, Self::ManyKeysOf { .. } | Self::ManyLeases { .. })
    }

    /// Each request begins with its kind and a number.
    pub(super) fn decode(kind: u8, number: u64, rest: &mut Input<'a>) -> Option<Self> {
        let slot = u8::try_from(number).ok().filter(|&slot| slot < PRIVATE_SLOTS);
        Some(match (kind, LeaseId(number)) {
            (GRANT, id) if id != LeaseId::NONE && !id.is_of_mount() => Self::Grant {
                id,
                time_ms: rest.u64().filter(|&time_ms| time_ms > 0)?,
            },
            (KEYS_OF, lease) => Self::KeysOf {
                lease,
                above: rest.short()?,
            },
            (ADVANCE, _) if number <= ADVANCE_MAX => Self::Advance(number),
            (STATUS, _) if number == 0 => Self::Status,
            (GET_PRIVATE, _) => Self::GetPrivate { slot: slot? },
            (SET_PRIVATE, _) => Self::SetPrivate {
                slot: slot?,
                value: rest.long()?,
            },
            (USE_RESERVE, _) if SERVES_LARGE && number == 0 => Self::UseReserve,
            (MANY_KEYS_OF, lease) if SERVES_LARGE => Self::ManyKeysOf {
                lease,
                above: rest.short()?,
            },
            (MANY_LEASES, above) if SERVES_LARGE => Self::ManyLeases { above },
            (AWAIT_DELETION, _) if SERVES_LARGE && number == 0 => Self::AwaitDeletion { key: rest.short()? },
            (GUARD, _) if number <= 1 => Self::Guard(number == 1),
            _ => return None,
        })
    }
}
