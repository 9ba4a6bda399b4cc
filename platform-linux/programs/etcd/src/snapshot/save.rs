//! Writes a snapshot of the store in etcd's format. It blocks, so `api/snapshot.rs` runs it in a thread.
//!
//! The store returns keys in key order, but the file needs revision order, so they are spooled to
//! temporary files and sorted. A slow download then does not depend on the store's history either.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Write};

use bytes::Bytes;
use ostrakon_host::kv::{self, Connection, Keys, LeaseId, Op, Part, Range, Request};
use ostrakon_offline::archive::{ENDED_LEASE_MS, Users};
use ostrakon_offline::sorted::{Sorted, Sorter};
use ostrakon_offline::window::Window;
use prost::Message;
use ring::digest::{Context, SHA256};

use super::bolt::{Meta, Writer};
use super::schema::{self, Directory, Lease, Named, RevisionKey, decode};
use crate::store::{key_value, lease_id};

/// The size of a chunk of the response, and of the spool file's buffer.
const PART_BYTES: usize = 128 << 10;

pub(crate) enum SaveError {
    Store(kv::Error),
    Files(io::Error),
    /// The client has gone away.
    Abandoned,
}

impl From<kv::Error> for SaveError {
    fn from(error: kv::Error) -> Self {
        Self::Store(error)
    }
}

impl From<io::Error> for SaveError {
    fn from(error: io::Error) -> Self {
        Self::Files(error)
    }
}

/// The content of the store at one revision.
pub(crate) struct Capture {
    pub(crate) revision: u64,
    /// Each key as a `KeyValue`.
    records: File,
    /// The revision, the offset and the length of each record.
    order: Sorted,
    /// The entries of etcd's lease bucket.
    leases: Sorted,
    users: Users,
}

impl Capture {
    pub(crate) fn of(store: &Connection, is_abandoned: impl Fn() -> bool) -> Result<Self, SaveError> {
        let users = kv::read_users(store)?;
        let mut records = BufWriter::with_capacity(PART_BYTES, tempfile::tempfile()?);
        let mut record = Vec::new();
        let mut offset = 0;
        let mut order = Sorter::default();
        let mut leases = Sorter::default();
        let mut newest = 0;

        for part in store.send(&Request::of(&[Op::Range(Range::of(Keys::Prefix(b"")))])) {
            let part = part?;
            if is_abandoned() {
                return Err(SaveError::Abandoned);
            }

            match part {
                Part::Outcome { revision, .. } => newest = revision,
                // This key lives only as long as a node's session, which a restored store does not have.
                Part::Entry(_, entry) if entry.lease.is_of_mount() => {}
                Part::Entry(_, entry) => {
                    if entry.lease != LeaseId::NONE {
                        // Without its lease, etcd would keep the key forever.
                        // `each_lease` below overwrites this placeholder TTL, unless the lease has ended.
                        add_lease(&mut leases, entry.lease, ENDED_LEASE_MS)?;
                    }

                    let modified = entry.modified;
                    record.clear();
                    key_value(entry).encode(&mut record).expect("a vector grows");
                    // Big-endian numbers sort like their bytes, so the sorter orders the records by revision.
                    let location = [modified, offset, record.len() as u64].map(u64::to_be_bytes);
                    order.insert(location.as_flattened(), &[])?;
                    records.write_all(&record)?;
                    offset += record.len() as u64;
                }
                _ => {}
            }
        }

        store
            .each_lease(|lease| add_lease(&mut leases, lease.id, lease.time_ms).map_err(SaveError::Files))?;
        Ok(Self {
            revision: newest,
            records: records.into_inner().map_err(io::Error::from)?,
            order: order.finish()?,
            leases: leases.finish()?,
            users,
        })
    }

    /// Passes the file to `send` in chunks, each with the number of bytes remaining. The hash comes last.
    pub(crate) fn stream(mut self, mut send: impl FnMut(Vec<u8>, u64) -> io::Result<()>) -> io::Result<()> {
        let meta = self.write(io::sink(), None)?;

        let parts = ChunkWriter {
            send: &mut send,
            hash: Context::new(&SHA256),
            remaining: meta.file_bytes(),
        };
        let mut parts = BufWriter::with_capacity(PART_BYTES, parts);
        let written = self.write(&mut parts, Some(meta))?;
        assert_eq!(written, meta, "both passes have the same content");

        let hash = parts
            .into_inner()
            .map_err(io::IntoInnerError::into_error)?
            .hash
            .finish();
        send(hash.as_ref().to_vec(), 0)
    }

