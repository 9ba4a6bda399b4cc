//! The result queue of one call or watch (`Job`). It reassembles response fragments into complete
//! entries, and holds them until the application reads them.
//!
//! Records are stored back to back as: header, key, NUL, value, NUL.

use super::job::Progress;
use super::{Change, Damage, Usage};

/// The header: kind (1 byte), key length (2) and value length (4).
const HEADER_BYTES: usize = 7;

/// The header, plus the NUL terminators that make the key and the value C strings.
const RECORD_OVERHEAD_BYTES: usize = HEADER_BYTES + 2;

#[derive(Clone, Copy)]
pub(super) enum RecordKind {
    Put,
    Delete,
    /// The value is the block number.
    DamagedBlock,
    LostKey,
    /// The keys from the record's key up to, but excluding, its value are lost.
    LostRange,
    /// The record's key and all higher keys are lost.
    LostTail,
    /// An entry that does not fit the buffer. The value is the length of the real one.
    Oversized,
    /// The end of a watched transaction.
    Committed,
    /// The value has the fields of a [`Usage`].
    Usage,
}

impl RecordKind {
    /// In the order of declaration, because `pop` uses a record's kind byte as the index.
    const ALL: [Self; 9] = [
        Self::Put,
        Self::Delete,
        Self::DamagedBlock,
        Self::LostKey,
        Self::LostRange,
        Self::LostTail,
        Self::Oversized,
        Self::Committed,
        Self::Usage,
    ];
}

/// Offsets into a buffer of records. The owner passes the same buffer to each call.
#[derive(Clone, Copy, Default)]
pub(super) struct ResultQueue {
    /// Start of the first unread record.
    next: usize,
    /// Start and end of the last complete record.
    last: usize,
    complete: usize,
    /// Write offset and remaining length of a partially received value.
    end: usize,
    missing: usize,
}

impl ResultQueue {
    pub(super) const fn is_empty(&self) -> bool {
        self.next == self.complete
    }

    /// Whether the buffer holds no complete record, read or unread.
    pub(super) const fn is_unused(&self) -> bool {
        self.complete == 0
    }

    pub(super) const fn awaits_value(&self) -> bool {
        self.missing > 0
    }

    /// Begins a record without its value. `None` if the whole record would not fit.
    pub(super) fn begin(
        &mut self,
        buffer: &mut [u8],
        kind: RecordKind,
        key: &[u8],
        value_bytes: u32,
    ) -> Option<()> {
        let length = (value_bytes as usize).checked_add(RECORD_OVERHEAD_BYTES + key.len())?;
        let record = buffer[self.complete..].get_mut(..length)?;

        record.fill(0);
        record[0] = kind as u8;
        record[1..3].copy_from_slice(&(key.len() as u16).to_le_bytes());
        record[3..HEADER_BYTES].copy_from_slice(&value_bytes.to_le_bytes());
        record[HEADER_BYTES..][..key.len()].copy_from_slice(key);

        self.end = self.complete + HEADER_BYTES + key.len() + 1;
        self.missing = value_bytes as usize;
        Some(())
    }

    /// Appends to the current record's value. Returns whether the record is now complete.
    pub(super) fn extend(&mut self, buffer: &mut [u8], bytes: &[u8]) -> bool {
        let length = bytes.len().min(self.missing);
        buffer[self.end..][..length].copy_from_slice(&bytes[..length]);
        self.end += length;
        self.missing -= length;

        if self.missing == 0 {
            self.last = self.complete;
            // The 1 is the value's NUL, which `begin` has already written.
            self.complete = self.end + 1;
        }
        self.missing == 0
    }

    /// Frees the records that were read. Must not be called while a record is incomplete.
    pub(super) fn reclaim(&mut self, buffer: &mut [u8]) {
        buffer.copy_within(self.next..self.complete, 0);
        *self = Self {
            complete: self.complete - self.next,
            ..Self::default()
        };
    }

    /// Frees the buffer if all records were read, but keeps [`last_key`](Self::last_key).
    pub(super) fn reclaim_but_last_key(&mut self, buffer: &mut [u8]) {
        if self.is_unused() || !self.is_empty() {
            return;
        }

        // Move the last record to the front without its value, and set its value length to 0. A listing
        // needs only that key, to resume after it.
        let length = RECORD_OVERHEAD_BYTES + self.last_key(buffer).len();
        buffer.copy_within(self.last..self.last + length, 0);
        buffer[3..HEADER_BYTES].fill(0);
        *self = Self {
            next: length,
            complete: length,
            ..Self::default()
        };
    }

    /// The key of the last complete record, unless [`reclaim`](Self::reclaim) was called since.
    pub(super) fn last_key<'a>(&self, buffer: &'a [u8]) -> &'a [u8] {
        key_and_value(&buffer[self.last..]).0
    }

    /// Appends a complete record. Returns `false` if it does not fit.
    pub(super) fn push(&mut self, buffer: &mut [u8], kind: RecordKind, key: &[u8], value: &[u8]) -> bool {
        self.reclaim(buffer);
        self.begin(buffer, kind, key, value.len() as u32).is_some() && self.extend(buffer, value)
    }

    /// Removes the next record if it is `Oversized`, and returns the length of its key and real value.
    pub(super) fn pop_oversized(&mut self, buffer: &[u8]) -> Option<usize> {
        if self.is_empty() || buffer[self.next] != RecordKind::Oversized as u8 {
            return None;
        }

        let (key, length) = key_and_value(&buffer[self.next..]);
        self.pop(buffer);
        Some(
            key.len()
                .saturating_add(length.try_into().map_or(0, u32::from_le_bytes) as usize),
        )
    }

    /// Removes the next record. The queue must not be empty.
    pub(super) fn pop<'a>(&mut self, buffer: &'a [u8]) -> Progress<'a> {
        debug_assert!(!self.is_empty(), "pop needs an unread record");
        let record = &buffer[self.next..self.complete];
        let (key, value) = key_and_value(record);

        self.next += RECORD_OVERHEAD_BYTES + key.len() + value.len();
        match RecordKind::ALL[usize::from(record[0])] {
            RecordKind::Put => Progress::Next(Change::Put { key, value }),
            RecordKind::Oversized => Progress::Pending,
            RecordKind::Delete => Progress::Next(Change::Delete { key }),
            RecordKind::Committed => Progress::Next(Change::Committed),
            RecordKind::Usage => {
                let (numbers, _) = value.as_chunks();
                Progress::Usage(Usage {
                    used_bytes: u64::from_le_bytes(numbers[0]),
                    capacity_bytes: u64::from_le_bytes(numbers[1]),
                    history_bytes: u64::from_le_bytes(numbers[2]),
                })
            }
            RecordKind::DamagedBlock => {
                Progress::Found(Damage::Block(value.try_into().map_or(0, u64::from_le_bytes)))
            }
            RecordKind::LostKey => Progress::Found(Damage::Key(key)),
            RecordKind::LostRange => Progress::Found(Damage::Keys {
                from: key,
                below: Some(value),
            }),
            RecordKind::LostTail => Progress::Found(Damage::Keys {
                from: key,
                below: None,
            }),
        }
    }
}

fn key_and_value(record: &[u8]) -> (&[u8], &[u8]) {
    let (header, rest) = record.split_at(HEADER_BYTES);
    let (key, rest) = rest.split_at(u16::from_le_bytes([header[1], header[2]]).into());
    let value_bytes = u32::from_le_bytes([header[3], header[4], header[5], header[6]]) as usize;
    (key, &rest[1..][..value_bytes])
}
