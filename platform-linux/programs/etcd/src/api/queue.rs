//! The wait queue behind the `Lock` and `Election` services. Each waiter puts the key `NAME/LEASE`, and
//! the oldest key wins. etcd's client library uses the same keys, so both can share a lock.

use bytes::Bytes;

use super::waiter::Waiter;
use super::{Caller, access, kv, lease, revision_of};
use crate::auth::{RequiredPermission, Right};
use crate::error::{Error, Result};
use crate::proto::{
    Compare, DeleteRequest, GrantRequest, JoinRequest, KeyValue, PutRequest, RangeRequest, RequestOp,
    SortOrder, SortTarget, TxnRequest,
};
use crate::store::{Span, above_prefix};

/// The TTL of the lease granted to a client that supplies none. It is not renewed.
const DEFAULT_TTL_SECONDS: i64 = 60;

pub(super) struct Queue {
    prefix: Bytes,
    end: Bytes,
}

/// A waiter that has reached the head of the queue.
pub(super) struct Head {
    pub(super) key: Bytes,
    pub(super) lease: i64,
    pub(super) created: i64,
    /// A revision at which it was first.
    pub(super) revision: u64,
}

impl Queue {
    pub(super) fn named(name: &[u8]) -> Self {
        let prefix = Bytes::from([name, b"/"].concat());
        Self {
            end: above_prefix(&prefix).unwrap_or_default(),
            prefix,
        }
    }

    pub(super) fn span(&self, caller: &Caller) -> Span {
        Span::new(self.prefix.clone(), self.end.clone(), caller.key_bytes())
    }

    pub(super) fn read_permission(&self) -> RequiredPermission {
        Right::Read.on(&self.prefix, &self.end)
    }

    /// A request for the oldest (`Ascend`) or the newest (`Descend`) key in the queue.
    fn one(&self, order: SortOrder) -> RangeRequest {
        RangeRequest {
            key: self.prefix.clone(),
            range_end: self.end.clone(),
            limit: 1,
            sort_order: order.into(),
            sort_target: SortTarget::Create.into(),
            ..RangeRequest::default()
        }
    }

    /// The store's revision, and the key at the head of the queue.
    pub(super) async fn first(&self, caller: &Caller) -> Result<(u64, Option<KeyValue>)> {
        let mut found = kv::range(caller, self.one(SortOrder::Ascend)).await?;
        Ok((revision_of(found.header.as_ref()), found.kvs.pop()))
    }
}

/// Joins a queue, and waits to reach its head. `None` if the caller's key was deleted meanwhile.
pub(super) async fn join(caller: &Caller, request: JoinRequest) -> Result<Option<Head>> {
    let queue = Queue::named(&request.name);
    let lease = match request.lease {
        0 => {
            lease::grant(
                caller,
                GrantRequest {
                    ttl: DEFAULT_TTL_SECONDS,
                    id: 0,
                },
            )
            .await?
            .id
        }
        id => id,
    };

    // etcd's client writes a negative id with a minus sign, where `{:x}` would give its two's complement.
    let sign = if lease < 0 { "-" } else { "" };
    let key = [
        &queue.prefix,
        format!("{sign}{:x}", lease.unsigned_abs()).as_bytes(),
    ]
    .concat();
    let put = PutRequest {
        key: key.into(),
        value: request.value,
        lease,
        // If the key exists, `Waiter::enqueue` needs its creation revision, which is its place in the queue.
        prev_kv: true,
        ..PutRequest::default()
    };
    let waiter = Waiter::enqueue(caller, put).await?;

    loop {
        // Read our own key and its predecessor. Watching only that one avoids a thundering herd.
        let before = RangeRequest {
            max_create_revision: waiter.created,
            keys_only: true,
            limit: 2,
            ..queue.one(SortOrder::Descend)
        };
        let found = kv::range(caller, before).await?;
        let revision = revision_of(found.header.as_ref());

        let Some(ahead) = found.kvs.iter().find(|kv| kv.create_revision < waiter.created) else {
            waiter.note_first();
            let head = Head {
                key: waiter.key.clone(),
                lease,
                created: waiter.created,
                revision,
            };
            // No older key is left. But our own may be gone too, for example because its lease has expired.
            return Ok(found.kvs.iter().any(|kv| kv.key == waiter.key).then_some(head));
        };

        waiter.note_waiting();
        let ahead = Span::One(ahead.key.clone());
        let leaves = caller
            .subscribe()
            .until(&ahead, revision, |event| event.is_deletion().then_some(()));
        let waited = tokio::select! {
            biased;
            // End the call at shutdown, while its key can still be deleted.
            () = caller.gateway.stopping() => Err(Error::Stopped),
            waited = access::keeping_token(caller, leaves) => waited,
        };
        match waited {
            // After a compaction, the deletion may have been missed, so read the queue again then too.
            Ok(()) | Err(Error::Compacted(_)) => {}
            Err(error) => return Err(error),
        }
    }
}

pub(super) fn deletion(key: Bytes) -> DeleteRequest {
    DeleteRequest {
        key,
        ..DeleteRequest::default()
    }
}

pub(super) fn only_if(compare: Compare, op: RequestOp) -> TxnRequest {
    TxnRequest {
        compare: vec![compare],
        success: vec![op],
        failure: Vec::new(),
    }
}
