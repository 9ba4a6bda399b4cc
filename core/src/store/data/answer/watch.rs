//! The response to a watch: a scan of the MVCC history from its start revision, filtered by key.
//!
//! It stops at the `confirmed` revision, which is durable and has passed a leadership check (S5).

use super::{Answer, Place, Read, Stage, Stop, chunks_of, fit};
use crate::store::data::rows::{Change, Stamp, Table};
use crate::store::data::{Data, Halt};
use crate::store::protocol::answer::{Failure, Piece, Role};
use crate::store::protocol::bytes::Output;
use crate::store::protocol::request::Watch;
use crate::store::tree::{Flow, Scanned};

impl Answer {
    pub(super) fn watch(
        &mut self,
        data: &mut Data<'_, '_>,
        watch: &Watch<'_>,
        confirmed: u64,
        out: &mut Output<'_>,
    ) -> Result<Read, Halt> {
        let revision = self.outcome().revision;
        if data.counters.swept >= revision {
            return Err(Failure::Compacted(data.counters.oldest_change()).into());
        }
        match self.stage {
            Stage::Chunk(value, index) => return Ok(self.chunk(data, value, index, out)?),
            Stage::Scan => {}
            _ => (self.cursor, self.stage) = (Stamp { revision, op: 0 }.history(&[]), Stage::Scan),
        }
        let (mut stop, place, items) = (None, &mut self.place, &mut self.items);
        let is_confirmed = |row: &[u8]| {
            Table::History
                .number(row)
                .is_none_or(|(revision, _)| revision <= confirmed)
        };
        let scanned = data.scan_while(&mut self.cursor, is_confirmed, |row, value| {
            let (stamp, key) = Stamp::of_history(row)?;
            place.reach(stamp.revision);
            if watch.keys.contains(key) {
                let change = Change::decode(row, value)?;
                self.count += 1;
                stop = report(&change, watch.previous, (place, items), out);
            }
            Some(stop.map_or(Flow::Next, |_| Flow::Stop))
        })?;
        Ok(match (scanned, stop) {
            (Scanned::End, _) => self.catch_up(confirmed, data.counters.oldest(), out),
            (_, Some(Stop::Full)) => Read::Full,
            (_, Some(Stop::At(stage))) => {
                self.stage = stage;
                Read::More
            }
            (_, None) => Read::More,
        })
    }

    /// Skips revisions that hold no more changes for this watch. Returns whether a progress notification
    /// is due. An idle watch sends one after a quarter of the retained history. Otherwise its resume mark
    /// would be compacted away, and it could not survive a failover.
    pub(in crate::store) fn pass_to(&mut self, confirmed: u64, oldest: u64) -> bool {
        let next = confirmed + 1;
        self.place.reach(next);
        self.stage = Stage::Begin;
        let has_told_enough =
            self.told > 0 && next.saturating_sub(self.told).saturating_mul(4) < next.saturating_sub(oldest);
        self.told < next && (self.count > 0 || !has_told_enough)
    }

    fn catch_up(&mut self, confirmed: u64, oldest: u64, out: &mut Output<'_>) -> Read {
        if self.pass_to(confirmed, oldest) {
            if !fit(out, &Piece::Through(confirmed)) {
                return Read::Full;
            }
            (self.told, self.count) = (confirmed + 1, 0);
        }
        Read::CaughtUp
    }
}

/// Emits the remaining items of a change: the previous version if requested, then the new one.
fn report(
    change: &Change<'_>,
    previous: bool,
    (place, items): (&mut Place, &mut u8),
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
        if is_wanted && !place.give(out, &Piece::Item(version.item(role, change.key, true))) {
            return Some(Stop::Full);
        }
        *items += 1;
        if let Some(stop) = chunks_of(version).filter(|_| is_wanted) {
            return Some(stop);
        }
    }
    *items = 0;
    None
}
