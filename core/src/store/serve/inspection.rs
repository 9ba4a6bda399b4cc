//! Online verify and repair (M4 to M6), which `maintenance` drives while requests are paused.
//!
//! Both read all metadata and pages from the device. A repair then unlinks corrupt pages, reinserts the
//! rows of *orphans* (pages below a lost inner page), applies the log, and restores consistency between
//! tables. It changes the cached B+tree like any request, and ordinary checkpoints write it. So it needs
//! constant memory, and rules S1 to S10 cover its writes. A `place` is a page number.

use super::pause::{LiveRows, LostTables};
use super::{Mode, Parts, ROUNDS_PER_POLL};
use crate::format::ids::BlockNo;
use crate::platform::time::{Instant, earliest};
use crate::server::stream::IsMounted;
use crate::store::data::mend::{Candidate, Mended, Mender};
use crate::store::data::tools::{is_valid_row, keys_between};
use crate::store::disk::{Probe, Target};
use crate::store::limits::Format;
use crate::store::protocol::maintenance::Finding;
use crate::store::tree::{Link, Stall, Walk};

/// How many page numbers one tree traversal checks for orphans.
const WINDOW_PLACES: u32 = 1024;

/// How many chunked values one pass over the rows checks for references.
const CANDIDATES: usize = 16;

/// How often an inspection restarts on new corruption before it gives up.
const RESTARTS_MAX: u8 = 3;

const DOOMED_MAX: usize = 8;

const ALL_KEYS: Finding<'static> = Finding::Keys {
    from: &[],
    below: None,
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// Waits for this leader's first checkpoint, and for in-flight I/O.
    Rest,
    /// The store is stuck on this block, which has been reported.
    Stuck(BlockNo),
    Metadata {
        index: u64,
        restores: bool,
    },
    Walk(Purpose, Visit),
    /// Checks whether this page is an orphan.
    Orphan(u32),
    /// Reinserts this row of an orphan.
    Adopt(Link, usize),
    /// This orphan is corrupt, so its key range is unknown.
    Lost(u32),
    Free(u32),
    /// Applies the records of the log.
    Apply,
    Mend,
    Checkpoint {
        has_begun: bool,
    },
    Done {
        succeeded: bool,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Purpose {
    RebuildMap,
    /// Reads each page from the device, and reports the corrupt ones.
    Check,
    Prune,
    /// Marks the reachable pages, in the window that starts at this page number.
    Reach(u32),
}

/// The progress on the current page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Visit {
    Find,
    Read(Link),
    Damaged(Link),
    Leave,
}

/// A pending finding. Its keys are borrowed from `walk` or `row_repair` when it is sent.
#[derive(Clone, Copy, Debug)]
enum Report {
    Plain(Finding<'static>),
    Keys,
    Value,
}

#[derive(Clone, Debug)]
pub(in crate::store) struct Inspection {
    stage: Stage,
    /// Work pauses until the client has acknowledged this finding (M5).
    report: Option<Report>,
    repairs: bool,
    has_findings: bool,
    has_orphans: bool,
    restarts: u8,
    lost: LostTables,
    /// The first few pages that the check reported as lost. Any other is reported when it is pruned.
    doomed: heapless::Vec<u32, DOOMED_MAX>,
    /// After this time, no write of an earlier leader can land.
    quiet_at: Instant,
    pub(in crate::store) probe: Probe,
    reached: [u8; WINDOW_PLACES as usize / 8],
    candidates: [Candidate; CANDIDATES],
    mender: Mender,
    walk: Walk,
}

impl Inspection {
    pub(in crate::store) fn begin(
        parts: &mut Parts<'_>,
        now: Instant,
        repairs: bool,
        reserved_blocks: u64,
        quiet_at: Instant,
    ) -> Self {
        parts.pause(now);
        // An interrupted repair leaves no record of what it discarded, so assume the worst.
        let resumes = parts.disk.checkpoint.is_under_repair();
        Self {
            stage: Stage::Rest,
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
            doomed: heapless::Vec::new(),
            quiet_at,
            probe: Probe::new(reserved_blocks, is_valid_row),
            reached: [0; _],
            candidates: [Candidate::default(); _],
            mender: Mender::new(0),
            walk: Walk::default(),
        }
    }

    /// Whether the newest checkpoint record shows an unfinished reset, or a repair other than this one.
    pub(in crate::store) fn is_outdated(&self, parts: &Parts<'_>) -> bool {
        let has_pruned = self.has_orphans || self.lost != LostTables::NONE;
        parts.disk.has_reset_intent() || parts.disk.checkpoint.is_under_repair() && !has_pruned
    }

