//! The disk. Blocks count from the first block of the store.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::format::Kind;
use ostrakon_core::server::stream::{Action, Transfer};
use ostrakon_core::{DiskError, DiskOutcome, Duration, Instant};

/// A transfer that is in flight, with the bytes of a write.
#[derive(Clone)]
pub(crate) struct Flight {
    pub(crate) transfer: Transfer,
    pub(crate) bytes: Vec<u8>,
    pub(crate) issued: Instant,
}

/// A share of the reads of one kind of block is bad.
#[derive(Clone, Debug)]
pub(crate) struct BadReads {
    pub(crate) kind: Kind,
    /// `None` flips a bit instead.
    pub(crate) error: Option<DiskError>,
    pub(crate) percent: u8,
    pub(crate) rng: Rng,
}

impl BadReads {
    fn strike(&mut self, bytes: &mut [u8]) -> Option<DiskError> {
        let mut is_bad: bool = false;
        for block in bytes.chunks_mut(BLOCK_BYTES) {
            if block[10] == self.kind as u8 && self.rng.u8(..100) < self.percent {
                block[2000] ^= 1;
                is_bad = true;
            }
        }
        self.error.filter(|_| is_bad)
    }
}

/// How long a slow block takes to fail.
const SLOW: Duration = Duration::from_secs(2);

/// What the disk does with a write, although it reports success.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fate {
    Lost,
    /// The bytes land at this block.
    Misdirected(u64),
}

impl Flight {
    pub(crate) fn is_write(&self) -> bool {
        matches!(self.transfer.action, Action::Write | Action::WriteDurably)
    }
}

#[derive(Clone, Default)]
pub(crate) struct Device {
    pub(crate) blocks: BTreeMap<u64, Vec<u8>>,
    /// The durable content of the blocks that were written since the last flush.
    before_flush: BTreeMap<u64, Vec<u8>>,
    pub(crate) unreadable: BTreeSet<u64>,
    pub(crate) unwritable: BTreeSet<u64>,
    /// Blocks whose reads fail after a long time, with this error.
    pub(crate) slow: BTreeMap<u64, DiskError>,
    /// Every read fails with this error.
    pub(crate) outage: Option<DiskError>,
    /// No transfer completes before this time.
    pub(crate) stalls_until: Instant,
    /// The fates of the next writes of a kind of block.
    pub(crate) fates: Vec<(Kind, Fate)>,
    pub(crate) bad_reads: Option<BadReads>,
    pub(crate) reads: u64,
    pub(crate) read_blocks: BTreeSet<u64>,
}

impl Device {
    pub(crate) fn block(&mut self, at: u64) -> &mut Vec<u8> {
        self.blocks.entry(at).or_insert_with(|| vec![0; BLOCK_BYTES])
    }

    fn slow_error(&self, transfer: Transfer) -> Option<DiskError> {
        let mut slow = self
            .slow
            .range(transfer.first..transfer.first + u64::from(transfer.count));
        slow.next()
            .filter(|_| transfer.action == Action::Read)
            .map(|(_, &error)| error)
    }

    /// Whether the disk is still at work on a transfer.
    pub(crate) fn holds(&self, flight: &Flight, now: Instant) -> bool {
        now < self.stalls_until || self.slow_error(flight.transfer).is_some() && now < flight.issued + SLOW
    }

    /// Executes a transfer. The bytes of a read go into the flight.
    pub(crate) fn complete<'a>(&mut self, flight: &'a mut Flight) -> DiskOutcome<'a> {
        let Transfer {
            action, first, count, ..
        } = flight.transfer;
        if let Some(error) = self
            .slow_error(flight.transfer)
            .or(self.outage.filter(|_| action == Action::Read))
        {
            return DiskOutcome::Failed(error);
        }
        let is_hit = |(kind, _): &(Kind, Fate)| flight.is_write() && flight.bytes[10] == *kind as u8;
        let first = match self
            .fates
            .iter()
            .position(is_hit)
            .map(|index| self.fates.remove(index).1)
        {
            None => first,
            Some(Fate::Lost) => return DiskOutcome::Done,
            Some(Fate::Misdirected(elsewhere)) => elsewhere,
        };
        let blocks = first..first + u64::from(count);
        match action {
            Action::Read if blocks.clone().any(|at| self.unreadable.contains(&at)) => {
                return DiskOutcome::Failed(DiskError::Medium);
            }
            Action::Read => {
                self.reads += u64::from(count);
                self.read_blocks.extend(blocks.clone());
                blocks.for_each(|at| flight.bytes.extend_from_slice(self.block(at)));
                let error: Option<DiskError> = self
                    .bad_reads
                    .as_mut()
                    .and_then(|bad| bad.strike(&mut flight.bytes));
                return error.map_or(DiskOutcome::Read(&flight.bytes), DiskOutcome::Failed);
            }
            Action::Flush => self.before_flush.clear(),
            _ if blocks.clone().any(|at| self.unwritable.contains(&at)) => {
                return DiskOutcome::Failed(DiskError::Medium);
            }
            Action::Write | Action::WriteDurably => {
                for (at, bytes) in blocks.zip(flight.bytes.chunks(BLOCK_BYTES)) {
                    let old = std::mem::replace(self.block(at), bytes.to_vec());
                    match action {
                        Action::Write => _ = self.before_flush.entry(at).or_insert(old),
                        _ => _ = self.before_flush.remove(&at),
                    }
                    self.unreadable.remove(&at);
                    self.slow.remove(&at);
                }
            }
        }
        DiskOutcome::Done
    }

    /// Writes only some sectors.
    pub(crate) fn tear(&mut self, flight: &Flight, rng: &mut Rng) {
        for (at, bytes) in (flight.transfer.first..).zip(flight.bytes.chunks(BLOCK_BYTES)) {
            let whole = [None, Some(true), Some(false)][rng.usize(..3)];
            for (old, new) in self
                .block(at)
                .chunks_mut(SECTOR_BYTES)
                .zip(bytes.chunks(SECTOR_BYTES))
            {
                if whole.unwrap_or_else(|| rng.bool()) {
                    old.copy_from_slice(new);
                }
            }
        }
    }

    /// Loses some of the writes since the last flush.
    pub(crate) fn cut_power(&mut self, rng: &mut Rng) {
        let unflushed = std::mem::take(&mut self.before_flush);
        self.blocks.extend(unflushed.into_iter().filter(|_| rng.bool()));
    }
}
