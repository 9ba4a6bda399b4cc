//! Streams a response from the B+tree, one frame at a time, for `serve::responses`.
//!
//! Each operation reads an MVCC snapshot from just before that operation, by undoing later changes from
//! the history. So a response needs only a cursor and no buffer, however long it is or however slow the
//! client. It is also deterministic: any leader can resume it by skipping the pieces already sent.
//! Each frame carries that position as a [`ResumeMark`].

mod long_key;
mod long_list;
mod private;
mod read_ahead;
mod watch;

use super::long::is_long;
use super::rows::{self, Change, Stamp, StoredValue, Table, Version};
use super::shortcut::Snapshot;
use super::{Data, StepError};
use crate::store::limits::SERVES_LARGE;
use crate::store::protocol::bytes::{Input, Output};
use crate::store::protocol::extension::Extension;
use crate::store::protocol::frames::{Outcome, ResumeMark};
use crate::store::protocol::parsed::{Parsed, Txn};
use crate::store::protocol::request::{Detail, Keys, LeaseId, Op, Range};
use crate::store::protocol::response::{Failure, Piece, Role};
use crate::store::tree::{Flow, RowKey, Scanned, Stall, skip_row};
use long_key::LongKeys;

/// Bytes of a [`Piece::Done`].
const DONE_BYTES: usize = 10;

/// Space for the longest piece of a short response.
const BUFFERED_PIECE_BYTES_MAX: usize = 80;

/// This many items fit in one frame, provided that their keys fit in the cursor buffer.
const LISTED_KEYS_MAX: u64 = 7;

/// The result of a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::store) enum Progress {
    More,
    /// The next piece does not fit into this frame.
    Full,
    /// The watch has reported all confirmed changes.
    CaughtUp,
    Ended,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ResponseStage {
    /// Emits the outcome, with which every response but a watch's begins.
    Outcome,
    /// Begins the next operation, or the watch.
    Begin,
    /// Continues the scan at the cursor.
    Scan,
    /// Undoes the change at this stamp, to reach an older version of the cursor's key.
    Before(Stamp),
    /// Emits this chunk of a value.
    Chunk(StoredValue, u16),
    /// Ends the operation. More keys follow if its limit has cut it short.
    Done { more: bool },
}

/// The position in a response. Each call slot has one, so request types share its fields to save RAM.
///
/// | response | `offset` | `count` | `items` | `reported` | `cursor` |
/// |---|---|---|---|---|---|
/// | transaction | of the operation | its keys so far | 1: skip the row | | row in the keys table |
/// | watch | | unnotified changes | versions sent | see the field | row in the history |
/// | private value | next part | its version | 1: item sent | | |
/// | keys of a lease | | keys | 1: truncated | | the keys, or a long key's row |
/// | long list | bytes sent | entries | 1: truncated | bytes listed | |
/// | any other | | pieces | | | the encoded pieces |
#[derive(Clone, Debug)]
// Large fields come last, because a short offset takes less code.
#[repr(C)]
pub(in crate::store) struct ResponseCursor {
    stage: ResponseStage,
    emitter: Emitter,
    /// For a transaction, the current operation's byte offset in its list.
    offset: u32,
    /// That operation's index.
    op: u16,
    /// The keys that the operation has found. For a watch, the changes since the last [`Piece::Through`].
    count: u64,
    /// For a transaction or a watch, how much of the row at the cursor is done.
    items: u8,
    /// Frames until the next read-ahead. 0 if the last one found everything cached.
    ahead_in: u8,
    /// The oldest revision that a range names explicitly. The history above it is needed too.
    history_after: u64,
    /// The revision after a watch's last progress notification, or 0 before the first.
    reported: u64,
    /// `None` unless this call has decided the request.
    pub(super) first_change: Option<FirstChange>,
    /// The scan position. Requests other than transactions and watches buffer their short response here.
    cursor: RowKey,
}

/// The first operation of a request that changes a key. No earlier one affects it, so `decide` can count
/// its deletions exactly. The response needs that count if the history is gone.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FirstChange {
    /// The operation's byte offset in its list.
    pub(super) offset: u32,
    pub(super) deleted_keys: u32,
}

/// Writes pieces into frames, and counts them for the resume mark.
#[derive(Clone, Copy, Debug)]
struct Emitter {
    mark: ResumeMark,
    /// Pieces to suppress, because a resuming client already has them.
    skip: u32,
    /// The parts of the next item's long key that were already emitted.
    key_parts: u8,
    long_keys: LongKeys,
    /// The client takes the short form of the items that a range finds.
    has_bare_items: bool,
}

