//! Validates an etcd snapshot, and extracts its users, leases and live keys for an import.
//!
//! The file holds the MVCC history in revision order, so an external sort finds each key's latest version.

use std::fs::File;
use std::io::{self, BufWriter, Read};
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use ostrakon_core::store::LARGE_REQUEST_BYTES_LIMIT;
use ostrakon_offline::archive::Users;
use ostrakon_offline::sorted::{Sorted, Sorter};
use ostrakon_offline::window::Window;
use prost::Message;
use ring::digest::{Context, SHA256};

use super::bolt::{Item, META_BYTES, Meta, Reader, corrupt};
use super::schema::{self, Directory, HASH_BYTES, Lease, Named, RevisionKey, decode};
use crate::proto::KeyValue;

/// The read size for hashing.
const PART_BYTES: usize = 1 << 18;

/// Page sizes are multiples of this, so etcd detects an appended hash from the file's length.
const SECTOR_BYTES: u64 = 512;

/// An item read from a snapshot.
pub(crate) enum Loaded {
    Key(KeyValue),
    Lease { id: i64, seconds: i64 },
    Users(Users),
}

/// Passes the content to `take`, and returns the revision. `input` is a file or a pipe.
pub(crate) fn load(
    input: File,
    checks_hash: bool,
    take: impl FnMut(Loaded) -> io::Result<()>,
) -> io::Result<u64> {
    read_snapshot(input, checks_hash, take).map_err(|error: io::Error| match error.kind() {
        io::ErrorKind::UnexpectedEof => {
            io::Error::other("the snapshot is truncated within its header. Use another copy")
        }
        _ => error,
    })
}

fn read_snapshot(
    input: File,
    checks_hash: bool,
    mut take: impl FnMut(Loaded) -> io::Result<()>,
) -> io::Result<u64> {
    let file = if input.metadata()?.is_file() {
        input
    } else {
        spool(input)?
    };
    let reader = Reader::open(&file)?;
    check_length(&file, reader.meta.file_bytes(), checks_hash)?;

    let (mut locations, revision) = std::thread::scope(|scope| {
        let check = || if checks_hash { check_hash(&file) } else { Ok(()) };
        let hashing = std::thread::Builder::new().spawn_scoped(scope, check)?;
        let found = locate_keys(&reader);
        // A wrong hash explains any other error.
        hashing.join().expect("hashing does not panic").and(found)
    })?;

    take(Loaded::Users(users(&reader)?))?;
    each_of(&reader, schema::LEASES, |item| {
        let Lease { id, seconds } = decode(item.value)?;
        take(Loaded::Lease { id, seconds })
    })?;
    keys(&file, &mut locations, |key| take(Loaded::Key(key)))?;
    Ok(revision.max(compacted(&reader)?))
}

fn temp_file_error(error: io::Error) -> io::Error {
    io::Error::other(format!("cannot use a temporary file under TMPDIR: {error}"))
}

/// Copies a pipe to a temporary file. Stops just past the size in the header, even if the input is endless.
fn spool(mut input: impl Read) -> io::Result<File> {
    let mut first = [0; META_BYTES];
    input.read_exact(&mut first)?;
    let page_bytes = u64::from(Meta::decode(&first)?.page_bytes);
    let mut input = first.chain(input);

    let file = tempfile::tempfile().map_err(temp_file_error)?;

    // The two meta pages tell the length of the rest.
    append(&file, input.by_ref().take(2 * page_bytes))?;
    let rest = Reader::open(&file)?
        .meta
        .file_bytes()
        .saturating_sub(2 * page_bytes);
    // The extra sector takes in the hash, and lets `check_length` notice any data after it.
    append(&file, input.by_ref().take(rest.saturating_add(SECTOR_BYTES)))?;
    Ok(file)
}

fn append(file: &File, mut input: impl Read) -> io::Result<()> {
    let mut out = BufWriter::new(file);
    let copied = io::copy(&mut input, &mut out);
    copied
        .and_then(|_| Ok(out.into_inner().map(drop)?))
        .map_err(temp_file_error)
}

/// `expected` is the database's size without the hash.
fn check_length(file: &File, expected: u64, checks_hash: bool) -> io::Result<()> {
    let found = file.metadata()?.len();
    if found < expected {
        let why = format!(
            "the snapshot is truncated: found {found} bytes, expected {expected} and a hash. Use another copy"
        );
        return Err(io::Error::other(why));
    } else if checks_hash && found % SECTOR_BYTES != HASH_BYTES as u64 {
        return Err(io::Error::other(
            "the snapshot does not end with a hash, so it was truncated or modified. If it is the file \
             member/snap/db of a stopped etcd, add --skip-hash-check",
        ));
    } else if checks_hash && found > expected + SECTOR_BYTES {
        return Err(io::Error::other(format!(
            "the snapshot has data after its end: found {found} bytes, expected {expected} and a hash. Use \
             another copy"
        )));
    }
    Ok(())
}

