//! A *survey* is a read-only consistency scan of the store, and the first step of verification and repair.
//!
//! Starting at the newest checkpoint record ([`Root`]), it checks the header blocks, the allocation map, the
//! log and the B+tree, and lists the corrupt blocks (*flaws*). A store is *closed* to leaders during a layout
//! change. For *generation*, see [`ostrakon_core::store`].
//!
//! Neighbouring blocks share a disk request of up to 1 MiB, so a survey lists all leaves first, and then
//! reads them in the order of their blocks.

use std::collections::{HashMap, HashSet};

use ostrakon_core::store::rules::{LogName, Rules};
use ostrakon_core::store::tools::{Codec, Link, LostRoot, Root, Sheet, is_valid_row};

use super::local_leader::TOOLS_TERM;
use super::logs::Logs;
use super::rescue::{Candidate, Evidence, Rescue};
use super::{Flaw, FlawKind, Result, Source, StoreError, StoreHead, unfinished};
use crate::change::ChangeError;

/// The number of pages that a quick survey reads.
const QUICK_PAGES: usize = 64;

/// The limit on passes, in case a running leader keeps overwriting the blocks being scanned.
pub(super) const PASSES_MAX: usize = 8;

/// How much of a store is read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// The map, the log and the first pages. This is fast in a store of any size.
    Quick,
    /// All but the leaves.
    WithoutLeaves,
    Everything,
}

/// Called with the number of pages visited, and the total in the tree.
pub(crate) type Progress<'a> = &'a mut dyn FnMut(u64, u64);

/// What one pass has found.
#[derive(Clone, Default, Debug)]
pub struct Survey {
    /// The newest valid checkpoint record on disk.
    stored: Option<Root>,
    /// That record, or the reconstruction of a newer one that was lost.
    pub(super) checkpoint: Root,
    /// Acknowledged writes may be missing after the end of its log.
    pub(super) lacks_changes: bool,
    /// Only for a reconstructed checkpoint.
    pub(super) evidence: Option<Evidence>,
    /// The leaves not found corrupt, in key order, each with its lower key bound. `Scope::WithoutLeaves`
    /// lists them unread.
    pub(super) leaves: Vec<(Vec<u8>, Link)>,
    /// The intact inner pages, by their first child.
    pub(super) parents: HashMap<Link, Link>,
    /// The leaves whose rows an interrupted repair was moving into the tree. They may overlap the others.
    pub(super) orphans: Vec<Link>,
    /// The numbers of all pages visited, including corrupt ones.
    pub(super) used_pages: HashSet<u32>,
    /// One past the last readable log block.
    pub log_end: u64,
    pub flaws: Vec<Flaw>,
    /// A block has only one copy, because the write of the other has not finished. That is no flaw.
    pub(super) has_unfinished_write: bool,
}

/// What a repair from one candidate checkpoint would lose. Lower is better, and earlier fields weigh more.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    is_mostly_lost: bool,
    /// A checkpoint record is lost, and with it perhaps an entire generation's writes.
    may_lack_generation: bool,
    /// The corrupt key ranges. A checkpoint that never completed has many.
    lost_ranges: usize,
    lacks_changes: bool,
}

impl Survey {
    /// Surveys the store. A running leader may reuse blocks meanwhile, so a flaw counts only if the next
    /// pass, from the then newest checkpoint, finds it too. Later passes skip the leaves already found
    /// intact.
    pub fn scan(source: &Source<'_>, scope: Scope, progress: Progress<'_>) -> Result<Self> {
        Self::scan_while(source, scope, progress, |_| Ok(true))?.map_err(|_| ChangeError::Changed.into())
    }

    /// Like a full `scan`, but makes no further pass once a leader has written a checkpoint. The inner
    /// error is the last pass, whose flaws are not confirmed.
    pub(super) fn scan_until_outdated(
        source: &Source<'_>,
        progress: Progress<'_>,
    ) -> Result<Result<Self, Self>> {
        Self::scan_while(source, Scope::Everything, progress, |pass| {
            Ok(!pass.is_outdated(source)?)
        })
    }

