//! The card and the FRAM: their content, their timing, and torn writes.

use std::collections::BTreeMap;
use std::ops::Range;

use ostrakon_kit::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_kit::rand_core::Rng;
use ostrakon_kit::volume::Slot;
use ostrakon_kit::{DiskError, Duration, Instant};

use super::cache::WriteCache;
use super::{Power, Seconds, World, peer};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Device {
    Card,
    Fram,
}

/// The time without a medium while another is fitted. No hand is faster.
const SWAP_TIME: Duration = Duration::from_millis(100);

/// How the card and the FRAM fail.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum MediumFault {
    /// Each request fails at once.
    Fails,
    /// Each request holds the bus until its limit, and times out. A write sometimes lands all the same.
    TimesOut,
    /// Reads work, and writes fail.
    ReadOnly,
    /// The medium works and fails in turns, as with a loose contact. A failed write sometimes lands all the same.
    Flaps {
        /// How long it works.
        up: Duration,
        /// How long it fails.
        down: Duration,
    },
    /// Noise on the bus makes some reads fail.
    ReadErrors {
        /// The share of the reads that it hits.
        percent: u32,
    },
    /// Noise on the bus flips one bit in some reads, which still report success.
    BitFlips {
        /// The share of the reads that it hits.
        percent: u32,
    },
}

/// How a block of the card fails. The affected requests report a medium error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum BadBlock {
    /// Reads fail until the block is written.
    Unreadable,
    /// Writes fail permanently, and the block keeps its content.
    Unwritable,
}

impl MediumFault {
    fn affects(self, now: Instant, is_write: bool, random: &mut impl Rng) -> bool {
        match self {
            Self::Fails | Self::TimesOut => true,
            Self::ReadOnly => is_write,
            Self::Flaps { up, down } => now.0 % (up + down).0.max(1) >= up.0,
            Self::ReadErrors { percent } | Self::BitFlips { percent } => {
                !is_write && random.next_u32() % 100 < percent
            }
        }
    }
}

/// What both boards have transferred to and from the card, in blocks of 4,096 bytes.
#[derive(Clone, Default, Debug)]
#[non_exhaustive]
pub struct Traffic {
    /// The blocks read.
    pub reads: u64,
    /// The number of writes of each block, by its position.
    pub writes: Vec<u64>,
}

struct WriteInFlight {
    writer: Slot,
    /// It has outlived its board's reset, so no further reset tears it.
    is_late: bool,
    ends_at: Instant,
    offset: usize,
    bytes: Vec<u8>,
}

pub(crate) struct Storage {
    pub(crate) bytes: Vec<u8>,
    traffic: Traffic,
    bus_free_at: Instant,
    /// In the order of their ends. A write completes even if its board hangs, or drops its future.
    in_flight: Vec<WriteInFlight>,
    cache: Option<WriteCache>,
    pub(crate) bad_blocks: BTreeMap<usize, BadBlock>,
}

/// A request that has begun.
pub(crate) struct Request {
    pub(crate) ends_at: Instant,
    pub(crate) outcome: Result<Range<usize>, DiskError>,
    /// The position of the bit that noise flips in a read.
    pub(crate) flipped_bit: Option<usize>,
}

fn blocks(range: &Range<usize>) -> Range<usize> {
    range.start / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES)
}

impl Storage {
    pub(super) fn new(length: usize, has_write_cache: bool) -> Self {
        let mut storage = Self {
            bytes: vec![0; length],
            traffic: Traffic::default(),
            bus_free_at: Instant(0),
            in_flight: Vec::new(),
            cache: has_write_cache.then(WriteCache::default),
            bad_blocks: BTreeMap::new(),
        };
        // This sizes the write counters for the storage.
        storage.take_traffic();
        storage
    }

    pub(crate) fn take_traffic(&mut self) -> Traffic {
        let writes = vec![0; self.bytes.len().div_ceil(BLOCK_BYTES)];
        std::mem::replace(&mut self.traffic, Traffic { reads: 0, writes })
    }

    pub(super) fn complete_writes(&mut self, now: Instant) {
        while self.in_flight.first().is_some_and(|write| write.ends_at <= now) {
            let write = self.in_flight.remove(0);
            let range = write.offset..write.offset + write.bytes.len();

            for block in blocks(&range) {
                if self.bad_blocks.get(&block) == Some(&BadBlock::Unreadable) {
                    self.bad_blocks.remove(&block);
                }
            }
            if let Some(cache) = &mut self.cache {
                cache.note_write(write.writer, write.offset, &self.bytes[range.clone()]);
            }
            self.bytes[range].copy_from_slice(&write.bytes);
        }
    }

