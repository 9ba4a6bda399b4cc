//! Online verify and repair (M4 to M6), which `maintenance` drives while requests are paused.
//!
//! Both read all metadata and pages from the device. A repair then unlinks corrupt pages, reinserts the
//! rows of *orphans* (pages below a lost inner page), applies the log, and restores consistency between
//! tables. It changes the cached B+tree like any request, and ordinary checkpoints write it. So it needs
//! constant memory, and the store's ordinary crash safety rules (S1 to S10) cover its writes.
//!
//! The stages run in this order. A verify that has found something ends after the check.
//!
//! 1. `Quiesce`. If recovery is stuck on the allocation map, a repair first rebuilds that from the tree.
//! 2. `Metadata`, and the traversal `Check`: find the corrupt blocks.
//! 3. The traversal `Prune`: unlink the corrupt pages.
//! 4. For each window of page numbers, the traversal `Reach`, and then `Orphan` to `Free`.
//! 5. `Apply`. If nothing was found, the inspection ends here, or after `Flush`.
//! 6. `RepairRows`, if rows were lost, and the final `Checkpoint`.
//!
//! Two orders matter. The client learns of the reachable corrupt leaves before any is unlinked, so it
//! learns what the repair loses (M5). And from the first unlink on, every checkpoint is marked as under
//! repair, so after a power cut the next leader finishes the repair instead of serving an incomplete tree
//! (M6).

use super::pause::{LiveRows, LostTables};
use super::{Engine, Mode, ROUNDS_PER_POLL};
use crate::format::ids::BlockNo;
use crate::platform::time::{Instant, earliest};
use crate::server::stream::IsMounted;
use crate::store::data::row_repair::{Candidate, Mended, Mender};
use crate::store::data::tools::{is_valid_row, keys_between};
use crate::store::disk::{Probe, Target};
use crate::store::protocol::maintenance::Finding;
use crate::store::tree::{Link, Stall, Traversal};

/// How many page numbers one tree traversal checks for orphans.
const WINDOW_PAGES: u32 = 1024;

/// How many chunked values one pass over the rows checks for references.
const CANDIDATES: usize = 16;

/// How often an inspection restarts on new corruption before it gives up.
const RESTARTS_MAX: u8 = 3;

/// How many corrupt pages the check remembers, so that pruning does not report them again.
const REPORTED_MAX: usize = 8;

/// The finding for a loss whose key range is unknown.
const ALL_KEYS: Finding<'static> = Finding::Keys {
    from: &[],
    below: None,
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// Waits for this leader's first checkpoint, and for in-flight I/O.
    Quiesce,
    /// The store is stuck on this block, which has been reported.
    Stuck(BlockNo),
    /// Verifies this metadata block. With `restores`, rewrites it first.
    Metadata {
        index: u64,
        restores: bool,
    },
    /// Traverses the tree.
    Traverse(Purpose, Visit),
    /// Checks whether this page is an orphan.
    Orphan(u32),
    /// Reinserts this row of an orphan.
    Adopt(Link, usize),
    /// This orphan is corrupt, so its key range is unknown.
    Lost(u32),
    /// Frees this orphan's page.
    Free(u32),
    /// Applies the records of the log.
    Apply,
    /// Empties a short log. The check skips the old versions of dirty pages, which recovery needs until
    /// the next checkpoint, and that may be minutes away.
    Flush,
    /// Restores consistency between the tables, after rows were lost.
    RepairRows,
    /// Commits the repaired tree.
    Checkpoint {
        has_begun: bool,
    },
    Done {
        succeeded: bool,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Purpose {
    /// Marks each page of the tree as allocated, to replace a corrupt allocation map.
    RebuildMap,
    /// Reads each page from the device, and reports the corrupt ones.
    Check,
    /// Unlinks the corrupt pages.
    Prune,
    /// Marks the reachable pages, in the window that starts at this page number.
    Reach(u32),
}

/// The progress on the current page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Visit {
    /// Looks up the link to the page.
    Find,
    /// Waits for the probe to read the page from the device.
    Read(Link),
    /// The page is corrupt, and any finding so far has reached the client.
    Corrupt(Link),
    /// Moves on to the next page.
    Leave,
}