impl Emitter {
    /// Emits or skips a piece. Returns `false` if the frame is full.
    fn emit(&mut self, out: &mut Output<'_>, piece: &Piece<'_>) -> bool {
        if let Piece::Item(item) = piece
            && is_long(item.key)
        {
            return self.emit_in_parts(out, item);
        }
        if self.skip == 0 && !self.encode_if_fits(out, piece) {
            return false;
        }
        self.count_piece();
        true
    }

    fn encode_if_fits(&self, out: &mut Output<'_>, piece: &Piece<'_>) -> bool {
        let before = out.length;
        match piece {
            Piece::Item(item) if self.has_bare_items && item.role == Role::Found => item.encode_bare(out),
            _ => piece.encode(out),
        }
        let fits = out.fits();
        if !fits {
            out.length = before;
        }
        fits
    }

    const fn count_piece(&mut self) {
        self.skip = self.skip.saturating_sub(1);
        self.mark.pieces = self.mark.pieces.wrapping_add(1);
    }

    /// Moves a watch on to a later revision.
    const fn reach(&mut self, revision: u64) {
        if revision > self.mark.outcome.revision {
            self.mark.outcome.revision = revision;
            self.mark.pieces = 0;
            self.skip = 0;
        }
    }
}

/// The key range and snapshot that an operation reads.
#[derive(Clone, Copy)]
struct Query<'a> {
    range: Range<'a>,
    role: Role,
    /// Changes from this stamp on are undone.
    before: Stamp,
}

impl ResponseCursor {
    pub(in crate::store) const NEW: Self = Self {
        stage: ResponseStage::Outcome,
        emitter: Emitter {
            mark: ResumeMark {
                outcome: Outcome {
                    revision: 0,
                    succeeded: false,
                    changed: false,
                },
                pieces: 0,
            },
            skip: 0,
            key_parts: 0,
            long_keys: LongKeys::Unsupported,
            has_bare_items: false,
        },
        offset: 0,
        op: 0,
        count: 0,
        items: 0,
        ahead_in: 0,
        history_after: 0,
        reported: 0,
        first_change: None,
        cursor: RowKey::new(),
    };

    /// Prepares for a new call. With a mark, the client has the outcome and some pieces already.
    pub(in crate::store) fn reset(&mut self, mark: Option<ResumeMark>) {
        *self = Self::NEW;
        // Until the request is decided, these values make `oldest_needed` pin no history.
        self.history_after = u64::MAX;
        self.emitter.mark.outcome.revision = u64::MAX;
        if let Some(mark) = mark {
            self.emitter.mark.outcome = mark.outcome;
            self.emitter.skip = mark.pieces;
        }
    }

    pub(in crate::store) const fn set_bare_items(&mut self, has_bare_items: bool) {
        self.emitter.has_bare_items = has_bare_items;
    }

    pub(super) const fn begin(&mut self, outcome: Outcome) {
        self.emitter.mark.outcome = outcome;
    }

    pub(in crate::store) const fn outcome(&self) -> Outcome {
        self.emitter.mark.outcome
    }

    /// The position after the last piece that the client has.
    pub(in crate::store) const fn mark(&self) -> ResumeMark {
        ResumeMark {
            pieces: self.emitter.mark.pieces.wrapping_add(self.emitter.skip),
            ..self.emitter.mark
        }
    }

    /// Notes the older revisions that a request reads.
    pub(in crate::store) fn note_revisions(&mut self, txn: &Txn<'_>) {
        for op in txn.all_ops() {
            if let Op::Range(Range {
                revision: named @ 1..,
                ..
            }) = op
            {
                self.history_after = self.history_after.min(named);
            }
        }
    }

    /// The oldest revision whose history this response may need.
    pub(in crate::store) fn oldest_needed(&self) -> u64 {
        let Outcome {
            revision, changed, ..
        } = self.outcome();
        // A request that changed keys must undo its own revision too. Any other undoes only later ones.
        revision
            .saturating_add(u64::from(!changed))
            .min(self.history_after.saturating_add(1))
    }

