//! In-flight disk requests.

use ostrakon_core::{DiskError, IoId};

use super::device::{Area, Moment};
use crate::clock::{Time, Turn};
use crate::host::ProcId;

/// Unique id of a disk request.
pub type PendingIoId = u64;

/// An event of a disk request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskStep {
    /// A piece of a write lands.
    Piece(PendingIoId, usize),
    /// The process gets the result.
    Answer(PendingIoId),
}

/// Sectors that land, or are read, at the same moment.
#[derive(Clone, Debug)]
pub struct Piece {
    /// First sector, counted from the start of the request.
    pub from: usize,
    /// End of the sectors (exclusive).
    pub to: usize,
    /// Whether the piece has landed or was read.
    pub done: bool,
    /// The time at which a read samples the piece.
    pub looks: Option<Turn>,
}

impl Piece {
    /// A piece that has not landed yet.
    pub const fn new(from: usize, to: usize) -> Self {
        Self {
            from,
            to,
            done: false,
            looks: None,
        }
    }
}

/// How a scripted scenario alters one write.
#[derive(Clone, Copy, Debug)]
pub struct WriteFault {
    /// Selects the next write to such an area.
    pub kind: fn(Area) -> bool,
    /// The write lands exactly this much later. `None` if it never lands.
    pub lands_after: Option<Time>,
    /// Only the first sector lands at that time. The others land this much later.
    pub rest_later: Option<Time>,
    /// Whether the write fails at its usual time. Otherwise it succeeds when it lands.
    pub fails: bool,
}

/// A disk request in flight.
#[derive(Clone, Debug)]
pub struct PendingIo {
    /// The process that made it.
    pub proc: ProcId,
    /// Core's id of the request.
    pub io: IoId,
    /// Whether it is a write. Otherwise it is a read, or a flush of 0 blocks.
    pub is_write: bool,
    /// First block.
    pub first: u64,
    /// Number of blocks.
    pub count: u32,
    /// The first block that a write really goes to.
    pub target: u64,
    /// Bytes of a write.
    pub data: Vec<u8>,
    /// Pieces that have to land or to be read. Empty for a write that never lands, and for a read that
    /// samples everything at completion.
    pub pieces: Vec<Piece>,
    /// Whether some pieces are missing.
    pub torn: bool,
    /// The result that will be reported.
    pub outcome: Result<(), DiskError>,
    /// Whether the result was reported. Pieces may still land.
    pub answered: bool,
    /// Time of submission.
    pub submitted: Time,
    /// For a read that samples before it completes: the device remembers overwritten sectors from this moment
    /// on.
    pub since: Option<Moment>,
    /// Whether the write outlives its process, and counts as one of the D.
    pub late: bool,
}

impl PendingIo {
    fn new(proc: ProcId, io: IoId, first: u64, count: u32, outcome: Result<(), DiskError>) -> Self {
        Self {
            proc,
            io,
            is_write: false,
            first,
            count,
            target: first,
            data: Vec::new(),
            pieces: Vec::new(),
            torn: false,
            outcome,
            answered: false,
            submitted: 0,
            since: None,
            late: false,
        }
    }

    /// A read.
    pub fn read(proc: ProcId, io: IoId, first: u64, count: u32, outcome: Result<(), DiskError>) -> Self {
        Self::new(proc, io, first, count, outcome)
    }

    /// A write.
    pub fn write(proc: ProcId, io: IoId, first: u64, count: u32, outcome: Result<(), DiskError>) -> Self {
        Self {
            is_write: true,
            ..Self::new(proc, io, first, count, outcome)
        }
    }

    /// A flush. It only takes time, because the simulated disk has no volatile cache.
    pub fn flush(proc: ProcId, io: IoId) -> Self {
        Self::new(proc, io, 0, 0, Ok(()))
    }

    /// Whether it may still change the device.
    pub fn may_land(&self) -> bool {
        self.is_write && self.pieces.iter().any(|piece| !piece.done)
    }
}

/// All disk requests in flight, and spare buffers.
#[derive(Clone, Debug, Default)]
pub struct PendingIos {
    /// Few requests are in flight at once, but they change very often. So they are stored without an order,
    /// and apart from their ids.
    ids: Vec<PendingIoId>,
    all: Vec<PendingIo>,
    next: PendingIoId,
    spare: Vec<Vec<u8>>,
}

/// Largest number of spare buffers.
const SPARE_MAX: usize = 32;

impl PendingIos {
    /// Adds a request.
    pub fn add(&mut self, pending: PendingIo) -> PendingIoId {
        self.next += 1;
        self.ids.push(self.next);
        self.all.push(pending);
        self.next
    }

    /// The request with this id, if it is still in flight.
    pub fn get(&self, id: PendingIoId) -> Option<&PendingIo> {
        self.place(id).map(|at| &self.all[at])
    }

    /// The same, mutable.
    pub fn get_mut(&mut self, id: PendingIoId) -> Option<&mut PendingIo> {
        self.place(id).map(|at| &mut self.all[at])
    }

    fn place(&self, id: PendingIoId) -> Option<usize> {
        self.ids.iter().position(|&other| other == id)
    }

    /// Removes a request and keeps its buffer.
    pub fn remove(&mut self, id: PendingIoId) {
        let Some(at) = self.place(id) else { return };
        let data = std::mem::take(&mut self.all[at].data);
        if self.spare.len() < SPARE_MAX && !data.is_empty() {
            self.spare.push(data);
        }
        self.ids.swap_remove(at);
        self.all.swap_remove(at);
    }

    /// Removes a request and returns it with its buffer.
    pub fn take(&mut self, id: PendingIoId) -> Option<PendingIo> {
        let at = self.place(id)?;
        self.ids.swap_remove(at);
        Some(self.all.swap_remove(at))
    }

    /// Requests of a process, oldest first.
    pub fn of(&self, proc: ProcId) -> Vec<PendingIoId> {
        let all = self.ids.iter().zip(&self.all);
        let own = all.filter(|(_, pending)| pending.proc == proc);
        let mut own: Vec<PendingIoId> = own.map(|(&id, _)| id).collect();
        own.sort_unstable();
        own
    }

    /// Ids of all requests, oldest first.
    pub fn ids(&self) -> Vec<PendingIoId> {
        let mut all = self.ids.clone();
        all.sort_unstable();
        all
    }

    /// All requests, in any order.
    pub fn iter(&self) -> impl Iterator<Item = &PendingIo> {
        self.all.iter()
    }

    /// A buffer of this length with any content. Reuses one of the same length, so that nothing has
    /// to be cleared.
    pub fn buffer(&mut self, length: usize) -> Vec<u8> {
        let fits = self.spare.iter().rposition(|spare| spare.len() == length);
        fits.map_or_else(|| vec![0; length], |at| self.spare.swap_remove(at))
    }
}