/// A pending finding. Its keys are borrowed from `traversal` or `row_repair` when it is sent.
#[derive(Clone, Copy, Debug)]
enum Report {
    Plain(Finding<'static>),
    /// The key range of the traversal's current page is lost.
    Keys,
    /// The value of the row repair's current key is lost.
    Value,
}

/// One verify or repair in progress.
#[derive(Clone, Debug)]
pub(in crate::store) struct Inspection {
    stage: Stage,
    /// Work pauses until the client has acknowledged this finding (M5).
    report: Option<Report>,
    /// This is a repair, and not only a verify.
    repairs: bool,
    has_findings: bool,
    /// An inner page may have been unlinked, so the pages below it must be searched for.
    has_orphans: bool,
    restarts: u8,
    /// The tables that may have lost rows.
    lost: LostTables,
    /// The first few pages that the check reported as lost. Any other is reported when it is pruned.
    reported: heapless::Vec<u32, REPORTED_MAX>,
    /// After this time, no write of an earlier leader can land.
    quiet_at: Instant,
    pub(in crate::store) probe: Probe,
    /// One bit for each page of the current window that is not an orphan.
    reached: [u8; WINDOW_PAGES as usize / 8],
    /// The scratch space of `row_repair`.
    candidates: [Candidate; CANDIDATES],
    row_repair: Mender,
    traversal: Traversal,
}

impl Inspection {
    pub(in crate::store) fn begin(
        engine: &mut Engine<'_>,
        now: Instant,
        repairs: bool,
        reserved_blocks: u64,
        quiet_at: Instant,
    ) -> Self {
        engine.pause(now);
        // An interrupted repair leaves no record of what it discarded, so assume the worst.
        let resumes = engine.disk.checkpoint.is_under_repair();
        Self {
            stage: Stage::Quiesce,
            report: None,
            repairs,
            has_findings: resumes,
            has_orphans: resumes,
            restarts: 0,
            lost: if resumes {
                LostTables::ALL
            } else {
                LostTables::NONE
            },
            reported: heapless::Vec::new(),
            quiet_at,
            probe: Probe::new(reserved_blocks, is_valid_row),
            reached: [0; _],
            candidates: [Candidate::default(); _],
            row_repair: Mender::new(0),
            traversal: Traversal::default(),
        }
    }

    /// Whether the newest checkpoint record shows an unfinished reset, or a repair other than this one.
    pub(in crate::store) fn is_outdated(&self, engine: &Engine<'_>) -> bool {
        let has_pruned = self.has_orphans || self.lost != LostTables::NONE;
        // This inspection sets the mark only by pruning. Otherwise recovery has found an earlier one's.
        engine.disk.has_reset_intent() || (engine.disk.checkpoint.is_under_repair() && !has_pruned)
    }

    /// The finding that waits for its client.
    pub(in crate::store) fn finding(&self) -> Option<Finding<'_>> {
        match self.report? {
            Report::Plain(finding) => Some(finding),
            Report::Keys => keys_between(&self.traversal.from, self.traversal.below())
                .map(|(from, below)| Finding::Keys { from, below }),
            Report::Value => Some(Finding::Value(self.row_repair.key())),
        }
    }

    pub(in crate::store) const fn drop_finding(&mut self) {
        self.report = None;
    }

    /// Whether the inspection has succeeded, once it has ended.
    pub(in crate::store) const fn result(&self) -> Option<bool> {
        match (self.stage, self.report) {
            (Stage::Done { succeeded }, None) => Some(succeeded),
            _ => None,
        }
    }