    /// Buffers a piece of a short response, if that leaves space for the final `Done`.
    pub(super) fn add(&mut self, piece: &Piece<'_>) -> bool {
        let mut bytes = [0; BUFFERED_PIECE_BYTES_MAX];
        let mut out = Output::new(&mut bytes);
        piece.encode(&mut out);
        let length = out.length;

        let reserved = if matches!(piece, Piece::Done { .. }) {
            0
        } else {
            DONE_BYTES
        };
        let fits = self.cursor.len() + length + reserved <= self.cursor.capacity();
        self.count += u64::from(fits);
        fits && self.cursor.extend_from_slice(&bytes[..length]).is_ok()
    }

    /// Buffers a lease's key, if it fits. Otherwise sets `items`, to mark the list as truncated.
    pub(super) fn add_key(&mut self, key: &[u8]) -> bool {
        let fits =
            // Each key is buffered after its length, which takes two bytes.
            self.count < LISTED_KEYS_MAX && self.cursor.len() + 2 + key.len() <= self.cursor.capacity();
        if fits {
            self.cursor
                .extend((key.len() as u16).to_le_bytes().iter().chain(key).copied());
        }
        self.count += u64::from(fits);
        self.items = u8::from(!fits);
        fits
    }

    /// Emits the keys that `add_key` has buffered. They fit in one frame.
    fn emit_keys(&mut self, lease: LeaseId, out: &mut Output<'_>) -> Progress {
        let mut input = Input(&self.cursor);
        let version = Version {
            lease,
            ..Version::default()
        };
        while let Some(key) = input.short() {
            self.emitter
                .emit(out, &Piece::Item(version.item(Role::Found, key, false)));
        }

        let count = self.count;
        let more = self.items > 0;
        self.emitter.emit(out, &Piece::Done { count, more });
        Progress::Ended
    }

    /// Buffers the end of a short list. `more` says that it is truncated.
    pub(super) fn end_list(&mut self, more: bool) {
        self.add(&Piece::Done {
            count: self.count,
            more,
        });
    }

    /// Writes some pieces. A watch reports the revisions up to `confirmed`.
    pub(in crate::store) fn step(
        &mut self,
        data: &mut Data<'_, '_>,
        request: &Parsed<'_>,
        confirmed: u64,
        out: &mut Output<'_>,
    ) -> Result<Progress, StepError> {
        let Outcome {
            revision, succeeded, ..
        } = self.outcome();
        match (request, self.stage) {
            (Parsed::Watch(watch), _) => self.watch(data, watch, confirmed, out),
            (_, ResponseStage::Outcome) => {
                Ok(self.emit(out, &Piece::Outcome { revision, succeeded }, ResponseStage::Begin))
            }
            (Parsed::Txn(txn), _) => match txn.ops(succeeded).at(self.offset) {
                None => Ok(Progress::Ended),
                Some((op, next)) => self.operation(data, op, next, out),
            },
            (&Parsed::Extension(Extension::KeysOf { lease, .. }), _) => {
                Ok(match data.tail_at(&self.cursor) {
                    Some(_) => self.emit_long_key(data, lease, out),
                    None => self.emit_keys(lease, out),
                })
            }
            (&Parsed::Extension(Extension::GetPrivate { slot }), _) => self.private(data, slot, out),
            (Parsed::Extension(extension), _) if extension.is_long_list() => {
                Ok(data.with_list(|_, list| self.long_list(list, out)))
            }
            // The decision has buffered the whole response with `add`.
            _ => {
                let mut input = Input(&self.cursor);
                while let Some(piece) = Piece::decode(&mut input) {
                    self.emitter.emit(out, &piece);
                }
                Ok(Progress::Ended)
            }
        }
    }

    /// Emits a piece and enters the stage `then`. If the frame is full, the stage stays, so the step
    /// repeats.
    fn emit(&mut self, out: &mut Output<'_>, piece: &Piece<'_>, then: ResponseStage) -> Progress {
        if !self.emitter.emit(out, piece) {
            return Progress::Full;
        }
        self.stage = then;
        Progress::More
    }