    fn scan_while(
        source: &Source<'_>,
        scope: Scope,
        progress: Progress<'_>,
        is_usable: impl Fn(&Self) -> Result<bool>,
    ) -> Result<Result<Self, Self>> {
        let mut last = Self::default();
        for _ in 0..PASSES_MAX {
            let suspects: HashSet<Flaw> = std::mem::take(&mut last.flaws).into_iter().collect();
            last = Pass::after(&last, source, scope, progress).run()?;
            if !last.flaws.is_empty() && !is_usable(&last)? {
                break;
            } else if last.flaws.iter().all(|flaw| suspects.contains(flaw)) {
                return if scope == Scope::Everything && last.loses_data() {
                    last.rescued(source, progress).map(Ok)
                } else {
                    Ok(Ok(last))
                };
            }
        }
        Ok(Err(last))
    }

    /// One pass, whose flaws are not confirmed.
    pub(super) fn single_pass(source: &Source<'_>, scope: Scope) -> Result<Self> {
        Pass::after(&Self::default(), source, scope, &mut |_, _| {}).run()
    }

    /// If the newest checkpoint record is lost, the scan has used an older one, whose log and pages may
    /// have been reused. So this tries reconstructions of newer ones, and keeps the one that loses least.
    fn rescued(self, source: &Source<'_>, progress: Progress<'_>) -> Result<Self> {
        let stored = self.stored;
        let first_slot = source.volume_block(Codec::ROOTS.start);
        let lacks_checkpoint = self.flaws.iter().any(|flaw| flaw.kind == FlawKind::Checkpoint);
        if self.is_under_repair() && !lacks_checkpoint {
            return Ok(self);
        }

        let mut best = stored.is_some().then_some(self);
        let rescue = Rescue::new(source, stored)?;
        best = Self::least_lossy(
            best,
            rescue.by_maps()?,
            source,
            stored,
            lacks_checkpoint,
            progress,
        )?;

        // This reads all pages, so it is the last resort.
        if lacks_checkpoint && best.as_ref().is_none_or(|best| best.lacks_changes) {
            best = Self::least_lossy(
                best,
                rescue.by_page_scan()?,
                source,
                stored,
                lacks_checkpoint,
                progress,
            )?;
        }
        best.ok_or(StoreError::Unrecoverable(first_slot))
    }

    /// Scans from each candidate, and returns the survey with the lowest cost. `best` wins a tie.
    fn least_lossy(
        mut best: Option<Self>,
        candidates: Vec<Candidate>,
        source: &Source<'_>,
        stored: Option<Root>,
        lacks_checkpoint: bool,
        progress: Progress<'_>,
    ) -> Result<Option<Self>> {
        for candidate in candidates {
            let mut pass = Pass::after(&Self::default(), source, Scope::Everything, progress);
            pass.found.stored = stored;
            let other = pass.run_from(candidate)?;
            if best
                .as_ref()
                .is_none_or(|best| other.cost(lacks_checkpoint) < best.cost(lacks_checkpoint))
            {
                best = Some(other);
            }
        }
        Ok(best)
    }

    fn cost(&self, lacks_checkpoint: bool) -> Cost {
        let lost_ranges = self
            .flaws
            .iter()
            .filter(|flaw| matches!(flaw.kind, FlawKind::Rows(..)))
            .count();
        Cost {
            is_mostly_lost: lost_ranges > self.leaves.len(),
            may_lack_generation: lacks_checkpoint && self.lacks_changes,
            lost_ranges,
            lacks_changes: self.lacks_changes,
        }
    }

    pub(super) fn loses_data(&self) -> bool {
        self.flaws.iter().any(|flaw| flaw.kind.loses_data())
    }

