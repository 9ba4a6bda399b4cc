//! The sectors that `Sdmmc` leaves out, and the wait that it saves, on embedded-sdmmc's real `SdCard`.

use std::cell::Cell;
use std::mem::MaybeUninit;
use std::pin::pin;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::{Kind, SUPER_COPIES, VolumeFormat, expand_blocks, intact_header, stated_sectors};
use ostrakon_core::platform::checksum::portable;
use ostrakon_core::*;
use ostrakon_fakes::sd_card::SpiCard;
use ostrakon_fakes::{MockBoard, poll_once};
use ostrakon_kit::asynch::AsyncDisk;
use ostrakon_kit::{BlockingDisk, Board, Clock, Disk, Driver, Kit, Order};

use crate::sd_card::{CardDriver, LIMIT, boot, card, count, die_after, write};

const AT: u64 = 200;
const SECTOR: u64 = AT * 8;

/// A valid log block of the volume that `card` formats, with `used` bytes.
fn block(used: usize, fill: u8) -> Vec<u8> {
    let mut block = vec![0; BLOCK_BYTES];
    block[64..used].fill(fill);
    block[4..12].copy_from_slice(&[b'O', b'S', b'T', b'R', 1, 0, Kind::StoreLog as u8, 0]);
    block[16..32].fill(1);
    block[32] = AT as u8;
    let sum = portable(&block[4..]);
    block[..4].copy_from_slice(&sum.to_le_bytes());
    block
}

fn stored(card: &SpiCard, at: u64) -> Vec<u8> {
    card.0.bytes.borrow()[at as usize * BLOCK_BYTES..][..BLOCK_BYTES].to_vec()
}

fn read(driver: &mut CardDriver, at: u64) -> Vec<u8> {
    let mut bytes = vec![0xa5; BLOCK_BYTES];
    driver.read(at * 8, &mut bytes, LIMIT).unwrap();
    bytes
}

/// Writes a block, reads it back, and returns the commands of each.
fn commands_of(card: &SpiCard, driver: &mut CardDriver, block: &[u8]) -> (usize, usize) {
    card.1.borrow_mut().commands.clear();
    write(driver, SECTOR, block).unwrap();
    assert!(read(driver, AT) == block);
    (count(card, 24), count(card, 17))
}

fn superblock(card: &SpiCard, copy: usize) -> SuperBlock {
    let at = SUPER_COPIES[copy];
    let mut block = stored(card, at.0);
    expand_blocks(&mut block);
    SuperBlock::decode(&block, at, None, portable).unwrap()
}

fn formats(card: &SpiCard) -> [VolumeFormat; 2] {
    [0, 1].map(|copy| superblock(card, copy).geometry.format)
}

fn convert_copy(card: &SpiCard, driver: &mut CardDriver, copy: usize) {
    let mut state = superblock(card, copy);
    state.geometry.format = VolumeFormat::Short;
    let mut block = [0; BLOCK_BYTES];
    state.encode(SUPER_COPIES[copy], portable, &mut block);
    write(driver, SUPER_COPIES[copy].0 * 8, &block).unwrap();
}

fn converted_card() -> (SpiCard, CardDriver) {
    let (card, mut driver) = card(0, false);
    for copy in 0..2 {
        convert_copy(&card, &mut driver, copy);
    }
    (card, driver)
}

fn has_short_block(card: &SpiCard) -> bool {
    let bytes = card.0.bytes.borrow();
    bytes.chunks(BLOCK_BYTES).any(|block| stated_sectors(block) < 8)
}

#[test]
fn blocks_are_whole_until_both_copies_have_the_new_version() {
    let (card, mut driver) = card(0, false);
    for copy in 0..2 {
        assert_eq!(commands_of(&card, &mut driver, &block(300, 1)), (8, 8));
        convert_copy(&card, &mut driver, copy);
    }

    let commands = [300, 2_000, 4_096, 512, 513].map(|used| commands_of(&card, &mut driver, &block(used, 1)));
    assert_eq!(commands, [(1, 1), (4, 4), (8, 8), (1, 1), (2, 2)]);

    let mut of_other_volume = block(300, 1);
    of_other_volume[16] = 2;
    for whole in [of_other_volume, vec![0; BLOCK_BYTES]] {
        assert_eq!(commands_of(&card, &mut driver, &whole), (8, 8));
    }
}

#[test]
fn every_reader_ignores_a_stale_tail() {
    let (card, mut driver) = converted_card();
    let short = block(600, 2);
    write(&mut driver, SECTOR, &block(BLOCK_BYTES, 1)).unwrap();
    write(&mut driver, SECTOR, &short).unwrap();
    assert_eq!(
        (stored(&card, AT)[12], stored(&card, AT)[BLOCK_BYTES - 1]),
        (2, 1)
    );

    assert!(read(&mut boot(&card).unwrap().with_multi_block_reads(), AT) == short);

    let mut disk = card.0.disk(2);
    let request = DiskRequest::Read {
        id: IoId(1),
        first: BlockNo(AT - 1),
        count: 2,
        limit: LIMIT,
    };
    let mut found = Vec::new();
    disk.submit(card.0.time.now(), request);
    disk.complete(&card.0.time, |_, outcome| {
        if let DiskOutcome::Read(bytes) = outcome {
            found = bytes[BLOCK_BYTES..].to_vec();
        }
    });
    assert!(found == short);
}

