//! Evaluates a request before it enters the write-ahead log: deduplication, compares, validation and
//! space admission. `serve` calls it step by step.
//!
//! A logged record can no longer be rejected, so all checks happen here. This also reads the leaves of
//! the keys that the request changes, so that corruption there fails only this request. Corruption that
//! is first found while the record is applied halts the store.

mod lists;

use super::compare::Comparer;
use super::long::{is_long, names};
use super::private::GUARD_SLOT;
use super::quota::Demand;
use super::response::{FirstChange, ResponseCursor};
use super::rows::{SavedResult, Stamp, Table, Version};
use super::{Data, StepError, revoked};
use crate::bounds::BLOCK_BYTES;
use crate::format::ids::Rid;
use crate::store::limits::{Format, SERVES_LARGE};
use crate::store::protocol::extension::{Extension, StoreStatus};
use crate::store::protocol::frames::Outcome;
use crate::store::protocol::parsed::{InternalRequest, Parsed, Txn};
use crate::store::protocol::request::{Control, LeaseId, Op, Watch};
use crate::store::protocol::response::{Failure, Piece, Role};
use crate::store::rules::Rule;
use crate::store::tree::{Flow, RowKey, Scanned, skip_row};

/// Identifies a request across retries: its client, session, request slot and sequence number.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct CallId {
    /// `None` for the server itself.
    pub(in crate::store) client: Option<Rid>,
    /// 0 if the client has no session.
    pub(in crate::store) session: u64,
    pub(in crate::store) lane: u8,
    pub(in crate::store) ticket: u64,
}

/// Whether a request must be logged. Its outcome is stored in the [`ResponseCursor`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::store) enum Verdict {
    /// Respond without logging: the request needs no log record, or already has one.
    Respond,
    /// Log and apply the request, then respond.
    Record,
}

#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    /// Checks for a saved result, in case this is a retry.
    #[default]
    Result,
    /// Looks for the mark of an unfinished import.
    Import,
    /// Dispatches on the request type.
    Kind,
    /// Evaluates the compare at this offset.
    Compare(u32, Comparer),
    /// Checks the operation at this offset. A deletion has begun when the cursor is not empty.
    Op(u32),
    /// Finds the next key attached to the lease being revoked.
    Attached(LeaseId),
    /// Checks whether that key still has the lease.
    Attachment(LeaseId),
    /// Checks the quota and the free space.
    Space,
}

/// The progress of evaluating one request.
#[derive(Clone, Debug, Default)]
// Large fields come last, because a short offset takes less code.
#[repr(C)]
pub(in crate::store) struct Decider {
    stage: Stage,
    /// Reported to the client. For a transaction: all compares hold.
    succeeded: bool,
    /// The request changes a key, and so creates a revision.
    changes: bool,
    changes_long_key: bool,
    first_change: FirstChange,
    pub(in crate::store) demand: Demand,
    /// The request slot has no saved result yet, so saving one adds a row.
    adds_result: bool,
    /// The client may use the keys of an unfinished import.
    accepts_unfinished_import: bool,
    /// The trie levels of a new long key that were read so far.
    branches: u8,
    /// The id that a grant gets.
    pub(in crate::store) lease: LeaseId,
    /// The revision that the store advances to.
    advance: u64,
    /// The version that the private values, which lie outside the key space, must have.
    precondition: Option<u64>,
    cursor: RowKey,
}

/// `Ok(None)` means that more steps follow.
type Decided = Result<Option<Verdict>, StepError>;

impl Decider {
    pub(in crate::store) fn new(precondition: Option<u64>, accepts_unfinished_import: bool) -> Self {
        Self {
            precondition,
            accepts_unfinished_import,
            ..Self::default()
        }
    }

