//! Two boards with the kit meet changed declarations, foreign cards and card swaps (V6 to V9).

use std::cell::Cell;
use std::collections::BTreeSet;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::{
    BlockNo, DiskError, DiskOutcome, DiskRequest, Duration, FenceOutcome, Instant, IoId, VolumeId,
};
use ostrakon_kit::kv::{Error, OpenError, Role};
use ostrakon_kit::{BlockingDisk, Disk, Driver, Order};
use ostrakon_simulator::appliance::cards::{CARD_BYTES, Declaration, ForeignCard};
use ostrakon_simulator::appliance::{
    Appliance, BadRead, Call, CallId, Chassis, End, Frequency, card_search, search,
};
use ostrakon_simulator::trace::TraceMode;

use crate::appliance::{SECOND, keys, pair, put};
use crate::appliance_calls::state;

const MISMATCH: Option<End> = Some(End::Failed(Error::VolumeMismatch));
const SUCCESS: Option<End> = Some(End::Ok(true));

/// The copies of the store's label.
const LABELS: [u64; 3] = [131, 132, 152];

const fn declared(volume_mib: u64, value_bytes: usize) -> Declaration {
    Declaration {
        volume_bytes: volume_mib << 20,
        value_bytes,
        watches: 1,
    }
}

fn install(rig: &mut Appliance, board: usize, declaration: Declaration) {
    rig.chassis().boards[board].setup.declaration = declaration;
    rig.chassis().reset(board, Some(Duration::ZERO));
}

/// Board 0 is blocking, and board 1 async. Neither runs yet.
fn with_card(image: &[u8]) -> Appliance {
    let rig = Appliance::new(1);
    rig.chassis().insert_card(image);
    for (index, board) in rig.chassis().boards.iter_mut().enumerate() {
        (board.setup.is_async, board.setup.buffer_blocks) = (index == 1, 16);
        board.setup.timeout = SECOND.times(30);
    }
    rig
}

/// `leader` serves the key `a`, and the other board has too little memory for the volume.
fn half_updated(leader: usize) -> Appliance {
    let mut rig = with_card(&vec![0; CARD_BYTES]);
    install(&mut rig, leader, declared(4, 256));
    put(&mut rig, leader, b"a", b"b");
    install(&mut rig, 1 - leader, declared(2, 256));
    rig.run(SECOND.times(100));
    rig
}

fn expect_data_after_rollback(rig: &mut Appliance) {
    for board in 0..2 {
        install(rig, board, declared(4, 256));
    }
    rig.until(Chassis::is_pair);
    assert_eq!(keys(rig, 0), [b"a"]);
}

#[test]
fn random_card_lifecycles_pass_and_meet_coverage_goals() {
    let mut conditions: BTreeSet<&str> = BTreeSet::new();
    for seed in (1..=12).map(|index| index * card_search::SEED_STEP) {
        let (verdict, reached) = card_search::random_run(seed, TraceMode::Off);
        assert_eq!(verdict.failure(), None, "{}", search::replay_line(seed));
        conditions.extend(reached);
    }
    assert_eq!(conditions.len(), 6, "{conditions:?}");
}

#[test]
fn firmware_with_changed_size_limits_serves_existing_card_or_fails_immediately() {
    for (index, (old, new, serves)) in [
        (declared(4, 256), declared(4, 2048), true),
        (declared(4, 256), declared(4, 64), true),
        (declared(2, 4096), declared(4, 256), true),
        (declared(4, 256), declared(3, 1024), true),
        (declared(4, 2048), declared(4, 256), false),
        (declared(4, 256), declared(2, 256), false),
    ]
    .into_iter()
    .enumerate()
    {
        let mut rig = with_card(&vec![0; CARD_BYTES]);
        let board = index % 2;
        install(&mut rig, board, old);
        put(&mut rig, board, b"a", b"b");
        install(&mut rig, board, new);
        if serves {
            put(
                &mut rig,
                board,
                b"b",
                &vec![1; old.value_bytes.min(new.value_bytes)],
            );
            rig.call(board, Call::Delete(b"b".into()));
            assert_eq!(keys(&mut rig, board), [b"a"]);
            continue;
        }
        let began = rig.chassis().now;
        for call in [
            Call::Get(b"a".into()),
            Call::Delete(b"a".into()),
            Call::FactoryReset,
        ] {
            assert_eq!(rig.call(board, call).end, MISMATCH);
        }
        assert!(rig.chassis().now.since(began) < Duration::from_millis(100));
    }
}

