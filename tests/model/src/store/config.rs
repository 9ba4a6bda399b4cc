//! The limits and the faults of a world of blocks.

use ostrakon_core::store::rules::{Rules, TURNS};

use super::device::{Copies, Kind, Write};

/// What a leader can still do when its successor is elected. It may also die.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Predecessor {
    /// Nothing. Its outstanding writes may still land.
    Dead,
    /// It issues no more writes. But it sees its outstanding writes complete, looks, and answers.
    Thawed,
    /// Everything, if it has read the old log before the election.
    Unfenced,
    /// Everything, if it has taken its final number before the election.
    UnfencedFromRoots,
    /// Everything, whenever the election happens.
    UnfencedFromStart,
}

/// A world and its limits.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// The rules in force.
    pub rules: Rules,
    /// Leaders, one after the other.
    pub leaders: u8,
    /// This many leaders after the first one write no more than their marker.
    pub fleeting: u8,
    /// Requests that change something: up to 5.
    pub requests: u8,
    /// Checkpoints, besides the first root of each generation.
    pub checkpoints: u8,
    /// Blocks in each ring: 2 or 3.
    pub ring: u8,
    /// Blocks that land late, whole or torn. Any number may be lost.
    pub late: u8,
    /// The copies of these blocks may land apart. Those of other blocks always agree.
    pub split: &'static [Kind],
    /// Copies of such blocks that the medium damages, each at any moment.
    pub damage: u8,
    /// See [`Predecessor`].
    pub predecessor: Predecessor,
    /// Pages and maps stay in a volatile cache until their writer flushes.
    pub cache: bool,
    /// A durable write that never completed may be read, and be lost afterwards. A2 excludes this.
    pub caches_durable_writes: bool,
    /// A torn write spoils its block even if the bytes are the same. A1 excludes this.
    pub tears_equal_bytes: bool,
    /// A recovery may report a lost root. The search then goes on, and looks for worse.
    pub may_lose_root: bool,
    /// A generation is quiet when a marker is durable whose number is higher by this much.
    pub quiet_after: u8,
}

pub(super) const fn world(leaders: u8, requests: u8, checkpoints: u8, late: u8) -> Config {
    Config {
        rules: Rules::ALL,
        leaders,
        fleeting: 0,
        requests,
        checkpoints,
        ring: 2,
        late,
        split: &[Kind::Log],
        damage: 0,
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

    pub(super) const fn splitting(mut self, kinds: &'static [Kind]) -> Self {
        self.split = kinds;
        self
    }

    pub(super) const fn damaging(mut self, copies: u8) -> Self {
        self.damage = copies;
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

    pub(super) const fn with_fleeting(mut self, leaders: u8) -> Self {
        self.fleeting = leaders;
        self
    }

    pub(super) const fn thawed(mut self) -> Self {
        self.predecessor = Predecessor::Thawed;
        self
    }

    pub(super) const fn unfenced(mut self) -> Self {
        self.predecessor = Predecessor::Unfenced;
        self
    }
}
