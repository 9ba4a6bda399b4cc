//! The disk of an appliance, which may hold anything.

use std::collections::BTreeSet;

use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::{DiskError, DiskOutcome, DiskRequest, Duration, Instant};

use super::WRITE_TIME;
use crate::sim::dice::Dice;

/// The shared disk.
#[derive(Clone, Default)]
pub struct Disk {
    /// Its content.
    pub bytes: Vec<u8>,
    /// Blocks that give a medium error until they are written.
    pub unreadable: BTreeSet<u64>,
    /// Each request fails with this error.
    pub outage: Option<DiskError>,
    /// The writes so far.
    pub writes: u64,
    /// The writes of boards that were reset, and when they land.
    pub(super) late: Vec<(Instant, u64, Vec<u8>)>,
}

impl Disk {
    /// The bytes of one block.
    pub fn block(&mut self, at: u64) -> &mut [u8] {
        &mut self.bytes[at as usize * BLOCK_BYTES..][..BLOCK_BYTES]
    }

    /// The blocks that contain these bytes.
    pub fn blocks_with(&self, part: &[u8]) -> Vec<u64> {
        let has =
            |block: &[u8]| block.contains(&part[0]) && block.windows(part.len()).any(|found| found == part);
        Vec::from_iter(
            (0..)
                .zip(self.bytes.chunks(BLOCK_BYTES))
                .filter(|(_, block)| has(block))
                .map(|(at, _)| at),
        )
    }

    fn write(&mut self, first: u64, bytes: &[u8]) {
        self.writes += 1;
        for (at, block) in (first..).zip(bytes.chunks(BLOCK_BYTES)) {
            self.block(at).copy_from_slice(block);
            self.unreadable.remove(&at);
        }
    }

    pub(super) fn carry_out(&mut self, request: DiskRequest, buffer: &[u8]) -> DiskOutcome<'_> {
        match (request, self.outage) {
            (_, Some(error)) => return DiskOutcome::Failed(error),
            (DiskRequest::Read { first, count, .. }, _) => {
                let end = first.0 + u64::from(count);
                return match self
                    .bytes
                    .get(first.0 as usize * BLOCK_BYTES..end as usize * BLOCK_BYTES)
                {
                    _ if self.unreadable.range(first.0..end).next().is_some() => {
                        DiskOutcome::Failed(DiskError::Medium)
                    }
                    bytes => bytes.map_or(DiskOutcome::Failed(DiskError::Failed), DiskOutcome::Read),
                };
            }
            (DiskRequest::Write { first, count, .. }, _) => {
                self.write(first.0, &buffer[..count as usize * BLOCK_BYTES])
            }
            (DiskRequest::Flush { .. }, _) => {}
        }
        DiskOutcome::Done
    }

    /// The writer has died. Its write is lost, torn or late, or leaves a block unreadable.
    pub(super) fn interrupt(&mut self, now: Instant, first: u64, bytes: &[u8], dice: &mut Dice) {
        match dice.below(5) {
            0 => {}
            1 => {
                let old = self.bytes[first as usize * BLOCK_BYTES..].chunks_mut(SECTOR_BYTES);
                old.zip(bytes.chunks(SECTOR_BYTES))
                    .filter(|_| dice.one_in(2))
                    .for_each(|(old, new)| old.copy_from_slice(new));
            }
            2 => _ = self.unreadable.insert(first),
            _ => self
                .late
                .push((now + Duration(dice.below(WRITE_TIME.0)), first, bytes.into())),
        }
    }

    pub(super) fn land_late_writes(&mut self, now: Instant) {
        for (_, first, bytes) in Vec::from_iter(self.late.extract_if(.., |late| late.0 <= now)) {
            self.write(first, &bytes);
        }
    }
}
