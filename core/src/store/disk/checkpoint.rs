//! Checkpoints write the copy-on-write B+tree to disk, so that log and cache space can be reused. The
//! scheduler starts them, and requests continue meanwhile. The order is (S4):
//!
//! 1. Freeze the dirty pages, and snapshot the allocation map. Later changes go to copies.
//! 2. Write the pages and the map, then flush. Neither overwrites anything of the previous checkpoint.
//! 3. Wait until the write-ahead log is durable, because recovery must finish a partly applied record.
//! 4. Write the checkpoint record ([`Root`]) to the slot that does not hold the newest one. This commits.
//! 5. Pass a leadership check, because a successor could be recovering from the previous checkpoint. Only
//!    then is this one *settled*, and the pages and log blocks that it frees may be overwritten.
//!
//! After a crash, recovery uses the previous checkpoint and its log, unless a copy of the new record has
//! landed intact.
//!
//! A *leadership check* reads the block in which a successor would announce itself. The *allocation zone*
//! lists the free pages that this leader may write. S1 and S4 are rules in `docs/internals/store.md`.

use core::mem::replace;

use super::blocks::{MAP_BYTES, Root};
use super::layout::COPIES;
use super::{Disk, Tag};
use crate::format::Kind;
use crate::server::stream::{Action, Transfer};
use crate::store::counters::Counters;
use crate::store::limits::{Block, Format};
use crate::store::rules::RootName;
use crate::store::tree::Page;

/// The minimum batch per log write, so that a checkpoint finishes under any load.
const BATCH_BLOCKS_MIN: usize = 8;

/// Firmware lets this many log blocks share a checkpoint, if its ring holds them. Each adds four disk
/// requests to a recovery.
const SHORT_LOG_BLOCKS: u64 = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[repr(u8)]
enum Stage {
    /// No checkpoint is in progress.
    #[default]
    Settled,
    /// Writes the pages, and then the map from this block on.
    Pages { map_next: u64 },
    /// Waits for the flush.
    Flush,
    /// Writes the checkpoint record from this copy on, once the log is durable.
    Record { copy: u64 },
    /// The checkpoint record is durable, and needs a leadership check.
    Durable,
    /// That check is in progress.
    Confirming,
}

/// The budget for checkpoint writes that are in flight together. The log gets the device between batches.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::store) struct WriteBatch {
    pub(in crate::store) writes: usize,
    pub(in crate::store) blocks: usize,
}

#[derive(Clone, Debug, Default)]
pub(in crate::store) struct Checkpoint {
    stage: Stage,
    /// The newest checkpoint record, or the one being written.
    pub(super) record: Root,
    /// [`Root::damaged`] for the next checkpoint.
    pub(in crate::store) corrupt_page: u32,
    /// Transfers in flight.
    writes: usize,
    /// The remaining budget of the current batch.
    batch: WriteBatch,
    /// Page and map blocks issued so far.
    written: usize,
    /// The end of the issued log at the last poll, to detect a new log write.
    log_seen: u64,
    /// The first block of the last transfer, for error reports.
    pub(super) last_at: u64,
}

impl Checkpoint {
    pub(in crate::store) fn is_settled(&self) -> bool {
        self.stage == Stage::Settled
    }

    pub(in crate::store) const fn is_writing(&self) -> bool {
        matches!(self.stage, Stage::Pages { .. } | Stage::Record { .. })
    }

    pub(in crate::store) const fn is_under_repair(&self) -> bool {
        self.corrupt_page == Root::UNDER_REPAIR
    }

    pub(super) fn needs_check(&self) -> bool {
        self.stage == Stage::Durable
    }

    pub(super) fn begin_check(&mut self) {
        if self.needs_check() {
            self.stage = Stage::Confirming;
        }
    }
}

/// The low bits of a checkpoint tag, which depend only on the sequence number.
pub(super) const SEQ_BITS: u32 = 22;