    /// Returns the verdict once it is known. After [`Failure::Full`], the caller may free space and step
    /// again.
    pub(in crate::store) fn step(
        &mut self,
        data: &mut Data<'_, '_>,
        call_id: CallId,
        request: &Parsed<'_>,
        response: &mut ResponseCursor,
    ) -> Decided {
        let decided = match (self.stage, request) {
            // Deduplication comes before the precondition and the compares, because a retry's first
            // execution may have changed what they test.
            (Stage::Result, _) => return self.find_result(data, call_id, request, response),
            (Stage::Import, _) => {
                data.require_finished_import()?;
                self.go_to(Stage::Kind)
            }
            (Stage::Space, _) => self.check_space(data, call_id),
            (Stage::Attached(lease), _) => self.find_attached(data, lease),
            (Stage::Attachment(lease), _) => self.check_attachment(data, lease),
            (Stage::Compare(offset, comparer), Parsed::Txn(txn)) => self.compare(data, txn, offset, comparer),
            (Stage::Op(offset), Parsed::Txn(txn)) => self.check_op(data, call_id, txn, offset),
            (_, Parsed::Txn(_)) => self.go_to(Stage::Compare(0, Comparer::Begin)),
            (_, Parsed::Watch(watch)) => return begin_watch(data, watch, response),
            (_, &Parsed::Control(control)) => self.control(data, control, response),
            (_, &Parsed::Extension(extension)) => self.extension(data, call_id, extension, response),
            (_, Parsed::Open) => self.open_session(data, call_id, response),
            (_, Parsed::Internal(InternalRequest::Tick)) => Ok(Some(Verdict::Record)),
            (_, &Parsed::Internal(internal)) => self.internal(data, internal, request),
        }?;

        if decided.is_some() {
            response.first_change = Some(self.first_change);
            response.begin(Outcome {
                revision: (data.counters.revision + u64::from(self.changes)).max(self.advance),
                succeeded: self.succeeded,
                changed: self.changes,
            });
        }
        Ok(decided)
    }

    const fn go_to(&mut self, stage: Stage) -> Decided {
        self.stage = stage;
        Ok(None)
    }

    /// Deduplicates: a retry of an applied request gets its saved result (S6).
    fn find_result(
        &mut self,
        data: &mut Data<'_, '_>,
        call_id: CallId,
        request: &Parsed<'_>,
        response: &mut ResponseCursor,
    ) -> Decided {
        self.succeeded = true;
        let client = match call_id.client {
            Some(client) if request.needs_dedup() && data.context.rules.hold(Rule::KeepResult) => client,
            _ => return self.check_precondition(data, request),
        };
        if call_id.session != 0 && session_of(data, client)? != Some(call_id.session) {
            // An ended session's results are deleted, so a retry could not be recognized (S8).
            return Err(Failure::NoStore.into());
        }

        match data.row(
            &SavedResult::key(client.value(), call_id.lane),
            SavedResult::decode,
        )? {
            Some(saved) if saved.ticket == call_id.ticket => {
                if let Some(time_ms) = request.granted_ms() {
                    response.add(&fresh_lease(LeaseId(saved.index), time_ms));
                }
                response.begin(saved.outcome);
                Ok(Some(Verdict::Respond))
            }
            // A later request has overwritten the slot's result, so this one may already have executed.
            Some(saved) if saved.ticket > call_id.ticket => Err(Failure::Malformed.into()),
            saved => {
                self.adds_result = saved.is_none();
                self.check_precondition(data, request)
            }
        }
    }

    fn check_precondition(&mut self, data: &Data<'_, '_>, request: &Parsed<'_>) -> Decided {
        match self.precondition {
            Some(version) if version != data.counters.private_version => Err(Failure::STALE.into()),
            _ if self.accepts_unfinished_import || !request.uses_keys_or_leases() => self.go_to(Stage::Kind),
            _ => self.go_to(Stage::Import),
        }
    }

    fn compare(
        &mut self,
        data: &mut Data<'_, '_>,
        txn: &Txn<'_>,
        offset: u32,
        mut comparer: Comparer,
    ) -> Decided {
        if let Some((compare, next)) = txn.compares.at(offset) {
            match comparer.step(data, &mut self.cursor, &compare)? {
                None => return self.go_to(Stage::Compare(offset, comparer)),
                Some(true) => return self.go_to(Stage::Compare(next, Comparer::Begin)),
                Some(false) => self.succeeded = false,
            }
        }

        self.cursor.clear();
        self.go_to(Stage::Op(0))
    }

