//! One state of the model: the device, writes in flight, and every process. It consists of bytes,
//! so that millions of states fit into memory.

use zerocopy::{Immutable, IntoBytes};

/// Largest number of processes.
pub const PROCESSES_MAX: usize = 3;
/// Largest number of region blocks.
pub const BLOCKS_MAX: usize = 5;
/// Largest number of ballots. Their numbers begin at 1, so that a set of them fits in a byte.
pub const BALLOTS_MAX: usize = 7;
/// Largest number of late writes of dead processes in flight.
pub const LATE_WRITES_MAX: usize = 2;

/// A set of ballots, one bit for each number.
pub type Ballots = u8;

/// A region block. A torn one counts as empty, because W has passed (R10).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, IntoBytes, Immutable)]
#[repr(C)]
pub struct Block {
    /// Ballots in its log.
    pub log: Ballots,
    /// Ballots in its log whose fence was confirmed.
    pub confirmed: Ballots,
    /// Ballots that its writer has declared void.
    pub voids: Ballots,
    /// Term of the writer. 0 except under scoutfs's 2019 rules.
    pub term: u8,
}

/// One superblock copy, in core's order: by server, then by number. `silent_up_to` is 0 for nothing,
/// `2b - 1` for everything below ballot b, and `2b` for everything up to b.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, IntoBytes, Immutable)]
#[repr(C)]
pub struct Super {
    /// The ballot named as server, or 0.
    pub server: u8,
    /// Sequence number. 0 means that the copy is invalid.
    pub seq: u8,
    /// Every ballot up to this mark is silent.
    pub silent_up_to: u8,
}

/// The next action of a process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, IntoBytes, Immutable)]
#[repr(u8)]
pub enum Step {
    /// Reads the superblock before a collect.
    #[default]
    Begin,
    /// Reads the region.
    Collect,
    /// Has merged the logs, and chooses a block to write.
    Collected,
    /// Waits for its region write.
    Writing,
    /// Is sealed, and reads the superblock (R6).
    AfterSeal,
    /// Silences its victims (R7).
    SilenceNext,
    /// Reads the superblock again (R8).
    BeforeClaim,
    /// Waits for its write to the superblock.
    Update,
    /// Leads, and does nothing in the region.
    Idle,
    /// Reads the superblock at the end of a lease check.
    EndLeaseCheck,
    /// Reads the superblock, after a stop or a failed claim (R9, R3).
    Stopping,
}

/// The stage of a process's ballot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, IntoBytes, Immutable)]
#[repr(u8)]
pub enum Stage {
    /// The process has no ballot.
    #[default]
    Follow,
    /// The process writes its ballot to blocks until it is sealed.
    Seal,
    /// The ballot is sealed. The process silences its predecessors.
    Silence,
    /// The predecessors are silent. The process claims the superblock.
    Claim,
    /// The process leads.
    Lead,
    /// The process no longer leads.
    Stop,
}

/// Flags for a process's knowledge of a region block.
pub mod seen {
    /// The current collect has read the block.
    pub const READ: u8 = 1;
    /// The block carried the process's own ballot in the collect before.
    pub const BEFORE: u8 = 2;
    /// The block carries it in the current collect.
    pub const NOW: u8 = 4;
    /// The block was not written between the two.
    pub const SAME: u8 = 8;
    /// The block was written after it was last read.
    pub const CHANGED: u8 = 16;
    /// The block holds the process's own last write, or with probes any write of its seal.
    pub const MINE: u8 = 32;
    /// The block held such a write when it was read.
    pub const MINE_READ: u8 = 64;
    /// The last collect did not merge all entries of the block (R12).
    pub const UNMERGED: u8 = 128;
    /// The flags that matter also to a process that does not seal.
    pub const OF_COLLECT: u8 = READ | UNMERGED;
}