    /// Does a bounded amount of work. Returns when the next poll is due.
    pub(in crate::store) fn poll(
        &mut self,
        engine: &mut Engine<'_>,
        now: Instant,
        is_mounted: IsMounted<'_>,
    ) -> Option<Instant> {
        let retry_at = earliest(&[
            engine.stay_paused(now),
            self.probe.wake(now),
            Some(self.quiet_at).filter(|&at| at > now),
        ]);

        for _ in 0..ROUNDS_PER_POLL {
            if self.finding().is_some() || matches!(self.stage, Stage::Done { .. }) {
                return retry_at;
            }

            self.report = None;
            self.stage = match self.step(engine, is_mounted) {
                Ok(stage) => stage,
                Err(Stall::Corrupt(page_no)) => self.restart(engine, engine.disk.context.page_block(page_no)),
                // The step may be waiting for cache frames or page numbers, which only a checkpoint frees.
                Err(Stall::Wait) if self.allows_checkpoints() && engine.checkpoint_if_due() => self.stage,
                Err(Stall::Wait) => return retry_at,
            };
        }
        Some(now)
    }

    /// The checkpoint record must not change while it is being verified or awaited.
    const fn allows_checkpoints(&self) -> bool {
        !matches!(
            self.stage,
            Stage::Quiesce | Stage::Metadata { .. } | Stage::Checkpoint { .. }
        )
    }

    /// Runs one step, and returns the next stage. The arms of a stage are tried in order, and several of
    /// their guards do the stage's work.
    fn step(&mut self, engine: &mut Engine<'_>, is_mounted: IsMounted<'_>) -> Result<Stage, Stall> {
        Ok(match (self.stage, engine.work.mode) {
            (Stage::Quiesce, Mode::Stuck(block)) => self.emit(Finding::Block(block), Stage::Stuck(block)),
            (Stage::Quiesce, _) if engine.follow_recovery() => Stage::Quiesce,
            (Stage::Quiesce, _) if engine.disk.is_quiescent() => Stage::Metadata {
                index: 0,
                restores: false,
            },
            (Stage::Quiesce, _) => return Err(Stall::Wait),
            (Stage::Stuck(block), _) if !engine.disk.lacks_only_map() => self.give_up(block),
            (Stage::Stuck(_), _) if !self.repairs => Stage::Done { succeeded: false },
            // A rebuilt map lacks the allocation zones that keep delayed writes off the tree (S1), so
            // wait those out.
            (Stage::Stuck(_), _) if engine.work.times.now < self.quiet_at => return Err(Stall::Wait),
            (Stage::Stuck(_), _) => {
                engine.disk.tree.space.map.fill(0);
                Stage::Traverse(Purpose::RebuildMap, Visit::Find)
            }
            (Stage::Metadata { index, restores }, _) => self.check_metadata(engine, index, restores)?,
            (Stage::Traverse(purpose, visit), _) => self.visit(engine, purpose, visit)?,
            (Stage::Orphan(page_no), _) => self.find_orphan(engine, page_no)?,
            // Adopted rows may fill their new leaves only by half, and the store may have been full.
            (Stage::Adopt(..), _) if engine.pack_if_overfull()? => self.stage,
            (Stage::Adopt(link, row), _) if engine.disk.tree.adopt(link, row)? => Stage::Adopt(link, row + 1),
            // The orphan is freed only after its last row is reinserted. After a power cut in between it is
            // still allocated, so the resumed repair finds it again.
            (Stage::Adopt(link, _), _) => Stage::Free(link.place),
            (Stage::Lost(page_no), _) => {
                self.lost = LostTables::ALL;
                self.emit(ALL_KEYS, Stage::Free(page_no))
            }
            (Stage::Free(page_no), _) => engine
                .disk
                .tree
                .free(page_no)
                .map(|()| self.after_orphan(engine, page_no))?,
            (Stage::Apply, Mode::Stuck(block)) => self.restart(engine, block),
            (Stage::Apply, _) if !engine.apply_records()? => Stage::Apply,
            (Stage::Apply, _) if !self.has_findings && engine.disk.has_short_log() => Stage::Flush,
            (Stage::Apply, _) if !self.has_findings => Stage::Done { succeeded: true },
            (Stage::Apply, _) if self.lost == LostTables::NONE => Stage::Checkpoint { has_begun: false },
            (Stage::Apply, _) => {
                self.row_repair = Mender::new(engine.counters.clock);
                Stage::RepairRows
            }
            (Stage::Flush, _) if !engine.disk.is_quiescent() => return Err(Stall::Wait),
            (Stage::Flush, Mode::Serving) if engine.disk.can_free_log(engine.log_from()) => {
                engine.disk.begin_checkpoint(engine.counters, engine.log_from());
                Stage::Flush
            }
            (Stage::Flush, _) => Stage::Done { succeeded: true },
            (Stage::RepairRows, _) => self.repair_rows(engine, is_mounted)?,
            (Stage::Checkpoint { .. }, _) if !engine.disk.is_quiescent() => return Err(Stall::Wait),
            (Stage::Checkpoint { has_begun: false }, _) => {
                // One checkpoint record commits the repaired tree and clears the mark. A power cut before
                // it resumes the repair (M6).
                engine.disk.set_under_repair(false);
                engine.disk.tree.space.reset_meter(None, engine.counters.revision);
                engine
                    .disk
                    .begin_checkpoint(engine.counters, engine.disk.log.state.end);
                Stage::Checkpoint { has_begun: true }
            }
            (Stage::Checkpoint { has_begun: true }, _) => {
                engine.resume_after_repair();
                Stage::Done { succeeded: true }
            }
            (done @ Stage::Done { .. }, _) => done,
        })
    }

