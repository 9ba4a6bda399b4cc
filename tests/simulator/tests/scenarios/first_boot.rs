//! Two boards with the kit open a disk that may hold anything.

use ostrakon_core::volume::{OpenError, Opener, Slot, Step, VolumePlan};
use ostrakon_core::{
    BlockNo, Config, DiskError, DiskOutcome, DiskRequest, Duration, FenceOutcome, Instant, Rid,
};
use ostrakon_kit::kv::Error;
use ostrakon_simulator::appliance::{
    Appliance, BLOCKS, BadRead, Call, Chassis, End, Frequency, Medium, WRITE_TIME,
};

use crate::appliance::{SECOND, SECRET, keys, pair, put, strike};

/// A format with its lock has fewer writes.
const WRITES: u64 = 90;

fn expect_working_pair(rig: &mut Appliance) {
    rig.until(Chassis::is_pair);
    put(rig, 0, b"a", b"b");
    rig.run(WRITE_TIME);
    assert_eq!(keys(rig, 1), [b"a"]);
}

/// Runs until a board has a write in flight, after this many others. Returns that board.
fn writer_after(rig: &mut Appliance, writes: u64) -> usize {
    rig.until(|chassis| chassis.disk.writes >= writes && chassis.writer().is_some());
    rig.chassis().writer().unwrap()
}

/// Why a board has no volume.
#[track_caller]
fn open_error(rig: &mut Appliance, board: usize) -> OpenError {
    match rig.call(board, Call::Get(b"a".into())).end {
        Some(End::Failed(Error::Volume(error))) => error,
        other => panic!("expected a refusal, found {other:?}"),
    }
}

/// Both boards refuse the disk alike, and write nothing.
fn refusal(disk: &Medium, forbids_formatting: bool) -> OpenError {
    let mut rig = Appliance::new(1);
    rig.chassis().disk = disk.clone();
    for board in &mut rig.chassis().boards {
        board.setup.may_format = !forbids_formatting;
    }
    rig.chassis().power_cycle();
    let errors = [0, 1].map(|board| open_error(&mut rig, board));
    assert_eq!((rig.chassis().disk.writes, errors[0]), (disk.writes, errors[1]));
    errors[0]
}

