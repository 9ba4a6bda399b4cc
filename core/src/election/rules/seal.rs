//! Decides whether a ballot is *sealed* (R4): listed in so many region blocks at one instant that
//! concurrent, torn and late writes cannot erase it from all of them. Every later candidate then sees it.
//!
//! A *collect* (a read of the whole region) is not atomic. So a block counts only if it provably
//! *carried* (listed) the ballot when the collect began. This file also tracks invalid blocks (R10).

use core::ops::Range;

use crate::bounds::{REGION_BLOCKS, SEAL_BLOCKS, TORN_MAX};
use crate::format::ids::{Ballot, Rid, WriteNr};
use crate::platform::time::{Duration, Instant};

/// A set of blocks of the region.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Blocks(u64);

impl Blocks {
    /// The empty set.
    pub const NONE: Self = Self(0);
    /// The whole region.
    pub const ALL: Self = Self(u64::MAX >> (64 - REGION_BLOCKS));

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
    pub const fn complement(self) -> Self {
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
    damaged: Blocks,
    refused: Blocks,
    /// Blocks that this node wrote for its seal, and that no collect has found overwritten.
    spread: Blocks,
    /// The previous collect completed, and had the same target.
    is_consecutive: bool,
    completed: bool,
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
            own: None,
        }
    }

    /// Forgets all collects. Blocks that refused a write are still avoided.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub fn forget(&mut self) {
        self.seen.pairs.fill((0, 0));
        (self.seen.written, self.seen.bad) = (Blocks::NONE, Blocks::NONE);
        (self.carries, self.damaged, self.target) = (Blocks::NONE, Blocks::NONE, None);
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
    pub const fn target(&self) -> Option<Ballot> {
        self.target
    }

    /// Block `index` is valid and was never written.
    pub const fn empty(&mut self, index: usize) {
        self.seen.forget(index);
    }

    /// Block `index` is valid; `carries` says whether its log has exactly the target.
    pub fn valid(&mut self, index: usize, writer: Rid, write_nr: WriteNr, carries: bool) {
        self.unchanged
            .set(index, self.seen.is_written(index, writer, write_nr));
        self.carries.set(index, carries);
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
    pub fn invalid(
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
    pub const fn invalid_blocks(&self) -> Blocks {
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
    pub const fn has_completed(&self) -> bool {
        self.completed
    }

    /// A collect or a write failed, so no earlier collect or write counts for the seal.
    pub const fn fail(&mut self) {
        self.completed = false;
        self.own = None;
        self.begin_spreading();
    }

    /// Records that the newest write failed, so that later writes avoid its block. If more than T
    /// blocks failed, the cause is elsewhere, and all blocks are used again. Returns the block.
    pub const fn refuse(&mut self) -> usize {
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
    pub const fn begin_spreading(&mut self) {
        self.spread = Blocks::NONE;
    }

    /// The write to block `index` is part of this node's seal. It must complete or
    /// [`fail`](Self::fail) before the next collect begins.
    pub const fn spread_to(&mut self, index: usize) {
        self.spread.set(index, true);
    }

    /// The blocks that the next collect should find with this node's ballot `own`.
    pub(crate) fn expected_carriers(&self, own: Ballot) -> Blocks {
        match self.target == Some(own) {
            true => self.spread.or(self.carries),
            false => self.spread,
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
    pub fn sealing(&self) -> Blocks {
        if !self.completed {
            return Blocks::NONE;
        }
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
    pub fn is_sealed(&self) -> bool {
        self.is_sealed_by(SEAL_BLOCKS)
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
    pub fn own_carrier(&self) -> Option<usize> {
        let own = self.own.map(|(index, ..)| index);
        own.filter(|&index| self.carries.has(index))
    }

    /// Blocks to which a write of this node failed.
    pub const fn refused(&self) -> Blocks {
        self.refused
    }

    /// Blocks that have stayed invalid for longer than W, according to the current or last collect.
    pub const fn damage(&self) -> Blocks {
        self.damaged
    }
}

impl Default for SealCheck {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::ids::Term;

    fn rid(n: u64) -> Rid {
        Rid::new(n).unwrap()
    }

    const ME: u64 = 7;

    fn ballot() -> Ballot {
        Ballot {
            term: Term(3),
            rid: rid(ME),
        }
    }

    /// One completed collect in which block `i` was written by `writer(i)` and carries the target
    /// if it has one.
    fn collect(seal: &mut SealCheck, writer: impl Fn(usize) -> Option<(u64, u64)>) {
        seal.begin(Some(ballot()));
        for index in 0..REGION_BLOCKS {
            match writer(index) {
                Some((by, nr)) => seal.valid(index, rid(by), WriteNr(nr), true),
                None => seal.empty(index),
            }
        }
        seal.complete();
    }

    fn first(n: usize) -> impl Fn(usize) -> Option<(u64, u64)> {
        move |index| (index < n).then_some((1, index as u64))
    }

    #[test]
    fn block_set_operations() {
        let set = |indices: &[usize]| {
            let mut blocks = Blocks::NONE;
            indices.iter().for_each(|&index| blocks.set(index, true));
            blocks
        };
        let last = REGION_BLOCKS - 1;
        let (some, others) = (set(&[0, 5, last]), set(&[5, 6]));
        assert!(some.has(0) && some.has(5) && some.has(last) && !some.has(6));
        assert_eq!((some.count(), Blocks::NONE.count()), (3, 0));
        assert_eq!(some.and(others), set(&[5]));
        assert_eq!(some.or(others), set(&[0, 5, 6, last]));
        assert_eq!(some.complement().count(), REGION_BLOCKS - 3);
        assert_eq!(some.complement().and(some), Blocks::NONE);
        assert_eq!(some.complement().complement(), some);
        let each: [_; 4] = core::array::from_fn(|nth| some.nth(nth));
        assert_eq!(each, [Some(0), Some(5), Some(last), None]);
        let mut fewer = some;
        fewer.set(5, false);
        fewer.set(6, false);
        assert_eq!(fewer, set(&[0, last]));
    }

    #[test]
    fn block_emptied_or_corrupted_between_scans_does_not_seal() {
        for spoil in [false, true] {
            let mut seal = SealCheck::new();
            collect(&mut seal, first(SEAL_BLOCKS));
            if spoil {
                seal.invalid(0, 11, at(Instant(0)), Duration::from_secs(1));
            } else {
                seal.empty(0);
            }
            collect(&mut seal, first(SEAL_BLOCKS));
            assert!(!seal.is_sealed(), "spoilt: {spoil}");
            collect(&mut seal, first(SEAL_BLOCKS));
            assert!(seal.is_sealed());
        }
    }

    #[test]
    fn reset_discards_seal_progress() {
        let mut seal = SealCheck::new();
        collect(&mut seal, first(SEAL_BLOCKS));
        assert_eq!(seal.target(), Some(ballot()));
        seal.wrote(3, rid(ME), WriteNr(9));
        seal.refuse();
        seal.forget();
        assert_eq!((seal.target(), seal.refused().count()), (None, 1));
        collect(&mut seal, first(SEAL_BLOCKS));
        assert!(!seal.is_sealed());
        // A collect for another ballot does not count either, though the blocks are the same.
        seal.begin(Some(Ballot {
            term: Term(4),
            rid: rid(ME),
        }));
        (0..SEAL_BLOCKS).for_each(|index| seal.valid(index, rid(1), WriteNr(index as u64), true));
        seal.complete();
        assert!(!seal.is_sealed());
    }

    /// Covers safety rule R4.
    #[test]
    fn seal_requires_two_matching_scans() {
        let mut seal = SealCheck::new();
        collect(&mut seal, first(SEAL_BLOCKS));
        assert!(!seal.is_sealed(), "one collect is not enough");
        collect(&mut seal, first(SEAL_BLOCKS));
        assert!(seal.is_sealed());
    }

    /// Covers safety rule R4.
    #[test]
    fn one_block_below_threshold_does_not_seal() {
        let mut seal = SealCheck::new();
        collect(&mut seal, first(SEAL_BLOCKS - 1));
        collect(&mut seal, first(SEAL_BLOCKS - 1));
        assert!(!seal.is_sealed());
    }

    /// Covers safety rule R4.
    #[test]
    fn block_rewritten_between_scans_does_not_seal() {
        let mut seal = SealCheck::new();
        collect(&mut seal, first(SEAL_BLOCKS));
        collect(&mut seal, |index| {
            if index == 0 {
                Some((2, 9))
            } else {
                first(SEAL_BLOCKS)(index)
            }
        });
        assert!(!seal.is_sealed());
    }

    /// Covers safety rule R4.
    #[test]
    fn own_write_between_scans_seals_unless_overwritten() {
        for (holder, sealed) in [((ME, 50), true), ((ME, 49), false), ((2, 50), false)] {
            let mut seal = SealCheck::new();
            collect(&mut seal, first(SEAL_BLOCKS - 1));
            seal.wrote(SEAL_BLOCKS, rid(ME), WriteNr(50));
            collect(&mut seal, |index| {
                if index == SEAL_BLOCKS {
                    Some(holder)
                } else {
                    first(SEAL_BLOCKS - 1)(index)
                }
            });
            assert_eq!(seal.is_sealed(), sealed, "{holder:?}");
        }
    }

    /// Covers safety rule R4.
    #[test]
    fn failed_scan_resets_seal_progress() {
        let mut seal = SealCheck::new();
        collect(&mut seal, first(SEAL_BLOCKS));
        seal.begin(Some(ballot()));
        seal.fail();
        collect(&mut seal, first(SEAL_BLOCKS));
        assert!(!seal.is_sealed());
    }

    /// Covers safety rule R4.
    #[test]
    fn block_skipped_by_either_scan_does_not_seal() {
        let mut seal = SealCheck::new();
        collect(&mut seal, first(SEAL_BLOCKS));
        seal.begin(Some(ballot()));
        (1..SEAL_BLOCKS).for_each(|index| seal.valid(index, rid(1), WriteNr(index as u64), true));
        seal.complete();
        assert!(!seal.is_sealed());
    }

    /// Covers safety rule R4.
    #[test]
    fn incomplete_or_untargeted_scan_does_not_seal() {
        let mut seal = SealCheck::new();
        let valid = |seal: &mut SealCheck| {
            (0..REGION_BLOCKS).for_each(|index| seal.valid(index, rid(1), WriteNr(1), true));
        };
        collect(&mut seal, first(SEAL_BLOCKS));
        seal.begin(Some(ballot()));
        (0..SEAL_BLOCKS).for_each(|index| seal.valid(index, rid(1), WriteNr(index as u64), true));
        assert!(!seal.is_sealed(), "the rest of it may show anything");
        assert_eq!(seal.sealing().count(), 0);
        seal.complete();
        assert!(seal.is_sealed());
        for _ in 0..3 {
            seal.begin(None);
            valid(&mut seal);
            seal.complete();
            assert!(!seal.is_sealed());
        }
    }

    #[test]
    fn unwritable_blocks_are_skipped_up_to_limit() {
        let mut seal = SealCheck::new();
        seal.refuse();
        assert_eq!(seal.refused().count(), 0, "nothing was written");
        for index in 0..TORN_MAX {
            seal.wrote(index, rid(ME), WriteNr(index as u64));
            seal.refuse();
            assert!(seal.refused().has(index));
            assert_eq!(seal.refused().count(), index + 1);
        }
        seal.wrote(TORN_MAX, rid(ME), WriteNr(9));
        seal.refuse();
        assert_eq!(seal.refused().count(), 0, "it is the device");
    }

    /// A read that takes no time.
    fn at(now: Instant) -> Range<Instant> {
        now..now
    }

    /// Covers safety rule R10.
    #[test]
    fn reader_freeze_does_not_prove_corruption() {
        let w = Duration::from_secs(1);
        let thawed = Instant(0) + w.times(5);
        for reads in [
            [at(Instant(0)), Instant(1)..thawed],
            [Instant(0)..thawed, at(thawed)],
        ] {
            let mut seal = SealCheck::new();
            assert_eq!(reads.map(|read| seal.invalid(3, 11, read, w)), [false; 2]);
        }
    }

    /// Covers safety rule R10.
    #[test]
    fn block_invalid_beyond_write_timeout_is_corrupt() {
        let w = Duration::from_secs(1);
        let mut seal = SealCheck::new();
        assert!(!seal.invalid(3, 11, at(Instant(0)), w));
        assert!(!seal.invalid(3, 11, at(Instant(0) + w), w), "not longer than W");
        assert!(
            !seal.invalid(3, 12, at(Instant(1) + w), w),
            "other bytes start afresh"
        );
        seal.begin(None);
        assert!(
            seal.invalid(3, 12, at(Instant(2) + w.times(2)), w),
            "the memory outlives the collect"
        );
        assert!(seal.damage().has(3));
    }
}
