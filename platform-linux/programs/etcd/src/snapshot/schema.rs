//! The bbolt buckets and record encodings in an etcd snapshot, for both saving and loading. They are
//! unchanged since etcd 3.4.

use std::io;

use bytes::Bytes;
use prost::Message;

use super::bolt::corrupt;

/// Maps a `RevisionKey` to the `KeyValue` that was put or deleted.
pub(super) const KEYS: &[u8] = b"key";
/// Maps an 8-byte id to its [`Lease`].
pub(super) const LEASES: &[u8] = b"lease";
/// These two map a name to etcd's `User` or `Role` message.
pub(super) const USERS: &[u8] = b"authUsers";
pub(super) const ROLES: &[u8] = b"authRoles";

pub(super) const AUTH: &[u8] = b"auth";
pub(super) const AUTH_ENABLED: &[u8] = b"authEnabled";
pub(super) const AUTH_REVISION: &[u8] = b"authRevision";

pub(super) const META: &[u8] = b"meta";
/// The keys of the last finished and last scheduled compaction. Each value is a `RevisionKey`.
pub(super) const COMPACTIONS: [&[u8]; 2] = [b"finishedCompactRev", b"scheduledCompactRev"];

/// etcd's restore expects these buckets to exist, and fills them for the new cluster.
pub(super) const EMPTY_BUCKETS: [&[u8]; 4] = [b"alarm", b"cluster", b"members", b"members_removed"];

/// The length of the trailing SHA-256.
pub(super) const HASH_BYTES: usize = 32;

/// Identifies a change in etcd's MVCC history.
#[derive(Clone, Copy, Debug)]
pub(super) struct RevisionKey {
    pub(super) revision: u64,
    /// The index of the change within its revision.
    pub(super) sub_revision: u64,
    pub(super) is_tombstone: bool,
}

impl RevisionKey {
    pub(super) const fn first_of(revision: u64) -> Self {
        Self {
            revision,
            sub_revision: 0,
            is_tombstone: false,
        }
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let mark: &[u8] = if self.is_tombstone { b"t" } else { b"" };
        [
            &self.revision.to_be_bytes(),
            &b"_"[..],
            &self.sub_revision.to_be_bytes(),
            mark,
        ]
        .concat()
    }

    pub(super) fn decode(bytes: &[u8]) -> io::Result<Self> {
        Self::parse(bytes).ok_or_else(|| corrupt("a revision is invalid"))
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let (revision, rest) = bytes.split_first_chunk()?;
        let (sub_revision, mark) = rest.strip_prefix(b"_")?.split_first_chunk()?;
        matches!(mark, b"" | b"t").then(|| Self {
            revision: u64::from_be_bytes(*revision),
            sub_revision: u64::from_be_bytes(*sub_revision),
            is_tombstone: !mark.is_empty(),
        })
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Lease {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
    #[prost(int64, tag = "2")]
    pub(super) seconds: i64,
}

/// The users and roles as the gateway keeps them in the store. Each stays in etcd's own encoding.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Directory {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(super) users: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub(super) roles: Vec<Bytes>,
    #[prost(uint64, tag = "3")]
    pub(super) revision: u64,
}

/// Decodes only the first field: the name of a user or role, or the key of a `KeyValue`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Named {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) name: Bytes,
}

pub(super) fn decode<M: Message + Default>(bytes: &[u8]) -> io::Result<M> {
    M::decode(bytes).map_err(corrupt)
}
