//! The card's volatile write cache.

use std::collections::BTreeMap;
use std::ops::Range;

use ostrakon_kit::bounds::SECTOR_BYTES;
use ostrakon_kit::rand_core::Rng;
use ostrakon_kit::volume::Slot;

struct DirtySector {
    writer: Slot,
    durable: Vec<u8>,
}

/// The card's bytes always show the newest writes. This keeps what a power cut could bring back.
#[derive(Default)]
pub(super) struct WriteCache {
    /// By their offset.
    dirty: BTreeMap<usize, DirtySector>,
}

impl WriteCache {
    /// `old` is the content that a write at `offset` is about to replace.
    pub(super) fn note_write(&mut self, writer: Slot, offset: usize, old: &[u8]) {
        for (number, sector) in old.chunks(SECTOR_BYTES).enumerate() {
            let entry = self.dirty.entry(offset + number * SECTOR_BYTES);
            let dirty = entry.or_insert_with(|| DirtySector {
                writer,
                durable: sector.to_vec(),
            });
            dirty.writer = writer;
        }
    }

    /// ostrakon assumes that what one board has read of the other's writes is durable.
    pub(super) fn note_read(&mut self, reader: Slot, range: &Range<usize>) {
        self.dirty
            .retain(|offset, sector| sector.writer == reader || !range.contains(offset));
    }

    pub(super) fn flush(&mut self) {
        self.dirty.clear();
    }

    /// Undoes a random half of the writes that were not flushed.
    pub(super) fn lose_power(&mut self, card: &mut [u8], random: &mut impl Rng) {
        for (offset, DirtySector { durable, .. }) in std::mem::take(&mut self.dirty) {
            if random.next_u32().is_multiple_of(2) {
                card[offset..][..durable.len()].copy_from_slice(&durable);
            }
        }
    }
}
