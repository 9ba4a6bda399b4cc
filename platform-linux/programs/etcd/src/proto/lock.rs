//! Messages of etcd's `Lock` and `Election` services. Requests with compatible fields share a type.

use bytes::Bytes;

use super::{Header, KeyValue};

messages! {
    /// A `Lock` or `Campaign` request. Only the latter has a value.
    struct JoinRequest {
        #[prost(bytes = "bytes", tag = "1")] name: Bytes,
        #[prost(int64, tag = "2")] lease: i64,
        #[prost(bytes = "bytes", tag = "3")] value: Bytes,
    }

    struct LockResponse {
        #[prost(message, optional, tag = "1")] header: Option<Header>,
        #[prost(bytes = "bytes", tag = "2")] key: Bytes,
    }

    struct UnlockRequest {
        #[prost(bytes = "bytes", tag = "1")] key: Bytes,
    }

    struct LeaderKey {
        #[prost(bytes = "bytes", tag = "1")] name: Bytes,
        #[prost(bytes = "bytes", tag = "2")] key: Bytes,
        #[prost(int64, tag = "3")] rev: i64,
        #[prost(int64, tag = "4")] lease: i64,
    }

    struct CampaignResponse {
        #[prost(message, optional, tag = "1")] header: Option<Header>,
        #[prost(message, optional, tag = "2")] leader: Option<LeaderKey>,
    }

    struct LeaderRequest {
        #[prost(bytes = "bytes", tag = "1")] name: Bytes,
    }

    struct LeaderResponse {
        #[prost(message, optional, tag = "1")] header: Option<Header>,
        #[prost(message, optional, tag = "2")] kv: Option<KeyValue>,
    }

    /// A `Proclaim` or `Resign` request. Only the former has a value.
    struct AsLeader {
        #[prost(message, optional, tag = "1")] leader: Option<LeaderKey>,
        #[prost(bytes = "bytes", tag = "2")] value: Bytes,
    }
}