    /// The pages that a new checkpoint may write. No leader runs, so they include all allocation zones.
    pub(super) fn unused_pages(&self, codec: &Codec) -> impl Iterator<Item = u32> {
        codec
            .places()
            .filter(|page_no| !self.used_pages.contains(page_no))
    }

    /// How many of the store's page numbers are in use.
    pub(super) fn used_places(&self, codec: &Codec) -> usize {
        let is_valid = |page_no: &&u32| codec.places().contains(page_no);
        self.used_pages.iter().filter(is_valid).count()
    }

    /// Whether the checkpoint was written by a repair that has not finished.
    pub(super) const fn is_under_repair(&self) -> bool {
        self.checkpoint.damaged == Root::UNDER_REPAIR
    }

    pub fn pages(&self) -> usize {
        self.used_pages.len()
    }

    /// Whether a checkpoint was written since this survey.
    pub(super) fn is_outdated(&self, source: &Source<'_>) -> Result<bool> {
        Ok(find_checkpoint(source)?.map(|(checkpoint, _)| checkpoint) != self.stored)
    }
}

/// The newest valid checkpoint record, and any lost one, as the next leader would find them.
pub(super) fn find_checkpoint(source: &Source<'_>) -> Result<Option<(Root, Option<LostRoot>)>> {
    let next = source.highest_generation()? + 1;
    if source.codec.following_roots(source.read_ahead())?.layout() != source.codec.layout() {
        // The store has grown meanwhile.
        return Err(ChangeError::Changed.into());
    }
    match source.codec.judge_roots(next, |at| source.read(at))? {
        Some((checkpoint, _)) if checkpoint.has_mirror => {
            Err(StoreError::Unrecoverable(source.volume_block(Codec::ROOTS.start)))
        }
        // A factory reset has begun, so the old data must not be recovered.
        Some((checkpoint, _)) if checkpoint.name.generation.term == Root::RESET_TERM => {
            Err(StoreError::UnfinishedReset)
        }
        // The maps and logs of a closed store are no evidence of a lost checkpoint.
        Some((checkpoint, _)) if source.is_closed => Ok(Some((checkpoint, None))),
        found => Ok(found),
    }
}

/// One scan of the store from one checkpoint.
struct Pass<'a> {
    source: &'a Source<'a>,
    scope: Scope,
    /// The leaves that the previous pass found intact.
    verified: HashSet<Link>,
    progress: Progress<'a>,
    found: Survey,
    /// The leaves that the traversal has listed but not read: each one's index, and its keys' exclusive end.
    unread: Vec<(usize, Option<Vec<u8>>)>,
}

/// A page that cannot be read, and that may have children.
struct LostSubtree {
    link: Link,
    rows: FlawKind,
}

impl<'a> Pass<'a> {
    fn after(last: &Survey, source: &'a Source<'a>, scope: Scope, progress: Progress<'a>) -> Self {
        Self {
            source,
            scope,
            verified: last.leaves.iter().map(|&(_, link)| link).collect(),
            progress,
            found: Survey::default(),
            unread: Vec::new(),
        }
    }

    fn run(mut self) -> Result<Survey> {
        let Some((checkpoint, lost)) = find_checkpoint(self.source)? else {
            self.add_flaw(Codec::ROOTS.start, FlawKind::Checkpoint, 0);
            return Ok(self.found);
        };

        self.found.stored = Some(checkpoint);
        self.found.checkpoint = checkpoint;
        // A lost record whose content is known loses no changes. Otherwise the scan uses an
        // older checkpoint, and changes may be missing.
        // The content is known if it was a generation's first record, which repeats the previous checkpoint.
        match lost.map(|lost| (lost.at, lost.content)) {
            Some((at, Some(content))) => {
                self.found.checkpoint = content;
                self.add_flaw(at, FlawKind::FirstCheckpoint, content.name.seq);
            }
            Some((at, None)) => {
                self.found.lacks_changes = true;
                self.add_flaw(at, FlawKind::Checkpoint, checkpoint.name.seq);
            }
            None => {}
        }

        self.check()
    }

