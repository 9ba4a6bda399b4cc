//! etcd's `Lock` service. The holder is the client at the head of a wait queue (`queue.rs`), and
//! unlocking deletes its key.

use bytes::Bytes;

use super::{Caller, kv, queue};
use crate::error::{Error, Result};
use crate::proto::{Done, JoinRequest, LockResponse, UnlockRequest};

pub(crate) async fn lock(caller: &Caller, request: JoinRequest) -> Result<LockResponse> {
    let head = queue::join(
        caller,
        JoinRequest {
            value: Bytes::new(),
            ..request
        },
    )
    .await?;
    let head = head.ok_or(Error::SessionExpired)?;
    Ok(LockResponse {
        header: caller.header(head.revision),
        key: head.key,
    })
}

pub(crate) async fn unlock(caller: &Caller, request: UnlockRequest) -> Result<Done> {
    Ok(Done {
        header: kv::delete(caller, queue::deletion(request.key)).await?.header,
    })
}