    /// Without `meta`, this is a dry run that only computes the layout.
    fn write(&mut self, out: impl Write, meta: Option<Meta>) -> io::Result<Meta> {
        let mut writer = Writer::begin(out, meta.unwrap_or_default())?;
        self.write_keys(&mut writer, meta.is_some())?;

        for lease in self.leases.iter() {
            let (id, lease) = lease?;
            writer.put(&id, &lease)?;
        }
        writer.end_bucket(schema::LEASES)?;

        // The snapshot has no history. A new etcd has the revision 1, and no compaction.
        if self.revision > 1 {
            for key in schema::COMPACTIONS {
                writer.put(key, &RevisionKey::first_of(self.revision).encode())?;
            }
        }
        writer.end_bucket(schema::META)?;

        write_users(&mut writer, &self.users)?;
        for name in schema::EMPTY_BUCKETS {
            writer.end_bucket(name)?;
        }
        writer.finish()
    }

    fn write_keys(&mut self, writer: &mut Writer<impl Write>, reads: bool) -> io::Result<()> {
        let mut records = Window::new(&self.records)?;
        let mut blank = Vec::new();
        let mut last = RevisionKey::first_of(1);

        for entry in self.order.iter() {
            let (location, _) = entry?;
            let [revision, offset, length] =
                [0, 1, 2].map(|index| u64::from_be_bytes(location.as_chunks().0[index]));
            let record = if reads {
                records.read(offset, length as usize)?
            } else {
                // The dry run needs only the record's length.
                blank.resize(length as usize, 0);
                &blank
            };

            // Each entry needs a unique key, so the changes of one revision are numbered by a sub-revision.
            last = if revision == last.revision {
                RevisionKey {
                    sub_revision: last.sub_revision + 1,
                    ..last
                }
            } else {
                RevisionKey::first_of(revision)
            };
            writer.put(&last.encode(), record)?;
        }

        // etcd's tools take the revision from the last change, so add a tombstone for the empty key,
        // which no client can use.
        if last.revision < self.revision {
            let deletion = RevisionKey {
                is_tombstone: true,
                ..RevisionKey::first_of(self.revision)
            };
            writer.put(&deletion.encode(), &[])?;
        }
        writer.end_bucket(schema::KEYS)
    }
}

fn add_lease(leases: &mut Sorter, id: LeaseId, time_ms: u64) -> io::Result<()> {
    /// etcd's maximum TTL, which still fits in 64-bit nanoseconds.
    const SECONDS_MAX: u64 = 9_000_000_000;
    let lease = Lease {
        id: lease_id::in_etcd(id),
        seconds: time_ms.div_ceil(1000).min(SECONDS_MAX) as i64,
    };
    leases.insert(&lease.id.to_be_bytes(), &lease.encode_to_vec())
}

fn write_users(writer: &mut Writer<impl Write>, users: &Users) -> io::Result<()> {
    let directory: Directory = decode(&users.directory)?;
    for (bucket, list) in [
        (schema::USERS, &directory.users),
        (schema::ROLES, &directory.roles),
    ] {
        let named = |bytes| decode(Bytes::as_ref(bytes)).map(|Named { name }| (name, bytes));
        for (name, bytes) in list.iter().map(named).collect::<io::Result<BTreeMap<_, _>>>()? {
            writer.put(&name, bytes)?;
        }
        writer.end_bucket(bucket)?;
    }

    writer.put(schema::AUTH_ENABLED, &[users.is_enforced.into()])?;
    writer.put(schema::AUTH_REVISION, &directory.revision.max(1).to_be_bytes())?;
    writer.end_bucket(schema::AUTH)
}

/// Splits the file into chunks, and hashes them.
struct ChunkWriter<F> {
    send: F,
    hash: Context,
    remaining: u64,
}

impl<F: FnMut(Vec<u8>, u64) -> io::Result<()>> Write for ChunkWriter<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let part = &bytes[..bytes.len().min(PART_BYTES)];
        self.hash.update(part);
        self.remaining = self.remaining.saturating_sub(part.len() as u64);
        (self.send)(part.to_vec(), self.remaining).map(|()| part.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
