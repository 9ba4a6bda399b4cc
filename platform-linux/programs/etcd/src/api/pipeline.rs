//! Reads the requests that have queued up on a stream as one batch, so that they can share store requests.
//!
//! Keep-alives for the same lease share one renewal, and watch creations share one read of the leader's
//! revision. Both are linearizable, because all those requests had arrived before. A batch is charged by
//! its length, and behaves like its requests one at a time:
//!
//! - A malformed request or a refused keep-alive ends the stream after the responses to all earlier ones.
//!   Permissions are checked before the renewals, so no later lease is renewed.
//! - Once its responses have waited 50 ms for the client, the rest of a batch reads the store again.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::Fuse;
use futures_util::{FutureExt, StreamExt};

use crate::error::{Error, Result};
use crate::limits::{Account, Claim, Resource};
use crate::proto::json::Message;
use crate::wire::{Inbound, Incoming};

/// Once its responses have waited this long, a batch stops sharing what it has read from the store. A
/// lease, a permission or a revision may be gone by the time a slow client reads on.
pub(super) const STALL_TIME: Duration = Duration::from_millis(50);

/// A batch ends with the request that reaches this size.
const BATCH_BYTES: usize = 1 << 20;

pub(super) struct Pipeline {
    requests: Fuse<Inbound>,
    account: Arc<Account>,
    /// Ends the stream, after the requests that preceded it.
    error: Option<Error>,
}

/// At least one request. All had arrived when the batch was read.
pub(super) struct Requests<M> {
    pub(super) messages: Vec<M>,
    pub(super) memory: Claim,
}

impl<M: Message> Requests<M> {
    /// Returns whether there is memory for another request.
    fn push(&mut self, request: Incoming) -> Result<bool> {
        let message: M = request.decode()?;
        let bytes = size_of::<M>() + message.encoded_len();
        self.messages.push(message);
        let fits = self.memory.grow(bytes).is_ok();
        if !fits {
            self.memory.overdraw(bytes);
        }
        Ok(fits && self.memory.amount() < BATCH_BYTES)
    }
}

impl Pipeline {
    pub(super) fn new(requests: Inbound, account: &Arc<Account>) -> Self {
        Self {
            requests: requests.fuse(),
            account: Arc::clone(account),
            error: None,
        }
    }

    /// Waits for a request, and adds those behind it. `None` after the client's last one. Cancel-safe.
    pub(super) async fn next<M: Message>(&mut self, count_max: usize) -> Result<Option<Requests<M>>> {
        self.error.take().map_or(Ok(()), Err)?;
        let Some(first) = self.requests.next().await else {
            return Ok(None);
        };

        let mut batch = Requests {
            messages: Vec::new(),
            memory: self.account.open(Resource::StreamBytes),
        };
        let mut has_memory: Result<bool> = Ok(batch.push(first?)?);
        while matches!(has_memory, Ok(true))
            && batch.messages.len() < count_max
            && let Some(Some(request)) = self.requests.next().now_or_never()
        {
            has_memory = request.and_then(|request| batch.push(request));
        }

        self.error = has_memory.err();
        Ok(Some(batch))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::stream;

    use super::*;
    use crate::proto::LeaseName;

    #[test]
    fn batch_reserves_memory_by_length_and_is_delivered_before_parse_error() {
        let account = Account::new(Arc::default());
        let requests: [&[u8]; 4] = [b"\x08\x01", b"\x08\x02", b"\x08", b"\x08\x03"];
        let requests = requests.map(|bytes| Ok(Incoming::Protobuf(Bytes::from_static(bytes))));
        let mut pipeline = Pipeline::new(stream::iter(requests).boxed(), &account);
        let mut next = || pipeline.next::<LeaseName>(1 << 16).now_or_never().unwrap();
        let batch = next().unwrap().unwrap();
        assert_eq!(batch.messages, [1, 2].map(|id| LeaseName { id }));
        assert!(batch.messages.capacity() < 16);
        assert_eq!(account.used(Resource::StreamBytes), 20);
        assert!(matches!(next(), Err(Error::Malformed(_))));
    }
}
