//! A checkpoint writes the frozen pages and the map, and then a root (S4). Requests go on meanwhile.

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

/// Each write of the log lets this many blocks pass, so a checkpoint ends under any load.
const WAVE_BLOCKS_MIN: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[repr(u8)]
enum Stage {
    /// The newest root is settled.
    #[default]
    Settled,
    /// Writes the pages, and then the map from this block on.
    Pages { map_next: u64 },
    /// Waits for the flush.
    Flush,
    /// Writes the root from this copy on, when the log is durable.
    Root { copy: u64 },
    /// The root is durable, and needs a look.
    Durable,
    /// That look is under way.
    Looking,
}

/// The writes that a checkpoint has under way together. The log has the device between two waves.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::store) struct Wave {
    pub(in crate::store) writes: usize,
    pub(in crate::store) blocks: usize,
}

#[derive(Clone, Debug, Default)]
pub(in crate::store) struct Checkpoint {
    stage: Stage,
    /// The newest root, or the one that is being written.
    pub(super) root: Root,
    /// [`Root::damaged`] of the next root.
    pub(in crate::store) damaged: u32,
    /// Transfers that are under way.
    writes: usize,
    /// The writes and blocks that this wave may still take.
    wave: Wave,
    /// The blocks of the waves so far.
    written: usize,
    /// The end of the newest write of the log at the last poll.
    log_seen: u64,
    /// The first block of the last transfer.
    pub(super) last_at: u64,
}

impl Checkpoint {
    pub(in crate::store) fn is_settled(&self) -> bool {
        self.stage == Stage::Settled
    }

    pub(in crate::store) const fn is_under_repair(&self) -> bool {
        self.damaged == Root::UNDER_REPAIR
    }

    pub(super) fn needs_look(&self) -> bool {
        self.stage == Stage::Durable
    }

    pub(super) fn begin_look(&mut self) {
        if self.needs_look() {
            self.stage = Stage::Looking;
        }
    }
}

/// The low bits of a birth, which come from the number of its root alone.
pub(super) const SEQ_BITS: u32 = 22;

/// The birth of the pages that first appear in this root. It has the low bits of both numbers.
pub(super) const fn birth(root: RootName) -> u32 {
    (root.generation.number as u32) << SEQ_BITS ^ root.seq as u32
}