    /// The finding that waits for its client.
    pub(in crate::store) fn finding(&self) -> Option<Finding<'_>> {
        match self.report? {
            Report::Plain(finding) => Some(finding),
            Report::Keys => keys_between(&self.walk.from, self.walk.below())
                .map(|(from, below)| Finding::Keys { from, below }),
            Report::Value => Some(Finding::Value(self.mender.key())),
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
        parts: &mut Parts<'_>,
        now: Instant,
        is_mounted: IsMounted<'_>,
    ) -> Option<Instant> {
        let retry_at = earliest(&[
            parts.stay_paused(now),
            self.probe.wake(now),
            Some(self.quiet_at).filter(|&at| at > now),
        ]);
        for _ in 0..ROUNDS_PER_POLL {
            if self.finding().is_some() || matches!(self.stage, Stage::Done { .. }) {
                return retry_at;
            }
            self.report = None;
            self.stage = match self.step(parts, is_mounted) {
                Ok(stage) => stage,
                Err(Stall::Damaged(place)) => self.restart(parts, parts.disk.context.page_block(place)),
                Err(Stall::Wait) if self.allows_checkpoints() && parts.checkpoint_if_due() => self.stage,
                Err(Stall::Wait) => return retry_at,
            };
        }
        Some(now)
    }

    /// The checkpoint record must not change while it is being verified or awaited.
    const fn allows_checkpoints(&self) -> bool {
        !matches!(
            self.stage,
            Stage::Rest | Stage::Metadata { .. } | Stage::Checkpoint { .. }
        )
    }

    fn step(&mut self, parts: &mut Parts<'_>, is_mounted: IsMounted<'_>) -> Result<Stage, Stall> {
        Ok(match (self.stage, parts.work.mode) {
            (Stage::Rest, Mode::Stuck(block)) => self.tell(Finding::Block(block), Stage::Stuck(block)),
            (Stage::Rest, _) if parts.follow_recovery() => Stage::Rest,
            (Stage::Rest, _) if parts.disk.is_at_rest() => Stage::Metadata {
                index: 0,
                restores: false,
            },
            (Stage::Rest, _) => return Err(Stall::Wait),
            (Stage::Stuck(block), _) if !parts.disk.lacks_only_map() => self.give_up(block),
            (Stage::Stuck(_), _) if !self.repairs => Stage::Done { succeeded: false },
            // A rebuilt map lacks the allocation zones that keep delayed writes off the tree (S1), so
            // wait those out.
            (Stage::Stuck(_), _) if parts.work.times.now < self.quiet_at => return Err(Stall::Wait),
            (Stage::Stuck(_), _) => {
                parts.disk.tree.space.map.fill(0);
                Stage::Walk(Purpose::RebuildMap, Visit::Find)
            }
            (Stage::Metadata { index, restores }, _) => self.check_metadata(parts, index, restores)?,
            (Stage::Walk(purpose, visit), _) => self.visit(parts, purpose, visit)?,
            (Stage::Orphan(place), _) => self.find_orphan(parts, place)?,
            // Adopted rows may fill their new leaves only by half, and the store may have been full.
            (Stage::Adopt(..), _) if parts.pack_if_out_of_room()? => self.stage,
            (Stage::Adopt(link, row), _) if parts.disk.tree.adopt(link, row)? => Stage::Adopt(link, row + 1),
            (Stage::Adopt(link, _), _) => Stage::Free(link.place),
            (Stage::Lost(place), _) => {
                self.lost = LostTables::ALL;
                self.tell(ALL_KEYS, Stage::Free(place))
            }
            (Stage::Free(place), _) => parts
                .disk
                .tree
                .free(place)
                .map(|()| self.behind_orphan(parts, place))?,
            (Stage::Apply, Mode::Stuck(block)) => self.restart(parts, block),
            (Stage::Apply, _) if !parts.apply_records()? => Stage::Apply,
            (Stage::Apply, _) if !self.has_findings => Stage::Done { succeeded: true },
            (Stage::Apply, _) if self.lost == LostTables::NONE => Stage::Checkpoint { has_begun: false },
            (Stage::Apply, _) => {
                self.mender = Mender::new(parts.counters.clock);
                Stage::Mend
            }
            (Stage::Mend, _) => self.mend(parts, is_mounted)?,
            (Stage::Checkpoint { .. }, _) if !parts.disk.is_at_rest() => return Err(Stall::Wait),
            (Stage::Checkpoint { has_begun: false }, _) => {
                parts.disk.set_under_repair(false);
                parts.disk.tree.space.reset_meter(None, parts.counters.revision);
                parts
                    .disk
                    .begin_checkpoint(parts.counters, parts.disk.log.state.end);
                Stage::Checkpoint { has_begun: true }
            }
            (Stage::Checkpoint { has_begun: true }, _) => {
                parts.resume_after_repair();
                Stage::Done { succeeded: true }
            }
            (done @ Stage::Done { .. }, _) => done,
        })
    }