    fn check_op(&mut self, data: &mut Data<'_, '_>, call_id: CallId, txn: &Txn<'_>, offset: u32) -> Decided {
        let Some((op, next)) = txn.ops(self.succeeded).at(offset) else {
            return if self.changes {
                self.go_to(Stage::Space)
            } else {
                Ok(Some(Verdict::Respond))
            };
        };

        // Until an operation changes a key, each one may be the first to do so.
        if !self.changes {
            self.first_change.offset = offset;
        }

        match op {
            // Revision 0 stands for the newest one, which is always readable.
            Op::Range(range) if range.revision == 0 => {}
            Op::Range(range) => check_revision(data, range.revision)?,
            Op::Put {
                key, value, lease, ..
            } => {
                // A mount's implicit lease has no row.
                let is_own = call_id.client.map(LeaseId::of_mount) == Some(lease);
                if lease != LeaseId::NONE && !is_own {
                    data.lease(lease)?.ok_or(Failure::NoSuchLease)?;
                }

                let is_new = !data.has_key(key)?;
                if is_long(key) {
                    // A new long key also writes its trie branches, so read those, one per step.
                    if is_new && self.branches < names::levels(key.len()) {
                        data.verify_branch(key, self.branches)?;
                        self.branches += 1;
                        return Ok(None);
                    }
                    self.branches = 0;
                    self.changes_long_key = true;
                }

                self.demand.add_put(key.len(), value.len(), lease);
                self.changes = true;
            }
            Op::Delete { keys, .. } => {
                if self.cursor.is_empty() {
                    data.start_at(&mut self.cursor, Table::KEYS, keys.start());
                }
                let scanned = data.scan_keys(keys, &mut self.cursor, |key, version| {
                    self.changes |= version.exists();
                    self.changes_long_key |= is_long(key) && version.exists();
                    // Only the deletions of the first operation that changes a key are counted.
                    self.first_change.deleted_keys +=
                        u32::from(version.exists() && self.first_change.offset == offset);
                    Flow::Next
                })?;
                if scanned != Scanned::End {
                    return Ok(None);
                }
                self.cursor.clear();
            }
        }
        self.go_to(Stage::Op(next))
    }

    /// The last point at which a request can be refused. A logged record that does not fit would halt this
    /// leader, and every successor that replays it (S10).
    fn check_space(&mut self, data: &mut Data<'_, '_>, call_id: CallId) -> Decided {
        let depth = data.tree.depth()?;
        let is_full = !data.has_space_for(&mut self.demand, call_id.client, depth as u32)
            || data.tree.is_too_deep(depth);
        // Garbage collection never frees saved results, so very many mounts could overfill the tree.
        let is_overfull = data.tree.space.state.used > data.context.layout.admitted_pages_max();
        // Deletions and compactions demand no pages, so a full store can still be emptied.
        if (is_full && self.demand.pages > 0) || (is_overfull && self.adds_result) {
            return Err(Failure::Full.into());
        }

        // Check the history leaf for corruption, but only now: a small cache cannot hold its path while
        // space is reclaimed.
        if self.changes {
            data.tree
                .get(&Stamp::after(data.counters.revision).history(&[]))?;
        }
        if data.context.layout.is_large() && self.changes_long_key {
            data.verify_next_history_node()?;
        }

        // An ordinary put fits again, so the store no longer reports itself as full.
        if self.demand.pages > 0 && !self.demand.uses_reserve {
            data.tree.space.state.refused_at = None;
        }
        Ok(Some(Verdict::Record))
    }

    fn control(
        &mut self,
        data: &mut Data<'_, '_>,
        control: Control,
        response: &mut ResponseCursor,
    ) -> Decided {
        match control {
            Control::Grant(time_ms) => {
                // The new id is above the last applied record's index, the last lease, and any id
                // that an earlier step has found taken.
                let id = LeaseId(
                    data.counters
                        .applied
                        .max(data.counters.last_lease)
                        .max(self.lease.0)
                        + 1,
                );
                if data.lease(id)?.is_some() && data.format() >= Format::Two {
                    // A client has chosen this id. The next step tries the next one.
                    self.lease = id;
                    return Ok(None);
                }
                return self.grant(id, time_ms, response);
            }
            Control::Revoke(id) => {
                data.lease(id)?.ok_or(Failure::NoSuchLease)?;
                return self.revoke(id);
            }
            Control::Compact(revision) if revision == data.counters.compacted => self.succeeded = false,
            Control::Compact(revision) => {
                // Compaction succeeds even if the size limit has already dropped that history.
                if !(data.counters.compacted..=data.counters.revision).contains(&revision) {
                    check_revision(data, revision)?;
                }
                return self.go_to(Stage::Space);
            }
            Control::KeepAlive(id) => {
                let lease = data.lease(id)?.ok_or(Failure::NoSuchLease)?;
                response.add(&fresh_lease(id, lease.time_ms));
                // A renewal is logged, or the next leader could expire the lease early.
                return Ok(Some(Verdict::Record));
            }
            Control::Leases(above) => return self.list_leases(data, above, &mut [], response),
            Control::Usage => _ = response.add(&Piece::Usage(data.usage())),
        }
        Ok(Some(Verdict::Respond))
    }