/// Runs an opener that may not write, without the kit. Each read fills this many bytes of its block.
fn inspect(disk: &Medium, filled: usize) -> OpenError {
    let config = Config::client(Rid::new(1).unwrap());
    let mut opener = Opener::inspect(VolumePlan::new(BLOCKS, 8).unwrap(), &config);
    let mut buffer: [u8; 4096] = [0; _];
    loop {
        match opener.poll(Instant(1), &mut buffer) {
            Step::Disk(DiskRequest::Read { id, first, .. }) => {
                buffer[..filled].copy_from_slice(&disk.bytes[first.0 as usize * 4096..][..filled]);
                opener.handle_disk(Instant(1), id, DiskOutcome::Read(&buffer));
            }
            Step::Done(Err(error)) => return error,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn both_boards_find_blank_disk_and_form_pair_without_fence() {
    for seed in 0..48 {
        let mut rig = Appliance::new(seed);
        rig.chassis().power_cycle();
        expect_working_pair(&mut rig);
        assert_eq!(rig.chassis().fences, 0, "seed {seed}");
    }
}

#[test]
fn format_survives_faults_at_any_write() {
    for seed in 0..4 * WRITES {
        println!("seed {seed}");
        let mut rig = Appliance::new(seed);
        rig.chassis().power_cycle();
        let mut next = seed % WRITES;
        for _ in 0..=seed % 3 {
            rig.until(|chassis| {
                chassis.disk.writes >= next && chassis.writer().is_some() || chassis.is_pair()
            });
            strike(&mut rig.chassis());
            next = rig.chassis().dice.scattered(1, WRITES);
            next += rig.chassis().disk.writes;
        }
        rig.run(SECOND.times(30));
        expect_working_pair(&mut rig);
    }
}

#[test]
fn either_board_completes_format_started_by_dead_peer() {
    for seed in 0..32 {
        let mut rig = Appliance::new(seed);
        let dead = seed as usize % 2;
        rig.chassis().reset(dead, Some(SECOND));
        writer_after(&mut rig, seed.saturating_sub(12) * 4);
        rig.chassis().reset(dead, None);
        rig.chassis().reset(1 - dead, Some(Duration::ZERO));
        rig.until(|chassis| chassis.leader().is_some());
        put(&mut rig, 1 - dead, b"a", b"b");
    }
}

#[test]
fn no_format_while_frozen_peer_cannot_be_fenced() {
    let mut rig = Appliance::new(1);
    rig.chassis().fence = FenceOutcome::Failed;
    rig.chassis().power_cycle();
    let frozen = writer_after(&mut rig, 30);
    rig.chassis().freeze(frozen, SECOND.times(30));
    let format_writes = rig.chassis().format_writes;
    assert_eq!(open_error(&mut rig, 1 - frozen), OpenError::FenceFailed);
    rig.run(SECOND.times(15));
    assert_eq!(rig.chassis().format_writes, format_writes);
    rig.chassis().reset(1 - frozen, None);
    rig.until(|chassis| chassis.leader() == Some(frozen));
}

#[test]
fn board_frozen_before_locking_rescans_disk() {
    let mut rig = Appliance::new(1);
    rig.chassis().reset(0, Some(SECOND));
    writer_after(&mut rig, 0);
    rig.chassis().freeze(0, SECOND.times(30));
    rig.chassis().reset(1, Some(SECOND));
    rig.until(|chassis| chassis.leader().is_some());
    rig.chassis().reset(1, None);
    for at in [16, 32] {
        rig.chassis().disk.block(at).fill(0);
    }
    // The frozen write has outlasted its limit, which the kit may report first.
    let errors = [(); 2].map(|()| open_error(&mut rig, 0));
    assert_eq!(errors[1], OpenError::Corrupt);
}

#[test]
fn simultaneous_boot_with_same_slot_pairs_or_reports_conflict() {
    let mut rig = Appliance::new(1);
    rig.chassis().boards[1].setup.slot = Slot::First;
    let calls = [0, 1].map(|board| rig.chassis().begin(board, Call::Get(b"a".into())));
    for board in 0..2 {
        rig.chassis().reset(board, Some(SECOND));
    }
    rig.until(|chassis| chassis.leader().is_some());
    let refused = Some(End::Failed(Error::Volume(OpenError::SlotInUse)));
    let chassis = rig.chassis();
    assert!(chassis.is_pair() || calls.iter().any(|&id| chassis.calls[id].end == refused));
}

#[test]
fn classifies_disk_states_and_never_formats_over_data() {
    let mut rig = Appliance::new(1);
    let blank = rig.chassis().disk.clone();
    rig.chassis().power_cycle();
    writer_after(&mut rig, 30);
    let mut unfinished = rig.chassis().disk.clone();
    let used = pair(1).chassis().disk.clone();
    assert_eq!(refusal(&blank, true), OpenError::Blank);
    assert_eq!(refusal(&unfinished, true), OpenError::Unfinished);
    assert_eq!(inspect(&blank, 4096), OpenError::Blank);
    assert_eq!(inspect(&unfinished, 4096), OpenError::Unfinished);
    assert_eq!(
        inspect(&used, 4088),
        OpenError::Unreadable(BlockNo(16), DiskError::Failed)
    );

    let after = |disk: &Medium, change: &dyn Fn(&mut Medium)| {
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
        after(&used, &|disk| {
            for at in [16, 32] {
                disk.block(at)[99] ^= 1;
            }
        }),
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
        after(&used, &|disk| {
            for at in [16, 32] {
                disk.block(at)[8] = 9;
            }
        }),
        OpenError::Version(9)
    );

    // The lock of the first boot is left, and all blocks of the election are gone.
    let locks = [24, 25].map(|at| (at, unfinished.block(at).to_vec()));
    let ruin = |disk: &mut Medium| {
        for at in 0..131 {
            disk.block(at).fill(0);
        }
        for (at, bytes) in &locks {
            disk.block(*at).copy_from_slice(bytes);
        }
    };
    assert_eq!(after(&used, &ruin), OpenError::Corrupt);
}

#[test]
fn erasure_preserves_valid_volume_and_fences_leader_of_corrupt_one() {
    let mut rig = pair(1);
    let standby = 1 - rig.chassis().leader().unwrap();
    put(&mut rig, 0, b"password", SECRET);
    for board in &mut rig.chassis().boards {
        board.setup.reformats = true;
    }
    rig.chassis().reset(standby, Some(SECOND));
    rig.until(Chassis::is_pair);
    assert_eq!(keys(&mut rig, standby), [b"password"]);

    for at in [16, 32] {
        rig.chassis().disk.block(at)[99] ^= 1;
    }
    rig.chassis().volume = None;
    rig.chassis().reset(standby, Some(Duration::ZERO));
    expect_working_pair(&mut rig);
    let chassis = rig.chassis();
    assert_eq!((chassis.fences, chassis.disk.blocks_with(SECRET)), (1, vec![]));
}

#[test]
fn boards_erase_foreign_disk_despite_faults() {
    for seed in 0..24 {
        let mut rig = Appliance::new(seed);
        for at in 0..BLOCKS {
            rig.chassis().disk.block(at)[..SECRET.len()].copy_from_slice(SECRET);
        }
        for board in &mut rig.chassis().boards {
            board.setup.reformats = true;
        }
        rig.chassis().power_cycle();
        writer_after(&mut rig, seed * 3);
        strike(&mut rig.chassis());
        expect_working_pair(&mut rig);
        assert_eq!(rig.chassis().disk.blocks_with(SECRET), [], "seed {seed}");
    }
}

const FREQUENCIES: [Frequency; 6] = [
    Frequency::Percent(100),
    Frequency::Percent(90),
    Frequency::Percent(50),
    Frequency::AllButEach(2),
    // The reads begin to work during the first survey, or with the lock.
    Frequency::Next(100),
    Frequency::Next(164),
];

#[test]
fn standby_with_broken_driver_never_formats_live_volume() {
    let mut rig = pair(1);
    put(&mut rig, 0, b"a", b"b");
    let leader = rig.chassis().leader().unwrap();
    for kind in BadRead::ALL {
        for (index, frequency) in (0..).zip(FREQUENCIES.repeat(2)) {
            println!("{kind:?}, {frequency:?}");
            let mut chassis = rig.chassis();
            let standby = &mut chassis.boards[1 - leader];
            standby.driver.fault = Some((kind, frequency));
            (standby.setup.is_async, standby.setup.buffer_blocks) = (index % 2 == 0, 16);
            standby.setup.reformats = index >= FREQUENCIES.len();
            chassis.reset(1 - leader, Some(Duration::ZERO));
            drop(chassis);
            rig.run(SECOND.times(5));
            assert_eq!(keys(&mut rig, leader), [b"a"]);
        }
    }
    assert_eq!(rig.chassis().fences, 0);
    rig.chassis().boards[1 - leader].driver.fault = None;
    rig.chassis().power_cycle();
    rig.until(Chassis::is_pair);
    assert_eq!(keys(&mut rig, 1 - leader), [b"a"]);
}

/// The lock block is read once more right before the format. That read alone would prove nothing.
#[test]
fn transient_bad_reads_at_boot_never_trigger_format() {
    let mut rig = pair(1);
    put(&mut rig, 0, b"a", b"b");
    let standby = 1 - rig.chassis().leader().unwrap();
    // An opener makes about 160 reads before its lock, and 200 with it.
    for bad_reads in 150..400 {
        let mut chassis = rig.chassis();
        chassis.boards[standby].setup.buffer_blocks = 16;
        chassis.boards[standby].driver.fault = Some((BadRead::Constant(0), Frequency::Next(bad_reads)));
        chassis.reset(standby, Some(Duration::ZERO));
        drop(chassis);
        rig.run(WRITE_TIME + Duration::from_millis(500));
    }
    assert_eq!(keys(&mut rig, 1 - standby), [b"a"]);
}

/// A corrupt volume has no superblock, so only the survey shows that it has data.
#[test]
fn broken_driver_does_not_make_a_corrupt_volume_look_blank() {
    let mut corrupt = pair(1).chassis().disk.clone();
    for at in 0..40 {
        corrupt.block(at).fill(0);
    }
    // With this, only the first block of each long read has to be blank.
    for at in (0..BLOCKS).step_by(16) {
        corrupt.block(at).fill(0);
    }
    for (seed, kind) in (0..).zip(BadRead::ALL) {
        for frequency in FREQUENCIES {
            let mut rig = Appliance::new(seed);
            let mut chassis = rig.chassis();
            chassis.disk = corrupt.clone();
            (
                chassis.boards[0].driver.fault,
                chassis.boards[0].setup.buffer_blocks,
            ) = (Some((kind, frequency)), 16);
            chassis.reset(0, Some(Duration::ZERO));
            drop(chassis);
            rig.run(SECOND.times(5));
            assert_eq!(rig.chassis().format_writes, 0, "{kind:?}, {frequency:?}");
        }
    }
}

#[test]
fn incomplete_read_is_an_error_and_causes_no_write() {
    for (seed, kind) in
        (0..).zip([BadRead::Unfilled, BadRead::MissesLine, BadRead::FirstSectorOnly].repeat(2))
    {
        let mut rig = Appliance::new(seed);
        rig.chassis().boards[0].setup.is_async = seed % 2 == 0;
        rig.chassis().boards[0].driver.fault = Some((kind, Frequency::Percent(100)));
        rig.chassis().reset(0, Some(Duration::ZERO));
        assert_eq!(
            open_error(&mut rig, 0),
            OpenError::Unreadable(BlockNo(16), DiskError::Failed)
        );
        assert_eq!(rig.chassis().disk.writes, 0);
    }
}

#[test]
fn board_with_a_broken_driver_lets_the_other_one_format() {
    for broken in 0..2 {
        let mut rig = Appliance::new(1);
        rig.chassis().boards[broken].driver.fault = Some((BadRead::Constant(0), Frequency::Percent(100)));
        rig.chassis().reset(broken, Some(Duration::ZERO));
        assert!(matches!(open_error(&mut rig, broken), OpenError::Unwritable(..)));
        rig.chassis().reset(1 - broken, Some(Duration::ZERO));
        put(&mut rig, 1 - broken, b"a", b"b");
        assert_eq!(rig.chassis().fences, 0);
    }
}

#[test]
fn commissioned_unit_formats_a_blank_disk_only_on_request() {
    for board in 0..2 {
        let mut rig = Appliance::new(1);
        for (index, controller) in rig.chassis().boards.iter_mut().enumerate() {
            (controller.setup.may_format, controller.setup.is_async) = (false, index == 0);
        }
        rig.chassis().power_cycle();
        assert_eq!(open_error(&mut rig, board), OpenError::Blank);
        rig.run(SECOND.times(10));
        assert_eq!(rig.chassis().disk.writes, 0);
        assert!(rig.call(board, Call::Reformat).succeeded());
        expect_working_pair(&mut rig);
    }
}

/// A node would mistake the missing bytes for corruption.
#[test]
fn leader_retries_incomplete_reads_and_reports_no_corruption() {
    for is_async in [false, true] {
        let mut rig = Appliance::new(1);
        rig.chassis().boards[0].setup.is_async = is_async;
        rig.chassis().reset(0, Some(Duration::ZERO));
        put(&mut rig, 0, b"a", b"b");
        for delay_ms in 0..10 {
            let verify = rig.chassis().begin(0, Call::Verify);
            rig.run(Duration::from_millis(delay_ms));
            rig.chassis().boards[0].driver.fault = Some((BadRead::Unfilled, Frequency::Next(1)));
            assert_eq!(rig.finish(verify).end, Some(End::Ok(true)));
        }
        assert!(rig.chassis().boards[0].driver.bad_reads >= 5);
    }
}
