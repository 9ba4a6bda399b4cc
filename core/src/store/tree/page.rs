//! The slotted page format of the B+tree, both in the cache and on disk.
//!
//! Slots grow from the head of the page, in key order, and each has the offset of one row. Rows grow from
//! the end, in any order and without gaps. So an insertion moves only slots, and the free space is always
//! contiguous. A row of an inner page has a [`Link`] as its value, and the lowest key that this child may
//! hold as its key. The first row's key is ignored.
//!
//! A row is the length of its key and that of its value, as two bytes each, then the key and the value.
//!
//! The methods trust a page's offsets and lengths. A page from the device must pass [`Page::is_valid`]
//! first, or wrong bytes could cause a panic.

use zerocopy::little_endian::{U16, U32};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned, transmute_mut, transmute_ref};

use crate::bounds::BLOCK_BYTES;
use crate::format::header::HEADER_BYTES;
use crate::store::limits::{Block, DEPTH_LIMIT, ROW_KEY_BYTES_MAX};

/// Bytes for slots and rows. The page's own fields take 16 bytes after the block header.
pub(in crate::store) const PAGE_CAPACITY: usize = BLOCK_BYTES - HEADER_BYTES - 16;

/// The most that a row may take, with its slot. So both halves of a split always fit.
pub(in crate::store) const ROW_BYTES_MAX: usize = PAGE_CAPACITY / 3;

const SLOT_BYTES: usize = 2;
const ROW_HEADER_BYTES: usize = 4;

/// Says whether the key and the value of a row are valid.
pub(in crate::store) type RowTest = fn(&[u8], &[u8]) -> bool;

/// A pointer to a B+tree page.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
#[non_exhaustive]
pub struct Link {
    /// The page number.
    pub place: u32,
    /// The *checkpoint tag*: identifies the checkpoint that wrote the page. If that write was lost, the
    /// block may still hold an older page with a valid checksum, and only the tag exposes it.
    pub birth: u32,
}

impl Link {
    /// The value of a row in an inner page.
    pub const fn to_bytes(self) -> [u8; 8] {
        ((self.birth as u64) << 32 | self.place as u64).to_le_bytes()
    }
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(in crate::store) struct Page {
    header: [u8; HEADER_BYTES],
    /// The checkpoint tag, which must match [`Link::birth`].
    pub(in crate::store) birth: U32,
    /// 0 for a leaf.
    pub(in crate::store) level: u8,
    reserved_69: u8,
    count: U16,
    /// The offset of the first row in `body`.
    rows_from: U16,
    /// The index after the last inserted row, to detect sequential inserts.
    next_insert: U16,
    reserved_76: [u8; 4],
    body: [u8; PAGE_CAPACITY],
}

/// Bytes that a row takes, with its slot.
pub(in crate::store) const fn row_bytes(key: usize, value: usize) -> usize {
    SLOT_BYTES + ROW_HEADER_BYTES + key + value
}

impl Page {
    pub(in crate::store) fn of(block: &Block) -> &Self {
        transmute_ref!(block)
    }

    pub(in crate::store) fn of_mut(block: &mut Block) -> &mut Self {
        transmute_mut!(block)
    }

    /// Makes this an empty page.
    pub(in crate::store) fn clear(&mut self, level: u8, birth: u32) {
        self.as_mut_bytes().fill(0);
        self.level = level;
        self.birth = birth.into();
        self.rows_from = (PAGE_CAPACITY as u16).into();
    }

    pub(super) fn count(&self) -> usize {
        self.count.get().into()
    }

    pub(super) fn used(&self) -> usize {
        self.count() * SLOT_BYTES + PAGE_CAPACITY - usize::from(self.rows_from.get())
    }

    fn u16_at(&self, offset: usize) -> usize {
        u16::from_le_bytes([self.body[offset], self.body[offset + 1]]).into()
    }

    fn set_u16(&mut self, offset: usize, number: usize) {
        self.body[offset..offset + 2].copy_from_slice(&(number as u16).to_le_bytes());
    }

    fn offset(&self, index: usize) -> usize {
        self.u16_at(index * SLOT_BYTES)
    }

    pub(super) fn key(&self, index: usize) -> &[u8] {
        let offset = self.offset(index);
        &self.body[offset + ROW_HEADER_BYTES..][..self.u16_at(offset)]
    }

