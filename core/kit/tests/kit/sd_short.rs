//! The sectors that `Sdmmc` leaves out, and the wait that it saves, on embedded-sdmmc's real `SdCard`.

use std::cell::Cell;
use std::mem::MaybeUninit;
use std::pin::pin;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::{Kind, SUPER_COPIES, intact_header};
use ostrakon_core::platform::checksum::portable;
use ostrakon_core::*;
use ostrakon_fakes::sd_card::SpiCard;
use ostrakon_fakes::{MockBoard, poll_once};
use ostrakon_kit::asynch::AsyncDisk;
use ostrakon_kit::{BlockingDisk, Board, Clock, Driver, Kit};

use crate::sd_card::{CardDriver, LIMIT, boot, card, count, die_after, write};

const AT: u64 = 200;
const SECTOR: u64 = AT * 8;

/// A valid block with `used` bytes. For a vote, that is rounded down to whole log entries.
fn block(kind: Kind, mut used: usize, fill: u8) -> Vec<u8> {
    let entries = used.saturating_sub(208) / 108;
    if kind == Kind::Quorum {
        used = 208 + entries * 108;
    }

    let mut block = vec![0; BLOCK_BYTES];
    block[64..used].fill(fill);
    block[4..12].copy_from_slice(&[b'O', b'S', b'T', b'R', 1, 0, kind as u8, 0]);
    block[32] = AT as u8;
    if kind == Kind::Quorum {
        block[160..162].copy_from_slice(&(entries as u16).to_le_bytes());
    }
    let sum = portable(&block[4..]);
    block[..4].copy_from_slice(&sum.to_le_bytes());
    block
}

fn stored(card: &SpiCard, at: u64) -> Vec<u8> {
    card.0.bytes.borrow()[at as usize * BLOCK_BYTES..][..BLOCK_BYTES].to_vec()
}

fn spoil_tail(card: &SpiCard, at: u64) {
    card.0.bytes.borrow_mut()[(at as usize + 1) * BLOCK_BYTES - 1] = 1;
}

fn read(driver: &mut CardDriver) -> Result<Vec<u8>, DiskError> {
    let mut bytes = vec![0xa5; BLOCK_BYTES];
    driver.read(SECTOR, &mut bytes, LIMIT).map(|()| bytes)
}

/// Writes a block, checks the card, and returns the number of commands.
fn commands_of(card: &SpiCard, driver: &mut CardDriver, block: &[u8]) -> usize {
    let before = count(card, 24);
    write(driver, SECTOR, block).unwrap();
    assert!(stored(card, AT) == block);
    count(card, 24) - before
}

fn leading_driver() -> (SpiCard, CardDriver) {
    let (card, mut driver) = card(0, false);
    driver.note_leadership(Some(Instant(0)));
    (card, driver)
}

#[test]
fn leader_skips_only_the_zeros_that_it_has_written() {
    let (card, mut driver) = leading_driver();
    card.1.borrow_mut().commands.clear();

    let commands = [300, 300, 2_000, 300, 300, 4_096, 300]
        .map(|used| commands_of(&card, &mut driver, &block(Kind::StoreLog, used, 1)));
    assert_eq!(commands, [8, 1, 4, 4, 1, 8, 8]);
    assert_eq!(count(&card, 17), 0, "no write depends on a read");
}

#[test]
fn votes_superblocks_labels_and_erasures_are_written_in_full() {
    let (card, mut driver) = leading_driver();
    let blocks = [Kind::Quorum, Kind::Super, Kind::StoreLabel].map(|kind| block(kind, 300, 1));

    for full in blocks.into_iter().chain([vec![0; BLOCK_BYTES]]) {
        commands_of(&card, &mut driver, &block(Kind::StoreLog, 300, 1));
        for _ in 0..2 {
            assert_eq!(commands_of(&card, &mut driver, &full), 8);
        }
    }
}

#[test]
fn zeros_are_forgotten_whenever_they_are_in_doubt() {
    let doubts: [fn(&SpiCard, &mut CardDriver); 6] = [
        |_, driver| {
            driver.note_leadership(None);
            driver.note_leadership(Some(Instant(0)));
        },
        |_, driver| driver.note_leadership(Some(Instant(3_600_000_000))),
        // A repair follows a read.
        |_, driver| assert!(read(driver).is_ok()),
        |_, driver| write(driver, SECTOR + 7, &[1; 512]).unwrap(),
        // A retry hides this error.
        |card, driver| {
            card.1.borrow_mut().corrupts_next_read = true;
            driver.read(0, &mut [0; 512], LIMIT).unwrap();
        },
        |card, driver| {
            card.1.borrow_mut().corrupts_next_command = true;
            write(driver, 0, &[0; 512]).unwrap_err();
        },
    ];

    for (number, raise_doubt) in doubts.into_iter().enumerate() {
        let (card, mut driver) = leading_driver();
        let short = block(Kind::StoreRoot, 300, 1);
        commands_of(&card, &mut driver, &short);

        spoil_tail(&card, AT);
        raise_doubt(&card, &mut driver);
        assert_eq!(commands_of(&card, &mut driver, &short), 8, "{number}");
    }
}

