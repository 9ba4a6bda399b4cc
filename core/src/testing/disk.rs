//! The shared disk: its blocks, its faults, and what it loses in a power cut.

extern crate std;

use std::boxed::Box;
use std::vec::Vec;

use super::{Node, World};
use crate::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use crate::format::{CLIENTS_PER_BLOCK, ClientRecord, SUPER_COPIES, TableBlock, encode_table_block};
use crate::platform::checksum::portable;
use crate::{
    BlockNo, DiskError, DiskOutcome, DiskRequest, Duration, Geometry, Instant, NewVolume, SuperBlock,
    VolumeId, VolumeKey,
};

pub const VOLUME: VolumeId = VolumeId([7; 16]);
pub const KEY: VolumeKey = VolumeKey([1; 32]);

/// A disk request under way.
#[derive(Clone)]
pub struct Io {
    pub request: DiskRequest,
    /// The bytes of a write.
    pub bytes: Vec<u8>,
    pub(super) due: Instant,
}

impl Io {
    pub fn is_read(&self) -> bool {
        matches!(self.request, DiskRequest::Read { .. })
    }

    pub fn is_write(&self) -> bool {
        matches!(self.request, DiskRequest::Write { .. })
    }

    /// Whether it is a read that includes this block.
    pub fn reads(&self, at: BlockNo) -> bool {
        let includes = |first: BlockNo, count| (first.0..first.0 + u64::from(count)).contains(&at.0);
        matches!(self.request, DiskRequest::Read { first, count, .. } if includes(first, count))
    }

    /// Whether it is a write that begins at this block.
    pub fn writes(&self, at: BlockNo) -> bool {
        matches!(self.request, DiskRequest::Write { first, .. } if first == at)
    }
}

/// What goes wrong with a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    Fails(DiskError),
    /// The request stays under way as long as the fault lasts.
    Hangs,
    /// A read returns no bytes.
    FallsShort,
    /// A read ends like a write, or a write like a read.
    Confuses,
    /// A write takes effect, but is reported as failed.
    LandsUnheard,
}

pub const FAILS: Trouble = Trouble::Fails(DiskError::Failed);

/// A trouble, and the requests that it hits.
pub struct DiskFault(Trouble, Box<dyn Fn(&Io) -> bool>);

impl Trouble {
    pub fn on(self, hits: impl Fn(&Io) -> bool + 'static) -> Option<DiskFault> {
        Some(DiskFault(self, Box::new(hits)))
    }

    pub fn always(self) -> Option<DiskFault> {
        self.on(|_| true)
    }
}

/// What a power cut does to the writes since the last flush.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Loss {
    /// The last write keeps only its first sector.
    LastTorn,
    /// The last write keeps only its first half.
    LastHalved,
    /// The first sector of the last write turns to garbage.
    LastGarbled,
    /// All writes are lost.
    All,
    /// All writes but the last one are lost.
    AllButLast,
}

#[derive(Clone, Default)]
pub struct Disk {
    /// All bytes. The last block may be incomplete.
    pub bytes: Vec<u8>,
    /// No request completes.
    pub hung: bool,
    /// The disk completes this many more writes, and hangs at the next one.
    pub writes_left: Option<u32>,
    /// The disk completes this many more flushes, and hangs at the next one.
    pub flushes_left: Option<u32>,
    // Requests that have ended, with any outcome.
    pub reads: u32,
    pub writes: u32,
    pub durable_writes: u32,
    pub flushes: u32,
    /// The writes since the last flush: offset, old bytes and new bytes.
    unflushed: Vec<(usize, Vec<u8>, Vec<u8>)>,
}

impl Disk {
    /// The layout of a volume for this many clients.
    pub fn geometry(clients_max: u32) -> Geometry {
        Geometry::plan(256, clients_max).expect("the volume fits")
    }

    /// A disk as `ostrakon format` leaves it. It ends after the last block that core uses.
    pub fn format(volume: VolumeId, quorum_count: u16, clients_max: u32) -> Self {
        let geometry = Self::geometry(clients_max);
        let state = SuperBlock::of_new_volume(volume, KEY, quorum_count, geometry);
        let mut disk = Self {
            bytes: std::vec![0; geometry.reserved.0 as usize * BLOCK_BYTES],
            ..Self::default()
        };
        let Ok(()) = NewVolume { state }.lay_out(portable, &mut [0; BLOCK_BYTES], |at, block| {
            disk.block(at).copy_from_slice(block);
            Ok::<_, core::convert::Infallible>(())
        });
        disk
    }

