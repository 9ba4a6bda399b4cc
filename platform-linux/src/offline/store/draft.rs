//! A *draft* is the content of a store with its log applied, and without its flaws. It keeps the
//! leaves of the device where it can.

use std::collections::HashSet;
use std::fmt;

use ostrakon_core::store::tools::{Codec, Link, LongValue, Placed, Root, Row, Sheet};
use ostrakon_core::store::{Item, LeaseId};

use super::mend::mend;
use super::replay::replay;
use super::survey::newest_root;
use super::{Part, Result, Scope, Source, StoreError, Survey};
use crate::offline::change::ChangeError;
use crate::untrusted::printable;

/// More records than any log holds. After a lost log, no revision or id that it had comes again.
const LOG_RECORDS_MAX: u64 = 1 << 21;

/// What damage costs, besides the keys in damaged pages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Loss {
    ChangesAfter(u64),
    /// A key whose long value lacks a part.
    Value(Vec<u8>),
    LeaseTime(LeaseId),
    Leases,
    History,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ChangesAfter(revision) => write!(f, "the changes after revision {revision}"),
            Self::Value(key) => write!(f, "key {}, whose value lacks a part", printable(key)),
            Self::LeaseTime(id) => write!(
                f,
                "the time of lease {:x}, which now lasts until `ostrakon kv lease revoke`",
                id.0
            ),
            Self::Leases => f.write_str("the leases in that page that have no key left, if there were any"),
            Self::History => f.write_str("the history: older revisions count as compacted"),
        }
    }
}

#[derive(Clone, Debug)]
pub(super) enum Leaf {
    Stored(Link),
    New(Box<Sheet>),
}

/// Pages in their order, each with the lowest key that it may have.
pub(super) type Leaves = Vec<(Vec<u8>, Leaf)>;

#[derive(Debug)]
pub(crate) struct Draft {
    pub(super) root: Root,
    pub(super) leaves: Leaves,
    pub(crate) losses: Vec<Loss>,
}

impl Draft {
    /// The draft has the root of a new generation, whose log is empty.
    pub(crate) fn of(source: &mut Source<'_>, survey: &Survey) -> Result<Self> {
        let draft = Self::replayed(source, survey);
        source.changes.clear();
        let draft = draft.and_then(|draft| draft.mended(source, survey));
        // A leader that has gone on may have reused any block that was read.
        if newest_root(source)? != survey.root {
            return Err(ChangeError::Changed.into());
        }
        draft
    }

    fn replayed(source: &mut Source<'_>, survey: &Survey) -> Result<Self> {
        if source.is_closed {
            // The interrupted command has applied the log.
            return Ok(Self::as_found(survey));
        }
        if !survey.flaws.is_empty() {
            cover_flaws(source, survey)?;
        }
        replay(source)?;
        let mut draft = Self::as_found(&Survey::settled(source, Scope::Skeleton, &mut |_, _| {})?);
        for (_, leaf) in &mut draft.leaves {
            if matches!(leaf, Leaf::Stored(link) if source.changes.contains_key(&source.codec.page_block(link.place)))
            {
                *leaf = Leaf::New(Box::new(leaf.read(source)?));
            }
        }
        Ok(draft)
    }

    fn as_found(survey: &Survey) -> Self {
        let leaves = survey
            .leaves
            .iter()
            .map(|(from, link)| (from.clone(), Leaf::Stored(*link)));
        Self {
            root: survey.root,
            leaves: leaves.collect(),
            losses: Vec::new(),
        }
    }

    fn mended(mut self, source: &Source<'_>, survey: &Survey) -> Result<Self> {
        let (root, counters) = (survey.root, &mut self.root.counters);
        if survey.flaws.iter().any(|flaw| flaw.part == Part::Log) {
            self.losses.push(Loss::ChangesAfter(counters.revision));
            counters.revision += LOG_RECORDS_MAX;
            counters.applied += LOG_RECORDS_MAX;
            counters.last_lease += if counters.last_lease > 0 {
                LOG_RECORDS_MAX
            } else {
                0
            };
        }
        if survey.flaws.iter().any(|flaw| flaw.part.loses_data()) {
            // No change tells a watch of the loss. So each watch must fail, and read the keys again.
            counters.revision += 1;
            (counters.compacted, counters.swept) = (counters.revision, counters.revision);
            mend(source, &survey.flaws, &mut self)?;
            self.losses.push(Loss::History);
        }
        (
            self.root.name.seq,
            self.root.log_from,
            self.root.log_until,
            self.root.damaged,
        ) = (root.name.seq + 1, 0, 0, 0);
        Ok(self)
    }

    pub(crate) const fn revision(&self) -> u64 {
        self.root.counters.revision
    }

    /// The index of the leaf that a row belongs to.
    pub(super) fn leaf_of(&self, row: &[u8]) -> usize {
        self.leaves
            .partition_point(|(from, _)| &from[..] <= row)
            .saturating_sub(1)
    }

