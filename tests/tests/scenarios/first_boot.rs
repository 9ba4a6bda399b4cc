//! Two boards open a disk that may hold anything.

use ostrakon_core::store::Op;
use ostrakon_core::volume::{OpenError, Slot};
use ostrakon_core::{BlockNo, DiskError, Duration, FenceOutcome};
use ostrakon_tests::sim::appliance::{Appliance, BLOCKS, Disk, WRITE_TIME};

use crate::appliance::{SECOND, SECRET, carry_out, keys, pair, strike};

/// A format with its lock has fewer writes.
const WRITES: u64 = 90;

fn expect_working_pair(rig: &mut Appliance) {
    rig.until(|rig| rig.is_pair());
    carry_out(rig, 0, Op::put(b"a", b"b"));
    rig.run(WRITE_TIME);
    assert_eq!(keys(rig, 1), [b"a"]);
}

/// Runs until a board has a write under way, after so many others. Returns that board.
fn writer_after(rig: &mut Appliance, writes: u64) -> usize {
    rig.until(|rig| rig.disk.writes >= writes && rig.writer().is_some());
    rig.writer().unwrap()
}

fn refusal(disk: &Disk, inspects: bool) -> OpenError {
    let mut rig = Appliance::new(1);
    (rig.disk, rig.inspects) = (disk.clone(), inspects);
    rig.power_cycle();
    rig.until(|rig| rig.refusal(0).and(rig.refusal(1)).is_some());
    assert_eq!((rig.disk.writes, rig.refusal(0)), (disk.writes, rig.refusal(1)));
    rig.refusal(0).unwrap()
}

#[test]
fn both_boards_find_a_blank_disk_and_form_a_pair_without_a_fence() {
    for seed in 0..48 {
        let mut rig = Appliance::new(seed);
        rig.power_cycle();
        expect_working_pair(&mut rig);
        assert_eq!(rig.fences, 0, "seed {seed}");
    }
}

#[test]
fn a_format_survives_faults_at_any_write() {
    for seed in 0..4 * WRITES {
        println!("seed {seed}");
        let mut rig = Appliance::new(seed);
        rig.power_cycle();
        let mut next = seed % WRITES;
        for _ in 0..=seed % 3 {
            rig.until(|rig| rig.disk.writes >= next && rig.writer().is_some() || rig.is_pair());
            strike(&mut rig);
            next = rig.disk.writes + rig.dice.scattered(1, WRITES);
        }
        rig.run(SECOND.times(30));
        expect_working_pair(&mut rig);
    }
}

#[test]
fn either_board_completes_the_format_of_one_that_stays_dead() {
    for seed in 0..32 {
        let (mut rig, dead) = (Appliance::new(seed), seed as usize % 2);
        rig.reset(dead, Some(SECOND));
        writer_after(&mut rig, seed.saturating_sub(12) * 4);
        rig.reset(dead, None);
        rig.reset(1 - dead, Some(Duration::ZERO));
        rig.until(|rig| rig.leader().is_some());
        carry_out(&mut rig, 1 - dead, Op::put(b"a", b"b"));
    }
}

#[test]
fn nobody_formats_beside_a_frozen_board_that_cannot_be_fenced() {
    let mut rig = Appliance::new(1);
    rig.fence = FenceOutcome::Failed;
    rig.power_cycle();
    let frozen = writer_after(&mut rig, 30);
    rig.freeze(frozen, SECOND.times(30));
    rig.until(|rig| rig.leader() == Some(frozen));
    assert_eq!(rig.refusal(1 - frozen), Some(OpenError::FenceFailed));
}

#[test]
fn a_board_that_froze_before_its_lock_surveys_the_disk_again() {
    let mut rig = Appliance::new(1);
    rig.reset(0, Some(SECOND));
    writer_after(&mut rig, 0);
    rig.freeze(0, SECOND.times(30));
    rig.reset(1, Some(SECOND));
    rig.until(|rig| rig.leader().is_some());
    rig.reset(1, None);
    [16, 32].into_iter().for_each(|at| rig.disk.block(at).fill(0));
    rig.until(|rig| rig.refusal(0) == Some(OpenError::Corrupt));
}

