//! A *draft* is an in-memory version of the store's B+tree, with the write-ahead log applied and corrupt
//! data removed. It refers to unchanged leaves on disk. Exports read it, and `rewrite` commits it.
//!
//! It is built from a [`Survey`], the scan that lists the corrupt blocks. Nothing here writes to the disk,
//! so a command can report what a repair would lose before it changes anything.
//!
//! A [`Sheet`] is a page's content, and a [`Link`] points to the page with the number `place`. The *overlay*
//! holds blocks in memory, which reads of the `Source` see in place of those on disk.

use std::collections::BTreeMap;
use std::fmt;

use ostrakon_core::store::tools::{
    Codec, Counters, Link, LongValue, Placed, PrivatePart, Root, Row, Sheet, Tail, keys_between,
};
use ostrakon_core::store::{IMPORT_SLOT, Item, LeaseId, PRIVATE_SLOTS};
use ostrakon_linux_shim::untrusted::printable;

use super::leaves::Leaves;
use super::logs::Logs;
use super::long_keys;
use super::packing::is_overfull;
use super::replay::{Target, replay};
use super::rewrite::Skip;
use super::row_repair::{EditedRows, merge_orphans, repair_branches, repair_rows};
use super::{Flaw, FlawKind, Result, Scope, Source, StoreError, Survey};
use crate::change::ChangeError;

/// Data lost to corruption, besides the keys in the corrupt pages themselves.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Loss {
    /// The changes after this revision may be missing, because a log block or a checkpoint record is lost.
    ChangesAfter(u64),
    /// The store has later changes, but the surviving log does not prove that it has all of them.
    SomeChangesAfter(u64),
    /// A key whose long value lacks a part.
    Value(Vec<u8>),
    /// A lost page had rows of the long keys with this prefix. Others of them may be intact.
    LongKeys(Vec<u8>),
    /// This lease's time to live. The lease no longer expires.
    LeaseTime(LeaseId),
    /// A lost page may have held leases to which no surviving key refers.
    Leases,
    /// The private value in this slot lacks a part. Private values lie outside the key space, and hold
    /// the etcd gateway's metadata, such as its users or its token signing key.
    Private(u8),
    /// A lost page may have held entire private values.
    PrivateValues,
    /// The MVCC history, which is discarded after any data loss.
    History,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ChangesAfter(revision) => write!(f, "the changes after revision {revision}"),
            Self::SomeChangesAfter(revision) => write!(
                f,
                "possibly some of the changes after revision {revision}, even a part of a transaction"
            ),
            Self::Value(key) => write!(f, "key {}, whose value is incomplete", printable(key)),
            Self::LongKeys(prefix) => {
                write!(
                    f,
                    "the keys in the corrupt page that begin with {}",
                    printable(prefix)
                )
            }
            Self::LeaseTime(id) => write!(
                f,
                "the TTL of lease {:x}, which now never expires; revoke it with `kv lease revoke`",
                id.0
            ),
            Self::Leases => f.write_str("any leases in the corrupt page that have no remaining keys"),
            Self::Private(slot) => write!(
                f,
                "internal record {slot}, which holds users or members of the etcd gateway"
            ),
            Self::PrivateValues => f.write_str("any etcd gateway users and members in the corrupt page"),
            Self::History => f.write_str("the history: older revisions are treated as compacted"),
        }
    }
}

/// A leaf or inner page of the draft.
#[derive(Clone, Debug)]
pub(super) enum DraftPage {
    /// Unchanged, and still on disk.
    Stored(Link),
    /// In memory only. It gets a page number when a checkpoint is built.
    New(Box<Sheet>),
}

/// The pages of one tree level in key order, each with its lower key bound.
pub(super) type TreeLevel = Vec<(Vec<u8>, DraftPage)>;

