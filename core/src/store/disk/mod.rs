//! The store's disk I/O. `serve` polls [`Disk`] for transfers, and passes their completions back.
//!
//! Transfers in flight may complete in any order. Wherever the order of two matters, the second is issued
//! only after the first has completed. All state here belongs to one
//! [generation](crate::store#generations).
//!
//! A generation announces itself in an *epoch record*, which its predecessor's *leadership checks* read.
//! In a store without a fence, only two hosts may lead, and each holds a *seat*. Labels such as S7 and F3
//! name the rules in `docs/internals/store.md` and `docs/internals/store-without-fence.md`.
//!
//! - `layout`, `blocks`, `retired`, `new_store`: block addresses, encodings and formatting.
//! - `opening`, `recovery`, `replay`: starting a generation.
//! - `checkpoint_scan`, `log_scan`: finding the newest checkpoint, and the end of its log.
//! - `log`, `checkpoint`: the write-ahead log and checkpoints.
//! - `leadership_check`: detecting a successor.
//! - `seat`, `seat_steps`: the extra blocks and steps of a store without a fence.
//! - `reader`: metadata reads with retries.
//! - `scrub`, `block_check`, `reset`, `growth`: background scrub, verification, factory reset and online growth.
//! - `head`, `origin`, `tools`: block decoding for programs that run without a leader.

mod block_check;
mod blocks;
mod checkpoint;
mod checkpoint_scan;
mod growth;
mod head;
mod layout;
mod leadership_check;
mod log;
mod log_scan;
mod new_store;
mod opening;
mod origin;
mod reader;
mod recovery;
mod replay;
mod reset;
mod retired;
mod scrub;
mod seat;
mod seat_steps;
pub(super) mod tools;

pub(super) use block_check::{BlockCheck, Target};
pub(super) use blocks::Headers;
pub(super) use checkpoint::{Checkpoint, WriteBatch};
pub use head::{HeadBlock, RootSummary};
pub use layout::Layout;
pub(super) use log::{Log, LogState, RecordHeader};
pub use new_store::NewStore;
pub(super) use opening::Opening;
pub(super) use recovery::{Recovery, RecoveryProgress};
pub(super) use reset::Reset;
pub(super) use seat::OwnSeat;
pub use seat::{SeatHolder, SeatNumber};

use super::counters::Counters;
use super::limits::{Block, READS_LIMIT};
use super::rules::{Generation, RootName, Rules, SLOTS};
use super::tree::{Link, Page, Tree};
use crate::bounds::{BLOCK_BYTES, RETRY_PAUSE};
use crate::format::Kind;
use crate::platform::disk::{DiskError, DiskOutcome};
use crate::platform::event::Fault;
use crate::platform::time::{Instant, earliest};
use crate::server::stream::{Action, Transfer};
use leadership_check::{CheckState, LeadershipChecks, RequiredCheck};

/// A generation's parameters. They are constant once recovery has chosen its number.
#[derive(Clone, Copy, Debug)]
pub(super) struct Context {
    pub(super) headers: Headers,
    pub(super) layout: Layout,
    pub(super) generation: Generation,
    pub(super) rules: Rules,
    pub(super) batch: WriteBatch,
    /// `None` in a store with a fence.
    pub(super) seat: Option<OwnSeat>,
}

impl Context {
    /// The block set that this generation writes.
    fn block_set(&self) -> u64 {
        self.rules.turn(self.generation.number)
    }

    /// The blocks that hold the two copies of a checkpoint record.
    fn checkpoint_copies(&self, name: RootName) -> [u64; layout::COPIES as usize] {
        let block_set = self.rules.turn(name.generation.number);
        self.layout
            .checkpoint_copies(block_set * SLOTS + self.rules.slot(name.seq))
    }

    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(super) const fn page_block(&self, page_no: u32) -> crate::BlockNo {
        self.headers.block(self.layout.page(page_no))
    }
}

/// The tag of the transfers of a [`BlockCheck`] or a [`Reset`].
pub(super) const MAINTENANCE_TAG: u8 = u8::MAX;

/// The tag of the transfers of an online growth.
pub(super) const GROWTH_TAG: u8 = MAINTENANCE_TAG - 1;

