//! Executes one request at a time: decides it, appends it to the write-ahead log, and applies it to the
//! cached B+tree. The scheduler calls this, also to replay the log during recovery.
//!
//! Only the decision can reject a request, and it changes no key. Once logged, a record must be applied,
//! because recovery would apply it too.
//!
//! Execution does not wait for the log write. Only the response does, which allows group commit. A crash
//! before that write loses the cached changes too, and no client has seen them.

use super::calls::{Dependency, INTERNAL_CALL, Queue};
use super::{Closing, Engine, Mode};
use crate::platform::time::Duration;
use crate::store::data::{Applier, Data, Decider, StepError, Verdict, prefetch_leaf};
use crate::store::disk::RecordHeader;
use crate::store::limits::NONE;
use crate::store::protocol::extension::{Extension, split_precondition};
use crate::store::protocol::parsed::{InternalRequest, Parsed};
use crate::store::protocol::request::Control;
use crate::store::protocol::response::Failure;
use crate::store::rules::Rule;
use crate::store::tree::Stall;

/// Steps of one request before it yields to background work.
const STEPS_IN_A_ROW: usize = 16;

/// Reads and keep-alives may overtake a request that has run this long.
const LONG_JOB: Duration = Duration::from_millis(20);

/// The record that is being written or applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    pub(super) header: RecordHeader,
    /// The log block in which the record begins, or the one before.
    pub(super) begins: u64,
    /// This leader admitted the record while the tree was within capacity, so it must fit (S10).
    fits: bool,
}

/// The progress of the current request, or of the record being replayed.
#[derive(Clone, Debug, Default)]
#[allow(clippy::large_enum_variant)]
#[repr(u8)]
pub(super) enum Job {
    #[default]
    None,
    Decide(Decider),
    /// This many bytes of the record have been appended.
    Log(Record, usize),
    Apply(Record, Applier),
}

