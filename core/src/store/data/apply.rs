//! Applies a write-ahead log record to the B+tree, for both live requests and recovery.
//!
//! A checkpoint may start between any two steps, so after a crash, recovery may find a record partly
//! applied. It replays that record from its start, so every step is idempotent.
//!
//! A key's row is the commit point of its change: replay skips a key whose row already has the change's
//! [`Stamp`]. So that row is written after all rows that it depends on, or they would be missing
//! permanently. Only the trie branches of a new [long key](super::long) are added later, and replay
//! rewrites those.

use super::long::names;
use super::private::GUARD_SLOT;
use super::rows::{self, Change, Lease, SavedResult, Stamp, Table, VERSION_BYTES_MAX, Version};
use super::{Data, revoked};
use crate::store::disk::RecordHeader;
use crate::store::limits::{CHUNK_BYTES, Format, LEASES_PER_REVISION, SERVES_LARGE};
use crate::store::protocol::bytes::Output;
use crate::store::protocol::extension::Extension;
use crate::store::protocol::parsed::{InternalRequest, Parsed};
use crate::store::protocol::request::{Control, Keys, LeaseId, Op};
use crate::store::tree::{Flow, RowKey, Scanned, Stall, ZoneEnd, skip_row};

#[derive(Clone, Copy, Debug)]
enum KeyMutation<'a> {
    Put(&'a [u8], LeaseId),
    Delete,
    /// Deletes the key if it has this lease.
    Revoke(LeaseId),
}

/// The next row that a key mutation touches, in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum NextRow {
    /// Reads the current version, and skips a mutation that is already applied.
    #[default]
    Old,
    /// Writes this chunk of the value. After the last one, attaches the key to its new lease.
    Chunk(u16),
    /// Saves the old and new version in the MVCC history, before the old one is overwritten.
    History,
    Key,
    /// Detaches the key from its old lease.
    Detach,
}

/// The progress of one key mutation.
#[derive(Clone, Debug, Default)]
struct KeyChange {
    next: NextRow,
    /// For a long key: the trie levels still to be linked or unlinked above the row just changed.
    branches: u8,
    /// The version before the change. It is empty if there is none.
    old: heapless::Vec<u8, VERSION_BYTES_MAX>,
}

impl KeyChange {
    fn is_done(&self) -> bool {
        self.next == NextRow::Old && !(SERVES_LARGE && self.branches > 0)
    }

    /// Returns whether the change is done.
    fn step(
        &mut self,
        data: &mut Data<'_, '_>,
        key: &[u8],
        stamp: Stamp,
        mutation: KeyMutation<'_>,
    ) -> Result<bool, Stall> {
        if self.is_done() {
            let read = |value: &[u8]| Version::of_key(value).and_then(|_| value.try_into().ok());
            self.old = data.row(&Table::Keys.key(&[key]), read)?.unwrap_or_default();
        }

        let old = Version::of_key(&self.old).unwrap_or_default();
        let (new, value) = next_version(&old, stamp, mutation);
        let attachment = |lease: LeaseId, key: &[u8]| Table::Attached.key(&[&lease.0.to_be_bytes(), key]);

        // The last step changed a long key's row, so its branches follow. `next` has already moved on, and
        // each arm handles the row before it.
        if SERVES_LARGE && let Some(level) = self.branches.checked_sub(1) {
            match self.next {
                NextRow::History => data.link(&attachment(new.lease, &[]), key, level)?,
                NextRow::Key => data.link(&stamp.history(&[]), key, level)?,
                NextRow::Detach => data.link(Table::KEYS, key, level)?,
                NextRow::Old | NextRow::Chunk(_) => data.unlink(&attachment(old.lease, &[]), key, level)?,
            }
            self.branches = level;
            return Ok(self.is_done());
        }

        let levels = names::levels(key.len());
        self.next = match self.next {
            // This change has created a long key (`number` is 1), and is being replayed. The checkpoint
            // may have captured the key's row, but not yet its branches, so they are linked again.
            NextRow::Old if levels > 0 && old.stamp == stamp && old.number == 1 => {
                self.branches = levels;
                NextRow::Detach
            }
            // Replay may find this change, or a later one of its record, already applied. Repeating it
            // would count the put twice, and overwrite the old version in the history.
            NextRow::Old if old.stamp >= stamp || !applies(mutation, &old) => return Ok(true),
            NextRow::Old => NextRow::Chunk(0),
            NextRow::Chunk(index) if index < new.chunks() => {
                let chunk =
                    &value[usize::from(index) * CHUNK_BYTES..][..rows::chunk_bytes(new.value_bytes, index)];
                // Chunks are keyed by the new stamp, so the old value stays intact.
                data.tree.put(&stamp.chunk(index), chunk)?;
                NextRow::Chunk(index + 1)
            }
            NextRow::Chunk(_) => {
                // Attach before the key's row is written. A crash between the two in the other order would
                // leave a key that its lease cannot find, and that never expires.
                if new.lease != LeaseId::NONE && new.lease != old.lease {
                    data.tree.put(&attachment(new.lease, key), &[])?;
                    self.branches = levels;
                }
                NextRow::History
            }
            NextRow::History => {
                // Replay may find the row already there, and must not count its bytes again.
                if put_versions(data, ZoneEnd::High, &stamp.history(key), &[new, old])? {
                    data.counters.history_bytes += Change { key, new, old }.history_bytes();
                }
                self.branches = levels;
                NextRow::Key
            }
            NextRow::Key => {
                if put_versions(data, ZoneEnd::Low, &Table::Keys.key(&[key]), &[new])? {
                    self.branches = levels;
                }
                if let Some(ledger) = data.tree.space.ledger()
                    && !new.exists()
                {
                    ledger.deletions.add_key(stamp.revision, stamp.op);
                }
                NextRow::Detach
            }
            NextRow::Detach => {
                // After a crash just before this step, replay skips the key, and the attachment stays. That
                // is harmless, because a revocation checks each key's own lease.
                if old.lease != LeaseId::NONE && old.lease != new.lease {
                    data.tree.remove(&attachment(old.lease, key))?;
                    self.branches = levels;
                }
                NextRow::Old
            }
        };
        Ok(self.is_done())
    }
}

