//! A device with a volatile cache, and its in-flight I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::store::Block;
use ostrakon_core::store::tools::Origin;
use ostrakon_core::{DiskError, DiskRequest};
use ostrakon_mirror::Device;
use ostrakon_mirror::blocks::UNDO_HEADER;
use ostrakon_simulator::dice::Dice;

use crate::losses::Contents;
use crate::process::Input;
use crate::world::{MS, SimEvent, Time, World, trace};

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
        for at in first..first + count {
            bytes.extend_from_slice(self.block(at));
        }
        Ok(bytes)
    }

    pub(crate) fn write(&mut self, first: u64, bytes: &[u8], is_durable: bool) {
        if first == UNDO_HEADER.0 {
            *self = Self::new(self.blocks.len() as u64);
        }
        for (at, block) in (first..).zip(bytes.as_chunks().0) {
            let old = std::mem::replace(&mut self.blocks[at as usize], Rc::new(*block));
            self.bad.remove(&at);
            if is_durable {
                self.durable.remove(&at);
            } else {
                self.durable.entry(at).or_insert(old);
            }
        }
    }

    /// Each block that is not durable is kept, lost or torn.
    pub(crate) fn lose_cache(&mut self, dice: &mut Dice) {
        for (at, old) in std::mem::take(&mut self.durable) {
            let sectors = (BLOCK_BYTES / SECTOR_BYTES) as u64;
            let kept_sectors = match dice.pick(&[0, 0, sectors]) {
                Some(none_or_all) if !dice.one_in(4) => none_or_all,
                _ => dice.below(sectors),
            };
            let kept = kept_sectors as usize * SECTOR_BYTES;
            Rc::make_mut(&mut self.blocks[at as usize])[kept..].copy_from_slice(&old[kept..]);
        }
    }

    fn execute(&mut self, request: DiskRequest, bytes: &[u8]) -> Result<Option<Vec<u8>>, DiskError> {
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
pub(crate) enum PathState {
    #[default]
    Healthy,
    /// Each transfer fails. A write may still reach the disk.
    Fails,
    /// Each transfer times out, and lands when the path works again.
    Hangs,
    /// Each transfer takes this long.
    Slow(Time),
}

/// A transfer that has not reached its device yet.
pub(crate) struct PendingIo {
    pub(crate) host: usize,
    pub(crate) device: Device,
    /// Which open of the device it belongs to.
    open_count: u64,
    request: DiskRequest,
    bytes: Vec<u8>,
    is_completed: bool,
    pub(crate) is_hung: bool,
}

impl World {
    pub(crate) fn disk_of(&mut self, host: usize, device: Device) -> &mut Disk {
        match device {
            Device::Copy => &mut self.hosts[host].replica,
            Device::Undo => &mut self.hosts[host].undo,
            Device::Witness => &mut self.witness,
        }
    }

    pub(crate) fn submit(&mut self, host: usize, device: Device, request: DiskRequest, bytes: Vec<u8>) {
        let id = self.next_id();
        let open_count = self.hosts[host].open_counts[device as usize];
        let usual = self.dice.scattered(self.latency / 8, self.latency);
        let delay = match self.hosts[host].paths[device as usize] {
            PathState::Slow(time) => time,
            // A rare slow transfer lets others overtake it.
            _ if self.is_in_fault_burst && self.dice.one_in(200) => self.dice.scattered(MS, 300 * MS),
            _ => usual,
        };
        let io = PendingIo {
            host,
            device,
            open_count,
            request,
            bytes,
            is_completed: false,
            is_hung: false,
        };
        self.pending_io.insert(id, io);
        self.schedule(delay.min(self.write_time_max / 2), SimEvent::ExecuteIo(id));
    }

    fn complete_io(&mut self, io: &mut PendingIo, outcome: Result<Option<Vec<u8>>, DiskError>) {
        if !std::mem::replace(&mut io.is_completed, true) {
            let input = Input::Transfer(io.device, io.open_count, io.request.id(), outcome);
            let delay = self.dice.scattered(1, self.latency / 4);
            self.schedule(
                delay,
                SimEvent::Input(io.host, self.hosts[io.host].incarnation, input),
            );
        }
    }

    /// Whether the disk acknowledges this store write but drops it.
    fn drops(&mut self, io: &PendingIo) -> bool {
        let origin = io.bytes.first_chunk().and_then(Origin::of);
        let is_due = |excludes_log: &mut bool| {
            io.device == Device::Copy
                && origin.is_some_and(|origin| !(*excludes_log && matches!(origin, Origin::Log(_))))
                && self.dice.one_in(3)
        };
        let drops = self.hosts[io.host].drops_write.take_if(is_due).is_some();
        if drops && let DiskRequest::Write { first, .. } = io.request {
            self.stale_block = Some((first.0, *self.hosts[io.host].replica.block(first.0)));
            trace!(
                self,
                "FAULT: host {} drops {:?} of {origin:?}", io.host, io.request
            );
            self.stats.lost_writes += 1;
        }
        drops
    }

    pub(crate) fn execute_io(&mut self, id: u64) {
        let Some(mut io) = self.pending_io.remove(&id) else {
            return;
        };
        let path = self.hosts[io.host].paths[io.device as usize];
        if path == PathState::Hangs {
            if std::mem::replace(&mut io.is_hung, true) {
                self.complete_io(&mut io, Err(DiskError::TimedOut));
            } else {
                self.schedule(self.write_time_max / 2, SimEvent::ExecuteIo(id));
            }
            self.pending_io.insert(id, io);
            return;
        }
        if let (DiskRequest::Write { first, .. }, Device::Copy) = (io.request, io.device) {
            self.check_not_abandoned(io.host, first.0, &io.bytes);
        }
        let mut outcome = Err(DiskError::Failed);
        if self.drops(&io) {
            outcome = Ok(None);
        } else if path != PathState::Fails || self.dice.one_in(4) {
            let done = self.disk_of(io.host, io.device).execute(io.request, &io.bytes);
            outcome = if path == PathState::Fails { outcome } else { done };
        }
        if let (DiskRequest::Write { first, .. }, Device::Copy, Ok(_)) = (io.request, io.device, &outcome) {
            self.note_replica_write(io.host, first, &io.bytes);
        }
        // The disk may return corrupt data once, and correct data in the next read.
        if let Ok(Some(bytes)) = &mut outcome
            && io.device == Device::Copy
            && self.hosts[io.host].corrupts_next_read
            && bytes.len() >= 64 * BLOCK_BYTES
        {
            self.hosts[io.host].corrupts_next_read = false;
            for byte in bytes.iter_mut().skip(99).step_by(BLOCK_BYTES) {
                *byte ^= 1;
            }
        }
        if matches!(io.request, DiskRequest::Write { first, .. } if io.device == Device::Copy && first.0 <= 32)
        {
            self.check_single_standalone();
            self.note_histories();
        }
        self.complete_io(&mut io, outcome);
    }

    /// Lets the hung transfers of a host continue. Those for the witness may be delayed further.
    pub(crate) fn release_hung(&mut self, host: usize) {
        let hung = self
            .pending_io
            .iter()
            .filter(|(_, io)| io.host == host && io.is_hung);
        for (id, is_late) in hung
            .map(|(&id, io)| (id, io.device == Device::Witness && io.is_completed))
            .collect::<Vec<_>>()
        {
            let delay = self.dice.scattered(1, if is_late { 2_000 * MS } else { 10 * MS });
            self.schedule(delay, SimEvent::ExecuteIo(id));
        }
    }

    /// Aborts the transfers to a device. A write may reach its cache.
    pub(crate) fn abort_io(&mut self, is_aborted: impl Fn(&PendingIo) -> bool) {
        let aborted: BTreeMap<_, _>;
        (aborted, self.pending_io) = std::mem::take(&mut self.pending_io)
            .into_iter()
            .partition(|(_, io)| is_aborted(io));
        for io in aborted.into_values() {
            if let (DiskRequest::Write { first, .. }, true) = (io.request, self.dice.one_in(2)) {
                self.disk_of(io.host, io.device).write(first.0, &io.bytes, false);
            }
        }
    }
}
