//! Receives the response to a job's request, and reports it as progress.

use core::mem::{replace, take};

use ostrakon_core::store::{self, Failure, Finding, Item, Piece, Role};

use super::{ERROR_DELAY, Job, JobState, Operation, PAGE_DOUBLINGS_MAX, Progress, RETRY_DELAY, Stage};
use crate::kv::queue::RecordKind;
use crate::kv::{Change, Damage, Error};

impl JobState {
    /// Moves a watch on to `revision`. A revision is one transaction, so the previous one is complete.
    const fn advance_watch(&mut self, revision: u64) {
        self.committed_pending |= self.queued > 0;
        self.revision = revision;
        self.queued = 0;
        self.skip = 0;
    }
}

impl Job {
    /// Handles one piece of a response. `Through` is a watch's progress notification, and `Done` with
    /// `more` ends one page of a listing.
    pub(in crate::kv) fn handle_piece(&mut self, piece: &Piece<'_>) {
        if self.is_at_barrier() {
            return;
        }
        // Once a write has its outcome, no earlier one can still be applied.
        self.is_settled |=
            self.is_write() && !self.is_maintenance() && matches!(piece, Piece::Outcome { .. });

        let state = &mut self.state;
        // The order of the arms matters: the general `Outcome` and `Item` arms get what the others leave.
        match (piece, state.operation) {
            // The key already has the value, so nothing is written.
            (Piece::Outcome { succeeded: true, .. }, Operation::Compare) => {
                state.stage = Stage::Ended(Ok(false));
            }
            // The write is durable, even if the rest of the response is lost.
            (
                &Piece::Outcome { succeeded, .. },
                Operation::Write | Operation::WriteAgain | Operation::Verify,
            ) => {
                state.stage = Stage::Ended(Ok(succeeded));
            }
            (&Piece::Outcome { succeeded, .. }, Operation::Rebuild) => {
                state.stage = Stage::Ended(succeeded.then_some(true).ok_or(Error::Damaged));
            }
            (_, Operation::Verify | Operation::Rebuild) => self.handle_finding(piece),
            (&Piece::Outcome { revision, .. }, Operation::FindRevision) => state.revision = revision,
            // The first response fixes the snapshot that all pages read.
            (&Piece::Outcome { revision, .. }, operation) if state.revision == 0 => {
                state.revision = revision;
                state.reset_pending = operation == Operation::WatchLoad;
            }
            (Piece::Usage(usage), Operation::Usage) => self.handle_usage(usage),
            (Piece::Item(item), _) => self.handle_item(item),
            (Piece::Value(bytes), _) if state.queue.awaits_value() => self.handle_value(bytes),
            (&Piece::Through(revision), _) if revision >= state.revision => {
                state.advance_watch(revision.saturating_add(1));
            }
            (Piece::Done { more: true, .. }, _) if state.entries_left != Some(0) => {
                state.pages = PAGE_DOUBLINGS_MAX.min(state.pages + 1);
                state.stage = Stage::Due;
            }
            _ => {}
        }
    }

    fn handle_usage(&mut self, usage: &store::Usage) {
        let numbers = [usage.used_bytes, usage.used_bytes_max, usage.history_bytes].map(u64::to_le_bytes);
        let records = &mut self.buffer[self.state.request_end..];
        self.state
            .queue
            .push(records, RecordKind::Usage, &[], numbers.as_flattened());
        self.finish(Ok(true));
    }

    /// Queues corruption found by a verification or repair. What cannot be queued is reported as `Unlisted`.
    fn handle_finding(&mut self, piece: &Piece<'_>) {
        let state = &mut self.state;
        let number = &mut [0; 8];
        let (kind, key, value): (RecordKind, &[u8], &[u8]) = match Finding::of(piece) {
            Some(Finding::Block(block) | Finding::Unrepairable(block)) => {
                *number = block.0.to_le_bytes();
                (RecordKind::DamagedBlock, &[], number)
            }
            Some(Finding::Keys {
                from,
                below: Some(below),
            }) => (RecordKind::LostRange, from, below),
            Some(Finding::Keys { from, below: None }) => (RecordKind::LostTail, from, &[]),
            Some(Finding::Value(key)) => (RecordKind::LostKey, key, &[]),
            other => return state.unlisted_pending |= other.is_some(),
        };

        state.unlisted_pending |= !state
            .queue
            .push(&mut self.buffer[state.request_end..], kind, key, value);
    }

    /// Queues one key. If the queue is full, the job becomes `Due`, which cancels the request. A value
    /// too large for an empty queue was stored under a larger declaration, and only its length is queued.
    fn handle_item(&mut self, item: &Item<'_>) {
        let state = &mut self.state;
        let records = &mut self.buffer[state.request_end..];
        if state.operation == Operation::WatchStream {
            state.queue.reclaim(records);
            if item.modified != state.revision {
                state.advance_watch(item.modified);
            }
            if state.committed_pending && !state.queue.push(records, RecordKind::Committed, &[], &[]) {
                state.stage = Stage::Due;
                return;
            }
            state.committed_pending = false;
        } else {
            state.queue.reclaim_but_last_key(records);
        }

        let kind = if item.role == Role::Deleted {
            RecordKind::Delete
        } else {
            RecordKind::Put
        };
        let length = item.value_bytes.to_le_bytes();
        if state.skip > 0 {
            state.skip -= 1;
        } else if state.entries_left == Some(0) {
            // The leader has sent more than the request's limit.
            self.finish(Ok(true));
        } else if item.key.len() > store::KEY_BYTES_MAX {
            self.abort(Error::VolumeMismatch);
        } else if let Some(()) = state.queue.begin(records, kind, item.key, item.value_bytes) {
            self.handle_value(item.value);
        } else if !state.queue.is_unused() {
            state.has_overflowed = true;
            state.stage = Stage::Due;
        // The 4 is the size of `length`, which this record holds in place of the value.
        } else if let Some(()) = state.queue.begin(records, RecordKind::Oversized, item.key, 4) {
            self.handle_value(&length);
        } else {
            self.abort(Error::VolumeMismatch);
        }
    }