    const fn tell(&mut self, finding: Finding<'static>, then: Stage) -> Stage {
        (self.report, self.has_findings) = (Some(Report::Plain(finding)), true);
        then
    }

    const fn give_up(&mut self, block: BlockNo) -> Stage {
        self.tell(Finding::Unrepairable(block), Stage::Done { succeeded: false })
    }

    /// Starts over, after hitting a corrupt block that the check did not report.
    fn restart(&mut self, parts: &mut Parts<'_>, block: BlockNo) -> Stage {
        if self.restarts == RESTARTS_MAX {
            return self.give_up(block);
        }
        parts.pause(parts.work.times.now);
        (self.restarts, self.doomed, self.walk) = (self.restarts + 1, heapless::Vec::new(), Walk::default());
        Stage::Rest
    }

    /// Verifies one metadata block. Only labels are rewritten, because the final checkpoint replaces the
    /// rest.
    fn check_metadata(&mut self, parts: &Parts<'_>, index: u64, restores: bool) -> Result<Stage, Stall> {
        let Some((at, target)) = parts.disk.metadata_block(index) else {
            return Ok(Stage::Walk(Purpose::Check, Visit::Find));
        };
        let target = if restores { Target::NewLabel } else { target };
        let is_damaged = self.probe.check(&parts.disk, at, target)?.is_none();
        let restores = is_damaged && self.repairs && target == Target::Label;
        let next = Stage::Metadata {
            index: index + u64::from(!restores),
            restores,
        };
        Ok(if is_damaged {
            self.tell(Finding::Block(parts.disk.context.headers.block(at)), next)
        } else {
            next
        })
    }

    fn visit(&mut self, parts: &mut Parts<'_>, purpose: Purpose, visit: Visit) -> Result<Stage, Stall> {
        let (disk, then) = (&mut parts.disk, |visit| Stage::Walk(purpose, visit));
        match (purpose, visit) {
            (_, Visit::Leave) if self.walk.advance(&mut disk.tree)? => return Ok(then(Visit::Find)),
            (_, Visit::Leave) => return Ok(self.after_walk(parts, purpose)),
            (Purpose::Check, Visit::Find) => match self.walk.link(&mut disk.tree) {
                Ok(link) if disk.is_written(link) => return Ok(then(Visit::Read(link))),
                Ok(_) => {}
                // The corrupt ancestor was already reported on its own level.
                Err(Stall::Damaged(_)) if !self.doomed.is_empty() => {}
                Err(stall) => return Err(stall),
            },
            (_, Visit::Read(link)) => {
                let (at, target) = (
                    disk.context.layout.page(link.place),
                    Target::Page(Some(link.birth), self.walk.level),
                );
                if self.probe.check(disk, at, target)?.is_none() {
                    return Ok(self.tell(
                        Finding::Block(disk.context.headers.block(at)),
                        then(Visit::Damaged(link)),
                    ));
                }
            }
            (Purpose::Check, Visit::Damaged(_))
                if self.repairs && disk.tree.rewrite(&self.walk, is_valid_row)? => {}
            // Format 1 cannot record an unfinished repair, and format 4's long keys need the offline tool.
            (Purpose::Check, Visit::Damaged(link))
                if self.repairs
                    && (disk.context.layout.format == Format::One || disk.context.layout.is_large()) =>
            {
                return Ok(self.give_up(disk.context.page_block(link.place)));
            }
            (Purpose::Check, Visit::Damaged(link)) => {
                let _ = self.doomed.push(link.place);
                self.report = self.walk.is_at_leaf(&disk.tree).then_some(Report::Keys);
            }
            (Purpose::Prune, Visit::Find) => {
                let link = self.walk.link(&mut disk.tree)?;
                if !disk.tree.has_page(&self.walk, is_valid_row)? {
                    let may_be_leaf = self.walk.is_at_leaf(&disk.tree) || self.walk.level.is_none();
                    self.report = (may_be_leaf && !self.doomed.contains(&link.place)).then_some(Report::Keys);
                    return Ok(then(Visit::Damaged(link)));
                }
            }
            (Purpose::Prune, Visit::Damaged(link)) => self.prune(parts, link)?,
            (Purpose::RebuildMap | Purpose::Reach(_), _) => {
                // Fail on a corrupt root page, or the traversal would silently miss all other pages.
                disk.tree.depth()?;
                let place = self.walk.link(&mut disk.tree)?.place;
                match purpose {
                    Purpose::Reach(first) if (first..first + WINDOW_PLACES).contains(&place) => {
                        self.reached[(place - first) as usize / 8] |= 1 << (place % 8);
                    }
                    Purpose::Reach(_) => {}
                    _ => disk.tree.space.restore(place),
                }
            }
        }
        Ok(then(Visit::Leave))
    }

