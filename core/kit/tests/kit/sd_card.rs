//! `Sdmmc` on embedded-sdmmc's real `SdCard`.

use std::mem::MaybeUninit;
use std::pin::pin;
use std::rc::Rc;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::*;
use ostrakon_fakes::{MockBoard, RamDisk, VirtualClock, poll_once};
use ostrakon_kit::asynch::AsyncDisk;
use ostrakon_kit::sdmmc::Sdmmc;
use ostrakon_kit::sdmmc::embedded_sdmmc::SdCard;
use ostrakon_kit::{BlockingDisk, Clock, Disk, Driver, Kit};

use crate::sd_model::SpiCard;

const LIMIT: Duration = Duration::from_secs(4);
const DATA: [u8; BLOCK_BYTES] = [0x5a; _];

type CardDriver = Sdmmc<SdCard<SpiCard, SpiCard>>;

fn card(program_ms: u64, is_multi_block: bool) -> (SpiCard, CardDriver) {
    let card = SpiCard(RamDisk::formatted(&VirtualClock::default(), 0), Rc::default());
    card.1.borrow_mut().program_time = Duration::from_millis(program_ms);
    let driver = Sdmmc::new(SdCard::new(card.clone(), card.clone())).unwrap();
    if is_multi_block {
        (card, driver.with_multi_block_reads().with_multi_block_writes())
    } else {
        (card, driver)
    }
}

fn count(card: &SpiCard, index: u8) -> usize {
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
            assert_eq!(driver.write(8, &DATA, LIMIT), Ok(()));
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
        assert_eq!(driver.write(8, &DATA, LIMIT), Err(DiskError::Failed));
    }
}

#[test]
fn recovers_from_a_crc_error() {
    let (card, mut driver) = card(2, false);
    let mut read: [u8; BLOCK_BYTES] = [0; _];
    driver.write(8, &DATA, LIMIT).unwrap();
    card.1.borrow_mut().corrupts_next_read = true;
    assert!(driver.read(8, &mut read, LIMIT).is_ok() && read == DATA);
    assert_eq!(driver.write(16, &DATA, LIMIT), Ok(()));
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