    /// The bytes of these blocks, if the disk has them.
    pub fn blocks(&mut self, first: BlockNo, count: u32) -> Option<&mut [u8]> {
        let from = usize::try_from(first.0).ok()?.checked_mul(BLOCK_BYTES)?;
        self.bytes
            .get_mut(from..)?
            .get_mut(..count as usize * BLOCK_BYTES)
    }

    pub fn block(&mut self, at: BlockNo) -> &mut [u8] {
        self.blocks(at, 1).expect("the disk has this block")
    }

    pub fn view(&self, at: BlockNo) -> &[u8] {
        &self.bytes[at.0 as usize * BLOCK_BYTES..][..BLOCK_BYTES]
    }

    /// Both copies of the superblock. An invalid copy is `None`.
    pub fn supers(&self) -> [Option<SuperBlock>; 2] {
        SUPER_COPIES.map(|at| SuperBlock::decode(self.view(at), at, None, portable).ok())
    }

    /// The newest valid copy of the superblock.
    pub fn super_block(&self) -> SuperBlock {
        let valid = self.supers().into_iter().flatten();
        valid.max_by_key(|state| state.seq).expect("one copy is valid")
    }

    /// Updates both copies of the superblock, as a leader does.
    pub fn change_super(&mut self, change: impl FnOnce(&mut SuperBlock)) {
        let mut state = self.super_block();
        change(&mut state);
        state.seq += 1;
        for at in SUPER_COPIES {
            state.encode(at, portable, self.block(at));
        }
    }

    fn table_copies(&self, block: u32) -> [BlockNo; 2] {
        let geometry = self.super_block().geometry;
        [0, geometry.clients_blocks].map(|skip| BlockNo(geometry.clients.0 + u64::from(skip + block)))
    }

    /// Writes both copies of a block of the client table.
    pub fn put_table(&mut self, block: u32, seq: u64, records: &[ClientRecord]) {
        for at in self.table_copies(block) {
            let records = records.iter().copied().map(Some);
            encode_table_block(seq, records, at, VOLUME, portable, self.block(at));
        }
    }

    /// The valid copies of a block of the client table, the newest last.
    pub fn table(&self, block: u32) -> Vec<TableBlock<'_>> {
        let decode = |at| TableBlock::decode(self.view(at), at, VOLUME, portable).ok();
        let mut valid: Vec<_> = self.table_copies(block).into_iter().filter_map(decode).collect();
        valid.sort_by_key(|block| block.seq);
        valid
    }

    /// The records that the next server will load.
    pub fn records(&self) -> Vec<ClientRecord> {
        let state = self.super_block();
        let mut records = Vec::new();
        for block in 0..state.geometry.clients_blocks {
            let newest = self.table(block).pop().expect("one copy is valid");
            records.extend((0..CLIENTS_PER_BLOCK).filter_map(|index| newest.record(index)));
        }
        records.retain(|record| record.barrier >= state.unmount_barrier);
        records
    }

    /// Ends a hang. The requests under way go on.
    pub fn mend(&mut self) {
        (self.hung, self.writes_left, self.flushes_left) = (false, None, None);
    }

    /// Carries out a request, and tells nobody. Returns `None` if the disk lacks the blocks.
    pub fn carry_out(&mut self, io: &Io) -> Option<DiskOutcome<'_>> {
        match io.request {
            DiskRequest::Read { first, count, .. } => {
                return Some(DiskOutcome::Read(self.blocks(first, count)?));
            }
            DiskRequest::Write { first, durable, .. } => self.write(first, &io.bytes, durable)?,
            DiskRequest::Flush { .. } => self.unflushed.clear(),
        }
        Some(DiskOutcome::Done)
    }

    fn write(&mut self, first: BlockNo, bytes: &[u8], durable: bool) -> Option<()> {
        let place = self.blocks(first, (bytes.len() / BLOCK_BYTES) as u32)?;
        let undo = (!durable).then(|| (first.0 as usize * BLOCK_BYTES, place.to_vec(), bytes.to_vec()));
        place.copy_from_slice(bytes);
        self.unflushed.extend(undo);
        Some(())
    }

    /// Counts a request. Returns `false` if the disk begins to hang at this request.
    fn admit(&mut self, request: DiskRequest) -> bool {
        let (count, left) = match request {
            DiskRequest::Read { .. } => (&mut self.reads, &mut None),
            DiskRequest::Write { .. } => (&mut self.writes, &mut self.writes_left),
            DiskRequest::Flush { .. } => (&mut self.flushes, &mut self.flushes_left),
        };
        self.hung = *left == Some(0);
        if !self.hung {
            (*count, *left) = (*count + 1, left.map(|left| left - 1));
            self.durable_writes += u32::from(matches!(request, DiskRequest::Write { durable: true, .. }));
        }
        !self.hung
    }
}

