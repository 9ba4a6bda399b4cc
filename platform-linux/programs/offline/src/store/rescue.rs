//! Reconstructs a lost checkpoint record ([`Root`]). `Survey` scans each candidate, and picks the best.
//!
//! Falling back to an older record is not enough, because its pages and its log may have been reused since.
//! The newer tree's pages are found from the checkpoint's allocation map, or else by each page's checkpoint
//! tag (`Link::birth`). The log of its [generation](ostrakon_core::store) supplies later changes. Replaying a
//! record that the tree already contains is safe.

use std::collections::{HashMap, HashSet};

use ostrakon_core::store::rules::{Generation, RootName, Rules};
use ostrakon_core::store::tools::{Codec, Counters, GUARD_SLOT, Link, Root, Row, Sheet, revision_of_row};

use super::local_leader::TOOLS_TERM;
use super::logs::{LogTail, Logs};
use super::{Result, Source};

/// A map is rejected once its missing pages outnumber its valid ones by more than this.
const MISSES_MAX: usize = 20;

/// How many trees to try. The newest ones may belong to checkpoints that never completed.
const TREES_MAX: usize = 4;

/// A possible reconstruction of the checkpoint record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub(super) checkpoint: Root,
    /// No revision is missing between the tree and the log, and no other log has further records. This
    /// ranks the candidates. Only `evidence` proves that nothing is lost.
    pub(super) has_all_revisions: bool,
    pub(super) evidence: Evidence,
}

/// What proves that a reconstructed checkpoint and its log have every change. A checkpoint can capture a
/// part of a transaction, and some records, such as a lease grant, leave the revision as it is.
#[derive(Clone, Copy, Debug)]
pub(super) struct Evidence {
    /// The tree certainly has all changes up to this revision.
    pub(super) whole_revision: u64,
    log: LogEvidence,
}

#[derive(Clone, Copy, Debug)]
enum LogEvidence {
    /// No record can lie between the tree and the log's first one.
    ReachesTree,
    /// An offline tool wrote the tree, so it has whole records only, and no log.
    NotNeeded,
    Missing,
}

impl Evidence {
    /// Whether every change is there, after a replay has taken the counters from `start` to `end`.
    pub(super) const fn proves_all(&self, start: &Counters, end: &Counters) -> bool {
        match self.log {
            // The record of the tree's newest revision must have been replayed, unless that is known to be whole.
            LogEvidence::ReachesTree => {
                self.whole_revision == start.revision
                    || (end.applied > start.applied && end.revision >= start.revision)
            }
            LogEvidence::NotNeeded => true,
            LogEvidence::Missing => false,
        }
    }
}

/// A summary of one tree's pages.
#[derive(Default)]
struct Pages {
    /// The level of each valid page.
    levels: HashMap<Link, u8>,
    /// The pages that a valid inner page points to.
    children: HashSet<Link>,
    /// The number of pages, including invalid ones.
    count: usize,
    /// The highest revision in any row.
    revision: u64,
    /// A row shows that etcd's authentication is enabled.
    is_guarded: bool,
}

impl Pages {
    /// `None` if the map is corrupt, or names few pages that exist.
    fn of_map(source: &Source<'_>, name: RootName) -> Result<Option<Self>> {
        let codec = &source.codec;
        let mut map = Vec::new();
        let mut pages = Self::default();
        for at in codec.map_blocks(name) {
            match codec.read_map(&source.read(at)?, at, name) {
                Some(part) => map.extend(part),
                None => return Ok(None),
            }
        }

        // The map also marks the allocation zones: free pages that are reserved for leaders, and not in the
        // tree.
        let zones: HashSet<u32> = codec.zones(&map).collect();
        let mut page_at = source.page_ahead();
        for page_no in codec.taken(&map).filter(|page_no| !zones.contains(page_no)) {
            pages.count += 1;
            let Some((page, link)) = page_at(page_no)? else {
                if pages.count > 2 * pages.levels.len() + MISSES_MAX {
                    return Ok(None);
                }
                continue;
            };
            pages.add(link, &page);
        }
        Ok(Some(pages))
    }

