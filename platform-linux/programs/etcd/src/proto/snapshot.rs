//! The streamed response of etcd's `Maintenance.Snapshot`: one chunk of the file per message.

use bytes::Bytes;

use super::Header;

messages! {
    struct SnapshotResponse {
        #[prost(message, optional, tag = "1")] header: Option<Header>,
        #[prost(uint64, tag = "2")] remaining_bytes: u64,
        #[prost(bytes = "bytes", tag = "3")] blob: Bytes,
    }
}
