//! Decides whether a ballot is *sealed* (R4): listed in so many region blocks at one instant that
//! concurrent, torn and late writes cannot erase it from all of them. Every later candidate then sees it.
//!
//! A *collect* (a read of the whole region) is not atomic. So a block counts only if it provably
//! *carried* (listed) the ballot when the collect began. This file also tracks invalid blocks (R10).

use core::ops::Range;

use crate::bounds::{REGION_BLOCKS, TORN_MAX};
use crate::format::VolumeFormat;
use crate::format::ids::{Ballot, Rid, WriteNr};
use crate::platform::time::{Duration, Instant};

/// A set of blocks of the region.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Blocks(u64);

impl Blocks {
    /// The empty set.
    pub const NONE: Self = Self(0);
    /// The largest region.
    pub const ALL: Self = Self(u64::MAX >> (64 - REGION_BLOCKS));

    /// The region of a volume in this format.
    pub(crate) const fn region_of(format: VolumeFormat) -> Self {
        Self(u64::MAX >> (64 - format.region_blocks()))
    }

    /// Whether block `index` is in the set.
    // Not inlined on small targets, where a 64-bit shift takes a dozen instructions.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub const fn has(self, index: usize) -> bool {
        self.0 & (1 << index) != 0
    }

    /// Puts block `index` into the set, or takes it out.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub const fn set(&mut self, index: usize, value: bool) {
        if value {
            self.0 |= 1 << index;
        } else {
            self.0 &= !(1 << index);
        }
    }

    /// How many blocks are in the set.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub const fn count(self) -> usize {
        self.0.count_ones() as usize
    }

    /// The blocks in both sets.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// The blocks in either set.
    #[must_use]
    pub const fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// The blocks not in the set.
    #[must_use]
    pub(crate) const fn complement(self) -> Self {
        Self(!self.0 & Self::ALL.0)
    }

    /// The `nth` block of the set, counted from 0.
    pub fn nth(self, nth: usize) -> Option<usize> {
        // The subtraction takes the lowest block out of the set.
        let left = (0..nth).fold(self.0, |left, _| left & left.wrapping_sub(1));
        (left != 0).then_some(left.trailing_zeros() as usize)
    }
}

/// The state of each block when it was last read. To save memory, `pairs` has no tags: the two sets say
/// what each pair means.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct LastReadings {
    /// Blocks whose pair is the writer and the write number.
    written: Blocks,
    /// Invalid blocks. Their pair is a fingerprint of the bytes, and when it was first seen.
    bad: Blocks,
    pairs: [(u64, u64); REGION_BLOCKS],
}

impl LastReadings {
    const fn new() -> Self {
        Self {
            written: Blocks::NONE,
            bad: Blocks::NONE,
            // A constant is written in place. A plain array would be built on the stack.
            pairs: const { [(0, 0); REGION_BLOCKS] },
        }
    }

    const fn forget(&mut self, index: usize) {
        self.written.set(index, false);
        self.bad.set(index, false);
        self.pairs[index] = (0, 0);
    }

    fn is_written(&self, index: usize, writer: Rid, write_nr: WriteNr) -> bool {
        self.written.has(index) && self.pairs[index] == (writer.value(), write_nr.0)
    }

    const fn write(&mut self, index: usize, writer: Rid, write_nr: WriteNr) {
        self.written.set(index, true);
        self.bad.set(index, false);
        self.pairs[index] = (writer.value(), write_nr.0);
    }

    /// Records an invalid block. Returns when these bytes were first seen in it.
    fn record_invalid(&mut self, index: usize, fingerprint: u32, now: Instant) -> Instant {
        let fingerprint = u64::from(fingerprint);
        if self.bad.has(index) && self.pairs[index].0 == fingerprint {
            return Instant(self.pairs[index].1);
        }

        self.written.set(index, false);
        self.bad.set(index, true);
        self.pairs[index] = (fingerprint, now.0);
        now
    }
}