    fn value_range(&self, index: usize) -> core::ops::Range<usize> {
        let offset = self.offset(index);
        let start = offset + ROW_HEADER_BYTES + self.u16_at(offset);
        start..start + self.u16_at(offset + 2)
    }

    pub(super) fn value(&self, index: usize) -> &[u8] {
        &self.body[self.value_range(index)]
    }

    pub(super) fn value_mut(&mut self, index: usize) -> &mut [u8] {
        let range = self.value_range(index);
        &mut self.body[range]
    }

    pub(super) fn bytes_of(&self, index: usize) -> usize {
        row_bytes(self.key(index).len(), self.value(index).len())
    }

    pub(super) fn link(&self, index: usize) -> Link {
        let number = self.value(index).try_into().map_or(0, u64::from_le_bytes);
        Link {
            place: number as u32,
            birth: (number >> 32) as u32,
        }
    }

    pub(super) fn set_link(&mut self, index: usize, link: Link) {
        self.value_mut(index).copy_from_slice(&link.to_bytes());
    }

    /// In a leaf, the index of the first row that is not below this key. In an inner page, the index
    /// of the child that the key belongs to. The search is shortest if `guess` is right.
    pub(super) fn search(&self, key: &[u8], guess: usize) -> usize {
        // An inner page's first key is ignored, so its search starts at row 1.
        let inner = usize::from(self.level > 0);
        let mut low = inner;
        let mut high = self.count();
        let mut guesses = [guess, guess + 1, guess.wrapping_sub(1)].into_iter();
        while low < high {
            let guessed = guesses.find(|index| (low..high).contains(index));
            let middle = guessed.unwrap_or(low.midpoint(high));
            match self.key(middle).cmp(key) {
                core::cmp::Ordering::Less => low = middle + 1,
                core::cmp::Ordering::Equal => return middle,
                core::cmp::Ordering::Greater => high = middle,
            }
        }

        // `low` is the first row above the key. In an inner page, the child before it covers the key.
        low - inner
    }

    pub(super) fn has(&self, index: usize, key: &[u8]) -> bool {
        index < self.count() && self.key(index) == key
    }

    /// Inserts a row that fits.
    pub(super) fn insert(&mut self, index: usize, key: &[u8], value: &[u8]) {
        assert!(
            self.used() + row_bytes(key.len(), value.len()) <= PAGE_CAPACITY,
            "the row fits"
        );

        let count = self.count();
        let end = usize::from(self.rows_from.get());
        let offset = end - ROW_HEADER_BYTES - key.len() - value.len();
        self.body
            .copy_within(index * SLOT_BYTES..count * SLOT_BYTES, (index + 1) * SLOT_BYTES);
        self.set_u16(index * SLOT_BYTES, offset);
        self.set_u16(offset, key.len());
        self.set_u16(offset + 2, value.len());
        self.body[offset + ROW_HEADER_BYTES..][..key.len()].copy_from_slice(key);
        self.body[end - value.len()..end].copy_from_slice(value);

        self.count = (count as u16 + 1).into();
        self.rows_from = (offset as u16).into();
        self.next_insert = (index as u16 + 1).into();
    }

    pub(super) fn remove(&mut self, index: usize) {
        let count = self.count() - 1;
        let from = usize::from(self.rows_from.get());
        let offset = self.offset(index);
        let length = self.bytes_of(index) - SLOT_BYTES;

        // Close the gap by moving up the rows that lie before it. Their slots are corrected below.
        self.body.copy_within(from..offset, from + length);
        self.body[from..from + length].fill(0);

        self.body.copy_within(
            (index + 1) * SLOT_BYTES..(count + 1) * SLOT_BYTES,
            index * SLOT_BYTES,
        );
        for slot in self.body[..count * SLOT_BYTES].as_chunks_mut().0 {
            let other = u16::from_le_bytes(*slot);
            let shift = if other < offset as u16 { length as u16 } else { 0 };
            *slot = (other + shift).to_le_bytes();
        }

        self.count = (count as u16).into();
        self.rows_from = ((from + length) as u16).into();
    }

    /// Copies the rows of `other` from `first` on, and inserts them at `index`.
    pub(super) fn copy_rows(&mut self, index: usize, other: &Self, first: usize) {
        for (index, row) in (index..).zip(first..other.count()) {
            self.insert(index, other.key(row), other.value(row));
        }
    }

