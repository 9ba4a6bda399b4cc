//! The services `Lock` and `Election`.

use bytes::Bytes;

use super::{Header, KeyValue};

messages! {
    /// The request of a lock or a campaign. Only a campaign has a value.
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

    /// The request of a proclamation or a resignation. Only a proclamation has a value.
    struct AsLeader {
        #[prost(message, optional, tag = "1")] leader: Option<LeaderKey>,
        #[prost(bytes = "bytes", tag = "2")] value: Bytes,
    }
}
