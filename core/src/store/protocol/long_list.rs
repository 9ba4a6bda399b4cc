//! The encoding of a long list of keys or leases, which a response carries as one value.

use super::bytes::{Input, Output};
use super::request::LeaseId;

/// The value in the response to [`ManyKeysOf`](crate::store::Extension::ManyKeysOf) or
/// [`ManyLeases`](crate::store::Extension::ManyLeases).
#[derive(Clone, Copy, Debug)]
pub struct LongList<'a>(pub &'a [u8]);

/// A lease in a [`LongList`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ListedLease {
    /// The lease id.
    pub id: LeaseId,
    /// The TTL, which each keep-alive restores.
    pub time_ms: u64,
    /// The time until the lease expires.
    pub left_ms: u64,
}

impl ListedLease {
    pub(in crate::store) fn encode(&self, out: &mut Output<'_>) {
        out.u64(self.id.0).u64(self.time_ms).u64(self.left_ms);
    }

    fn decode(input: &mut Input<'_>) -> Option<Self> {
        Some(Self {
            id: LeaseId(input.u64()?),
            time_ms: input.u64()?,
            left_ms: input.u64()?,
        })
    }
}

impl<'a> LongList<'a> {
    /// The keys, in ascending order. Each is stored after its length.
    pub fn keys(self) -> impl Iterator<Item = &'a [u8]> {
        let mut input = Input(self.0);
        core::iter::from_fn(move || input.short())
    }

    /// The leases, by ascending id.
    pub fn leases(self) -> impl Iterator<Item = ListedLease> {
        let mut input = Input(self.0);
        core::iter::from_fn(move || ListedLease::decode(&mut input))
    }
}
