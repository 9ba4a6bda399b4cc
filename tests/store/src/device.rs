//! The disk. Blocks count from the first block of the store.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::format::Kind;
use ostrakon_core::server::stream::{Action, Transfer};
use ostrakon_core::{DiskError, DiskOutcome, Duration, Instant};

/// A transfer that is in flight, with the bytes of a write.
#[derive(Clone)]
pub struct PendingIo {
    /// The store's request.
    pub transfer: Transfer,
    /// The data to write, or the data read.
    pub bytes: Vec<u8>,
    /// When the store issued it.
    pub issued: Instant,
}

/// A share of the reads of one kind of block is bad.
#[derive(Clone, Debug)]
pub struct BadReads {
    /// The affected blocks.
    pub kind: Kind,
    /// `None` flips a bit instead.
    pub error: Option<DiskError>,
    /// The probability for each block read.
    pub percent: u8,
    /// Separate from the world's, so that these faults do not shift its draws.
    pub rng: Rng,
}

impl BadReads {
    fn inject(&mut self, bytes: &mut [u8]) -> Option<DiskError> {
        let mut is_bad = false;
        for block in bytes.chunks_mut(BLOCK_BYTES) {
            if block[10] == self.kind as u8 && self.rng.u8(..100) < self.percent {
                block[2000] ^= 1;
                is_bad = true;
            }
        }
        if is_bad { self.error } else { None }
    }
}

/// How long a slow block takes to fail.
const SLOW: Duration = Duration::from_secs(2);

/// What the disk does with a write, although it reports success.
#[derive(Clone, Copy, Debug)]
pub enum WriteFault {
    /// Nothing is written.
    Lost,
    /// The bytes land at this block.
    Misdirected(u64),
}

impl PendingIo {
    /// Whether it changes blocks.
    pub fn is_write(&self) -> bool {
        matches!(self.transfer.action, Action::Write | Action::WriteDurably)
    }
}

/// A disk with a volatile write cache, and the faults to inject.
#[derive(Clone, Default)]
pub struct Device {
    /// The content that a read returns.
    pub blocks: BTreeMap<u64, Vec<u8>>,
    /// The durable content of the blocks that were written since the last flush.
    before_flush: BTreeMap<u64, Vec<u8>>,
    /// Reads of these blocks fail until they are rewritten.
    pub unreadable: BTreeSet<u64>,
    /// Writes to these blocks fail.
    pub unwritable: BTreeSet<u64>,
    /// Blocks whose reads fail after a long time, with this error.
    pub slow: BTreeMap<u64, DiskError>,
    /// Every read fails with this error.
    pub outage: Option<DiskError>,
    /// No transfer completes before this time.
    pub stalls_until: Instant,
    /// The faults for the next writes of a kind of block.
    pub write_faults: Vec<(Kind, WriteFault)>,
    /// Transient read faults.
    pub bad_reads: Option<BadReads>,
    /// The number of blocks read.
    pub reads: u64,
    /// Every block that was read.
    pub read_blocks: BTreeSet<u64>,
}

impl Device {
    /// A block's content. An unwritten block is zero.
    pub fn block(&mut self, at: u64) -> &mut Vec<u8> {
        self.blocks.entry(at).or_insert_with(|| vec![0; BLOCK_BYTES])
    }

    fn slow_error(&self, transfer: Transfer) -> Option<DiskError> {
        if transfer.action != Action::Read {
            return None;
        }
        let mut slow = self
            .slow
            .range(transfer.first..transfer.first + u64::from(transfer.count));
        slow.next().map(|(_, &error)| error)
    }

    /// Whether the disk is still at work on a transfer.
    pub fn is_delayed(&self, io: &PendingIo, now: Instant) -> bool {
        now < self.stalls_until || self.slow_error(io.transfer).is_some() && now < io.issued + SLOW
    }

    /// Executes a transfer. The bytes of a read go into `io`.
    pub fn complete<'a>(&mut self, io: &'a mut PendingIo) -> DiskOutcome<'a> {
        let Transfer {
            action, first, count, ..
        } = io.transfer;
        if action == Action::Read
            && let Some(error) = self.slow_error(io.transfer).or(self.outage)
        {
            return DiskOutcome::Failed(error);
        }
        let is_hit = |(kind, _): &(Kind, WriteFault)| io.is_write() && io.bytes[10] == *kind as u8;
        let first = match self
            .write_faults
            .iter()
            .position(is_hit)
            .map(|index| self.write_faults.remove(index).1)
        {
            None => first,
            Some(WriteFault::Lost) => return DiskOutcome::Done,
            Some(WriteFault::Misdirected(elsewhere)) => elsewhere,
        };
        let blocks = first..first + u64::from(count);
        match action {
            Action::Read if blocks.clone().any(|at| self.unreadable.contains(&at)) => {
                return DiskOutcome::Failed(DiskError::Medium);
            }
            Action::Read => {
                self.reads += u64::from(count);
                self.read_blocks.extend(blocks.clone());
                for at in blocks {
                    io.bytes.extend_from_slice(self.block(at));
                }
                let error = self.bad_reads.as_mut().and_then(|bad| bad.inject(&mut io.bytes));
                return error.map_or(DiskOutcome::Read(&io.bytes), DiskOutcome::Failed);
            }
            Action::Flush => self.before_flush.clear(),
            _ if blocks.clone().any(|at| self.unwritable.contains(&at)) => {
                return DiskOutcome::Failed(DiskError::Medium);
            }
            Action::Write | Action::WriteDurably => {
                for (at, bytes) in blocks.zip(io.bytes.chunks(BLOCK_BYTES)) {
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
    pub fn tear(&mut self, io: &PendingIo, rng: &mut Rng) {
        for (at, bytes) in (io.transfer.first..).zip(io.bytes.chunks(BLOCK_BYTES)) {
            let all_or_none = [None, Some(true), Some(false)][rng.usize(..3)];
            for (old, new) in self
                .block(at)
                .chunks_mut(SECTOR_BYTES)
                .zip(bytes.chunks(SECTOR_BYTES))
            {
                if all_or_none.unwrap_or_else(|| rng.bool()) {
                    old.copy_from_slice(new);
                }
            }
        }
    }

    /// Loses some of the writes since the last flush.
    pub fn cut_power(&mut self, rng: &mut Rng) {
        for (at, old) in std::mem::take(&mut self.before_flush) {
            if rng.bool() {
                self.blocks.insert(at, old);
            }
        }
    }
}