    fn grant(&mut self, id: LeaseId, time_ms: u64, response: &mut ResponseCursor) -> Decided {
        response.add(&fresh_lease(id, time_ms));
        self.lease = id;
        self.demand.pages = 1;
        self.go_to(Stage::Space)
    }

    fn extension(
        &mut self,
        data: &mut Data<'_, '_>,
        call_id: CallId,
        extension: Extension<'_>,
        response: &mut ResponseCursor,
    ) -> Decided {
        match extension {
            Extension::Grant { id, time_ms } => {
                if data.lease(id)?.is_none() {
                    return self.grant(id, time_ms, response);
                }
                self.succeeded = false;
            }
            Extension::KeysOf { lease, above } => {
                return self.list_keys(data, lease, above, &mut [], response);
            }
            Extension::ManyKeysOf { lease, above } if SERVES_LARGE => {
                let step = data.with_list(|data, list| self.list_keys(data, lease, above, list, response));
                return lists::end_at_cache_miss(step, response);
            }
            Extension::ManyLeases { above } if SERVES_LARGE => {
                let step = data.with_list(|data, list| self.list_leases(data, above, list, response));
                return lists::end_at_cache_miss(step, response);
            }
            Extension::AwaitDeletion { key } if SERVES_LARGE => self.succeeded = !data.has_key(key)?,
            Extension::ManyKeysOf { .. } | Extension::ManyLeases { .. } | Extension::AwaitDeletion { .. } => {
                return Err(Failure::Malformed.into());
            }
            Extension::Advance(revision) if revision > data.counters.revision => {
                self.advance = revision;
                return self.go_to(Stage::Space);
            }
            Extension::Advance(_) => {}
            Extension::UseReserve => data.tree.space.state.restorer.set(call_id.client),
            Extension::Status => {
                let status = status(data).to_bytes();
                let version = Version {
                    value_bytes: status.len() as u32,
                    inline: &status,
                    ..Version::default()
                };
                response.add(&Piece::Item(version.item(Role::Found, &[], true)));
                response.add(&Piece::Usage(data.usage()));
            }
            Extension::GetPrivate { .. } => response.note_private_version(data.counters.private_version),
            Extension::SetPrivate { slot, value } => return self.check_private(data, slot, value),
            Extension::Guard(_) => return self.check_private(data, GUARD_SLOT, &[]),
        }
        Ok(Some(Verdict::Respond))
    }

    /// The etcd gateway must be able to start on a full store, so a private value may use part of the
    /// space reserved for deletions.
    fn check_private(&mut self, data: &mut Data<'_, '_>, slot: u8, value: &[u8]) -> Decided {
        if data.verify_private(slot, &mut self.cursor)? != Scanned::End {
            return Ok(None);
        }
        self.demand = Demand {
            pages: value.len().div_ceil(BLOCK_BYTES / 2) as u32,
            bytes: value.len() as u32,
            uses_reserve: true,
            ..Demand::default()
        };
        self.go_to(Stage::Space)
    }

    /// A session's number is the index of the log record that opens it. It is returned as a lease id.
    fn open_session(
        &mut self,
        data: &mut Data<'_, '_>,
        call_id: CallId,
        response: &mut ResponseCursor,
    ) -> Decided {
        let client = call_id.client.ok_or(Failure::Malformed)?;
        let found = session_of(data, client)?;

        // The outcome says whether this ID has no saved results. Only the client knows if they are its own.
        if self.cursor.is_empty() {
            self.cursor = SavedResult::key(client.value(), 0);
        }
        match data.seek(&mut self.cursor, &SavedResult::session_key(client.value()))? {
            Scanned::More => return Ok(None),
            scanned => self.succeeded = scanned == Scanned::End,
        }

        response.add(&fresh_lease(
            LeaseId(found.unwrap_or(data.counters.applied + 1)),
            0,
        ));
        self.adds_result = found.is_none();
        if found.is_some() {
            return Ok(Some(Verdict::Respond));
        }
        self.go_to(Stage::Space)
    }

