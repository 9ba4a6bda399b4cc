use super::*;
use crate::bounds::SEAL_BLOCKS;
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
        for &index in indices {
            blocks.set(index, true);
        }
        blocks
    };
    let last = REGION_BLOCKS - 1;
    let some = set(&[0, 5, last]);
    let others = set(&[5, 6]);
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
    for index in 0..SEAL_BLOCKS {
        seal.valid(index, rid(1), WriteNr(index as u64), true);
    }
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
    for index in 1..SEAL_BLOCKS {
        seal.valid(index, rid(1), WriteNr(index as u64), true);
    }
    seal.complete();
    assert!(!seal.is_sealed());
}

/// Covers safety rule R4.
#[test]
fn incomplete_or_untargeted_scan_does_not_seal() {
    let mut seal = SealCheck::new();
    let valid = |seal: &mut SealCheck| {
        for index in 0..REGION_BLOCKS {
            seal.valid(index, rid(1), WriteNr(1), true);
        }
    };
    collect(&mut seal, first(SEAL_BLOCKS));
    seal.begin(Some(ballot()));
    for index in 0..SEAL_BLOCKS {
        seal.valid(index, rid(1), WriteNr(index as u64), true);
    }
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

/// Covers safety rule R4. The numbers are those of docs/internals/design.md.
#[test]
fn seal_of_each_format_outlasts_all_other_voters_and_the_fault_budget() {
    let owner = Rid::new(1).unwrap();
    let ballot = Ballot {
        term: crate::format::ids::Term(1),
        rid: owner,
    };

    for (format, voters) in [
        (VolumeFormat::Original, 16),
        (VolumeFormat::Short, 16),
        (VolumeFormat::Pair, 4),
    ] {
        let mut check = SealCheck::new();
        check.format = format;
        let seals_with = |carriers: &usize| {
            for _ in 0..2 {
                check.begin(Some(ballot));
                for index in 0..*carriers {
                    check.valid(index, owner, WriteNr(1), true);
                }
                check.complete();
            }
            check.is_sealed()
        };
        let carriers = (0..=format.region_blocks()).find(seals_with).unwrap();

        // Each other voter erases one carrier, torn writes 6 and late ones 4. A collect may skip 2.
        assert_eq!(format.voters_max(), voters);
        assert!(carriers > (voters - 1) + 6 + 4 + 2, "{format:?}: {carriers}");
    }
}
