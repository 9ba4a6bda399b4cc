//! Restores consistency between tables after rows were lost. Online repair runs it on the leader's tree,
//! and `ostrakon kv repair` on an in-memory copy. It decides only from the surviving rows and the lost
//! ranges, so an interrupted run can be restarted.
//!
//! It first removes incomplete values and restores missing lease rows. It deletes orphaned chunks (parts of
//! long values) last, because removing a key orphans the rest of its value. It sees only the last row of a
//! long key: the offline tool repairs that key's trie branches and lease index rows.

use super::long::names::{NODES, Tail};
use super::private::PrivatePart;
use super::rows::{Lease, SavedResult, Table};
use super::tools::{LongValue, Row};
use crate::store::limits::SERVES_LARGE;
use crate::store::protocol::frames::Outcome;
use crate::store::protocol::request::LeaseId;
use crate::store::tree::{RowKey, set_key, skip_row};

/// The TTL of a lease whose row is lost: ten years, because a shorter guess could expire it early.
const LOST_LEASE_MS: u64 = 10 * 365 * 86_400_000;

/// Takes the key and the value of a row.
pub type RowVisitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]);

/// Access to the surviving rows. A method that fails changes nothing.
pub trait Rows {
    /// Why a row cannot be reached now.
    type Error;

    /// Visits the first row that is not below `from`, if there is one.
    fn first_from(&mut self, from: &[u8], visit: RowVisitor<'_>) -> Result<(), Self::Error>;

    /// Sets the value of a row. `None` removes the row.
    fn set(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), Self::Error>;

    /// Whether a row from `first` to `last` may have been lost. Both are of one table.
    fn may_be_lost(&self, first: &[u8], last: &[u8]) -> bool;

    /// The id of the mount that owns this lease, or the id of the lease if that mount is gone.
    fn holder(&self, lease: LeaseId) -> u64 {
        lease.0
    }

    /// Whether any lease row may be lost, including one that no key refers to.
    fn may_lack_leases(&self) -> bool {
        self.may_be_lost(&Lease::key(LeaseId::NONE), &Lease::key(LeaseId(u64::MAX)))
    }
}

/// The result of a repair step. A loss is reported one step before the change that repairs it, because that
/// change erases the evidence.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mended {
    /// Further steps follow.
    More,
    /// The value of [`Mender::key`] lacks a chunk.
    LostValue,
    /// The row of this lease is lost.
    LostLeaseTime(LeaseId),
    /// The private value in this slot lacks a part.
    LostPrivate(u8),
    /// The tables are consistent. Holds the recounted history size in bytes.
    Done(u64),
}

/// A chunked value, and whether a key or the history references it. Each pass over the rows checks as
/// many values as fit in the caller's buffer.
pub type Candidate = (LongValue, bool);

/// The next step. The first phase visits every row, and returns to `Next` after each. The second removes
/// orphaned chunks, and repeats `Gather`, `FindOwners` and `Purge` for each batch of candidates.
#[derive(Clone, Copy, Debug)]
enum Task {
    /// Validates the next row.
    Next,
    /// Removes the row at the cursor.
    Remove,
    /// Checks that a private value has all its parts. Each must be from the log record `record`, and
    /// `missing` bytes are still to be found.
    Private {
        slot: u8,
        record: u64,
        missing: usize,
    },
    /// Removes the parts of the incomplete private value in this slot.
    RemovePrivate(u8),
    /// Checks that the key at the cursor has all chunks below this index, and then turns to its lease.
    Chunks(LongValue, u16, LeaseId),
    /// Restores the row that lists the cursor's key under its lease.
    Attach(LeaseId),
    /// Checks that the key's lease exists.
    FindLease(LeaseId),
    /// Recreates a lease row with this TTL in milliseconds.
    RestoreLease(LeaseId, u64),
    /// Collects the next batch of candidates from the chunk table.
    Gather,
    /// Marks the candidates that a key or a history row references.
    FindOwners,
    /// Deletes the chunks of unreferenced candidates, from this index on.
    Purge(usize),
    Done,
}

/// The row repair state machine. A step reads one row, and changes at most one.
#[doc(alias = "repair")]
#[derive(Clone, Debug)]
pub struct Mender {
    task: Task,
    /// The number of entries in use in the caller's scratch space.
    candidates: usize,
    /// The size of the history rows that were visited so far.
    history_bytes: u64,
    /// The lease clock, from which restored leases count.
    clock: u64,
    /// The row being checked, or the position from which the next one is searched.
    cursor: RowKey,
}

