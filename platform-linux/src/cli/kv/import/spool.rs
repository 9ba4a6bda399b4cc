//! Keeps the keys of an import until all are checked, and gives them out in their order. Sorted keys
//! fill their pages, so their room is known beforehand.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::FileExt;

use ostrakon_core::store::tools::Packing;

/// The keys are in memory, and the values in a temporary file.
pub(super) struct Spool {
    values: BufWriter<File>,
    length: u64,
    /// The offset and the length of each key's last value.
    keys: BTreeMap<Box<[u8]>, (u64, u32)>,
}

impl Spool {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            values: BufWriter::new(tempfile::tempfile()?),
            length: 0,
            keys: BTreeMap::new(),
        })
    }

    pub(super) fn add(&mut self, key: Vec<u8>, value: &[u8]) -> io::Result<()> {
        self.keys.insert(key.into(), (self.length, value.len() as u32));
        self.length += value.len() as u64;
        self.values.write_all(value)
    }

    pub(super) fn count(&self) -> u64 {
        self.keys.len() as u64
    }

    pub(super) fn has_only_empty_values(&self) -> bool {
        self.length == 0 && !self.keys.is_empty()
    }

    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.keys.contains_key(key)
    }

    /// The room of the keys that `counts` accepts.
    pub(super) fn packing(&self, counts: impl Fn(&[u8]) -> bool) -> Packing {
        let (mut packing, mut last) = (Packing::default(), &[][..]);
        for (key, &(_, value_bytes)) in self.keys.iter().filter(|(key, _)| counts(key)) {
            packing.add(
                key.len(),
                key.iter()
                    .zip(last)
                    .take_while(|(one, other)| one == other)
                    .count(),
                value_bytes,
            );
            last = key;
        }
        packing
    }

    pub(super) fn into_pairs(self) -> io::Result<impl Iterator<Item = io::Result<(Vec<u8>, Vec<u8>)>>> {
        let values = self.values.into_inner()?;
        Ok(self.keys.into_iter().map(move |(key, (offset, length))| {
            let mut value = vec![0; length as usize];
            values
                .read_exact_at(&mut value, offset)
                .map(|()| (key.into(), value))
        }))
    }
}
