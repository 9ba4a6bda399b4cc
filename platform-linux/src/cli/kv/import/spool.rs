//! Buffers an import in temporary files until all of it is validated: the values in one file, and a
//! sorted index of the keys. Inserting in key order fills the tree's pages, which makes the required
//! space predictable.

use std::fs::File;
use std::io::{self, BufWriter, Write};

use crate::cli::kv::session::CommandError;
use crate::gateway_support::{Sorted, Sorter, Window};
use crate::kv::LeaseId;

const WRITE_BYTES: usize = 256 << 10;

pub(super) fn failed(error: io::Error) -> CommandError {
    CommandError::failed("cannot buffer the keys in a temporary file under TMPDIR", &error)
}

/// The lease that a key stays attached to.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaseAttachment {
    /// The key's create revision in the source.
    pub(super) created: u64,
    pub(super) lease: LeaseId,
}

/// A key, and the location of its value in the values file.
pub(super) struct SpooledKey {
    pub(super) key: Vec<u8>,
    offset: u64,
    pub(super) value_bytes: u32,
    pub(super) lease: LeaseId,
}

impl SpooledKey {
    fn decode((key, location): (Vec<u8>, Vec<u8>)) -> Self {
        let number = |index: usize| u64::from_be_bytes(location.as_chunks().0[index]);
        Self {
            key,
            offset: number(0),
            value_bytes: number(1) as u32,
            lease: LeaseId(number(2)),
        }
    }
}

pub(super) struct Spool {
    values: BufWriter<File>,
    length: u64,
    keys: Sorter,
    /// A second index of the leased keys, each prefixed with its create revision.
    leased: Sorter,
}

impl Spool {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            values: BufWriter::with_capacity(WRITE_BYTES, tempfile::tempfile()?),
            length: 0,
            keys: Sorter::default(),
            leased: Sorter::default(),
        })
    }

    /// A key with an attachment must be added only once.
    pub(super) fn add(
        &mut self,
        key: &[u8],
        value: &[u8],
        attachment: Option<LeaseAttachment>,
    ) -> io::Result<()> {
        let lease = attachment.map_or(LeaseId::NONE, |attachment| attachment.lease);
        let location = [self.length, value.len() as u64, lease.0].map(u64::to_be_bytes);
        self.keys.insert(key, location.as_flattened())?;
        if let Some(LeaseAttachment { created, .. }) = attachment {
            self.leased
                .insert(&[&created.to_be_bytes(), key].concat(), location.as_flattened())?;
        }
        self.length += value.len() as u64;
        self.values.write_all(value)
    }

    pub(super) fn finish(self) -> io::Result<(KeyIndex, Values)> {
        let index = KeyIndex {
            keys: self.keys.finish()?,
            leased: self.leased.finish()?,
        };
        let values = Values {
            file: self.values.into_inner()?,
            length: self.length,
        };
        Ok((index, values))
    }
}

pub(super) struct KeyIndex {
    keys: Sorted,
    leased: Sorted,
}

impl KeyIndex {
    pub(super) fn count(&self) -> u64 {
        self.keys.count()
    }

    pub(super) fn by_key(&mut self) -> impl Iterator<Item = Result<SpooledKey, CommandError>> {
        self.keys
            .iter()
            .map(|read| read.map(SpooledKey::decode).map_err(failed))
    }

    /// Keys with a lease come last, in the order of their creation, which decides who holds a lock.
    pub(super) fn in_order_of_puts(&mut self) -> impl Iterator<Item = Result<SpooledKey, CommandError>> {
        let plain = self.keys.iter().map(|read| read.map(SpooledKey::decode));
        let plain = plain.filter(|spooled| !spooled.as_ref().is_ok_and(|key| key.lease != LeaseId::NONE));
        let leased = |(mut key, location): (Vec<u8>, _)| {
            SpooledKey::decode((key.split_off(size_of::<u64>()), location))
        };
        let all = plain.chain(self.leased.iter().map(move |read| read.map(leased)));
        all.map(|spooled| spooled.map_err(failed))
    }
}

pub(super) struct Values {
    file: File,
    length: u64,
}

impl Values {
    pub(super) const fn are_all_empty(&self) -> bool {
        self.length == 0
    }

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