/// A checkpoint, ready to write. `blocks` is in write order: new pages, the allocation map, and then the
/// checkpoint record's copies (S4).
pub(super) struct Checkpoint {
    pub(super) record: Root,
    pub(super) blocks: Vec<Placed>,
    /// How many of the first `blocks` are pages.
    pub(super) new_pages: usize,
    /// The pages that remain free.
    spare_pages: usize,
}

#[derive(Clone, Debug)]
pub struct Draft {
    /// The checkpoint record to write. `build_checkpoint` fills in its tree pointer and page count.
    pub checkpoint: Root,
    pub(super) leaves: TreeLevel,
    pub losses: Vec<Loss>,
    /// The counters before any skip over lost log records.
    pub(super) kept: Counters,
    /// A leader would run out of pages while it applies the log.
    pub lacked_pages: bool,
    /// The row keys of value chunks that no key or history entry owns. They are still in the leaves, and
    /// only waste space.
    pub(super) garbage: Vec<Vec<u8>>,
}

impl Draft {
    /// Builds the draft, with an empty log. It starts a new [generation](ostrakon_core::store), unless it
    /// resumes an interrupted layout change. Writes nothing to disk.
    pub fn build(source: &mut Source<'_>, survey: &Survey) -> Result<Self> {
        let draft = Self::replayed(source, survey);
        source.overlay.clear();
        let draft = draft.and_then(|draft| draft.repaired(source, survey));

        // If a running leader has checkpointed since the survey, it may have reused any block that was read.
        if survey.is_outdated(source)? {
            return Err(ChangeError::Changed.into());
        }
        draft
    }

    /// Applies the log in the source's in-memory overlay, and copies the changed leaves out of it.
    fn replayed(source: &mut Source<'_>, survey: &Survey) -> Result<Self> {
        if source.is_closed {
            // An upgrade or growth was interrupted. It had applied the log before it locked out leaders.
            return Ok(Self::from_survey(survey));
        }

        let (losses, lacked_pages) = Self::replay_in_overlay(source, survey)?;
        Ok(Self {
            losses,
            lacked_pages,
            ..Self::from_overlay(source, survey)?
        })
    }

    /// Returns the lost long keys, and whether a leader would have run out of pages.
    pub(super) fn replay_in_overlay(source: &mut Source<'_>, survey: &Survey) -> Result<(Vec<Loss>, bool)> {
        let losses = if survey.flaws.is_empty() {
            Vec::new()
        } else {
            mask_flaws(source, survey, &Target::Memory)?
        };
        Ok((losses, replay(source, &mut Target::Memory)?))
    }

    /// The overlay's newest tree. Its changed leaves move out of the overlay, which the caller must then clear.
    pub(super) fn from_overlay(source: &mut Source<'_>, survey: &Survey) -> Result<Self> {
        let mut draft = Self::from_survey(&rescan(source, Scope::WithoutLeaves, survey)?);
        for (_, leaf) in &mut draft.leaves {
            let DraftPage::Stored(link) = leaf else { continue };
            let at = source.codec.page_block(link.place);
            if source.overlay.contains_key(&at) {
                *leaf = DraftPage::New(Box::new(leaf.read(source)?));
                source.overlay.remove(&at);
            }
        }
        Ok(draft)
    }

    /// The surveyed tree, without applying the log.
    pub(super) fn from_survey(survey: &Survey) -> Self {
        let leaves = survey
            .leaves
            .iter()
            .map(|(from, link)| (from.clone(), DraftPage::Stored(*link)));
        Self {
            checkpoint: survey.checkpoint,
            leaves: leaves.collect(),
            losses: Vec::new(),
            kept: survey.checkpoint.counters,
            lacked_pages: false,
            garbage: Vec::new(),
        }
    }

