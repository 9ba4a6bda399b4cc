//! The `RangeStream` RPC: a range in chunks, which together equal the response to `Range`. Each chunk is
//! a separate store request, pinned to the first one's revision.

use bytes::Bytes;
use ostrakon_host::kv::{Detail, Op, Part, Range, Request};
use tonic::Status;

use super::request::demand_key;
use crate::api::{Caller, access};
use crate::auth::Right;
use crate::error::{Error, Result};
use crate::limits::Resource;
use crate::proto::{KeyValue, RangeChunk, RangeRequest, RangeResponse, SortOrder, SortTarget};
use crate::store::{Lanes, Span, StoreRequest, key_value};
use crate::wire::{self, Inbound, Outbox};

/// A chunk ends with the key that reaches this size.
const CHUNK_BYTES: usize = 1 << 20;

struct Chunk {
    kvs: Vec<KeyValue>,
    /// The newest revision of the store.
    newest: u64,
    /// Further keys may follow.
    is_truncated: bool,
}

fn check(request: &RangeRequest) -> Result<()> {
    demand_key(&request.key)?;

    let order = SortOrder::try_from(request.sort_order);
    let target = SortTarget::try_from(request.sort_target);
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    let lacking = match (order, target) {
        (Err(_), _) | (_, Err(_)) => return Err(Error::InvalidSortOption),
        (Ok(SortOrder::None), _) | (Ok(SortOrder::Ascend), Ok(SortTarget::Key)) if filters == [0; 4] => {
            return Ok(());
        }
        (Ok(SortOrder::None), _) | (Ok(SortOrder::Ascend), Ok(SortTarget::Key)) => "revision filters",
        _ => "custom sort orders",
    };
    Err(Error::Transport(Status::unimplemented(format!(
        "RangeStream does not support {lacking}"
    ))))
}

pub(crate) async fn range_stream(caller: &Caller, requests: Inbound, outbox: &Outbox) -> Result<()> {
    let mut request = wire::single_request(requests).await?;
    check(&request)?;

    let send = |response| {
        outbox.send(RangeChunk {
            range_response: Some(response),
        })
    };
    // A count or a single key needs no chunks.
    if request.count_only || request.range_end.is_empty() {
        return send(super::range(caller, request).await?).await;
    }

    let first = &request;
    let mut chunk = access::permitted(caller, move |context| async move {
        context
            .rights()
            .demand(&Right::Read.on(&first.key, &first.range_end))?;
        read(&context.caller, first).await
    })
    .await?;

    let header = caller.header(chunk.newest);
    let mut count = 0;
    if request.revision <= 0 {
        request.revision = chunk.newest as i64;
    }

    loop {
        // Turn `request` into that for the remaining keys, which start just above the last one.
        let kvs = chunk.kvs.len() as i64;
        let taken = chunk.kvs.last();
        request.key = taken.map_or(request.key, |last| Bytes::from([&last.key, &[0][..]].concat()));
        let is_at_limit = request.limit > 0 && request.limit == kvs;
        count += kvs;
        // A limit of 0 means none. If a real one reaches 0 here, `is_at_limit` ends the loop.
        request.limit = (request.limit.max(0) - kvs).max(0);

        if chunk.is_truncated && !is_at_limit {
            send(RangeResponse {
                kvs: chunk.kvs,
                ..RangeResponse::default()
            })
            .await?;
            chunk = read(caller, &request).await?;
            continue;
        }

        // Count the rest with a one-key page, which unlike a plain count can reuse cached counts.
        let left = if chunk.is_truncated {
            super::range(
                caller,
                RangeRequest {
                    keys_only: true,
                    limit: 1,
                    ..request
                },
            )
            .await?
            .count
        } else {
            0
        };
        return send(RangeResponse {
            header,
            kvs: chunk.kvs,
            more: left > 0,
            count: count + left,
        })
        .await;
    }
}

/// Reads one chunk, and cancels the rest of the request, so that a slow client holds no request slot.
async fn read(caller: &Caller, request: &RangeRequest) -> Result<Chunk> {
    let _memory = caller.account.reserve(Resource::ResponseBytes, CHUNK_BYTES).await;

    let layout = caller
        .store()
        .link
        .layout_for(request.key.len().max(request.range_end.len()))
        .await;
    let span = Span::new(request.key.clone(), request.range_end.clone(), layout.key_bytes());
    let range = [Op::Range(Range {
        revision: request.revision.try_into().unwrap_or(0),
        limit: request.limit.try_into().unwrap_or(0),
        detail: if request.keys_only {
            Detail::Keys
        } else {
            Detail::Values
        },
        ..Range::of(span.keys())
    })];

    let range = Request::of(&range);
    let mut in_flight = caller
        .store()
        .begin_stamped(caller.requester(), Lanes::Ordinary, StoreRequest::Request(&range))
        .await?;

    let mut chunk = Chunk {
        kvs: Vec::new(),
        newest: 0,
        // This stays true if the size limit ends the loop before the response is complete.
        is_truncated: true,
    };
    let mut bytes = 0;
    while bytes < CHUNK_BYTES
        && let Some(part) = in_flight.next().await
    {
        match part? {
            Part::Outcome { revision, .. } => chunk.newest = revision,
            Part::Entry(_, entry) => {
                bytes += size_of::<KeyValue>() + entry.key.len() + entry.value.len();
                chunk.kvs.push(key_value(entry));
            }
            Part::Done { more, .. } => chunk.is_truncated = more,
            _ => {}
        }
    }
    Ok(chunk)
}