#[test]
fn reformat_erases_foreign_cards_except_from_newer_release() {
    for (card, error) in ForeignCard::ALL {
        for board in 0..2 {
            println!("{card:?}, board {board}");
            let image = card.image();
            let mut rig = with_card(&image);
            rig.chassis().allow_reformat();
            rig.chassis().power_cycle();
            assert_eq!(
                rig.call(board, Call::Get(b"a".into())).end,
                Some(End::Failed(error))
            );
            let end = rig.call(board, Call::Reformat).end;
            if let Some(error) = card.protection() {
                assert_eq!(end, Some(End::Failed(error)));
                let from = card.protected_from();
                assert!(rig.chassis().disk.bytes[from..] == image[from..]);
                continue;
            }
            assert_eq!(end, SUCCESS);
            rig.until(Chassis::is_pair);
            put(&mut rig, 1 - board, b"a", b"b");
        }
    }
}

#[test]
fn reformat_preserves_a_volume_that_an_idle_peer_serves() {
    for leader in 0..2 {
        let mut rig = half_updated(leader);
        assert_eq!(rig.call(1 - leader, Call::Reformat).end, MISMATCH);
        assert_eq!(rig.chassis().fences, 0);
        assert_eq!(keys(&mut rig, leader), [b"a"]);
    }
}

#[test]
fn reformat_preserves_a_volume_whose_peer_cannot_lead_yet() {
    let mut rig = half_updated(0);
    rig.chassis().fence = FenceOutcome::Failed;
    install(&mut rig, 0, declared(2, 256));
    install(&mut rig, 1, declared(4, 256));
    assert_eq!(rig.call(0, Call::Reformat).end, MISMATCH);
}

#[test]
fn reformat_preserves_served_store_that_has_lost_its_labels() {
    let mut rig = half_updated(0);
    for at in LABELS {
        rig.chassis().disk.block(at).fill(0);
    }
    rig.chassis().boards[1].setup.reformats = true;
    install(&mut rig, 1, declared(4, 256));
    rig.run(SECOND.times(40));
    assert_eq!(rig.chassis().fences, 0);
    assert_eq!(keys(&mut rig, 0), [b"a"]);
}

#[test]
fn reformat_erases_nothing_without_a_confirmed_fence() {
    let mut rig = half_updated(0);
    rig.chassis().fence = FenceOutcome::Failed;
    rig.chassis().freeze(0, SECOND.times(100));
    assert_eq!(
        rig.call(1, Call::Reformat).end,
        Some(End::Failed(Error::Volume(OpenError::FenceFailed)))
    );
    rig.chassis().fence = FenceOutcome::Done;
    expect_data_after_rollback(&mut rig);
}

#[test]
fn failing_fence_of_the_peer_does_not_make_a_volume_foreign() {
    let mut rig = half_updated(0);
    rig.chassis().fence = FenceOutcome::Failed;
    rig.chassis().reset(0, None);
    install(&mut rig, 1, declared(4, 256));
    rig.run(SECOND.times(20));
    let reformat = rig.chassis().begin(1, Call::Reformat);
    rig.run(SECOND.times(10));
    rig.chassis().fence = FenceOutcome::Done;
    rig.finish(reformat);
    expect_data_after_rollback(&mut rig);
}

