//! `Sdmmc` on embedded-sdmmc's real `SdCard`.

use std::cell::RefCell;
use std::mem::MaybeUninit;
use std::ops::ControlFlow;
use std::pin::pin;
use std::rc::Rc;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::*;
use ostrakon_fakes::sd_card::SpiCard;
use ostrakon_fakes::{MockBoard, RamDisk, VirtualClock, poll_once};
use ostrakon_kit::asynch::AsyncDisk;
use ostrakon_kit::sdmmc::{self, Sdmmc, SpiSpeed};
use ostrakon_kit::{BlockingDisk, Clock, Disk, Driver, Kit};

pub(crate) const LIMIT: Duration = Duration::from_secs(4);
const DATA: [u8; BLOCK_BYTES] = [0x5a; _];

pub(crate) type CardDriver = Sdmmc<sdmmc::SpiCard<SpiCard, SpiCard, fn(&mut SpiCard, SpiSpeed)>>;

pub(crate) fn boot(card: &SpiCard) -> Result<CardDriver, ostrakon_kit::Error> {
    Sdmmc::on_spi(card.clone(), card.clone(), |_, _| {})
}

/// Runs `work` on a board that loses power after this many bytes on the bus.
pub(crate) fn die_after<T>(card: &SpiCard, bytes: usize, work: impl FnOnce() -> T) -> T {
    card.1.borrow_mut().bytes_left = Some(bytes);
    let result = work();
    card.1.borrow_mut().bytes_left = None;
    result
}

/// A standby boots, and loses power while the card is idle.
pub(crate) fn interrupt_initialization(card: &SpiCard) {
    assert!(die_after(card, 2_000, || boot(card)).is_err() && !card.1.borrow().is_ready);
}

pub(crate) fn write(driver: &mut impl Driver, sector: u64, bytes: &[u8]) -> Result<(), DiskError> {
    driver.write_before(sector, bytes, || Ok(LIMIT))
}

pub(crate) fn card(program_ms: u64, is_multi_block: bool) -> (SpiCard, CardDriver) {
    let card = SpiCard(RamDisk::formatted(&VirtualClock::default(), 0), Rc::default());
    card.1.borrow_mut().program_time = Duration::from_millis(program_ms);
    let driver = boot(&card).unwrap();
    if is_multi_block {
        (card, driver.with_multi_block_reads().with_multi_block_writes())
    } else {
        (card, driver)
    }
}

pub(crate) fn count(card: &SpiCard, index: u8) -> usize {
    card.1
        .borrow()
        .commands
        .iter()
        .filter(|&&command| command == index)
        .count()
}

#[test]
fn acknowledged_write_reaches_card() {
    for (is_multi_block, commands) in [(false, [8, 0, 0]), (true, [0, 1, 1])] {
        for program_ms in [2, 450] {
            let (card, mut driver) = card(program_ms, is_multi_block);
            assert_eq!(write(&mut driver, 8, &DATA), Ok(()));
            assert!(card.0.bytes.borrow()[BLOCK_BYTES..].starts_with(&DATA));
            let mut read: [u8; BLOCK_BYTES] = [0; _];
            assert!(driver.read(8, &mut read, LIMIT).is_ok() && read == DATA);
            assert_eq!([24, 25, 18].map(|index| count(&card, index)), commands);
        }
    }
}

#[test]
fn reports_a_programming_failure() {
    for is_multi_block in [false, true] {
        let (card, mut driver) = card(2, is_multi_block);
        card.1.borrow_mut().fails_to_program = true;
        assert_eq!(write(&mut driver, 8, &DATA), Err(DiskError::Failed));
    }
}

#[test]
fn recovers_from_a_crc_error() {
    let (card, mut driver) = card(2, false);
    let mut read: [u8; BLOCK_BYTES] = [0; _];
    write(&mut driver, 8, &DATA).unwrap();
    card.1.borrow_mut().corrupts_next_read = true;
    assert!(driver.read(8, &mut read, LIMIT).is_ok() && read == DATA);
    assert_eq!(write(&mut driver, 16, &DATA), Ok(()));
}