impl Disk<'_> {
    /// Whether the cache, the zone or the log need a checkpoint, and none is under way. `log_from` is
    /// the block in which the first record begins that is not wholly in the tree.
    pub(in crate::store) fn is_checkpoint_due(&self, log_from: u64) -> bool {
        let (cache, log, layout) = (&self.tree.cache.state, &self.log.state, &self.context.layout);
        let frees_log = log_from > log.from && log.end - log.from >= layout.tail_blocks();
        let has_news = self.checkpoint.damaged != self.checkpoint.root.damaged;
        self.recovery.allows_checkpoints()
            && self.checkpoint.is_settled()
            && (frees_log || has_news || cache.lacks_room && cache.changed_pages() > 0)
    }

    /// Whether a checkpoint could begin now, after which a recovery would need less of the log.
    pub(in crate::store) fn can_free_log(&self, log_from: u64) -> bool {
        self.checkpoint.is_settled() && log_from > self.log.state.from
    }

    /// Lets the roots name a damaged page, so that tools see it without a search.
    pub(in crate::store) fn note_damage(&mut self, place: u32) {
        if self.checkpoint.damaged == 0 && self.context.layout.format >= Format::Two {
            self.checkpoint.damaged = place;
        }
    }

    pub(in crate::store) fn begin_checkpoint(&mut self, counters: &Counters, log_from: u64) {
        if !self.tree.space.is_taken(self.checkpoint.damaged) && !self.checkpoint.is_under_repair() {
            self.checkpoint.damaged = 0;
        }
        assert!(
            counters.applied >= self.checkpoint.root.counters.applied && log_from <= self.log.state.end,
            "a root has all records of the one before, and a log that exists"
        );
        let (generation, seq) = (self.context.generation, self.checkpoint.root.name.seq + 1);
        self.tree.cut(
            self.context.turn(),
            birth(RootName {
                generation,
                seq: seq + 1,
            }),
        );
        self.frozen_map.copy_from_slice(self.tree.space.map);
        (self.checkpoint.stage, self.checkpoint.written) = (Stage::Pages { map_next: 0 }, 0);
        let (layout, space) = (&self.context.layout, &*self.tree.space.state);
        let (usage_pages, charged_bytes): (u32, u64) = match layout.is_large() {
            true => (
                layout.usage_pages(space, counters),
                if space.is_counted {
                    space.charged_bytes + 1
                } else {
                    0
                },
            ),
            false => (0, 0),
        };
        self.checkpoint.root = Root {
            name: RootName { generation, seq },
            tree: *self.tree.root,
            used: self.tree.space.state.used,
            log_from,
            log_until: self.log.state.end,
            counters: *counters,
            has_mirror: false,
            layout: self.checkpoint.root.layout,
            planned: self.checkpoint.root.planned,
            damaged: self.checkpoint.damaged,
            usage_pages,
            charged_bytes,
        };
    }

    pub(super) fn poll_checkpoint(&mut self, out: &mut [Block]) -> Option<Transfer> {
        let may_write_root = |pages_are_durable| {
            let log_until = self.checkpoint.root.log_until;
            self.context
                .rules
                .may_write_root(pages_are_durable, self.log.state.durable, log_until)
        };
        let is_idle = self.checkpoint.writes == 0;
        let log_end = self.log.writing().end;
        let log_has_begun = replace(&mut self.checkpoint.log_seen, log_end) != log_end;
        if is_idle {
            self.checkpoint.wave = self.next_wave(log_has_begun);
        }
        let transfer = match self.checkpoint.stage {
            Stage::Pages { map_next } if map_next < self.context.layout.map_blocks() => {
                self.write_in_wave(map_next, out)?
            }
            Stage::Pages { .. } if is_idle && may_write_root(false) => {
                self.tree.cache.thaw();
                self.write_root(0, out)
            }
            Stage::Pages { .. } if is_idle => {
                self.checkpoint.stage = Stage::Flush;
                Tag::Checkpoint.transfer(Action::Flush, 0, 0)
            }
            Stage::Root { copy } if is_idle && may_write_root(true) => self.write_root(copy, out),
            _ => return None,
        };
        self.checkpoint.writes += 1;
        self.checkpoint.last_at = transfer.first;
        Some(transfer)
    }

    /// A durable write of the log also waits for the waves that begin before its flush. So a wave
    /// begins only together with that write, and just keeps the checkpoint ahead of the new changes.
    fn next_wave(&self, log_has_begun: bool) -> Wave {
        let (most, changed) = (self.context.wave, self.tree.cache.state.changed_pages());
        let behind = (changed + changed / 4).saturating_sub(self.checkpoint.written);
        let blocks = match self.log.writing().is_empty() {
            true => most.blocks,
            false if log_has_begun => behind.max(WAVE_BLOCKS_MIN).min(most.blocks),
            false => 0,
        };
        Wave { blocks, ..most }
    }

    fn write_in_wave(&mut self, map_next: u64, out: &mut [Block]) -> Option<Transfer> {
        let Wave { writes, blocks } = self.checkpoint.wave;
        let writes = writes.checked_sub(1).filter(|_| blocks > 0)?;
        let length = out.len().min(blocks);
        let out = &mut out[..length];
        let transfer = self
            .write_pages(out)
            .unwrap_or_else(|| self.write_map(map_next, out));
        let blocks = blocks - transfer.count as usize;
        self.checkpoint.written += transfer.count as usize;
        self.checkpoint.wave = Wave { writes, blocks };
        Some(transfer)
    }

    fn write_pages(&mut self, out: &mut [Block]) -> Option<Transfer> {
        let (place, count) = self.tree.cache.next_write(out)?;
        let first = self.context.layout.page(place);
        let places = self.context.layout.first_place()..=self.context.layout.pages - count as u32;
        assert!(places.contains(&place), "pages go to the places of pages");
        for (block, at) in out[..count].iter_mut().zip(first..) {
            let is_new = Page::of(block).birth == birth(self.checkpoint.root.name);
            assert!(is_new, "a checkpoint writes only the pages that were born for it");
            self.context.headers.finish(block, Kind::StorePage, at);
        }
        Some(Tag::Checkpoint.transfer(Action::Write, first, count as u64))
    }

    fn write_map(&mut self, map_next: u64, out: &mut [Block]) -> Transfer {
        let (context, name) = (self.context, self.checkpoint.root.name);
        let first = context.layout.map(context.turn(), context.rules.slot(name.seq)) + map_next;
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

    fn write_root(&mut self, copy: u64, out: &mut [Block]) -> Transfer {
        let (context, root) = (self.context, &self.checkpoint.root);
        let first = context.root_copies(root.name)[copy as usize];
        let count = match context.layout.has_parted_copies() {
            true => 1,
            false => (COPIES - copy).min(out.len() as u64),
        };
        for (block, at) in out.iter_mut().zip(first..first + count) {
            context.headers.write_root(block, at, root);
        }
        self.checkpoint.stage = Stage::Root { copy: copy + count };
        Tag::Checkpoint.transfer(Action::WriteDurably, first, count)
    }

    /// A transfer of the checkpoint has completed.
    pub(super) fn checkpoint_wrote(&mut self) {
        self.checkpoint.writes -= 1;
        match self.checkpoint.stage {
            Stage::Flush => {
                self.tree.cache.thaw();
                self.checkpoint.stage = Stage::Root { copy: 0 };
            }
            Stage::Root { copy: COPIES } => {
                self.checkpoint.stage = Stage::Durable;
                self.settle(false);
            }
            _ => {}
        }
    }

    /// A look has succeeded.
    pub(super) fn checkpoint_looked(&mut self) {
        if self.checkpoint.stage == Stage::Looking {
            self.settle(true);
        }
    }

    fn settle(&mut self, has_looked: bool) {
        if self.context.rules.is_settled(has_looked) {
            self.checkpoint.stage = Stage::Settled;
            self.log.state.from = self.checkpoint.root.log_from;
        }
    }
}
