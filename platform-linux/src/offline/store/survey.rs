//! Walks through a store from its newest root, and finds its flaws.

use std::collections::HashSet;
use std::fmt;

use ostrakon_core::format::ids::BlockNo;
use ostrakon_core::store::rules::{LogName, Rules};
use ostrakon_core::store::tools::{Codec, Link, Root, Row, Sheet, keys_between};

use super::replay::TOOLS_TERM;
use super::{Result, Source, StoreError, StoreHead};
use crate::offline::change::ChangeError;
use crate::untrusted::printable;

/// The pages that a glance reads.
const GLANCE_PAGES: usize = 64;

/// Passes over a store in which a leader overwrites what the last pass has found.
const PASSES_MAX: usize = 8;

/// How much of a store is read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scope {
    /// The map, the log and the first pages. It takes a moment in any store.
    Glance,
    /// All but the leaves.
    Skeleton,
    Everything,
}

/// What a damaged block held.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Part {
    /// A copy of the label or of a root, or a marker.
    Head,
    /// The label, during an upgrade or a growth.
    ClosedLabel,
    Map,
    LogCopy,
    /// All copies of a log block.
    Log,
    Inner,
    /// The rows from one key on, and below another.
    Rows(Vec<u8>, Option<Vec<u8>>),
    /// A page that the root names as damaged, and that this survey has not read.
    Reported,
}

/// A damaged block.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Flaw {
    pub(crate) block: BlockNo,
    pub(crate) part: Part,
    /// Tells the content that was expected from later content of the same block.
    version: u64,
}

impl Part {
    pub(crate) const fn loses_data(&self) -> bool {
        matches!(self, Self::Log | Self::Rows(..))
    }

    pub(super) fn overlaps(&self, first: &[u8], last: &[u8]) -> bool {
        matches!(self, Self::Rows(from, below) if last >= &from[..] && below.as_deref().is_none_or(|below| first < below))
    }

    /// The range of keys that is lost.
    pub(crate) fn keys(&self) -> Option<(&[u8], Option<&[u8]>)> {
        let Self::Rows(from, below) = self else {
            return None;
        };
        keys_between(from, below.as_deref())
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = match (self, self.keys()) {
            (_, Some(([], None))) => "all keys",
            (_, Some((from, None))) => return write!(f, "the keys from \"{}\" on", printable(from)),
            (_, Some((from, Some(below)))) => {
                return write!(
                    f,
                    "the keys from \"{}\" on and below \"{}\"",
                    printable(from),
                    printable(below)
                );
            }
            (Self::Head, _) => "a marker, or a copy of the label or of a root; it costs no key",
            (Self::ClosedLabel, _) => {
                "the label, because `ostrakon upgrade` or `grow` was interrupted; run it again"
            }
            (Self::Map, _) => "the map of used pages; it costs no key, but needs `ostrakon kv repair`",
            (Self::LogCopy, _) => "one of two copies of a log block; it costs no key",
            (Self::Log, _) => "the log, with the last changes",
            (Self::Inner, _) => "an inner page of the tree; it costs no key, but needs `ostrakon kv repair`",
            (Self::Rows(..), _) => "a page with history, leases or parts of long values",
            (Self::Reported, _) => "a page, as a leader has found; `ostrakon kv verify` names its keys",
        };
        f.write_str(words)
    }
}

/// Takes the pages that were passed, and those of the whole tree.
pub(crate) type Progress<'a> = &'a mut dyn FnMut(u64, u64);

/// What one pass has found.
#[derive(Default, Debug)]
pub(crate) struct Survey {
    pub(super) root: Root,
    /// The sound leaves in their order, each with the lowest key that it may have.
    pub(super) leaves: Vec<(Vec<u8>, Link)>,
    /// The places of all pages, also of damaged ones.
    pub(super) places: HashSet<u32>,
    /// The number behind the last log block that can be read.
    pub(super) log_end: u64,
    pub(crate) flaws: Vec<Flaw>,
}

impl Survey {
    /// A leader may reuse blocks meanwhile. So a flaw counts only if a later pass, which begins with
    /// the newest root again, finds it too. Such a pass reads no sound leaf twice.
    pub(crate) fn settled(source: &Source<'_>, scope: Scope, progress: Progress<'_>) -> Result<Self> {
        let mut last = Self::default();
        for _ in 0..PASSES_MAX {
            let (sound, suspects) = (
                last.leaves.iter().map(|&(_, link)| link).collect(),
                HashSet::<Flaw>::from_iter(last.flaws),
            );
            last = Pass {
                source,
                scope,
                sound,
                progress,
                found: Self::default(),
            }
            .run()?;
            if last.flaws.iter().all(|flaw| suspects.contains(flaw)) {
                return Ok(last);
            }
        }
        Err(ChangeError::Changed.into())
    }