    /// Inserts a row that does not fit, and moves the later rows to the empty page `right`.
    pub(super) fn split(&mut self, right: &mut Self, index: usize, key: &[u8], value: &[u8]) {
        let kept = self.rows_to_keep(index, row_bytes(key.len(), value.len()));
        // `kept` includes the new row if that stays in this page.
        let first_moved = kept - usize::from(index < kept);
        right.copy_rows(0, self, first_moved);
        for row in (first_moved..self.count()).rev() {
            self.remove(row);
        }

        match index.checked_sub(kept) {
            None => self.insert(index, key, value),
            Some(index) => right.insert(index, key, value),
        }
    }

    /// How many rows a split leaves in this page. The new row counts, too.
    fn rows_to_keep(&self, index: usize, new_bytes: usize) -> usize {
        let before: usize = (0..index).map(|row| self.bytes_of(row)).sum();
        if index == self.next_insert.get().into() && before >= PAGE_CAPACITY / 2 {
            // Sequential inserts: split at the new row, because the left page is unlikely to get more.
            return index + usize::from(before + new_bytes <= PAGE_CAPACITY);
        }

        let old = |rows: core::ops::Range<usize>| rows.map(|row| self.bytes_of(row));
        let all = old(0..index).chain([new_bytes]).chain(old(index..self.count()));
        let half = (self.used() + new_bytes) / 2;
        let mut sum = 0;
        let kept = all.take_while(|bytes| {
            sum += bytes;
            // A row stays if its midpoint lies in the first half of all the bytes.
            sum - bytes / 2 <= half
        });
        // Both pages get at least one row, because the parent's separator is taken from their keys.
        kept.count().clamp(1, self.count())
    }

    /// Whether this is an inner page, or a leaf whose rows all pass the test.
    pub(in crate::store) fn has_only(&self, is_valid: RowTest) -> bool {
        self.level > 0 || (0..self.count()).all(|index| is_valid(self.key(index), self.value(index)))
    }

    /// Whether this is the page that a link names, and is valid.
    pub(in crate::store) fn is_page_of(&self, link: Link) -> bool {
        self.birth == link.birth && self.is_valid()
    }

    /// Validates the structure that all other methods rely on. A checksum does not prove it.
    pub(super) fn is_valid(&self) -> bool {
        let count = self.count();
        let from = usize::from(self.rows_from.get());
        let inner = usize::from(self.level > 0);
        let header_fits =
            usize::from(self.level) < DEPTH_LIMIT && (count * SLOT_BYTES..=PAGE_CAPACITY).contains(&from);
        let is_sorted = || (inner + 1..count).all(|index| self.key(index - 1) < self.key(index));
        header_fits && count >= inner && self.has_a_slot_for_each_row() && is_sorted()
    }

    /// Whether the rows fill their area exactly, and each has exactly one slot. Otherwise `remove` could
    /// move bytes that another slot refers to.
    fn has_a_slot_for_each_row(&self) -> bool {
        // One bit for each offset at which a row starts.
        let mut starts = [0_u8; PAGE_CAPACITY / 8];
        let mut offset = usize::from(self.rows_from.get());
        let mut rows = 0;
        while offset + ROW_HEADER_BYTES <= PAGE_CAPACITY {
            let key = self.u16_at(offset);
            let value = self.u16_at(offset + 2);
            let is_link = self.level == 0 || value == size_of::<u64>();
            if key > ROW_KEY_BYTES_MAX || row_bytes(key, value) > ROW_BYTES_MAX || !is_link {
                return false;
            }
            starts[offset / 8] |= 1 << (offset % 8);
            offset = offset + ROW_HEADER_BYTES + key + value;
            rows += 1;
        }

        // Each slot must find its offset's bit set, and clears it, so that no two slots share a row.
        let mut claim = |offset: usize| {
            let byte = starts.get_mut(offset / 8);
            let bit = 1 << (offset % 8);
            byte.is_some_and(|byte| core::mem::replace(byte, *byte & !bit) & bit != 0)
        };
        offset == PAGE_CAPACITY && rows == self.count() && (0..rows).all(|index| claim(self.offset(index)))
    }
}

#[cfg(test)]
mod tests;
