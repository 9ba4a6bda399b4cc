//! Tests whether a platform's disk meets the assumptions of the election.
//!
//! Open the device twice, on one host or on two. Execute the requests from [`Conformance::poll_disk`],
//! and pass back their completions. The test overwrites the blocks that you give it. Use a scratch
//! device, or [`Geometry::reserved`](crate::Geometry::reserved) on a volume without a store.
//! `docs/firmware/testing.md#test-your-disk` has an example.
//!
//! The test finds:
//!
//! - a cache that serves stale reads (assumption A1);
//! - a write that completes before the other side can read it;
//! - blocks of a longer transfer that are in the wrong place, or were not written;
//! - a flush after which the other side still reads old content;
//! - a completion that is late, or of the wrong kind.
//!
//! The test cannot find:
//!
//! - what is on the device after a power cut (A2);
//! - whether a write tears within a sector of 512 bytes (A1);
//! - whether a write that timed out can take effect after W (A3);
//! - a cache that both sides share because they are on one host.

use super::disk::{DiskError, DiskOutcome, DiskRequest, IoId};
use super::time::{Duration, Instant};
use crate::bounds::{BLOCK_BYTES, TRANSFER_BLOCKS_MAX};
use crate::format::ids::BlockNo;

/// Rounds of the test. Each side makes each kind of write twice.
///
/// Bit 0 of the round selects the side that writes, bit 1 a durable write or a flush, and bit 2 a
/// whole transfer or one block.
const ROUNDS: u32 = 16;

/// One of the two handles of the device.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Side {
    /// The first.
    Here,
    /// The second.
    There,
}

/// A behaviour of the device that the rules do not allow for.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Violation {
    /// A request failed.
    Failed {
        /// The side that made the request.
        side: Side,
        /// The request that failed.
        request: DiskRequest,
        /// Why it failed.
        error: DiskError,
    },
    /// A request completed after its time limit.
    Late {
        /// The side that made the request.
        side: Side,
        /// The late request.
        request: DiskRequest,
        /// How long it took.
        took: Duration,
    },
    /// A read did not return its whole range, or a write or flush returned bytes.
    WrongAnswer {
        /// The side that made the request.
        side: Side,
        /// The request with the wrong completion.
        request: DiskRequest,
    },
    /// A read did not return the last completed write.
    Stale {
        /// The side that read.
        side: Side,
        /// Whether the other side had written.
        written_by_other: bool,
        /// The block.
        block: BlockNo,
    },
}

/// The steps of a round, in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// The other side reads the old content, to fill its cache if it has one.
    Warm,
    Write,
    Flush,
    /// The other side must now read the new content.
    ReadByOther,
    /// So must the side that wrote it.
    ReadByWriter,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Due,
    Issued(IoId, Instant),
    Ended(Result<(), Violation>),
}

/// The test, as a state machine without I/O.
///
/// Order of calls: [`poll_disk`](Self::poll_disk), then [`handle_disk`](Self::handle_disk) with the
/// completion, until [`result`](Self::result) returns `Some`.
#[derive(Clone, Debug)]
pub struct Conformance {
    first: BlockNo,
    transfer: u32,
    limit: Duration,
    seed: u64,
    round: u32,
    phase: Phase,
    ids: u32,
    state: State,
}

impl Conformance {
    /// Tests with `transfer_blocks` blocks from `first`, which it overwrites. Use a new `seed` each
    /// time, so that blocks left by an earlier test cannot pass this one.
    ///
    /// # Panics
    /// If `transfer_blocks` is not from 1 to [`TRANSFER_BLOCKS_MAX`].
    pub fn new(first: BlockNo, transfer_blocks: u32, limit: Duration, seed: u64) -> Self {
        assert!(
            (1..=TRANSFER_BLOCKS_MAX).contains(&transfer_blocks),
            "a transfer of one block at least and a region at most"
        );
        Self {
            first,
            transfer: transfer_blocks,
            limit,
            seed,
            round: 0,
            phase: Phase::Warm,
            ids: 0,
            state: State::Due,
        }
    }

    /// The next request, and the side that must execute it. A write's data is put into `buffer`, which
    /// holds `transfer_blocks` blocks and must stay untouched until the request completes. Returns `None`
    /// while a request is in flight.
    pub fn poll_disk(&mut self, now: Instant, buffer: &mut [u8]) -> Option<(Side, DiskRequest)> {
        if self.state != State::Due {
            return None;
        }

        self.ids += 1;
        let id = IoId(self.ids);
        if self.phase == Phase::Write {
            let (blocks, _) = buffer.as_chunks_mut::<BLOCK_BYTES>();
            for (index, block) in blocks.iter_mut().take(self.count() as usize).enumerate() {
                for (word, bytes) in self.pattern(index as u64).zip(block.as_chunks_mut().0) {
                    *bytes = word.to_le_bytes();
                }
            }
        }

        self.state = State::Issued(id, now);
        Some((self.side(), self.request(id)))
    }

