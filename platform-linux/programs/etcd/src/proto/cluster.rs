//! Messages of etcd's `Cluster` and `Maintenance` services, and of the gRPC health service.
//! In the macros, `as` gives the JSON name, and `in` the enumeration of an `i32` field.

use super::{Empty, Header};

enumerations! {
    enum AlarmAction { Get = 0 as "GET", Activate = 1 as "ACTIVATE", Deactivate = 2 as "DEACTIVATE", }
    enum AlarmType { None = 0 as "NONE", NoSpace = 1 as "NOSPACE", Corrupt = 2 as "CORRUPT", }
    enum Serving {
        Unknown = 0 as "UNKNOWN", Yes = 1 as "SERVING", No = 2 as "NOT_SERVING",
        UnknownService = 3 as "SERVICE_UNKNOWN",
    }
}

messages! {
    struct Member {
        #[prost(uint64, tag = "1")] id as "ID": u64,
        #[prost(string, tag = "2")] name: String,
        #[prost(string, repeated, tag = "3")] peer_urls as "peerURLs": Vec<String>,
        #[prost(string, repeated, tag = "4")] client_urls as "clientURLs": Vec<String>,
    }

    struct MembersResponse {
        #[prost(message, optional, tag = "1")] header: Option<Header>,
        #[prost(message, repeated, tag = "2")] members: Vec<Member>,
    }

    struct MemberName {
        #[prost(uint64, tag = "1")] id as "ID": u64,
    }

    struct MoveLeaderRequest {
        #[prost(uint64, tag = "1")] target_id: u64,
    }

    struct StatusResponse {
        #[prost(message, optional, tag = "1")] header: Option<Header>,
        #[prost(string, tag = "2")] version: String,
        #[prost(int64, tag = "3")] db_size as "dbSize": i64,
        #[prost(uint64, tag = "4")] leader: u64,
        #[prost(uint64, tag = "5")] raft_index as "raftIndex": u64,
        #[prost(uint64, tag = "6")] raft_term as "raftTerm": u64,
        #[prost(uint64, tag = "7")] raft_applied_index as "raftAppliedIndex": u64,
        #[prost(string, repeated, tag = "8")] errors: Vec<String>,
        #[prost(int64, tag = "9")] db_size_in_use as "dbSizeInUse": i64,
        #[prost(string, tag = "11")] storage_version as "storageVersion": String,
        #[prost(int64, tag = "12")] db_size_quota as "dbSizeQuota": i64,
        #[prost(message, optional, tag = "13")] downgrade_info as "downgradeInfo": Option<Empty>,
    }

    struct AlarmRequest {
        #[prost(int32, tag = "1")] action in AlarmAction: i32,
        #[prost(int32, tag = "3")] alarm in AlarmType: i32,
    }

    struct Alarm {
        #[prost(uint64, tag = "1")] member_id as "memberID": u64,
        #[prost(int32, tag = "2")] alarm in AlarmType: i32,
    }

    struct AlarmResponse {
        #[prost(message, optional, tag = "1")] header: Option<Header>,
        #[prost(message, repeated, tag = "2")] alarms: Vec<Alarm>,
    }

    struct HashResponse {
        #[prost(message, optional, tag = "1")] header: Option<Header>,
        #[prost(uint32, tag = "2")] hash: u32,
        #[prost(int64, tag = "3")] compact_revision: i64,
    }

    struct HealthRequest {
        #[prost(string, tag = "1")] service: String,
    }

    struct HealthResponse {
        #[prost(int32, tag = "1")] status in Serving: i32,
    }
}
