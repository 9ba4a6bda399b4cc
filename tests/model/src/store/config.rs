//! The limits and the faults of a world of blocks.

use ostrakon_core::store::rules::{Rules, TURNS};

use super::device::{Copies, Kind, Write};

/// What a leader can still do when its successor is elected. It may also die.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Predecessor {
    /// Nothing. Its outstanding writes may still land.
    Dead,
    /// It issues no new writes, but sees pending ones complete, checks its leadership, and responds.
    Resumed,
    /// Everything, if it has read the old log before the election.
    Unfenced,
    /// Everything, if it has taken its final number before the election.
    UnfencedFromRoots,
    /// Everything, whenever the election happens.
    UnfencedFromStart,
}

/// A host of a store without a fence.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Host {
    /// Has seat 0.
    A,
    /// Has seat 1.
    B,
    /// Wants seat 0.
    C,
}

impl Host {
    pub(super) const fn id(self) -> u64 {
        self as u64 + 1
    }

    pub(super) const fn seat(self) -> u64 {
        match self {
            Self::A | Self::C => 0,
            Self::B => 1,
        }
    }
}

/// What host C does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ThirdHost {
    /// It does not exist.
    Absent,
    /// It begins epochs, although the epoch records (markers) name host A.
    Misconfigured,
    /// As `Replacement`, but at first the markers of seat 0 name no host.
    Unnamed,
    /// It also runs the handover. Host A is off until one run of that command has completed.
    Replacement,
    /// As `Replacement`, but host A is only paused.
    EarlyReplacement,
}

/// A store without a fence. Any host begins a generation at any time, and no other host stops it.
#[derive(Clone, Copy, Debug)]
pub struct Seats {
    /// The host of each process. If this is empty, all orders are searched.
    pub order: &'static [Host],
    /// See [`ThirdHost`].
    pub spare: ThirdHost,
    /// The roots are read one block set (turn) at a time, and not in one step.
    pub reads_roots_apart: bool,
    /// Checks liveness: from every state, each seat's host must be able to become leader on its own.
    pub checks_progress: bool,
}

/// A world and its limits.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// The rules in force.
    pub rules: Rules,
    /// `None` for the store with a fence. With seats, `short_lived`, `predecessor` and `quiet_after`
    /// are not used.
    pub seats: Option<Seats>,
    /// Leaders, one after the other. Each run of a handover counts as one.
    pub leaders: u8,
    /// This many leaders after the first one write no more than their epoch record (marker).
    pub short_lived: u8,
    /// Requests come only when more leaders than these have begun.
    pub idle_leaders: u8,
    /// Requests that change something: up to 5.
    pub requests: u8,
    /// Checkpoints, besides the first root of each generation.
    pub checkpoints: u8,
    /// Online growths that begin. Their two roots do not count as checkpoints.
    pub growths: u8,
    /// Blocks in each ring: 2 or 3.
    pub ring: u8,
    /// Blocks that land late, whole or torn. Any number may be lost. With seats, each write of a
    /// running leader that lands in part counts too.
    pub late: u8,
    /// The copies of these blocks may land separately. Those of other blocks always agree.
    pub split: &'static [Kind],
    /// Copies of such blocks that the medium damages, each at any moment.
    pub damage: u8,
    /// Writes of a root that complete, and leave neither copy. A recovery may be stuck afterwards.
    pub lost_writes: u8,
    /// See [`Predecessor`].
    pub predecessor: Predecessor,
    /// Pages and maps stay in a volatile cache until their writer flushes.
    pub cache: bool,
    /// A durable write that never completed may be read, and be lost afterwards. A2 excludes this.
    pub caches_durable_writes: bool,
    /// A torn write corrupts its block even if the bytes are the same. A1 excludes this.
    pub tears_equal_bytes: bool,
    /// A recovery may report a lost root. The search then continues, looking for a worse violation.
    pub may_lose_root: bool,
    /// An epoch stops writing once the record of an epoch this much higher is durable.
    pub quiet_after: u8,
}

pub(super) const fn world(leaders: u8, requests: u8, checkpoints: u8, late: u8) -> Config {
    Config {
        rules: Rules::ALL,
        seats: None,
        leaders,
        short_lived: 0,
        idle_leaders: 0,
        requests,
        checkpoints,
        growths: 0,
        ring: 2,
        late,
        split: &[Kind::Log],
        damage: 0,
        lost_writes: 0,
        predecessor: Predecessor::Dead,
        cache: false,
        caches_durable_writes: false,
        tears_equal_bytes: false,
        may_lose_root: false,
        quiet_after: TURNS as u8,
    }
}

impl Config {
    pub(super) fn splits(&self, kind: Option<Kind>) -> bool {
        kind.is_some_and(|kind| self.split.contains(&kind))
    }

    /// The parts of a write that can land alone.
    pub(super) fn parts(&self, write: Write) -> &'static [Copies] {
        match write.copies {
            Copies::Both if self.splits(write.at.kind()) => &[Copies::Both, Copies::First, Copies::Second],
            Copies::Both => &[Copies::Both],
            Copies::First => &[Copies::First],
            Copies::Second => &[Copies::Second],
        }
    }

    /// Whether a write can leave this block invalid. Two copies of a marker that always agree stand
    /// for a marker that does not tear.
    pub(super) fn tears(&self, write: Write) -> bool {
        let kind = write.at.kind();
        self.seats.is_none() || kind != Some(Kind::Marker) || self.splits(kind)
    }

    pub(super) const fn splitting(mut self, kinds: &'static [Kind]) -> Self {
        self.split = kinds;
        self
    }

    pub(super) const fn damaging(mut self, copies: u8) -> Self {
        self.damage = copies;
        self
    }

    pub(super) const fn losing_writes(mut self, writes: u8) -> Self {
        self.lost_writes = writes;
        self
    }

    pub(super) const fn idling(mut self, leaders: u8) -> Self {
        self.idle_leaders = leaders;
        self
    }

    pub(super) const fn growing(mut self, growths: u8) -> Self {
        self.growths = growths;
        self
    }

    pub(super) const fn cached(mut self) -> Self {
        self.cache = true;
        self
    }

    pub(super) const fn caching_all(mut self) -> Self {
        self.caches_durable_writes = true;
        // The cache of the model keeps one old content for both copies.
        self.splitting(&[])
    }

    pub(super) const fn losing_roots(mut self) -> Self {
        self.may_lose_root = true;
        self
    }

    pub(super) const fn long_ring(mut self) -> Self {
        self.ring = 3;
        self
    }

    pub(super) const fn with_short_lived(mut self, leaders: u8) -> Self {
        self.short_lived = leaders;
        self
    }

    pub(super) const fn resumed(mut self) -> Self {
        self.predecessor = Predecessor::Resumed;
        self
    }

    pub(super) const fn unfenced(mut self) -> Self {
        self.predecessor = Predecessor::Unfenced;
        self
    }
}
