//! Requests on a mock device whose completions the test controls.

extern crate std;

use std::vec::Vec;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{BlockNo, DiskError, DiskOutcome, DiskRequest, Duration, Instant, IoId};

use super::requests::{Device, Requests, Transfer};

const W: Duration = Duration::from_secs(1);
const BLOCKS: u64 = 100;

struct FakeDevice {
    buffer: [u8; BLOCK_BYTES],
    begun: Vec<usize>,
    ended: Option<(usize, bool)>,
}

impl Device for FakeDevice {
    fn blocks(&self) -> u64 {
        BLOCKS
    }
    fn slots(&self) -> usize {
        2
    }
    fn transfer_blocks(&self) -> u32 {
        1
    }
    fn buffer(&mut self, _slot: usize) -> &mut [u8] {
        &mut self.buffer
    }
    fn begin(&mut self, slot: usize, _transfer: Transfer) -> bool {
        self.begun.push(slot);
        true
    }
    fn next_completed(&mut self) -> Option<(usize, bool)> {
        self.ended.take()
    }
}

fn disk() -> Requests<FakeDevice> {
    let mut disk = Requests::new(FakeDevice {
        buffer: [0; BLOCK_BYTES],
        begun: Vec::new(),
        ended: None,
    });
    disk.restart(W);
    disk
}

fn at(ms: u64) -> Instant {
    Instant(ms * 1_000)
}

fn read(first: u64, count: u32) -> DiskRequest {
    let id = IoId(1);
    let first = BlockNo(first);
    let limit = W;
    DiskRequest::Read {
        id,
        first,
        count,
        limit,
    }
}

fn write() -> DiskRequest {
    DiskRequest::Write {
        id: IoId(1),
        first: BlockNo(0),
        count: 1,
        durable: true,
        limit: W,
    }
}

/// Completes a slot on the device, and returns the error of each completion.
fn completions(
    disk: &mut Requests<FakeDevice>,
    ms: u64,
    ended: Option<(usize, bool)>,
) -> Vec<Option<DiskError>> {
    let mut errors = Vec::new();
    disk.device.ended = ended;
    disk.complete(at(ms), |_, outcome| {
        errors.push(match outcome {
            DiskOutcome::Failed(error) => Some(error),
            DiskOutcome::Read(_) | DiskOutcome::Done => None,
        });
    });
    errors
}

#[test]
fn timed_out_request_completes_once_and_keeps_its_buffer() {
    let mut disk = disk();
    disk.submit(at(0), read(0, 1));
    assert_eq!(
        (completions(&mut disk, 999, None).len(), disk.next_deadline()),
        (0, Some(at(1_000)))
    );
    assert_eq!(completions(&mut disk, 1_000, None), [Some(DiskError::TimedOut)]);
    disk.submit(at(1_000), read(0, 1));
    assert_eq!(disk.device.begun, [0, 1]);
    assert!(disk.buffer().is_none());
    assert_eq!(completions(&mut disk, 1_001, Some((0, true))), []);
    assert!(disk.buffer().is_some());
}

#[test]
fn timed_out_write_blocks_later_requests() {
    let mut disk = disk();
    disk.submit(at(0), write());
    assert!(disk.buffer().is_some());
    assert_eq!(completions(&mut disk, 1_000, None), [Some(DiskError::TimedOut)]);
    assert!(disk.buffer().is_none());
    assert!(!disk.is_lost(at(1_999)) && disk.is_lost(at(2_000)));
    completions(&mut disk, 1_500, Some((0, true)));
    assert!(disk.buffer().is_some() && !disk.is_lost(at(2_000)));
}

#[test]
fn restart_discards_stale_completions() {
    let mut disk = disk();
    disk.submit(at(0), read(0, 1));
    disk.submit(
        at(0),
        DiskRequest::Flush {
            id: IoId(2),
            limit: W,
        },
    );
    disk.restart(W);
    assert_eq!(completions(&mut disk, 1, Some((0, true))), []);
}

#[test]
fn distinguishes_bad_block_from_lost_disk() {
    let mut disk = disk();
    for (ms, succeeds, error) in [
        (0, false, Some(DiskError::Failed)),
        (10, true, None),
        (109, false, Some(DiskError::Medium)),
        (110, false, Some(DiskError::Failed)),
        (1_109, false, Some(DiskError::Failed)),
    ] {
        assert!(!disk.is_lost(at(ms)));
        disk.submit(at(ms), read(0, 1));
        assert_eq!(
            completions(&mut disk, ms, Some((0, succeeds))),
            [error],
            "at {ms} ms"
        );
    }
    assert!(disk.is_lost(at(1_109)));
}

#[test]
fn request_beyond_disk_or_buffer_never_reaches_device() {
    let mut disk = disk();
    for request in [read(BLOCKS, 1), read(u64::MAX, 1), read(0, 2), read(0, 0)] {
        disk.submit(at(0), request);
        assert_eq!(completions(&mut disk, 0, None), [Some(DiskError::Failed)]);
    }
    assert_eq!(disk.device.begun, []);
}