/// The purpose of a transfer. Lower tags are reads of pages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
enum Tag {
    Log = READS_LIMIT as u8,
    Checkpoint,
    LeadershipCheck,
    /// A write that precedes the log copy: the epoch record, or a checkpoint record that lacks a copy.
    EpochRecord,
    Recovery,
    Scrub,
}

impl Tag {
    const ALL: [Self; 6] = [
        Self::Log,
        Self::Checkpoint,
        Self::LeadershipCheck,
        Self::EpochRecord,
        Self::Recovery,
        Self::Scrub,
    ];

    const fn transfer(self, action: Action, first: u64, count: u64) -> Transfer {
        let tag = self as u8;
        let count = count as u32;
        Transfer {
            tag,
            action,
            first,
            count,
        }
    }
}

/// The state of leadership checks, failed page reads and the scrub.
#[derive(Clone, Debug, Default)]
pub(super) struct Reads {
    checks: LeadershipChecks,
    /// Reads the epoch records for leadership checks.
    epoch_records: seat_steps::EpochRecordReader,
    /// One bit per read that returned an invalid page, and the check that will confirm the corruption (S7).
    suspect_reads: Option<(u64, RequiredCheck)>,
    /// After an error, no page is read before this time.
    retry_at: Option<Instant>,
    /// A block was unreadable since the last `retry`.
    pub(super) has_failed: bool,
    pub(super) scrub: scrub::Scrub,
}

/// What a completed transfer means for the rest of the store.
#[derive(Clone, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(super) enum DiskEvent {
    /// A leadership check found no successor.
    StillLeader,
    /// A leadership check found a successor or a corrupt epoch record, or this host cannot use its seat.
    Superseded,
    /// Recovery restarts under this generation number (S1).
    Renumbered(u64),
    /// The device rejected the epoch record. The write will be retried.
    Unwritable(crate::BlockNo),
    /// A write failed, and the leader must stop.
    Failed(Fault),
}

/// The borrowed state that disk I/O works on.
pub(super) struct Disk<'a> {
    pub(super) context: &'a Context,
    pub(super) tree: Tree<'a>,
    pub(super) log: Log<'a>,
    pub(super) checkpoint: &'a mut Checkpoint,
    pub(super) recovery: &'a mut Recovery,
    pub(super) reads: &'a mut Reads,
    /// The snapshot of the allocation map that the current checkpoint writes.
    pub(super) frozen_map: &'a mut [u8],
}

impl Reads {
    pub(super) fn next_deadline(&self, recovery: &Recovery) -> Option<Instant> {
        earliest(&[
            self.retry_at,
            recovery.reader.retry_at,
            self.epoch_records.reader.retry_at,
            self.scrub.next_deadline(),
        ])
    }
}

