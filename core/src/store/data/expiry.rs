//! Background scans for expired leases and departed nodes. The scheduler runs them, and executes each
//! resulting `InternalRequest` like a client's request.
//!
//! A *mount* is a node's membership in the cluster. Each one that has put a key has a saved result, for
//! deduplication. Scanning the results table therefore also finds mounts whose departure an earlier
//! leader did not get to log.
//!
//! A scan changes no row, and its state is not saved: each new leader starts both scans again.

use super::rows::{Lease, Table};
use super::{Data, LeaseClock};
use crate::format::ids::Rid;
use crate::platform::time::{Duration, Instant, earliest};
use crate::server::stream::IsMounted;
use crate::store::protocol::parsed::InternalRequest;
use crate::store::protocol::request::LeaseId;
use crate::store::tree::{Flow, RowKey, Scanned, Stall, skip_row};

/// The minimum pause between lease scans, and its increase per leaf of the previous scan.
const SCAN_PAUSE: Duration = Duration::from_millis(50);
const LEAF_PAUSE: Duration = Duration::from_millis(1);

/// Bounds on the interval at which the lease clock is logged while leases exist. A leader crash extends
/// each lease by up to that interval.
const TICK_MIN: Duration = Duration::from_millis(250);
const TICK_MAX: Duration = Duration::from_secs(5);

/// Without a fence, a delayed write may erase the client table entry of a mount whose lock was just
/// confirmed. So a new leader deletes no mount's keys for this long. No eviction is faster either.
const MOUNT_GRACE_PERIOD: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(in crate::store) struct ExpiryScan {
    /// The scan position, a row key. It is empty between scans. Otherwise its first byte is the table,
    /// which says whether leases or mounts are being scanned.
    cursor: RowKey,
    /// A mount may have left since the last mount scan started.
    mounts_changed: bool,
    /// The earliest start of a mount scan.
    mounts_after: Instant,
    /// Leaves visited since the lease scan started.
    leaves: u64,
    /// The earliest expiry among the leases scanned or granted so far.
    first_expiry: Instant,
    /// The earliest start of a lease scan.
    leases_after: Instant,
}

impl ExpiryScan {
    pub(in crate::store) const fn new() -> Self {
        Self {
            cursor: RowKey::new(),
            mounts_changed: true,
            mounts_after: Instant(0),
            leaves: 0,
            first_expiry: Instant(0),
            leases_after: Instant(0),
        }
    }

    pub(in crate::store) const fn request_mount_scan(&mut self) {
        self.mounts_changed = true;
    }

    pub(in crate::store) fn defer_mount_scan(&mut self, now: Instant) {
        self.mounts_after = now + MOUNT_GRACE_PERIOD;
    }

    /// When the next scan of either kind starts.
    pub(in crate::store) fn next_deadline(&self) -> Option<Instant> {
        let mounts = (self.mounts_changed && self.cursor.is_empty()).then_some(self.mounts_after);
        earliest(&[self.next_lease_scan(), mounts])
    }

    pub(in crate::store) fn scan_leases_by(&mut self, at: Instant) {
        self.first_expiry = self.first_expiry.min(at);
    }

    fn next_lease_scan(&self) -> Option<Instant> {
        if !self.cursor.is_empty() {
            return None;
        }
        self.first_expiry.max(self.leases_after).if_ever()
    }

    /// Whether a lease may be running.
    pub(in crate::store) fn has_leases(&self) -> bool {
        // A lease scan resets `first_expiry` when it starts, so `NEVER` proves nothing while one runs.
        self.first_expiry != Instant::NEVER || self.cursor.starts_with(&[Table::Leases as u8])
    }

    /// When to log the lease clock next, given its last `recorded` value. The interval is short if a
    /// lease is about to expire, and also for a new leader, so that leases expire despite repeated
    /// failovers.
    pub(in crate::store) fn next_tick(&self, clock: &LeaseClock, recorded: u64) -> Option<Instant> {
        let last = clock.instant_of(recorded);
        // The pause is a sixteenth of the time until the first expiry, because a crash extends a lease
        // by up to one pause. It is also at most half of the time for which this leader's clock has run.
        let pause = (self.first_expiry.if_ever()?.since(last).0 / 16).min(last.since(clock.since).0 / 2);
        Some(last + Duration(pause).clamp(TICK_MIN, TICK_MAX))
    }

    /// Starts a scan if one is due. Returns whether one is in progress.
    pub(in crate::store) fn start_if_due(&mut self, now: Instant) -> bool {
        if self.next_lease_scan().is_some_and(|at| now >= at) {
            self.cursor = Table::Leases.key(&[]);
            // The scan computes this anew from the leases that it visits.
            self.first_expiry = Instant::NEVER;
            self.leaves = 0;
        } else if self.cursor.is_empty()
            && now >= self.mounts_after
            && core::mem::take(&mut self.mounts_changed)
        {
            // The flag is cleared at the start, so a mount that leaves during this scan causes another.
            self.cursor = Table::Results.key(&[]);
        }
        !self.cursor.is_empty()
    }

    /// Scans one leaf, stopping at the first expired lease or departed mount.
    pub(in crate::store) fn step(
        &mut self,
        data: &mut Data<'_, '_>,
        is_mounted: IsMounted<'_>,
    ) -> Result<Option<InternalRequest>, Stall> {
        // The cursor's first byte is its table: the leases, or the saved results for a mount scan.
        let table = self.cursor[0];
        let ends = data.lease_ends();
        let now = data.lease_clock.now;

        let mut found = None;
        let scanned = data.scan_while(
            &mut self.cursor,
            |row| row.starts_with(&[table]),
            |row, value| {
                if let Some((id, _)) = Table::Leases.number(row) {
                    let end = ends(&Lease::decode(value)?);
                    self.first_expiry = self.first_expiry.min(end);
                    // Only a proposal: a keep-alive may be queued ahead of it, so `decide` checks again.
                    found = (end <= now).then_some(InternalRequest::Expire(LeaseId(id)));
                } else {
                    let rid = Rid::new(Table::Results.number(row)?.0)?;
                    found = (!is_mounted(rid)).then_some(InternalRequest::Forget(rid));
                }
                Some(found.map_or(Flow::Next, |_| Flow::Stop))
            },
        );
        let scanned = match scanned {
            // One corrupt leaf must not keep all later leases from expiring.
            Err(Stall::Corrupt(_)) => data.tree.skip_corrupt(&mut self.cursor),
            scanned => scanned?,
        };

        match scanned {
            Scanned::Stopped => skip_row(&mut self.cursor),
            Scanned::More if self.cursor.starts_with(&[table]) => self.leaves += 1,
            Scanned::More | Scanned::End => {
                self.cursor.clear();
                if table == Table::Leases as u8 {
                    self.leases_after = now + SCAN_PAUSE + LEAF_PAUSE.times(self.leaves);
                }
            }
        }
        Ok(found)
    }
}
