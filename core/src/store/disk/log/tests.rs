//! How records are appended, become durable, and are found again by recovery's scan.

extern crate std;

use std::collections::BTreeMap;
use std::vec;
use std::vec::Vec;

use super::*;
use crate::bounds::BLOCK_BYTES;
use crate::format::ids::{BlockNo, VolumeId};
use crate::store::disk::blocks::Root;
use crate::store::disk::log_scan::{LogScan, LogStep};
use crate::store::disk::{Headers, Layout, WriteBatch};
use crate::store::rules::{Generation, Rules};

struct Fixture {
    context: Context,
    state: LogState,
    buffer: Vec<Block>,
    /// The written blocks, by address. All others read as zeros.
    device: BTreeMap<u64, Block>,
}

impl Fixture {
    /// An empty log in format 3, whose blocks have two distant copies.
    fn new() -> Self {
        let context = Context {
            headers: Headers {
                volume: VolumeId([1; 16]),
                first: BlockNo(0),
                checksum: crate::platform::checksum::portable,
            },
            layout: Layout::plan(1024).unwrap(),
            generation: Generation { number: 1, term: 1 },
            rules: Rules::ALL,
            batch: WriteBatch::default(),
            seat: None,
        };
        Self {
            context,
            state: LogState::default(),
            buffer: vec![[0; _]; 8],
            device: BTreeMap::new(),
        }
    }

    fn log(&mut self) -> Log<'_> {
        Log {
            state: &mut self.state,
            buffer: &mut self.buffer,
        }
    }

    /// Returns whether the whole record fit.
    fn append(&mut self, request: &[u8]) -> bool {
        let context = self.context;
        let header = RecordHeader {
            request_bytes: request.len() as u32,
            ..RecordHeader::default()
        };
        self.log().append(&context, header, request, &mut 0)
    }

    /// Puts the next write on the device, without reporting its completion. Returns whether there was one.
    fn issue_write(&mut self) -> bool {
        let context = self.context;
        let mut blocks = [[0; _]; 4];
        let Some(Transfer { first, count, .. }) = self.log().poll_disk(&context, &mut blocks) else {
            return false;
        };
        self.device.extend((first..).zip(blocks).take(count as usize));
        true
    }

    fn commit(&mut self, request: &[u8]) {
        assert!(self.append(request));
        while self.issue_write() {
            self.log().wrote();
        }
    }

    /// Zeroes the first sector of one copy of a log block.
    fn tear(&mut self, number: u64, copy: u64) {
        let (at, _) = self.context.layout.log(self.context.block_set(), number, copy);
        self.device.get_mut(&at).unwrap()[..512].fill(0);
    }

    /// Scans the log from block 0. Returns the requests of its complete records, or a lost block's number.
    fn recover(&self) -> Result<Vec<Vec<u8>>, u64> {
        let mut checkpoint = Root::default();
        checkpoint.name.generation = self.context.generation;
        let mut scan = LogScan::new(&checkpoint);
        let mut bytes = Vec::new();
        loop {
            let (at, _) = scan.next_read(&self.context, 1);
            let block = self.device.get(&at).unwrap_or(&[0; BLOCK_BYTES]);
            match scan.handle_block(&self.context, at, block) {
                LogStep::Block(block) => bytes.extend_from_slice(block.records()),
                LogStep::Nothing | LogStep::Reread => {}
                LogStep::Lost(number) => return Err(number),
                LogStep::Ends(_) => break,
            }
        }
        let mut input = Input(&bytes);
        let requests = core::iter::from_fn(|| {
            let header = RecordHeader::decode(&mut input, self.context.layout.format)?;
            Some(input.bytes(header.request_bytes as usize)?.to_vec())
        });
        Ok(requests.collect())
    }
}

#[test]
fn record_that_spans_blocks_is_read_back() {
    let mut fixture = Fixture::new();
    let long: Vec<u8> = (0..=250).cycle().take(2 * LOG_BYTES).collect();
    fixture.commit(&long);
    assert_eq!(fixture.state.durable, 3);
    assert_eq!(fixture.recover(), Ok(vec![long]));
}

#[test]
fn block_is_durable_only_after_both_copies() {
    let mut fixture = Fixture::new();
    assert!(fixture.append(b"first"));
    for durable in [0, 1] {
        assert!(fixture.issue_write());
        fixture.log().wrote();
        assert_eq!(fixture.state.durable, durable);
    }
    fixture.tear(0, 0);
    assert_eq!(fixture.recover(), Ok(vec![b"first".to_vec()]));
}

#[test]
fn records_that_arrive_during_a_write_share_the_next_block() {
    let mut fixture = Fixture::new();
    assert!(fixture.append(b"first"));
    assert!(fixture.issue_write() && fixture.issue_write());

    assert!(fixture.append(b"second") && fixture.append(b"third"));
    assert_eq!(fixture.state.end, 2, "an issued block is never extended");
    assert!(!fixture.issue_write(), "one batch is in flight at a time");
}

#[test]
fn torn_last_write_ends_the_log() {
    let mut fixture = Fixture::new();
    fixture.commit(b"first");
    fixture.commit(b"second");
    fixture.tear(1, 0);
    fixture.tear(1, 1);
    assert_eq!(fixture.recover(), Ok(vec![b"first".to_vec()]));
}

#[test]
fn later_block_proves_that_a_gap_is_corruption() {
    let mut fixture = Fixture::new();
    fixture.commit(b"first");
    fixture.commit(b"second");
    fixture.tear(0, 0);
    fixture.tear(0, 1);
    assert_eq!(fixture.recover(), Err(0));
}

#[test]
fn full_ring_accepts_no_record_until_a_checkpoint_settles() {
    let mut fixture = Fixture::new();
    for _ in 0..fixture.context.layout.ring() {
        fixture.commit(b"fills one block");
    }
    assert!(!fixture.append(b"must wait"));

    // A settled checkpoint no longer needs block 0.
    fixture.state.from = 1;
    assert!(fixture.append(b"must wait"));
}