/// Compares consecutive collects to find out whether a ballot, the *target*, is sealed.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
// Large fields come last, because a short offset takes less code.
#[repr(C)]
pub struct SealCheck {
    target: Option<Ballot>,
    /// Blocks that carried the target in the previous collect.
    carried: Blocks,
    /// Blocks that carry it in this collect.
    carries: Blocks,
    /// Blocks with the same writer and write number as when they were last read.
    unchanged: Blocks,
    /// Blocks that have stayed invalid for longer than a write can take, and so count as empty (R10).
    damaged: Blocks,
    /// Blocks to which a write of this node has failed.
    refused: Blocks,
    /// Blocks that this node wrote for its seal, and that no collect has found overwritten.
    spread: Blocks,
    /// The previous collect completed, and had the same target.
    is_consecutive: bool,
    /// This collect has completed, and no read or write has failed since.
    completed: bool,
    /// Decides the sizes of the region and of the seal.
    pub(crate) format: VolumeFormat,
    /// The newest write of this node: block, writer and write number.
    own: Option<(usize, Rid, WriteNr)>,
    seen: LastReadings,
}

impl SealCheck {
    /// A check that has seen no collect.
    pub const fn new() -> Self {
        Self {
            seen: LastReadings::new(),
            target: None,
            carried: Blocks::NONE,
            carries: Blocks::NONE,
            unchanged: Blocks::NONE,
            damaged: Blocks::NONE,
            refused: Blocks::NONE,
            spread: Blocks::NONE,
            is_consecutive: false,
            completed: false,
            format: VolumeFormat::Original,
            own: None,
        }
    }