#[test]
fn heartbeats_soon_repair_a_corrupt_tail() {
    let (card, mut driver) = leading_driver();
    let heartbeat = block(Kind::Doorbell, 88, 1);
    commands_of(&card, &mut driver, &heartbeat);

    spoil_tail(&card, AT);
    for _ in 0..63 {
        write(&mut driver, SECTOR, &heartbeat).unwrap();
    }
    assert!(stored(&card, AT) == heartbeat);
}

#[test]
fn write_before_the_leadership_proves_nothing() {
    let (card, mut driver) = card(0, false);
    let short = block(Kind::StoreLog, 300, 1);
    assert_eq!([(); 2].map(|()| commands_of(&card, &mut driver, &short)), [8, 8]);

    // The predecessor's write lands late.
    spoil_tail(&card, AT);
    driver.note_leadership(Some(Instant(0)));
    assert_eq!(commands_of(&card, &mut driver, &short), 8);
}

#[test]
fn only_polled_blocks_are_read_short() {
    let (card, mut driver) = card(0, false);

    for (kind, used, sectors) in [
        (Kind::Doorbell, 88, 1),
        (Kind::Quorum, 424, 1),
        (Kind::Quorum, 532, 2),
        (Kind::Quorum, 4_096, 8),
        (Kind::Super, 356, 8),
        (Kind::StoreMarker, 72, 8),
        (Kind::StoreLog, 300, 8),
    ] {
        let written = block(kind, used, 1);
        commands_of(&card, &mut driver, &written);

        let before = count(&card, 17);
        assert!(read(&mut driver) == Ok(written));
        assert_eq!(count(&card, 17) - before, sectors, "{kind:?}");
    }
}

#[test]
fn short_and_full_reads_agree_on_each_torn_vote() {
    let (card, mut driver) = card(0, false);
    let if_valid = |block: Vec<u8>| intact_header(&block, BlockNo(AT), portable).map(|_| block);
    let mut invalid = 0;

    for (old, new) in [(300, 1_500), (1_500, 300), (1_500, 700), (4_096, 300)] {
        for sectors in 0..=8 {
            commands_of(&card, &mut driver, &block(Kind::Quorum, old, 1));
            let left = Cell::new(sectors);
            let time_left = || match left.replace(left.get() - 1) {
                0 => Err(DiskError::TimedOut),
                _ => Ok(LIMIT),
            };
            _ = driver.write_before(SECTOR, &block(Kind::Quorum, new, 2), time_left);

            let verdict = if_valid(stored(&card, AT));
            assert!(
                if_valid(read(&mut driver).unwrap()) == verdict,
                "{old} {new} {sectors}"
            );
            invalid += usize::from(verdict.is_none());
        }
    }
    assert!(invalid > 20, "{invalid}");
}

/// Its fence only resets the peer. It lets the test see the leadership during an async run.
struct ResetBoard<'a>(MockBoard, &'a Cell<bool>);

impl Board for ResetBoard<'_> {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        self.0.random(bytes)
    }
    fn fence_param(&self) -> FenceParam {
        self.0.fence_param()
    }
    fn fence(&mut self, _: Instant, _: &FenceRequest) -> Option<FenceOutcome> {
        Some(FenceOutcome::Done)
    }
    fn follow(&mut self, now: Instant, leadership: Leadership) -> Option<Remains> {
        self.1.set(matches!(leadership, Leadership::Lead { .. }));
        self.0.follow(now, leadership)
    }
}