#[test]
fn reformat_preserves_volume_of_peer_revived_by_fence() {
    let mut rig = half_updated(0);
    rig.chassis().freeze(0, SECOND.times(100));
    assert_eq!(rig.call(1, Call::Reformat).end, MISMATCH);
    assert_eq!(rig.chassis().fences, 1);
    assert_eq!(keys(&mut rig, 0), [b"a"]);
}

/// Its peer may serve by the time that it thaws.
#[test]
fn board_that_freezes_during_its_last_scan_erases_nothing() {
    let mut rig = half_updated(0);
    rig.chassis().freeze(0, SECOND.times(100));
    let reformat = rig.chassis().begin(1, Call::Reformat);
    rig.until(|chassis| chassis.fences == 1);
    rig.chassis().reset(0, None);
    rig.run(Duration::from_millis(5_150));
    rig.chassis().freeze(1, SECOND.times(30));
    rig.chassis().reset(0, Some(Duration::ZERO));
    assert!(!rig.finish(reformat).succeeded());
    expect_data_after_rollback(&mut rig);
}

#[test]
fn reads_that_stop_working_do_not_make_a_store_look_absent() {
    let mut rig = half_updated(0);
    rig.chassis().reset(0, None);
    // A boot has read the labels after about eight requests.
    for delay_us in (0..8_000).step_by(500) {
        rig.chassis().boards[1].driver.fault = None;
        install(&mut rig, 1, declared(3, 1024));
        let get = rig.chassis().begin(1, Call::Get(b"a".into()));
        rig.run(Duration(delay_us));
        rig.chassis().boards[1].driver.fault = Some((BadRead::Constant(0), Frequency::Percent(100)));
        rig.run(SECOND);
        assert_ne!(rig.chassis().calls[get].end, MISMATCH);
    }
}

#[test]
fn put_right_after_undetected_card_swap_does_not_reach_new_card() {
    let mut other = pair(2);
    put(&mut other, 0, b"other", b"pair");
    let used = other.chassis().disk.bytes.clone();
    for (image, count) in [(used, 1), (vec![0; 512 * BLOCK_BYTES], 0)] {
        for board in 0..2 {
            let mut rig = with_card(&vec![0; image.len()]);
            install(&mut rig, board, Declaration::DEFAULT);
            put(&mut rig, board, b"a", b"b");
            rig.run(Duration::from_millis(130));
            rig.chassis().insert_card(&image);
            assert!(!rig.call(board, Call::Put(b"a".into(), b"c".into())).succeeded());
            assert!(rig.chassis().disk.bytes == image);
            rig.run(SECOND);
            assert_eq!(keys(&mut rig, board).len(), count);
        }
    }
}

/// Both boards are blocking, and may erase the card. Neither runs yet.
fn with_foreign(card: ForeignCard) -> Appliance {
    let rig = with_card(&card.image());
    rig.chassis().allow_reformat();
    rig.chassis().boards[1].setup.is_async = false;
    rig
}

fn expect_protection(card: ForeignCard) {
    let mut rig = with_foreign(card);
    rig.chassis().power_cycle();
    assert_eq!(
        rig.call(0, Call::Reformat).end,
        card.protection().map(End::Failed)
    );
}

#[test]
fn reformat_at_boot_preserves_superblock_with_unknown_flag() {
    expect_protection(ForeignCard::NewerFlag);
}

#[test]
fn reformat_at_boot_preserves_labels_with_a_newer_header() {
    expect_protection(ForeignCard::NewerLabels);
}

#[test]
fn reformat_at_boot_preserves_an_interrupted_layout_change() {
    expect_protection(ForeignCard::ClosedLabels);
}

