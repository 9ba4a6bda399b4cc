//! Lists the keys of a lease, or the leases.
//!
//! Neither table has MVCC history, so the decision copies the list, and the response sends that copy. A short
//! list fits into the response's cursor. A long one has a buffer of its own, `list`, which is otherwise empty.

use super::{Decided, Decider, Verdict};
use crate::store::data::response::ResponseCursor;
use crate::store::data::rows::{Lease, Table};
use crate::store::data::{Data, StepError};
use crate::store::limits::SERVES_LARGE;
use crate::store::protocol::long_list::ListedLease;
use crate::store::protocol::request::LeaseId;
use crate::store::protocol::response::{Failure, Piece};
use crate::store::tree::{Flow, Scanned, Stall, skip_row};

/// A long list waits for the disk only until it has this many entries, because writes queue behind it.
const ENTRIES_MIN: u64 = 64;

/// Ends a long list instead of waiting for a page, if it has enough entries.
pub(super) fn end_at_cache_miss(step: Decided, response: &mut ResponseCursor) -> Decided {
    if step == Err(StepError::Stall(Stall::Wait)) && response.listed_entries() >= ENTRIES_MIN {
        response.cut_list_short();
        return Ok(Some(Verdict::Respond));
    }
    step
}

impl Decider {
    /// Lists a lease's keys, one per step.
    pub(super) fn list_keys(
        &mut self,
        data: &mut Data<'_, '_>,
        lease: LeaseId,
        above: &[u8],
        list: &mut [u8],
        response: &mut ResponseCursor,
    ) -> Decided {
        let prefix = Table::Attached.key(&[&lease.0.to_be_bytes()]);
        if self.cursor.is_empty() {
            if !lease.is_of_mount() {
                data.lease(lease)?.ok_or(Failure::NoSuchLease)?;
            }
            data.start_at(&mut self.cursor, &prefix, above);
            skip_row(&mut self.cursor);
        }

        match data.seek(&mut self.cursor, &prefix)? {
            Scanned::More => return Ok(None),
            Scanned::End => return Ok(Some(Verdict::Respond)),
            Scanned::Stopped => {}
        }

        if self.has_lease(data, lease)? && !self.add_key(data, prefix.len(), list, response) {
            return Ok(Some(Verdict::Respond));
        }
        skip_row(&mut self.cursor);
        Ok(None)
    }

    /// Adds the key of the attachment row at the cursor. Returns whether the list may continue.
    fn add_key(
        &self,
        data: &mut Data<'_, '_>,
        prefix_bytes: usize,
        list: &mut [u8],
        response: &mut ResponseCursor,
    ) -> bool {
        if SERVES_LARGE && !list.is_empty() {
            data.with_row(&self.cursor, |_, row| {
                response.add_to_list(list, |out| _ = out.short(&row[prefix_bytes..]))
            })
        } else if data.tail_at(&self.cursor).is_some() {
            response.end_at_long_key(&self.cursor);
            false
        } else {
            response.add_key(&self.cursor[prefix_bytes..])
        }
    }

    /// Lists the leases, one leaf per step.
    pub(super) fn list_leases(
        &mut self,
        data: &mut Data<'_, '_>,
        above: LeaseId,
        list: &mut [u8],
        response: &mut ResponseCursor,
    ) -> Decided {
        if self.cursor.is_empty() {
            self.cursor = Lease::key(above);
            skip_row(&mut self.cursor);
        }

        let ends = data.lease_ends();
        let now = data.lease_clock.now;
        let is_lease = |row: &[u8]| Table::Leases.within(row).is_some();
        let scanned = data.scan_while(&mut self.cursor, is_lease, |row, value| {
            let id = LeaseId(Table::Leases.number(row)?.0);
            let lease = Lease::decode(value)?;
            let time_ms = lease.time_ms;
            let left_ms = ends(&lease).since(now).as_millis_ceil();

            let fits = if SERVES_LARGE && !list.is_empty() {
                response.add_to_list(list, |out| ListedLease { id, time_ms, left_ms }.encode(out))
            } else {
                response.add(&Piece::Lease { id, time_ms, left_ms })
            };
            Some(if fits { Flow::Next } else { Flow::Stop })
        })?;
        if scanned == Scanned::More {
            return Ok(None);
        }

        if list.is_empty() {
            response.end_list(scanned == Scanned::Stopped);
        }
        Ok(Some(Verdict::Respond))
    }
}
