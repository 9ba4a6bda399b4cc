//! The garbage collection policy for MVCC history. `data::gc` removes the rows.
//!
//! History is due for collection once a client compacts it, or it exceeds its limit. *Elastic*
//! history has no fixed limit: it fills free space, and yields to puts.
//!
//! | free space | history that is protected |
//! |---|---|
//! | enough | What open responses and watches need. Everything, for a while after a leader starts |
//! | a put would be refused | The newest revision, if a response needs it |
//! | a log record cannot be applied | None |

use super::execute::Job;
use super::{Engine, Mode};
use crate::platform::time::{Duration, Instant};
use crate::store::data::{Data, HistoryGc};
use crate::store::limits::SERVES_LARGE;
use crate::store::rules::Rule;
use crate::store::tree::Stall;

/// How long the previous leader's clients have to reconnect and resume their responses.
const RECONNECT_TIME: Duration = Duration::from_secs(10);

/// The minimum interval for recomputing `needed_from` in the background.
const RECOUNT_PAUSE: Duration = Duration::from_millis(50);

/// The most revisions that a leader in firmware keeps. Each may leave a tombstone, over which a listing must pass, so
/// a limit in bytes alone would make listings slower on a larger volume.
const FIRMWARE_REVISIONS_MAX: u64 = 1024;

/// The value bytes that one page stores: four chunks, less their share of the inner pages.
const VALUE_BYTES_PER_PAGE: u32 = 3700;

#[derive(Clone, Debug, Default)]
// Large fields come last, because a short offset takes less code.
#[repr(C)]
pub(super) struct GcState {
    /// No response needs the history below this revision.
    needed_from: u64,
    recount_after: Instant,
    /// When to retry, while pinned history blocks the collection.
    pub(super) retry_at: Option<Instant>,
    collector: HistoryGc,
}

impl GcState {
    /// Keeps all history for a while, because clients can connect only from now on.
    pub(super) fn await_clients(&mut self, now: Instant) {
        self.recount_after = now + RECONNECT_TIME;
    }

    /// Pins the history from this revision on.
    pub(super) fn pin(&mut self, revision: u64) {
        self.needed_from = self.needed_from.min(revision);
    }
}

