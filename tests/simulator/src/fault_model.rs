//! The fault model: every fault that the simulator may inject, which is exactly what the design
//! claims to tolerate. Each row gives a fault, how often it may happen, and the assumption (A1 to A5) or
//! parameter (P, T, D, K, W) of the design document behind it.
//!
//! # How the budgets are kept
//!
//! T torn (or rotten, misdirected, unreadable) and D late region writes are allowed *in one reseal period*.
//! If the simulator wants another such fault, it first tries to begin a new period. It may do so at a moment
//! when at least N blocks carry every live ballot of any log, and no block is damaged. The proof needs
//! exactly this: "at some instant N blocks carry b; after that at most T torn, D late". While a live ballot
//! is in fewer blocks, the old period continues.
//!
//! # Faults that are left out, and why
//!
//! - A freeze *between* a clock read and a write, under a lease. Only a watchdog covers it.
//! - The loss of an acknowledged write to the superblock or the client table. A2 excludes it.
//! - Bit rot in the newest copy of a client table block. The second copy is for torn writes, not for rot.
//! - A clock that jumps during a write, or under a lease. Clocks measure both W and the lease.

use ostrakon_core::bounds::{LATE_MAX, LEFT_OUT_MAX, SEAL_BLOCKS, TORN_MAX, VOTERS_MAX};

/// How often a fault may happen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Limit {
    /// Without a limit.
    Unlimited,
    /// At most T times in one reseal period, together with all other rows that have this limit.
    Torn,
    /// At most D times in one reseal period.
    Late,
    /// Only while the other copy is valid, both are the same, and neither is being written.
    OtherCopyIntact,
    /// At most one block at a time.
    OneBlock,
    /// Only while the superblock names every elected leader.
    NoCandidate,
    /// Never.
    Never,
}

/// A row of the fault model.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// The fault.
    pub fault: &'static str,
    /// Where the fault happens.
    pub place: &'static str,
    /// How often it may happen.
    pub limit: Limit,
    /// The assumption or parameter of the design behind it.
    pub source: &'static str,
}

const fn row(fault: &'static str, place: &'static str, limit: Limit, source: &'static str) -> Row {
    Row {
        fault,
        place,
        limit,
        source,
    }
}

/// All faults of the simulated disk.
pub const DISK: &[Row] = &[
    row(
        "a read that overlaps a write returns a mixture of sectors",
        "any block",
        Limit::Unlimited,
        "A1",
    ),
    row(
        "latency up to the time limit of a request",
        "any request",
        Limit::Unlimited,
        "A3",
    ),
    row(
        "no answer within the limit; the write lands within W, or never",
        "any write",
        Limit::Unlimited,
        "A3, R2",
    ),
    row(
        "an error; the write lands within W, or never",
        "any write",
        Limit::Unlimited,
        "A3, R2",
    ),
    row(
        "a read error, once or for a time",
        "any read",
        Limit::Unlimited,
        "R10",
    ),
    row(
        "the device vanishes for one host: errors, or no answers",
        "a host",
        Limit::Unlimited,
        "A3",
    ),
    row(
        "a write of a dead process is dropped",
        "any block",
        Limit::Unlimited,
        "A3",
    ),
    row(
        "a write of a dead process lands within W",
        "super, table, doorbell",
        Limit::Unlimited,
        "A3, R7",
    ),
    row(
        "a write of a dead process lands within W",
        "region",
        Limit::Late,
        "A3, D",
    ),
    row(
        "a write of a fenced process lands within W, though its fence was confirmed",
        "any block, of the region within D",
        Limit::Unlimited,
        "A4",
    ),
    row(
        "a write is torn by the death or the fencing of its process",
        "super, table, doorbell",
        Limit::Unlimited,
        "R8, R10",
    ),
    row(
        "a write is torn by the death or the fencing of its process",
        "region",
        Limit::Torn,
        "T",
    ),
    row(
        "a write is torn and reported as an error",
        "region",
        Limit::Torn,
        "T",
    ),
    row(
        "an acknowledged write never lands",
        "region, doorbell",
        Limit::Unlimited,
        "R4 trusts only what it reads",
    ),
    row(
        "an acknowledged write never lands",
        "super, table",
        Limit::Never,
        "A2",
    ),
    row(
        "a write lands in another block of the region",
        "region",
        Limit::Torn,
        "T: the block that it falls on is lost",
    ),
    row(
        "a write that stood there and was overwritten comes again before it is answered",
        "region",
        Limit::Unlimited,
        "R2: it is outstanding until then",
    ),
    row(
        "a write that stood there and was overwritten comes again before it is answered",
        "super, table",
        Limit::Never,
        "A2: a successor trusts a clean stop that it sees (R7)",
    ),
    row(
        "a block becomes permanently unwritable",
        "region, one copy of the superblock or of a table block, one doorbell of electors",
        Limit::OneBlock,
        "R8: one copy is enough",
    ),
    row(
        "a block becomes permanently unwritable",
        "root, map, log or page of the store",
        Limit::OneBlock,
        "S1: the next leader writes elsewhere",
    ),
    row(
        "a block is unwritable until the faults stop",
        "doorbell of mounts, marker of the store",
        Limit::OneBlock,
        "an operator repairs it",
    ),
    row(
        "all blocks are lost at once",
        "region",
        Limit::NoCandidate,
        "R7: the server that the superblock names",
    ),
    row("bit rot", "region", Limit::Torn, "T"),
    row(
        "bit rot",
        "one copy of the superblock",
        Limit::OtherCopyIntact,
        "R10",
    ),
    row(
        "bit rot",
        "the older copy of a table block",
        Limit::OtherCopyIntact,
        "format of the table",
    ),
    row(
        "a medium error until the block is written again",
        "region",
        Limit::Torn,
        "T, R10",
    ),
    row(
        "a medium error until the block is written again",
        "one copy of the superblock",
        Limit::OtherCopyIntact,
        "R10",
    ),
];