    /// Decides an expiry or a mount cleanup. A lease may have been renewed or revoked since the scan.
    fn internal(
        &mut self,
        data: &mut Data<'_, '_>,
        internal: InternalRequest,
        request: &Parsed<'_>,
    ) -> Decided {
        if let InternalRequest::Expire(id) = internal
            && data
                .lease(id)?
                .is_none_or(|lease| data.lease_ends()(&lease) > data.lease_clock.now)
        {
            return Ok(Some(Verdict::Respond));
        }
        self.revoke(revoked(request).unwrap_or_default())
    }

    fn revoke(&mut self, lease: LeaseId) -> Decided {
        self.cursor = Table::Attached.key(&[&lease.0.to_be_bytes()]);
        self.go_to(Stage::Attached(lease))
    }

    fn find_attached(&mut self, data: &mut Data<'_, '_>, lease: LeaseId) -> Decided {
        match data.seek(&mut self.cursor, &Table::Attached.key(&[&lease.0.to_be_bytes()]))? {
            Scanned::Stopped => self.go_to(Stage::Attachment(lease)),
            Scanned::More => Ok(None),
            Scanned::End => self.go_to(Stage::Space),
        }
    }

    /// Whether the key in the attachment row at the cursor still has this lease.
    fn has_lease(&self, data: &mut Data<'_, '_>, lease: LeaseId) -> Result<bool, StepError> {
        data.with_row(&self.cursor, |data, row| {
            let (_, key) = Table::Attached.number(row).unwrap_or_default();
            Ok(data.newest(key, |version| version.exists() && version.lease == lease)? == Some(true))
        })
    }

    fn check_attachment(&mut self, data: &mut Data<'_, '_>, lease: LeaseId) -> Decided {
        self.changes |= self.has_lease(data, lease)?;
        self.changes_long_key |= data.tail_at(&self.cursor).is_some();
        skip_row(&mut self.cursor);
        self.go_to(Stage::Attached(lease))
    }
}

fn session_of(data: &mut Data<'_, '_>, client: Rid) -> Result<Option<u64>, StepError> {
    Ok(data
        .row(&SavedResult::session_key(client.value()), SavedResult::decode)?
        .map(|opened| opened.index))
}

const fn fresh_lease(id: LeaseId, time_ms: u64) -> Piece<'static> {
    let left_ms = time_ms;
    Piece::Lease { id, time_ms, left_ms }
}

fn check_revision(data: &Data<'_, '_>, revision: u64) -> Result<(), StepError> {
    let oldest = data.counters.oldest();
    let newest = data.counters.revision;
    if revision > newest {
        Err(Failure::Future(newest).into())
    } else if revision < oldest {
        Err(Failure::Compacted(oldest).into())
    } else {
        Ok(())
    }
}

fn begin_watch(data: &Data<'_, '_>, watch: &Watch<'_>, response: &mut ResponseCursor) -> Decided {
    let revision = if watch.from == 0 {
        data.counters.revision + 1
    } else {
        watch.from
    };
    if revision < data.counters.oldest_change() {
        return Err(Failure::Compacted(data.counters.oldest_change()).into());
    }

    // `changed` pins the history from this revision on, as for a transaction that created it.
    response.begin(Outcome {
        revision,
        succeeded: true,
        changed: true,
    });
    Ok(Some(Verdict::Respond))
}

fn status(data: &Data<'_, '_>) -> StoreStatus {
    StoreStatus {
        private_version: (data.format() >= Format::Three).then_some(data.counters.private_version),
        is_guarded: data.counters.is_guarded,
        is_full: data.is_full(),
        tree_pages: Some(data.tree.space.state.used),
        young_revisions_dropped: data.tree.space.state.young_revisions_dropped,
        damaged: (data.corrupt_page != 0).then(|| data.context.page_block(data.corrupt_page)),
    }
}