    pub(crate) fn pages(&self) -> usize {
        self.places.len()
    }
}

/// The newest valid root.
pub(super) fn newest_root(source: &Source<'_>) -> Result<Root> {
    let mut newest: Option<Root> = None;
    for at in Codec::ROOTS {
        let is_newer = |root: &Root| newest.is_none_or(|newest| Rules::ALL.is_newer(root.name, newest.name));
        newest = source
            .codec
            .read_root(&source.read(at)?, at)
            .filter(is_newer)
            .or(newest);
    }
    newest
        .filter(|root| !root.has_mirror)
        .ok_or(StoreError::Beyond(source.number(Codec::ROOTS.start)))
}

struct Pass<'a> {
    source: &'a Source<'a>,
    scope: Scope,
    /// The leaves that need not be read.
    sound: HashSet<Link>,
    progress: Progress<'a>,
    found: Survey,
}

/// A page that cannot be read, and that may have children.
struct Gap {
    link: Link,
    rows: Part,
}

impl Pass<'_> {
    fn run(mut self) -> Result<Survey> {
        self.found.root = newest_root(self.source)?;
        self.check_head()?;
        let mut map = None;
        if !self.source.is_closed {
            map = self.read_map()?;
            self.check_log()?;
        } else if self.found.root.name.generation.term != TOOLS_TERM.0 {
            // A leader has served by the other copy of the label, which is lost since.
            return Err(StoreError::NoLabel);
        }
        let mut gaps = Vec::new();
        self.visit(self.found.root.tree, None, (&[], None), &mut gaps)?;
        self.bridge(gaps, map.as_deref())?;
        self.add_reported();
        Ok(self.found)
    }

    fn flaw(&mut self, at: u64, part: Part, version: u64) {
        let block = self.source.number(at);
        self.found.flaws.push(Flaw { block, part, version });
    }

    fn page_flaw(&mut self, link: Link, part: Part) {
        self.flaw(self.source.codec.page_block(link.place), part, link.birth.into());
    }

    fn check_head(&mut self) -> Result<()> {
        let (source, root) = (self.source, self.found.root);
        let head = StoreHead::read(source.volume);
        let mut damaged = Vec::from_iter(
            head.iter()
                .flat_map(StoreHead::damaged)
                .map(|(at, _)| at.0 - source.number(0).0),
        );
        for (at, block) in Codec::LABELS
            .map(|at| source.codec.label(at, source.is_closed))
            .chain(source.codec.root(&root))
        {
            if source.read(at)? != block && !damaged.contains(&at) {
                damaged.push(at);
            }
        }
        for at in source.codec.seat_blocks() {
            damaged.extend(
                source
                    .codec
                    .read_seat_marker(&source.read(at)?, at)
                    .is_none()
                    .then_some(at),
            );
        }
        damaged.into_iter().for_each(|at| self.flaw(at, Part::Head, 0));
        if source.is_closed || source.is_half_closed {
            self.flaw(source.label, Part::ClosedLabel, 0);
        }
        Ok(())
    }

    fn read_map(&mut self) -> Result<Option<Vec<u8>>> {
        let (codec, name, mut map) = (&self.source.codec, self.found.root.name, Some(Vec::new()));
        for at in codec.map_blocks(name) {
            match (codec.read_map(&self.source.read(at)?, at, name), &mut map) {
                (Some(part), Some(map)) => map.extend(part),
                (Some(_), None) => {}
                (None, _) => {
                    self.flaw(at, Part::Map, name.seq);
                    map = None;
                }
            }
        }
        Ok(map)
    }

    /// Follows the log as a recovery does (S3), but reads every copy.
    fn check_log(&mut self) -> Result<()> {
        let (source, codec, root) = (self.source, &self.source.codec, self.found.root);
        let (generation, mut end, mut known_durable) = (root.name.generation, root.log_from, root.log_until);
        for number in codec.log_numbers(&root) {
            let (copies, mut bad, mut is_unreadable) =
                (codec.log_blocks(root.name, number), Vec::new(), true);
            for at in copies.clone() {
                let bytes = source.read(at)?;
                let block = codec
                    .read_log(&bytes, at)
                    .filter(|&(name, _)| Rules::ALL.continues_log(LogName { generation, number }, name));
                bad.extend(block.is_none().then_some(at));
                known_durable = known_durable.max(block.map_or(0, |(_, durable)| durable));
                is_unreadable &= bytes.is_empty();
            }
            if number == end && bad.len() < copies.count() {
                bad.into_iter()
                    .for_each(|at| self.flaw(at, Part::LogCopy, number));
                end += 1;
            } else if number == end && is_unreadable {
                known_durable = u64::MAX;
            } else if number >= end + codec.log_overshoot() {
                break;
            }
        }
        if end < known_durable {
            self.flaw(codec.log_blocks(root.name, end).start, Part::Log, end);
        }
        self.found.log_end = end;
        Ok(())
    }

    /// The level of the top page is not known.
    fn visit(
        &mut self,
        link: Link,
        level: Option<u8>,
        (from, below): (&[u8], Option<&[u8]>),
        gaps: &mut Vec<Gap>,
    ) -> Result<()> {
        if self.scope == Scope::Glance && self.found.pages() >= GLANCE_PAGES {
            return Ok(());
        }
        let is_possible =
            self.source.codec.places().contains(&link.place) && self.found.places.insert(link.place);
        (self.progress)(self.found.pages() as u64, self.found.root.used.into());
        if is_possible && level == Some(0) && (self.scope == Scope::Skeleton || self.sound.contains(&link)) {
            self.found.leaves.push((from.to_vec(), link));
            return Ok(());
        }
        let fits = |sheet: &Sheet| {
            is_possible && level.is_none_or(|level| level == sheet.level()) && has_valid_rows(sheet)
        };
        let rows = || Part::Rows(from.to_vec(), below.map(<[u8]>::to_vec));
        match self.source.page(link)?.filter(fits) {
            None if level == Some(0) || self.found.root.used == 1 => self.page_flaw(link, rows()),
            None => gaps.push(Gap { link, rows: rows() }),
            Some(sheet) if sheet.level() == 0 => self.found.leaves.push((from.to_vec(), link)),
            Some(sheet) => {
                let bounds = || sheet.children().skip(1).map(|(key, _)| key);
                let ranges = [from]
                    .into_iter()
                    .chain(bounds())
                    .zip(bounds().map(Some).chain([below]));
                for ((_, child), range) in sheet.children().zip(ranges) {
                    self.visit(child, Some(sheet.level() - 1), range, gaps)?;
                }
            }
        }
        Ok(())
    }

    /// Finds the leaves below damaged inner pages: the map has their places, and no link leads there.
    fn bridge(&mut self, gaps: Vec<Gap>, map: Option<&[u8]>) -> Result<()> {
        let has_orphans = !gaps.is_empty() && self.scope != Scope::Glance;
        gaps.into_iter()
            .for_each(|Gap { link, rows }| self.page_flaw(link, map.map_or(rows, |_| Part::Inner)));
        let (codec, Some(map)) = (&self.source.codec, map.filter(|_| has_orphans)) else {
            return Ok(());
        };
        let zones = HashSet::<u32>::from_iter(codec.zones(map));
        for place in codec.taken(map).filter(|place| !zones.contains(place)) {
            if !self.found.places.insert(place) {
                continue;
            }
            (self.progress)(self.found.pages() as u64, self.found.root.used.into());
            match self
                .source
                .page_at(place)?
                .filter(|(sheet, _)| has_valid_rows(sheet))
            {
                Some((sheet, link)) if sheet.level() == 0 => self
                    .found
                    .leaves
                    .extend(sheet.rows().next().map(|(key, _)| (key.to_vec(), link))),
                Some(_) => {}
                None => self.flaw(codec.page_block(place), Part::Rows(Vec::new(), None), 0),
            }
        }
        self.found.leaves.sort_by(|one, other| one.0.cmp(&other.0));
        Ok(())
    }

    fn add_reported(&mut self) {
        let place = self.found.root.damaged;
        let was_read = self.scope == Scope::Everything
            || (self.scope == Scope::Glance && self.found.places.contains(&place));
        if place != 0 && !was_read {
            self.flaw(self.source.codec.page_block(place), Part::Reported, 0);
        }
    }
}

fn has_valid_rows(sheet: &Sheet) -> bool {
    sheet.level() > 0 || sheet.rows().all(|(key, value)| Row::decode(key, value).is_some())
}
