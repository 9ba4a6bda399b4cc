//! The verdict on a read whose driver has only one error code.

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::{BlockNo, DiskError, DiskOutcome, DiskRequest, Duration, IoId, VolumeId};
use ostrakon_fakes::VirtualClock;
use ostrakon_kit::{BlockingDisk, Clock, Disk, Driver};

const LATENCY: Duration = Duration::from_millis(10);

/// Covers only one transfer.
const WRITE_TIME_MAX: Duration = Duration(LATENCY.0 + 1);

/// Fails the reads for whose first block `fails` returns `true`.
struct Card<F> {
    time: VirtualClock,
    fails: F,
}

impl<F: FnMut(u64) -> bool> Driver for Card<F> {
    fn sector_bytes(&self) -> u32 {
        BLOCK_BYTES as u32
    }

    fn sectors(&self) -> u64 {
        256
    }

    fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        // The clock's span and the board's watchdog are sized for W.
        assert!(limit <= WRITE_TIME_MAX, "a read may block for {limit:?}");
        self.time.advance(LATENCY);
        bytes.fill(sector as u8);
        if (self.fails)(sector) {
            Err(DiskError::Failed)
        } else {
            Ok(())
        }
    }

    fn write(&mut self, _: u64, _: &[u8], _: Duration) -> Result<(), DiskError> {
        unreachable!("a diagnosis writes nothing")
    }

    fn flush(&mut self, _: Duration) -> Result<(), DiskError> {
        unreachable!("a diagnosis writes nothing")
    }
}

fn read(block: u64, fails: impl FnMut(u64) -> bool) -> Result<(), DiskError> {
    read_volume(None, block, fails)
}

/// Reads two blocks. A store node has bound its `volume`.
fn read_volume(
    volume: Option<VolumeId>,
    block: u64,
    fails: impl FnMut(u64) -> bool,
) -> Result<(), DiskError> {
    let time = VirtualClock::default();
    let mut buffer = [0; 2 * BLOCK_BYTES];
    let card = Card {
        time: time.clone(),
        fails,
    };
    let mut disk = BlockingDisk::new(card, &mut buffer).unwrap();
    disk.restart(WRITE_TIME_MAX);
    if let Some(volume) = volume {
        disk.bind_volume(volume);
        disk.set_read_retry_time(WRITE_TIME_MAX);
    }
    disk.submit(
        time.now(),
        DiskRequest::Read {
            id: IoId(1),
            first: BlockNo(block),
            count: 2,
            limit: WRITE_TIME_MAX,
        },
    );
    let mut result = None;
    for _ in 0..40 {
        disk.complete(&time, |_, outcome| {
            result = Some(match outcome {
                DiskOutcome::Failed(error) => Err(error),
                read => {
                    assert!(
                        read == DiskOutcome::Read(&[block as u8; 2 * BLOCK_BYTES]),
                        "other data"
                    );
                    Ok(())
                }
            });
        });
    }
    result.expect("the request ends")
}

#[test]
fn block_is_bad_if_either_superblock_stays_readable() {
    let [first, second] = SUPER_COPIES.map(|copy| copy.0);
    for bad in [
        [70, 70],
        [first, first],
        [second, second],
        [70, first],
        [70, second],
    ] {
        assert_eq!(
            read(bad[0], |block| bad.contains(&block)),
            Err(DiskError::Medium),
            "{bad:?}"
        );
    }
    assert_eq!(read(70, |_| true), Err(DiskError::Failed));
}

#[test]
fn bursts_and_periodic_errors_are_not_blamed_on_the_block() {
    for burst in 1..12 {
        let mut reads = 0..;
        let result = read(70, |_| reads.next().unwrap() < burst);
        assert_eq!(
            result,
            if burst <= 2 {
                Ok(())
            } else {
                Err(DiskError::Failed)
            }
        );
    }
    for period in 1..=8 {
        for pattern in 0..1 << period {
            let mut reads = 0..;
            let result = read(70, |_| pattern >> (reads.next().unwrap() % period) & 1 == 1);
            assert_ne!(result, Err(DiskError::Medium), "{pattern:b} of {period}");
        }
    }
}

#[test]
fn store_node_gives_no_attempt_more_than_w() {
    let volume = Some(VolumeId([7; _]));
    assert_eq!(
        read_volume(volume, 70, |block| block == 70),
        Err(DiskError::Medium)
    );
    assert_eq!(read_volume(volume, 70, |_| true), Err(DiskError::Failed));
}
