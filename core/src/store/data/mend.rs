//! Makes the rows agree with one another, after some were lost. A leader runs this on its tree, and
//! `ostrakon kv repair` on its draft. A run that was interrupted can begin again.
//!
//! The mender sees only the last row of a long key. `ostrakon kv repair` mends its branches and attachments.

use super::long::names::{NODES, Tail};
use super::private::PrivatePart;
use super::rows::{Kept, Lease, Table};
use super::tools::{LongValue, Row};
use crate::store::limits::SERVES_LARGE;
use crate::store::protocol::frames::Outcome;
use crate::store::protocol::request::LeaseId;
use crate::store::tree::{RowKey, pass, set_key};

/// A lease whose row is lost gets ten years, because any shorter time could end it early.
const LOST_LEASE_MS: u64 = 10 * 365 * 86_400_000;

/// Takes the key and the value of a row.
pub type RowVisitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]);

/// The rows that are left. A method that fails changes no row.
pub trait Rows {
    /// Why a row cannot be reached now.
    type Error;

    /// Visits the first row that is not below `from`, if there is one.
    fn first_from(&mut self, from: &[u8], visit: RowVisitor<'_>) -> Result<(), Self::Error>;

    /// Sets the value of a row. `None` removes the row.
    fn set(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), Self::Error>;

    /// Whether a row from `first` to `last` may have been lost. Both are of one table.
    fn may_be_lost(&self, first: &[u8], last: &[u8]) -> bool;

    /// The rid of the mount that has this lease, or the id of the lease if that mount is gone.
    fn holder(&self, lease: LeaseId) -> u64 {
        lease.0
    }

    /// Whether a lease may have been lost, of which no key tells.
    fn may_lack_leases(&self) -> bool {
        self.may_be_lost(&Lease::key(LeaseId::NONE), &Lease::key(LeaseId(u64::MAX)))
    }
}

/// The result of a step. The next step makes the change that belongs to a loss.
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
    /// All rows agree. The history has so many bytes.
    Done(u64),
}

/// A long value, and whether a key or the history owns it. Each pass over the rows finds the owners
/// of as many values as the caller has room for.
pub type Candidate = (LongValue, bool);

#[derive(Clone, Copy, Debug)]
enum Task {
    /// Judges the next row.
    Next,
    /// Removes the row at the cursor.
    Remove,
    /// Adds up the parts of a private value.
    Private {
        slot: u8,
        record: u64,
        missing: usize,
    },
    RemovePrivate(u8),
    /// The key at the cursor needs the chunks below this index.
    Chunks(LongValue, u16, LeaseId),
    Attach(LeaseId),
    FindLease(LeaseId),
    /// With its time in milliseconds.
    RestoreLease(LeaseId, u64),
    /// Lists the next long values that have chunks.
    Gather,
    FindOwners,
    /// Removes the chunks of the candidates without an owner, from this one on.
    Purge(usize),
    Done,
}

/// The position of the work. A step reads one row, and changes one at most.
#[derive(Clone, Debug)]
pub struct Mender {
    task: Task,
    candidates: usize,
    history_bytes: u64,
    clock: u64,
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
    let mut is_there = false;
    rows.first_from(key, &mut |found, _| is_there = found == key)?;
    Ok(is_there)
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
    match find(rows, first, |_| ())? {
        Some((key, ())) if key.starts_with(&first[..first.len() - size_of::<u16>()]) => {
            rows.set(&key, None).map(|()| true)
        }
        _ => Ok(false),
    }
}

impl Mender {
    /// Restored leases begin at this time of the store's clock.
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

    /// The row of that key. A long key has no other name here.
    pub fn row(&self) -> &[u8] {
        &self.cursor
    }

