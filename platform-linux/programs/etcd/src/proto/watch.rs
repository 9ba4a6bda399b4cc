//! Messages of etcd's `Watch` service. The gateway also caches changes as `Event`s.
//! In the macros, `as` gives the JSON name, and `in` the enumeration of an `i32` field.

use bytes::Bytes;

use super::{Empty, Header, KeyValue};

enumerations! {
    enum EventType { Put = 0 as "PUT", Delete = 1 as "DELETE", }
    enum Filter { NoPut = 0 as "NOPUT", NoDelete = 1 as "NODELETE", }
}

messages! {
    struct Event {
        #[prost(int32, tag = "1")] kind as "type" in EventType: i32,
        #[prost(message, required, tag = "2")] kv: KeyValue,
        #[prost(message, optional, tag = "3")] prev_kv: Option<KeyValue>,
    }

    struct WatchRequest {
        #[prost(message, optional, tag = "1")] create_request: Option<WatchCreate>,
        #[prost(message, optional, tag = "2")] cancel_request: Option<WatchCancel>,
        #[prost(message, optional, tag = "3")] progress_request: Option<Empty>,
    }

    struct WatchCreate {
        #[prost(bytes = "bytes", tag = "1")] key: Bytes,
        #[prost(bytes = "bytes", tag = "2")] range_end: Bytes,
        #[prost(int64, tag = "3")] start_revision: i64,
        #[prost(bool, tag = "4")] progress_notify: bool,
        #[prost(int32, repeated, tag = "5")] filters in Filter: Vec<i32>,
        #[prost(bool, tag = "6")] prev_kv: bool,
        #[prost(int64, tag = "7")] watch_id: i64,
        #[prost(bool, tag = "8")] fragment: bool,
    }

    struct WatchCancel {
        #[prost(int64, tag = "1")] watch_id: i64,
    }

    struct WatchResponse {
        #[prost(message, optional, tag = "1")] header: Option<Header>,
        #[prost(int64, tag = "2")] watch_id: i64,
        #[prost(bool, tag = "3")] created: bool,
        #[prost(bool, tag = "4")] canceled: bool,
        #[prost(int64, tag = "5")] compact_revision: i64,
        #[prost(string, tag = "6")] cancel_reason: String,
        #[prost(bool, tag = "7")] fragment: bool,
        #[prost(message, repeated, tag = "11")] events: Vec<Event>,
    }
}

impl Event {
    pub(crate) const fn revision(&self) -> u64 {
        self.kv.mod_revision as u64
    }

    pub(crate) const fn is_deletion(&self) -> bool {
        self.kind == EventType::Delete as i32
    }

    /// The approximate memory use of this event.
    pub(crate) fn bytes(&self) -> usize {
        let heap = |kv: &KeyValue| kv.key.len() + kv.value.len();
        size_of::<Self>() + heap(&self.kv) + self.prev_kv.as_ref().map_or(0, heap)
    }
}