    /// Queues a finding for the client. The stage `then` begins once it is acknowledged.
    const fn emit(&mut self, finding: Finding<'static>, then: Stage) -> Stage {
        self.report = Some(Report::Plain(finding));
        self.has_findings = true;
        then
    }

    const fn give_up(&mut self, block: BlockNo) -> Stage {
        self.emit(Finding::Unrepairable(block), Stage::Done { succeeded: false })
    }

    /// Starts over, after hitting a corrupt block that the check did not report.
    fn restart(&mut self, engine: &mut Engine<'_>, block: BlockNo) -> Stage {
        if self.restarts == RESTARTS_MAX {
            return self.give_up(block);
        }

        engine.pause(engine.work.times.now);
        self.restarts += 1;
        self.reported = heapless::Vec::new();
        self.traversal = Traversal::default();
        Stage::Quiesce
    }

    /// Verifies one metadata block. Only labels are rewritten, because the final checkpoint replaces the
    /// rest.
    fn check_metadata(&mut self, engine: &Engine<'_>, index: u64, restores: bool) -> Result<Stage, Stall> {
        let Some((at, target)) = engine.disk.metadata_block(index) else {
            return Ok(Stage::Traverse(Purpose::Check, Visit::Find));
        };

        let target = if restores { Target::NewLabel } else { target };
        let is_corrupt = self.probe.check(&engine.disk, at, target)?.is_none();
        // A corrupt label is visited once more, to rewrite it. `NewLabel` never leads to a third visit.
        let restores = is_corrupt && self.repairs && target == Target::Label;
        let next = Stage::Metadata {
            index: index + u64::from(!restores),
            restores,
        };
        Ok(if is_corrupt {
            self.emit(Finding::Block(engine.disk.context.headers.block(at)), next)
        } else {
            next
        })
    }