#[test]
fn reformat_preserves_volume_without_store_while_other_firmware_uses_it() {
    for leader in 0..2 {
        let mut rig = with_foreign(ForeignCard::NoStore);
        rig.chassis().boards[1].setup.is_plain_voter = true;
        for board in [leader, 1 - leader] {
            install(&mut rig, board, Declaration::DEFAULT);
            rig.run(SECOND.times(20));
        }
        assert_eq!(rig.call(0, Call::Reformat).end, MISMATCH);
        assert_eq!(rig.chassis().fences, 0);
        rig.chassis().boards[1].setup.is_plain_voter = false;
        rig.chassis().power_cycle();
        rig.run(SECOND.times(30));
        assert_eq!(rig.call(0, Call::Reformat).end, SUCCESS);
    }
}

#[test]
fn reformat_preserves_volume_on_which_peer_leads_third_node() {
    let mut rig = with_foreign(ForeignCard::NoStore);
    install(&mut rig, 1, Declaration::DEFAULT);
    rig.run(SECOND.times(20));
    rig.chassis().add_foreign_client();
    install(&mut rig, 0, Declaration::DEFAULT);
    assert_eq!(rig.call(0, Call::Reformat).end, MISMATCH);
    assert_eq!(rig.chassis().fences, 0);
}

#[test]
fn networked_node_votes_in_a_quorum_of_three() {
    let mut rig = with_foreign(ForeignCard::QuorumOfThree);
    rig.chassis().boards[0].setup.is_networked = true;
    install(&mut rig, 0, Declaration::DEFAULT);
    rig.until(|chassis| chassis.disk.writes > 0);
}

#[test]
fn networked_pair_can_reformat_unusable_cards() {
    for (card, error) in [
        (ForeignCard::QuorumOfThree, Error::Unavailable),
        (ForeignCard::NoFence, Error::Unavailable),
        (ForeignCard::LongRequests, Error::VolumeMismatch),
    ] {
        let mut rig = with_foreign(card);
        for board in 0..2 {
            rig.chassis().boards[board].setup.is_networked = true;
        }
        rig.chassis().power_cycle();
        assert_eq!(
            rig.call(0, Call::Get(b"a".into())).end,
            Some(End::Failed(error)),
            "{card:?}"
        );
        assert_eq!(rig.call(0, Call::Reformat).end, SUCCESS, "{card:?}");
    }
}

#[test]
fn low_memory_node_is_never_a_ready_standby() {
    for (is_networked, role, end) in [
        (false, Role::Disconnected, MISMATCH),
        (true, Role::Standby, SUCCESS),
    ] {
        let mut rig = with_card(&vec![0; CARD_BYTES]);
        install(&mut rig, 1, declared(4, 2048));
        put(&mut rig, 1, b"a", b"b");
        rig.chassis().boards[0].setup.is_networked = is_networked;
        install(&mut rig, 0, declared(4, 256));
        assert_eq!(rig.call(0, Call::Get(b"a".into())).end, end);
        rig.run(SECOND.times(30));
        assert_eq!(
            [state(&mut rig, 0), state(&mut rig, 1)],
            [(role, false), (Role::Active, false)]
        );
    }
}

#[test]
fn no_standby_is_ready_until_the_volume_has_a_store() {
    let mut rig = with_card(&ForeignCard::NoStore.image());
    rig.chassis().power_cycle();
    rig.run(SECOND.times(30));
    assert!(!state(&mut rig, 0).1 && !state(&mut rig, 1).1);
    assert_eq!(rig.call(0, Call::FactoryReset).end, SUCCESS);
    rig.run(SECOND.times(30));
    assert!(state(&mut rig, 0).1);
}

