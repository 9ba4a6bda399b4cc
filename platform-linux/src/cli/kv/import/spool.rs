//! Keeps the keys of an import until all are checked, and gives them out in their order. Sorted keys
//! fill their pages, so their room is known beforehand.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::FileExt;

use ostrakon_core::store::tools::Packing;

use crate::kv::LeaseId;

/// A key that keeps its lease.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tenancy {
    /// The revision that created the key in the original.
    pub(super) created: u64,
    pub(super) lease: LeaseId,
}

pub(super) type Pair = (Vec<u8>, Vec<u8>);

/// The keys are in memory, and the values in a temporary file.
pub(super) struct Spool {
    values: BufWriter<File>,
    length: u64,
    /// The offset and the length of each key's last value.
    keys: BTreeMap<Box<[u8]>, (u64, u32)>,
    tenants: Vec<(Tenancy, Box<[u8]>)>,
}

impl Spool {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            values: BufWriter::new(tempfile::tempfile()?),
            length: 0,
            keys: BTreeMap::new(),
            tenants: Vec::new(),
        })
    }

    pub(super) fn add(&mut self, key: Vec<u8>, value: &[u8], tenancy: Option<Tenancy>) -> io::Result<()> {
        self.tenants
            .extend(tenancy.map(|tenancy| (tenancy, key[..].into())));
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

    /// Keys with a lease come last, in the order of their creation, which decides who holds a lock.
    pub(super) fn into_pairs(mut self) -> io::Result<impl Iterator<Item = io::Result<(Pair, LeaseId)>>> {
        let values = self.values.into_inner()?;
        self.tenants.sort_by_key(|(tenancy, _)| tenancy.created);
        let take =
            |(tenancy, key): (Tenancy, Box<[u8]>)| Some((self.keys.remove_entry(&key)?, tenancy.lease));
        let leased = Vec::from_iter(self.tenants.into_iter().filter_map(take));
        let plain = self.keys.into_iter().map(|entry| (entry, LeaseId::NONE));
        Ok(plain.chain(leased).map(move |((key, (offset, length)), lease)| {
            let mut value = vec![0; length as usize];
            values
                .read_exact_at(&mut value, offset)
                .map(|()| ((key.into(), value), lease))
        }))
    }
}
