//! The fast path for a gRPC range that returns all its keys in key order.
//!
//! Each key is encoded as it arrives. That overlaps with the transfer from the leader, and the gateway holds
//! a large response only once.

use ostrakon_core::store::KEY_BYTES_MAX;
use ostrakon_host::kv::{self, Entry, Op};

use super::read::{Counting, Read};
use crate::api::{Caller, access};
use crate::auth::Right;
use crate::error::Result;
use crate::proto::{RangeRequest, RangeResponse};
use crate::store::{EntrySink, key_value};
use crate::wire::{Encoded, GrpcWriter};

/// Whether a range qualifies: short bounds, and no limit, filter or sort order.
pub(super) fn is_list(request: &RangeRequest) -> bool {
    (1..=KEY_BYTES_MAX).contains(&request.range_end.len())
        && request.key.len() <= KEY_BYTES_MAX
        && *request == as_list(request)
}

/// The request with only the options that the fast path supports.
fn as_list(request: &RangeRequest) -> RangeRequest {
    RangeRequest {
        key: request.key.clone(),
        range_end: request.range_end.clone(),
        revision: request.revision,
        keys_only: request.keys_only,
        ..RangeRequest::default()
    }
}

struct Encoder<'a> {
    caller: &'a Caller,
    writer: GrpcWriter,
    /// Holds one key while it is encoded.
    part: RangeResponse,
}

impl EntrySink for Encoder<'_> {
    fn begin(&mut self, revision: u64) {
        self.writer.append(&self.caller.done(revision));
    }

    fn add(&mut self, entry: Entry) {
        self.part.kvs.push(key_value(entry));
        self.writer.append(&self.part);
        self.part.kvs.clear();
    }

    fn discard(&mut self) {
        self.writer = GrpcWriter::new();
    }
}

pub(super) async fn list(caller: &Caller, request: &RangeRequest) -> Result<Encoded> {
    let read = Read::check(request.clone(), caller.key_bytes())?;
    let ops: &[Op<'_>] = &read.ops(Counting::ByReading).collect::<Vec<_>>();

    access::permitted(caller, move |context| async move {
        context
            .rights()
            .demand(&Right::Read.on(&request.key, &request.range_end))?;

        let mut encoder: Encoder<'_> = Encoder {
            caller,
            writer: GrpcWriter::new(),
            part: RangeResponse::default(),
        };
        let reply = caller
            .store()
            .txn_into(context.caller.requester(), &[], [ops, &[]], Some(&mut encoder))
            .await?;

        encoder.part.count = reply.results.first().ok_or(kv::Error::BadAnswer)?.count as i64;
        encoder.writer.append(&encoder.part);
        Ok(encoder.writer.finish())
    })
    .await
}