impl Disk<'_> {
    /// Ends the retry pauses that have expired.
    pub(super) fn wake(&mut self, now: Instant) {
        self.reads.retry_at.take_if(|at| now >= *at);
        self.recovery.reader.wake(now);
        self.reads.epoch_records.reader.wake(now);
    }

    /// Whether no leadership check is queued or in flight.
    pub(super) fn may_begin_check(&self) -> bool {
        self.reads.checks.current == CheckState::None
    }

    /// Queues a leadership check, if a response, the checkpoint or a [`RequiredCheck`] is waiting for one.
    pub(super) fn begin_check(&mut self, responses_wait: bool) {
        debug_assert!(
            self.may_begin_check(),
            "a check in flight began too early to confirm anything new (S4, S5)"
        );
        if responses_wait || self.checkpoint.needs_check() || self.reads.checks.is_required() {
            self.reads.checks.current = CheckState::Due;
            self.checkpoint.begin_check();
        }
    }

    /// The next transfer. I/O that responses wait for takes priority over checkpoints and the scrub.
    pub(super) fn poll_disk(&mut self, now: Instant, out: &mut [Block]) -> Option<Transfer> {
        self.log
            .poll_disk(self.context, out)
            .or_else(|| self.poll_read(now, out.len()))
            .or_else(|| self.poll_recovery(now, out))
            .or_else(|| self.poll_checkpoint(out))
            .or_else(|| self.poll_scrub())
    }

    /// The block in which a successor would write its epoch record.
    fn next_epoch_block(&self) -> u64 {
        Self::epoch_block(self.context.generation.number + 1)
    }

    fn poll_read(&mut self, now: Instant, blocks_max: usize) -> Option<Transfer> {
        if self.reads.checks.current != CheckState::None {
            self.reads.checks.current = CheckState::Issued;
            let next_block = self.next_epoch_block();
            let records = &mut self.reads.epoch_records;
            // With a fence, a successor claims the next block set before it uses any data. With seats it
            // may claim any, so the check reads all epoch records (F3).
            let read = match self.context.seat {
                Some(_) => records.poll(now, blocks_max as u64),
                None => records.reader.read(now, next_block, 1),
            };
            if let Some(read) = read {
                return Some(Tag::LeadershipCheck.transfer(Action::Read, read.first, read.count.into()));
            }
        }

        if self.reads.retry_at.is_some() {
            return None;
        }
        let (tag, page_no, count) = self.tree.cache.next_read(blocks_max)?;
        Some(Transfer {
            tag,
            action: Action::Read,
            first: self.context.layout.page(page_no),
            count,
        })
    }

    /// Handles a completed transfer. Recovery loads `counters` from the newest checkpoint record.
    pub(super) fn handle_disk(
        &mut self,
        now: Instant,
        tag: u8,
        outcome: DiskOutcome<'_>,
        counters: &mut Counters,
    ) -> Option<DiskEvent> {
        let Some(purpose) = Tag::ALL.into_iter().find(|&purpose| purpose as u8 == tag) else {
            self.pages_read(now, tag, outcome);
            return None;
        };

        // The reads return here. For a write, find the block that an error would name.
        let at = match purpose {
            Tag::LeadershipCheck => {
                return match &self.context.seat {
                    Some(seat) => self.handle_seat_check(now, seat, outcome, counters),
                    None => self.handle_check(now, outcome),
                };
            }
            Tag::Recovery => {
                return self
                    .handle_recovery(now, outcome, counters)
                    .map(DiskEvent::Renumbered);
            }
            Tag::Scrub => {
                self.handle_scrub_read(outcome);
                return None;
            }
            Tag::Log => {
                self.context
                    .layout
                    .log(self.context.block_set(), self.log.writing().start, 0)
                    .0
            }
            Tag::Checkpoint => self.checkpoint.last_at,
            Tag::EpochRecord => match self.recovery.stage {
                recovery::RecoveryStage::CompleteCheckpoint { copy, .. } => {
                    self.newest_checkpoint_block(copy)
                }
                _ => self.own_epoch_block(),
            },
        };

        if let Some(error) = outcome.write_error() {
            let first = self.context.headers.block(at);
            // With a seat there is no retry: the leader stops, and waits out the failed write (F2).
            if purpose == Tag::EpochRecord && error != DiskError::TimedOut && self.context.seat.is_none() {
                self.retry_epoch_record(now);
                return Some(DiskEvent::Unwritable(first));
            }
            // A failed write may have landed in part, or may still land, so this leader no longer knows
            // what the device holds. It stops, and the next recovery treats that like a crash.
            return Some(DiskEvent::Failed(Fault::Disk {
                first,
                write: true,
                error,
            }));
        }

        match purpose {
            Tag::Log => self.log.wrote(),
            Tag::Checkpoint => self.checkpoint_wrote(),
            _ => self.record_written(),
        }
        None
    }

    /// Handles a page read, which may have merged several of the cache's reads.
    fn pages_read(&mut self, now: Instant, mut tag: u8, outcome: DiskOutcome<'_>) {
        let is_bad = outcome == DiskOutcome::Failed(DiskError::Medium);
        let DiskOutcome::Read(bytes) = outcome else {
            // A follower is a further read of the cache that was merged into this transfer. Only a read of
            // a single page counts against that page.
            let mut follower = self.tree.cache.take_follower(tag);
            if follower.is_none() && self.has_failed_often(tag, outcome) {
                self.reads.has_failed = true;
                // Give up on the page: empty bytes report it as unreadable.
                return self.page_read(tag, &[]);
            }

            // A failed read does not say which of its blocks is bad, so each is read again.
            self.tree.cache.repeat_read(tag);
            while let Some(tag) = follower {
                self.tree.cache.repeat_read(tag);
                follower = self.tree.cache.take_follower(tag);
            }
            // A medium error concerns only a block, so those reads are repeated without a pause.
            self.reads.retry_at = self.reads.retry_at.or((!is_bad).then_some(now + RETRY_PAUSE));
            return;
        };

        // The merged reads form a chain of tags, with one block each, in the order of the blocks.
        let mut blocks = bytes.chunks(BLOCK_BYTES);
        while let Some(follower) = self.tree.cache.take_follower(tag) {
            self.page_read(tag, blocks.next().unwrap_or_default());
            tag = follower;
        }
        self.page_read(tag, blocks.next().unwrap_or_default());
    }

    /// Counts a bad page read. Unless the device itself has responded, a leadership check between attempts
    /// must prove that it still does.
    fn has_failed_often(&mut self, tag: u8, outcome: DiskOutcome<'_>) -> bool {
        let checks = match outcome {
            DiskOutcome::Read(_) | DiskOutcome::Failed(DiskError::Medium) => None,
            _ => {
                self.reads.checks.require();
                // The cache counts an error only if this number has changed since the last one.
                Some(self.reads.checks.passed as u8)
            }
        };
        self.tree
            .cache
            .count_failure(tag, reader::retry_cost(outcome), checks)
            >= reader::RETRY_BUDGET
    }

    /// `bytes` is empty if the device cannot read the page.
    fn page_read(&mut self, tag: u8, bytes: &[u8]) {
        let Some(link) = self.tree.cache.link_of_read(tag) else {
            return;
        };
        if let Some(block) = self.verify_page(bytes, link) {
            self.tree.cache.end_read(tag, Some(block));
        } else if !bytes.is_empty() && !self.has_failed_often(tag, DiskOutcome::Read(bytes)) {
            self.tree.cache.repeat_read(tag);
        } else {
            // Not proof of corruption yet: a successor may have reused this block. The read stays open
            // until a later leadership check has ruled that out (S7).
            let others = self.reads.suspect_reads.map_or(0, |(reads, _)| reads);
            self.reads.suspect_reads = Some((others | 1 << tag, self.reads.checks.require()));
        }
    }

    /// Returns the block if it is the valid page that `link` refers to.
    fn verify_page<'b>(&mut self, bytes: &'b [u8], link: Link) -> Option<&'b Block> {
        let block = self
            .context
            .headers
            .verify(bytes, Kind::StorePage, self.context.layout.page(link.place));
        // If the device lost a write, the block may hold an older page with a valid checksum. Only the
        // checkpoint tag in the link exposes that.
        let block = block.filter(|block| Page::of(block).is_page_of(link))?;

        if self.checkpoint.corrupt_page == link.place {
            self.checkpoint.corrupt_page = 0;
        }
        Some(block)
    }

    /// Completes a read whose corruption a leadership check has confirmed (S7). Returns the page number.
    pub(super) fn next_corrupt(&mut self) -> Option<u32> {
        let (reads, check) = self
            .reads
            .suspect_reads
            .filter(|&(_, check)| self.reads.checks.confirms(check))?;
        let tag = reads.trailing_zeros() as u8;
        // Clear the lowest bit, which is that of `tag`.
        let others = reads & (reads - 1);
        self.reads.suspect_reads = (others != 0).then_some((others, check));

        let link = self.tree.cache.link_of_read(tag)?;
        self.tree.cache.end_read(tag, None);
        Some(link.place)
    }

    /// Handles the read of a leadership check, in a store with a fence.
    fn handle_check(&mut self, now: Instant, outcome: DiskOutcome<'_>) -> Option<DiskEvent> {
        let (at, bytes) = self.reads.epoch_records.reader.blocks(now, outcome).next()?;
        let generation = self.context.headers.read_epoch_record(bytes, at);
        if self
            .reads
            .epoch_records
            .reader
            .rereads(bytes, generation.is_none())
        {
            return None;
        }

        // A higher number is a successor's claim. An invalid record may be its torn write, so that ends
        // this generation too (S5).
        if !self
            .context
            .rules
            .look_succeeds(self.context.generation.number, generation)
        {
            return Some(DiskEvent::Superseded);
        }

        self.reads.checks.pass();
        self.confirm_checkpoint();
        Some(DiskEvent::StillLeader)
    }
}