    /// One step of a traversal. An arm that does not return is done with the current page.
    fn visit(&mut self, engine: &mut Engine<'_>, purpose: Purpose, visit: Visit) -> Result<Stage, Stall> {
        let disk = &mut engine.disk;
        let then = |visit| Stage::Traverse(purpose, visit);
        match (purpose, visit) {
            (_, Visit::Leave) if self.traversal.advance(&mut disk.tree)? => return Ok(then(Visit::Find)),
            (_, Visit::Leave) => return Ok(self.after_traversal(engine, purpose)),
            (Purpose::Check, Visit::Find) => match self.traversal.link(&mut disk.tree) {
                Ok(link) if disk.is_written(link) => return Ok(then(Visit::Read(link))),
                Ok(_) => {}
                // The corrupt ancestor was already reported on its own level.
                Err(Stall::Corrupt(_)) if !self.reported.is_empty() => {}
                Err(stall) => return Err(stall),
            },
            (_, Visit::Read(link)) => {
                let at = disk.context.layout.page(link.place);
                let target = Target::Page(Some(link.birth), self.traversal.level);
                if self.probe.check(disk, at, target)?.is_none() {
                    return Ok(self.emit(
                        Finding::Block(disk.context.headers.block(at)),
                        then(Visit::Corrupt(link)),
                    ));
                }
            }
            // The cache still has a valid copy, which a checkpoint will write, so nothing is lost.
            (Purpose::Check, Visit::Corrupt(_))
                if self.repairs && disk.tree.rewrite(&self.traversal, is_valid_row)? => {}
            // Format 4's long keys need the offline tool.
            (Purpose::Check, Visit::Corrupt(link)) if self.repairs && disk.context.layout.is_large() => {
                return Ok(self.give_up(disk.context.page_block(link.place)));
            }
            // Only a leaf loses keys. The leaves below an inner page are adopted later.
            (Purpose::Check, Visit::Corrupt(link)) => {
                let _ = self.reported.push(link.place);
                self.report = self.traversal.is_at_leaf(&disk.tree).then_some(Report::Keys);
            }
            // This pass reads through the cache. A page is unlinked only if it fails several rounds of
            // retries, and only after the client has been told of its keys.
            (Purpose::Prune, Visit::Find) => {
                let link = self.traversal.link(&mut disk.tree)?;
                if disk.tree.has_page(&self.traversal, is_valid_row)? {
                    self.probe.rounds = 0;
                } else if self.probe.repeats_round() {
                    disk.tree.cache.forget_corrupt();
                    return Ok(then(Visit::Find));
                } else {
                    // `level` is `None` at the root, which may be the tree's only leaf.
                    let may_be_leaf = self.traversal.is_at_leaf(&disk.tree) || self.traversal.level.is_none();
                    self.report =
                        (may_be_leaf && !self.reported.contains(&link.place)).then_some(Report::Keys);
                    return Ok(then(Visit::Corrupt(link)));
                }
            }
            (Purpose::Prune, Visit::Corrupt(link)) => self.prune(engine, link)?,
            (Purpose::RebuildMap | Purpose::Reach(_), _) => {
                // Fail on a corrupt root page, or the traversal would silently miss all other pages.
                disk.tree.depth()?;
                let page_no = self.traversal.link(&mut disk.tree)?.place;
                match purpose {
                    Purpose::Reach(first) if (first..first + WINDOW_PAGES).contains(&page_no) => {
                        // `first` is a multiple of 8, so the page number gives the bit within the byte.
                        self.reached[(page_no - first) as usize / 8] |= 1 << (page_no % 8);
                    }
                    Purpose::Reach(_) => {}
                    _ => disk.tree.space.restore(page_no),
                }
            }
        }
        Ok(then(Visit::Leave))
    }

    /// Unlinks a corrupt page, and notes what the later stages must mend.
    fn prune(&mut self, engine: &mut Engine<'_>, link: Link) -> Result<(), Stall> {
        let tree = &mut engine.disk.tree;
        let is_leaf = self.traversal.is_at_leaf(tree);
        tree.prune(&self.traversal, link)?;
        // In the same step, so that no checkpoint can hold the pruned tree without the mark (M6).
        engine.disk.set_under_repair(true);

        if self.traversal.level.is_none() && self.has_orphans {
            // Orphans count as used, so the page count cannot rule out that this root was a leaf.
            self.lost = LostTables::ALL;
        }
        self.has_orphans |= !is_leaf;
        if is_leaf {
            self.lost.add(&self.traversal.from, self.traversal.below());
        }
        Ok(())
    }