fn applies(mutation: KeyMutation<'_>, old: &Version<'_>) -> bool {
    match mutation {
        KeyMutation::Put(..) => true,
        KeyMutation::Delete => old.exists(),
        KeyMutation::Revoke(lease) => old.exists() && old.lease == lease,
    }
}

/// The new version of a key, and its whole value.
fn next_version<'a>(old: &Version<'_>, stamp: Stamp, mutation: KeyMutation<'a>) -> (Version<'a>, &'a [u8]) {
    let KeyMutation::Put(value, lease) = mutation else {
        return (
            Version {
                stamp,
                ..Version::default()
            },
            &[],
        );
    };
    let value_bytes = value.len() as u32;
    let version = Version {
        stamp,
        created: if old.exists() { old.created } else { stamp.revision },
        number: old.number.saturating_add(1),
        lease,
        value_bytes,
        inline: if rows::chunks(value_bytes) == 0 {
            value
        } else {
            &[]
        },
    };
    (version, value)
}

/// Writes these versions as one row, and returns whether the row is new. `end` selects the end of the
/// allocation zone from which new pages are taken.
fn put_versions(
    data: &mut Data<'_, '_>,
    end: ZoneEnd,
    row: &[u8],
    versions: &[Version<'_>],
) -> Result<bool, Stall> {
    let mut value = [0; 2 * VERSION_BYTES_MAX];
    let mut out = Output::new(&mut value);
    for version in versions {
        version.encode(&mut out);
    }
    let length = out.length;
    data.tree.put_at(end, row, &value[..length])
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Stage {
    /// Begins the next operation.
    #[default]
    Begin,
    /// Looks for the next key to delete, from the cursor on.
    Find,
    /// Deletes the key at the cursor.
    Delete,
    /// Removes the row at the cursor, which attaches a key to the revoked lease.
    Detach,
    /// Removes the lease's row, or the departed mount's saved results.
    Owner,
    /// Saves the request's result.
    Result,
}

/// The progress of applying one log record.
#[derive(Clone, Debug, Default)]
pub(in crate::store) struct Applier {
    stage: Stage,
    /// The current operation's byte offset in its list, and its index.
    offset: u32,
    op: u16,
    cursor: RowKey,
    change: KeyChange,
}

impl Applier {
    /// Whether a key is partly updated. This record's history must not be garbage-collected meanwhile: that
    /// would remove the old value's chunks while the key's row may still refer to them.
    pub(in crate::store) fn is_within_key(&self) -> bool {
        !self.change.is_done()
    }

    /// Runs one step. Returns whether the record is fully applied.
    pub(in crate::store) fn step(
        &mut self,
        data: &mut Data<'_, '_>,
        header: &RecordHeader,
        request: &Parsed<'_>,
    ) -> Result<bool, Stall> {
        let stamp = Stamp {
            revision: header.outcome.revision,
            op: self.op,
        };
        if self.stage == Stage::Result {
            return save_result(data, header, request).map(|()| true);
        }

        self.stage = match (*request, revoked(request)) {
            (_, Some(lease)) => self.revoke(data, stamp, lease, request)?,
            // The branch comes from the log. Compares could give another result on a partly applied tree.
            (Parsed::Txn(txn), _) => match txn.ops(header.outcome.succeeded).at(self.offset) {
                None => Stage::Result,
                Some((op, next)) => self.apply_op(data, stamp, op)?.unwrap_or_else(|| {
                    self.offset = next;
                    self.op += 1;
                    Stage::Begin
                }),
            },
            (Parsed::Control(Control::Grant(time_ms)), _) => {
                data.renew(header.lease, time_ms, header.clock)?;
                if data.format() >= Format::Two {
                    data.counters.last_lease = header.lease.0.min(crate::bounds::COUNTER_MAX);
                }
                Stage::Result
            }
            (Parsed::Extension(Extension::Grant { id, time_ms }), _) => {
                data.renew(id, time_ms, header.clock).map(|()| Stage::Result)?
            }
            (Parsed::Control(Control::KeepAlive(id)), _) => {
                data.keep_alive(id, header.clock).map(|()| Stage::Result)?
            }
            (Parsed::Control(Control::Compact(revision)), _) => {
                // This only moves the limit for new requests. Garbage collection removes the rows later.
                data.counters.compacted = data.counters.compacted.max(revision.min(data.counters.revision));
                Stage::Result
            }
            (Parsed::Extension(Extension::SetPrivate { slot, value }), _) => {
                self.set_private(data, slot, value, header.index)?
            }
            (Parsed::Extension(Extension::Guard(is_guarded)), _) => {
                data.counters.is_guarded = is_guarded;
                // The value is one byte while the guard is set, and otherwise empty.
                self.set_private(data, GUARD_SLOT, &[1][..is_guarded.into()], header.index)?
            }
            _ => Stage::Result,
        };
        Ok(false)
    }

    fn set_private(
        &mut self,
        data: &mut Data<'_, '_>,
        slot: u8,
        value: &[u8],
        record: u64,
    ) -> Result<Stage, Stall> {
        let is_done = data.set_private(slot, value, record, &mut self.offset, &mut self.cursor)?;
        Ok(if is_done { Stage::Result } else { Stage::Begin })
    }

    /// Returns the next stage, or `None` if the operation is done.
    fn apply_op(
        &mut self,
        data: &mut Data<'_, '_>,
        stamp: Stamp,
        op: Op<'_>,
    ) -> Result<Option<Stage>, Stall> {
        match op {
            Op::Range(_) => Ok(None),
            Op::Put {
                key, value, lease, ..
            } => {
                let is_done = self
                    .change
                    .step(data, key, stamp, KeyMutation::Put(value, lease))?;
                Ok((!is_done).then_some(Stage::Begin))
            }
            Op::Delete { keys, .. } => self.delete(data, stamp, keys),
        }
    }

    fn delete(
        &mut self,
        data: &mut Data<'_, '_>,
        stamp: Stamp,
        keys: Keys<'_>,
    ) -> Result<Option<Stage>, Stall> {
        let stage = self.stage;
        match stage {
            Stage::Begin => data.start_at(&mut self.cursor, Table::KEYS, keys.start()),
            Stage::Find => {
                // On replay, a later operation of this record may already have put a key. It must survive.
                let is_due = |version: Version<'_>| version.exists() && version.stamp < stamp;
                let visit =
                    |_: &[u8], version: Version<'_>| if is_due(version) { Flow::Stop } else { Flow::Next };
                match data.scan_keys(keys, &mut self.cursor, visit)? {
                    Scanned::Stopped => return Ok(Some(Stage::Delete)),
                    Scanned::More => {}
                    Scanned::End => return Ok(None),
                }
            }
            _ => {
                if !self.change_at_cursor(data, Table::KEYS, stamp, KeyMutation::Delete)? {
                    return Ok(Some(Stage::Delete));
                }
                skip_row(&mut self.cursor);
            }
        }
        Ok(Some(Stage::Find))
    }

    fn change_at_cursor(
        &mut self,
        data: &mut Data<'_, '_>,
        prefix: &[u8],
        stamp: Stamp,
        mutation: KeyMutation<'_>,
    ) -> Result<bool, Stall> {
        data.with_row(&self.cursor, |data, row| {
            self.change.step(data, &row[prefix.len()..], stamp, mutation)
        })
    }

    /// One step of deleting a lease's keys, and then the lease itself.
    fn revoke(
        &mut self,
        data: &mut Data<'_, '_>,
        stamp: Stamp,
        lease: LeaseId,
        request: &Parsed<'_>,
    ) -> Result<Stage, Stall> {
        let prefix = Table::Attached.key(&[&lease.0.to_be_bytes()]);
        if self.stage == Stage::Find {
            data.unlink_at(&self.cursor)?;
        }

        Ok(match (self.stage, request) {
            (Stage::Begin, _) => {
                self.cursor = prefix;
                Stage::Find
            }
            (Stage::Find, _) => match data.seek(&mut self.cursor, &prefix)? {
                Scanned::Stopped => Stage::Delete,
                Scanned::More => Stage::Find,
                Scanned::End => {
                    self.cursor.clear();
                    Stage::Owner
                }
            },
            (Stage::Delete, _) => {
                if self.change_at_cursor(data, &prefix, stamp, KeyMutation::Revoke(lease))? {
                    Stage::Detach
                } else {
                    Stage::Delete
                }
            }
            // The attachment goes after its key, because replay finds the remaining keys through their
            // attachments. Unless it was stale, the deletion has already removed it.
            (Stage::Detach, _) => data.tree.remove(&self.cursor).map(|_| Stage::Find)?,
            (_, Parsed::Internal(InternalRequest::Forget(rid))) => self.forget(data, rid.value())?,
            _ => data.tree.remove(&Lease::key(lease)).map(|_| Stage::Result)?,
        })
    }

    /// Removes one saved result, or the session, of a departed mount. One record removes both, because a
    /// session without its results would let a resent request execute twice (S8).
    fn forget(&mut self, data: &mut Data<'_, '_>, client: u64) -> Result<Stage, Stall> {
        let prefix = Table::Results.key(&[&client.to_be_bytes()]);
        if self.cursor.is_empty() {
            self.cursor = prefix.clone();
        }

        match data.seek(&mut self.cursor, &prefix)? {
            Scanned::Stopped => data.tree.remove(&self.cursor).map(|_| Stage::Owner),
            Scanned::More => Ok(Stage::Owner),
            Scanned::End => Ok(Stage::Result),
        }
    }
}

/// The last step of a record: saves the result, and advances the counters. The result comes from the same
/// log record as the changes, so no crash can keep the changes and let a retry repeat them (S6).
fn save_result(data: &mut Data<'_, '_>, header: &RecordHeader, request: &Parsed<'_>) -> Result<(), Stall> {
    let RecordHeader { ticket, outcome, .. } = *header;
    // A grant saves its lease id in place of the record's index, so that a retry gets the same lease.
    let index = request.granted_ms().map_or(header.index, |_| header.lease.0);
    let saved = SavedResult {
        ticket,
        index,
        outcome,
    }
    .to_bytes();

    match request {
        // No client resends an internal request, and repeating a keep-alive is harmless.
        Parsed::Internal(_) | Parsed::Control(Control::KeepAlive(_)) => {}
        Parsed::Open => _ = data.tree.put(&SavedResult::session_key(header.client), &saved)?,
        _ => {
            _ = data
                .tree
                .put(&SavedResult::key(header.client, header.lane), &saved)?;
        }
    }

    let counters = &mut *data.counters;
    if let Parsed::Extension(Extension::Advance(revision)) = *request {
        counters.compacted = revision;
        counters.last_lease = counters.last_lease.max(revision * LEASES_PER_REVISION);
    }

    // This comes last, because recovery does not replay the records up to a checkpoint's `applied`.
    counters.applied = header.index;
    counters.revision = outcome.revision;
    counters.clock = counters.clock.max(header.clock);
    Ok(())
}
