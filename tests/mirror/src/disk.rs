//! A device with a volatile cache, and its in-flight I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::store::Block;
use ostrakon_core::store::tools::Origin;
use ostrakon_core::{DiskError, DiskRequest};
use ostrakon_mirror::Device;
use ostrakon_mirror::blocks::UNDO_HEADER;
use ostrakon_tests::sim::dice::Dice;

use crate::losses::Contents;
use crate::process::Input;
use crate::world::{Happening, MS, Time, World, note};

#[derive(Clone)]
pub(crate) struct Disk {
    blocks: Vec<Rc<Block>>,
    /// The durable content of the blocks that only the cache has.
    durable: BTreeMap<u64, Rc<Block>>,
    /// These blocks cannot be read until they are written.
    pub(crate) bad: BTreeSet<u64>,
    pub(crate) contents: Contents,
}

impl Disk {
    pub(crate) fn new(blocks: u64) -> Self {
        let zeros = Rc::new([0; BLOCK_BYTES]);
        Self {
            blocks: vec![zeros; blocks as usize],
            durable: BTreeMap::new(),
            bad: BTreeSet::new(),
            contents: Contents::default(),
        }
    }

    pub(crate) fn block(&self, at: u64) -> &Block {
        &self.blocks[at as usize]
    }

    pub(crate) fn read(&self, first: u64, count: u64) -> Result<Vec<u8>, DiskError> {
        if self.bad.range(first..first + count).next().is_some() {
            return Err(DiskError::Medium);
        }
        let mut bytes = Vec::with_capacity(count as usize * BLOCK_BYTES);
        (first..first + count).for_each(|at| bytes.extend_from_slice(self.block(at)));
        Ok(bytes)
    }

    pub(crate) fn write(&mut self, first: u64, bytes: &[u8], is_durable: bool) {
        if first == UNDO_HEADER.0 {
            *self = Self::new(self.blocks.len() as u64);
        }
        for (at, block) in (first..).zip(bytes.as_chunks().0) {
            let old = std::mem::replace(&mut self.blocks[at as usize], Rc::new(*block));
            self.bad.remove(&at);
            match is_durable {
                true => drop(self.durable.remove(&at)),
                false => drop(self.durable.entry(at).or_insert(old)),
            }
        }
    }

    /// Each block that is not durable is kept, lost or torn.
    pub(crate) fn lose_cache(&mut self, dice: &mut Dice) {
        for (at, old) in std::mem::take(&mut self.durable) {
            let sectors = (BLOCK_BYTES / SECTOR_BYTES) as u64;
            let kept = dice.pick(&[0, 0, sectors]).filter(|_| !dice.one_in(4));
            let kept = kept.unwrap_or_else(|| dice.below(sectors)) as usize * SECTOR_BYTES;
            Rc::make_mut(&mut self.blocks[at as usize])[kept..].copy_from_slice(&old[kept..]);
        }
    }

    fn carry_out(&mut self, request: DiskRequest, bytes: &[u8]) -> Result<Option<Vec<u8>>, DiskError> {
        match request {
            DiskRequest::Read { first, count, .. } => return self.read(first.0, count.into()).map(Some),
            DiskRequest::Write { first, durable, .. } => self.write(first.0, bytes, durable),
            DiskRequest::Flush { .. } => self.durable.clear(),
        }
        Ok(None)
    }
}

/// One host's I/O path to one device.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Path {
    #[default]
    Works,
    /// Each transfer fails. A write may land all the same.
    Fails,
    /// Each transfer times out, and lands when the path works again.
    Hangs,
    /// Each transfer takes this long.
    Slow(Time),
}

/// A transfer that has not reached its device yet.
pub(crate) struct Flight {
    pub(crate) host: usize,
    pub(crate) device: Device,
    /// Which open of the device it belongs to.
    opening: u64,
    request: DiskRequest,
    bytes: Vec<u8>,
    is_answered: bool,
    pub(crate) is_hung: bool,
}

impl World {
    pub(crate) fn disk_of(&mut self, host: usize, device: Device) -> &mut Disk {
        match device {
            Device::Copy => &mut self.hosts[host].copy,
            Device::Undo => &mut self.hosts[host].undo,
            Device::Witness => &mut self.witness,
        }
    }

    pub(crate) fn submit(&mut self, host: usize, device: Device, request: DiskRequest, bytes: Vec<u8>) {
        let (id, opening) = (self.number(), self.hosts[host].openings[device as usize]);
        let usual = self.dice.scattered(self.latency / 8, self.latency);
        let after = match self.hosts[host].paths[device as usize] {
            Path::Slow(time) => time,
            // A rare slow transfer lets others overtake it.
            _ if self.is_stormy && self.dice.one_in(200) => self.dice.scattered(MS, 300 * MS),
            _ => usual,
        };
        let flight = Flight {
            host,
            device,
            opening,
            request,
            bytes,
            is_answered: false,
            is_hung: false,
        };
        self.flights.insert(id, flight);
        self.after(after.min(self.write_time / 2), Happening::Land(id));
    }