/// One process. After a crash its memory is lost, and its slot holds a new node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, IntoBytes, Immutable)]
#[repr(C)]
pub struct Process {
    /// Next action.
    pub step: Step,
    /// Stage of its ballot.
    pub stage: Stage,
    /// Identity, which is the number of its first ballot. 0 before that.
    pub rid: u8,
    /// The live ballot. 0 for none.
    pub own: u8,
    /// Every ballot of this process up to this one is void.
    pub voided: u8,
    /// Whether the claim of `own` was issued (R8).
    pub claimed: bool,
    /// Whether a whole collect that looked for `own` has completed.
    pub looked: bool,
    /// Under a lease: whether the process may act.
    pub right: bool,
    /// Under a lease: whether the current lease check began too long ago.
    pub check_expired: bool,
    /// Whether the second write of an update is still to come.
    pub second_due: bool,
    /// Every ballot up to this mark is silent, as last read.
    pub silent_up_to: u8,
    /// The merged log, or the part that the current collect has read.
    pub log: Ballots,
    /// Ballots whose fence this process knows to be confirmed.
    pub confirmed: Ballots,
    /// Whether an entry did not fit into the log in the last collect (R12).
    pub partial: bool,
    /// With a limited log: the named server, until the collect ends.
    pub named: Ballots,
    /// Fenced ballots that collects skip (R12).
    pub evicted: Ballots,
    /// Void ballots that the current collect has read.
    pub voids: Ballots,
    /// Predecessors to silence.
    pub victims: Ballots,
    /// The current update, or the state kept for it if R8 is switched off.
    pub update: Super,
    /// The copy that the update is written to.
    pub copy: u8,
    /// The copy that was read first in the current reading: its number plus 1, or 0.
    pub found_copy: u8,
    /// The state in that copy.
    pub found: Super,
    /// The newest sequence number on the device when the current reading began.
    pub newest: u8,
    /// The only valid copy of the reading before: its number plus 1, or 0.
    pub only_copy: u8,
    /// The state in that copy.
    pub only: Super,
    /// Processes that have sealed since the start of the check that last renewed the lease.
    pub right_before: u8,
    /// Processes that have sealed since the start of the current lease check.
    pub check_before: u8,
    /// Number of blocks left out of the current collect.
    pub left_out: u8,
    /// The block that was probed or is being written, plus 1.
    pub writing: u8,
    /// Number of region writes with the own ballot in the log. Only under the 2019 rules.
    pub cycles: u8,
    /// Highest term seen. Only under the 2019 rules.
    pub term: u8,
    /// Number of consecutive readings that did not name the ballot (R3).
    pub unnamed: u8,
    /// Knowledge of each block.
    pub seen: [u8; BLOCKS_MAX],
}

/// A region write that outlives its process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, IntoBytes, Immutable)]
#[repr(C)]
pub struct LateWrite {
    /// Block number plus 1. 0 for no write.
    pub at: u8,
    /// Rid of the writer.
    pub rid: u8,
    /// Content of the write.
    pub block: Block,
}

/// A superblock write that outlives its process, or that its process believes to have failed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, IntoBytes, Immutable)]
#[repr(C)]
pub struct LateUpdate {
    /// Number of the copy plus 1. 0 for no write.
    pub at: u8,
    /// Ballot of the writer.
    pub ballot: u8,
    /// Content of the write.
    pub update: Super,
    /// Whether the fence of the writer was confirmed. The write must then do no harm, whenever it
    /// lands.
    pub fenced: bool,
}

/// The whole state.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, IntoBytes, Immutable)]
#[repr(C)]
pub struct State {
    /// The processes.
    pub processes: [Process; PROCESSES_MAX],
    /// The region.
    pub blocks: [Block; BLOCKS_MAX],
    /// The superblock copies.
    pub supers: [Super; 2],
    /// Rid of each ballot, by its number. 0 for an unused ballot.
    pub rids: [u8; BALLOTS_MAX + 1],
    /// Region writes that have outlived their process.
    pub late: [LateWrite; LATE_WRITES_MAX],
    /// A superblock write that has outlived its process.
    pub late_update: LateUpdate,
    /// How many region writes may still tear.
    pub torn_left: u8,
    /// How many region writes may still land late.
    pub late_left: u8,
    /// How many superblock writes may still tear.
    pub torn_updates_left: u8,
    /// How many superblock writes may still fail or outlive their process.
    pub failing_updates_left: u8,
    /// Whether the whole region may still be lost.
    pub region_left: bool,
}

impl State {
    /// An empty device, and new processes.
    pub fn new(torn: u8, late: u8, torn_updates: u8, failing_updates: u8) -> Self {
        let first = Super {
            seq: 1,
            ..Super::default()
        };
        Self {
            processes: [Process::default(); PROCESSES_MAX],
            blocks: [Block::default(); BLOCKS_MAX],
            supers: [first; 2],
            rids: [0; BALLOTS_MAX + 1],
            late: [LateWrite::default(); LATE_WRITES_MAX],
            late_update: LateUpdate::default(),
            torn_left: torn,
            late_left: late,
            torn_updates_left: torn_updates,
            failing_updates_left: failing_updates,
            region_left: false,
        }
    }

    /// The newest valid state of the superblock.
    pub fn newest(&self) -> Super {
        self.supers[0].max(self.supers[1])
    }
}

/// The numbers in a set of ballots.
pub fn members(ballots: Ballots) -> impl DoubleEndedIterator<Item = u8> {
    (1..=BALLOTS_MAX as u8).filter(move |&ballot| ballots & (1 << ballot) != 0)
}