/// All other faults.
pub const OTHER: &[Row] = &[
    row(
        "delay, splitting, reset in the middle of a message",
        "connection",
        Limit::Unlimited,
        "none: safety never rests on the network",
    ),
    row(
        "one-way and two-way partition, half-open connection",
        "link",
        Limit::Unlimited,
        "none",
    ),
    row(
        "garbage, silence, floods of connections",
        "listener",
        Limit::Unlimited,
        "none: a port scan must not stop the leader",
    ),
    row(
        "somebody else answers at an address: with garbage, with what servers said, not at all, or for half a greeting",
        "listener",
        Limit::Unlimited,
        "none: peers must authenticate",
    ),
    row(
        "crash at any step, restart with a new rid",
        "process",
        Limit::Unlimited,
        "R3; its region write is one of D or T",
    ),
    row(
        "crash while the log has hardly any room for another leader that never serves",
        "process",
        Limit::Never,
        "log room: the volume has to be reformatted",
    ),
    row(
        "power cut: silence instead of resets, a new boot",
        "host",
        Limit::Unlimited,
        "R7",
    ),
    row(
        "pause for any time, also between deciding on a write and issuing it",
        "process with a fence",
        Limit::Unlimited,
        "P: a paused process is one of them",
    ),
    row(
        "pause for any time between two inputs",
        "process under a lease",
        Limit::Unlimited,
        "lease: the clock is read again",
    ),
    row(
        "clock rate within the configured error",
        "host",
        Limit::Unlimited,
        "lease",
    ),
    row(
        "clock jumps forward while no write is in flight",
        "host, if nobody promises a lease",
        Limit::Unlimited,
        "A3",
    ),
    row(
        "fence slow, refused, unanswered, done but reported as failed, reported late",
        "fence",
        Limit::Unlimited,
        "A4",
    ),
    row(
        "a power switch hangs, or acts after its attempt was cancelled, has timed out or has lost its node",
        "fence",
        Limit::Unlimited,
        "A4",
    ),
    row("fence reported as done that was not", "fence", Limit::Never, "A4"),
    row("more than P voters alive at once", "world", Limit::Never, "A5"),
];

const _: () = assert!(
    SEAL_BLOCKS == VOTERS_MAX + TORN_MAX + LATE_MAX + LEFT_OUT_MAX,
    "the budgets below are those that the seal was sized for"
);

/// How much of T and D the current reseal period has used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Budget {
    torn: usize,
    late: usize,
}

impl Budget {
    /// Whether another region block may be lost.
    pub const fn may_tear(&self) -> bool {
        self.torn < TORN_MAX
    }

    /// Whether another region write may outlive its process.
    pub const fn may_be_late(&self) -> bool {
        self.late < LATE_MAX
    }

    /// Counts a lost region block.
    pub fn tear(&mut self) {
        assert!(self.may_tear(), "the budget of torn writes is spent");
        self.torn += 1;
    }

    /// Counts a region write that outlives its process.
    pub fn count_late(&mut self) {
        assert!(self.may_be_late(), "the budget of late writes is spent");
        self.late += 1;
    }

    /// Begins a new reseal period. At this moment N blocks must carry every live ballot.
    pub const fn renew(&mut self) {
        *self = Self { torn: 0, late: 0 };
    }
}
