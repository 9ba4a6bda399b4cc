//! Tests of the pool with a device that hangs, fails and recovers.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex};

use ostrakon_core::BlockNo;
use rustix::io::Errno;

use super::*;
use crate::clock;

/// Answers reads of block `n` with bytes `n`; hangs in every operation while the gate is shut.
#[derive(Default)]
struct Gated {
    shut: Mutex<bool>,
    opened: Condvar,
    begun: AtomicUsize,
    /// Each write in flight has a copy.
    guard: Arc<()>,
}

impl Gated {
    fn shut(&self) {
        *self.shut.lock().unwrap() = true;
    }

    fn open(&self) {
        *self.shut.lock().unwrap() = false;
        self.opened.notify_all();
    }

    fn pass(&self) {
        self.begun.fetch_add(1, Ordering::SeqCst);
        let mut shut = self.shut.lock().unwrap();
        while *shut {
            shut = self.opened.wait(shut).unwrap();
        }
    }
}

impl BlockIo for Gated {
    fn writing(&self) -> Option<crate::disk::Writing> {
        Some(Box::new(Arc::clone(&self.guard)))
    }
    fn read(&self, first: BlockNo, bytes: &mut [u8]) -> Result<(), IoError> {
        self.pass();
        bytes.fill(first.0 as u8);
        Ok(())
    }
    fn write_before(&self, _: Instant, first: BlockNo, _bytes: &[u8], _durable: bool) -> Result<(), IoError> {
        self.pass();
        match first.0 {
            1 => Err(IoError::Os(Errno::IO)),
            2 => Err(IoError::Os(Errno::BADMSG)),
            _ => Ok(()),
        }
    }
    fn flush(&self) -> Result<(), IoError> {
        self.pass();
        Ok(())
    }
}

struct Bench {
    device: Arc<Gated>,
    pool: Pool,
    wakes: Arc<AtomicUsize>,
}

impl Bench {
    fn new() -> Self {
        let device = Arc::new(Gated::default());
        let wakes = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&wakes);
        let wake = Arc::new(move || {
            counter.fetch_add(1, Ordering::SeqCst);
        });
        let pool = Pool::start(Arc::clone(&device) as Arc<dyn BlockIo>, 2, wake).unwrap();
        Self { device, pool, wakes }
    }

    fn read(&mut self, id: u32, first: u64, limit_ms: u64) {
        let buffer = self.pool.buffer();
        let request = DiskRequest::Read {
            id: IoId(id),
            first: BlockNo(first),
            count: 1,
            limit: Duration::from_millis(limit_ms),
        };
        self.pool.submit(clock::now(), request, buffer);
    }

    fn write(&mut self, id: u32, first: u64) {
        let buffer = self.pool.buffer();
        let request = DiskRequest::Write {
            id: IoId(id),
            first: BlockNo(first),
            count: 2,
            durable: true,
            limit: Duration::from_secs(10),
        };
        self.pool.submit(clock::now(), request, buffer);
    }

    /// Waits for the next response.
    fn next(&mut self) -> Completed {
        ostrakon_harness::wait::find("a completion", || self.pool.next_completed(clock::now()))
    }

    fn settle(&self, what: impl Fn(&Self) -> bool) {
        ostrakon_harness::wait::until("the pool to settle", || what(self));
    }
}

#[test]
fn queued_write_holds_device_guard() {
    let mut bench = Bench::new();
    bench.device.shut();
    for _ in 0..WORKERS {
        bench.read(0, 9, 10_000);
    }
    bench.write(1, 9);
    assert_eq!(Arc::strong_count(&bench.device.guard), 2);
    bench.device.open();
    bench.settle(|bench| Arc::strong_count(&bench.device.guard) == 1);
}

#[test]
fn read_returns_data_and_wakes_event_loop() {
    let mut bench = Bench::new();
    bench.read(7, 9, 10_000);
    let completed = bench.next();
    assert_eq!(completed.id(), IoId(7));
    assert_eq!(completed.outcome(), DiskOutcome::Read(&[9; BLOCK_BYTES]));
    bench.settle(|bench| bench.wakes.load(Ordering::SeqCst) == 1);
    assert_eq!(bench.pool.pending(), 0);
}

#[test]
fn completions_preserve_error_class() {
    let mut bench = Bench::new();
    for (first, expected) in [
        (0, DiskOutcome::Done),
        (1, DiskOutcome::Failed(DiskError::Failed)),
        (2, DiskOutcome::Failed(DiskError::Medium)),
    ] {
        bench.write(1, first);
        assert!(bench.pool.may_write_late());
        assert_eq!(bench.next().outcome(), expected);
        assert_eq!(bench.pool.may_write_late(), expected != DiskOutcome::Done);
    }
}

