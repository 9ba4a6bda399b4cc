//! Request types and their encoding, both on the wire and in the write-ahead log.
//!
//! A client encodes a [`Request`], and the leader reads it in place as [`Parsed`](super::parsed::Parsed).

use core::cmp::Ordering;

use super::bytes::{Input, Output};
use super::list::Element;
use crate::format::ids::Rid;

/// A request to the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Request<'a> {
    /// A transaction: executes `then` if all `compares` hold, and `otherwise` if not.
    /// An operation sees the changes of the operations before it.
    Txn {
        /// The conditions.
        compares: &'a [Compare<'a>],
        /// The operations if all conditions hold.
        then: &'a [Op<'a>],
        /// The operations if a condition does not hold.
        otherwise: &'a [Op<'a>],
    },
    /// Reports each change of some keys, until the request is cancelled.
    Watch(Watch<'a>),
    /// Any other request.
    Control(Control),
}

/// The changes that a watch reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Watch<'a> {
    /// The keys.
    pub keys: Keys<'a>,
    /// The first revision to report. 0 means the next one.
    pub from: u64,
    /// Whether each change is preceded by the key's previous version.
    pub previous: bool,
}

/// A request about leases, or about the whole store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Control {
    /// Grants a lease that expires this many milliseconds after its last keep-alive. Time without a
    /// leader does not count.
    Grant(u64),
    /// Renews a lease.
    KeepAlive(LeaseId),
    /// Ends a lease, and deletes its keys.
    Revoke(LeaseId),
    /// Lists some of the leases above this id. The response says whether there are more.
    Leases(LeaseId),
    /// Discards the MVCC history below this revision, and frees its space. `succeeded` is false if the
    /// last compaction had the same revision.
    Compact(u64),
    /// Reports the revision and the space usage.
    Usage,
}

/// Identifies a lease. Its keys are deleted when it expires or is revoked.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Default)]
pub struct LeaseId(pub u64);

impl LeaseId {
    /// No lease.
    pub const NONE: Self = Self(0);
    const OF_MOUNT: u64 = 1 << 63;

    /// The lease that ends when this mount leaves or is evicted. Only that mount can put keys
    /// with it.
    pub const fn of_mount(rid: Rid) -> Self {
        Self(rid.value() | Self::OF_MOUNT)
    }

    /// Whether this is the lease of a mount.
    pub const fn is_of_mount(self) -> bool {
        self.0 & Self::OF_MOUNT != 0
    }
}

/// A set of keys. Keys are ordered by their bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keys<'a> {
    /// This key.
    One(&'a [u8]),
    /// The keys that begin with these bytes.
    Prefix(&'a [u8]),
    /// The keys from the first one on, and below the second one.
    Between(&'a [u8], &'a [u8]),
    /// The keys from this one on.
    From(&'a [u8]),
}

/// A condition of a transaction. It must hold for each of its keys.
///
/// If none of the keys exists, each number counts as 0, and a condition on the value does not hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Compare<'a> {
    /// The keys.
    pub keys: Keys<'a>,
    /// How the key's field must relate to the operand.
    pub relation: Relation,
    /// The field, and the operand.
    pub field: Field<'a>,
}

/// How a field relates to an operand.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub enum Relation {
    Equal,
    NotEqual,
    Less,
    Greater,
}

/// A field of an [`Item`](crate::store::Item), with the operand to compare it with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub enum Field<'a> {
    Version(u64),
    Created(u64),
    Modified(u64),
    Lease(LeaseId),
    Value(&'a [u8]),
}

/// An operation of a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Op<'a> {
    /// Reads keys, in their order.
    Range(Range<'a>),
    /// Sets the value and the lease of a key.
    Put {
        /// The key, which is not empty.
        key: &'a [u8],
        /// The value.
        value: &'a [u8],
        /// The lease.
        lease: LeaseId,
        /// Whether to return the previous version.
        previous: bool,
    },
    /// Deletes keys.
    Delete {
        /// The keys.
        keys: Keys<'a>,
        /// Whether to return the deleted versions.
        previous: bool,
    },
}

/// A read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Range<'a> {
    /// The keys.
    pub keys: Keys<'a>,
    /// The revision to read. 0 means the newest.
    pub revision: u64,
    /// The most keys to read. 0 means all.
    pub limit: u64,
    /// What to return for each key.
    pub detail: Detail,
    /// Whether to skip corrupt pages instead of failing.
    pub salvage: bool,
}