    fn answer(&mut self, flight: &mut Flight, outcome: Result<Option<Vec<u8>>, DiskError>) {
        if !std::mem::replace(&mut flight.is_answered, true) {
            let input = Input::Transfer(flight.device, flight.opening, flight.request.id(), outcome);
            let after = self.dice.scattered(1, self.latency / 4);
            self.after(
                after,
                Happening::Input(flight.host, self.hosts[flight.host].life, input),
            );
        }
    }

    /// Whether the disk acknowledges this store write but drops it.
    fn drops(&mut self, flight: &Flight) -> bool {
        let origin: Option<Origin> = flight.bytes.first_chunk().and_then(Origin::of);
        let is_due = |spares_log: &mut bool| {
            flight.device == Device::Copy
                && origin.is_some_and(|origin| !(*spares_log && matches!(origin, Origin::Log(_))))
                && self.dice.one_in(3)
        };
        let drops: bool = self.hosts[flight.host].drops_write.take_if(is_due).is_some();
        if drops && let DiskRequest::Write { first, .. } = flight.request {
            self.stale_block = Some((first.0, *self.hosts[flight.host].copy.block(first.0)));
            note!(
                self,
                "FAULT: host {} drops {:?} of {origin:?}",
                flight.host,
                flight.request
            );
            self.tally.lost_writes += 1;
        }
        drops
    }

    pub(crate) fn land(&mut self, id: u64) {
        let Some(mut flight) = self.flights.remove(&id) else {
            return;
        };
        let path = self.hosts[flight.host].paths[flight.device as usize];
        if path == Path::Hangs {
            if std::mem::replace(&mut flight.is_hung, true) {
                self.answer(&mut flight, Err(DiskError::TimedOut));
            } else {
                self.after(self.write_time / 2, Happening::Land(id));
            }
            self.flights.insert(id, flight);
            return;
        }
        if let (DiskRequest::Write { first, .. }, Device::Copy) = (flight.request, flight.device) {
            self.check_not_abandoned(flight.host, first.0, &flight.bytes);
        }
        let mut outcome = Err(DiskError::Failed);
        if self.drops(&flight) {
            outcome = Ok(None);
        } else if path != Path::Fails || self.dice.one_in(4) {
            let done = self
                .disk_of(flight.host, flight.device)
                .carry_out(flight.request, &flight.bytes);
            outcome = if path == Path::Fails { outcome } else { done };
        }
        if let (DiskRequest::Write { first, .. }, Device::Copy, Ok(_)) =
            (flight.request, flight.device, &outcome)
        {
            self.note_replica_write(flight.host, first, &flight.bytes);
        }
        // The disk may give wrong bytes once, and the right ones in the next read.
        if let (Ok(Some(bytes)), true) = (
            &mut outcome,
            flight.device == Device::Copy && self.hosts[flight.host].garbles,
        ) {
            self.hosts[flight.host].garbles = bytes.len() < 64 * BLOCK_BYTES;
            bytes
                .iter_mut()
                .skip(99)
                .step_by(BLOCK_BYTES)
                .filter(|_| !self.hosts[flight.host].garbles)
                .for_each(|byte| *byte ^= 1);
        }
        if matches!(flight.request, DiskRequest::Write { first, .. } if flight.device == Device::Copy && first.0 <= 32)
        {
            self.check_heads();
            self.note_histories();
        }
        self.answer(&mut flight, outcome);
    }

    /// Lets the hung transfers of a host continue. Those for the witness may take their time.
    pub(crate) fn release_hung(&mut self, host: usize) {
        let hung = self
            .flights
            .iter()
            .filter(|(_, flight)| flight.host == host && flight.is_hung);
        for (id, is_late) in Vec::from_iter(
            hung.map(|(&id, flight)| (id, flight.device == Device::Witness && flight.is_answered)),
        ) {
            let after = self.dice.scattered(1, if is_late { 2_000 * MS } else { 10 * MS });
            self.after(after, Happening::Land(id));
        }
    }

    /// Ends the transfers to a device. A write may reach its cache.
    pub(crate) fn cut_flights(&mut self, is_cut: impl Fn(&Flight) -> bool) {
        let cut: BTreeMap<_, _>;
        (cut, self.flights) = std::mem::take(&mut self.flights)
            .into_iter()
            .partition(|(_, flight)| is_cut(flight));
        for flight in cut.into_values() {
            if let (DiskRequest::Write { first, .. }, true) = (flight.request, self.dice.one_in(2)) {
                self.disk_of(flight.host, flight.device)
                    .write(first.0, &flight.bytes, false);
            }
        }
    }
}