    /// Does one step. `room` is not empty, and stays untouched between the steps.
    ///
    /// # Errors
    /// Those of `rows`. The step may then be repeated.
    pub fn step<R: Rows>(&mut self, rows: &mut R, room: &mut [Candidate]) -> Result<Mended, R::Error> {
        let mut mended = Mended::More;
        self.task = match self.task {
            Task::Next => self.judge_next(rows)?,
            Task::Remove => rows.set(&self.cursor, None).map(|()| Task::Next)?,
            Task::Private {
                slot,
                record,
                missing,
            } => self.add_part(rows, slot, record, missing)?.unwrap_or_else(|| {
                mended = Mended::LostPrivate(slot);
                Task::RemovePrivate(slot)
            }),
            Task::RemovePrivate(slot) if remove_part(rows, &PrivatePart::key(slot, 0))? => self.task,
            Task::RemovePrivate(_) => Task::Next,
            Task::Chunks(_, 0, LeaseId::NONE) => self.pass(Task::Next),
            Task::Chunks(_, 0, lease) if Tail::of(&self.cursor).is_some() => Task::FindLease(lease),
            Task::Chunks(_, 0, lease) => Task::Attach(lease),
            Task::Chunks(name, below, lease) if has(rows, &name.chunk(below - 1))? => {
                Task::Chunks(name, below - 1, lease)
            }
            Task::Chunks(..) => {
                mended = Mended::LostValue;
                Task::Remove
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
                // A leader finds by its results that a mount is gone.
                let kept = Kept {
                    ticket: 0,
                    index: 0,
                    outcome: Outcome::default(),
                };
                put_if_missing(rows, &Kept::key(rows.holder(lease), 0), &kept.to_bytes())?;
                self.pass(Task::Next)
            }
            Task::FindLease(lease) => match Lease::key(lease) {
                row if has(rows, &row)? => self.pass(Task::Next),
                row if rows.may_be_lost(&row, &row) => {
                    mended = Mended::LostLeaseTime(lease);
                    Task::RestoreLease(lease, LOST_LEASE_MS)
                }
                // The log has ended the lease, and could not find all its keys.
                _ => Task::RestoreLease(lease, 0),
            },
            Task::RestoreLease(lease, time_ms) => {
                let value = Lease {
                    time_ms,
                    term: 0,
                    renewed: self.clock,
                };
                rows.set(&Lease::key(lease), Some(&value.to_bytes()))?;
                self.pass(Task::Next)
            }
            Task::Gather => self.gather(rows, room)?,
            Task::FindOwners => self.find_owner(rows, &mut room[..self.candidates])?,
            Task::Purge(index) => self.purge(rows, &room[..self.candidates], index)?,
            Task::Done => return Ok(Mended::Done(self.history_bytes)),
        };
        Ok(mended)
    }

    fn pass(&mut self, then: Task) -> Task {
        pass(&mut self.cursor);
        then
    }

    fn judge_next<R: Rows>(&mut self, rows: &mut R) -> Result<Task, R::Error> {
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
        (self.cursor, self.history_bytes) = (key, self.history_bytes + history_bytes);
        Ok(match Table::Results.number(&self.cursor) {
            // Without its kept result, a request of this session could be carried out twice (S8).
            Some((client, [])) if rows.may_be_lost(&self.cursor, &Kept::key(client, u8::MAX)) => Task::Remove,
            _ => task.unwrap_or_else(|| self.pass(Task::Next)),
        })
    }

    /// `None` if the parts do not make one whole value.
    fn add_part<R: Rows>(
        &mut self,
        rows: &mut R,
        slot: u8,
        record: u64,
        missing: usize,
    ) -> Result<Option<Task>, R::Error> {
        let found = find(rows, &self.cursor, |row| match row {
            Row::Private(of, _, part) if of == slot => Some((part.record, part.bytes.len())),
            _ => None,
        })?;
        let Some((key, Some((of, bytes)))) = found else {
            return Ok((missing == 0).then_some(Task::Next));
        };
        self.cursor = key;
        let missing = missing.checked_sub(bytes).filter(|_| of == record);
        Ok(missing.map(|missing| {
            self.pass(Task::Private {
                slot,
                record,
                missing,
            })
        }))
    }

    fn gather<R: Rows>(&mut self, rows: &mut R, room: &mut [Candidate]) -> Result<Task, R::Error> {
        let found = find(rows, &self.cursor, |row| match row {
            Row::Chunk(name, _) => Some(name),
            _ => None,
        })?;
        if let (Some((_, Some(name))), Some(free)) = (found, room.get_mut(self.candidates)) {
            (*free, self.candidates, self.cursor) =
                ((name, false), self.candidates + 1, name.chunk(u16::MAX));
            return Ok(self.pass(Task::Gather));
        }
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

    fn find_owner<R: Rows>(&mut self, rows: &mut R, candidates: &mut [Candidate]) -> Result<Task, R::Error> {
        let found = find(rows, &self.cursor, |row| {
            // The chunks of a replaced value go with its history.
            if let Row::Key(_, name, 1..) | Row::Change(name, _) = row
                && let Ok(index) = candidates.binary_search_by_key(&name, |candidate| candidate.0)
            {
                candidates[index].1 = true;
            }
        })?;
        let Some((key, ())) = found else {
            return Ok(Task::Purge(0));
        };
        self.cursor = match Table::Chunks.within(&key) {
            Some(_) => Table::History.key(&[]),
            None => key,
        };
        Ok(self.pass(Task::FindOwners))
    }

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
            (self.candidates, self.cursor) = (0, name.chunk(u16::MAX));
            Ok(self.pass(Task::Gather))
        }
    }
}