    fn handle_value(&mut self, bytes: &[u8]) {
        let state = &mut self.state;
        if state.queue.extend(&mut self.buffer[state.request_end..], bytes) {
            state.queued += u32::from(state.operation == Operation::WatchStream);
            // A whole entry has arrived, so restart the timeout.
            state.deadline = None;

            if let Some(left) = &mut state.entries_left {
                *left -= 1;
            }
        }
    }

    /// Handles the end of a response: advances to the next operation, schedules a retry, or finishes.
    pub(in crate::kv) fn handle_end(&mut self, result: Result<(), Failure>) {
        let end = match (result, self.state.operation) {
            (Ok(()), _) if self.is_at_barrier() => {
                self.is_settled = true;
                self.state.stage = Stage::Due;
                return;
            }
            // A write that finds the store full compacts the history, and is repeated once.
            (Err(Failure::Full), Operation::Write) => return self.advance_to(Operation::FindRevision),
            (Ok(()), Operation::FindRevision) => return self.advance_to(Operation::Compact),
            (_, Operation::FindRevision | Operation::Compact) => {
                return self.advance_to(Operation::WriteAgain);
            }
            (Ok(()), Operation::WatchLoad) => {
                // The keys were loaded at this revision, so the stream of changes starts at the next one.
                self.state.revision = self.state.revision.saturating_add(1);
                self.state.synced_pending = true;
                return self.advance_to(Operation::WatchStream);
            }
            (Ok(()), Operation::Compare) => return self.advance_to(Operation::Write),
            (Ok(()), Operation::Get) => Ok(!self.state.queue.is_unused()),
            (Ok(()), _) => Ok(true),
            (Err(Failure::TooManyWatches), _) => return self.state.stage = Stage::Pausing(RETRY_DELAY),
            (Err(Failure::NoStore | Failure::Compacted(_) | Failure::Future(_)), _) => {
                self.interrupt();
                if self.is_active() {
                    self.state.stage = Stage::Pausing(RETRY_DELAY);
                }
                return;
            }
            (Err(Failure::Malformed), Operation::Verify | Operation::Rebuild) => Err(Error::NoMaintenance),
            (Err(Failure::Full), _) => Err(Error::Full),
            (Err(Failure::Damaged(_) | Failure::Stuck { .. }), _) => Err(Error::Damaged),
            (Err(Failure::UNFINISHED_IMPORT), _) => Err(Error::UnfinishedImport),
            (Err(Failure::TooLong(_) | Failure::Malformed | Failure::NoSuchLease), _) => {
                Err(Error::VolumeMismatch)
            }
        };
        self.state.stage = Stage::Ended(end);
    }

    /// Whether [`progress`](Self::progress) has something for the application.
    pub(in crate::kv) const fn has_progress(&self) -> bool {
        let state = &self.state;
        state.reset_pending
            || state.synced_pending
            || state.committed_pending
            || !state.queue.is_empty()
            || matches!(state.stage, Stage::Ended(_))
    }

    /// Whether there is progress for which the reader has not been woken yet. Records that it now is.
    pub(in crate::kv) const fn announce(&mut self) -> bool {
        self.has_progress() && !replace(&mut self.state.is_announced, true)
    }

    /// Takes the next result.
    pub(in crate::kv) fn progress(&mut self) -> Result<Progress<'_>, Error> {
        self.state.is_announced = false;
        if take(&mut self.state.reset_pending) {
            return Ok(Progress::Next(Change::Reset));
        }

        if let Some(needed) = self
            .state
            .queue
            .pop_oversized(&self.buffer[self.state.request_end..])
        {
            if self.is_watch() {
                return Err(Error::BufferTooSmall { needed });
            }
            self.state.is_incomplete = true;
        }
        if !self.state.queue.is_empty() {
            return Ok(self.state.queue.pop(&self.buffer[self.state.request_end..]));
        }

        if take(&mut self.state.unlisted_pending) {
            return Ok(Progress::Found(Damage::Unlisted));
        }
        if take(&mut self.state.synced_pending) {
            return Ok(Progress::Next(Change::Synced));
        }
        if take(&mut self.state.committed_pending) {
            return Ok(Progress::Next(Change::Committed));
        }

        // The end is reported after all other results. A watch then starts over.
        let Stage::Ended(result) = self.state.stage else {
            return Ok(Progress::Pending);
        };
        if self.is_watch() {
            self.start_over();
            self.state.stage = Stage::Pausing(ERROR_DELAY);
        }

        let succeeded = result?;
        if self.state.is_incomplete {
            return Err(Error::VolumeMismatch);
        }
        Ok(Progress::Done(succeeded))
    }
}