    /// The stage that follows a complete traversal.
    fn after_traversal(&mut self, engine: &mut Engine<'_>, purpose: Purpose) -> Stage {
        match purpose {
            Purpose::RebuildMap => {
                engine.pause(engine.work.times.now);
                engine.disk.accept_map();
                Stage::Quiesce
            }
            Purpose::Check if self.has_findings && !self.repairs => Stage::Done { succeeded: false },
            Purpose::Check if !self.reported.is_empty() => Stage::Traverse(Purpose::Prune, Visit::Find),
            Purpose::Check | Purpose::Prune if self.has_orphans => self.begin_window(0),
            // The log is applied only now, because a record that needs a corrupt page halts the store (M4).
            Purpose::Check | Purpose::Prune => Stage::Apply,
            Purpose::Reach(first) => {
                // Exclude free and zone pages now, because adopting rows may allocate them.
                for offset in
                    (0..WINDOW_PAGES).filter(|offset| !engine.disk.tree.space.is_of_tree(first + offset))
                {
                    self.reached[offset as usize / 8] |= 1 << (offset % 8);
                }
                Stage::Orphan(first)
            }
        }
    }

    /// Starts the search for orphans among [`WINDOW_PAGES`] page numbers. One bit for every page of the
    /// store would not fit in constant memory.
    const fn begin_window(&mut self, first: u32) -> Stage {
        self.reached = [0; _];
        Stage::Traverse(Purpose::Reach(first), Visit::Find)
    }

    /// Reads a page that is allocated but unreachable. No link says which tag or level it should have.
    fn find_orphan(&mut self, engine: &Engine<'_>, page_no: u32) -> Result<Stage, Stall> {
        if self.reached[(page_no % WINDOW_PAGES) as usize / 8] & 1 << (page_no % 8) != 0 {
            return Ok(self.after_orphan(engine, page_no));
        }

        let context = engine.disk.context;
        Ok(
            match self.probe.check(
                &engine.disk,
                context.layout.page(page_no),
                Target::Page(None, None),
            )? {
                Some(birth) => Stage::Adopt(
                    Link {
                        place: page_no,
                        birth,
                    },
                    0,
                ),
                None => self.emit(Finding::Block(context.page_block(page_no)), Stage::Lost(page_no)),
            },
        )
    }

    const fn after_orphan(&mut self, engine: &Engine<'_>, page_no: u32) -> Stage {
        match page_no + 1 {
            next if next >= engine.disk.context.layout.pages => Stage::Apply,
            next if next.is_multiple_of(WINDOW_PAGES) => self.begin_window(next),
            next => Stage::Orphan(next),
        }
    }

    fn repair_rows(&mut self, engine: &mut Engine<'_>, is_mounted: IsMounted<'_>) -> Result<Stage, Stall> {
        let mut rows = LiveRows {
            tree: &mut engine.disk.tree,
            lost: self.lost,
            is_mounted,
        };

        self.report = match self.row_repair.step(&mut rows, &mut self.candidates)? {
            Mended::More => None,
            Mended::LostValue => Some(Report::Value),
            Mended::LostLeaseTime(lease) => Some(Report::Plain(Finding::LeaseTime(lease))),
            Mended::LostPrivate(slot) => Some(Report::Plain(Finding::Private(slot))),
            Mended::Done(history_bytes) => {
                // Lost rows produce no watch events, so all history goes, and every watcher must re-read.
                engine.counters.history_bytes = history_bytes;
                engine
                    .counters
                    .give_up_history(engine.disk.context.layout.has_private_values());
                return Ok(Stage::Checkpoint { has_begun: false });
            }
        };
        Ok(Stage::RepairRows)
    }
}