/// Finds the first row that is not below `from`. Returns its key, and what `read` makes of it.
fn find<R: Rows, T>(
    rows: &mut R,
    from: &[u8],
    mut read: impl FnMut(Row<'_>) -> T,
) -> Result<Option<(RowKey, T)>, R::Error> {
    let mut found = None;
    rows.first_from(from, &mut |key, value| {
        found = RowKey::from_slice(key)
            .ok()
            .zip(Some(read(Row::decode(key, value).unwrap_or(Row::Other))));
    })?;
    Ok(found)
}

fn has<R: Rows>(rows: &mut R, key: &[u8]) -> Result<bool, R::Error> {
    let mut is_present = false;
    rows.first_from(key, &mut |found, _| is_present = found == key)?;
    Ok(is_present)
}

fn put_if_missing<R: Rows>(rows: &mut R, key: &[u8], value: &[u8]) -> Result<(), R::Error> {
    if has(rows, key)? {
        Ok(())
    } else {
        rows.set(key, Some(value))
    }
}

/// Removes one part of the long or private value that begins at this row. Returns whether it had one.
fn remove_part<R: Rows>(rows: &mut R, first: &[u8]) -> Result<bool, R::Error> {
    // The parts of a value differ only in the index at the end of their row keys.
    match find(rows, first, |_| ())? {
        Some((key, ())) if key.starts_with(&first[..first.len() - size_of::<u16>()]) => {
            rows.set(&key, None).map(|()| true)
        }
        _ => Ok(false),
    }
}

impl Mender {
    /// Starts a repair. Restored leases count from this value of the lease clock.
    pub const fn new(clock: u64) -> Self {
        Self {
            task: Task::Next,
            candidates: 0,
            history_bytes: 0,
            clock,
            cursor: RowKey::new(),
        }
    }

    /// The key of the last [`Mended::LostValue`].
    pub fn key(&self) -> &[u8] {
        Table::Keys.within(&self.cursor).unwrap_or_default()
    }

    /// That key's row key, which is all that identifies a long key here.
    pub fn row(&self) -> &[u8] {
        &self.cursor
    }

    /// Runs one step. `scratch` must not be empty, and must be preserved between steps.
    ///
    /// # Errors
    /// Those of `rows`. The step may then be repeated.
    pub fn step<R: Rows>(&mut self, rows: &mut R, scratch: &mut [Candidate]) -> Result<Mended, R::Error> {
        let mut result = Mended::More;
        self.task = match self.task {
            Task::Next => self.validate_next(rows)?,
            Task::Remove => rows.set(&self.cursor, None).map(|()| Task::Next)?,
            Task::Private {
                slot,
                record,
                missing,
            } => self.add_part(rows, slot, record, missing)?.unwrap_or_else(|| {
                result = Mended::LostPrivate(slot);
                Task::RemovePrivate(slot)
            }),
            // Each step removes one part, until none is left.
            Task::RemovePrivate(slot) => {
                let has_removed = remove_part(rows, &PrivatePart::key(slot, 0))?;
                if has_removed { self.task } else { Task::Next }
            }
            // The value is complete. A key with a lease also needs its attachment and the lease's row, but
            // a long key's attachment is left to the offline tool.
            Task::Chunks(_, 0, LeaseId::NONE) => self.advance(Task::Next),
            Task::Chunks(_, 0, lease) if Tail::of(&self.cursor).is_some() => Task::FindLease(lease),
            Task::Chunks(_, 0, lease) => Task::Attach(lease),
            Task::Chunks(name, below, lease) => {
                if has(rows, &name.chunk(below - 1))? {
                    Task::Chunks(name, below - 1, lease)
                } else {
                    // A value with a hole can never be served, so the key goes.
                    result = Mended::LostValue;
                    Task::Remove
                }
            }
            Task::Attach(lease) => {
                put_if_missing(
                    rows,
                    &Table::Attached.key(&[&lease.0.to_be_bytes(), self.key()]),
                    &[],
                )?;
                Task::FindLease(lease)
            }
            Task::FindLease(lease) if lease.is_of_mount() => {
                // The leader finds departed mounts by scanning saved results, so this one needs such a row.
                let saved = SavedResult {
                    ticket: 0,
                    index: 0,
                    outcome: Outcome::default(),
                };
                put_if_missing(rows, &SavedResult::key(rows.holder(lease), 0), &saved.to_bytes())?;
                self.advance(Task::Next)
            }
            Task::FindLease(lease) => {
                let row = Lease::key(lease);
                if has(rows, &row)? {
                    self.advance(Task::Next)
                } else if rows.may_be_lost(&row, &row) {
                    result = Mended::LostLeaseTime(lease);
                    Task::RestoreLease(lease, LOST_LEASE_MS)
                } else {
                    // Log replay revoked the lease, but missed this key. Let it expire again at once.
                    Task::RestoreLease(lease, 0)
                }
            }
            Task::RestoreLease(lease, time_ms) => {
                let value = Lease {
                    time_ms,
                    term: 0,
                    renewed: self.clock,
                };
                rows.set(&Lease::key(lease), Some(&value.to_bytes()))?;
                self.advance(Task::Next)
            }
            Task::Gather => self.gather(rows, scratch)?,
            Task::FindOwners => self.find_owner(rows, &mut scratch[..self.candidates])?,
            Task::Purge(index) => self.purge(rows, &scratch[..self.candidates], index)?,
            Task::Done => return Ok(Mended::Done(self.history_bytes)),
        };
        Ok(result)
    }

    /// Moves the cursor past its row, and returns the next task.
    fn advance(&mut self, then: Task) -> Task {
        skip_row(&mut self.cursor);
        then
    }

    /// Moves the cursor to the next row, and chooses its check. After the last row, the second phase
    /// begins.
    fn validate_next<R: Rows>(&mut self, rows: &mut R) -> Result<Task, R::Error> {
        // Each row yields the check that it needs, if any, and its share of the history's size.
        let found = find(rows, &self.cursor, |row| match row {
            Row::Key(item, name, chunks) => (Some(Task::Chunks(name, chunks, item.lease)), 0),
            Row::Private(
                slot,
                _,
                PrivatePart {
                    record, value_bytes, ..
                },
            ) => (
                Some(Task::Private {
                    slot,
                    record,
                    missing: value_bytes as usize,
                }),
                0,
            ),
            Row::Change(_, bytes) => (None, bytes),
            _ => (None, 0),
        })?;
        let Some((key, (task, history_bytes))) = found else {
            self.cursor = Table::Chunks.key(&[]);
            return Ok(Task::Gather);
        };

        self.cursor = key;
        self.history_bytes += history_bytes;
        // A results row whose key ends after the client's id is that client's session.
        Ok(match Table::Results.number(&self.cursor) {
            // End the session: without its saved results, a retry could be applied twice (S8).
            Some((client, [])) if rows.may_be_lost(&self.cursor, &SavedResult::key(client, u8::MAX)) => {
                Task::Remove
            }
            _ => task.unwrap_or_else(|| self.advance(Task::Next)),
        })
    }

    /// Checks the next part of a private value. `None` if the value is incomplete or inconsistent.
    fn add_part<R: Rows>(
        &mut self,
        rows: &mut R,
        slot: u8,
        record: u64,
        missing: usize,
    ) -> Result<Option<Task>, R::Error> {
        let found = find(rows, &self.cursor, |row| match row {
            Row::Private(found_in, _, part) if found_in == slot => Some((part.record, part.bytes.len())),
            _ => None,
        })?;
        // The slot has no further part, so the value is complete only if no bytes are missing.
        let Some((key, Some((found_in, bytes)))) = found else {
            return Ok((missing == 0).then_some(Task::Next));
        };

        self.cursor = key;
        // The parts belong to two different updates.
        if found_in != record {
            return Ok(None);
        }
        Ok(missing.checked_sub(bytes).map(|missing| {
            self.advance(Task::Private {
                slot,
                record,
                missing,
            })
        }))
    }

    /// Adds the next chunked value to the batch. If there is none or the batch is full, ends the batch.
    fn gather<R: Rows>(&mut self, rows: &mut R, scratch: &mut [Candidate]) -> Result<Task, R::Error> {
        let found = find(rows, &self.cursor, |row| match row {
            Row::Chunk(name, _) => Some(name),
            _ => None,
        })?;
        if let (Some((_, Some(name))), Some(free)) = (found, scratch.get_mut(self.candidates)) {
            *free = (name, false);
            self.candidates += 1;
            // Skip the other chunks of this value.
            self.cursor = name.chunk(u16::MAX);
            return Ok(self.advance(Task::Gather));
        }

        // A chunk does not name its key, so only a pass over all keys and history can prove it orphaned.
        // The rows of long keys sort before the keys table, and must be included.
        set_key(
            &mut self.cursor,
            &[if SERVES_LARGE { &NODES } else { Table::KEYS }],
        );
        Ok(if self.candidates == 0 {
            Task::Done
        } else {
            Task::FindOwners
        })
    }

    /// Visits one row, and marks the candidate that it refers to. The candidates were gathered in row
    /// order, so they are sorted.
    fn find_owner<R: Rows>(&mut self, rows: &mut R, candidates: &mut [Candidate]) -> Result<Task, R::Error> {
        let found = find(rows, &self.cursor, |row| {
            // A history row owns the chunks of the value that it replaced.
            if let Row::Key(_, name, 1..) | Row::Change(name, _) = row
                && let Ok(index) = candidates.binary_search_by_key(&name, |candidate| candidate.0)
            {
                candidates[index].1 = true;
            }
        })?;
        let Some((key, ())) = found else {
            return Ok(Task::Purge(0));
        };

        // Chunks own nothing, so jump over their table.
        self.cursor = match Table::Chunks.within(&key) {
            Some(_) => Table::History.key(&[]),
            None => key,
        };
        Ok(self.advance(Task::FindOwners))
    }

    /// Removes one chunk of an orphaned candidate, or moves on. The next batch starts after the last one.
    fn purge<R: Rows>(
        &mut self,
        rows: &mut R,
        candidates: &[Candidate],
        index: usize,
    ) -> Result<Task, R::Error> {
        let (name, has_owner) = candidates[index];
        if !has_owner && remove_part(rows, &name.chunk(0))? {
            Ok(Task::Purge(index))
        } else if index + 1 < candidates.len() {
            Ok(Task::Purge(index + 1))
        } else {
            self.candidates = 0;
            self.cursor = name.chunk(u16::MAX);
            Ok(self.advance(Task::Gather))
        }
    }
}
