//! Edits the rows of a [`Draft`], the in-memory version of the B+tree that offline tools work on.
//!
//! Its main job is to run core's [`Mender`], which makes keys, leases and value chunks consistent with
//! each other after some rows were lost. A `Sheet` is a page's content.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashSet};
use std::ops::Bound;

use ostrakon_core::store::PRIVATE_SLOTS;
use ostrakon_core::store::tools::{
    Candidate, Link, Mended, Mender, PrivatePart, Row, RowVisitor, Rows, Sheet, Tail,
};

use super::draft::{DraftPage, pack};
use super::leaves::Leaves;
use super::long_keys;
use super::{Draft, Flaw, Loss, Result, Source, StoreError};

/// A leaf holds chunks of at most this many values.
const LONG_VALUES_PER_LEAF: usize = 13;

/// How many long values one pass can match with their owners: 96 MiB of memory.
const CANDIDATES_MAX: usize = 1 << 22;

/// The new value of each row that may change. `None` removes the row.
type Edits = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// The rows of a draft, with the edits so far.
pub(super) struct EditedRows<'a> {
    pub(super) stored: Leaves<'a>,
    flaws: &'a [Flaw],
    edits: Edits,
}

impl<'a> EditedRows<'a> {
    pub(super) fn new(source: &'a Source<'a>, draft: &'a Draft, flaws: &'a [Flaw]) -> Self {
        Self {
            stored: Leaves::new(source, draft),
            flaws,
            edits: Edits::new(),
        }
    }
}

impl Rows for EditedRows<'_> {
    type Error = StoreError;

    fn first_from(&mut self, from: &[u8], visit: RowVisitor<'_>) -> Result<()> {
        let mut from = Cow::Borrowed(from);
        loop {
            let stored = self
                .stored
                .row_from(&from)?
                .map(|(key, value)| (key, Some(value)));
            let mut later_edits = (self.edits).range::<[u8], _>((Bound::Included(&*from), Bound::Unbounded));
            let edited = later_edits
                .next()
                .map(|(key, value)| (&key[..], value.as_deref()));

            // On equal keys `min_by_key` returns the first, so an edit overrides the stored row.
            match edited.into_iter().chain(stored).min_by_key(|&(key, _)| key) {
                // The row is removed, so continue at the smallest key after it.
                Some((removed, None)) => from = Cow::Owned([removed, &[0]].concat()),
                Some((key, Some(value))) => break visit(key, value),
                None => break,
            }
        }
        Ok(())
    }

    fn set(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        self.edits.insert(key.to_vec(), value.map(<[u8]>::to_vec));
        Ok(())
    }

    fn may_be_lost(&self, first: &[u8], last: &[u8]) -> bool {
        self.flaws.iter().any(|flaw| flaw.kind.overlaps(first, last))
    }
}

/// Repairs the rows, and records the losses in the draft. Orphaned chunks are only listed as its garbage.
pub(super) fn repair_rows(source: &Source<'_>, flaws: &[Flaw], draft: &mut Draft) -> Result<()> {
    let counters = draft.checkpoint.counters;
    let mut losses = Vec::new();
    let mut rows = EditedRows::new(source, draft, flaws);
    let mut candidates =
        vec![Candidate::default(); (draft.leaves.len() * LONG_VALUES_PER_LEAF).clamp(1, CANDIDATES_MAX)];

    let [first, last] = [0, PRIVATE_SLOTS].map(|slot| PrivatePart::key(slot, 0));
    if counters.private_version > 0 && rows.may_be_lost(&first, &last) {
        losses.push(Loss::PrivateValues);
    }
    if rows.may_lack_leases() {
        losses.push(Loss::Leases);
    }

    let mut row_repair = Mender::new(counters.clock);
    let mut lost_tails: HashSet<Vec<u8>> = HashSet::new();
    let history_bytes = loop {
        match row_repair.step(&mut rows, &mut candidates)? {
            Mended::More => {}
            // A *tail* is the last row of a long key, and lacks the key's beginning. The full keys are
            // looked up after the loop.
            Mended::LostValue if Tail::of(row_repair.row()).is_some() => {
                lost_tails.insert(row_repair.row().to_vec());
            }
            Mended::LostValue => losses.push(Loss::Value(row_repair.key().to_vec())),
            Mended::LostLeaseTime(lease) => losses.push(Loss::LeaseTime(lease)),
            Mended::LostPrivate(slot) => losses.push(Loss::Private(slot)),
            Mended::Done(history_bytes) => break history_bytes,
        }
    };

    if !lost_tails.is_empty() {
        let keys = long_keys::keys_of(&mut EditedRows::new(source, draft, flaws), &lost_tails)?;
        losses.extend(keys.into_iter().map(Loss::Value));
        long_keys::repair(&mut rows)?;
    }

    let mut edits = rows.edits;
    // One lost leaf can orphan chunks in more leaves than one checkpoint has pages for. So their removal is
    // deferred to `commit_without_garbage`, which can use several checkpoints.
    draft.garbage = Vec::new();
    edits.retain(|row, value| {
        let is_garbage = value.is_none() && matches!(Row::decode(row, &[]), Some(Row::Chunk(..)));
        if is_garbage {
            draft.garbage.push(row.clone());
        }
        !is_garbage
    });

    draft.checkpoint.counters.history_bytes = history_bytes;
    // 0 means unknown, so the next leader recounts the usage.
    draft.checkpoint.charged_bytes = 0;
    draft.losses.extend(losses);
    apply(source, draft, edits)
}