    /// Calls `take` for each key, with its whole value.
    pub(crate) fn each_key<E: From<StoreError>>(
        &self,
        source: &Source<'_>,
        mut take: impl FnMut(&Item<'_>, &[u8]) -> std::result::Result<(), E>,
    ) -> std::result::Result<(), E> {
        for (_, leaf) in &self.leaves {
            for (key, value) in leaf.read(source)?.rows() {
                match Row::decode(key, value) {
                    Some(Row::Key(item, _, 0)) => take(&item, item.value)?,
                    Some(Row::Key(item, name, chunks)) => {
                        take(&item, &self.long_value(source, name, chunks)?)?
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    fn long_value(&self, source: &Source<'_>, name: LongValue, chunks: u16) -> Result<Vec<u8>> {
        let (first, last, mut value) = (name.chunk(0), name.chunk(chunks - 1), Vec::new());
        for (_, leaf) in &self.leaves[self.leaf_of(&first)..=self.leaf_of(&last)] {
            let sheet = leaf.read(source)?;
            sheet
                .rows()
                .filter(|(key, _)| (&first[..]..=&last[..]).contains(key))
                .for_each(|(_, chunk)| value.extend(chunk));
        }
        Ok(value)
    }

    /// The new pages, the map and the root, in the order of their writes (S4). No page gets a place
    /// that is `taken`.
    pub(super) fn checkpoint(&self, codec: &Codec, taken: &HashSet<u32>) -> Result<Vec<Placed>> {
        let (mut root, mut level, mut blocks, mut places) =
            (self.root, self.leaves.clone(), Vec::new(), Vec::new());
        let mut free = codec.places().filter(|place| !taken.contains(place));
        if level.is_empty() {
            level.push((Vec::new(), Leaf::New(Box::new(Sheet::new(0)))));
        }
        for above in 1.. {
            let mut links = Vec::new();
            for (from, page) in level {
                root.tree = match page {
                    Leaf::Stored(link) => link,
                    Leaf::New(sheet) => {
                        let (block, link) =
                            codec.page(*sheet, free.next().ok_or(StoreError::NoFreePages)?, root.name);
                        blocks.push(block);
                        link
                    }
                };
                places.push(root.tree.place);
                links.push((from, root.tree.to_bytes()));
            }
            if links.len() == 1 {
                break;
            }
            level = pack(above, links);
        }
        root.used = places.len() as u32;
        blocks.extend(codec.map(
            root.name,
            places.into_iter(),
            &mut vec![0; codec.layout().map_bytes()],
        ));
        blocks.extend(codec.root(&root));
        Ok(blocks)
    }
}

impl Leaf {
    /// A survey has read the leaf. So if it is gone, a leader has reused its place.
    pub(super) fn read(&self, source: &Source<'_>) -> Result<Sheet> {
        match self {
            Self::Stored(link) => source.page(*link)?.ok_or(ChangeError::Changed.into()),
            Self::New(sheet) => Ok(Sheet::clone(sheet)),
        }
    }
}

/// Fills new pages of this level with sorted rows.
pub(super) fn pack(level: u8, rows: impl IntoIterator<Item = (Vec<u8>, impl AsRef<[u8]>)>) -> Leaves {
    let mut pages: Vec<(Vec<u8>, Box<Sheet>)> = Vec::new();
    for (key, value) in rows {
        if !pages
            .last_mut()
            .is_some_and(|(_, sheet)| sheet.push(&key, value.as_ref()))
        {
            let mut sheet = Box::new(Sheet::new(level));
            assert!(
                sheet.push(&key, value.as_ref()),
                "a row of a valid page fits into an empty one"
            );
            pages.push((key, sheet));
        }
    }
    pages
        .into_iter()
        .map(|(from, sheet)| (from, Leaf::New(sheet)))
        .collect()
}

/// Changes the store in memory, so that a recovery meets no damage.
fn cover_flaws(source: &mut Source<'_>, survey: &Survey) -> Result<()> {
    let (codec, mut draft) = (source.codec, Draft::as_found(survey));
    (draft.root.log_until, draft.root.damaged) = (survey.log_end, 0);
    source.change(draft.checkpoint(&codec, &survey.places)?);
    let behind_log =
        (survey.log_end..codec.log_numbers(&survey.root).end).take(codec.log_overshoot() as usize + 1);
    source.change(
        behind_log
            .flat_map(|number| codec.log_blocks(survey.root.name, number))
            .map(|at| (at, [0; _])),
    );
    source.change(Codec::LABELS.map(|at| codec.label(at, false)));
    for at in Codec::MARKERS {
        if codec.read_marker(&source.read(at)?, at).is_none() {
            source.change([codec.marker(at, 0)]);
        }
    }
    Ok(())
}
