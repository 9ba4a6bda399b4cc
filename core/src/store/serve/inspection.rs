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
//! 2. `Metadata`, and the traversal `Check` with `ReadPage` and `CorruptPage`: find the corrupt blocks.
//! 3. The traversal `Prune`, with `Unlink`: unlink the corrupt pages.
//! 4. For each window of page numbers, the traversal `Reach`, and then `Orphan` to `Free`.
//! 5. `Apply`. If nothing was found, the inspection ends here, or after `Flush`.
//! 6. `RepairRows`, if rows were lost, and then `BeginCheckpoint` and `AwaitCheckpoint`.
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
use crate::store::disk::{BlockCheck, Target};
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
    /// A traversal has arrived at a page.
    Visit(Purpose),
    /// The check waits for this page to be read from the device.
    ReadPage(Link),
    /// The check has reported this page as corrupt.
    CorruptPage(Link),
    /// Unlinks this corrupt page, whose keys have been reported.
    Unlink(Link),
    /// A traversal moves on to the next page.
    Leave(Purpose),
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
    BeginCheckpoint,
    AwaitCheckpoint,
    Done {
        succeeded: bool,
    },
}

/// What a traversal of the tree is for.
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
    /// The first few pages that the check reported as lost, so it is empty only if there is nothing to prune. Any
    /// other page is reported when it is pruned.
    reported: heapless::Vec<u32, REPORTED_MAX>,
    /// After this time, no write of an earlier leader can land.
    quiet_at: Instant,
    pub(in crate::store) block_check: BlockCheck,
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
            block_check: BlockCheck::new(reserved_blocks, is_valid_row),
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
            self.block_check.wake(now),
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
                Err(Stall::Wait) => {
                    // The step may be waiting for cache frames or page numbers, which only a checkpoint frees.
                    let has_begun_checkpoint = self.allows_checkpoints() && engine.checkpoint_if_due();
                    if !has_begun_checkpoint {
                        return retry_at;
                    }
                    self.stage
                }
            };
        }
        Some(now)
    }

    /// The checkpoint record must not change while it is being verified or awaited.
    const fn allows_checkpoints(&self) -> bool {
        !matches!(
            self.stage,
            Stage::Quiesce | Stage::Metadata { .. } | Stage::BeginCheckpoint | Stage::AwaitCheckpoint
        )
    }

    /// Does one step of the present stage, and returns the next stage.
    fn step(&mut self, engine: &mut Engine<'_>, is_mounted: IsMounted<'_>) -> Result<Stage, Stall> {
        match self.stage {
            Stage::Quiesce => self.quiesce(engine),
            Stage::Stuck(block) => self.begin_map_rebuild(engine, block),
            Stage::Metadata { index, restores } => self.check_metadata(engine, index, restores),
            Stage::Visit(Purpose::Check) => self.find_page_to_check(engine),
            Stage::Visit(Purpose::Prune) => self.find_page_to_unlink(engine),
            Stage::Visit(Purpose::RebuildMap) => self.mark_allocated(engine),
            Stage::Visit(Purpose::Reach(first)) => self.mark_reached(engine, first),
            Stage::ReadPage(link) => self.check_page(engine, link),
            Stage::CorruptPage(link) => self.judge_corrupt_page(engine, link),
            Stage::Unlink(link) => self.unlink(engine, link),
            Stage::Leave(purpose) => self.leave_page(engine, purpose),
            Stage::Orphan(page_no) => self.find_orphan(engine, page_no),
            Stage::Adopt(link, row) => adopt_row(engine, link, row),
            Stage::Lost(page_no) => Ok(self.report_lost_orphan(page_no)),
            Stage::Free(page_no) => self.free_orphan(engine, page_no),
            Stage::Apply => self.apply_log(engine),
            Stage::Flush => flush_log(engine),
            Stage::RepairRows => self.repair_rows(engine, is_mounted),
            Stage::BeginCheckpoint => begin_checkpoint(engine),
            Stage::AwaitCheckpoint => await_checkpoint(engine),
            Stage::Done { .. } => Ok(self.stage),
        }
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

    fn quiesce(&mut self, engine: &mut Engine<'_>) -> Result<Stage, Stall> {
        if let Mode::Stuck(block) = engine.work.mode {
            return Ok(self.emit(Finding::Block(block), Stage::Stuck(block)));
        }
        if engine.follow_recovery() {
            return Ok(Stage::Quiesce);
        }

        require_quiescence(engine)?;
        Ok(Stage::Metadata {
            index: 0,
            restores: false,
        })
    }

    /// Of the blocks on which recovery can be stuck, a repair can replace only the allocation map.
    fn begin_map_rebuild(&mut self, engine: &mut Engine<'_>, block: BlockNo) -> Result<Stage, Stall> {
        if !engine.disk.lacks_only_map() {
            return Ok(self.give_up(block));
        }
        if !self.repairs {
            return Ok(Stage::Done { succeeded: false });
        }

        // A rebuilt map lacks the allocation zones that keep delayed writes off the tree (S1), so wait those out.
        if engine.work.times.now < self.quiet_at {
            return Err(Stall::Wait);
        }
        engine.disk.tree.space.map.fill(0);
        Ok(Stage::Visit(Purpose::RebuildMap))
    }

    /// Verifies one metadata block. Only labels are rewritten, because the final checkpoint replaces the
    /// rest.
    fn check_metadata(&mut self, engine: &Engine<'_>, index: u64, restores: bool) -> Result<Stage, Stall> {
        let Some((at, target)) = engine.disk.metadata_block(index) else {
            return Ok(Stage::Visit(Purpose::Check));
        };

        let target = if restores { Target::NewLabel } else { target };
        let is_corrupt = self.block_check.check(&engine.disk, at, target)?.is_none();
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

    fn find_page_to_check(&mut self, engine: &mut Engine<'_>) -> Result<Stage, Stall> {
        match self.traversal.link(&mut engine.disk.tree) {
            Ok(link) if engine.disk.is_written(link) => Ok(Stage::ReadPage(link)),
            Ok(_) => Ok(Stage::Leave(Purpose::Check)),
            // The check has found a loss already, presumably this ancestor. Pruning finds it in any case.
            Err(Stall::Corrupt(_)) if !self.reported.is_empty() => Ok(Stage::Leave(Purpose::Check)),
            Err(stall) => Err(stall),
        }
    }

    fn check_page(&mut self, engine: &Engine<'_>, link: Link) -> Result<Stage, Stall> {
        let disk = &engine.disk;
        let at = disk.context.layout.page(link.place);
        let target = Target::Page(Some(link.birth), self.traversal.level);
        if self.block_check.check(disk, at, target)?.is_some() {
            return Ok(Stage::Leave(Purpose::Check));
        }

        let finding = Finding::Block(disk.context.headers.block(at));
        Ok(self.emit(finding, Stage::CorruptPage(link)))
    }

    /// Decides what the loss of a corrupt page costs.
    fn judge_corrupt_page(&mut self, engine: &mut Engine<'_>, link: Link) -> Result<Stage, Stall> {
        let disk = &mut engine.disk;
        if self.repairs {
            // If the cache still has a valid copy, a checkpoint will write that, and nothing is lost.
            if disk.tree.rewrite(&self.traversal, is_valid_row)? {
                return Ok(Stage::Leave(Purpose::Check));
            }
            // Format 4's long keys need the offline tool.
            if disk.context.layout.is_large() {
                return Ok(self.give_up(disk.context.page_block(link.place)));
            }
        }

        // Only a leaf loses keys. The leaves below an inner page are adopted later.
        let _ = self.reported.push(link.place);
        self.report = self.traversal.is_at_leaf(&disk.tree).then_some(Report::Keys);
        Ok(Stage::Leave(Purpose::Check))
    }

    /// Reads a page through the cache. It is unlinked only if it fails several rounds of retries, and only
    /// after the client has been told of its keys.
    fn find_page_to_unlink(&mut self, engine: &mut Engine<'_>) -> Result<Stage, Stall> {
        let tree = &mut engine.disk.tree;
        let link = self.traversal.link(tree)?;
        if tree.has_page(&self.traversal, is_valid_row)? {
            self.block_check.rounds = 0;
            return Ok(Stage::Leave(Purpose::Prune));
        }
        if self.block_check.repeats_round() {
            tree.cache.forget_corrupt();
            return Ok(Stage::Visit(Purpose::Prune));
        }

        // `level` is `None` at the root, which may be the tree's only leaf.
        let may_be_leaf = self.traversal.is_at_leaf(tree) || self.traversal.level.is_none();
        self.report = (may_be_leaf && !self.reported.contains(&link.place)).then_some(Report::Keys);
        Ok(Stage::Unlink(link))
    }

    /// The number of the page at which the traversal has arrived.
    fn visited_page(&mut self, engine: &mut Engine<'_>) -> Result<u32, Stall> {
        // Fail on a corrupt root page, or the traversal would silently miss all other pages.
        engine.disk.tree.depth()?;
        Ok(self.traversal.link(&mut engine.disk.tree)?.place)
    }

    fn mark_allocated(&mut self, engine: &mut Engine<'_>) -> Result<Stage, Stall> {
        let page_no = self.visited_page(engine)?;
        engine.disk.tree.space.restore(page_no);
        Ok(Stage::Leave(Purpose::RebuildMap))
    }

    /// `first` is the first page number of the window.
    fn mark_reached(&mut self, engine: &mut Engine<'_>, first: u32) -> Result<Stage, Stall> {
        let page_no = self.visited_page(engine)?;
        if (first..first + WINDOW_PAGES).contains(&page_no) {
            // `first` is a multiple of 8, so the page number gives the bit within the byte.
            self.reached[(page_no - first) as usize / 8] |= 1 << (page_no % 8);
        }
        Ok(Stage::Leave(Purpose::Reach(first)))
    }

    fn leave_page(&mut self, engine: &mut Engine<'_>, purpose: Purpose) -> Result<Stage, Stall> {
        // At its end, the traversal returns to the root, where the next one begins.
        if self.traversal.advance(&mut engine.disk.tree)? {
            return Ok(Stage::Visit(purpose));
        }

        Ok(match purpose {
            Purpose::RebuildMap => {
                engine.pause(engine.work.times.now);
                engine.disk.accept_map();
                Stage::Quiesce
            }
            Purpose::Check => self.after_check(),
            Purpose::Prune => self.after_pruning(),
            Purpose::Reach(first) => self.begin_orphans(engine, first),
        })
    }

    /// Unlinks a corrupt page, and notes what the later stages must mend.
    fn unlink(&mut self, engine: &mut Engine<'_>, link: Link) -> Result<Stage, Stall> {
        let tree = &mut engine.disk.tree;
        // This depends on the page count, which pruning changes.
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
        Ok(Stage::Leave(Purpose::Prune))
    }

    fn after_check(&mut self) -> Stage {
        if self.has_findings && !self.repairs {
            Stage::Done { succeeded: false }
        } else if self.reported.is_empty() {
            self.after_pruning()
        } else {
            Stage::Visit(Purpose::Prune)
        }
    }

    /// The log is applied only after the orphans, because a record that needs a corrupt page halts the store (M4).
    const fn after_pruning(&mut self) -> Stage {
        if self.has_orphans {
            self.begin_window(0)
        } else {
            Stage::Apply
        }
    }

    /// Excludes the window's free and zone pages first, because adopting rows may allocate them.
    fn begin_orphans(&mut self, engine: &mut Engine<'_>, first: u32) -> Stage {
        for offset in 0..WINDOW_PAGES {
            if !engine.disk.tree.space.is_of_tree(first + offset) {
                self.reached[offset as usize / 8] |= 1 << (offset % 8);
            }
        }
        Stage::Orphan(first)
    }

    /// Starts the search for orphans among [`WINDOW_PAGES`] page numbers. One bit for every page of the
    /// store would not fit in constant memory.
    const fn begin_window(&mut self, first: u32) -> Stage {
        self.reached = [0; _];
        Stage::Visit(Purpose::Reach(first))
    }

    /// Reads a page that is allocated but unreachable. No link says which tag or level it should have.
    fn find_orphan(&mut self, engine: &Engine<'_>, page_no: u32) -> Result<Stage, Stall> {
        if self.reached[(page_no % WINDOW_PAGES) as usize / 8] & 1 << (page_no % 8) != 0 {
            return Ok(self.after_orphan(engine, page_no));
        }

        let context = engine.disk.context;
        let at = context.layout.page(page_no);
        let Some(birth) = self
            .block_check
            .check(&engine.disk, at, Target::Page(None, None))?
        else {
            return Ok(self.emit(Finding::Block(context.page_block(page_no)), Stage::Lost(page_no)));
        };
        Ok(Stage::Adopt(
            Link {
                place: page_no,
                birth,
            },
            0,
        ))
    }

    const fn report_lost_orphan(&mut self, page_no: u32) -> Stage {
        self.lost = LostTables::ALL;
        self.emit(ALL_KEYS, Stage::Free(page_no))
    }

    fn free_orphan(&mut self, engine: &mut Engine<'_>, page_no: u32) -> Result<Stage, Stall> {
        engine.disk.tree.free(page_no)?;
        Ok(self.after_orphan(engine, page_no))
    }

    const fn after_orphan(&mut self, engine: &Engine<'_>, page_no: u32) -> Stage {
        let next = page_no + 1;
        if next >= engine.disk.context.layout.pages {
            Stage::Apply
        } else if next.is_multiple_of(WINDOW_PAGES) {
            self.begin_window(next)
        } else {
            Stage::Orphan(next)
        }
    }

    fn apply_log(&mut self, engine: &mut Engine<'_>) -> Result<Stage, Stall> {
        if let Mode::Stuck(block) = engine.work.mode {
            return Ok(self.restart(engine, block));
        }
        if !engine.apply_records()? {
            return Ok(Stage::Apply);
        }

        if !self.has_findings {
            return Ok(if engine.disk.has_short_log() {
                Stage::Flush
            } else {
                Stage::Done { succeeded: true }
            });
        }
        if self.lost == LostTables::NONE {
            return Ok(Stage::BeginCheckpoint);
        }
        self.row_repair = Mender::new(engine.counters.clock);
        Ok(Stage::RepairRows)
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
                return Ok(Stage::BeginCheckpoint);
            }
        };
        Ok(Stage::RepairRows)
    }
}