    /// `None` if the operation's response reads no rows.
    fn query<'a>(&self, op: Op<'a>) -> Option<Query<'a>> {
        let Outcome {
            revision, changed, ..
        } = self.outcome();
        let (range, role) = match op {
            Op::Range(range) => (range, Role::Found),
            Op::Put { previous: false, .. } => return None,
            Op::Put { key, .. } => (Range::of(Keys::One(key)), Role::Previous),
            Op::Delete { keys, previous } => {
                let detail = if previous { Detail::Values } else { Detail::Count };
                (
                    Range {
                        detail,
                        ..Range::of(keys)
                    },
                    Role::Previous,
                )
            }
        };

        // An operation sees the changes of the earlier ones in its transaction, but not its own.
        // Revision 0 means that the range names no revision, and reads the current state.
        let before = match (range.revision, changed) {
            (0, true) => Stamp {
                revision,
                op: self.op,
            },
            (0, false) => Stamp::after(revision),
            (older, _) => Stamp::after(older),
        };
        Some(Query { range, role, before })
    }

    /// One step of the response to `op`. `next` is the offset of the following operation.
    fn operation(
        &mut self,
        data: &mut Data<'_, '_>,
        op: Op<'_>,
        next: u32,
        out: &mut Output<'_>,
    ) -> Result<Progress, StepError> {
        let query = match (self.stage, self.query(op)) {
            // The operation has ended, or reads no rows. Move on only if its `Done` has fit into the frame.
            (ResponseStage::Done { .. }, _) | (_, None) => {
                let count = if let Op::Put { .. } = op { 1 } else { self.count };
                let more = self.stage == ResponseStage::Done { more: true };
                let progress = self.emit(out, &Piece::Done { count, more }, ResponseStage::Begin);
                if progress == Progress::More {
                    self.offset = next;
                    self.op += 1;
                    self.count = 0;
                }
                return Ok(progress);
            }
            (_, Some(query)) => query,
        };

        // Check at every step: when space runs short, garbage collection overtakes open responses.
        // `swept` is the newest revision from which it has removed history.
        if data.counters.swept >= query.before.revision {
            let Op::Delete { previous: false, .. } = op else {
                return Err(Failure::Compacted(data.counters.oldest()).into());
            };

            // A large deletion may have dropped its own history to free space. Only its count is affected.
            // The decision or the ledger may know that count. Otherwise `more` marks it as incomplete.
            let known = self.first_change.filter(|first| first.offset == self.offset);
            let known = known.map(|first| first.deleted_keys).or_else(|| {
                let ledger = data.tree.space.ledger()?;
                if !self.outcome().changed {
                    return None;
                }
                ledger.deletions.keys(query.before.revision, self.op)
            });
            self.count = known.map_or(self.count, u64::from);
            self.stage = ResponseStage::Done {
                more: known.is_none() && self.outcome().changed,
            };
            return Ok(Progress::More);
        }

        let read = match self.stage {
            ResponseStage::Chunk(value, index) => self.chunk(data, value, index, out),
            ResponseStage::Before(stamp) => self.undo(data, &query, stamp, out),
            ResponseStage::Scan => self.scan(data, &query, out),
            // The operation begins.
            _ => {
                data.start_at(&mut self.cursor, Table::KEYS, query.range.keys.start());
                self.stage = ResponseStage::Scan;
                self.items = 0;
                Ok(Progress::More)
            }
        };

        match read {
            // Not while resuming: the earlier attempt may have read this page, so skipping it now would
            // shift the piece count, and silently drop or repeat keys.
            Err(Stall::Corrupt(page_no)) if query.range.salvage && self.emitter.skip == 0 => {
                Ok(self.skip_corrupt(data, page_no, out))
            }
            read => Ok(read?),
        }
    }

    /// Reports a corrupt page to a salvaging range, and continues after the keys that it affects.
    fn skip_corrupt(&mut self, data: &mut Data<'_, '_>, page_no: u32, out: &mut Output<'_>) -> Progress {
        let was_scanning = self.stage == ResponseStage::Scan;
        let progress = self.emit(
            out,
            &Piece::Lost(data.context.page_block(page_no)),
            ResponseStage::Scan,
        );
        if progress == Progress::More {
            // A corrupt chunk or history row affects only the cursor's key. A corrupt leaf of the scan
            // affects all its keys.
            self.items = u8::from(!was_scanning);
            self.emitter.key_parts = 0;
            if was_scanning && data.skip_corrupt(&mut self.cursor) == Scanned::End {
                self.stage = ResponseStage::Done { more: false };
            }
        }
        progress
    }

    /// Emits the visible keys of one leaf, until one of them needs another stage or the frame is full.
    fn scan(
        &mut self,
        data: &mut Data<'_, '_>,
        query: &Query<'_>,
        out: &mut Output<'_>,
    ) -> Result<Progress, Stall> {
        // The last scan stopped at this row, and the stages in between have finished it.
        if core::mem::take(&mut self.items) > 0 {
            skip_row(&mut self.cursor);
        }

        let mut stop = None;
        let emitter = &mut self.emitter;
        let count = &mut self.count;
        let scanned = data.scan_keys(query.range.keys, &mut self.cursor, |key, version| {
            stop = query.visit(key, &version, emitter, count, out);
            stop.map_or(Flow::Next, |_| Flow::Stop)
        })?;

        Ok(match (scanned, stop) {
            (Scanned::End, _) => self.stop_at(Stop::At(ResponseStage::Done { more: false })),
            (_, Some(stop)) => self.stop_at(stop),
            (_, None) => Progress::More,
        })
    }

    /// Steps back to the version of the cursor's key before the change at `stamp`, and emits it if visible.
    fn undo(
        &mut self,
        data: &mut Data<'_, '_>,
        query: &Query<'_>,
        stamp: Stamp,
        out: &mut Output<'_>,
    ) -> Result<Progress, Stall> {
        let keys = query.range.keys;
        let before = query.before;
        let stamp = if SERVES_LARGE {
            data.shortcut(Snapshot { keys, before }, &self.cursor, stamp)?
                .stamp
        } else {
            stamp
        };

        let emitter = &mut self.emitter;
        let count = &mut self.count;
        let stop = data.with_row(&self.cursor, |data, row| {
            let key = &row[1..];
            data.needed_row(&stamp.history(key), |value| {
                Some(query.visit(key, &Change::at(stamp, key, value)?.old, emitter, count, out))
            })
        })?;
        Ok(self.stop_at(stop.unwrap_or(Stop::At(ResponseStage::Scan))))
    }

    /// Makes the next scan continue after the cursor's key, unless the frame was full.
    const fn stop_at(&mut self, stop: Stop) -> Progress {
        let Stop::At(stage) = stop else {
            return Progress::Full;
        };
        self.stage = stage;
        self.items = 1;
        Progress::More
    }

    /// Emits one chunk of a long value. The scan continues after the last.
    fn chunk(
        &mut self,
        data: &mut Data<'_, '_>,
        value: StoredValue,
        index: u16,
        out: &mut Output<'_>,
    ) -> Result<Progress, Stall> {
        let is_last = index + 1 == rows::chunks(value.bytes);
        let then = if is_last {
            ResponseStage::Scan
        } else {
            ResponseStage::Chunk(value, index + 1)
        };

        // A resuming client has this chunk, so an empty piece is counted in its place, without a read.
        if self.emitter.skip > 0 {
            return Ok(self.emit(out, &Piece::Value(&[]), then));
        }
        if out.remaining() < rows::chunk_bytes(value.bytes, index) {
            // Avoid the tree lookup for a chunk that cannot fit.
            return Ok(Progress::Full);
        }
        data.chunk(value, index, |chunk| self.emit(out, &Piece::Value(chunk), then))
    }
}