/// What a range returns for each key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Detail {
    /// Everything.
    Values,
    /// Everything but the value.
    Keys,
    /// Nothing. The key is only counted.
    Count,
}

impl<'a> Range<'a> {
    /// Reads all of these keys at the newest revision.
    pub const fn of(keys: Keys<'a>) -> Self {
        Self {
            keys,
            revision: 0,
            limit: 0,
            detail: Detail::Values,
            salvage: false,
        }
    }
}

impl<'a> Op<'a> {
    /// Reads one key.
    pub const fn get(key: &'a [u8]) -> Self {
        Self::Range(Range::of(Keys::One(key)))
    }

    /// Sets a key, without a lease.
    pub const fn put(key: &'a [u8], value: &'a [u8]) -> Self {
        Self::Put {
            key,
            value,
            lease: LeaseId::NONE,
            previous: false,
        }
    }

    /// The keys that the operation reads or changes.
    pub const fn keys(&self) -> Keys<'a> {
        match *self {
            Self::Range(Range { keys, .. }) | Self::Delete { keys, .. } => keys,
            Self::Put { key, .. } => Keys::One(key),
        }
    }
}

impl Relation {
    const ALL: [Self; 4] = [Self::Equal, Self::NotEqual, Self::Less, Self::Greater];

    /// Whether the relation holds, given the result of comparing the field with the operand.
    pub const fn holds(self, order: Ordering) -> bool {
        match self {
            Self::Equal => order.is_eq(),
            Self::NotEqual => order.is_ne(),
            Self::Less => order.is_lt(),
            Self::Greater => order.is_gt(),
        }
    }
}

impl<'a> Keys<'a> {
    /// No key of the set is below this one.
    pub const fn start(&self) -> &'a [u8] {
        let (Self::One(start) | Self::Prefix(start) | Self::Between(start, _) | Self::From(start)) = *self;
        start
    }

    /// The length of the longest key that describes the set.
    pub fn longest_bytes(&self) -> usize {
        match *self {
            Self::Between(start, end) => start.len().max(end.len()),
            _ => self.start().len(),
        }
    }

    /// Whether the set has this key.
    pub fn contains(&self, key: &[u8]) -> bool {
        key >= self.start() && !self.ends_before(key)
    }

    /// Whether all keys of the set are below this one.
    pub(in crate::store) fn ends_before(&self, key: &[u8]) -> bool {
        match *self {
            Self::One(one) => key > one,
            Self::Prefix(prefix) => !key.starts_with(prefix) && key > prefix,
            Self::Between(_, end) => key >= end,
            Self::From(_) => false,
        }
    }

    fn encode(&self, out: &mut Output<'_>) {
        match *self {
            Self::One(key) => out.u8(0).short(key),
            Self::Prefix(prefix) => out.u8(1).short(prefix),
            Self::Between(start, end) => out.u8(2).short(start).short(end),
            Self::From(start) => out.u8(3).short(start),
        };
    }

    pub(super) fn decode(input: &mut Input<'a>) -> Option<Self> {
        Some(match (input.u8()?, input.short()?) {
            (0, one) => Self::One(one),
            (1, prefix) => Self::Prefix(prefix),
            (2, start) => Self::Between(start, input.short()?),
            (3, start) => Self::From(start),
            _ => return None,
        })
    }
}

impl<'a> Element<'a> for Compare<'a> {
    fn key_bytes(&self) -> usize {
        self.keys.longest_bytes()
    }

    fn encode(&self, out: &mut Output<'_>) {
        self.keys.encode(out);
        out.u8(self.relation as u8);
        match self.field {
            Field::Version(number) => out.u8(0).u64(number),
            Field::Created(revision) => out.u8(1).u64(revision),
            Field::Modified(revision) => out.u8(2).u64(revision),
            Field::Lease(lease) => out.u8(3).u64(lease.0),
            Field::Value(value) => out.u8(4).long(value),
        };
    }

    fn decode(input: &mut Input<'a>) -> Option<Self> {
        Some(Self {
            keys: Keys::decode(input)?,
            relation: *Relation::ALL.get(usize::from(input.u8()?))?,
            field: match input.u8()? {
                0 => Field::Version(input.u64()?),
                1 => Field::Created(input.u64()?),
                2 => Field::Modified(input.u64()?),
                3 => Field::Lease(LeaseId(input.u64()?)),
                4 => Field::Value(input.long()?),
                _ => return None,
            },
        })
    }
}