fn check_hash(file: &File) -> io::Result<()> {
    let mut hash = Context::new(&SHA256);
    let mut part = vec![0; PART_BYTES];
    let hash_at = file.metadata()?.len().saturating_sub(HASH_BYTES as u64);
    for at in (0..hash_at).step_by(PART_BYTES) {
        let part = &mut part[..(hash_at - at).min(PART_BYTES as u64) as usize];
        file.read_exact_at(part, at)?;
        hash.update(part);
    }

    let mut stored = [0; HASH_BYTES];
    file.read_exact_at(&mut stored, hash_at)?;
    if hash.finish().as_ref() != stored {
        return Err(corrupt("its SHA-256 does not match"));
    }
    Ok(())
}

/// A bucket that is missing has no items.
fn each_of(
    reader: &Reader<'_>,
    bucket: &[u8],
    take: impl FnMut(Item<'_>) -> io::Result<()>,
) -> io::Result<()> {
    reader
        .bucket(bucket)?
        .map_or(Ok(()), |root| reader.each(&root, take))
}

/// Scans the history. Returns the offset and length of each key's latest version (empty if it is
/// deleted), and the last revision.
fn locate_keys(reader: &Reader<'_>) -> io::Result<(Sorted, u64)> {
    let foreign = || io::Error::other("this bbolt file has no bucket \"key\", expected an etcd v3 snapshot");
    let mut locations = Sorter::default();
    let mut revision = 1;

    reader.each(&reader.bucket(schema::KEYS)?.ok_or_else(foreign)?, |item| {
        let change = RevisionKey::decode(item.key)?;
        let Named { name: key } = decode(item.value)?;
        revision = change.revision;
        let location = [item.offset, item.value.len() as u64].map(u64::to_be_bytes);
        // The sorter keeps only the last entry for each key, which is the newest version.
        match (key.is_empty(), change.is_tombstone) {
            // No client can use the empty key. Our own snapshots have such an entry, to raise the revision.
            (true, _) => Ok(()),
            (false, true) => locations.insert(&key, &[]),
            (false, false) => locations.insert(&key, location.as_flattened()),
        }
        .map_err(temp_file_error)
    })?;

    Ok((locations.finish().map_err(temp_file_error)?, revision))
}

fn keys(
    file: &File,
    locations: &mut Sorted,
    mut take: impl FnMut(KeyValue) -> io::Result<()>,
) -> io::Result<()> {
    let mut window: Window<'_> = Window::new(file)?;
    for entry in locations.iter() {
        // The location of a deleted key is empty, and so does not match this pattern.
        if let &[offset, length] = entry.map_err(temp_file_error)?.1.as_chunks().0 {
            take(decode(window.read(
                u64::from_be_bytes(offset),
                u64::from_be_bytes(length) as usize,
            )?)?)?;
        }
    }
    Ok(())
}

/// The compaction revision. It exceeds that of all keys if the last changes were compacted deletions.
fn compacted(reader: &Reader<'_>) -> io::Result<u64> {
    let mut revision = 0;
    each_of(reader, schema::META, |item| {
        if schema::COMPACTIONS.contains(&item.key) {
            revision = revision.max(RevisionKey::decode(item.value)?.revision);
        }
        Ok(())
    })?;
    Ok(revision)
}

fn users(reader: &Reader<'_>) -> io::Result<Users> {
    let mut directory = Directory::default();
    let mut users = Users::default();
    let mut bytes = 0;
    for (bucket, list) in [
        (schema::USERS, &mut directory.users),
        (schema::ROLES, &mut directory.roles),
    ] {
        each_of(reader, bucket, |item| {
            bytes += item.key.len() + item.value.len();
            if bytes > LARGE_REQUEST_BYTES_LIMIT {
                let why = format!(
                    "users and roles exceed the limit of {} KiB: delete some in etcd",
                    LARGE_REQUEST_BYTES_LIMIT >> 10
                );
                return Err(io::Error::other(why));
            }
            decode::<Named>(item.value).map(|_| list.push(Bytes::copy_from_slice(item.value)))
        })?;
    }

    each_of(reader, schema::AUTH, |item| {
        match (item.key, item.value.try_into()) {
            (schema::AUTH_ENABLED, _) => users.is_enforced = item.value == [1],
            (schema::AUTH_REVISION, Ok(revision)) => directory.revision = u64::from_be_bytes(revision),
            _ => {}
        }
        Ok(())
    })?;

    if bytes > 0 {
        users.directory = directory.encode_to_vec();
    }
    Ok(users)
}