    /// Forgets all collects. Blocks that refused a write are still avoided.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(crate) fn forget(&mut self) {
        self.seen.pairs.fill((0, 0));
        self.seen.written = Blocks::NONE;
        self.seen.bad = Blocks::NONE;
        self.carries = Blocks::NONE;
        self.damaged = Blocks::NONE;
        self.target = None;
        self.fail();
    }

    /// Begins a collect that looks for blocks which carry `target`.
    pub fn begin(&mut self, target: Option<Ballot>) {
        self.is_consecutive = self.completed && Ballot::same(&self.target, &target);
        self.carried = if self.is_consecutive {
            self.carries
        } else {
            Blocks::NONE
        };

        self.target = target;
        self.completed = false;
        self.carries = Blocks::NONE;
        self.unchanged = Blocks::NONE;
        self.damaged = Blocks::NONE;
    }

    /// The ballot that is looked for.
    pub(crate) const fn target(&self) -> Option<Ballot> {
        self.target
    }

    /// Block `index` is valid and was never written.
    pub(crate) const fn empty(&mut self, index: usize) {
        self.seen.forget(index);
    }

    /// Block `index` is valid; `carries` says whether its log has exactly the target.
    pub fn valid(&mut self, index: usize, writer: Rid, write_nr: WriteNr, carries: bool) {
        self.unchanged
            .set(index, self.seen.is_written(index, writer, write_nr));
        self.carries.set(index, carries);
        // Another voter has overwritten the block, so it no longer holds a write of this node's seal.
        if self.own.is_some_and(|(_, own, _)| own != writer) {
            self.spread.set(index, false);
        }
        self.seen.write(index, writer, write_nr);
    }

    /// Records that block `index` is invalid. Returns whether it is damaged, that is, unchanged for
    /// longer than `write_time_max`.
    ///
    /// The device was read at some moment in `read`, which is long if this process was frozen. So
    /// only the time from the end of the first read to the start of this one counts.
    pub(crate) fn invalid(
        &mut self,
        index: usize,
        fingerprint: u32,
        read: Range<Instant>,
        write_time_max: Duration,
    ) -> bool {
        let since = self.seen.record_invalid(index, fingerprint, read.end);
        let damaged = read.start.since(since) > write_time_max;
        self.damaged.set(index, damaged);
        damaged
    }

    /// Blocks that were invalid when they were last read.
    pub(crate) const fn invalid_blocks(&self) -> Blocks {
        self.seen.bad
    }

    /// The collect completed.
    pub const fn complete(&mut self) {
        debug_assert!(
            self.seen.written.and(self.seen.bad).count() == 0,
            "no block is both valid and invalid"
        );
        self.completed = true;
        self.spread = self.spread.and(self.carries);
    }

    /// Whether the newest collect completed, and no write of this node has failed since.
    pub(crate) const fn has_completed(&self) -> bool {
        self.completed
    }

    /// A collect or a write failed, so no earlier collect or write counts for the seal.
    pub(crate) const fn fail(&mut self) {
        self.completed = false;
        self.own = None;
        self.begin_spreading();
    }

    /// Records that the newest write failed, so that later writes avoid its block. If more than `TORN_MAX`
    /// blocks failed, the cause is elsewhere, and all blocks are used again. Returns the block.
    pub(crate) const fn refuse(&mut self) -> usize {
        let Some((index, ..)) = self.own else { return 0 };
        self.refused.set(index, true);
        if self.refused.count() > TORN_MAX {
            self.refused = Blocks::NONE;
        }
        index
    }

    /// This node issues a write to block `index` (whether or not it will complete).
    pub const fn wrote(&mut self, index: usize, writer: Rid, write_nr: WriteNr) {
        self.own = Some((index, writer, write_nr));
    }

    /// Forgets the writes of an earlier seal.
    pub(crate) const fn begin_spreading(&mut self) {
        self.spread = Blocks::NONE;
    }

    /// The write to block `index` is part of this node's seal. It must complete or
    /// [`fail`](Self::fail) before the next collect begins.
    pub const fn spread_to(&mut self, index: usize) {
        self.spread.set(index, true);
    }

    /// The blocks that the next collect should find with this node's ballot `own`.
    pub(crate) fn expected_carriers(&self, own: Ballot) -> Blocks {
        if self.target == Some(own) {
            self.spread.or(self.carries)
        } else {
            self.spread
        }
    }

    /// Whether the last collect found this write in block `index`.
    pub(crate) fn has_seen(&self, index: usize, writer: Rid, write_nr: WriteNr) -> bool {
        self.seen.is_written(index, writer, write_nr)
    }

    /// The blocks that count for the seal, because they all carried the target when this collect began:
    ///
    /// - each block that carried the target in both collects and did not change between them;
    /// - the block of this node's newest write, if it still holds that write;
    /// - each block that still holds a write of this node's seal. One collect confirms these.
    pub(crate) fn sealing(&self) -> Blocks {
        if !self.completed {
            return Blocks::NONE;
        }
        // Without a previous collect to compare with, only this node's own writes prove anything.
        if !self.is_consecutive {
            return self.spread;
        }

        let mut blocks = self.carries.and(self.carried).and(self.unchanged).or(self.spread);
        if let Some((index, writer, write_nr)) = self.own
            && self.carries.has(index)
            && self.seen.is_written(index, writer, write_nr)
        {
            blocks.set(index, true);
        }
        blocks
    }

    /// Whether the target is sealed (rule R4), at the end of the collect that has just completed.
    pub(crate) fn is_sealed(&self) -> bool {
        self.is_sealed_by(self.format.seal_blocks())
    }

    /// Like [`is_sealed`](Self::is_sealed) with N = `blocks`, for the small regions of the model.
    pub fn is_sealed_by(&self, blocks: usize) -> bool {
        self.target.is_some() && self.sealing().count() >= blocks
    }

    /// Blocks that carry the target, according to the current or last collect.
    pub const fn carriers(&self) -> Blocks {
        self.carries
    }

    /// The block of this node's newest write, if that block carries the target.
    pub(crate) fn own_carrier(&self) -> Option<usize> {
        let own = self.own.map(|(index, ..)| index);
        own.filter(|&index| self.carries.has(index))
    }

    /// The blocks of this volume's region.
    pub(crate) const fn region(&self) -> Blocks {
        Blocks::region_of(self.format)
    }

    /// Blocks to which a write of this node failed, and those beyond the region.
    pub(crate) const fn refused(&self) -> Blocks {
        self.refused.or(self.region().complement())
    }

    /// Blocks that have stayed invalid for longer than W, according to the current or last collect.
    pub(crate) const fn damage(&self) -> Blocks {
        self.damaged
    }
}

impl Default for SealCheck {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests;