#[test]
fn transaction_must_fit_size_limits_of_both_firmware_and_volume() {
    let puts = |count: u8| -> Call {
        Call::Transaction(
            Vec::new(),
            (0..count).map(|key| (vec![key], Some(vec![0; 240]))).collect(),
        )
    };
    for (old, new) in [
        (declared(4, 256), declared(4, 2048)),
        (declared(2, 4096), declared(4, 256)),
    ] {
        let mut rig = with_card(&vec![0; CARD_BYTES]);
        install(&mut rig, 0, old);
        put(&mut rig, 0, b"a", b"b");
        install(&mut rig, 0, new);
        match rig.call(0, puts(5)).end {
            end if new.value_bytes > old.value_bytes => assert_eq!(end, MISMATCH),
            end => assert!(matches!(
                end,
                Some(End::Failed(Error::TransactionLength { max: 1056, .. }))
            )),
        }
        assert_eq!(keys(&mut rig, 0), [b"a"]);
        assert_eq!(rig.call(0, puts(4)).end, SUCCESS);
    }
}

/// With a long W, the delayed read still succeeds. So only the age of the evidence stops the erasure (V8).
#[test]
fn board_that_freezes_in_its_very_last_read_erases_nothing() {
    let fenced = || -> (Appliance, CallId) {
        let mut rig = with_foreign(ForeignCard::ManyClients);
        rig.chassis().boards[0].setup.write_time = SECOND.times(10);
        rig.chassis().power_cycle();
        let reformat = rig.chassis().begin(0, Call::Reformat);
        rig.until(|chassis| chassis.fences == 1);
        rig.chassis().reset(1, None);
        (rig, reformat)
    };
    let until_erasure = fenced().0.until(|chassis| chassis.writer().is_some());
    let (mut rig, reformat) = fenced();
    let writes = rig.chassis().disk.writes;
    rig.run(Duration(until_erasure.0 - 300));
    rig.chassis().freeze(0, SECOND.times(3));
    let error = OpenError::Unwritable(SUPER_COPIES[0], DiskError::TimedOut);
    assert_eq!(rig.finish(reformat).end, Some(End::Failed(Error::Volume(error))));
    assert_eq!(rig.chassis().disk.writes, writes);
}

#[test]
fn shutdown_aborts_reformat() {
    for delay_us in (0..12_000).step_by(1_500) {
        let mut rig = with_foreign(ForeignCard::NoStore);
        install(&mut rig, 0, Declaration::DEFAULT);
        rig.run(SECOND.times(20));
        rig.chassis().order(0, Duration(delay_us), Order::Unmount);
        assert!(!rig.call(0, Call::Reformat).succeeded(), "{delay_us}");
    }
}

/// Each block names the volume `[7; _]`, but reads of the first superblock time out.
struct HangingSuperblock<'a>(&'a Cell<Instant>);

impl Driver for HangingSuperblock<'_> {
    fn sector_bytes(&self) -> u32 {
        BLOCK_BYTES as u32
    }

    fn sectors(&self) -> u64 {
        512
    }

    fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        if sector == SUPER_COPIES[0].0 {
            self.0.set(self.0.get() + limit);
            return Err(DiskError::TimedOut);
        }
        bytes.fill(7);
        Ok(())
    }

    fn write(&mut self, _: u64, _: &[u8], _: Duration) -> Result<(), DiskError> {
        Ok(())
    }

    fn flush(&mut self, _: Duration) -> Result<(), DiskError> {
        Ok(())
    }
}

#[test]
fn card_swap_detection_skips_block_that_times_out() {
    let now = Cell::new(Instant(1));
    let mut buffer: [u8; BLOCK_BYTES] = [0; _];
    let mut disk: BlockingDisk<'_, _> = BlockingDisk::new(HangingSuperblock(&now), &mut buffer).unwrap();
    disk.bind_volume(VolumeId([7; _]));
    let mut successes: Vec<bool> = Vec::new();
    for id in [IoId(1), IoId(2)] {
        disk.submit(
            now.get(),
            DiskRequest::Write {
                id,
                first: BlockNo(200),
                count: 1,
                durable: false,
                limit: SECOND,
            },
        );
        disk.complete(&|| now.get(), |_, outcome| {
            successes.push(matches!(outcome, DiskOutcome::Done));
        });
    }
    assert_eq!(successes, [false, true]);
}