    /// Completes a read.
    pub(crate) fn read(&mut self, reader: Slot, range: Range<usize>) -> &[u8] {
        if let Some(cache) = &mut self.cache {
            cache.note_read(reader, &range);
        }
        &self.bytes[range]
    }

    fn queue_write(&mut self, write: WriteInFlight) {
        let position = self
            .in_flight
            .partition_point(|earlier| earlier.ends_at <= write.ends_at);
        self.in_flight.insert(position, write);
    }

    fn fail_on_bad_block(&self, request: &mut Request, kind: BadBlock) {
        if let Ok(range) = &request.outcome
            && (self.bad_blocks.range(blocks(range))).any(|(_, &found)| found == kind)
        {
            request.outcome = Err(DiskError::Medium);
        }
    }
}

impl World {
    pub(crate) const fn storage(&mut self, device: Device) -> &mut Storage {
        match device {
            Device::Card => &mut self.card,
            Device::Fram => &mut self.fram,
        }
    }

    pub(crate) fn begin_read(
        &mut self,
        slot: Slot,
        device: Device,
        offset: u64,
        length: usize,
        limit: Duration,
    ) -> Request {
        let time = match device {
            Device::Card => self.setup.card_read.of(length),
            Device::Fram => self.setup.fram_transfer.of(length),
        };

        // A flipped bit goes unnoticed, so the request itself has no fault.
        let mut fault = self.fault_of_request(slot, false);
        let flips = fault.take_if(|fault| matches!(fault, MediumFault::BitFlips { .. }));
        let mut request = self.begin_request(fault, device, offset, length, time, limit);
        if flips.is_some() && length > 0 {
            request.flipped_bit = Some(self.random.next_u32() as usize % (8 * length));
        }

        self.storage(device)
            .fail_on_bad_block(&mut request, BadBlock::Unreadable);
        if let Ok(range) = &request.outcome {
            self.storage(device).traffic.reads += blocks(range).len() as u64;
        }
        request
    }

    /// The board has lost its power on return, if this is the write to cut.
    pub(crate) fn begin_write(
        &mut self,
        slot: Slot,
        device: Device,
        offset: u64,
        bytes: &[u8],
        limit: Duration,
    ) -> Request {
        let time = match device {
            Device::Card => self.setup.card_write.of(bytes.len()),
            Device::Fram => self.setup.fram_transfer.of(bytes.len()),
        };
        let fault = self.fault_of_request(slot, true);
        let mut request = self.begin_request(fault, device, offset, bytes.len(), time, limit);
        self.storage(device)
            .fail_on_bad_block(&mut request, BadBlock::Unwritable);

        let range = &(offset as usize..(offset as usize).saturating_add(bytes.len()));
        let lands_anyway = matches!(fault, Some(MediumFault::TimesOut | MediumFault::Flaps { .. }))
            && range.end <= self.storage(device).bytes.len()
            && self.random.next_u32().is_multiple_of(4);
        if request.outcome.is_err() && !lands_anyway {
            return request;
        }

        let storage = self.storage(device);
        for count in &mut storage.traffic.writes[blocks(range)] {
            *count += 1;
        }
        storage.queue_write(WriteInFlight {
            writer: slot,
            is_late: false,
            ends_at: request.ends_at,
            offset: range.start,
            bytes: bytes.to_vec(),
        });

        self.count_write_towards_cut(slot);
        request
    }

    /// Makes the card's completed writes durable. Without a write cache there is nothing that could fail.
    pub(crate) fn flush_card(&mut self, slot: Slot) -> Result<(), DiskError> {
        if self.card.cache.is_some() && self.fault_of_request(slot, true).is_some() {
            return Err(DiskError::Failed);
        }
        if let Some(cache) = &mut self.card.cache {
            cache.flush();
        }
        Ok(())
    }

    /// Resets each board that has power, and empties the card's write cache.
    pub(crate) fn power_cycle(&mut self, boards: [Slot; 2]) {
        for slot in boards {
            self.interrupt_power(slot);
        }
        if let Some(cache) = &mut self.card.cache {
            cache.lose_power(&mut self.card.bytes, &mut self.random);
        }
    }

    fn interrupt_power(&mut self, slot: Slot) {
        self.note(slot, "POWER CUT, and the power returns");
        self.reset(slot);
    }

