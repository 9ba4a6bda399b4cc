//! Iterates over the keys attached to a lease, for `LeaseTimeToLive` and permission checks.
//!
//! The store's `KeysOf` request returns at most seven keys. So where a lease's keys are dense, this reads
//! ordinary ranges and filters them. A permission check can also skip whole permitted intervals.

use bytes::Bytes;
use ostrakon_linux::kv::{Detail, Entry, Extension, Keys, LeaseId, Op, Range};

use super::{Lanes, Requester, Store};
use crate::error::{Error, Result};

/// The range limit doubles between these bounds while the lease's keys are dense.
const RANGE_KEYS_MIN: u64 = 64;
const RANGE_KEYS_MAX: u64 = 4_096;
/// They count as dense if at least one in this many keys has the lease.
const SPARSENESS_MAX: u64 = 16;
/// The number of `KeysOf` requests before the first range, and after a sparse one.
const PLAIN_REQUESTS: u32 = 8;

/// A position may be padded to this length, which every store allows.
const PADDED_BYTES: usize = 64;

pub(crate) struct LeaseKeys<'a> {
    store: &'a Store,
    requester: Requester<'a>,
    lanes: Lanes,
    lease: LeaseId,
    /// The cursor: keys up to and including it are done. `None` at the end.
    position: Option<Vec<u8>>,
    plain_requests: u32,
    range_keys: u64,
}

impl Store {
    pub(crate) const fn keys_of<'a>(
        &'a self,
        requester: Requester<'a>,
        lanes: Lanes,
        lease: LeaseId,
    ) -> LeaseKeys<'a> {
        LeaseKeys {
            store: self,
            requester,
            lanes,
            lease,
            position: Some(Vec::new()),
            plain_requests: PLAIN_REQUESTS,
            range_keys: RANGE_KEYS_MIN,
        }
    }
}

impl LeaseKeys<'_> {
    /// The next batch of keys, possibly empty, or `None` at the end. Fails if the lease has expired.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Bytes>>> {
        let Some(above) = self.position.clone() else {
            return Ok(None);
        };
        // Ranges use the ordinary request slots, for which a keep-alive must not wait.
        let entries = if self.plain_requests == 0 && self.lanes == Lanes::Ordinary {
            self.read_range(&above).await?
        } else {
            self.read_attached(&above).await?
        };
        Ok(Some(entries.into_iter().map(|entry| entry.key.into()).collect()))
    }

    /// Skips ahead to `end`. A few keys just below it may still be returned.
    pub(crate) fn skip_to(&mut self, end: &[u8]) {
        if let Some(position) = &mut self.position {
            *position = just_below(end, position.len().max(PADDED_BYTES)).max(std::mem::take(position));
        }
    }

    async fn read_attached(&mut self, above: &[u8]) -> Result<Vec<Entry>> {
        let request = Extension::KeysOf {
            lease: self.lease,
            above,
        };
        let mut reply = self.store.extension(self.requester, self.lanes, request).await?;
        let found = reply.results.pop().unwrap_or_default();
        self.position = found
            .more
            .then(|| found.entries.last().map_or(above, |last| &last.key).to_vec());
        self.plain_requests = self.plain_requests.saturating_sub(1);
        Ok(found.entries)
    }

    async fn read_range(&mut self, above: &[u8]) -> Result<Vec<Entry>> {
        let range = Range {
            limit: self.range_keys,
            detail: Detail::Keys,
            ..Range::of(Keys::From(above))
        };
        let mut entries = match self
            .store
            .txn(self.requester, &[], [&[Op::Range(range)], &[]])
            .await
        {
            // The corruption may affect only unrelated keys, so fall back to `KeysOf`.
            Err(Error::Corrupt) => Vec::new(),
            reply => reply?.results.pop().unwrap_or_default().entries,
        };
        self.position = Some(entries.last().map_or(above, |last| &last.key).to_vec());
        entries.retain(|entry| entry.lease == self.lease && *entry.key > *above);
        (self.range_keys, self.plain_requests) = if entries.len() as u64 * SPARSENESS_MAX >= self.range_keys {
            (RANGE_KEYS_MAX.min(2 * self.range_keys), 0)
        } else {
            (RANGE_KEYS_MIN, PLAIN_REQUESTS)
        };
        Ok(entries)
    }
}

/// The highest key of at most `length` bytes that is below `end`. Empty if there is none.
fn just_below(end: &[u8], length: usize) -> Vec<u8> {
    let mut key = end.to_vec();
    if let Some(last @ 1..) = key.pop() {
        key.push(last - 1);
        key.resize(length, u8::MAX);
    }
    key.truncate(length);
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computes_key_just_below_range_end() {
        for (end, below) in [
            (&b"b"[..], &b"a\xff\xff"[..]),
            (b"b\0", b"b"),
            (b"abc", b"abb"),
            (b"abcd", b"abc"),
            (b"\0", b""),
        ] {
            assert_eq!(just_below(end, 3), below);
        }
    }
}
