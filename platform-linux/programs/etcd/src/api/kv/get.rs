//! The fast path for the most frequent range request: the latest version of one key. It skips transaction
//! planning, and lets concurrent gets share a store request.

use ostrakon_core::store::KEY_BYTES_MAX;

use crate::api::{Caller, access};
use crate::auth::Right;
use crate::error::Result;
use crate::proto::{RangeRequest, RangeResponse};
use crate::store::key_value;

/// Whether a range qualifies: one short key, and no options.
pub(super) fn is_get(request: &RangeRequest) -> bool {
    let get = RangeRequest {
        key: request.key.clone(),
        ..RangeRequest::default()
    };
    (1..=KEY_BYTES_MAX).contains(&request.key.len()) && *request == get
}

pub(super) async fn get(caller: &Caller, request: &RangeRequest) -> Result<RangeResponse> {
    let (revision, entry) = access::permitted(caller, move |context| async move {
        context
            .rights()
            .demand(&Right::Read.on(&request.key, &request.range_end))?;
        context
            .caller
            .store()
            .get(context.caller.requester(), &request.key)
            .await
    })
    .await?;

    Ok(RangeResponse {
        header: caller.header(revision),
        count: entry.is_some().into(),
        kvs: entry.map(key_value).into_iter().collect(),
        more: false,
    })
}
