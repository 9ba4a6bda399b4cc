//! Traverses and repairs long keys, for offline export and repair.
//!
//! A key that is too long for one B+tree row is stored as a path through a trie. A *branch* row holds one
//! segment and leads to a *node*, a group of rows with a common prefix. The key's last row holds its
//! value. A branch that several keys share has a backup copy.
//!
//! All nodes below a branch sort between the branch and its backup. Before replaying the log, repair
//! restores branches, backups and attachments, and removes unreachable rows. `verify` and `repair` print
//! the prefix of each node that may have lost keys (the field `prefix` with `--json`).

use std::collections::HashSet;

use ostrakon_core::store::tools::{
    COPIES, NODES, Row, Rows, Tail, attachment_rows, branch_bytes, copy_of, node_below,
};
use ostrakon_core::store::{KEY_BYTES_MAX, LeaseId};

use super::row_repair::EditedRows;
use super::{Result, StoreError};

/// A cursor over the rows with a given prefix. It tolerates edits between steps.
struct Scan {
    prefix_bytes: usize,
    from: Vec<u8>,
}

impl Scan {
    fn of(prefix: &[u8]) -> Self {
        Self {
            prefix_bytes: prefix.len(),
            from: prefix.to_vec(),
        }
    }

    fn next(&mut self, rows: &mut EditedRows<'_>) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
        let mut found: Option<(Vec<u8>, Vec<u8>)> = None;
        rows.first_from(&self.from, &mut |row, value| {
            found = row
                .starts_with(&self.from[..self.prefix_bytes])
                .then(|| (row.to_vec(), value.to_vec()));
        })?;
        // A key with a zero byte appended is the smallest key after it.
        Ok(found.inspect(|(row, _)| self.from = [row, &[0][..]].concat()))
    }
}

/// If `branch` is a branch in the key table, visits the keys below it in order. `visit` gets the last
/// row, the full key, and that row's value. `stem` is the part of the key before the branch.
pub(super) fn each_below<E: From<StoreError>>(
    rows: &mut EditedRows<'_>,
    branch: &[u8],
    stem: &[u8],
    visit: &mut impl FnMut(&[u8], &[u8], &[u8]) -> std::result::Result<(), E>,
) -> std::result::Result<(), E> {
    let bytes = match branch_bytes(branch) {
        Some(bytes) if copy_of(branch).is_some() => bytes,
        _ => return Ok(()),
    };

    let stem = [stem, bytes].concat();
    let mut node = Scan::of(&node_below(branch));
    while let Some((row, value)) = node.next(rows)? {
        match branch_bytes(&row) {
            Some(_) => each_below(rows, &row, &stem, visit)?,
            None => visit(&row, &[&stem, &row[node.prefix_bytes..]].concat(), &value)?,
        }
    }
    Ok(())
}

/// The keys that end in these rows.
pub(super) fn keys_of(rows: &mut EditedRows<'_>, tails: &HashSet<Vec<u8>>) -> Result<Vec<Vec<u8>>> {
    let mut keys = Vec::new();
    let mut all = Scan::of(&[]);
    while let Some((row, _)) = all.next(rows)? {
        if Tail::of(&row).is_none() {
            each_below(rows, &row, &[], &mut |tail, key, _| -> Result<()> {
                if tails.contains(tail) {
                    keys.push(key.to_vec());
                }
                Ok(())
            })?;
        }
    }
    Ok(keys)
}

/// The results of traversing all tries.
#[derive(Default)]
struct Traversal {
    /// The row prefixes of the trie nodes that some branch leads to.
    reached: HashSet<Vec<u8>>,
    /// The prefixes under which keys may be lost. None is a prefix of another.
    lost_prefixes: Vec<Vec<u8>>,
}

/// Restores shared branches from their copies, and attaches each long key to its lease. Removes the
/// branches that lead to no row, and the rows that no branch leads to. Returns the prefixes under
/// which keys may be lost.
pub(super) fn repair(rows: &mut EditedRows<'_>) -> Result<Vec<Vec<u8>>> {
    // The branches are restored first. Otherwise the intact keys below a lost one would count as unreachable,
    // and be removed below.
    // The row of a backup copy is the prefix `COPIES`, followed by the branch's own row.
    let mut copies = Scan::of(&COPIES);
    while let Some((copy, _)) = copies.next(rows)? {
        rows.set(&copy[COPIES.len()..], Some(&[]))?;
    }

    let mut traversal = Traversal::default();
    let mut all = Scan::of(&[]);
    while let Some((row, _)) = all.next(rows)? {
        if let (None, Some(head)) = (Tail::of(&row), branch_bytes(&row)) {
            repair_below(rows, &row, head, &mut traversal)?;
        }
    }

    let mut tails = Scan::of(&NODES);
    while let Some((row, _)) = tails.next(rows)? {
        if Tail::of(&row).is_some_and(|tail| !traversal.reached.contains(tail.node)) {
            remove(rows, &row)?;
        }
    }
    Ok(traversal.lost_prefixes)
}

/// Repairs the subtree below a branch, and returns its number of keys.
fn repair_below(
    rows: &mut EditedRows<'_>,
    branch: &[u8],
    stem: &[u8],
    traversal: &mut Traversal,
) -> Result<u64> {
    let mut node = Scan::of(&node_below(branch));
    let mut keys = 0;
    traversal.reached.insert(node.from.clone());

    let is_reported = traversal
        .lost_prefixes
        .last()
        .is_some_and(|prefix| stem.starts_with(prefix));
    // This is an upper bound for all rows of the node.
    let last = [&node.from[..], &[u8::MAX; KEY_BYTES_MAX]].concat();
    if !is_reported && copy_of(branch).is_some() && rows.may_be_lost(&node.from, &last) {
        traversal.lost_prefixes.push(stem.to_vec());
    }

    while let Some((row, value)) = node.next(rows)? {
        if let Some(segment) = branch_bytes(&row) {
            keys += repair_below(rows, &row, &[stem, segment].concat(), traversal)?;
            continue;
        }

        keys += 1;
        if let Some(Row::Key(item, ..)) = Row::decode(&row, &value)
            && item.lease != LeaseId::NONE
        {
            for attachment in attachment_rows(item.lease, &[stem, &row[node.prefix_bytes..]].concat()) {
                traversal
                    .reached
                    .extend(Tail::of(&attachment).map(|tail| tail.node.to_vec()));
                rows.set(&attachment, Some(&[]))?;
            }
        }
    }

    // A branch without keys is removed, and one that several keys share needs its backup copy.
    match (keys, copy_of(branch)) {
        (0, _) => remove(rows, branch)?,
        (2.., Some(copy)) => rows.set(&copy, Some(&[]))?,
        _ => {}
    }
    Ok(keys)
}

/// Removes a row, and its copy if it is a branch.
fn remove(rows: &mut EditedRows<'_>, row: &[u8]) -> Result<()> {
    if let Some(copy) = branch_bytes(row).and_then(|_| copy_of(row)) {
        rows.set(&copy, None)?;
    }
    rows.set(row, None)
}