impl<N: Node> World<N> {
    /// The request of a host that ends next: when it ends, and its index.
    pub(super) fn next_io(&self, n: usize) -> Option<(Instant, usize)> {
        let hangs = |io| {
            let mut faults = self.hosts[n].fault.iter().chain(&self.fault);
            self.disk.hung || faults.any(|DiskFault(trouble, hits)| *trouble == Trouble::Hangs && hits(io))
        };
        let ios = self.hosts[n].ios.iter().zip(0..);
        ios.filter_map(|(io, index)| (!hangs(io)).then_some((io.due, index)))
            .min()
    }

    /// Ends all requests of a host that are due.
    pub fn complete_due(&mut self, n: usize) {
        while let Some((due, which)) = self.next_io(n)
            && due <= self.now
        {
            self.complete(n, which);
        }
    }

    /// Ends one request of a host, even if it is not due yet.
    pub fn complete(&mut self, n: usize, which: usize) {
        let host = &mut self.hosts[n];
        let failed = DiskOutcome::Failed(DiskError::Failed);
        if !self.disk.admit(host.ios[which].request) {
            return;
        }
        let io = host.ios.remove(which);
        let disk = host.own_disk.as_mut().unwrap_or(&mut self.disk);
        let mut faults = host.fault.iter().chain(&self.fault);
        let outcome = match faults.find_map(|DiskFault(trouble, hits)| hits(&io).then_some(*trouble)) {
            None | Some(Trouble::Hangs) => disk.carry_out(&io).unwrap_or(failed),
            Some(Trouble::Fails(error)) => DiskOutcome::Failed(error),
            Some(Trouble::Confuses) if !io.is_write() => DiskOutcome::Done,
            Some(Trouble::Confuses | Trouble::FallsShort) => DiskOutcome::Read(&[]),
            Some(Trouble::LandsUnheard) => {
                disk.carry_out(&io);
                failed
            }
        };
        host.writes += u64::from(io.is_write() && outcome == DiskOutcome::Done);
        self.nodes[n].io_ended(self.now, io.request.id(), outcome);
    }

    /// Runs until a node makes a request of this kind, and takes it away from the disk. The test
    /// then decides what the node is told, and when the request takes effect.
    #[track_caller]
    pub fn intercept(&mut self, n: usize, span: Duration, wanted: impl Fn(&Io) -> bool) -> Io {
        assert!(self.run_until(span, |world| world.hosts[n].ios.iter().any(&wanted)));
        let which = self.hosts[n].ios.iter().position(wanted);
        self.hosts[n].ios.remove(which.expect("it is under way"))
    }

    /// Cuts the disk's power. The loss hits the unflushed writes, and the write that was next.
    pub fn lose_power(&mut self, loss: Loss) {
        let disk = &mut self.disk;
        disk.mend();
        for host in &mut self.hosts {
            if let Some(io) = host.ios.drain(..).next()
                && let DiskRequest::Write { first, .. } = io.request
            {
                disk.write(first, &io.bytes, false);
            }
        }
        let unflushed = core::mem::take(&mut disk.unflushed);
        for (from, old, _) in unflushed.iter().rev() {
            disk.bytes[*from..][..old.len()].copy_from_slice(old);
        }
        for (index, (from, _, new)) in unflushed.iter().enumerate() {
            let last = index + 1 == unflushed.len();
            let kept = match (loss, last) {
                (Loss::All, _) | (Loss::AllButLast, false) => 0,
                (Loss::LastTorn, true) => SECTOR_BYTES,
                (Loss::LastHalved, true) => new.len() / 2,
                _ => new.len(),
            };
            disk.bytes[*from..][..kept].copy_from_slice(&new[..kept]);
            if loss == Loss::LastGarbled && last {
                disk.bytes[*from..][..SECTOR_BYTES].fill(0x5a);
            }
        }
    }
}