/// Why a scan stops at a row.
#[derive(Clone, Copy, Debug)]
enum Stop {
    /// The frame is full, so the row is visited again.
    Full,
    /// The response continues in this stage.
    At(ResponseStage),
}

/// Stops at the chunks of a value, if it has any.
fn chunks_of(version: &Version<'_>) -> Option<Stop> {
    (version.chunks() > 0).then_some(Stop::At(ResponseStage::Chunk(version.stored_value(), 0)))
}

impl Query<'_> {
    /// Emits a version if it is visible in this snapshot. One that is too new stops the scan, to be undone.
    fn visit(
        &self,
        key: &[u8],
        version: &Version<'_>,
        emitter: &mut Emitter,
        count: &mut u64,
        out: &mut Output<'_>,
    ) -> Option<Stop> {
        let Range { limit, detail, .. } = self.range;
        // A count needs no older version of a key that was created before the snapshot, and still exists.
        let is_counted =
            detail == Detail::Count && version.exists() && version.created < self.before.revision;

        // The stamp is tested first, because a tombstone that is too new may hide a visible version.
        if version.stamp >= self.before && !is_counted {
            return Some(Stop::At(ResponseStage::Before(version.stamp)));
        } else if !version.exists() {
            return None;
        } else if limit > 0 && *count == limit {
            return Some(Stop::At(ResponseStage::Done { more: true }));
        }

        let item = Piece::Item(version.item(self.role, key, detail == Detail::Values));
        if detail != Detail::Count && !emitter.emit(out, &item) {
            return Some(Stop::Full);
        }

        *count += 1;
        if detail == Detail::Values {
            chunks_of(version)
        } else {
            None
        }
    }
}