    /// Where copies are adjacent, one corrupt range can destroy all of a generation's checkpoint records
    /// and maps. Only its log then reveals it, and a normal recovery cannot afford to scan all logs.
    fn check_later_logs(&mut self) -> Result<()> {
        if self.scope == Scope::Quick {
            return Ok(());
        }

        let checkpoint = self.found.checkpoint;
        let flaws = &self.found.flaws;
        let may_have_successor = flaws.iter().any(|flaw| flaw.kind == FlawKind::Header)
            || self.source.highest_generation()? > checkpoint.name.generation.number;
        if !may_have_successor || flaws.iter().any(|flaw| flaw.kind == FlawKind::Checkpoint) {
            return Ok(());
        }

        if let Some(generation) = Logs::read(self.source)?.generation_beyond(&checkpoint) {
            let mut lost = checkpoint;
            lost.name.generation = generation;
            self.found.lacks_changes = true;
            self.add_lost_checkpoint(&lost);
        }
        Ok(())
    }

    fn add_lost_checkpoint(&mut self, lost: &Root) {
        let first = self.source.codec.root(lost).next().map_or(0, |(at, _)| at);
        self.add_flaw(first, FlawKind::Checkpoint, lost.name.seq);
    }

    /// Scans from a reconstructed checkpoint record, instead of the one on disk.
    fn run_from(mut self, candidate: Candidate) -> Result<Survey> {
        self.found.checkpoint = candidate.checkpoint;
        self.found.lacks_changes = !candidate.has_all_revisions;
        self.found.evidence = Some(candidate.evidence);
        self.add_lost_checkpoint(&candidate.checkpoint);
        self.check()
    }

    fn check(mut self) -> Result<Survey> {
        self.check_header_blocks()?;
        let mut map = None;
        if !self.source.is_closed {
            map = self.read_map()?;
            self.check_log()?;
            self.check_later_logs()?;
        } else if self.found.checkpoint.name.generation.term != TOOLS_TERM.0 {
            // A leader has served using the label's other copy, which has since been lost. The store only
            // looks closed, and its log may hold writes that a repair would ignore.
            return Err(StoreError::NoLabel);
        }

        let mut gaps = Vec::new();
        self.visit(self.found.checkpoint.tree, None, &[], None, &mut gaps)?;
        self.check_leaves()?;
        self.find_unlinked_leaves(gaps, map.as_deref())?;
        self.add_reported();
        Ok(self.found)
    }

    fn add_flaw(&mut self, at: u64, kind: FlawKind, version: u64) {
        let block = self.source.volume_block(at);
        self.found.flaws.push(Flaw { block, kind, version });
    }

    fn add_page_flaw(&mut self, link: Link, kind: FlawKind) {
        self.add_flaw(self.source.codec.page_block(link.place), kind, link.birth.into());
    }