    /// Drops the content of the card and the FRAM, and the writes in flight.
    pub(crate) fn fit_blank_medium(&mut self) {
        self.medium_absent_until = self.now + SWAP_TIME;
        for storage in [&mut self.card, &mut self.fram] {
            storage.in_flight.clear();
            storage.bytes.fill(0);
            storage.bad_blocks.clear();
            if let Some(cache) = &mut storage.cache {
                cache.flush();
            }
        }
    }

    fn fault_of_request(&mut self, slot: Slot, is_write: bool) -> Option<MediumFault> {
        let absence = (self.now < self.medium_absent_until).then_some(MediumFault::Fails);
        let faults = [absence, self.board(slot).disk_fault, self.medium_fault];
        faults
            .into_iter()
            .flatten()
            .find(|fault| fault.affects(self.now, is_write, &mut self.random))
    }

    fn begin_request(
        &mut self,
        fault: Option<MediumFault>,
        device: Device,
        offset: u64,
        length: usize,
        time: Duration,
        limit: Duration,
    ) -> Request {
        let now = self.now;
        let waits_for_bus = device == Device::Fram || self.setup.has_shared_bus;
        let storage = self.storage(device);

        let start = if waits_for_bus {
            storage.bus_free_at.max(now)
        } else {
            now
        };
        let ends_at = start + time;
        let waits_in_vain = fault == Some(MediumFault::TimesOut);
        if waits_in_vain {
            storage.bus_free_at = storage.bus_free_at.max(now + limit);
        }
        if waits_in_vain || ends_at.since(now) > limit {
            return Request {
                // Even a timeout takes time, so that a firmware that retries cannot stop the clock.
                ends_at: now + limit.max(Duration(1)),
                outcome: Err(DiskError::TimedOut),
                flipped_bit: None,
            };
        }

        storage.bus_free_at = ends_at;
        let end = offset.saturating_add(length as u64);
        let outcome = if fault.is_some() || end > storage.bytes.len() as u64 {
            Err(DiskError::Failed)
        } else {
            Ok(offset as usize..end as usize)
        };
        Request {
            ends_at,
            outcome,
            flipped_bit: None,
        }
    }

    fn count_write_towards_cut(&mut self, writer: Slot) {
        let has_peer = self.board(peer(writer)).power != Power::Off;
        let Some(window) = &mut self.cut_window else {
            return;
        };
        window.had_peer.push(has_peer);
        let Some(cut) = window.cut.filter(|cut| cut.write == window.had_peer.len()) else {
            return;
        };

        if cut.cuts_both && has_peer {
            self.power_cycle([writer, peer(writer)]);
        } else {
            self.interrupt_power(writer);
        }
    }

    /// Tears or delays each write that this board has in flight.
    pub(super) fn interrupt_writes(&mut self, slot: Slot, device: Device) {
        let in_flight = &mut self.storage(device).in_flight;
        let interrupted: Vec<_> = in_flight
            .extract_if(.., |write| write.writer == slot && !write.is_late)
            .collect();

        let may_be_late = device == Device::Card && self.setup.late_write_max > Duration::ZERO;
        for write in interrupted {
            if may_be_late && self.random.next_u32().is_multiple_of(2) {
                self.delay_write(write);
            } else {
                self.tear_write(device, write);
            }
        }
    }

    fn delay_write(&mut self, mut write: WriteInFlight) {
        let delay = Duration(1 + self.random.next_u64() % self.setup.late_write_max.0);
        write.is_late = true;
        write.ends_at = self.now + delay;

        let (offset, time) = (write.offset, Seconds(write.ends_at.0));
        self.note(
            write.writer,
            format_args!("leaves a write at {offset:#x} of the card, which lands at {time}"),
        );
        self.card.queue_write(write);
    }

    /// Stores a random part of the write.
    fn tear_write(&mut self, device: Device, write: WriteInFlight) {
        let WriteInFlight {
            writer,
            offset,
            bytes,
            ..
        } = write;

        // An FRAM stores its bytes in order. A card may program its sectors in any order.
        let (unit, name) = match device {
            Device::Card => (SECTOR_BYTES, "card"),
            Device::Fram => (bytes.len().max(1), "FRAM"),
        };
        for (number, part) in bytes.chunks(unit).enumerate() {
            // Each part is lost or stored whole in a quarter of the cases, and otherwise cut short.
            let stored = match self.random.next_u32() % 4 {
                0 => 0,
                1 => part.len(),
                _ => self.random.next_u32() as usize % part.len(),
            };
            self.storage(device).bytes[offset + number * unit..][..stored].copy_from_slice(&part[..stored]);
        }

        let length = bytes.len();
        self.note(
            writer,
            format_args!("tears its write of {length} bytes at {offset:#x} of the {name}"),
        );
    }
}
