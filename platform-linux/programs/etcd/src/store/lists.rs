//! Lists the keys attached to a lease, for `LeaseTimeToLive` and permission checks, and the leases.
//!
//! The leader can send a page in two forms. A *long list* packs many items into a single value, and a *short*
//! one has fewer items. If the leader rejects the request for a long list as invalid, a short one is used.
//!
//! A permission check skips whole intervals of permitted keys, so it asks for short lists for as long as it
//! finds something to skip.

use bytes::Bytes;
use ostrakon_core::store::LongList;
use ostrakon_host::kv::{self, Control, Extension, Lease, LeaseId};

use super::{Lanes, Reply, Requester, Store};
use crate::error::{Error, Result};

/// A position may be padded to this length, which every store allows.
const PADDED_BYTES: usize = 64;

pub(crate) struct LeaseKeys<'a> {
    store: &'a Store,
    requester: Requester<'a>,
    lanes: Lanes,
    lease: LeaseId,
    /// The cursor: keys up to and including it are done. `None` at the end.
    position: Option<Vec<u8>>,
    /// Most keys of a long list would probably be skipped.
    expects_skip: bool,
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
            expects_skip: false,
        }
    }

    /// A page of the leases above this id, in `Reply::leases`.
    pub(crate) async fn leases_above(&self, requester: Requester<'_>, above: LeaseId) -> Result<Reply> {
        let request = Extension::ManyLeases { above };
        match self.extension(requester, Lanes::Ordinary, request).await {
            Err(Error::Invalid(_)) => {
                self.control(requester, Lanes::Ordinary, Control::Leases(above))
                    .await
            }
            reply => {
                let mut reply = reply?;
                let list = take_long_list(&mut reply)?;
                reply.leases = LongList(&list).leases().map(Lease::from).collect();
                Ok(reply)
            }
        }
    }
}

fn take_long_list(reply: &mut Reply) -> Result<Bytes> {
    let list = reply.results.last_mut().and_then(|result| result.entries.pop());
    Ok(list.ok_or(kv::Error::BadAnswer)?.value.into())
}

impl LeaseKeys<'_> {
    /// For a caller that will use `skip_to`.
    pub(crate) const fn skipping(mut self) -> Self {
        self.expects_skip = true;
        self
    }

    /// The next batch of keys, possibly empty, or `None` at the end. Fails if the lease has expired.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Bytes>>> {
        let Some(above) = self.position.take() else {
            return Ok(None);
        };

        let (keys, has_more) = if std::mem::take(&mut self.expects_skip) {
            self.read_short_list(&above).await?
        } else {
            match self.read_long_list(&above).await {
                Err(Error::Invalid(_)) => self.read_short_list(&above).await?,
                page => page?,
            }
        };
        self.position = has_more.then(|| keys.last().map_or(above, |last| last.to_vec()));
        Ok(Some(keys))
    }

    /// Skips ahead to `end`. A few keys just below it may still be returned.
    pub(crate) fn skip_to(&mut self, end: &[u8]) {
        if let Some(position) = &mut self.position {
            // A page starts above the position, so a position of `end` would skip that key too.
            let target = just_below(end, position.len().max(PADDED_BYTES));
            if target > *position {
                *position = target;
                self.expects_skip = true;
            }
        }
    }

    /// Also returns whether more keys follow.
    async fn read_long_list(&self, above: &[u8]) -> Result<(Vec<Bytes>, bool)> {
        let lease = self.lease;
        let request = Extension::ManyKeysOf { lease, above };
        let mut reply = self.store.extension(self.requester, self.lanes, request).await?;

        let list = take_long_list(&mut reply)?;
        let keys = LongList(&list).keys().map(|key| list.slice_ref(key));
        Ok((keys.collect(), reply.has_more()))
    }

    async fn read_short_list(&self, above: &[u8]) -> Result<(Vec<Bytes>, bool)> {
        let lease = self.lease;
        let request = Extension::KeysOf { lease, above };
        let mut reply = self.store.extension(self.requester, self.lanes, request).await?;

        let found = reply.results.pop().unwrap_or_default();
        let keys = found.entries.into_iter().map(|entry| entry.key.into());
        Ok((keys.collect(), found.more))
    }
}

/// The highest key of at most `length` bytes that is below `end`. Empty if there is none.
fn just_below(end: &[u8], length: usize) -> Vec<u8> {
    let mut key = end.to_vec();
    // Decrement the last byte, and pad with 0xff. If the last byte is 0, removing it gives the previous key.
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
