//! The response to a watch: a scan of the MVCC history from its start revision, filtered by key.
//!
//! It stops at the `confirmed` revision, which is durable and has passed a leadership check (S5). A
//! later change could still be lost in a failover, and an event cannot be taken back.

use super::{Emitter, Progress, ResponseCursor, ResponseStage, Stop, chunks_of};
use crate::store::data::rows::{Change, Stamp, Table};
use crate::store::data::{Data, StepError};
use crate::store::protocol::bytes::Output;
use crate::store::protocol::request::Watch;
use crate::store::protocol::response::{Failure, Piece, Role};
use crate::store::tree::{Flow, Scanned};

impl ResponseCursor {
    pub(super) fn watch(
        &mut self,
        data: &mut Data<'_, '_>,
        watch: &Watch<'_>,
        confirmed: u64,
        out: &mut Output<'_>,
    ) -> Result<Progress, StepError> {
        let revision = self.outcome().revision;
        // Garbage collection has reached this revision. Continuing could silently skip events.
        if data.counters.swept >= revision {
            return Err(Failure::Compacted(data.counters.oldest_change()).into());
        }

        match self.stage {
            ResponseStage::Chunk(value, index) => return Ok(self.chunk(data, value, index, out)?),
            ResponseStage::Scan => {}
            _ => {
                self.cursor = Stamp { revision, op: 0 }.history(&[]);
                self.stage = ResponseStage::Scan;
            }
        }

        let mut stop = None;
        let emitter = &mut self.emitter;
        let items = &mut self.items;
        let is_confirmed = |row: &[u8]| {
            Table::History
                .number(row)
                .is_none_or(|(revision, _)| revision <= confirmed)
        };
        let scanned = data.scan_while(&mut self.cursor, is_confirmed, |row, value| {
            let (stamp, key) = Stamp::of_history(row)?;
            // Advance the resume mark even past other keys' changes, so that an idle watch does not pin old
            // history.
            emitter.reach(stamp.revision);
            if watch.keys.contains(key) {
                let change = Change::decode(row, value)?;
                self.count += 1;
                stop = report(&change, watch.previous, emitter, items, out);
            }
            Some(stop.map_or(Flow::Next, |_| Flow::Stop))
        })?;

        Ok(match (scanned, stop) {
            (Scanned::End, _) => self.catch_up(confirmed, data.counters.oldest(), out),
            (_, Some(Stop::Full)) => Progress::Full,
            (_, Some(Stop::At(stage))) => {
                self.stage = stage;
                Progress::More
            }
            (_, None) => Progress::More,
        })
    }

    /// Skips revisions that hold no more changes for this watch. Returns whether a progress notification
    /// is due. An idle watch sends one after a quarter of the retained history. Otherwise its resume mark
    /// would be compacted away, and it could not survive a failover.
    pub(in crate::store) fn skip_to(&mut self, confirmed: u64, oldest: u64) -> bool {
        let next = confirmed + 1;
        self.emitter.reach(next);
        self.stage = ResponseStage::Begin;
        let is_mark_recent = self.reported > 0
            && next.saturating_sub(self.reported).saturating_mul(4) < next.saturating_sub(oldest);
        self.reported < next && (self.count > 0 || !is_mark_recent)
    }

    fn catch_up(&mut self, confirmed: u64, oldest: u64, out: &mut Output<'_>) -> Progress {
        if self.skip_to(confirmed, oldest) {
            if !self.emitter.encode_if_fits(out, &Piece::Through(confirmed)) {
                return Progress::Full;
            }
            self.reported = confirmed + 1;
            self.count = 0;
        }
        Progress::CaughtUp
    }
}

/// Emits the remaining items of a change: the previous version if requested, then the new one.
fn report(
    change: &Change<'_>,
    previous: bool,
    emitter: &mut Emitter,
    items: &mut u8,
    out: &mut Output<'_>,
) -> Option<Stop> {
    let role = if change.new.exists() {
        Role::Put
    } else {
        Role::Deleted
    };
    let both = [
        (previous && change.old.exists(), Role::Previous, &change.old),
        (true, role, &change.new),
    ];

    for &(is_wanted, role, version) in &both[usize::from(*items)..] {
        if is_wanted && !emitter.emit(out, &Piece::Item(version.item(role, change.key, true))) {
            return Some(Stop::Full);
        }
        *items += 1;
        if is_wanted && let Some(stop) = chunks_of(version) {
            return Some(stop);
        }
    }
    *items = 0;
    None
}
