//! Adapts the engine's `Progress` stream to the callbacks and return values of the public API. Shared by
//! the blocking `Node` and the async `Handle`.

use super::job::Progress;
use super::{Change, Damage, Error, Usage};

pub(super) fn entry_visitor(mut visit: impl FnMut(&[u8], &[u8])) -> impl FnMut(Progress<'_>) {
    move |progress| {
        if let Progress::Next(Change::Put { key, value }) = progress {
            visit(key, value);
        }
    }
}

pub(super) fn damage_visitor(mut visit: impl FnMut(Damage<'_>)) -> impl FnMut(Progress<'_>) {
    move |progress| {
        if let Progress::Found(damage) = progress {
            visit(damage);
        }
    }
}

pub(super) fn usage_visitor(usage: &mut Usage) -> impl FnMut(Progress<'_>) {
    move |progress| {
        if let Progress::Usage(found) = progress {
            *usage = found;
        }
    }
}

/// Copies the result of a get into the caller's buffer, and records its length even if it does not fit.
pub(super) struct ValueBuffer<'a> {
    buffer: &'a mut [u8],
    length: Option<usize>,
}

impl<'a> ValueBuffer<'a> {
    pub(super) const fn new(buffer: &'a mut [u8]) -> Self {
        Self { buffer, length: None }
    }

    pub(super) fn set(&mut self, value: &[u8]) {
        self.length = Some(value.len());
        if let Some(target) = self.buffer.get_mut(..value.len()) {
            target.copy_from_slice(value);
        }
    }

    pub(super) fn finish(self) -> Result<Option<&'a [u8]>, Error> {
        let buffer = self.buffer;
        let value = |needed: usize| buffer.get(..needed).ok_or(Error::BufferTooSmall { needed });
        self.length.map(value).transpose()
    }
}

/// Copies a watch event out of the engine, for a reader that runs concurrently with the node.
pub(super) fn copy_change<'a>(
    progress: Progress<'_>,
    buffer: &'a mut [u8],
) -> Result<Option<Change<'a>>, Error> {
    let Progress::Next(change) = progress else {
        return Ok(None);
    };
    Ok(Some(match change {
        Change::Put { key, value } => {
            let (key, value) = copy_entry(key, value, buffer)?;
            Change::Put { key, value }
        }
        Change::Delete { key } => Change::Delete {
            key: copy_entry(key, &[], buffer)?.0,
        },
        Change::Reset => Change::Reset,
        Change::Synced => Change::Synced,
        Change::Committed => Change::Committed,
    }))
}

/// Copies a key and its value into `buffer`, and returns both copies.
fn copy_entry<'a>(key: &[u8], value: &[u8], buffer: &'a mut [u8]) -> Result<(&'a [u8], &'a [u8]), Error> {
    let needed = key.len() + value.len();
    let target = buffer.get_mut(..needed).ok_or(Error::BufferTooSmall { needed })?;

    let (key_copy, value_copy) = target.split_at_mut(key.len());
    key_copy.copy_from_slice(key);
    value_copy.copy_from_slice(value);
    Ok((key_copy, value_copy))
}