/// Runs an elector with a W of 12 s. `goes_on` learns after each turn whether it leads.
fn run_elector(
    (card, driver): (&SpiCard, impl Driver),
    (number, is_async): (u8, bool),
    mut goes_on: impl FnMut(bool) -> bool,
) {
    let time = &card.0.time;
    let end = time.now() + Duration::from_secs(120);
    let leads = Cell::new(false);
    let board = ResetBoard(MockBoard::new(number, time.now().0), &leads);
    let adjust = |config: &mut Config| config.write_time_max = Duration::from_secs(12);
    let mut buffer = [0; BLOCK_BYTES];
    let mut place = MaybeUninit::uninit();

    if is_async {
        let disk = AsyncDisk::blocking(driver, &mut buffer).unwrap();
        let mut kit = Kit::new(time.clone(), disk, board, ());
        let elector = kit.start_elector(&mut place, adjust).unwrap();
        let sleep = async |span: Duration| time.advance(span.min(Duration(500)));
        let mut run = pin!(kit.run_elector_async(elector, sleep));
        while goes_on(leads.get()) {
            assert!(poll_once(run.as_mut()).is_pending() && time.now() < end);
        }
    } else {
        let disk = BlockingDisk::new(driver, &mut buffer).unwrap();
        let mut kit = Kit::new(time.clone(), disk, board, ());
        let elector = kit.start_elector(&mut place, adjust).unwrap();
        while goes_on(leads.get()) {
            time.advance(kit.poll_elector(elector).continue_value().unwrap());
            assert!(time.now() < end);
        }
    }
}

/// A card whose leader has died while the card programs its write, for another 450 ms.
fn card_of_dead_leader() -> (SpiCard, CardDriver) {
    let (card, successor) = card(1, false);
    run_elector((&card, boot(&card).unwrap()), (1, false), |leads| !leads);

    let mut leader = boot(&card).unwrap();
    card.1.borrow_mut().program_time = Duration::from_millis(450);
    die_after(&card, 600, || write(&mut leader, SECTOR, &[7; 512])).unwrap_err();
    card.1.borrow_mut().program_time = Duration::from_millis(1);
    assert_eq!(stored(&card, AT)[0], 0);
    (card, successor)
}

#[test]
fn no_call_succeeds_before_the_dead_leaders_write_has_landed() {
    let calls: [fn(&mut CardDriver) -> bool; 2] = [
        |driver| driver.read(0, &mut [0; 512], LIMIT).is_ok(),
        |driver| write(driver, 0, &[0; 512]).is_ok(),
    ];

    for call in calls {
        let (card, mut successor) = card_of_dead_leader();
        assert!((0..3).any(|_| call(&mut successor)));
        assert_eq!(stored(&card, AT)[0], 7);
    }
}

#[test]
fn successor_skips_w_only_if_the_card_is_the_only_shared_storage() {
    for is_async in [false, true] {
        let [usual, declared] = [false, true].map(|is_only| {
            let (card, mut driver) = card_of_dead_leader();
            if is_only {
                driver = driver.as_only_shared_storage();
            }

            let began = card.0.time.now();
            run_elector((&card, driver), (2, is_async), |leads| !leads);
            card.0.time.now().since(began)
        });

        let saved = usual - declared;
        assert!(saved > Duration::from_secs(11), "{usual:?}, {declared:?}");
    }
}

/// A wrapper that was written for release 0.9.1.
struct OldWrapper(CardDriver);

impl Driver for OldWrapper {
    fn sector_bytes(&self) -> u32 {
        self.0.sector_bytes()
    }
    fn sectors(&self) -> u64 {
        self.0.sectors()
    }
    fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        self.0.read(sector, bytes, limit)
    }
    fn write(&mut self, sector: u64, bytes: &[u8], _: Duration) -> Result<(), DiskError> {
        write(&mut self.0, sector, bytes)
    }
    fn flush(&mut self, limit: Duration) -> Result<(), DiskError> {
        self.0.flush(limit)
    }
}

/// Lets a late write spoil both doorbells until the successor leads. Returns its write commands in the tenth second.
fn commands_per_second(card: &SpiCard, driver: impl Driver, is_async: bool) -> usize {
    let at = SUPER_COPIES[0];
    let state = SuperBlock::decode(&stored(card, at.0), at, None, portable).unwrap();
    let doorbells = [0, 1].map(|index| state.geometry.doorbell.0 + index);

    let mut waited_until = Instant(0);
    run_elector((card, driver), (2, is_async), |leads| {
        let now = card.0.time.now();
        if !leads {
            waited_until = now;
            for at in doorbells {
                spoil_tail(card, at);
            }
        }
        if now.since(waited_until) < Duration::from_secs(9) {
            card.1.borrow_mut().commands.clear();
        }
        now.since(waited_until) < Duration::from_secs(10)
    });

    for at in doorbells {
        assert!(intact_header(&stored(card, at), BlockNo(at), portable).is_some());
    }
    count(card, 24)
}

#[test]
fn heartbeats_are_short_after_w_unless_an_old_wrapper_hides_the_leadership() {
    for is_async in [false, true] {
        let (card, driver) = card_of_dead_leader();
        let commands = commands_per_second(&card, driver, is_async);
        assert!((8..=18).contains(&commands), "{commands}");

        let (card, driver) = card_of_dead_leader();
        let commands = commands_per_second(&card, OldWrapper(driver), is_async);
        assert!(commands >= 64, "{commands}");
    }
}