    /// Handles the outcome of a request. Unknown ids are ignored.
    pub fn handle_disk(&mut self, now: Instant, id: IoId, outcome: DiskOutcome<'_>) {
        let State::Issued(issued, since) = self.state else {
            return;
        };
        if issued == id {
            let result = self.validate(now.since(since), self.request(id), outcome);
            self.state = match result {
                Ok(()) => self.advance(),
                Err(violation) => State::Ended(Err(violation)),
            };
        }
    }

    /// How the test ended, once it has.
    pub const fn result(&self) -> Option<Result<(), Violation>> {
        match self.state {
            State::Ended(result) => Some(result),
            _ => None,
        }
    }

    fn validate(
        &self,
        took: Duration,
        request: DiskRequest,
        outcome: DiskOutcome<'_>,
    ) -> Result<(), Violation> {
        let side = self.side();
        if took > self.limit {
            return Err(Violation::Late { side, request, took });
        }

        let reads = matches!(request, DiskRequest::Read { .. });
        match outcome {
            DiskOutcome::Failed(error) => Err(Violation::Failed { side, request, error }),
            DiskOutcome::Read(bytes) if reads && bytes.len() == self.count() as usize * BLOCK_BYTES => {
                self.compare(bytes)
            }
            DiskOutcome::Done if !reads => Ok(()),
            DiskOutcome::Read(_) | DiskOutcome::Done => Err(Violation::WrongAnswer { side, request }),
        }
    }

    fn compare(&self, bytes: &[u8]) -> Result<(), Violation> {
        if self.phase == Phase::Warm {
            return Ok(());
        }

        let (blocks, _) = bytes.as_chunks::<BLOCK_BYTES>();
        for (index, block) in blocks.iter().enumerate() {
            let words = block.as_chunks().0.iter().copied().map(u64::from_le_bytes);
            if !self.pattern(index as u64).eq(words) {
                return Err(Violation::Stale {
                    side: self.side(),
                    written_by_other: self.phase == Phase::ReadByOther,
                    block: BlockNo(self.first.0 + index as u64),
                });
            }
        }
        Ok(())
    }

    /// The content of a block. It differs for each block, round and test.
    fn pattern(&self, index: u64) -> impl Iterator<Item = u64> {
        const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
        let start = self
            .seed
            .wrapping_add((u64::from(self.round) << 32 | index).wrapping_mul(ODD));
        (0..BLOCK_BYTES as u64 / 8)
            .map(move |word| start.rotate_left(17).wrapping_add(word.wrapping_mul(ODD)))
    }

    fn advance(&mut self) -> State {
        self.phase = match self.phase {
            Phase::Warm => Phase::Write,
            Phase::Write if !self.durable() => Phase::Flush,
            Phase::Write | Phase::Flush => Phase::ReadByOther,
            Phase::ReadByOther => Phase::ReadByWriter,
            Phase::ReadByWriter => {
                self.round += 1;
                Phase::Warm
            }
        };

        if self.round == ROUNDS {
            State::Ended(Ok(()))
        } else {
            State::Due
        }
    }

    /// Whether the write of this round is durable by itself.
    const fn durable(&self) -> bool {
        self.round % 4 < 2
    }

    /// Half of the rounds span a whole transfer, and the others one block.
    const fn count(&self) -> u32 {
        if self.round % 8 < 4 { self.transfer } else { 1 }
    }

    const fn side(&self) -> Side {
        let here_writes = self.round.is_multiple_of(2);
        let writer = matches!(self.phase, Phase::Write | Phase::Flush | Phase::ReadByWriter);
        // `writer` says whether this phase belongs to the side that writes in this round.
        if here_writes == writer {
            Side::Here
        } else {
            Side::There
        }
    }