/// The tag (`Link::birth`) of the pages that this checkpoint writes. It combines the low bits of the
/// generation and of the sequence number, so that a reader can tell a page from its block's earlier content.
pub(super) const fn checkpoint_tag(checkpoint: RootName) -> u32 {
    (checkpoint.generation.number as u32) << SEQ_BITS ^ checkpoint.seq as u32
}

impl Disk<'_> {
    /// Whether firmware leads this store. With one write at a time, an early checkpoint could not overlap
    /// with the log's writes anyway.
    pub(in crate::store) const fn is_led_by_firmware(&self) -> bool {
        self.context.batch.writes == 1 && self.context.layout.has_small_caches
    }

    /// Whether firmware's log is still too short to be worth a checkpoint.
    pub(in crate::store) const fn has_short_log(&self) -> bool {
        self.is_led_by_firmware() && self.log.state.end - self.log.state.from < SHORT_LOG_BLOCKS
    }

    /// Whether a checkpoint can and should start: the log is long, the noted corrupt page has changed, or
    /// the cache or allocation zone is full. `log_from` is as in [`Root::log_from`].
    pub(in crate::store) fn is_checkpoint_due(&self, log_from: u64, is_appending: bool) -> bool {
        let cache = &self.tree.cache.state;
        let log = &self.log.state;
        let layout = &self.context.layout;

        // The log is long enough once it has `blocks_max` blocks between its start and `end`.
        let (end, blocks_max) = if !self.is_led_by_firmware() {
            (log.end, layout.tail_blocks())
        } else if is_appending && log.end - log.from == layout.ring() {
            // A record must not wait for ever in a full ring.
            (log.end, 0)
        } else {
            // Only the blocks that the checkpoint frees count, so it covers the newest record too.
            (
                log_from,
                layout.tail_blocks().max(SHORT_LOG_BLOCKS).min(layout.ring()),
            )
        };

        let frees_log = log_from > log.from && end - log.from >= blocks_max;
        let corrupt_page_changed = self.checkpoint.corrupt_page != self.checkpoint.record.damaged;
        self.recovery.allows_checkpoints()
            && self.checkpoint.is_settled()
            && (frees_log || corrupt_page_changed || (cache.needs_checkpoint && cache.changed_pages() > 0))
    }

    /// Whether a checkpoint could start now, and would shorten the log to replay.
    pub(in crate::store) fn can_free_log(&self, log_from: u64) -> bool {
        self.checkpoint.is_settled() && log_from > self.log.state.from
    }

    /// Notes a corrupt page in later checkpoint records, so that tools see it without a scan.
    pub(in crate::store) fn note_corrupt(&mut self, page_no: u32) {
        if self.checkpoint.corrupt_page == 0 && self.context.layout.format >= Format::Two {
            self.checkpoint.corrupt_page = page_no;
        }
    }

    /// Step 1: captures the tree, map and counters without any I/O. A log record may be partly applied.
    pub(in crate::store) fn begin_checkpoint(&mut self, counters: &Counters, log_from: u64) {
        // This checkpoint may write pages that the previous one freed, and reuses the slot of the one
        // before that. Recovery may need both until the previous one has settled.
        debug_assert!(
            self.checkpoint.is_settled(),
            "the previous checkpoint has settled (S4)"
        );

        // Forget a corrupt page that is no longer allocated.
        if !self.tree.space.is_taken(self.checkpoint.corrupt_page) && !self.checkpoint.is_under_repair() {
            self.checkpoint.corrupt_page = 0;
        }
        assert!(
            counters.applied >= self.checkpoint.record.counters.applied && log_from <= self.log.state.end,
            "a root has all records of the one before, and a log that exists"
        );

        let generation = self.context.generation;
        let seq = self.checkpoint.record.name.seq + 1;
        // Pages that change from now on belong to the next checkpoint, so they get its tag.
        self.tree.freeze(
            self.context.block_set(),
            checkpoint_tag(RootName {
                generation,
                seq: seq + 1,
            }),
        );

        // Requests keep changing the live map, but the saved one must match the frozen tree. The copy
        // follows the freeze, so that it lists the refilled allocation zone, which successors then keep
        // clear of this leader's delayed writes (S1).
        self.frozen_map.copy_from_slice(self.tree.space.map);
        self.checkpoint.stage = Stage::Pages { map_next: 0 };
        self.checkpoint.written = 0;

        let layout = &self.context.layout;
        let space = &*self.tree.space.state;
        let (usage_pages, charged_bytes) = if layout.is_large() {
            (
                layout.usage_pages(space, counters),
                // The record stores the sum plus one, because 0 means that it has not been counted.
                if space.is_counted {
                    space.charged_bytes + 1
                } else {
                    0
                },
            )
        } else {
            (0, 0)
        };

        self.checkpoint.record = Root {
            name: RootName { generation, seq },
            tree: *self.tree.root,
            used: self.tree.space.state.used,
            log_from,
            // The tree may reflect any record appended so far, durable or not. Step 3 waits for these.
            log_until: self.log.state.end,
            counters: *counters,
            has_mirror: false,
            layout: self.checkpoint.record.layout,
            planned: self.checkpoint.record.planned,
            damaged: self.checkpoint.corrupt_page,
            usage_pages,
            charged_bytes,
        };
    }

    /// The next transfer of steps 2 to 4.
    pub(super) fn poll_checkpoint(&mut self, out: &mut [Block]) -> Option<Transfer> {
        let is_idle = self.checkpoint.writes == 0;
        let log_end = self.log.writing().end;
        let log_has_begun = replace(&mut self.checkpoint.log_seen, log_end) != log_end;
        if is_idle {
            self.checkpoint.batch = self.next_batch(log_has_begun);
        }

        let transfer = match self.checkpoint.stage {
            Stage::Pages { map_next } if map_next < self.context.layout.map_blocks() => {
                self.write_in_batch(map_next, out)?
            }
            // Skips the flush. Only a test that disables `RootAfterPages` gets here.
            Stage::Pages { .. } if is_idle && self.may_write_record(false) => {
                self.tree.cache.thaw();
                self.write_record(0, out)
            }
            // A flush covers only completed writes, so it waits for all of them. Without it, a crash could
            // leave a checkpoint record that points to pages which never reached the device (S4).
            Stage::Pages { .. } if is_idle => {
                self.checkpoint.stage = Stage::Flush;
                Tag::Checkpoint.transfer(Action::Flush, 0, 0)
            }
            // The log must be durable first. Otherwise a crash could leave half a transaction in the tree,
            // without the log record from which recovery would finish it (S4).
            Stage::Record { copy } if is_idle && self.may_write_record(true) => self.write_record(copy, out),
            _ => return None,
        };

        self.checkpoint.writes += 1;
        self.checkpoint.last_at = transfer.first;
        Some(transfer)
    }

    /// Step 3: whether everything that the checkpoint record refers to is durable.
    fn may_write_record(&self, pages_are_durable: bool) -> bool {
        let log_until = self.checkpoint.record.log_until;
        self.context
            .rules
            .may_write_root(pages_are_durable, self.log.state.durable, log_until)
    }

    /// Paces the checkpoint. A durable log write also waits for any batch issued before its flush. So
    /// while the log is busy, a batch starts only together with a log write, and is just large enough to
    /// stay ahead of the newly dirtied pages.
    fn next_batch(&self, log_has_begun: bool) -> WriteBatch {
        let most = self.context.batch;
        let changed = self.tree.cache.state.changed_pages();
        // Aim to have written a quarter more pages than have been dirtied since the freeze.
        let backlog = (changed + changed / 4).saturating_sub(self.checkpoint.written);
        let blocks = if self.log.writing().is_empty() {
            most.blocks
        } else if log_has_begun {
            backlog.max(BATCH_BLOCKS_MIN).min(most.blocks)
        } else {
            0
        };
        WriteBatch { blocks, ..most }
    }

    fn write_in_batch(&mut self, map_next: u64, out: &mut [Block]) -> Option<Transfer> {
        let WriteBatch { writes, blocks } = self.checkpoint.batch;
        if blocks == 0 {
            return None;
        }

        // The batch also ends when it has no write left.
        let writes = writes.checked_sub(1)?;
        let length = out.len().min(blocks);
        let out = &mut out[..length];
        let transfer = self
            .write_pages(out)
            .unwrap_or_else(|| self.write_map(map_next, out));

        let blocks = blocks - transfer.count as usize;
        self.checkpoint.written += transfer.count as usize;
        self.checkpoint.batch = WriteBatch { writes, blocks };
        Some(transfer)
    }

    fn write_pages(&mut self, out: &mut [Block]) -> Option<Transfer> {
        let (page_no, count) = self.tree.cache.next_write(out)?;
        let first = self.context.layout.page(page_no);
        let valid = self.context.layout.first_page()..=self.context.layout.pages - count as u32;
        assert!(valid.contains(&page_no), "pages go to the places of pages");

        for (block, at) in out[..count].iter_mut().zip(first..) {
            let is_new = Page::of(block).birth == checkpoint_tag(self.checkpoint.record.name);
            assert!(is_new, "a checkpoint writes only the pages that were born for it");
            self.context.headers.finish(block, Kind::StorePage, at);
        }
        Some(Tag::Checkpoint.transfer(Action::Write, first, count as u64))
    }

    fn write_map(&mut self, map_next: u64, out: &mut [Block]) -> Transfer {
        let context = self.context;
        let name = self.checkpoint.record.name;
        // The two slots alternate, so a crash during this write leaves the newest checkpoint's map intact.
        let first = context
            .layout
            .map(context.block_set(), context.rules.slot(name.seq))
            + map_next;

        let parts = self.frozen_map.chunks(MAP_BYTES).skip(map_next as usize);
        let mut count = 0;
        for (block, part) in out.iter_mut().zip(parts) {
            context.headers.write_map(block, first + count, name, part);
            count += 1;
        }

        let map_next = map_next + count;
        self.checkpoint.stage = Stage::Pages { map_next };
        Tag::Checkpoint.transfer(Action::Write, first, count)
    }

    /// Step 4. Recovery accepts either copy, so the first one to land commits the checkpoint. A crash
    /// between the two costs only redundancy.
    fn write_record(&mut self, copy: u64, out: &mut [Block]) -> Transfer {
        let context = self.context;
        let checkpoint = &self.checkpoint.record;
        let first = context.checkpoint_copies(checkpoint.name)[copy as usize];
        let count = if context.layout.has_distant_copies() {
            1
        } else {
            (COPIES - copy).min(out.len() as u64)
        };

        for (block, at) in out.iter_mut().zip(first..first + count) {
            context.headers.write_checkpoint(block, at, checkpoint);
        }
        self.checkpoint.stage = Stage::Record { copy: copy + count };
        Tag::Checkpoint.transfer(Action::WriteDurably, first, count)
    }

    /// A transfer of the checkpoint has completed.
    pub(super) fn checkpoint_wrote(&mut self) {
        self.checkpoint.writes -= 1;
        match self.checkpoint.stage {
            Stage::Flush => {
                debug_assert!(
                    self.checkpoint.writes == 0,
                    "the flush follows all page and map writes (S4)"
                );
                // The pages are on the device now, so the cache may evict them and read them back.
                self.tree.cache.thaw();
                self.checkpoint.stage = Stage::Record { copy: 0 };
            }
            Stage::Record { copy: COPIES } => {
                self.checkpoint.stage = Stage::Durable;
                // No check has passed yet, so this settles only in a test that disables `SettleAfterLook`.
                self.settle(false);
            }
            _ => {}
        }
    }

    /// Step 5: a leadership check has passed. It counts only if it started after the record was durable.
    pub(super) fn confirm_checkpoint(&mut self) {
        if self.checkpoint.stage == Stage::Confirming {
            self.settle(true);
        }
    }

    fn settle(&mut self, is_confirmed: bool) {
        if self.context.rules.is_settled(is_confirmed) {
            self.checkpoint.stage = Stage::Settled;
            // Only now may the ring overwrite the older log blocks. A successor that started before the
            // record landed could still be copying them, and the check has ruled that out (S4).
            self.log.state.from = self.checkpoint.record.log_from;
        }
    }
}
