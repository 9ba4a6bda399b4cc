//! The disk from a blocking driver.

use std::cell::Cell;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::platform::conformance::{Conformance, Side};
use ostrakon_core::{BlockNo, DiskError, DiskOutcome, DiskRequest, Duration, Geometry, Instant, IoId};
use ostrakon_fakes::{DISK_BLOCKS, DiskCall, RamDisk, VirtualClock};
use ostrakon_kit::{BlockingDisk, Clock, CounterClock, Disk, Error};

const LIMIT: Duration = Duration::from_secs(1);

fn write(first: u64, count: u32, durable: bool) -> DiskRequest {
    DiskRequest::Write {
        id: IoId(1),
        first: BlockNo(first),
        count,
        durable,
        limit: LIMIT,
    }
}

/// Executes a request after a delay. Returns its error, and the calls of the driver.
fn outcome(medium: &RamDisk, request: DiskRequest, delay: Duration) -> (Option<DiskError>, Vec<DiskCall>) {
    let mut disk = medium.disk(2);
    let mut errors = Vec::new();
    disk.submit(medium.time.now(), request);
    assert!(disk.buffer().is_none() && disk.next_deadline() <= Some(medium.time.now()));
    medium.time.advance(delay);
    disk.complete(&medium.time, |_, outcome| {
        errors.push(if let DiskOutcome::Failed(error) = outcome {
            Some(error)
        } else {
            None
        });
    });
    assert_eq!((errors.len(), disk.next_deadline()), (1, None));
    (errors[0], medium.calls.take())
}

#[test]
fn both_sector_sizes_pass_conformance_test() {
    for sector_bytes in [512, 4096] {
        let medium = RamDisk::new(&VirtualClock::default(), sector_bytes);
        let time = &medium.time;
        let mut sides = [medium.disk(4), medium.disk(4)];
        let mut test = Conformance::new(BlockNo(DISK_BLOCKS - 4), 4, LIMIT, 7);
        let mut bytes = [0; 4 * BLOCK_BYTES];
        while let Some((side, request)) = test.poll_disk(time.now(), &mut bytes) {
            let disk = &mut sides[usize::from(side == Side::There)];
            disk.buffer().unwrap().copy_from_slice(&bytes);
            disk.submit(time.now(), request);
            disk.complete(time, |id, outcome| test.handle_disk(time.now(), id, outcome));
        }
        assert_eq!(test.result(), Some(Ok(())));
    }
}

#[test]
fn durable_write_requires_successful_flush() {
    let mut medium = RamDisk::new(&VirtualClock::default(), 512);
    let at_once = |medium: &RamDisk, request| outcome(medium, request, Duration::ZERO);
    assert_eq!(
        at_once(&medium, write(3, 1, true)),
        (None, vec![DiskCall::Write(24), DiskCall::Flush])
    );
    assert_eq!(
        at_once(&medium, write(3, 1, false)),
        (None, vec![DiskCall::Write(24)])
    );
    let flush = DiskRequest::Flush {
        id: IoId(1),
        limit: LIMIT,
    };
    assert_eq!(at_once(&medium, flush), (None, vec![DiskCall::Flush]));
    medium.flush_error = Some(DiskError::Medium);
    assert_eq!(at_once(&medium, write(3, 1, true)).0, Some(DiskError::Medium));
}

#[test]
fn write_past_its_deadline_times_out() {
    let mut medium = RamDisk::new(&VirtualClock::default(), 4096);
    let late = Some(DiskError::TimedOut);
    assert_eq!(outcome(&medium, write(3, 1, true), LIMIT), (late, vec![]));
    medium.latency = LIMIT;
    assert_eq!(
        outcome(&medium, write(3, 1, false), Duration::ZERO),
        (late, vec![DiskCall::Write(3)])
    );
}

#[test]
fn no_write_starts_after_freeze_beyond_counter_range() {
    let medium = RamDisk::new(&VirtualClock::default(), 512);
    let counter = Cell::new(0);
    let clock = CounterClock::new(|| counter.get(), 16, 4_096).unwrap();
    let mut disk = medium.disk(1);
    let mut has_timed_out = false;
    disk.submit(clock.now(), write(3, 1, true));
    counter.set(9 * 4_096);
    disk.complete(&clock, |_, outcome| {
        has_timed_out = matches!(outcome, DiskOutcome::Failed(DiskError::TimedOut));
    });
    assert_eq!((has_timed_out, medium.calls.take()), (true, vec![]));
}

fn read(disk: &mut impl Disk, time: &VirtualClock) {
    let id = IoId(2);
    let first = BlockNo(0);
    let count = 1;
    let limit = LIMIT.times(3);
    disk.submit(
        time.now(),
        DiskRequest::Read {
            id,
            first,
            count,
            limit,
        },
    );
    disk.complete(time, |_, _| {});
}

