//! etcd's `KV` service. Ranges, puts and deletions run as transactions, except for a plain `get` or `list`.
//!
//! A transaction is validated (`request`), authorized (`permissions`), and sent to the store (`flat`).
//! One that nests, or keeps a key's value or lease, is first resolved with extra reads (`guarded`).
//! Futures on rare paths are boxed, to keep the common ones small.

mod condition;
mod flat;
mod get;
mod guarded;
mod list;
mod nesting;
mod overlap;
mod permissions;
mod read;
mod request;
mod stream;

use std::sync::Once;
use std::sync::atomic::Ordering;

use ostrakon_cli::front::warn;
use ostrakon_host::kv::{self, Control, LeaseId};
use prost::Message;

use super::{Caller, access, lease, revision_of};
use crate::error::{Error, Result};
use crate::proto::{
    AtRevision, DeleteRequest, DeleteResponse, Done, PutRequest, PutResponse, RangeRequest, RangeResponse,
    RequestOp, ResponseOp, TxnRequest, TxnResponse,
};
use crate::store::{Lanes, lease_id};
use crate::wire::{Encoded, Incoming, Wire};
use flat::Plan;
use permissions::TxnPermissions;
use request::Txn;
pub(crate) use stream::range_stream;

/// Like `range`, but may encode the response while it arrives.
pub(crate) async fn encoded_range(caller: &Caller, request: Incoming, wire: Wire) -> Result<Encoded> {
    let request = request.decode()?;
    if wire == Wire::Grpc && list::is_list(&request) {
        return Box::pin(list::list(caller, &request)).await;
    }
    Ok(wire.encode(&range(caller, request).await?))
}

pub(crate) async fn range(caller: &Caller, request: RangeRequest) -> Result<RangeResponse> {
    if get::is_get(&request) {
        return get::get(caller, &request).await;
    }

    let (revision, response) = Box::pin(run_single(caller, request.into())).await?;
    let header = caller.header(revision);
    Ok(RangeResponse {
        header,
        ..response.response_range.unwrap_or_default()
    })
}

pub(crate) async fn put(caller: &Caller, request: PutRequest) -> Result<PutResponse> {
    let id = request.lease;
    let result = run_single(caller, request.into()).await;
    // Outside a transaction, etcd reports a missing lease before a missing key.
    if id != 0 && matches!(result, Err(Error::KeyNotFound)) {
        Box::pin(lease::demand_exists(caller, lease_id::in_store(id))).await?;
    }

    let (revision, response) = result?;
    let header = caller.header(revision);
    Ok(PutResponse {
        header,
        ..response.response_put.unwrap_or_default()
    })
}

pub(crate) async fn delete(caller: &Caller, request: DeleteRequest) -> Result<DeleteResponse> {
    let (revision, response) = run_single(caller, request.into()).await?;
    let header = caller.header(revision);
    Ok(DeleteResponse {
        header,
        ..response.response_delete_range.unwrap_or_default()
    })
}

async fn run_single(caller: &Caller, op: RequestOp) -> Result<(u64, ResponseOp)> {
    let mut response = txn(
        caller,
        TxnRequest {
            success: vec![op],
            ..TxnRequest::default()
        },
    )
    .await?;
    let only = response.responses.pop().ok_or(kv::Error::BadAnswer)?;
    Ok((revision_of(response.header.as_ref()), only))
}

/// Like `txn`, but knows why a request cannot be decoded.
pub(crate) async fn encoded_txn(caller: &Caller, request: Incoming, wire: Wire) -> Result<Encoded> {
    Ok(wire.encode(&txn(caller, nesting::decode(request)?).await?))
}

pub(crate) async fn txn(caller: &Caller, request: TxnRequest) -> Result<TxnResponse> {
    let settings = &caller.gateway.settings;
    let layout = caller
        .store()
        .link
        .layout_for(request::longest_key(&request))
        .await;

    // etcd applies this limit only to writes.
    let only_reads = request
        .success
        .iter()
        .chain(&request.failure)
        .all(|op| op.request_range.is_some());
    let is_too_large = !only_reads && request.encoded_len() > settings.max_request_bytes;

    let needs = &TxnPermissions::of(&request);
    let txn = &Txn::check(request, settings.max_txn_ops.max(1), &layout).inspect_err(|error| {
        if matches!(error, Error::TooManyOps) {
            static LOGGED: Once = Once::new();
            log_refusal(&LOGGED, "--max-txn-ops", settings.max_txn_ops);
        }
    })?;
    if is_too_large {
        static LOGGED: Once = Once::new();
        log_refusal(&LOGGED, "--max-request-bytes", settings.max_request_bytes);
        return Err(Error::RequestTooLarge);
    }

    access::permitted(caller, move |context| async move {
        needs.demand(&context).await?;
        let response = run(&context.caller, txn).await?;
        // The stamped request has proved the cached users current at this revision. So the watches that
        // report its changes need no request of their own to check that.
        context
            .registry
            .note_current_at(revision_of(response.header.as_ref()));
        Ok(response)
    })
    .await
}

/// Clients match on etcd's exact error text, so only the log can name the option.
fn log_refusal(logged: &Once, option: &str, value: usize) {
    logged.call_once(|| {
        warn(format_args!(
            "a request exceeded {option} {value}. Raise that option to allow it. This is logged only once"
        ));
    });
}

/// Runs a transaction on the gateway's own behalf, without authorization.
pub(super) async fn internal_txn(caller: &Caller, request: TxnRequest) -> Result<TxnResponse> {
    run(
        caller,
        &Txn::check(request, usize::MAX, &caller.store().link.layout())?,
    )
    .await
}

async fn run(caller: &Caller, txn: &Txn) -> Result<TxnResponse> {
    let (Some(success), Some(failure)) = (Plan::of_plain(&txn.success), Plan::of_plain(&txn.failure)) else {
        return Box::pin(guarded::run(caller, txn)).await;
    };

    // The transaction is too large for one store request. The guarded path evaluates the compares in the
    // gateway, and so sends neither their values nor the branch that is not executed.
    if !txn.conditions.is_empty()
        && !flat::fits(
            &caller.store().link.layout(),
            &txn.conditions,
            [&success, &failure],
        )
    {
        return Box::pin(guarded::run(caller, txn)).await;
    }

    match flat::run(caller, &txn.conditions, [&success, &failure]).await {
        // etcd reports a missing lease before a bad revision. The guarded path checks in that order.
        Err(Error::Compacted(_) | Error::FutureRevision)
            if success
                .leases()
                .chain(failure.leases())
                .any(|lease| lease != LeaseId::NONE) =>
        {
            Box::pin(guarded::run(caller, txn)).await
        }
        response => response,
    }
}

pub(crate) async fn compact(caller: &Caller, request: AtRevision) -> Result<Done> {
    let revision = u64::try_from(request.revision).or(Err(Error::Compacted(0)))?;
    let compact = Control::Compact(revision.max(1));
    let reply = caller
        .store()
        .control(caller.requester(), Lanes::Ordinary, compact)
        .await?;

    // etcd refuses to compact at a revision twice. The store begins at revision 1, and cannot tell
    // a first compaction at 0 or 1 from a repeated one, so this gateway remembers those itself.
    let is_new = match revision {
        0 | 1 => {
            caller
                .gateway
                .compacted_below
                .fetch_max(revision + 1, Ordering::Relaxed)
                <= revision
        }
        _ => reply.succeeded,
    };
    is_new
        .then(|| caller.done(reply.revision))
        .ok_or(Error::Compacted(revision))
}