#[test]
fn two_boards_that_begin_together_notice_the_same_slot() {
    let mut rig = Appliance::new(1);
    rig.slots = [Slot::First; 2];
    (0..2).for_each(|board| rig.reset(board, Some(SECOND)));
    rig.until(|rig| rig.leader().is_some());
    assert!(rig.is_pair() || rig.refusal(0).or(rig.refusal(1)) == Some(OpenError::SlotInUse));
}

#[test]
fn each_state_of_a_disk_has_its_name_and_data_is_never_formatted() {
    let mut rig = Appliance::new(1);
    let blank = rig.disk.clone();
    rig.power_cycle();
    writer_after(&mut rig, 30);
    let (mut unfinished, used) = (rig.disk.clone(), pair(1).disk);
    assert_eq!(refusal(&blank, true), OpenError::Blank);
    assert_eq!(refusal(&unfinished, true), OpenError::Unfinished);

    let after = |disk: &Disk, change: &dyn Fn(&mut Disk)| {
        let mut disk = disk.clone();
        change(&mut disk);
        refusal(&disk, false)
    };
    for at in [0, 16, 200, BLOCKS - 1] {
        assert_eq!(
            after(&blank, &|disk| disk.block(at)[510] = 0x55),
            OpenError::Foreign(BlockNo(at))
        );
        assert_eq!(
            after(&blank, &|disk| _ = disk.unreadable.insert(at)),
            OpenError::Unreadable(BlockNo(at), DiskError::Medium)
        );
    }
    assert!(matches!(
        after(&blank, &|disk| disk.bytes.truncate(1 << 20)),
        OpenError::Unreadable(..)
    ));
    assert_eq!(
        after(&unfinished, &|disk| disk.block(0)[510] = 0x55),
        OpenError::Corrupt
    );
    assert_eq!(
        after(&used, &|disk| [16, 32]
            .into_iter()
            .for_each(|at| disk.block(at)[99] ^= 1)),
        OpenError::Corrupt
    );
    assert_eq!(
        after(&used, &|disk| disk.unreadable.extend([16, 32])),
        OpenError::Unreadable(BlockNo(16), DiskError::Medium)
    );
    assert_eq!(
        after(&used, &|disk| disk.outage = Some(DiskError::TimedOut)),
        OpenError::Unreadable(BlockNo(16), DiskError::TimedOut)
    );

    assert_eq!(
        after(&blank, &|disk| disk.block(24)[510] = 0x55),
        OpenError::Foreign(BlockNo(24))
    );
    assert_eq!(
        after(&used, &|disk| [16, 32]
            .into_iter()
            .for_each(|at| disk.block(at)[8] = 9)),
        OpenError::Version(9)
    );

    // The lock of the first boot is left, and all blocks of the election are gone.
    let locks = [24, 25].map(|at| (at, unfinished.block(at).to_vec()));
    let ruin = |disk: &mut Disk| {
        (0..131).for_each(|at| disk.block(at).fill(0));
        locks
            .iter()
            .for_each(|(at, bytes)| disk.block(*at).copy_from_slice(bytes));
    };
    assert_eq!(after(&used, &ruin), OpenError::Corrupt);
}

#[test]
fn an_erasure_spares_a_valid_volume_and_fences_the_leader_of_a_corrupt_one() {
    let mut rig = pair(1);
    let standby = 1 - rig.leader().unwrap();
    carry_out(&mut rig, 0, Op::put(b"password", SECRET));
    rig.erases = [true; 2];
    rig.reset(standby, Some(SECOND));
    rig.until(|rig| rig.is_pair());
    assert_eq!(keys(&mut rig, standby), [b"password"]);

    [16, 32].into_iter().for_each(|at| rig.disk.block(at)[99] ^= 1);
    rig.volume = None;
    rig.reset(standby, Some(Duration::ZERO));
    expect_working_pair(&mut rig);
    assert_eq!((rig.fences, rig.disk.blocks_with(SECRET)), (1, vec![]));
}

#[test]
fn both_boards_erase_a_foreign_disk_through_faults() {
    for seed in 0..24 {
        let mut rig = Appliance::new(seed);
        (0..BLOCKS).for_each(|at| rig.disk.block(at)[..SECRET.len()].copy_from_slice(SECRET));
        rig.erases = [true; 2];
        rig.power_cycle();
        writer_after(&mut rig, seed * 3);
        strike(&mut rig);
        expect_working_pair(&mut rig);
        assert_eq!(rig.disk.blocks_with(SECRET), [], "seed {seed}");
    }
}