    /// Skips the revisions and log indices that lost log records may have used, and makes the rows
    /// consistent after a loss. Then makes the draft the next checkpoint, with an empty log.
    pub(super) fn repaired(mut self, source: &Source<'_>, survey: &Survey) -> Result<Self> {
        let checkpoint = survey.checkpoint;
        let counters = &mut self.checkpoint.counters;
        if survey
            .flaws
            .iter()
            .any(|flaw| matches!(flaw.kind, FlawKind::Log | FlawKind::Checkpoint))
        {
            let doubtful = survey
                .evidence
                .filter(|evidence| !evidence.proves_all(&checkpoint.counters, counters));

            // The tree of a reconstructed checkpoint may be ahead of its log.
            counters.revision = counters.revision.max(checkpoint.counters.revision);
            self.kept = *counters;
            if let Some(evidence) = doubtful
                && (evidence.whole_revision < counters.revision || !survey.lacks_changes)
            {
                self.losses.push(Loss::SomeChangesAfter(evidence.whole_revision));
            }
            if survey.lacks_changes {
                self.losses.push(Loss::ChangesAfter(counters.revision));
            }

            // Clients may have seen the lost revisions, and may hold them as fencing tokens. They must never
            // be issued again.
            Logs::read(source)?.skip_lost(counters);
        }

        if survey.loses_data() {
            // Lost rows produce no watch events. Compacting the history makes every watch fail instead, so
            // that its client rereads the keys.
            self.discard_history(source, &survey.flaws)?;
        }

        self.checkpoint.name.seq = checkpoint.name.seq + 1;
        self.checkpoint.log_from = 0;
        self.checkpoint.log_until = 0;
        self.checkpoint.damaged = 0;
        self.checkpoint.forget_growth();
        Ok(self)
    }

    /// Makes the surviving rows consistent, and marks all older revisions as compacted.
    fn discard_history(&mut self, source: &Source<'_>, flaws: &[Flaw]) -> Result<()> {
        repair_rows(source, flaws, self)?;
        self.checkpoint
            .counters
            .give_up_history(source.codec.layout().has_private_values());
        self.losses.push(Loss::History);
        Ok(())
    }

    /// For a forced promotion: advances the revision, log index, generation and checkpoint number past
    /// those that the other replica may have used, and discards the MVCC history.
    pub(super) fn advance_counters(&mut self, source: &Source<'_>, skip: Skip) -> Result<()> {
        let Root { counters, name, .. } = &mut self.checkpoint;
        // `skip_to` takes a `last_lease` of 0 to mean format 1, and leaves it alone. In later formats it
        // must advance too, because the other replica may have granted the store's first lease.
        counters.last_lease = counters
            .last_lease
            .max((source.codec.layout().version() > 1).into());
        counters.skip_to(
            counters.revision + skip.revisions,
            counters.applied + skip.revisions,
        );
        name.generation.number += skip.generations;
        name.seq += skip.checkpoints;
        self.discard_history(source, &[])
    }

    pub(crate) const fn revision(&self) -> u64 {
        self.checkpoint.counters.revision
    }

    /// Whether etcd's authentication is enabled.
    pub(crate) const fn is_guarded(&self) -> bool {
        self.checkpoint.counters.is_guarded
    }

    /// The private values that are not empty, with their slots.
    pub fn private_values(&self, source: &Source<'_>) -> Result<Vec<(u8, Vec<u8>)>> {
        let mut values = BTreeMap::<u8, Vec<u8>>::new();
        let [first, last] = [0, PRIVATE_SLOTS].map(|slot| PrivatePart::key(slot, 0));
        Leaves::new(source, self).each_row(&first, &last, |key, value| {
            if let Some(Row::Private(slot @ ..PRIVATE_SLOTS, _, part)) = Row::decode(key, value) {
                values.entry(slot).or_default().extend(part.bytes);
            }
        })?;
        Ok(values.into_iter().collect())
    }

    pub fn has_unfinished_import(&self, source: &Source<'_>) -> Result<bool> {
        let values = self.private_values(source)?;
        Ok(values.iter().any(|&(slot, _)| slot == IMPORT_SLOT))
    }

