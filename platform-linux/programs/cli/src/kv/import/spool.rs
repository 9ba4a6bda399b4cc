//! Buffers an import in temporary files until all of it is validated: the values in one file, and a
//! sorted index of the keys. Inserting in key order fills the tree's pages, which makes the required
//! space predictable.

use std::fs::File;
use std::io::{self, BufWriter, Write};

use ostrakon_host::kv::LeaseId;
use ostrakon_offline::sorted::{Sorted, Sorter};
use ostrakon_offline::window::Window;

use crate::kv::session::CommandError;

const WRITE_BYTES: usize = 256 << 10;

pub(super) fn failed(error: io::Error) -> CommandError {
    let directory = tempfile::env::temp_dir();
    let what = format!(
        "cannot buffer the keys in a temporary file in {} (see TMPDIR)",
        directory.display()
    );
    CommandError::failed(&what, &error)
}

/// The keys whose last line has a lease that the input lacks.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Skipped {
    /// Keys on the session lease of a node (a mount). They are never restored, because that node does not
    /// exist in the new store.
    pub(super) of_mounts: u64,
    pub(super) of_leases: u64,
}

/// In place of an offset, this marks a skipped key. It stays in the index, to replace earlier values.
const SKIPPED: u64 = u64::MAX;

/// A key, and the location of its value in the values file.
pub(super) struct SpooledKey {
    pub(super) key: Vec<u8>,
    offset: u64,
    pub(super) value_bytes: u32,
    pub(super) lease: LeaseId,
    /// The key's create revision in the source.
    created: u64,
}

impl SpooledKey {
    /// Takes an index entry. Its `location` has four big-endian numbers, as [`Spool::add`] writes them.
    fn decode((key, location): (Vec<u8>, Vec<u8>)) -> Self {
        let number = |index: usize| u64::from_be_bytes(location.as_chunks().0[index]);
        Self {
            key,
            offset: number(0),
            value_bytes: number(1) as u32,
            lease: LeaseId(number(2)),
            created: number(3),
        }
    }
}

pub(super) struct Spool {
    values: BufWriter<File>,
    length: u64,
    /// The last entry of a key wins.
    keys: Sorter,
    has_leased_keys: bool,
}

impl Spool {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            values: BufWriter::with_capacity(WRITE_BYTES, tempfile::tempfile()?),
            length: 0,
            keys: Sorter::default(),
            has_leased_keys: false,
        })
    }

    pub(super) fn add(&mut self, key: &[u8], value: &[u8], lease: LeaseId, created: u64) -> io::Result<()> {
        let location = [self.length, value.len() as u64, lease.0, created].map(u64::to_be_bytes);
        self.keys.insert(key, location.as_flattened())?;
        self.has_leased_keys |= lease != LeaseId::NONE;
        self.length += value.len() as u64;
        self.values.write_all(value)
    }

    /// Leaves a leased key out, with any value that it had on an earlier line.
    pub(super) fn skip(&mut self, key: &[u8], lease: LeaseId) -> io::Result<()> {
        self.has_leased_keys = true;
        let location = [SKIPPED, 0, lease.0, 0].map(u64::to_be_bytes);
        self.keys.insert(key, location.as_flattened())
    }

    pub(super) fn finish(self) -> io::Result<(KeyIndex, Values)> {
        let mut keys = self.keys.finish()?;
        let mut leased = Sorter::default();
        let mut skipped = Skipped::default();
        if self.has_leased_keys {
            for entry in keys.iter() {
                let (key, location) = entry?;
                let spooled = SpooledKey::decode((key, location.clone()));
                if spooled.offset == SKIPPED && spooled.lease.is_of_mount() {
                    skipped.of_mounts += 1;
                } else if spooled.offset == SKIPPED {
                    skipped.of_leases += 1;
                } else if spooled.lease != LeaseId::NONE {
                    leased.insert(
                        &[&spooled.created.to_be_bytes()[..], &spooled.key].concat(),
                        &location,
                    )?;
                }
            }
        }

        let index = KeyIndex {
            keys,
            leased: leased.finish()?,
            skipped,
        };
        let values = Values {
            file: self.values.into_inner()?,
        };
        Ok((index, values))
    }
}

pub(super) struct KeyIndex {
    keys: Sorted,
    /// A second index of the leased keys, each prefixed with its create revision.
    leased: Sorted,
    pub(super) skipped: Skipped,
}

impl KeyIndex {
    /// The number of keys to import.
    pub(super) fn count(&self) -> u64 {
        self.keys.count() - self.skipped.of_mounts - self.skipped.of_leases
    }

    pub(super) fn by_key(&mut self) -> impl Iterator<Item = Result<SpooledKey, CommandError>> {
        self.keys
            .iter()
            .map(|read| read.map(SpooledKey::decode).map_err(failed))
            .filter(|spooled| !spooled.as_ref().is_ok_and(|key| key.offset == SKIPPED))
    }

    /// Keys with a lease come last, in the order of their creation, which decides who holds a lock.
    pub(super) fn in_order_of_puts(&mut self) -> impl Iterator<Item = Result<SpooledKey, CommandError>> {
        let plain = self.keys.iter().map(|read| read.map(SpooledKey::decode));
        // This also drops the skipped keys, because each of them has a lease.
        let plain = plain.filter(|spooled| !spooled.as_ref().is_ok_and(|key| key.lease != LeaseId::NONE));
        // Remove the create revision, by which the second index is sorted, from the front of the key.
        let leased = |(mut key, location): (Vec<u8>, _)| {
            SpooledKey::decode((key.split_off(size_of::<u64>()), location))
        };
        let all = plain.chain(self.leased.iter().map(move |read| read.map(leased)));
        all.map(|spooled| spooled.map_err(failed))
    }
}

pub(super) struct Values {
    file: File,
}

impl Values {
    pub(super) fn reader(
        &self,
    ) -> Result<impl FnMut(&SpooledKey) -> Result<Vec<u8>, CommandError>, CommandError> {
        let mut window: Window<'_> = Window::new(&self.file).map_err(failed)?;
        Ok(move |spooled: &SpooledKey| {
            window
                .read(spooled.offset, spooled.value_bytes as usize)
                .map(<[u8]>::to_vec)
                .map_err(failed)
        })
    }
}
