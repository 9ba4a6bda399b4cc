//! Avoids head-of-line blocking: the scheduler lets reads and keep-alives overtake a slow request.
//!
//! That request is not yet acknowledged, so a read may be linearized before it. The MVCC history hides
//! its changes, even if they are partly applied. A keep-alive is logged after a record being applied, but
//! updates its row at once. The two touch different rows, and recovery replays both.

use super::calls::Queue;
use super::execute::Job;
use super::{Engine, Mode};
use crate::store::data::{Data, StepError, Verdict, revoked};
use crate::store::disk::RecordHeader;
use crate::store::protocol::extension::Extension;
use crate::store::protocol::frames::Outcome;
use crate::store::protocol::parsed::Parsed;
use crate::store::protocol::request::{Control, LeaseId, Op, Range};
use crate::store::protocol::response::Failure;
use crate::store::tree::Stall;

impl Engine<'_> {
    /// Serves the queued calls that may overtake. If corruption has halted the store, fails all others.
    pub(super) fn bypass(&mut self) {
        let now = self.work.times.now;
        self.work.bypass_at.take_if(|at| now >= *at);

        // The head of this queue is the running request, if its execution has begun.
        let first = self.calls.state.first(Queue::Due);
        let running = if self.work.job_since.is_some() {
            first
        } else {
            None
        };
        // Find the first call that may overtake. A serving store allows that only once the current request
        // has run for a while.
        let mut next = match (self.work.mode, running) {
            (Mode::Stuck(_), None) => first,
            (Mode::Stuck(_), Some(running)) => self.calls.next_call(running),
            (Mode::Serving, Some(running)) if self.work.bypass_at.is_none() => self.calls.next_call(running),
            _ => return,
        };

        while let Some(call) = next {
            next = self.calls.next_call(call);
            self.try_overtake(call, running);
        }

        while let (Some(failure), Some(call)) =
            (self.stuck_failure(), self.calls.state.first(Queue::NeedsBuffer))
        {
            // Long requests cannot get a buffer, because the stuck store's retry needs that memory.
            self.conclude(call, Some(failure));
        }
    }

    const fn stuck_failure(&self) -> Option<Failure> {
        let Mode::Stuck(block) = self.work.mode else {
            return None;
        };
        let revision = self.counters.revision;
        Some(Failure::Stuck { block, revision })
    }

    fn request(&self, call: u32) -> Option<Parsed<'_>> {
        Parsed::read(self.calls.slots[call as usize].request(self.calls.long))
    }

    fn try_overtake(&mut self, call: u32, running: Option<u32>) {
        let Some(request) = self.request(call) else { return };
        if let Some(failure) = self.stuck_failure() {
            // The log may hold acknowledged writes that the tree lacks, so a read of the newest revision
            // could be stale.
            return if only_reads(&request, |range| range.revision > 0) {
                self.overtake(call, None);
            } else {
                self.conclude(call, Some(failure));
            };
        }

        let is_short = matches!(
            request,
            Parsed::Watch(_) | Parsed::Control(Control::Usage) | Parsed::Extension(Extension::Status)
        );
        if let Parsed::Control(Control::KeepAlive(lease)) = request {
            // Do not overtake a grant or a session open, whose result depends on its log index.
            let is_independent = running
                .and_then(|running| self.request(running))
                .is_some_and(|first| {
                    matches!(first, Parsed::Txn(_)) || revoked(&first).is_some_and(|revoked| revoked != lease)
                });
            // While a record is partly appended, the keep-alive would land in its middle.
            if is_independent
                && !matches!(self.work.job, Job::Log(..))
                && self.disk.log.free_blocks(self.disk.context) > 0
            {
                self.overtake(call, Some(lease));
            }
        // `swept` passes the revision only if history was dropped to make room for the running request.
        } else if (is_short || only_reads(&request, |_| true))
            && self.counters.swept <= self.counters.revision
        {
            // The history is intact, so it hides the running request's changes from this read.
            self.overtake(call, None);
        }
    }

    /// Decides a call without yielding. On a cache miss it stays queued, and starts over later.
    fn overtake(&mut self, call: u32, kept_alive: Option<LeaseId>) {
        let Some(mut decider) = self.prepare(call) else {
            return;
        };

        let slot = &mut self.calls.slots[call as usize];
        let call_id = slot.call_id;
        let (bytes, response) = slot.split(self.calls.long);
        let request = Parsed::read(bytes).expect("the request was checked");
        let mut data = Data::new(&mut self.disk, self.counters, self.work.times);
        let verdict = loop {
            if let Some(verdict) = decider.step(&mut data, call_id, &request, response).transpose() {
                break verdict;
            }
        };

        let passed = verdict.and_then(|verdict| match (verdict, kept_alive) {
            (Verdict::Record, Some(lease)) => Ok(self.record_keep_alive(call, lease)?),
            _ => Ok(()),
        });
        match passed {
            Ok(()) => self.conclude(call, None),
            Err(StepError::Failure(failure)) => self.conclude(call, Some(failure)),
            Err(StepError::Stall(Stall::Corrupt(page_no))) => {
                self.conclude(
                    call,
                    Some(Failure::Damaged(self.disk.context.page_block(page_no))),
                );
            }
            Err(StepError::Stall(Stall::Wait)) => self.calls.slot(call).response.reset(None),
        }
    }

    /// Renews the lease, and logs the keep-alive. The caller has checked that the log has space.
    fn record_keep_alive(&mut self, call: u32, lease: LeaseId) -> Result<(), Stall> {
        let clock = self.record_clock();
        // The row changes first, because that can stall, and a log record cannot be withdrawn. No
        // checkpoint starts between the two. The record keeps a successor from expiring the lease early.
        Data::new(&mut self.disk, self.counters, self.work.times).keep_alive(lease, clock)?;

        let (index, revision) = match &self.work.job {
            // `applied` must not skip the unfinished record. It catches up when that completes.
            Job::Apply(record, _) => {
                self.work.bypass_index = self.work.bypass_index.max(record.header.index) + 1;
                (self.work.bypass_index, record.header.outcome.revision)
            }
            _ => {
                self.counters.applied += 1;
                (self.counters.applied, self.counters.revision)
            }
        };

        let slot = &self.calls.slots[call as usize];
        let call_id = slot.call_id;
        let request = slot.request(self.calls.long);
        let header = RecordHeader {
            request_bytes: request.len() as u32,
            index,
            client: call_id.client.map_or(0, |rid| rid.value()),
            lane: call_id.lane,
            ticket: call_id.ticket,
            outcome: Outcome {
                revision,
                ..slot.response.outcome()
            },
            lease: LeaseId::NONE,
            clock,
        };

        let is_appended = self.disk.log.append(self.disk.context, header, request, &mut 0);
        assert!(is_appended, "a keep-alive checks the room of the log first");
        Ok(())
    }
}

/// Whether a request has no compares, and only ranges that satisfy `is_wanted`.
fn only_reads(request: &Parsed<'_>, is_wanted: impl Fn(Range<'_>) -> bool) -> bool {
    let Parsed::Txn(txn) = request else { return false };
    txn.compares.at(0).is_none()
        && txn
            .all_ops()
            .all(|op| matches!(op, Op::Range(range) if is_wanted(range)))
}