impl Engine<'_> {
    /// Runs a few steps. Returns `false` if idle or waiting for I/O.
    pub(super) fn execute(&mut self) -> bool {
        let call = match (self.work.mode, self.calls.state.first(Queue::Due)) {
            (Mode::Recovering, _) => return self.replay(),
            (Mode::Stuck(_), _) | (_, None) => return false,
            (_, Some(call)) => call,
        };

        match self.work.job {
            Job::None if self.work.closing != Closing::No => return false,
            Job::None => self.begin(call),
            Job::Decide(_) => return self.decide(call),
            Job::Log(..) => return self.log(call),
            Job::Apply(..) => return self.apply(Some(call)),
        }
        true
    }

    fn replay(&mut self) -> bool {
        if let Job::None = self.work.job {
            let Some((header, begins)) = self.disk.replay(self.counters.applied, self.calls.long) else {
                return false;
            };
            self.work.job = Job::Apply(
                Record {
                    header,
                    begins,
                    fits: false,
                },
                Applier::default(),
            );
            self.work.replayed += 1;
        }
        self.apply(None)
    }

    fn begin(&mut self, call: u32) {
        if let Some(decider) = self.prepare(call) {
            let now = self.work.times.now;
            self.work.job = Job::Decide(decider);
            self.work.packer.passed = 0;
            self.work.job_since = Some(now);
            self.work.bypass_at = Some(now + LONG_JOB);
        }
    }

    /// Pins the history that a call needs, and returns its decider. A call that resumes a response, or
    /// whose client is locked out as too old, needs no decision and is concluded here.
    pub(super) fn prepare(&mut self, call: u32) -> Option<Decider> {
        let slot = &mut self.calls.slots[call as usize];
        let revision = self.counters.revision;
        let (request, response) = slot.split(self.calls.long);
        let (precondition, _) = split_precondition(request);
        if let Some(Parsed::Txn(txn)) = Parsed::read(request) {
            response.note_revisions(&txn);
        }
        self.work.gc.pin(response.oldest_needed());

        let failure = if self.counters.is_guarded && !slot.has_greeted {
            Some(Failure::NoStore)
        } else if !slot.resumes {
            return Some(Decider::new(precondition, slot.accepts_unfinished_import));
        } else {
            // A watch may wait for a future revision. Any other response cannot be resumed at one.
            (!slot.is_watch && slot.response.outcome().revision > revision)
                .then_some(Failure::Future(revision))
        };
        self.conclude(call, failure);
        None
    }

    /// Evaluates the request. If it does not fit, reclaims space and retries before failing it as full.
    fn decide(&mut self, call: u32) -> bool {
        let Job::Decide(decider) = &mut self.work.job else {
            return false;
        };

        // Clear the flag for a lack of free pages, so that below it reflects only this attempt.
        self.disk.tree.space.take_exhaustion();
        let slot = &mut self.calls.slots[call as usize];
        let call_id = slot.call_id;
        let (bytes, list, response) = slot.split_with_list(self.calls.long);
        let mut data = Data::new(&mut self.disk, self.counters, self.work.times)
            .with_key_buffer(self.calls.key_buffers.of_call(call))
            .with_list_buffer(list);

        let request = Parsed::read(bytes).expect("the request was checked");
        let mut steps = (0..STEPS_IN_A_ROW).map(|_| decider.step(&mut data, call_id, &request, response));
        let decided = steps.find_map(Result::transpose);

        match decided {
            None => {}
            Some(Ok(Verdict::Record)) => {
                // The record holds the outcome and the clock, so replay decides nothing again. It also
                // names the request, so a retry after a failover gets the saved result (S6).
                let header = RecordHeader {
                    request_bytes: bytes.len() as u32,
                    index: self.counters.applied + 1,
                    client: call_id.client.map_or(0, |rid| rid.value()),
                    lane: call_id.lane,
                    ticket: call_id.ticket,
                    outcome: response.outcome(),
                    lease: decider.lease,
                    clock: self.record_clock(),
                };

                let begins = self.disk.log_position();
                let context = self.disk.context;
                let fits = self.disk.tree.space.state.used <= context.layout.tree_capacity()
                    && context.rules.hold(Rule::RecordFits);
                self.work.job = Job::Log(Record { header, begins, fits }, 0);
            }
            // The request waits for the deletion of a key that still exists.
            Some(Ok(Verdict::Respond))
                if request.awaited_key().is_some() && !response.outcome().succeeded =>
            {
                self.end_job();
                self.park_waiter(call);
            }
            Some(Ok(Verdict::Respond)) => self.finish(call, None),
            Some(Err(StepError::Stall(Stall::Wait))) => return false,
            Some(Err(StepError::Stall(Stall::Corrupt(page_no)))) => {
                self.finish(
                    call,
                    Some(Failure::Damaged(self.disk.context.page_block(page_no))),
                );
            }
            Some(Err(StepError::Failure(Failure::Full))) => return self.reclaim_or_refuse(call),
            Some(Err(StepError::Failure(failure))) => self.finish(call, Some(failure)),
        }
        true
    }

    /// Frees space for a call that has found the store full, or else fails it. Returns `false` for an ordinary wait.
    fn reclaim_or_refuse(&mut self, call: u32) -> bool {
        let reclaimed = self.reclaim_for_put();
        if matches!(reclaimed, Ok(true)) {
            return true;
        }
        // An ordinary wait ends by itself. If no page is free, waiting cannot help.
        if matches!(reclaimed, Err(Stall::Wait)) && !self.disk.tree.space.take_exhaustion() {
            return false;
        }

        let space = &mut *self.disk.tree.space.state;
        let usage = self.disk.context.layout.usage_pages(space, self.counters);
        space.refused_at = Some(usage);
        self.work.refusals += 1;
        self.finish(call, Some(Failure::Full));
        true
    }

    fn log(&mut self, call: u32) -> bool {
        self.postpone_checkpoint();
        let Job::Log(record, done) = &mut self.work.job else {
            return false;
        };
        let (request, _) = self.calls.slots[call as usize].split(self.calls.long);
        let is_appended = self
            .disk
            .log
            .append(self.disk.context, record.header, request, done);

        // No row changes before the whole record is in the log. A checkpoint may start at any step, and
        // waits only for the log blocks that exist by then (S4).
        if is_appended {
            self.work.job = Job::Apply(*record, Applier::default());
        }
        is_appended
    }

    /// Applies a few steps of the record, reclaiming space as needed. `call` is `None` during replay.
    fn apply(&mut self, call: Option<u32>) -> bool {
        // Clear the flag for a lack of free pages, so that `stall` sees only this attempt's.
        self.disk.tree.space.take_exhaustion();
        for _ in 0..STEPS_IN_A_ROW {
            match self.reclaim_if_overfull() {
                Ok(false) => {}
                Ok(true) => continue,
                Err(stall) => return self.stall(call, stall),
            }

            let Job::Apply(Record { header, .. }, applier) = &mut self.work.job else {
                return false;
            };
            let bytes = match call {
                Some(call) => self.calls.slots[call as usize].split(self.calls.long).0,
                None => &self.calls.long[..header.request_bytes as usize],
            };
            let request = Parsed::read(bytes).expect("the request was checked");

            match applier.step(
                &mut Data::new(&mut self.disk, self.counters, self.work.times)
                    .with_key_buffer(self.calls.key_buffers.of_call(call.unwrap_or(INTERNAL_CALL))),
                header,
                &request,
            ) {
                Ok(false) => {}
                Ok(true) => {
                    // Rescan after a revoke: if no lease is left, the clock no longer needs to be logged.
                    let is_revoke = matches!(request, Parsed::Control(Control::Revoke(_)));
                    if let Some(time_ms) = request.granted_ms().or(is_revoke.then_some(0)) {
                        let time = Duration(time_ms.saturating_mul(1000));
                        self.work.expiry.scan_leases_by(self.work.times.now + time);
                    }
                    if let Parsed::Extension(Extension::SetPrivate { .. }) = request {
                        self.work.has_import_mark = None;
                    }
                    if let Parsed::Extension(Extension::Guard(true)) = request {
                        // Wake all watches, so that those of older clients fail.
                        self.calls.move_all(Queue::CaughtUp, Queue::Ready);
                    }
                    self.applied(call);
                    break;
                }
                Err(stall) => return self.stall(call, stall),
            }
        }
        true
    }

    fn applied(&mut self, call: Option<u32>) {
        self.work.job = Job::None;
        let Some(call) = call else { return };

        // Keep-alives that overtook this record took the following indexes, and are already applied.
        self.counters.applied = self.counters.applied.max(self.work.bypass_index);
        self.finish(call, None);
        if self.work.stuck.is_some() {
            self.emit_recovered();
        }
    }

    /// Handles a stall while applying. A logged record cannot be skipped, so a corrupt page or a lack of
    /// free pages halts the store. Returns `false` for an ordinary wait.
    fn stall(&mut self, call: Option<u32>, stall: Stall) -> bool {
        let block = match stall {
            Stall::Corrupt(page_no) => self.disk.context.page_block(page_no),
            Stall::Wait => {
                if !self.disk.tree.space.take_exhaustion() {
                    return false;
                }

                // S10 does not cover a record that an older release logged, or a tree that it overfilled.
                let must_fit = matches!(&self.work.job, Job::Apply(record, _) if record.fits);
                // Corrupt pages can also defeat packing, so a release build reports the store as stuck
                // instead.
                debug_assert!(
                    !must_fit || self.disk.checkpoint.corrupt_page != 0,
                    "an admitted record finds its pages (S10)"
                );
                Failure::NO_FREE_PAGE
            }
        };

        let revision = self.counters.revision;
        match call {
            // Keep the job and its request for the retry.
            Some(call) => self
                .calls
                .detach_and_fail(call, Failure::Stuck { block, revision }),
            // The retry reads the record from the log again. Repeating its first steps is harmless.
            None => self.work.job = Job::None,
        }
        self.mark_stuck(block);
        true
    }

    fn end_job(&mut self) {
        self.work.job = Job::None;
        self.work.job_since = None;
        self.work.bypass_at = None;
    }

    fn finish(&mut self, call: u32, failure: Option<Failure>) {
        self.end_job();
        self.conclude(call, failure);
    }

    /// Queues the response until the log so far is durable, and a leadership check has passed (S5). Reads
    /// and failures wait too, because they may reflect earlier records that a crash could still undo.
    pub(super) fn conclude(&mut self, call: u32, failure: Option<Failure>) {
        let slot = self.calls.slot(call);
        slot.failure = failure;
        slot.depends_on = Dependency {
            revision: self.counters.revision,
            log_end: self.disk.log.state.end,
        };
        self.work.gc.pin(slot.response.oldest_needed());
        if slot.client_no == NONE && call != INTERNAL_CALL {
            // The client may have left the cluster, and the last scan for departed clients may have run
            // before this request saved its result. Another scan removes that result.
            self.work.expiry.request_mount_scan();
        }

        self.work.unconfirmed_since.get_or_insert(self.work.times.now);
        self.calls.move_to(call, Queue::Unconfirmed);
    }

    pub(super) fn queue_internal(&mut self, request: InternalRequest) {
        let slot = self.calls.slot(INTERNAL_CALL);
        slot.length = request.encode(&mut slot.short);
        slot.response.reset(None);
        self.calls.move_to(INTERNAL_CALL, Queue::Due);
    }

    /// Prefetches the first leaf of each upcoming request, so that their cache misses overlap.
    pub(super) fn read_ahead(&mut self) {
        let requests = self.disk.tree.cache.state.requests_ahead();
        if self.disk.tree.cache.state.reads_left() == 0 {
            return;
        }
        if self.work.mode == Mode::Recovering {
            return self.disk.read_ahead(requests, prefetch_leaf);
        }

        let mut next = self.calls.state.first(Queue::Due);
        for _ in 0..requests {
            next = next.and_then(|call| self.calls.next_call(call));
            let Some(call) = next else { return };
            let slot = &mut self.calls.slots[call as usize];
            slot.is_read_ahead =
                slot.is_read_ahead || prefetch_leaf(&mut self.disk.tree, slot.split(self.calls.long).0);
        }
    }
}