    /// Checks every copy of the label, the epoch records, the checkpoint records and the seats' blocks.
    fn check_header_blocks(&mut self) -> Result<()> {
        let source = self.source;
        let checkpoint = self.found.checkpoint;
        let head = StoreHead::read(source.volume);
        let mut corrupt: Vec<_> = head
            .iter()
            .flat_map(StoreHead::damaged)
            .map(|(at, _)| at.0 - source.volume_block(0).0)
            .collect();

        let labels = source.codec.label_blocks();
        for (at, block) in labels
            .map(|at| source.codec.label(at, source.is_closed))
            .chain(source.codec.root(&checkpoint))
        {
            let found = source.read(at)?;
            let age =
                |checkpoint: Root| -> (u64, u64) { (checkpoint.name.generation.number, checkpoint.name.seq) };
            // A running leader may have reused the slot since this pass began.
            let is_reused = self.found.stored == Some(checkpoint)
                && source
                    .codec
                    .read_root(&found, at)
                    .is_some_and(|other| age(other) > age(checkpoint));
            if found == block || is_reused {
                continue;
            }

            let is_newest =
                self.found.stored == Some(checkpoint) && source.codec.root_blocks().any(|slot| slot == at);
            if is_newest && unfinished::is_checkpoint_write(source, &checkpoint, at, &found, &block)? {
                self.found.has_unfinished_write = true;
            } else if !corrupt.contains(&at) {
                corrupt.push(at);
            }
        }

        for at in source.codec.seat_blocks() {
            if source.codec.read_seat_marker(&source.read(at)?, at).is_none() {
                corrupt.push(at);
            }
        }

        if source.label.is_none_or(|at| !Codec::LABELS.contains(&at)) {
            self.add_flaw(0, FlawKind::Label, 0);
        }
        // Report each block only once.
        corrupt.retain(|&at| {
            self.found
                .flaws
                .iter()
                .all(|flaw| flaw.block != source.volume_block(at))
        });
        for at in corrupt {
            self.add_flaw(at, FlawKind::Header, 0);
        }

        if source.is_closed || source.is_half_closed {
            self.add_flaw(source.label.unwrap_or(0), FlawKind::ClosedLabel, 0);
        }
        Ok(())
    }

    fn read_map(&mut self) -> Result<Option<Vec<u8>>> {
        let codec = &self.source.codec;
        let name = self.found.checkpoint.name;
        let mut map = Some(Vec::new());
        for (at, bytes) in codec
            .map_blocks(name)
            .zip(self.source.read_all(codec.map_blocks(name))?)
        {
            match (codec.read_map(&bytes, at, name), &mut map) {
                (Some(part), Some(map)) => map.extend(part),
                (Some(_), None) => {}
                (None, _) => {
                    self.add_flaw(at, FlawKind::Map, name.seq);
                    map = None;
                }
            }
        }
        Ok(map)
    }

    /// Validates the log as recovery does, and then checks every copy of each block.
    fn check_log(&mut self) -> Result<()> {
        let source = self.source;
        let codec = &self.source.codec;
        let checkpoint = self.found.checkpoint;
        let (end, is_intact) = codec.judge_log(&checkpoint, source.read_ahead())?;

        let mut read = source.read_ahead();
        let mut durable_end = None;
        for number in checkpoint.log_from..end {
            let generation = checkpoint.name.generation;
            for at in codec.log_blocks(checkpoint.name, number) {
                let name = codec.read_log(&read(at)?, at).map(|(name, _)| name);
                if name.is_some_and(|name| Rules::ALL.continues_log(LogName { generation, number }, name)) {
                    continue;
                }

                if durable_end.is_none() {
                    durable_end = Some(unfinished::durable_log_end(source, &checkpoint, end)?);
                }
                if Some(number) >= durable_end && unfinished::is_log_write(source, &checkpoint, number, at)? {
                    self.found.has_unfinished_write = true;
                } else {
                    self.add_flaw(at, FlawKind::LogCopy, number);
                }
            }
        }

        if !is_intact {
            self.add_flaw(codec.log_block(checkpoint.name, end), FlawKind::Log, end);
        }
        self.found.log_end = end;
        self.found.lacks_changes = self.found.lacks_changes || !is_intact;
        Ok(())
    }

