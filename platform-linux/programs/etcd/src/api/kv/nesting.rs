//! Decodes a transaction, and tells one that nests too deeply from a malformed one. The protobuf decoder
//! refuses both with the same type of error.

use bytes::Bytes;
use ostrakon_offline::store::limit::Limit;
use prost::Message;

use crate::error::{Error, Result};
use crate::proto::TxnRequest;
use crate::wire::Incoming;

/// The decoder follows 100 levels of messages. Each nested transaction takes two, and so does its last operation.
const DEPTH_MAX: usize = 49;

/// One level of a `TxnRequest`, whose nested transactions stay encoded.
#[derive(Message)]
struct Level {
    #[prost(message, repeated, tag = "2")]
    success: Vec<Operation>,
    #[prost(message, repeated, tag = "3")]
    failure: Vec<Operation>,
}

#[derive(Message)]
struct Operation {
    #[prost(bytes = "bytes", optional, tag = "4")]
    request_txn: Option<Bytes>,
}

pub(super) fn decode(request: Incoming) -> Result<TxnRequest> {
    let Incoming::Protobuf(bytes) = &request else {
        return request.decode();
    };

    let bytes = bytes.clone();
    match request.decode() {
        Err(_) if exceeds_depth(bytes, DEPTH_MAX) => Err(Error::logged_over_limit(
            Limit::List,
            format_args!("expected transactions that nest at most {DEPTH_MAX} deep. Split the transaction"),
        )),
        decoded => decoded,
    }
}

fn exceeds_depth(txn: Bytes, depth: usize) -> bool {
    let Level { success, failure } = Level::decode(txn).unwrap_or_default();
    (success.into_iter().chain(failure))
        .filter_map(|operation| operation.request_txn)
        .any(|nested| depth == 0 || exceeds_depth(nested, depth - 1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{PutRequest, RequestOp};

    fn nested(depth: usize) -> Bytes {
        let around = |operation| TxnRequest {
            failure: vec![operation],
            ..TxnRequest::default()
        };

        let mut txn = around(PutRequest::default().into());
        for _ in 0..depth {
            txn = around(RequestOp {
                request_txn: Some(Box::new(txn)),
                ..RequestOp::default()
            });
        }
        txn.encode_to_vec().into()
    }

    #[test]
    fn deep_nesting_exceeds_a_limit_and_is_not_malformed() {
        let decoded = |bytes| decode(Incoming::Protobuf(bytes));

        assert!(decoded(nested(DEPTH_MAX)).is_ok());
        for depth in [DEPTH_MAX + 1, 60] {
            assert!(matches!(
                decoded(nested(depth)),
                Err(Error::OverLimit(Limit::List))
            ));
        }
        assert!(matches!(decoded(nested(3).slice(..5)), Err(Error::Malformed(_))));
    }
}