fn require_quiescence(engine: &Engine<'_>) -> Result<(), Stall> {
    if engine.disk.is_quiescent() {
        Ok(())
    } else {
        Err(Stall::Wait)
    }
}

fn adopt_row(engine: &mut Engine<'_>, orphan: Link, row: usize) -> Result<Stage, Stall> {
    // Adopted rows may fill their new leaves only by half, and the store may have been full.
    if engine.pack_if_overfull()? {
        return Ok(Stage::Adopt(orphan, row));
    }
    if engine.disk.tree.adopt(orphan, row)? {
        return Ok(Stage::Adopt(orphan, row + 1));
    }

    // The orphan is freed only after its last row is reinserted. After a power cut in between it is still
    // allocated, so the resumed repair finds it again.
    Ok(Stage::Free(orphan.place))
}

fn flush_log(engine: &mut Engine<'_>) -> Result<Stage, Stall> {
    require_quiescence(engine)?;
    if !matches!(engine.work.mode, Mode::Serving) || !engine.disk.can_free_log(engine.log_from()) {
        return Ok(Stage::Done { succeeded: true });
    }

    engine.disk.begin_checkpoint(engine.counters, engine.log_from());
    Ok(Stage::Flush)
}

/// One checkpoint record commits the repaired tree and clears the mark. A power cut before it resumes the
/// repair (M6).
fn begin_checkpoint(engine: &mut Engine<'_>) -> Result<Stage, Stall> {
    require_quiescence(engine)?;

    let disk = &mut engine.disk;
    disk.set_under_repair(false);
    disk.tree.space.reset_meter(None, engine.counters.revision);
    disk.begin_checkpoint(engine.counters, disk.log.state.end);
    Ok(Stage::AwaitCheckpoint)
}

fn await_checkpoint(engine: &mut Engine<'_>) -> Result<Stage, Stall> {
    require_quiescence(engine)?;
    engine.resume_after_repair();
    Ok(Stage::Done { succeeded: true })
}