#[test]
fn write_without_a_deadline_refuses_several_commands() {
    let (card, mut driver) = card(2, false);
    assert_eq!(driver.write(8, &DATA[..1024], LIMIT), Err(DiskError::Failed));
    assert_eq!(count(&card, 24), 0);
    assert_eq!(driver.write(8, &DATA[..512], LIMIT), Ok(()));
}

/// The card may have been swapped, and only an error makes the kit check that.
#[test]
fn request_that_finds_the_card_idle_fails_and_the_next_succeeds() {
    let (card, mut driver) = card(2, false);
    let mut read = [0; BLOCK_BYTES];
    interrupt_initialization(&card);
    assert_eq!(write(&mut driver, 8, &DATA), Err(DiskError::Failed));
    assert_eq!(write(&mut driver, 8, &DATA), Ok(()));

    interrupt_initialization(&card);
    assert_eq!(driver.read(8, &mut read, LIMIT), Err(DiskError::Failed));
    assert!(driver.read(8, &mut read, LIMIT).is_ok() && read == DATA);
}

#[test]
fn leader_outlasts_a_standby_that_dies_while_it_initializes_the_card() {
    let (card, driver) = card(1, false);
    let time = &card.0.time;
    let disk = BlockingDisk::new(driver, DATA.to_vec().leak()).unwrap();
    let mut kit = Kit::new(time.clone(), disk, MockBoard::new(1, 1), ());
    let mut place = MaybeUninit::uninit();
    let elector = kit.start_elector(&mut place, |_| {}).unwrap();
    let mut poll = || {
        let ControlFlow::Continue(sleep) = kit.poll_elector(elector) else {
            panic!("the run has ended");
        };
        time.advance(sleep.min(Duration::from_millis(10)));
        kit.board().leads
    };
    assert!((0..100_000).any(|_| poll()));

    interrupt_initialization(&card);
    let end = time.now() + Duration::from_secs(20);
    while time.now() < end {
        assert!(poll());
    }
}

#[test]
fn peer_that_dies_at_any_byte_of_a_write_leaves_the_card_usable() {
    let (card, mut driver) = card(0, false);
    let mut peer = boot(&card).unwrap();
    let resets = count(&card, 0);
    for bytes in (1..30).chain(510..540) {
        let [old, new] = [[bytes as u8; 512], [0x5a; 512]];
        write(&mut driver, 8, &old).unwrap();
        _ = die_after(&card, bytes, || write(&mut peer, 8, &new));

        let mut read = [0; 512];
        assert_eq!(driver.read(8, &mut read, LIMIT), Ok(()), "{bytes}");
        assert!(read == old || read == new, "{bytes}");
        peer = boot(&card).unwrap();
    }
    assert_eq!(count(&card, 0), resets + 59, "only a boot resets the card");
}

#[test]
fn boot_waits_for_a_card_that_is_still_programming() {
    let (card, mut driver) = card(450, false);
    die_after(&card, 600, || write(&mut driver, 8, &DATA)).unwrap_err();
    assert!(boot(&card).is_ok() && !card.1.borrow().was_interrupted);
    assert!(card.0.bytes.borrow()[BLOCK_BYTES..].starts_with(&DATA[..512]));
}

#[test]
fn data_of_a_rejected_write_is_not_sent() {
    let (card, mut driver) = card(2, false);
    card.1.borrow_mut().commands.clear();
    card.1.borrow_mut().corrupts_next_command = true;
    // The card would take each six bytes of this data for CMD26.
    assert_eq!(write(&mut driver, 8, &DATA), Err(DiskError::Failed));
    assert_eq!(card.1.borrow().commands, [24, 9]);
}

#[test]
fn bad_sector_is_a_medium_error_and_does_not_reset_the_card() {
    let (card, mut driver) = card(2, false);
    card.1.borrow_mut().bad_sector = Some(9);
    assert_eq!(
        driver.read(8, &mut [0; BLOCK_BYTES], LIMIT),
        Err(DiskError::Medium)
    );
    assert_eq!(count(&card, 0), 1);
}