    fn of_tree(source: &Source<'_>, root_page: Link) -> Result<Self> {
        let mut pages = Self::default();
        let mut pending = vec![root_page];
        while let Some(link) = pending.pop() {
            pages.count += 1;
            if let Some(page) = source.page(link)?
                && !pages.levels.contains_key(&link)
            {
                if page.level() > 0 {
                    pending.extend(page.children().map(|(_, child)| child));
                }
                pages.add(link, &page);
            }
        }
        Ok(pages)
    }

    fn add(&mut self, link: Link, page: &Sheet) {
        self.levels.insert(link, page.level());
        if page.level() > 0 {
            return self.children.extend(page.children().map(|(_, child)| child));
        }

        for (key, value) in page.rows() {
            self.revision = self.revision.max(revision_of_row(key, value).unwrap_or(0));
            self.is_guarded |= matches!(Row::decode(key, value), Some(Row::Private(GUARD_SLOT, ..)));
        }
    }

    /// The root page: the highest one that no other links to. If the real root page is corrupt, this is
    /// the root of a subtree only.
    fn root_page(&self) -> Option<Link> {
        let unlinked = self
            .levels
            .iter()
            .filter(|(link, _)| !self.children.contains(link));
        let root_page = unlinked.max_by_key(|&(link, level)| (level, link.place));
        root_page.map(|(&link, _)| link)
    }

    /// The number of valid pages that have a valid parent.
    fn linked(&self) -> usize {
        self.children
            .iter()
            .filter(|child| self.levels.contains_key(child))
            .count()
    }
}

