//! Adapters for the `embedded-sdmmc` and `rand_core` traits.

use std::cell::Cell;
use std::convert::Infallible;
use std::fmt;
use std::mem::MaybeUninit;

use ostrakon_core::*;
use ostrakon_fakes::{MockBoard, RamDisk, VirtualClock};
use ostrakon_kit::sdmmc::Sdmmc;
use ostrakon_kit::sdmmc::embedded_sdmmc::{Block, BlockCount, BlockDevice, BlockIdx};
use ostrakon_kit::{BlockingDisk, Board, Disk, Driver, Error, Kit, WithRng};
use rand_core::{SeedableRng, TryCryptoRng, TryRng};
use rand_xoshiro::Xoshiro256PlusPlus;

struct Card {
    medium: RamDisk,
    /// Reads of these sectors fail, as often as the count says.
    bad: (std::ops::Range<u32>, Cell<u32>),
}

fn card(medium: &RamDisk, bad: std::ops::Range<u32>, times: u32) -> Sdmmc<Card> {
    Sdmmc::new(Card {
        medium: medium.clone(),
        bad: (bad, Cell::new(times)),
    })
    .unwrap()
}

impl BlockDevice for Card {
    type Error = fmt::Error;

    fn read(&self, blocks: &mut [Block], first: BlockIdx) -> Result<(), fmt::Error> {
        for (block, at) in blocks.iter_mut().zip(first.0..) {
            if self.bad.0.contains(&at) && self.bad.1.get() > 0 {
                self.bad.1.set(self.bad.1.get() - 1);
                return Err(fmt::Error);
            }
            self.medium
                .clone()
                .read(at.into(), &mut block.contents, Duration::ZERO)
                .unwrap();
        }
        Ok(())
    }

    fn write(&self, blocks: &[Block], first: BlockIdx) -> Result<(), fmt::Error> {
        for (block, at) in blocks.iter().zip(first.0..) {
            self.medium
                .clone()
                .write(at.into(), &block.contents, Duration::ZERO)
                .unwrap();
        }
        Ok(())
    }

    fn num_blocks(&self) -> Result<BlockCount, fmt::Error> {
        Ok(BlockCount(self.medium.sectors() as u32))
    }
}

/// Succeeds without transferring anything.
struct Mute;

impl BlockDevice for Mute {
    type Error = fmt::Error;

    fn read(&self, _: &mut [Block], _: BlockIdx) -> Result<(), fmt::Error> {
        Ok(())
    }

    fn write(&self, _: &[Block], _: BlockIdx) -> Result<(), fmt::Error> {
        Ok(())
    }

    fn num_blocks(&self) -> Result<BlockCount, fmt::Error> {
        Ok(BlockCount(4096))
    }
}

#[test]
fn device_that_fills_nothing_neither_looks_blank_nor_confirms_a_write() {
    let mut driver = Sdmmc::new(Mute).unwrap().with_multi_block_writes();
    assert_eq!(driver.write(8, &[7; 4096], Duration(1)), Err(DiskError::Failed));

    let mut disk = BlockingDisk::new(driver, vec![0; 4096].leak()).unwrap();
    let read = DiskRequest::Read {
        id: IoId(1),
        first: BlockNo(1),
        count: 1,
        limit: Duration(1),
    };
    disk.submit(Instant(0), read);
    let mut has_failed = false;
    for _ in 0..20 {
        disk.complete(&VirtualClock::default(), |_, outcome| {
            has_failed = outcome == DiskOutcome::Failed(DiskError::Failed);
        });
    }
    assert!(has_failed);
}

struct Generator(Xoshiro256PlusPlus);

impl TryRng for Generator {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        self.0.try_next_u32()
    }
    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        self.0.try_next_u64()
    }
    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        self.0.try_fill_bytes(bytes)
    }
}

impl TryCryptoRng for Generator {}

#[test]
fn elector_leads_with_sd_card_and_rng_adapters() {
    let medium = RamDisk::formatted(&VirtualClock::default(), 0);
    let board = MockBoard {
        has_entropy: false,
        ..MockBoard::new(1, 1)
    };
    let board = WithRng::new(board, Generator(Xoshiro256PlusPlus::seed_from_u64(1)));
    let mut buffer = vec![0; 8 * 4096];
    let mut place = MaybeUninit::uninit();
    let disk = BlockingDisk::new(card(&medium, 0..0, 0), &mut buffer).unwrap();
    assert_eq!(disk.transfer_blocks(), 1);
    let mut kit = Kit::new(medium.time.clone(), disk, board, ());
    let elector = kit.start_elector(&mut place, |_| {}).unwrap();
    for _ in 0..5_000 {
        medium.time.advance(Duration::from_millis(2));
        assert_eq!(kit.turn_elector(elector), None);
        kit.wait(elector, None);
    }
    assert!(kit.board().inner().leads);
}

#[test]
fn board_without_any_source_of_random_bytes_does_not_start() {
    struct Bare;
    impl Board for Bare {
        fn fence_param(&self) -> FenceParam {
            ostrakon_fakes::fence_param(1)
        }
        fn fence(&mut self, _: Instant, _: &FenceRequest) -> Option<FenceOutcome> {
            None
        }
        fn follow(&mut self, _: Instant, _: Leadership) -> Option<Remains> {
            None
        }
    }
    let medium = RamDisk::formatted(&VirtualClock::default(), 0);
    let mut kit = Kit::new(medium.time.clone(), medium.disk(1), Bare, ());
    assert_eq!(
        kit.start_elector(&mut MaybeUninit::uninit(), |_| {}).err(),
        Some(Error::Entropy)
    );
}

#[test]
fn multi_sector_requests_round_trip_within_card_bounds() {
    let medium = RamDisk::new(&VirtualClock::default(), 512);
    let limit = Duration::ZERO;
    let bytes: Vec<u8> = (0..19 * 512).map(|at| (at % 251) as u8).collect();
    let mut card = card(&medium, 0..0, 0);
    let mut read = vec![0; bytes.len()];
    card.write_before(5, &bytes, || Ok(limit)).unwrap();
    card.read(5, &mut read, limit).unwrap();
    assert!(read == bytes && medium.bytes.borrow()[5 * 512..][..bytes.len()] == bytes);
    for sector in [medium.sectors() - 1, 1 << 32, u64::MAX] {
        assert_eq!(
            card.write_before(sector, &bytes, || Ok(limit)),
            Err(DiskError::Failed)
        );
    }
}

#[test]
fn distinguishes_bad_sectors_from_lost_card() {
    let medium = RamDisk::new(&VirtualClock::default(), 512);
    for (bad, times, sector, result) in [
        (9..10, 1, 8, Ok(())),
        (9..10, 9, 8, Err(DiskError::Medium)),
        (0..1, 9, 0, Err(DiskError::Medium)),
        (0..u32::MAX, 9, 8, Err(DiskError::Failed)),
        // Only a read of the first sector alone would work.
        (1..u32::MAX, 9, 8, Err(DiskError::Failed)),
    ] {
        assert_eq!(
            card(&medium, bad, times).read(sector, &mut [0; 4096], Duration::ZERO),
            result
        );
    }
}