    const fn request(&self, id: IoId) -> DiskRequest {
        let first = self.first;
        let count = self.count();
        let limit = self.limit;
        match self.phase {
            Phase::Write => DiskRequest::Write {
                id,
                first,
                count,
                durable: self.durable(),
                limit,
            },
            Phase::Flush => DiskRequest::Flush { id, limit },
            Phase::Warm | Phase::ReadByOther | Phase::ReadByWriter => DiskRequest::Read {
                id,
                first,
                count,
                limit,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    extern crate std;

    use std::collections::BTreeMap;
    use std::vec;
    use std::vec::Vec;

    use super::*;

    /// A device with one fault or none.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    enum Fault {
        None,
        /// Each side caches its reads.
        ReadCache,
        /// Writes that are not durable stay with the writer, even after a flush.
        WriteBack,
        /// Only the first block of a transfer is written.
        Short,
        /// Every block of a transfer goes to the first.
        Misplaced,
        /// Takes longer than the limit.
        Slow,
        /// Gives no bytes.
        Empty,
        /// Fails to write.
        Broken,
        /// Answers a read as if it had been a write.
        Unread,
        /// Answers a write as if it had been a read.
        Unwritten,
    }

    const LIMIT: Duration = Duration::from_secs(1);
    const TRANSFER: u32 = 4;

    #[derive(Default)]
    struct Device {
        blocks: BTreeMap<u64, Vec<u8>>,
        caches: [BTreeMap<u64, Vec<u8>>; 2],
    }

    impl Device {
        fn read(&mut self, fault: Fault, side: Side, at: u64) -> Vec<u8> {
            let stored = self
                .blocks
                .get(&at)
                .cloned()
                .unwrap_or_else(|| vec![0; BLOCK_BYTES]);
            let cache = &mut self.caches[side as usize];
            match fault {
                Fault::ReadCache => cache.entry(at).or_insert(stored).clone(),
                _ => cache.get(&at).cloned().unwrap_or(stored),
            }
        }

        fn write(&mut self, fault: Fault, side: Side, at: u64, durable: bool, block: &[u8]) {
            let cached = fault == Fault::ReadCache || (fault == Fault::WriteBack && !durable);
            self.caches[side as usize].remove(&at);
            if cached {
                self.caches[side as usize].insert(at, block.to_vec());
            }
            if fault != Fault::WriteBack || durable {
                self.blocks.insert(at, block.to_vec());
            }
        }
    }

    fn run(fault: Fault) -> Result<(), Violation> {
        let mut test = Conformance::new(BlockNo(100), TRANSFER, LIMIT, 42);
        let mut device = Device::default();
        let mut now = Instant(0);
        let mut buffer = vec![0; TRANSFER as usize * BLOCK_BYTES];
        for _ in 0..1000 {
            if let Some(result) = test.result() {
                return result;
            }
            let (side, request) = test.poll_disk(now, &mut buffer).expect("a request or a result");
            assert_eq!(test.poll_disk(now, &mut buffer), None, "one at a time");
            now += if fault == Fault::Slow {
                LIMIT + Duration(1)
            } else {
                LIMIT
            };
            let mut bytes = Vec::new();
            match request {
                DiskRequest::Read { first, count, .. } => {
                    for at in first.0..first.0 + u64::from(count) {
                        bytes.extend(device.read(fault, side, at));
                    }
                    if fault == Fault::Empty {
                        bytes.clear();
                    }
                    let outcome = match fault {
                        Fault::Unread => DiskOutcome::Done,
                        _ => DiskOutcome::Read(&bytes),
                    };
                    test.handle_disk(now, request.id(), outcome);
                }
                DiskRequest::Write { .. } if fault == Fault::Unwritten => {
                    test.handle_disk(now, request.id(), DiskOutcome::Read(&buffer));
                }
                DiskRequest::Write { .. } if fault == Fault::Broken => {
                    test.handle_disk(now, request.id(), DiskOutcome::Failed(DiskError::Failed));
                }
                DiskRequest::Write {
                    first,
                    count,
                    durable,
                    ..
                } => {
                    let written = if fault == Fault::Short { 1 } else { count as usize };
                    let (blocks, _) = buffer.as_chunks::<BLOCK_BYTES>();
                    for (index, block) in blocks.iter().take(written).enumerate() {
                        let index = if fault == Fault::Misplaced {
                            0
                        } else {
                            index as u64
                        };
                        device.write(fault, side, first.0 + index, durable, block);
                    }
                    test.handle_disk(now, request.id(), DiskOutcome::Done);
                }
                DiskRequest::Flush { .. } => test.handle_disk(now, request.id(), DiskOutcome::Done),
            }
        }
        panic!("the test does not end");
    }

    #[test]
    fn conforming_device_passes_and_each_fault_is_detected() {
        assert_eq!(run(Fault::None), Ok(()));
        for fault in [Fault::ReadCache, Fault::WriteBack, Fault::Short, Fault::Misplaced] {
            let found = run(fault);
            assert!(
                matches!(found, Err(Violation::Stale { .. })),
                "{fault:?}: {found:?}"
            );
        }
        assert!(matches!(run(Fault::Slow), Err(Violation::Late { .. })));
        for fault in [Fault::Empty, Fault::Unread, Fault::Unwritten] {
            let found = run(fault);
            assert!(
                matches!(found, Err(Violation::WrongAnswer { .. })),
                "{fault:?}: {found:?}"
            );
        }
        assert!(matches!(run(Fault::Broken), Err(Violation::Failed { .. })));
    }

    #[test]
    fn distinguishes_stale_read_cache_from_lost_write() {
        let Err(Violation::Stale { written_by_other, .. }) = run(Fault::ReadCache) else {
            panic!("the cache was not found");
        };
        assert!(written_by_other);
    }

    #[test]
    fn ignores_unrelated_and_spurious_completions() {
        let mut test = Conformance::new(BlockNo(1), 1, LIMIT, 1);
        let mut buffer = [0; BLOCK_BYTES];
        test.handle_disk(Instant(0), IoId(1), DiskOutcome::Failed(DiskError::Failed));
        let (_, request) = test.poll_disk(Instant(0), &mut buffer).unwrap();
        test.handle_disk(Instant(0), IoId(77), DiskOutcome::Failed(DiskError::Failed));
        assert_eq!(test.result(), None);
        test.handle_disk(Instant(0), request.id(), DiskOutcome::Read(&buffer));
        assert!(test.poll_disk(Instant(0), &mut buffer).is_some());
    }
}
