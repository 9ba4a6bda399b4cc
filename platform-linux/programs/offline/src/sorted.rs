//! An external merge sort in temporary files, built on `grenad`.
//! `kv import` and the etcd gateway use it for more keys than fit in memory.

use std::borrow::Cow;
use std::convert::Infallible;
use std::fs::File;
use std::io::{self, BufWriter};

/// The size of the in-memory sort buffer.
const MEMORY_BYTES: usize = 10 << 20;

/// The maximum number of sorted runs that are merged at once.
const FILES_MAX: usize = 64;

struct KeepLast;

impl grenad::MergeFunction for KeepLast {
    type Error = Infallible;

    fn merge<'a>(&self, _: &[u8], values: &[Cow<'a, [u8]>]) -> Result<Cow<'a, [u8]>, Infallible> {
        Ok(values.last().cloned().unwrap_or_default())
    }
}

/// Collects keys with short values, in any order. For a duplicate key, the last value wins.
#[derive(Debug)]
pub struct Sorter(grenad::Sorter<KeepLast>);

impl Default for Sorter {
    fn default() -> Self {
        let mut builder = grenad::Sorter::builder(KeepLast);
        builder
            .dump_threshold(MEMORY_BYTES)
            .allow_realloc(false)
            .max_nb_chunks(FILES_MAX);
        Self(builder.build())
    }
}

/// Each method fails on an I/O error in a temporary file.
impl Sorter {
    /// Adds a key, or replaces its value.
    pub fn insert(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.0.insert(key, value).map_err(io::Error::other)
    }

    /// Sorts the keys.
    pub fn finish(self) -> io::Result<Sorted> {
        let mut writer = grenad::Writer::new(BufWriter::new(tempfile::tempfile()?));
        self.0
            .write_into_stream_writer(&mut writer)
            .map_err(io::Error::other)?;
        let reader = grenad::Reader::new(writer.into_inner()?.into_inner()?);
        let cursor = reader.and_then(grenad::Reader::into_cursor);
        cursor.map(Sorted).map_err(io::Error::other)
    }
}

/// The sorted keys, which can be iterated repeatedly.
pub struct Sorted(grenad::ReaderCursor<File>);

impl Sorted {
    /// The number of keys.
    pub fn count(&self) -> u64 {
        self.0.len()
    }

    /// Reads the keys and their values, from the first one on.
    pub fn iter(&mut self) -> impl Iterator<Item = io::Result<(Vec<u8>, Vec<u8>)>> {
        self.0.reset();
        let next = || {
            let found = self.0.move_on_next().map_err(io::Error::other).transpose()?;
            Some(found.map(|(key, value)| (key.to_vec(), value.to_vec())))
        };
        std::iter::from_fn(next).fuse()
    }
}

impl std::fmt::Debug for Sorted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} sorted keys", self.count())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_value_wins_across_spill_files() {
        const KEYS: u32 = 8_000;
        let key = |number: u32| number.to_be_bytes().repeat(256);
        let mut sorter = Sorter::default();
        for round in [2, 3, 1] {
            for number in (0..KEYS).rev() {
                sorter.insert(&key(number), &[round]).unwrap();
            }
        }
        assert!(3 * KEYS as usize * key(0).len() > 2 * MEMORY_BYTES);
        let mut sorted = sorter.finish().unwrap();
        for _ in 0..2 {
            let expected = (0..KEYS).map(|number| (key(number), vec![1]));
            assert!(sorted.iter().map(Result::unwrap).eq(expected));
        }
        assert_eq!(Sorter::default().finish().unwrap().iter().count(), 0);
    }
}