/// Removes these rows.
pub(super) fn remove(source: &Source<'_>, draft: &mut Draft, rows: &[Vec<u8>]) -> Result<()> {
    apply(
        source,
        draft,
        rows.iter().map(|row| (row.clone(), None)).collect(),
    )
}

/// Repairs the tries of long keys. This precedes log replay, whose deletions must find every key.
pub(super) fn repair_branches(source: &Source<'_>, flaws: &[Flaw], draft: &mut Draft) -> Result<()> {
    // Ignore flaws that cover all keys: their own report already says that any key may be lost.
    let flaws: Vec<_> = flaws
        .iter()
        .filter(|flaw| flaw.kind.keys() != Some((&[], None)))
        .cloned()
        .collect();

    let mut rows = EditedRows::new(source, draft, &flaws);
    let prefixes = long_keys::repair(&mut rows)?;
    let edits = rows.edits;
    draft.losses.extend(prefixes.into_iter().map(Loss::LongKeys));
    apply(source, draft, edits)
}

/// Moves the rows of these leaves into the draft.
pub(super) fn merge_orphans(source: &Source<'_>, orphans: &[Link], draft: &mut Draft) -> Result<()> {
    let mut edits = Edits::new();
    for &link in orphans {
        let page = DraftPage::Stored(link).read(source)?;
        edits.extend(
            page.rows()
                .map(|(key, value)| (key.to_vec(), Some(value.to_vec()))),
        );
    }

    if draft.leaves.is_empty() {
        draft
            .leaves
            .push((Vec::new(), DraftPage::New(Box::new(Sheet::new(0)))));
    }
    apply(source, draft, edits)
}

/// Removes a private value: the etcd gateway's metadata outside the key space. Returns whether the slot
/// had one.
pub(super) fn clear_private(source: &Source<'_>, draft: &mut Draft, slot: u8) -> Result<bool> {
    let [first, end] = [slot, slot + 1].map(|slot| PrivatePart::key(slot, 0));
    let mut edits = Edits::new();
    for (_, leaf) in draft.leaves.iter().take(draft.leaf_of(&end) + 1) {
        let page = leaf.read(source)?;
        let parts = page
            .rows()
            .filter(|(key, _)| (&first[..]..&end[..]).contains(key));
        edits.extend(parts.map(|(key, _)| (key.to_vec(), None)));
    }
    if edits.is_empty() {
        return Ok(false);
    }

    // The change counts as a record, so that every cached copy of the private values is stale.
    draft.checkpoint.counters.applied += 1;
    draft.checkpoint.counters.private_version = draft.checkpoint.counters.applied;
    apply(source, draft, edits).map(|()| true)
}

/// Replaces the leaves that the edits really change. Works backwards, so that earlier indices stay valid.
fn apply(source: &Source<'_>, draft: &mut Draft, mut edits: Edits) -> Result<()> {
    while let Some(index) = edits.keys().next_back().map(|last| draft.leaf_of(last)) {
        let (from, leaf) = &draft.leaves[index];
        // The first leaf takes all rows below the second, whatever its own bound says.
        let own = edits.split_off(if index == 0 { &[][..] } else { from });
        let page = leaf.read(source)?;
        let mut rows: Edits = page
            .rows()
            .map(|(key, value)| (key.to_vec(), Some(value.to_vec())))
            .collect();

        if own.iter().any(|(key, value)| rows.get(key) != Some(value)) {
            rows.extend(own);
            draft.leaves.splice(
                index..=index,
                pack(0, rows.into_iter().filter_map(|(key, value)| Some((key, value?)))),
            );
        }
    }
    Ok(())
}