impl Engine<'_> {
    /// The revision below which history should be collected.
    fn due_below(&self) -> u64 {
        let layout = &self.disk.context.layout;
        self.due_for_size(if layout.has_elastic_history() {
            layout.elastic_history_bytes(self.disk.tree.space.state, self.counters)
        } else {
            layout.history_bytes
        })
    }

    /// Like `due_below`, for a given size limit.
    fn due_for_size(&self, bytes_max: u64) -> u64 {
        let is_long = self.counters.revision > self.counters.oldest() + FIRMWARE_REVISIONS_MAX;
        if self.counters.history_bytes > bytes_max || (is_long && self.disk.is_led_by_firmware()) {
            self.counters.revision + 1
        } else {
            self.counters.compacted
        }
    }

    /// Samples the revision's age, and notes that this leader applies all later revisions in full.
    pub(super) fn observe_revision(&mut self) {
        if let (Mode::Serving, Some(ledger)) = (self.work.mode, self.disk.tree.space.ledger()) {
            ledger.ages.observe(self.work.times.now, self.counters.revision);
            ledger.deletions.trust_above(self.counters.revision);
        }
    }

    fn recompute_pin(&mut self) {
        let needed = self.calls.in_use().map(|call| call.response.oldest_needed());
        // Revisions above `confirmed` have not reached any watch yet, so their history always counts.
        self.work.gc.needed_from = needed.fold(self.work.confirmed + 1, u64::min);
    }

    fn gc_below(&mut self, revision: u64) -> Result<bool, Stall> {
        let mut data = Data::new(&mut self.disk, self.counters, self.work.times)
            .with_key_buffer(self.calls.key_buffers.of_gc());
        self.work.gc.collector.step(&mut data, revision)
    }

    /// One background step of garbage collection, and of any usage recount. Returns whether to call again.
    pub(super) fn gc_step(&mut self) -> bool {
        let recounts = self.disk.context.layout.is_large()
            && self.work.mode == Mode::Serving
            && Data::new(&mut self.disk, self.counters, self.work.times).recount_usage();
        self.gc_if_due() || recounts
    }

    fn gc_if_due(&mut self) -> bool {
        let due_below = self.due_below();
        let times = self.work.times;
        let gc = &mut self.work.gc;
        gc.retry_at = None;
        if self.work.mode != Mode::Serving || !gc.collector.has_work_below(due_below) {
            return false;
        }
        // A request that finds no free page would have to wait for the running checkpoint.
        if SERVES_LARGE && !self.disk.checkpoint.is_settled() && !self.disk.tree.has_pages_to_spare() {
            return false;
        }

        // Open responses seem to *pin* all that is left. `needed_from` is not raised when they advance
        // or end, so recompute it, at a limited rate.
        if !gc.collector.has_work_below(gc.needed_from) {
            let recount_at = gc.recount_after;
            if times.now < recount_at {
                gc.retry_at = Some(recount_at);
                return false;
            }
            gc.recount_after = times.now + RECOUNT_PAUSE;
            self.recompute_pin();
        }

        match self.gc_below(due_below.min(self.work.gc.needed_from)) {
            Ok(has_removed) => has_removed || self.work.gc.collector.has_work_below(due_below),
            Err(_) => false,
        }
    }

    /// One step to free space for a put: first trims the history, then packs the tree, and last drops the
    /// remaining elastic history. Returns whether admission is worth retrying.
    pub(super) fn reclaim_for_put(&mut self) -> Result<bool, Stall> {
        let layout = &self.disk.context.layout;
        let is_elastic = layout.has_elastic_history();
        if layout.is_large() && matches!(&self.work.job, Job::Decide(decider) if decider.demand.exceeds_quota)
        {
            // Only history of a fixed size counts against the quota.
            return Ok(!is_elastic && self.trim_history(layout.history_bytes)?);
        }

        let kept_bytes = if is_elastic {
            layout.history_bytes_min(self.disk.tree.space.state, self.counters)
        } else {
            layout.history_bytes
        };
        // Each later remedy is tried only if the one before has nothing left to gain.
        match self.trim_history(kept_bytes) {
            Ok(false) | Err(Stall::Corrupt(_)) => match self
                .work
                .packer
                .step(&mut self.disk.tree, self.disk.context.rules)
            {
                Ok(false) if is_elastic => self.trim_history(0),
                packed => packed,
            },
            trimmed => trimmed,
        }
    }

    /// One step of trimming the history to `kept_bytes`. Returns whether it removed anything.
    fn trim_history(&mut self, kept_bytes: u64) -> Result<bool, Stall> {
        let due_below = self.due_for_size(kept_bytes).max(self.counters.compacted + 1);
        let revision = self.counters.revision;
        // The put takes priority over slow readers, which then fail as compacted. Only the newest revision
        // is spared if a response needs it.
        if self.gc_below(due_below.min(revision))? {
            return Ok(true);
        }

        self.recompute_pin();
        self.gc_below(due_below.min(self.work.gc.needed_from))
    }

    /// One step if applying a record takes the tree over capacity: drops history, or else packs (S10).
    /// Returns whether more may be gained. A logged record can no longer be rejected, so this ignores every
    /// pin.
    pub(super) fn reclaim_if_overfull(&mut self) -> Result<bool, Stall> {
        let Job::Apply(record, applier) = &self.work.job else {
            return Ok(false);
        };
        let context = self.disk.context;
        let is_within_key = applier.is_within_key();

        // History cannot be collected mid-key, so free the pages for the longest possible value first.
        let value_pages = record.header.request_bytes / VALUE_BYTES_PER_PAGE;
        if !is_within_key
            && self.disk.tree.space.state.used + value_pages > context.layout.tree_capacity()
            && self.gc_below(u64::MAX)?
        {
            return Ok(true);
        }

        // Dropping history is cheaper than packing, so a small excess waits for the end of the key.
        let packs = if context.rules.hold(Rule::RecordFits) {
            !is_within_key || self.disk.tree.space.state.used > context.layout.admitted_pages_max()
        } else {
            // Only a test disables `RecordFits`.
            !is_within_key && context.layout.is_large()
        };
        Ok(packs && self.pack_if_overfull()?)
    }
}