    /// Checks the subtree that holds the keys `from..below`. `level` is `None` for the root page.
    fn visit(
        &mut self,
        link: Link,
        level: Option<u8>,
        from: &[u8],
        below: Option<&[u8]>,
        gaps: &mut Vec<LostSubtree>,
    ) -> Result<()> {
        if self.scope == Scope::Quick && self.found.pages() >= QUICK_PAGES {
            return Ok(());
        }

        // A link out of range, or to a page already visited, is corrupt. This also ends any cycle.
        let is_possible =
            self.source.codec.places().contains(&link.place) && self.found.used_pages.insert(link.place);
        if is_possible && level == Some(0) {
            if self.scope != Scope::WithoutLeaves && !self.verified.contains(&link) {
                self.unread
                    .push((self.found.leaves.len(), below.map(<[u8]>::to_vec)));
            }
            self.found.leaves.push((from.to_vec(), link));
            return Ok(());
        }

        self.report_progress(self.unread.len());
        let fits = |page: &Sheet| {
            is_possible && level.is_none_or(|level| level == page.level()) && has_valid_rows(page)
        };
        let rows = || FlawKind::Rows(from.to_vec(), below.map(<[u8]>::to_vec));
        match self.source.page(link)?.filter(fits) {
            // A corrupt leaf loses its rows. The leaves below a corrupt inner page may still be found
            // through the allocation map, so that page is judged later, by `find_unlinked_leaves`.
            None if level == Some(0) || self.found.checkpoint.used == 1 => self.add_page_flaw(link, rows()),
            None => gaps.push(LostSubtree { link, rows: rows() }),
            Some(page) if page.level() == 0 => self.found.leaves.push((from.to_vec(), link)),
            Some(page) => {
                self.found
                    .parents
                    .extend(page.children().next().map(|(_, first)| (first, link)));
                for (child, (from, below)) in child_ranges(&page, from, below) {
                    self.visit(child, Some(page.level() - 1), from, below, gaps)?;
                }
            }
        }
        Ok(())
    }

    fn report_progress(&mut self, unread_pages: usize) {
        let checked = self.found.pages() - unread_pages;
        (self.progress)(checked as u64, self.found.checkpoint.used.into());
    }

    /// Reads the listed leaves in the order of their blocks, and replaces each corrupt one by a flaw.
    fn check_leaves(&mut self) -> Result<()> {
        let unread = std::mem::take(&mut self.unread);
        let links: Vec<Link> = (unread.iter())
            .map(|&(index, _)| self.found.leaves[index].1)
            .collect();
        let mut is_intact = vec![false; links.len()];
        let mut remaining = links.len();
        let source = self.source;
        source.each_page(&links, |position, page| {
            is_intact[position] = page.level() == 0 && has_valid_rows(&page);
            remaining -= 1;
            self.report_progress(remaining);
        })?;

        let mut corrupt = HashSet::new();
        for ((index, below), _) in unread
            .into_iter()
            .zip(is_intact)
            .filter(|(_, is_intact)| !is_intact)
        {
            let (from, link) = self.found.leaves[index].clone();
            self.add_page_flaw(link, FlawKind::Rows(from, below));
            corrupt.insert(link);
        }
        self.found.leaves.retain(|(_, link)| !corrupt.contains(link));
        Ok(())
    }

    /// Finds the leaves below corrupt inner pages: they are allocated in the map, but no link reaches them.
    fn find_unlinked_leaves(&mut self, gaps: Vec<LostSubtree>, map: Option<&[u8]>) -> Result<()> {
        // The root page may cover only part of the tree if the checkpoint was reconstructed, or was
        // written during a leader's repair.
        let is_partial = (self.found.stored != Some(self.found.checkpoint) || self.found.is_under_repair())
            && self.found.pages() < self.found.checkpoint.used as usize;
        let has_orphans = (is_partial || !gaps.is_empty()) && self.scope != Scope::Quick;
        for LostSubtree { link, rows } in gaps {
            // Without a map, the leaves below the page cannot be found, so their rows are lost.
            self.add_page_flaw(link, map.map_or(rows, |_| FlawKind::Inner));
        }

        let map = match map {
            Some(map) if has_orphans => map,
            _ => return Ok(()),
        };
        let codec = &self.source.codec;
        // The map of an outdated checkpoint says nothing about the pages that a leader has written since.
        if !self.found.flaws.is_empty() && self.found.is_outdated(self.source)? {
            return Ok(());
        }

        let zones: HashSet<u32> = codec.zones(map).collect();
        let mut page_at = self.source.page_ahead();
        for page_no in codec.taken(map).filter(|page_no| !zones.contains(page_no)) {
            if !self.found.used_pages.insert(page_no) {
                continue;
            }
            self.report_progress(0);
            match page_at(page_no)?.filter(|(page, _)| has_valid_rows(page)) {
                Some((page, link)) if page.level() == 0 && self.found.is_under_repair() => {
                    self.found.orphans.push(link);
                }
                Some((page, link)) if page.level() == 0 => self
                    .found
                    .leaves
                    .extend(page.rows().next().map(|(key, _)| (key.to_vec(), link))),
                Some(_) => {}
                None => self.add_flaw(codec.page_block(page_no), FlawKind::Rows(Vec::new(), None), 0),
            }
        }

        self.found.leaves.sort_by(|one, other| one.0.cmp(&other.0));
        self.drop_overlaps()
    }