#[test]
fn deferred_flush_precedes_next_request() {
    let mut medium = RamDisk::new(&VirtualClock::default(), 4096);
    medium.latency = LIMIT;
    let mut disk = medium.disk(1);
    disk.submit(medium.time.now(), write(3, 1, true));
    disk.complete(&medium.time, |_, _| {});
    for _ in 0..2 {
        read(&mut disk, &medium.time);
    }
    assert_eq!(
        medium.calls.take(),
        [
            DiskCall::Write(3),
            DiskCall::Flush,
            DiskCall::Read(0),
            DiskCall::Read(0)
        ]
    );
}

#[test]
fn disk_is_lost_after_failing_for_write_timeout() {
    let medium = RamDisk::new(&VirtualClock::default(), 512);
    let mut disk = medium.disk(1);
    disk.restart(LIMIT.times(4));
    let mut is_lost_after = |seconds, error| {
        medium.read_error.set(error);
        for _ in 0..seconds {
            medium.time.advance(LIMIT);
            read(&mut disk, &medium.time);
        }
        disk.is_lost(&medium.time)
    };
    assert!(!is_lost_after(4, Some(DiskError::Failed)));
    assert!(!is_lost_after(1, None));
    assert!(!is_lost_after(4, Some(DiskError::Failed)));
    // A disk that reports a bad block is present.
    assert!(!is_lost_after(10, Some(DiskError::Medium)));
    assert!(is_lost_after(5, Some(DiskError::Failed)));
}

#[test]
fn read_retries_are_bounded() {
    // After the last retry, one read of each superblock copy shows that the whole disk fails.
    for (failures, attempt_ms, expected) in [
        (7, 1, (8, 0, true)),
        (99, 1, (8, 2, false)),
        (99, 100, (2, 2, false)),
    ] {
        let mut medium = RamDisk::new(&VirtualClock::default(), 512);
        medium.latency = Duration::from_millis(attempt_ms);
        let mut disk: BlockingDisk<'_, RamDisk> = medium.disk(1);
        let mut succeeded = false;
        medium.read_error.set(Some(DiskError::Failed));
        read(&mut disk, &medium.time);
        while disk.next_deadline().is_some() {
            if medium.calls.borrow().len() == failures {
                medium.read_error.set(None);
            }
            disk.complete(&medium.time, |_, outcome| {
                succeeded = matches!(outcome, DiskOutcome::Read(_));
            });
        }
        let calls = medium.calls.take();
        let attempts = calls.iter().filter(|&&call| call == DiskCall::Read(0)).count();
        assert_eq!((attempts, calls.len() - attempts, succeeded), expected);
    }
}

#[test]
fn pauses_between_attempts_only_after_a_failed_request() {
    let medium = RamDisk::new(&VirtualClock::default(), 512);
    let mut disk: BlockingDisk<'_, RamDisk> = medium.disk(1);
    for (fails, took_ms) in [(true, 0), (true, 185), (true, 185), (false, 0), (true, 0)] {
        let end = medium.time.now() + Duration::from_millis(took_ms);
        medium.read_error.set(fails.then_some(DiskError::Failed));
        read(&mut disk, &medium.time);
        for _ in 0..100 {
            medium.time.advance(
                disk.next_deadline()
                    .unwrap_or(Instant(0))
                    .since(medium.time.now()),
            );
            disk.complete(&medium.time, |_, _| {});
        }
        assert_eq!((medium.time.now(), disk.next_deadline()), (end, None));
    }
}

#[test]
fn never_repeats_a_write() {
    let mut medium = RamDisk::new(&VirtualClock::default(), 4096);
    medium.flush_error = Some(DiskError::Failed);
    assert_eq!(
        outcome(&medium, write(3, 1, true), Duration::ZERO),
        (Some(DiskError::Failed), vec![DiskCall::Write(3), DiskCall::Flush])
    );
}

#[test]
fn request_beyond_disk_or_buffer_never_reaches_driver() {
    let medium = RamDisk::new(&VirtualClock::default(), 512);
    for (first, count) in [
        (DISK_BLOCKS - 1, 2),
        (u64::MAX, 1),
        (1 << 61, 1),
        (0, 3),
        (0, 65_537),
    ] {
        let found = outcome(&medium, write(first, count, true), Duration::ZERO);
        assert_eq!(found, (Some(DiskError::Failed), vec![]), "{count} from {first}");
    }
}

#[test]
fn rejects_unsupported_sector_size_and_short_buffer() {
    let error = |sector_bytes, bytes| {
        BlockingDisk::new(
            RamDisk::new(&VirtualClock::default(), sector_bytes),
            &mut vec![0; bytes],
        )
        .err()
    };
    assert_eq!(error(520, 4096), Some(Error::SectorBytes(520)));
    assert_eq!(error(512, 4095), Some(Error::Buffer));
}

#[test]
fn rejects_disk_too_small_for_a_volume() {
    let smallest = Geometry::plan(0, 0).unwrap_err() as usize;
    for sector_bytes in [512, 4096] {
        for (blocks, error) in [(smallest, None), (smallest - 1, Some(Error::SmallDisk))] {
            let medium = RamDisk::new(&VirtualClock::default(), sector_bytes);
            medium.bytes.borrow_mut().truncate(blocks * BLOCK_BYTES);
            assert_eq!(BlockingDisk::new(medium, &mut [0; BLOCK_BYTES]).err(), error);
        }
    }
}