    /// Loads each leaf whose page number the new layout lacks, so that the next checkpoint moves it.
    pub(super) fn relocate_leaves(&mut self, source: &Source<'_>, new: &Codec) -> Result<()> {
        for (_, leaf) in &mut self.leaves {
            if matches!(leaf, DraftPage::Stored(link) if !new.places().contains(&link.place)) {
                *leaf = DraftPage::New(Box::new(leaf.read(source)?));
            }
        }
        Ok(())
    }

    /// The index of the leaf that a row belongs to.
    pub(super) fn leaf_of(&self, row: &[u8]) -> usize {
        self.leaves
            .partition_point(|(from, _)| &from[..] <= row)
            .saturating_sub(1)
    }

    /// Calls `visit` for each key, with its complete value.
    pub fn each_key<E: From<StoreError>>(
        &self,
        source: &Source<'_>,
        mut visit: impl FnMut(&Item<'_>, &[u8]) -> std::result::Result<(), E>,
    ) -> std::result::Result<(), E> {
        // Chunks lie in the order of their puts, and would displace the keys from a shared cache.
        let mut chunk_leaves = Leaves::new(source, self);
        let mut visit_row = |row: &[u8], key: &[u8], value: &[u8]| match Row::decode(row, value) {
            Some(Row::Key(item, _, 0)) => visit(&Item { key, ..item }, item.value),
            Some(Row::Key(item, name, chunks)) => visit(
                &Item { key, ..item },
                &long_value(&mut chunk_leaves, name, chunks)?,
            ),
            _ => Ok(()),
        };

        // A long key spans several rows of a trie. Those after its first (`Tail`) are reached through
        // `each_below`.
        let mut nodes = EditedRows::new(source, self, &[]);
        for index in (0..self.leaves.len()).filter(|&index| self.may_hold_keys(index)) {
            let leaf = nodes.stored.get(index)?.clone();
            for (row, value) in leaf.rows().filter(|(row, _)| Tail::of(row).is_none()) {
                match Row::decode(row, value) {
                    Some(Row::Key(item, ..)) => visit_row(row, item.key, value)?,
                    _ => long_keys::each_below(&mut nodes, row, &[], &mut visit_row)?,
                }
            }
        }
        Ok(())
    }

    /// Whether this leaf overlaps the table of keys.
    fn may_hold_keys(&self, index: usize) -> bool {
        // The first leaf has all rows below the second, whatever its own bound says.
        let from = if index == 0 {
            &[][..]
        } else {
            &self.leaves[index].0
        };
        let below = self.leaves.get(index + 1).map(|(next, _)| &next[..]);
        keys_between(from, below).is_some()
    }

    /// Whether one checkpoint can write the draft with `spare_pages` left over, and leave enough free
    /// pages for the next leaders to reserve.
    pub(super) fn fits(&self, source: &Source<'_>, survey: &Survey, spare_pages: usize) -> Result<bool> {
        match self.build_checkpoint(source, survey) {
            Ok(built) => Ok(
                built.spare_pages >= spare_pages && !is_overfull(source.codec.layout(), built.record.used)
            ),
            Err(StoreError::NoFreePages) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Builds the tree bottom-up. New pages avoid all that the survey found in use, so the old checkpoint
    /// stays valid until the new one is complete.
    pub(super) fn build_checkpoint(&self, source: &Source<'_>, survey: &Survey) -> Result<Checkpoint> {
        let codec = &source.codec;
        let mut checkpoint = self.checkpoint;
        let mut level = self.leaves.clone();
        let mut blocks = Vec::new();
        let mut page_nos = Vec::new();
        let mut free = survey.unused_pages(codec);

        if level.is_empty() {
            level.push((Vec::new(), DraftPage::New(Box::new(Sheet::new(0)))));
        }
        for parent_level in 1.. {
            let mut links = Vec::new();
            for (from, page) in level {
                // The last page of the last level is the root, so `tree` ends up pointing to it.
                checkpoint.tree = match page {
                    DraftPage::Stored(link) => link,
                    DraftPage::New(content) => {
                        let (block, link) = codec.page(
                            *content,
                            free.next().ok_or(StoreError::NoFreePages)?,
                            checkpoint.name,
                        );
                        blocks.push(block);
                        link
                    }
                };
                page_nos.push(checkpoint.tree.place);
                links.push((from, checkpoint.tree));
            }
            if links.len() == 1 {
                break;
            }
            level = parents(source, survey, parent_level, &links)?;
        }

        checkpoint.used = page_nos.len() as u32;
        let new_pages = blocks.len();
        blocks.extend(codec.map(
            checkpoint.name,
            page_nos.into_iter(),
            &mut vec![0; codec.layout().map_bytes()],
        ));
        // The record comes last, because recovery trusts the pages and the map that it names (S4).
        blocks.extend(codec.root(&checkpoint));
        Ok(Checkpoint {
            record: checkpoint,
            blocks,
            new_pages,
            spare_pages: codec.places().len() - survey.used_places(codec) - new_pages,
        })
    }
}

/// Reassembles a value that is stored in several chunk rows.
fn long_value(leaves: &mut Leaves<'_>, name: LongValue, chunks: u16) -> Result<Vec<u8>> {
    let mut value = Vec::new();
    leaves.each_row(&name.chunk(0), &name.chunk(chunks - 1), |_, chunk| {
        value.extend(chunk)
    })?;
    Ok(value)
}

/// Surveys the store again. Fails if rows are lost that `before` had, because no report would list them.
pub(super) fn rescan(source: &Source<'_>, scope: Scope, before: &Survey) -> Result<Survey> {
    let survey = Survey::scan(source, scope, &mut |_, _| {})?;
    match survey
        .flaws
        .iter()
        .find(|flaw| matches!(flaw.kind, FlawKind::Rows(..)))
    {
        Some(flaw) if !before.loses_data() => Err(StoreError::NeedsRepair(flaw.block)),
        _ => Ok(survey),
    }
}

impl DraftPage {
    /// The page's content. Fails with `Changed` if a stored page is invalid: after a full survey, that
    /// means that a running leader has reused it. After a partial one, the page may also be corrupt.
    pub(super) fn read(&self, source: &Source<'_>) -> Result<Sheet> {
        match self {
            Self::Stored(link) => source.page(*link)?.ok_or(ChangeError::Changed.into()),
            Self::New(page) => Ok(Sheet::clone(page)),
        }
    }
}

/// The inner pages above `children`. Unchanged ones are kept, because a full store may lack the space to
/// copy them all. The root page is always new, so that `rescue` can find it by its checkpoint number.
fn parents(
    source: &Source<'_>,
    survey: &Survey,
    level: u8,
    children: &[(Vec<u8>, Link)],
) -> Result<TreeLevel> {
    let mut pages = TreeLevel::new();
    let mut without_parent = Vec::new();
    let mut rest = children;
    while let [(from, first), others @ ..] = rest {
        // A stored page that has all the children would be the root page, which must be new.
        match unchanged_parent(source, survey, rest)?.filter(|&(_, count)| count < children.len()) {
            Some((parent, count)) => {
                pages.extend(pack(level, without_parent.drain(..)));
                pages.push((from.clone(), DraftPage::Stored(parent)));
                rest = &rest[count..];
            }
            None => {
                without_parent.push((from.clone(), first.to_bytes()));
                rest = others;
            }
        }
    }
    pages.extend(pack(level, without_parent));
    Ok(pages)
}

/// The stored page whose children are exactly the first ones of `children`, and their number.
fn unchanged_parent(
    source: &Source<'_>,
    survey: &Survey,
    children: &[(Vec<u8>, Link)],
) -> Result<Option<(Link, usize)>> {
    let Some(&parent) = survey.parents.get(&children[0].1) else {
        return Ok(None);
    };
    let Some(page) = source.page(parent)? else {
        return Ok(None);
    };

    let count = page.children().count();
    let expected = children.iter().take(count).map(|(from, link)| (&from[..], *link));
    // The first child is known to match, because the page was looked up as its parent.
    Ok(page
        .children()
        .skip(1)
        .eq(expected.skip(1))
        .then_some((parent, count)))
}

/// Fills new pages of this level with sorted rows.
pub(super) fn pack(level: u8, rows: impl IntoIterator<Item = (Vec<u8>, impl AsRef<[u8]>)>) -> TreeLevel {
    let mut pages: Vec<(Vec<u8>, Box<Sheet>)> = Vec::new();
    for (mut key, value) in rows {
        if !pages
            .last_mut()
            .is_some_and(|(_, page)| page.push(&key, value.as_ref()))
        {
            let mut page = Box::new(Sheet::new(level));
            assert!(
                page.push(&key, value.as_ref()),
                "a row of a valid page fits into an empty one"
            );
            // The shortest separator between two leaves saves space in their parent.
            let before = match pages.last() {
                Some((_, leaf)) if level == 0 => leaf.rows().last(),
                _ => None,
            };
            let shared = before.map_or(key.len(), |(last, _)| {
                last.iter()
                    .zip(&key)
                    .take_while(|(one, other)| one == other)
                    .count()
            });
            key.truncate(shared + 1);
            pages.push((key, page));
        }
    }
    pages
        .into_iter()
        .map(|(from, page)| (from, DraftPage::New(page)))
        .collect()
}

/// Patches the in-memory overlay, so that log replay meets no corrupt block. Returns the lost long keys.
pub(super) fn mask_flaws(source: &mut Source<'_>, survey: &Survey, target: &Target<'_>) -> Result<Vec<Loss>> {
    let codec = source.codec;
    let mut draft = Draft::from_survey(survey);
    draft.checkpoint.log_until = survey.log_end;
    draft.checkpoint.damaged = 0;
    // The next leader recounts the usage, because rows may be lost.
    draft.checkpoint.charged_bytes = 0;

    merge_orphans(source, &survey.orphans, &mut draft)?;
    if codec.layout().is_large() && survey.loses_data() {
        repair_branches(source, &survey.flaws, &mut draft)?;
    }

    let highest = source.highest_generation()?;
    // Blank all checkpoint records, allocation maps and labels (which hold the layout), so that recovery
    // sees only those written below.
    let stale = codec.root_blocks().chain(codec.map_slots()).chain(Codec::LABELS);
    source.write_overlay(stale.map(|at| (at, [0; _])));

    let checkpoint = match (draft.build_checkpoint(source, survey), target) {
        // In memory, every page except the surviving leaves can be reused.
        (Err(StoreError::NoFreePages), Target::Memory) => {
            let mut kept = Survey::default();
            kept.used_pages
                .extend(draft.leaves.iter().filter_map(|(_, leaf)| match leaf {
                    DraftPage::Stored(link) => Some(link.place),
                    DraftPage::New(_) => None,
                }));
            draft.build_checkpoint(source, &kept)?
        }
        (checkpoint, _) => checkpoint?,
    };
    source.write_overlay(checkpoint.blocks);

    // Blank the blocks after the log's valid end, or recovery would take them as proof of lost records.
    let past_log_end =
        (survey.log_end..codec.log_numbers(&survey.checkpoint).end).take(codec.log_overshoot() as usize + 1);
    source.write_overlay(
        past_log_end
            .flat_map(|number| codec.log_blocks(survey.checkpoint.name, number))
            .map(|at| (at, [0; _])),
    );

    // Supply valid labels and epoch records.
    source.write_overlay(codec.label_blocks().map(|at| codec.label(at, false)));
    source.write_overlay(Codec::MARKERS.map(|at| codec.marker(at, highest)));
    Ok(draft.losses)
}
