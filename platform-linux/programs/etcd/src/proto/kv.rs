//! Messages of etcd's `KV` service, which `api/kv` implements.
//! In the macros, `as` gives the JSON name, and `in` the enumeration of an `i32` field.

use bytes::Bytes;

use super::Header;

enumerations! {
    enum SortOrder { None = 0 as "NONE", Ascend = 1 as "ASCEND", Descend = 2 as "DESCEND", }
    enum SortTarget {
        Key = 0 as "KEY", Version = 1 as "VERSION", Create = 2 as "CREATE", Mod = 3 as "MOD",
        Value = 4 as "VALUE",
    }
    enum CompareResult {
        Equal = 0 as "EQUAL", Greater = 1 as "GREATER", Less = 2 as "LESS", NotEqual = 3 as "NOT_EQUAL",
    }
    enum CompareTarget {
        Version = 0 as "VERSION", Create = 1 as "CREATE", Mod = 2 as "MOD", Value = 3 as "VALUE",
        Lease = 4 as "LEASE",
    }
}

messages! {
    struct KeyValue {
        #[prost(bytes = "bytes", tag = "1")] key: Bytes,
        #[prost(int64, tag = "2")] create_revision: i64,
        #[prost(int64, tag = "3")] mod_revision: i64,
        #[prost(int64, tag = "4")] version: i64,
        #[prost(bytes = "bytes", tag = "5")] value: Bytes,
        #[prost(int64, tag = "6")] lease: i64,
    }

    /// `serializable` is left out, because each read is linearizable.
    struct RangeRequest {
        #[prost(bytes = "bytes", tag = "1")] key: Bytes,
        #[prost(bytes = "bytes", tag = "2")] range_end: Bytes,
        #[prost(int64, tag = "3")] limit: i64,
        #[prost(int64, tag = "4")] revision: i64,
        #[prost(int32, tag = "5")] sort_order in SortOrder: i32,
        #[prost(int32, tag = "6")] sort_target in SortTarget: i32,
        #[prost(bool, tag = "8")] keys_only: bool,
        #[prost(bool, tag = "9")] count_only: bool,
        #[prost(int64, tag = "10")] min_mod_revision: i64,
        #[prost(int64, tag = "11")] max_mod_revision: i64,
        #[prost(int64, tag = "12")] min_create_revision: i64,
        #[prost(int64, tag = "13")] max_create_revision: i64,
    }

    struct RangeResponse {
        #[prost(message, optional, tag = "1")] header: Option<Header>,
        #[prost(message, repeated, tag = "2")] kvs: Vec<KeyValue>,
        #[prost(bool, tag = "3")] more: bool,
        #[prost(int64, tag = "4")] count: i64,
    }

    /// One response of the streaming call `RangeStream`.
    struct RangeChunk {
        #[prost(message, optional, tag = "1")] range_response: Option<RangeResponse>,
    }

    struct PutRequest {
        #[prost(bytes = "bytes", tag = "1")] key: Bytes,
        #[prost(bytes = "bytes", tag = "2")] value: Bytes,
        #[prost(int64, tag = "3")] lease: i64,
        #[prost(bool, tag = "4")] prev_kv: bool,
        #[prost(bool, tag = "5")] ignore_value: bool,
        #[prost(bool, tag = "6")] ignore_lease: bool,
    }

    struct PutResponse {
        #[prost(message, optional, tag = "1")] header: Option<Header>,
        #[prost(message, optional, tag = "2")] prev_kv: Option<KeyValue>,
    }

    struct DeleteRequest {
        #[prost(bytes = "bytes", tag = "1")] key: Bytes,
        #[prost(bytes = "bytes", tag = "2")] range_end: Bytes,
        #[prost(bool, tag = "3")] prev_kv: bool,
    }

    struct DeleteResponse {
        #[prost(message, optional, tag = "1")] header: Option<Header>,
        #[prost(int64, tag = "2")] deleted: i64,
        #[prost(message, repeated, tag = "3")] prev_kvs: Vec<KeyValue>,
    }

    /// Only the operand that `target` selects is used. It is 0 or empty if the client set a different one.
    struct Compare {
        #[prost(int32, tag = "1")] result in CompareResult: i32,
        #[prost(int32, tag = "2")] target in CompareTarget: i32,
        #[prost(bytes = "bytes", tag = "3")] key: Bytes,
        #[prost(int64, tag = "4")] version: i64,
        #[prost(int64, tag = "5")] create_revision: i64,
        #[prost(int64, tag = "6")] mod_revision: i64,
        #[prost(bytes = "bytes", tag = "7")] value: Bytes,
        #[prost(int64, tag = "8")] lease: i64,
        #[prost(bytes = "bytes", tag = "64")] range_end: Bytes,
    }

    /// One operation of a transaction. etcd defines it as a `oneof`, so a client sets only one field.
    ///
    /// The fields are boxed, so that a request with a long list of empty operations needs little memory.
    struct RequestOp {
        #[prost(message, optional, boxed, tag = "1")] request_range: Option<Box<RangeRequest>>,
        #[prost(message, optional, boxed, tag = "2")] request_put: Option<Box<PutRequest>>,
        #[prost(message, optional, boxed, tag = "3")] request_delete_range: Option<Box<DeleteRequest>>,
        #[prost(message, optional, boxed, tag = "4")] request_txn: Option<Box<TxnRequest>>,
    }

    struct ResponseOp {
        #[prost(message, optional, tag = "1")] response_range: Option<RangeResponse>,
        #[prost(message, optional, tag = "2")] response_put: Option<PutResponse>,
        #[prost(message, optional, tag = "3")] response_delete_range: Option<DeleteResponse>,
        #[prost(message, optional, tag = "4")] response_txn: Option<TxnResponse>,
    }

    struct TxnRequest {
        #[prost(message, repeated, tag = "1")] compare: Vec<Compare>,
        #[prost(message, repeated, tag = "2")] success: Vec<RequestOp>,
        #[prost(message, repeated, tag = "3")] failure: Vec<RequestOp>,
    }

    struct TxnResponse {
        #[prost(message, optional, tag = "1")] header: Option<Header>,
        #[prost(bool, tag = "2")] succeeded: bool,
        #[prost(message, repeated, tag = "3")] responses: Vec<ResponseOp>,
    }

    /// The request of `Compact`, `Hash` and `HashKV`.
    struct AtRevision {
        #[prost(int64, tag = "1")] revision: i64,
    }
}

impl From<RangeRequest> for RequestOp {
    fn from(request: RangeRequest) -> Self {
        Self {
            request_range: Some(request.into()),
            ..Self::default()
        }
    }
}

impl From<PutRequest> for RequestOp {
    fn from(request: PutRequest) -> Self {
        Self {
            request_put: Some(request.into()),
            ..Self::default()
        }
    }
}

impl From<DeleteRequest> for RequestOp {
    fn from(request: DeleteRequest) -> Self {
        Self {
            request_delete_range: Some(request.into()),
            ..Self::default()
        }
    }
}
