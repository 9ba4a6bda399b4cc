//! Messages of etcd's `Lease` service, which `api/lease.rs` implements. TTLs are in seconds.
//! In the macro, `as` gives a field's JSON name.

use bytes::Bytes;

use super::Header;

messages! {
    struct GrantRequest {
        #[prost(int64, tag = "1")] ttl as "TTL": i64,
        #[prost(int64, tag = "2")] id as "ID": i64,
    }

    /// A revoke or keep-alive request, or an item in the lease list.
    struct LeaseName {
        #[prost(int64, tag = "1")] id as "ID": i64,
    }

    /// The response to a grant or a keep-alive.
    struct LeaseResponse {
        #[prost(message, optional, tag = "1")] header: Option<Header>,
        #[prost(int64, tag = "2")] id as "ID": i64,
        #[prost(int64, tag = "3")] ttl as "TTL": i64,
    }

    struct TimeToLiveRequest {
        #[prost(int64, tag = "1")] id as "ID": i64,
        #[prost(bool, tag = "2")] keys: bool,
    }

    struct TimeToLiveResponse {
        #[prost(message, optional, tag = "1")] header: Option<Header>,
        #[prost(int64, tag = "2")] id as "ID": i64,
        #[prost(int64, tag = "3")] ttl as "TTL": i64,
        #[prost(int64, tag = "4")] granted_ttl as "grantedTTL": i64,
        #[prost(bytes = "bytes", repeated, tag = "5")] keys: Vec<Bytes>,
    }

    struct LeasesResponse {
        #[prost(message, optional, tag = "1")] header: Option<Header>,
        #[prost(message, repeated, tag = "2")] leases: Vec<LeaseName>,
    }
}
