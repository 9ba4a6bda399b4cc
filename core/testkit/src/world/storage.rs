//! The card and the FRAM: their content, their timing, and torn writes.

use std::ops::Range;

use ostrakon_kit::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_kit::rand_core::Rng;
use ostrakon_kit::volume::Slot;
use ostrakon_kit::{DiskError, Duration, Instant};

use super::{Power, World, peer};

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
}

impl MediumFault {
    fn affects(self, now: Instant, is_write: bool) -> bool {
        match self {
            Self::Fails | Self::TimesOut => true,
            Self::ReadOnly => is_write,
            Self::Flaps { up, down } => now.0 % (up + down).0.max(1) >= up.0,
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
}

/// A request that has begun.
pub(crate) struct Request {
    pub(crate) ends_at: Instant,
    pub(crate) outcome: Result<Range<usize>, DiskError>,
}

fn blocks(range: &Range<usize>) -> Range<usize> {
    range.start / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES)
}

impl Storage {
    pub(super) fn new(length: usize) -> Self {
        let mut storage = Self {
            bytes: vec![0; length],
            traffic: Traffic::default(),
            bus_free_at: Instant(0),
            in_flight: Vec::new(),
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
            self.bytes[write.offset..][..write.bytes.len()].copy_from_slice(&write.bytes);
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

        let fault = self.fault_of_request(slot, false);
        let request = self.begin_request(fault, device, offset, length, time, limit);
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
        let request = self.begin_request(fault, device, offset, bytes.len(), time, limit);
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
        let position = storage
            .in_flight
            .partition_point(|write| write.ends_at <= request.ends_at);
        let write = WriteInFlight {
            writer: slot,
            ends_at: request.ends_at,
            offset: range.start,
            bytes: bytes.to_vec(),
        };
        storage.in_flight.insert(position, write);

        self.count_write_towards_cut(slot);
        request
    }

    /// Drops the content of the card and the FRAM, and the writes in flight.
    pub(crate) fn fit_blank_medium(&mut self) {
        self.medium_absent_until = self.now + SWAP_TIME;
        for storage in [&mut self.card, &mut self.fram] {
            storage.in_flight.clear();
            storage.bytes.fill(0);
        }
    }

    fn fault_of_request(&mut self, slot: Slot, is_write: bool) -> Option<MediumFault> {
        let absence = (self.now < self.medium_absent_until).then_some(MediumFault::Fails);
        let faults = [absence, self.board(slot).disk_fault, self.medium_fault];
        faults
            .into_iter()
            .flatten()
            .find(|fault| fault.affects(self.now, is_write))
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
            };
        }

        storage.bus_free_at = ends_at;
        let end = offset.saturating_add(length as u64);
        let outcome = if fault.is_some() || end > storage.bytes.len() as u64 {
            Err(DiskError::Failed)
        } else {
            Ok(offset as usize..end as usize)
        };
        Request { ends_at, outcome }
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

        for slot in [writer, peer(writer)] {
            if slot == writer || (cut.cuts_both && has_peer) {
                self.note(slot, "POWER CUT, and the power returns");
                self.reset(slot);
            }
        }
    }

    /// Leaves a random part of each write that this board has in flight.
    pub(super) fn tear_writes(&mut self, slot: Slot, device: Device) {
        let in_flight = &mut self.storage(device).in_flight;
        let torn: Vec<_> = in_flight.extract_if(.., |write| write.writer == slot).collect();

        for WriteInFlight { offset, bytes, .. } in torn {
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
                self.storage(device).bytes[offset + number * unit..][..stored]
                    .copy_from_slice(&part[..stored]);
            }

            let length = bytes.len();
            self.note(
                slot,
                format_args!("tears its write of {length} bytes at {offset:#x} of the {name}"),
            );
        }
    }
}
