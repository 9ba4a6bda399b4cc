//! Runs the leader's own store inside an offline tool. It reads through a [`Source`], and all its writes go
//! to that source's in-memory overlay.

use std::ops::Range;

use ostrakon_core::bounds::{BLOCK_BYTES, TRANSFER_BLOCKS_MAX};
use ostrakon_core::server::stream::{Action, Backend, Caller, FrameBuffer, Phase, Seat, Site, Transfer};
use ostrakon_core::store::tools::{Codec, Root};
use ostrakon_core::store::{
    Areas, CallSlot, Failure, Frame, LANES_MAX, LONG_KEY_CALL_BYTES, Layout, Needs, Notice, Parallel,
    READS_LIMIT, SeatSlot, Store, StoreMemory,
};
use ostrakon_core::{DiskError, DiskOutcome, Duration, Instant, Rid, Term};
use ostrakon_linux_shim::entropy;

use super::replay::Target;
use super::{Result, Source, StoreError};
use crate::change::ChangeError;
use crate::checksum;

/// The election term in checkpoints that offline tools create. No leader has it.
pub(super) const TOOLS_TERM: Term = Term(0);

const CACHE_PAGES: usize = 2048;
const LOG_BLOCKS: usize = 64;

/// Lets the store read ahead. Its writes stay in memory, so they gain nothing from batches.
const PARALLEL: Parallel = Parallel {
    reads: READS_LIMIT,
    ..Parallel::ONE
};

/// One call for each lane of the client, and the store's own.
const CALLS: usize = LANES_MAX + 1;

/// The limit on response frames in one turn, so that a slow reader can pause a response.
const FRAMES_PER_TURN: usize = 64;

/// A request fails if it waits for the store's timers for this long.
const WAIT_MAX: Duration = Duration::from_secs(60);

struct Memory {
    blocks: Vec<u8>,
    frames: Vec<Frame>,
    maps: Vec<u8>,
    requests: Vec<u8>,
    calls: Vec<CallSlot>,
    seats: [SeatSlot; 1],
}

impl Memory {
    fn new(layout: &Layout) -> Self {
        let needs = Needs::of(layout, 1);
        Self {
            blocks: vec![0; (CACHE_PAGES + LOG_BLOCKS) * BLOCK_BYTES],
            frames: vec![Frame::EMPTY; CACHE_PAGES],
            maps: vec![0; needs.map_bytes],
            requests: vec![0; needs.request_bytes + CALLS * LONG_KEY_CALL_BYTES],
            calls: vec![CallSlot::EMPTY; CALLS],
            seats: [SeatSlot::EMPTY],
        }
    }
}

impl StoreMemory for Memory {
    fn areas(&mut self) -> Areas<'_> {
        let (pages, log) = self.blocks.as_chunks_mut().0.split_at_mut(CACHE_PAGES);
        Areas {
            pages,
            log,
            frames: &mut self.frames,
            maps: &mut self.maps,
            requests: &mut self.requests,
            calls: &mut self.calls,
            seats: &mut self.seats,
        }
    }
}

/// One generation of the store. It never learns who is mounted, so no lease expires and no lock is released.
/// Its methods fail with [`StoreError::NoFreePages`] where a leader would be stuck for a lack of pages.
pub struct LocalLeader<'s, 'a> {
    source: &'s mut Source<'a>,
    store: Box<Store<Memory>>,
    buffer: Vec<u8>,
    /// The ID of the only client.
    client: Rid,
    /// This clock stands still, unless a request waits for a timer.
    now: Instant,
    /// The time of the last frame from or to the client.
    last_frame_at: Instant,
    newest_checkpoint: Option<Root>,
}

impl<'s, 'a> LocalLeader<'s, 'a> {
    /// Recovers the store, which applies its entire log.
    pub(super) fn start(source: &'s mut Source<'a>, target: &mut Target<'_>) -> Result<Self> {
        if source.codec.layout().has_seats() {
            // Without fencing, only the hosts of the two seats may open the store. This tool is neither, so
            // make the overlay look like a store that uses fencing.
            let highest = source.highest_generation()?;
            let fenced = source.codec.without_seats();
            source.write_overlay(fenced.label_blocks().map(|at| fenced.label(at, false)));
            source.write_overlay(Codec::MARKERS.map(|at| fenced.marker(at, highest)));
        }

        let layout = *source.codec.layout();
        let state = source.volume.state();
        let mut store = Box::new(Store::new(Memory::new(&layout), PARALLEL));
        store.start(&Site {
            volume: state.volume,
            first: state.geometry.reserved,
            blocks: layout.blocks(),
            term: TOOLS_TERM,
            clients: 1,
            checksum,
        });

        let mut leader = Self {
            source,
            store,
            buffer: vec![0; TRANSFER_BLOCKS_MAX as usize * BLOCK_BYTES],
            client: entropy::rid(),
            now: Instant(0),
            last_frame_at: Instant(0),
            newest_checkpoint: None,
        };
        leader.run_until(target, |_, notice| {
            matches!(notice, Some(Notice::Recovered { .. }))
        })?;
        Ok(leader)
    }

    /// Stops the store cleanly, and returns its last checkpoint.
    pub(super) fn stop(mut self, target: &mut Target<'_>) -> Result<Root> {
        self.store.finish();
        self.run_until(target, |phase, notice| notice.is_none() && *phase == Phase::Off)?;
        Ok(self.newest_checkpoint.expect("a recovery writes a checkpoint"))
    }