#[test]
fn torn_write_or_wrong_length_gives_no_third_block() {
    let mut invalid = 0;
    for (old, new) in [(4_096, 1_500), (300, 1_500), (1_500, 300), (1_500, 4_096)] {
        let (old, new) = (block(old, 1), block(new, 2));
        let mut check = |card: &SpiCard| {
            let found = read(&mut boot(card).unwrap(), AT);
            let is_valid = intact_header(&found, BlockNo(AT), portable).is_some();
            assert_eq!(is_valid, found == old || found == new);
            invalid += usize::from(!is_valid);
        };

        for sectors in 0..=8 {
            let (card, mut driver) = converted_card();
            write(&mut driver, SECTOR, &old).unwrap();
            let left = Cell::new(sectors);
            let time_left = || {
                left.set(usize::checked_sub(left.get(), 1).ok_or(DiskError::TimedOut)?);
                Ok(LIMIT)
            };
            _ = driver.write_before(SECTOR, &new, time_left);
            check(&card);

            card.0.bytes.borrow_mut()[AT as usize * BLOCK_BYTES + 12] = sectors as u8;
            check(&card);
        }
    }
    assert!(invalid > 20, "{invalid}");
}

/// Its fence only resets the peer. It lets the test see the leadership during an async run.
struct ResetBoard<'a>(MockBoard, &'a Cell<bool>, &'a Cell<Option<Order>>);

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
    fn next_order(&mut self, _: Instant) -> Option<Order> {
        self.2.take()
    }
}

/// Runs an elector with a W of 12 s. `goes_on` learns after each turn whether it leads.
fn run_elector(disk: (&SpiCard, impl Driver), board: (u8, bool), goes_on: impl FnMut(bool) -> bool) {
    run_with_orders(disk, board, &Cell::new(None), goes_on);
}

fn run_with_orders(
    (card, driver): (&SpiCard, impl Driver),
    (number, is_async): (u8, bool),
    order: &Cell<Option<Order>>,
    mut goes_on: impl FnMut(bool) -> bool,
) {
    let time = &card.0.time;
    let end = time.now() + Duration::from_secs(120);
    let leads = Cell::new(false);
    let board = ResetBoard(MockBoard::new(number, time.now().0), &leads, order);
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

/// A wrapper that forwards only what it must. Its board loses power after a number of writes.
struct Mortal<'a>(CardDriver, &'a Cell<usize>);

impl Driver for Mortal<'_> {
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
        self.1.set(self.1.get().checked_sub(1).ok_or(DiskError::Failed)?);
        write(&mut self.0, sector, bytes)
    }
    fn flush(&mut self, limit: Duration) -> Result<(), DiskError> {
        self.0.flush(limit)
    }
}

/// A card whose leader has lost power this many writes after the order to convert it.
fn interrupted_conversion(writes: usize, is_async: bool) -> SpiCard {
    let (card, driver) = card(0, false);
    let writes_left = Cell::new(usize::MAX);
    let order = Cell::new(None);
    let mut is_ordered = false;

    run_with_orders(
        (&card, Mortal(driver, &writes_left)),
        (1, is_async),
        &order,
        |leads| {
            if leads && !std::mem::replace(&mut is_ordered, true) {
                assert_eq!(
                    formats(&card),
                    [VolumeFormat::Original; 2],
                    "nothing converts unasked"
                );
                order.set(Some(Order::ConvertVolume));
                writes_left.set(writes);
            }
            writes_left.get() > 0
        },
    );
    card
}

#[test]
fn conversion_survives_a_power_cut_at_each_write() {
    for is_async in [false, true] {
        let mut seen = [false; 3];
        for writes in 0..6 {
            let card = interrupted_conversion(writes, is_async);
            let converted = formats(&card)
                .iter()
                .filter(|&&format| format == VolumeFormat::Short)
                .count();
            seen[converted] = true;
            assert!(converted == 2 || !has_short_block(&card));

            // The next leader has no order. It completes a conversion that has reached one copy.
            let successor = boot(&card).unwrap().as_only_shared_storage();
            let mut leads_since = Instant::NEVER;
            run_elector((&card, successor), (2, false), |leads| {
                if leads {
                    leads_since = leads_since.min(card.0.time.now());
                }
                card.0.time.now().since(leads_since) < Duration::from_millis(300)
            });

            let expected = if converted > 0 {
                VolumeFormat::Short
            } else {
                VolumeFormat::Original
            };
            assert_eq!(
                (formats(&card), has_short_block(&card)),
                ([expected; 2], converted > 0)
            );
        }
        assert_eq!(seen, [true; 3]);
    }
}

#[test]
fn heartbeat_is_one_sector_behind_a_wrapper() {
    let (card, _) = converted_card();
    let writes_left = Cell::new(usize::MAX);
    card.1.borrow_mut().commands.clear();
    run_elector(
        (&card, Mortal(boot(&card).unwrap(), &writes_left)),
        (1, false),
        |_| writes_left.get() > usize::MAX - 50,
    );
    assert_eq!(count(&card, 24), 50);
}