    /// Drops the older of two overlapping leaves. A leaf found only through the map has no link to verify
    /// it. If its write was lost, the page still holds a stale leaf, whose keys may overlap others.
    fn drop_overlaps(&mut self) -> Result<()> {
        // Each leaf's lower bound, its link and its last key.
        let mut kept: Vec<(Vec<u8>, Link, Vec<u8>)> = Vec::new();
        for (from, link) in std::mem::take(&mut self.found.leaves) {
            let Some(page) = self.source.page(link)? else {
                if !self.found.is_outdated(self.source)? {
                    return Err(ChangeError::Changed.into());
                }
                // A running leader has reused it, so no later pass confirms this flaw.
                self.add_page_flaw(link, FlawKind::Rows(Vec::new(), None));
                break;
            };

            let last = page.rows().last().map_or(from.clone(), |(key, _)| key.to_vec());
            match kept.pop_if(|(_, _, before)| *before >= from) {
                None => kept.push((from, link, last)),
                Some(other) => {
                    let [older, newer] = if Codec::is_older(link, other.1) {
                        [(from, link, last), other]
                    } else {
                        [other, (from, link, last)]
                    };
                    self.add_page_flaw(older.1, FlawKind::Rows(Vec::new(), None));
                    kept.push(newer);
                }
            }
        }

        self.found.leaves = kept.into_iter().map(|(from, link, _)| (from, link)).collect();
        Ok(())
    }

    /// Adds the corruption that the checkpoint record itself reports, unless this pass has checked that page.
    fn add_reported(&mut self) {
        let page_no = self.found.checkpoint.damaged;
        if self.found.is_under_repair() {
            // There is no record of which rows a leader's interrupted repair has dropped.
            return self.add_page_flaw(self.found.checkpoint.tree, FlawKind::Rows(Vec::new(), None));
        }

        let was_read = self.scope == Scope::Everything
            || (self.scope == Scope::Quick && self.found.used_pages.contains(&page_no));
        if page_no != 0 && !was_read {
            self.add_flaw(self.source.codec.page_block(page_no), FlawKind::Reported, 0);
        }
    }
}

/// A key range: its first key, and its exclusive end if it has one.
type KeyRange<'a> = (&'a [u8], Option<&'a [u8]>);

/// The children of an inner page that holds the keys `from..below`, each with its own range.
pub(super) fn child_ranges<'a>(
    page: &'a Sheet,
    from: &'a [u8],
    below: Option<&'a [u8]>,
) -> impl Iterator<Item = (Link, KeyRange<'a>)> {
    // The first child inherits the page's lower bound, and the last child its upper bound.
    let bounds = || page.children().skip(1).map(|(key, _)| key);
    let ranges = [from]
        .into_iter()
        .chain(bounds())
        .zip(bounds().map(Some).chain([below]));
    page.children().map(|(_, child)| child).zip(ranges)
}

pub(super) fn has_valid_rows(page: &Sheet) -> bool {
    page.level() > 0 || page.rows().all(|(key, value)| is_valid_row(key, value))
}