    fn prune(&mut self, parts: &mut Parts<'_>, link: Link) -> Result<(), Stall> {
        let tree = &mut parts.disk.tree;
        let is_leaf = self.walk.is_at_leaf(tree);
        tree.prune(&self.walk, link)?;
        parts.disk.set_under_repair(true);
        if self.walk.level.is_none() && self.has_orphans {
            // Orphans count as used, so the page count cannot rule out that this root was a leaf.
            self.lost = LostTables::ALL;
        }
        self.has_orphans |= !is_leaf;
        if is_leaf {
            self.lost.add(&self.walk.from, self.walk.below());
        }
        Ok(())
    }

    fn after_walk(&mut self, parts: &mut Parts<'_>, purpose: Purpose) -> Stage {
        match purpose {
            Purpose::RebuildMap => {
                parts.pause(parts.work.times.now);
                parts.disk.accept_map();
                Stage::Rest
            }
            Purpose::Check if self.has_findings && !self.repairs => Stage::Done { succeeded: false },
            Purpose::Check if !self.doomed.is_empty() => Stage::Walk(Purpose::Prune, Visit::Find),
            Purpose::Check | Purpose::Prune if self.has_orphans => self.begin_window(0),
            Purpose::Check | Purpose::Prune => Stage::Apply,
            Purpose::Reach(first) => {
                // Exclude free and zone pages now, because adopting rows may allocate them.
                for offset in
                    (0..WINDOW_PLACES).filter(|offset| !parts.disk.tree.space.is_of_tree(first + offset))
                {
                    self.reached[offset as usize / 8] |= 1 << (offset % 8);
                }
                Stage::Orphan(first)
            }
        }
    }

    const fn begin_window(&mut self, first: u32) -> Stage {
        self.reached = [0; _];
        Stage::Walk(Purpose::Reach(first), Visit::Find)
    }

    fn find_orphan(&mut self, parts: &Parts<'_>, place: u32) -> Result<Stage, Stall> {
        if self.reached[(place % WINDOW_PLACES) as usize / 8] & 1 << (place % 8) != 0 {
            return Ok(self.behind_orphan(parts, place));
        }
        let context = parts.disk.context;
        Ok(
            match self
                .probe
                .check(&parts.disk, context.layout.page(place), Target::Page(None, None))?
            {
                Some(birth) => Stage::Adopt(Link { place, birth }, 0),
                None => self.tell(Finding::Block(context.page_block(place)), Stage::Lost(place)),
            },
        )
    }

    const fn behind_orphan(&mut self, parts: &Parts<'_>, place: u32) -> Stage {
        match place + 1 {
            next if next >= parts.disk.context.layout.pages => Stage::Apply,
            next if next.is_multiple_of(WINDOW_PLACES) => self.begin_window(next),
            next => Stage::Orphan(next),
        }
    }

    fn mend(&mut self, parts: &mut Parts<'_>, is_mounted: IsMounted<'_>) -> Result<Stage, Stall> {
        let mut rows = LiveRows {
            tree: &mut parts.disk.tree,
            lost: self.lost,
            is_mounted,
        };
        self.report = match self.mender.step(&mut rows, &mut self.candidates)? {
            Mended::More => None,
            Mended::LostValue => Some(Report::Value),
            Mended::LostLeaseTime(lease) => Some(Report::Plain(Finding::LeaseTime(lease))),
            Mended::LostPrivate(slot) => Some(Report::Plain(Finding::Private(slot))),
            Mended::Done(history_bytes) => {
                parts.counters.history_bytes = history_bytes;
                parts
                    .counters
                    .give_up_history(parts.disk.context.layout.has_private_values());
                return Ok(Stage::Checkpoint { has_begun: false });
            }
        };
        Ok(Stage::Mend)
    }
}
