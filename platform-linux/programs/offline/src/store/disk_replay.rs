//! Applies the write-ahead log on disk in steps, if `rewrite` has too few free pages to commit it at once.
//!
//! The replay runs in memory as usual, but each of its checkpoints is also written to disk, which frees the
//! pages that it replaces. It becomes the next checkpoint of the [generation](ostrakon_core::store) that owns
//! the log. The log is never changed, and its records are safe to repeat, so a crash at any step loses no
//! logged change.
//!
//! The *overlay* holds the blocks that the replay has written in memory. A `Root` is a checkpoint record, and
//! the *survey* is the scan that lists the corrupt blocks (*flaws*).

use std::ops::Range;

use ostrakon_core::store::rules::RootName;
use ostrakon_core::store::tools::{Codec, Placed, Root};

use super::draft::mask_flaws;
use super::packing::free_pages;
use super::replay::{Target, replay};
use super::{Flaw, FlawKind, Result, Source, StoreError, Survey};

/// Writes blocks durably, in their order.
pub(super) type WriteBlocks<'a> = &'a mut dyn FnMut(&Source<'_>, Vec<Placed>) -> Result<()>;

/// What the replay does with corrupt pages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CorruptionPolicy {
    /// Keep them, so the store serves as before. The replay stops at a record that needs one.
    Keep,
    /// Drop them. If that loses rows, no leader serves until a repair has finished.
    Drop,
}

impl CorruptionPolicy {
    /// Whether an on-disk replay under this policy is possible, given the corruption that was found.
    fn is_applicable(self, source: &Source<'_>, survey: &Survey) -> bool {
        let mut kinds = survey.flaws.iter().map(|Flaw { kind, .. }| kind);
        if source.is_closed {
            return false;
        }

        match self {
            Self::Keep => {
                survey.loses_data()
                    && !survey.is_under_repair()
                    && kinds.all(|kind| {
                        matches!(
                            kind,
                            FlawKind::Rows(..) | FlawKind::Inner | FlawKind::Header | FlawKind::LogCopy
                        )
                    })
            }
            // If log blocks or a checkpoint record are lost, a new checkpoint would hide that from a rerun,
            // which could then reuse their revisions. Lost rows need the mark that a repair is unfinished,
            // which is written only from format 3 on.
            Self::Drop => kinds.all(|kind| match kind {
                FlawKind::Rows(..) => source.codec.layout().version() >= 3,
                kind => !kind.loses_data(),
            }),
        }
    }
}

/// Writes the replay's checkpoints, and tracks the newest one on disk.
pub(super) struct CheckpointWriter<'a> {
    /// The generation and sequence number of that checkpoint.
    name: RootName,
    /// The log blocks that each written checkpoint refers to.
    log: Range<u64>,
    is_under_repair: bool,
    /// By page number: whether that checkpoint's tree uses the page.
    is_used: Vec<bool>,
    write: WriteBlocks<'a>,
}

/// A table by page number, in which these pages are set.
fn page_flags(codec: &Codec, page_nos: impl Iterator<Item = u32>) -> Vec<bool> {
    let mut is_used = vec![false; codec.places().end as usize];
    for page_no in page_nos.filter(|page_no| codec.places().contains(page_no)) {
        is_used[page_no as usize] = true;
    }
    is_used
}

impl CheckpointWriter<'_> {
    /// Moves a checkpoint's new pages from memory to disk, followed by its allocation map and its record.
    pub(super) fn write(&mut self, source: &mut Source<'_>, found: &Root) -> Result<()> {
        let codec = source.codec;
        let map = source.new_map(found)?;

        // The map also marks the allocation zones, the free pages that are reserved for a leader. Without
        // them, it lists exactly the pages of the tree.
        let in_zone = page_flags(&codec, codec.zones(&map));
        let page_nos: Vec<u32> = codec
            .taken(&map)
            .filter(|&page_no| !in_zone[page_no as usize])
            .collect();

        let pages = codec.page_block(codec.places().start)..codec.page_block(codec.places().end);
        let new_pages = source.overlay.extract_if(|at, _| pages.contains(at));
        let mut blocks: Vec<Placed> = new_pages.map(|(at, block)| (at, *block)).collect();
        blocks.sort_by_key(|(at, _)| *at);
        // Until the new record is durable, a crash falls back to the previous checkpoint and its pages.
        assert!(
            blocks
                .iter()
                .all(|(at, _)| !self.is_used[(at - codec.page_block(0)) as usize]),
            "a step overwrites no page of the newest root"
        );

        // A page records the sequence number of the checkpoint that wrote it (its birth). So the checkpoint
        // on disk must get the same number as the one in memory.
        self.name.seq += 1;
        assert_eq!(
            self.name.seq, found.name.seq,
            "the births of the pages fit their root"
        );

        // The in-memory replay has its own copy of the log, which never reaches the disk. So the record must
        // point to the original log, all of which a recovery replays again.
        let mut checkpoint = *found;
        checkpoint.name = self.name;
        checkpoint.log_from = self.log.start;
        checkpoint.log_until = self.log.end;
        // The tree lacks the dropped rows, and the others are not yet consistent with that. The mark keeps a
        // leader from serving it after a crash.
        if self.is_under_repair {
            checkpoint.damaged = Root::UNDER_REPAIR;
        }

        self.is_used = page_flags(&codec, page_nos.iter().copied());
        blocks.extend(codec.map(
            checkpoint.name,
            page_nos.into_iter(),
            &mut vec![0; codec.layout().map_bytes()],
        ));
        // The record comes last, because recovery trusts the pages and the map that it names (S4).
        blocks.extend(codec.root(&checkpoint));
        (self.write)(source, blocks)
    }
}

/// How much of the log was applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Applied {
    /// Nothing was written.
    Nothing,
    /// The rest of the log needs a corrupt page, or more free pages.
    Part,
    All,
}

/// Applies as much of the log on disk as the policy allows.
pub(super) fn apply_log(
    source: &mut Source<'_>,
    survey: &Survey,
    policy: CorruptionPolicy,
    write: WriteBlocks<'_>,
) -> Result<Applied> {
    if !policy.is_applicable(source, survey) {
        return Ok(Applied::Nothing);
    }

    let mut target = Target::Device(CheckpointWriter {
        name: survey.checkpoint.name,
        log: survey.checkpoint.log_from..survey.log_end,
        is_under_repair: policy == CorruptionPolicy::Drop && survey.loses_data(),
        is_used: page_flags(&source.codec, survey.used_pages.iter().copied()),
        write,
    });
    let masked = if policy == CorruptionPolicy::Drop && !survey.flaws.is_empty() {
        mask_flaws(source, survey, &target).map(drop)
    } else {
        Ok(())
    };

    let replayed = masked.and_then(|()| replay(source, &mut target));
    let applied = match replayed {
        // Dropping the corrupt pages afterwards needs free pages.
        Err(StoreError::Unrecoverable(_) | StoreError::NoFreePages) if policy == CorruptionPolicy::Keep => {
            free_pages(source, &mut target).map(|_| Applied::Part)
        }
        replayed => replayed.map(|_| Applied::All),
    };

    source.overlay.clear();
    applied
}