/// Whether the maps and the pages lie where the layout of this source says.
pub(super) fn fits_layout(source: &Source<'_>) -> Result<bool> {
    // The initial map is at the same location in every layout, so it proves nothing.
    let names = source
        .maps()?
        .into_iter()
        .filter(|name| name.generation.number > 0);
    for name in names.take(2) {
        // Under the right layout, most pages that a map names link up into a tree. Only its root has no
        // parent.
        let fits = |pages: Pages| match pages.count {
            1 => pages.levels.len() == 1,
            count => pages.linked() + 1 > count / 2,
        };
        if Pages::of_map(source, name)?.is_some_and(fits) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Generates candidates for the checkpoints that followed the newest valid one.
pub(super) struct Rescue<'a> {
    source: &'a Source<'a>,
    /// The newest valid checkpoint record, if any has survived.
    newest: Option<Root>,
    logs: Logs,
    /// The checkpoints that have an allocation map, the newest first.
    maps: Vec<RootName>,
}

impl<'a> Rescue<'a> {
    pub(super) fn new(source: &'a Source<'a>, newest: Option<Root>) -> Result<Self> {
        Ok(Self {
            source,
            newest,
            logs: Logs::read(source)?,
            maps: source.maps()?,
        })
    }

    /// One candidate for each newer allocation map, the newest first.
    pub(super) fn by_maps(&self) -> Result<Vec<Candidate>> {
        let mut found = Vec::new();
        for &name in &self.maps {
            // Ignore the map of an interrupted repair, which is redone from the start.
            let is_wanted = self.newest.is_none_or(|newest| {
                let is_of_repair = name.generation.term == TOOLS_TERM.0 && name.seq == newest.name.seq + 1;
                Rules::ALL.is_newer(name, newest.name) && !is_of_repair
            });
            if is_wanted && let Some(pages) = Pages::of_map(self.source, name)? {
                found.extend(
                    pages
                        .root_page()
                        .map(|root_page| self.candidate(name, root_page, &pages, true)),
                );
            }
        }
        Ok(found)
    }

    /// Candidates from the most recently written trees and the newest log. Every checkpoint that changes
    /// a page also writes a root page. This reads all pages.
    pub(super) fn by_page_scan(&self) -> Result<Vec<Candidate>> {
        let source = self.source;
        // For each checkpoint tag, the highest page and its level: the root, unless that is lost.
        let mut root_pages = HashMap::<u32, (u8, Link)>::new();
        let mut page_at = source.page_ahead();
        for page_no in source.codec.places() {
            if let Some((page, link)) = page_at(page_no)?
                && self
                    .newest
                    .is_none_or(|newest| Codec::is_older(newest.tree, link))
            {
                let root_page = root_pages.entry(link.birth).or_insert((page.level(), link));
                *root_page = std::cmp::max_by_key(*root_page, (page.level(), link), |root_page| root_page.0);
            }
        }

        // A page does not name its generation, so assume the newest one that has a log.
        let mut name = self.newest.map(|newest| newest.name).unwrap_or_default();
        name.generation = self.logs.newest_generation().unwrap_or(name.generation);
        let mut found = Vec::new();
        for _ in 0..TREES_MAX {
            let newer = |one: Link, other: Link| if Codec::is_older(one, other) { other } else { one };
            let Some(root_page) = root_pages.values().map(|root_page| root_page.1).reduce(newer) else {
                break;
            };
            root_pages.remove(&root_page.birth);
            let name = RootName {
                seq: Codec::seq_of(root_page, name.seq),
                ..name
            };
            found.push(self.candidate(name, root_page, &Pages::of_tree(source, root_page)?, false));
        }
        Ok(found)
    }

    /// Builds a checkpoint record for this tree, and attaches the generation's log if that continues the
    /// tree without a gap. `is_own_tree` means that the tree is known to belong to the generation in
    /// `name`.
    fn candidate(&self, name: RootName, tree: Link, pages: &Pages, is_own_tree: bool) -> Candidate {
        // Start from the last valid record, and with an empty log.
        let mut checkpoint = self.newest.unwrap_or_default();
        let older = checkpoint.counters;
        let logs = &self.logs;
        let generation = name.generation;
        let end = logs.end(name.generation);

        checkpoint.name = name;
        checkpoint.tree = tree;
        checkpoint.used = pages.count as u32;
        checkpoint.damaged = 0;
        checkpoint.log_from = end;
        checkpoint.log_until = end;

        // The rows show the newest revision. Authentication stays enabled if a lost page may have held its
        // row.
        let counters = &mut checkpoint.counters;
        counters.revision = counters.revision.max(pages.revision).max(1);
        counters.is_guarded = pages.is_guarded || (counters.is_guarded && pages.levels.len() < pages.count);

        // A log that begins after the tree's next revision has a gap. Replaying it would apply later changes
        // without the earlier ones.
        let reaches = |tail: &LogTail| {
            (tail.is_entire_log && is_own_tree) || tail.first.revision <= counters.revision + 1
        };
        let joined = logs.tail(generation).filter(reaches);
        if let Some(tail) = joined {
            checkpoint.log_from = tail.from;
            checkpoint.log_until = tail.until;
            counters.applied = tail.first.index.saturating_sub(1);
        }

        let reached = joined.map_or(0, |tail| tail.last.revision).max(counters.revision);

        // `is_relevant` selects the generations whose logs must hold no revision beyond `reached`.
        // A generation that has served (it has a second map) supersedes the final records of earlier ones.
        let has_served = self
            .maps
            .iter()
            .filter(|map| map.generation == generation)
            .count()
            > 1;
        let is_relevant =
            |other: Generation| other.number > generation.number || !has_served || other == generation;

        // A later generation's log may be gone, but its second map proves that it completed a checkpoint.
        let is_overtaken = self.maps.windows(2).any(|pair| {
            pair[0].generation == pair[1].generation && pair[0].generation.number > generation.number
        });
        // The newest checkpoint of a generation that has logged nothing is complete by itself.
        let needs_no_log = end == 0 && is_own_tree && self.maps.first() == Some(&name);
        let has_log = (joined.is_some() || needs_no_log) && !is_overtaken;

        // Whether no record can lie between the tree and the log: the log is the tree's own and complete, or
        // it continues the last valid checkpoint, or it begins before the tree's newest revision. A tree
        // that has a part of a revision has all records before that revision.
        let overlaps_tree = |tail: LogTail| {
            (tail.is_entire_log && is_own_tree)
                || tail.first.index <= older.applied + 1
                || tail.first.revision < pages.revision
        };
        let log = if needs_no_log && generation.term == TOOLS_TERM.0 {
            LogEvidence::NotNeeded
        } else if needs_no_log || joined.is_some_and(overlaps_tree) {
            LogEvidence::ReachesTree
        } else {
            LogEvidence::Missing
        };

        Candidate {
            checkpoint,
            has_all_revisions: logs.highest_revision(is_relevant) <= reached && has_log,
            evidence: Evidence {
                // The tree's newest revision may be incomplete, so only the one before it is certain.
                whole_revision: older.revision.max(pages.revision.saturating_sub(1)).max(1),
                log,
            },
        }
    }
}