#[test]
fn empty_socket_does_not_hold_the_bus_and_a_new_card_works() {
    let (card, mut driver) = card(2, false);
    card.1.borrow_mut().is_absent = true;
    let start = card.0.time.now();
    assert_eq!(driver.read(8, &mut [0; 512], LIMIT), Err(DiskError::Failed));
    assert!(card.0.time.now().since(start) < Duration::from_secs(2));

    card.1.take();
    assert_eq!(write(&mut driver, 8, &DATA), Err(DiskError::Failed));
    assert_eq!(count(&card, 24), 0);
    assert_eq!(write(&mut driver, 8, &DATA), Ok(()));
}

#[test]
fn card_without_crc_checks_is_not_taken_for_an_empty_socket() {
    let (card, _) = card(2, false);
    card.1.borrow_mut().rejects_crc = true;
    assert_eq!(boot(&card).err(), Some(ostrakon_kit::Error::NoCardCrc));
    card.1.borrow_mut().is_absent = true;
    assert_eq!(boot(&card).err(), Some(ostrakon_kit::Error::NoDisk));
}

#[test]
fn each_initialization_runs_at_the_low_speed() {
    let (card, _) = card(2, false);
    let changes = RefCell::new(Vec::new());
    let set_speed = |card: &mut SpiCard, speed| changes.borrow_mut().push((speed, card.1.borrow().is_ready));
    card.1.take();
    let mut driver = Sdmmc::on_spi(card.clone(), card.clone(), set_speed).unwrap();
    interrupt_initialization(&card);
    write(&mut driver, 8, &DATA).unwrap_err();
    assert_eq!(
        changes.take(),
        [(SpiSpeed::Initialization, false), (SpiSpeed::Transfer, true)].repeat(2)
    );
}

#[test]
fn starts_no_sector_write_after_deadline() {
    let (card, driver) = card(100, false);
    let mut disk: BlockingDisk<'_, CardDriver> = BlockingDisk::new(driver, DATA.to_vec().leak()).unwrap();
    let write = DiskRequest::Write {
        id: IoId(1),
        first: BlockNo(1),
        count: 1,
        durable: true,
        limit: Duration::from_millis(250),
    };
    disk.submit(card.0.time.now(), write);
    let mut has_timed_out = false;
    disk.complete(&card.0.time, |_, outcome| {
        has_timed_out = outcome == DiskOutcome::Failed(DiskError::TimedOut);
    });
    assert_eq!((has_timed_out, count(&card, 24)), (true, 3));
}

/// Runs an async elector with a W of 250 ms until `is_done`.
fn run_async(card: &SpiCard, driver: CardDriver, is_done: impl Fn() -> bool) {
    let disk: AsyncDisk<'_, _> = AsyncDisk::blocking(driver, vec![0; 2 * BLOCK_BYTES].leak()).unwrap();
    assert_eq!(disk.transfer_blocks(), 1);
    let time = &card.0.time;
    let mut kit: Kit<_, _, _> = Kit::new(time.clone(), disk, MockBoard::new(1, 1), ());
    let mut place: MaybeUninit<Elector> = MaybeUninit::uninit();
    let elector = kit
        .start_elector(&mut place, |config| {
            config.write_time_max = Duration::from_millis(250);
        })
        .unwrap();
    let mut run = pin!(kit.run_elector_async(elector, async |_| time.advance(Duration(500))));
    while !is_done() {
        assert!(poll_once(run.as_mut()).is_pending());
        assert!(time.now() < Instant(120_000_000));
    }
}

#[test]
fn async_elector_becomes_leader() {
    let (card, driver) = card(1, false);
    run_async(&card, driver, || {
        let at = format::SUPER_COPIES[0];
        let block: &[u8] = &card.0.bytes.borrow()[at.0 as usize * BLOCK_BYTES..][..BLOCK_BYTES];
        SuperBlock::decode(block, at, None, platform::checksum::portable)
            .unwrap()
            .server
            .is_some()
    });
}

#[test]
fn async_disk_starts_no_sector_write_after_deadline() {
    let (card, driver) = card(100, false);
    run_async(&card, driver, || count(&card, 24) > 0);
    assert_eq!(count(&card, 24), 3);
}