#[test]
fn hung_request_times_out_and_late_completion_is_ignored() {
    let mut bench = Bench::new();
    bench.device.shut();
    let before = clock::now();
    bench.read(1, 5, 10_000);
    bench.settle(|bench| bench.device.begun.load(Ordering::SeqCst) == 1);
    let early = before + Duration::from_millis(9_999);
    assert!(bench.pool.next_completed(early).is_none());
    let due = clock::now() + Duration::from_secs(10);
    let completed = bench.pool.next_completed(due).unwrap();
    assert_eq!(completed.outcome, Outcome::TimedOut { begun: true });
    assert_eq!(completed.outcome(), DiskOutcome::Failed(DiskError::TimedOut));
    assert_eq!(bench.pool.stuck(), 1);

    bench.device.open();
    // The same id again: the late response of the first request must not be taken for that of the second.
    bench.read(1, 6, 10_000);
    assert_eq!(bench.next().outcome(), DiskOutcome::Read(&[6; BLOCK_BYTES]));
    while bench.pool.stuck() > 0 {
        assert!(bench.pool.next_completed(clock::now()).is_none());
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
}

#[test]
fn buffer_is_marked_used_only_after_a_request() {
    let mut bench = Bench::new();
    assert!(!bench.pool.buffer().is_used);
    bench.read(1, 5, 10_000);
    let completed = bench.next();
    bench.pool.release(completed);
    assert!(bench.pool.buffer().is_used);
}

#[test]
fn in_flight_buffer_is_not_recycled() {
    let mut bench = Bench::new();
    bench.device.shut();
    bench.read(1, 5, 1_000_000);
    bench.read(2, 6, 10_000);
    bench.settle(|bench| bench.device.begun.load(Ordering::SeqCst) == 2);
    // The device still has the buffer of a request that timed out.
    let late = bench.pool.next_completed(clock::now() + LONG).unwrap();
    assert_eq!(late.outcome, Outcome::TimedOut { begun: true });
    let spare = bench.pool.buffer();
    bench.pool.recycle(spare);
    bench.pool.rest();
    assert!(bench.pool.spare_buffers.is_empty());
    bench.device.open();
    let completed = bench.next();
    assert_eq!(completed.outcome(), DiskOutcome::Read(&[5; BLOCK_BYTES]));
    bench.pool.release(completed);
    while bench.pool.stuck() > 0 {
        assert!(bench.pool.next_completed(clock::now()).is_none());
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
    assert_eq!(bench.pool.spare_buffers.len(), 2, "both came back");
}

/// Longer than any time limit in these tests.
const LONG: Duration = Duration::from_secs(100);

#[test]
fn hung_requests_do_not_block_others() {
    let mut bench = Bench::new();
    bench.device.shut();
    for id in 0..WORKERS as u32 {
        bench.read(id, 0, 10_000);
    }
    bench.settle(|bench| bench.device.begun.load(Ordering::SeqCst) == WORKERS);
    for _ in 0..WORKERS {
        let completed = bench.pool.next_completed(clock::now() + LONG).unwrap();
        assert_eq!(completed.outcome, Outcome::TimedOut { begun: true });
    }
    bench.read(9, 0, 10_000);
    bench.settle(|bench| bench.device.begun.load(Ordering::SeqCst) == WORKERS + 1);
    bench.device.open();
    assert_eq!(bench.next().id(), IoId(9));
}

#[test]
fn stuck_threads_are_bounded_and_queued_requests_time_out() {
    let mut bench = Bench::new();
    bench.device.shut();
    let hang = WORKERS + STUCK_MAX;
    for id in 0..hang {
        bench.read(id as u32, 0, 10_000);
        bench.settle(|bench| bench.device.begun.load(Ordering::SeqCst) == id + 1);
        let completed = bench.pool.next_completed(clock::now() + LONG).unwrap();
        assert_eq!(completed.outcome, Outcome::TimedOut { begun: true });
    }
    for id in 0..3 {
        bench.read(id, 0, 10_000);
        let completed = bench.pool.next_completed(clock::now() + LONG).unwrap();
        assert_eq!(completed.outcome, Outcome::TimedOut { begun: false });
    }
    assert_eq!(bench.pool.stuck(), hang);
    bench.device.open();
    while bench.pool.stuck() > 0 {
        assert!(bench.pool.next_completed(clock::now()).is_none());
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
    assert_eq!(bench.device.begun.load(Ordering::SeqCst), hang);
    assert_eq!(bench.pool.replaced, 0);
    bench.write(1, 0);
    assert_eq!(bench.next().outcome(), DiskOutcome::Done);
}

#[test]
fn concurrent_requests_get_extra_threads_and_small_buffers() {
    let mut bench = Bench::new();
    bench.pool.transfer_blocks = 128;
    bench.pool.allow_more(8);
    bench.device.shut();
    let all = WORKERS + 8;
    for id in 0..all {
        bench.read(id as u32, id as u64, 600_000);
    }
    bench.settle(|bench| bench.device.begun.load(Ordering::SeqCst) >= all);
    bench.device.open();
    let mut blocks = 0;
    for _ in 0..all {
        let completed = bench.next();
        let expected = [completed.id().0 as u8; BLOCK_BYTES];
        assert_eq!(completed.outcome(), DiskOutcome::Read(&expected));
        blocks += completed.buffer.unwrap().bytes().len() / BLOCK_BYTES;
    }
    assert_eq!(blocks, 128 + (all - 1) * SMALL_BLOCKS);
}

/// The id of a request of the store.
const OF_STORE: u32 = 4 << 24;

/// A pool in which a write to this block hangs.
fn with_hung_write(id: u32, first: u64) -> Bench {
    assert!(IoId(OF_STORE).is_of_backend());
    let mut bench = Bench::new();
    bench.device.shut();
    bench.write(id, first);
    bench.settle(|bench| bench.device.begun.load(Ordering::SeqCst) == 1);
    let completed = bench.pool.next_completed(clock::now() + LONG).unwrap();
    assert_eq!(completed.outcome, Outcome::TimedOut { begun: true });
    bench
}

impl Bench {
    fn forbids_writes(&mut self) -> bool {
        self.write(2, 0);
        self.pool.pending.values().all(|pending| pending.is_forbidden)
    }

    fn end_hung_write(&mut self) {
        self.device.open();
        while self.pool.stuck() > 0 {
            assert!(self.pool.next_completed(clock::now()).is_none());
        }
    }
}

#[test]
fn hung_store_write_blocks_all_writes() {
    let mut bench = with_hung_write(OF_STORE, 4);
    assert!(bench.forbids_writes());
    bench.end_hung_write();
    let completed = bench.pool.next_completed(clock::now() + LONG).unwrap();
    assert_eq!(completed.outcome, Outcome::TimedOut { begun: false });
    assert_eq!(bench.device.begun.load(Ordering::SeqCst), 1);
    bench.write(3, 0);
    assert_eq!(bench.next().outcome, Outcome::Done);
}

/// Two late writes of a claim once replaced both newer copies of the superblock.
#[test]
fn hung_write_blocks_only_writes_to_same_block() {
    assert!(with_hung_write(1, 0).forbids_writes());
    assert!(!with_hung_write(1, 2).forbids_writes());
}

#[test]
fn any_hung_write_blocks_clean_stop() {
    let mut bench = with_hung_write(1, 2);
    bench.pool.forbid_writes_while_hung();
    assert!(bench.forbids_writes());
}

#[test]
fn hung_write_that_fails_may_still_land_within_its_time_limit() {
    let mut bench = with_hung_write(OF_STORE, 1);
    bench.end_hung_write();
    assert!(bench.pool.may_write_late() && bench.forbids_writes());
    let request = bench.pool.next_completed(clock::now() + LONG).unwrap().request;
    assert!(!bench.pool.hung_writes.forbids(clock::now() + LONG, &request));
}

#[test]
fn steady_load_keeps_pool_marked_busy() {
    let mut pool = Bench::new().pool;
    let mut now = clock::now();
    for number in 0..10 * BUSY_REQUESTS {
        now += Duration(BUSY_TIME.0 / u64::from(2 * BUSY_REQUESTS));
        let id = IoId(number);
        let limit = Duration::from_secs(10);
        let buffer = pool.buffer();
        pool.submit(now, DiskRequest::Flush { id, limit }, buffer);
        assert_eq!(pool.is_busy(now), number + 1 >= BUSY_REQUESTS, "{number}");
    }
    assert!(!pool.is_busy(now + BUSY_TIME));
}

#[test]
fn hung_store_block_occupies_bounded_threads() {
    let mut bench = Bench::new();
    bench.device.shut();
    for round in 1..=2 * STUCK_MAX {
        bench.read(OF_STORE, 9, 60_000);
        bench.settle(|bench| bench.device.begun.load(Ordering::SeqCst) >= round.min(4));
        let completed = bench
            .pool
            .next_completed(clock::now() + Duration::from_secs(61))
            .unwrap();
        assert_eq!(completed.outcome, Outcome::TimedOut { begun: round <= 4 });
    }
    bench.read(OF_STORE, 10, 60_000);
    bench.settle(|bench| bench.device.begun.load(Ordering::SeqCst) == 5);
    bench.device.open();
    assert_eq!(bench.next().outcome, Outcome::Done);
    while bench.pool.stuck() > 0 {
        assert!(bench.pool.next_completed(clock::now()).is_none());
    }
    bench.read(OF_STORE, 9, 60_000);
    assert_eq!(bench.next().outcome, Outcome::Done);
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs an idle machine"]
    fn injected_delay_longer_than_the_limit_times_out() {
        let image = tempfile::NamedTempFile::new().unwrap();
        image.as_file().set_len(1 << 16).unwrap();
        let mut device = crate::disk::DeviceFile::open(image.path(), crate::disk::Access::ReadWrite).unwrap();
        device.set_delay(std::time::Duration::from_secs(60));
        let mut pool = Pool::start(Arc::new(device), 1, Arc::new(|| {})).unwrap();

        let buffer = pool.buffer();
        let request = DiskRequest::Flush {
            id: IoId(3),
            limit: Duration::from_millis(500),
        };
        pool.submit(clock::now(), request, buffer);
        let outcome = loop {
            if let Some(completed) = pool.next_completed(clock::now()) {
                break completed.outcome;
            }
            std::thread::sleep(std::time::Duration::from_millis(1));
        };
        assert_eq!(outcome, Outcome::TimedOut { begun: true });
    }
}