impl<'a> Element<'a> for Op<'a> {
    fn key_bytes(&self) -> usize {
        self.keys().longest_bytes()
    }

    fn encode(&self, out: &mut Output<'_>) {
        self.keys().encode(out);
        match *self {
            Self::Range(range) => {
                out.u8(0).u64(range.revision).u64(range.limit);
                out.u8(range.detail as u8).u8(range.salvage.into())
            }
            Self::Put {
                value,
                lease,
                previous,
                ..
            } => out.u8(1).u64(lease.0).u8(previous.into()).long(value),
            Self::Delete { previous, .. } => out.u8(2).u8(previous.into()),
        };
    }

    fn decode(input: &mut Input<'a>) -> Option<Self> {
        Some(match (Keys::decode(input)?, input.u8()?) {
            (keys, 0) => Self::Range(Range {
                keys,
                revision: input.u64()?,
                limit: input.u64()?,
                detail: *[Detail::Values, Detail::Keys, Detail::Count].get(usize::from(input.u8()?))?,
                salvage: input.flag()?,
            }),
            // A put needs a single key, which must not be empty.
            (Keys::One(key @ [_, ..]), 1) => Self::Put {
                key,
                lease: LeaseId(input.u64()?),
                previous: input.flag()?,
                value: input.long()?,
            },
            (keys, 2) => Self::Delete {
                keys,
                previous: input.flag()?,
            },
            _ => return None,
        })
    }
}

pub(super) const TXN: u8 = 1;
pub(super) const WATCH: u8 = 2;

impl<'a> Request<'a> {
    /// A transaction without conditions.
    pub const fn of(ops: &'a [Op<'a>]) -> Self {
        Self::Txn {
            compares: &[],
            then: ops,
            otherwise: &[],
        }
    }

    /// Encodes a transaction without an `otherwise` branch, for a caller that has no memory for its
    /// lists. Returns the length, which exceeds `buffer` if the request does not fit.
    #[doc(hidden)]
    pub fn encode_txn(
        compares: impl Iterator<Item = Compare<'a>>,
        then: impl Iterator<Item = Op<'a>>,
        buffer: &mut [u8],
    ) -> usize {
        let mut out: Output<'_> = Output::new(buffer);
        // The lengths of the lists are not known yet, so the header is written again at the end.
        let compares_at = out.u8(TXN).u32(0).u32(0).length;
        for compare in compares {
            compare.encode(&mut out);
        }
        let then_at = out.length;
        for op in then {
            op.encode(&mut out);
        }
        let end = out.length;

        Output::new(buffer)
            .u8(TXN)
            .u32((then_at - compares_at) as u32)
            .u32((end - then_at) as u32);
        end
    }

    /// Writes the request into `buffer`, and returns its length.
    ///
    /// # Errors
    /// The length that is needed, if `buffer` is shorter.
    pub fn encode(&self, buffer: &mut [u8]) -> Result<usize, usize> {
        let mut out = Output::new(buffer);
        match *self {
            Self::Txn {
                compares,
                then,
                otherwise,
            } => {
                // The `otherwise` list needs no length, because it takes the rest of the request.
                out.u8(TXN).u32(length(compares)).u32(length(then));
                for compare in compares {
                    compare.encode(&mut out);
                }
                for op in then.iter().chain(otherwise) {
                    op.encode(&mut out);
                }
            }
            Self::Watch(watch) => {
                watch.keys.encode(out.u8(WATCH));
                out.u64(watch.from).u8(watch.previous.into());
            }
            Self::Control(control) => {
                let (kind, number) = match control {
                    Control::Grant(time_ms) => (3, time_ms),
                    Control::KeepAlive(lease) => (4, lease.0),
                    Control::Revoke(lease) => (5, lease.0),
                    Control::Leases(above) => (6, above.0),
                    Control::Compact(revision) => (7, revision),
                    Control::Usage => (8, 0),
                };
                out.u8(kind).u64(number);
            }
        }

        if out.fits() {
            Ok(out.length)
        } else {
            Err(out.length)
        }
    }
}

fn length<'a>(list: &[impl Element<'a>]) -> u32 {
    // An `Output` counts the bytes that do not fit, so an empty buffer measures the list.
    let mut out = Output::new(&mut []);
    for element in list {
        element.encode(&mut out);
    }
    out.length.try_into().unwrap_or(u32::MAX)
}
