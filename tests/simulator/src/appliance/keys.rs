//! The keys and values of the search. Each value is written once, so it identifies its write.

use super::VALUE_BYTES;
use super::call::Bytes;

/// More than fit into one page of a listing.
pub(super) const KEYS: usize = 24;

/// The first keys are watched.
const WATCHED_KEYS: usize = 18;

/// The prefixes of listings and deletions.
pub(super) const PREFIXES: [&[u8]; 4] = [b"", b"cfg/", b"cfg/1", b"var/"];

/// The number of a value. 0 stands for a key that does not exist.
pub(super) type ValueId = u16;

/// The value of each key.
pub(super) type Contents = [ValueId; KEYS];

pub(super) fn key(index: usize) -> Bytes {
    let prefix = if index < WATCHED_KEYS { "cfg" } else { "var" };
    format!("{prefix}/{index:02}").into_bytes()
}

pub(super) fn index_of(name: &[u8]) -> Option<usize> {
    let index: usize = str::from_utf8(name.get(4..)?).ok()?.parse().ok()?;
    (index < KEYS && key(index) == name).then_some(index)
}

/// One value in three is long, up to the limit.
pub(super) fn value(id: ValueId) -> Bytes {
    let mut bytes = format!("{id:05}").into_bytes();
    if id.is_multiple_of(3) {
        bytes.resize(VALUE_BYTES - usize::from(id % 4) * 60, b'a' + (id % 26) as u8);
    }
    bytes
}

pub(super) fn id_of(bytes: &[u8]) -> Option<ValueId> {
    let id: ValueId = str::from_utf8(bytes.get(..5)?).ok()?.parse().ok()?;
    (value(id) == bytes).then_some(id)
}