    fn run_until(
        &mut self,
        target: &mut Target<'_>,
        is_done: impl Fn(&Phase, Option<Notice>) -> bool,
    ) -> Result<()> {
        loop {
            let phase = self.store.poll(self.now, None);
            let notice = self.store.poll_notice();
            if is_done(&phase, notice) {
                return Ok(());
            }

            match notice {
                // An on-disk replay continues unless the corruption stops the store.
                Some(Notice::Damaged(_)) if matches!(target, Target::Device(_)) => {}
                Some(notice) => return Err(error_of(notice)),
                None if phase == Phase::Off => return Err(StoreError::NoLabel),
                None => {}
            }
            // A store that has neither I/O nor other work, and is not done, is waiting for free pages.
            if !self.transfer(target)? && !self.is_busy() {
                return Err(StoreError::NoFreePages);
            }
        }
    }

    pub const fn client(&self) -> Rid {
        self.client
    }

    /// Exchanges frames with the client, and does a bounded amount of work. Returns whether anything happened.
    pub fn turn(&mut self, client: &mut impl Caller) -> Result<bool> {
        const SAME_BUILD: &str = "the store and its client agree on their frames";
        let mut frame: FrameBuffer = [0; _];
        let mut has_exchanged = false;
        while let Some(length) = client.give(&mut frame) {
            // Here a `Seat` is the slot of a client's connection, and not a leader's seat. There is only one.
            let taken = self.store.take(Seat(0), self.client, &frame[..length]);
            taken.expect(SAME_BUILD);
            has_exchanged = true;
        }

        let phase = self.store.poll(self.now, None);
        match self.store.poll_notice() {
            None if phase != Phase::Running => return Err(ChangeError::Changed.into()),
            // Only the requests that need a corrupt page fail.
            None | Some(Notice::Damaged(_)) => {}
            Some(notice) => return Err(error_of(notice)),
        }

        for _ in 0..FRAMES_PER_TURN {
            if self.store.choose_seat(&mut |_| true).is_none() {
                break;
            }
            if let Some(length) = self.store.give(&mut frame) {
                client.take(&frame[..length]).expect(SAME_BUILD);
            }
            has_exchanged = true;
        }

        if has_exchanged {
            self.last_frame_at = self.now;
        }

        let before = self.newest_checkpoint;
        let has_transferred = self.transfer(&mut Target::Memory)?;
        if let Some(checkpoint) = self.newest_checkpoint.filter(|&newest| Some(newest) != before) {
            self.source.drop_free_pages(&checkpoint)?;
        }
        Ok(has_transferred || has_exchanged || self.is_busy())
    }

    /// Advances the clock to the store's next timer. Call this if a request is open, but a turn did nothing.
    pub fn skip_to_next_timer(&mut self) -> Result<()> {
        let timer = self.store.next_deadline();
        self.now = timer
            .filter(|&at| at <= self.last_frame_at + WAIT_MAX)
            .ok_or(StoreError::Unresponsive)?;
        Ok(())
    }

    fn is_busy(&self) -> bool {
        self.store.next_deadline().is_some_and(|at| at <= self.now)
    }

    /// Executes the store's disk requests, up to its next write or flush. Returns whether it had any.
    fn transfer(&mut self, target: &mut Target<'_>) -> Result<bool> {
        let mut reads = Vec::new();
        let write = loop {
            match self.store.poll_disk(self.now, &mut self.buffer) {
                Some(read) if read.action == Action::Read => reads.push(read),
                other => break other,
            }
        };

        self.read(&reads)?;
        if let Some(write) = write {
            self.write(write, target)?;
        }
        Ok(write.is_some() || !reads.is_empty())
    }

    fn read(&mut self, reads: &[Transfer]) -> Result<()> {
        let blocks = self.source.read_all(reads.iter().flat_map(addresses))?;
        let mut rest = &blocks[..];
        for read in reads {
            let own;
            (own, rest) = rest.split_at(read.count as usize);
            let bytes = own.concat();
            // `Source` returns an unreadable block as empty.
            let outcome = if own.iter().any(Vec::is_empty) {
                DiskOutcome::Failed(DiskError::Medium)
            } else {
                DiskOutcome::Read(&bytes)
            };
            self.store.handle_disk(self.now, read.tag, outcome);
        }
        Ok(())
    }

    fn write(&mut self, write: Transfer, target: &mut Target<'_>) -> Result<()> {
        let blocks = self.buffer.as_chunks().0;
        self.source
            .write_overlay(addresses(&write).zip(blocks.iter().copied()));

        // A checkpoint's record follows its pages and its map (S4), so the overlay now holds all of it. The
        // record's second copy must not count as another checkpoint.
        if write.action == Action::WriteDurably
            && let Some(checkpoint) = self.source.codec.read_root(&blocks[0], write.first)
            && self.newest_checkpoint.replace(checkpoint) != Some(checkpoint)
        {
            target.handle_checkpoint(self.source, &checkpoint)?;
        }
        self.store.handle_disk(self.now, write.tag, DiskOutcome::Done);
        Ok(())
    }
}

impl Drop for LocalLeader<'_, '_> {
    /// Restores the labels with seats, which `start` has replaced. A survey would take the replacements for
    /// corrupt labels, and search all logs.
    fn drop(&mut self) {
        if self.source.codec.layout().has_seats() {
            self.source.write_overlay(self.source.labels());
        }
    }
}

fn addresses(transfer: &Transfer) -> Range<u64> {
    transfer.first..transfer.first + u64::from(transfer.count)
}

fn error_of(notice: Notice) -> StoreError {
    match notice {
        Notice::Damaged(block) => StoreError::NeedsRepair(block),
        Notice::Stuck {
            block: Failure::NO_FREE_PAGE,
            ..
        } => StoreError::NoFreePages,
        Notice::Stuck { block, .. } | Notice::Unreadable(block) => StoreError::Unrecoverable(block),
        _ => ChangeError::Changed.into(),
    }
}
