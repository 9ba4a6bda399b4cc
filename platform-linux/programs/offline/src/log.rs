//! Clears an election log that has filled up with entries of lease-holding leaders.
//!
//! It does what an election winner does on behalf of the highest ballot in the log: it waits until the
//! lower ballots' leases have expired (R7), and records that in the superblock's `silent_up_to` (R8).
//! The highest ballot stays, because nothing stops it from renewing its lease. The next leader deals
//! with it as usual.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use ostrakon_core::Ballot;
use ostrakon_core::bounds::TORN_MAX;
use ostrakon_core::election::rules::succession::quiet_time;
use ostrakon_core::format::Mark;
use ostrakon_linux_shim::clock;

use super::change::{self, ChangeError};
use super::exclusive::completed_view;
use super::{OfflineError, Region, Volume};

/// Why clearing the log has failed.
#[derive(Debug)]
pub enum ClearError {
    Change(ChangeError),
    /// This leader may be alive, and has no lease that would expire.
    NoLease(Ballot),
    /// The volume has no fence, and its voters empty the log themselves.
    HasSeats,
}

impl fmt::Display for ClearError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Change(error) => write!(f, "{error}"),
            Self::NoLease(ballot) => write!(
                f,
                "leader {ballot} has no lease and was not fenced, so it may still write. Start a voter with \
                 working fencing, which clears the election log automatically"
            ),
            Self::HasSeats => f.write_str(
                "the election log of a --no-fence volume does not fill up, and needs no \
                    clearing: start a voter with a seat",
            ),
        }
    }
}

impl From<ChangeError> for ClearError {
    fn from(error: ChangeError) -> Self {
        Self::Change(error)
    }
}

impl From<OfflineError> for ClearError {
    fn from(error: OfflineError) -> Self {
        Self::Change(error.into())
    }
}

/// Removes all entries but the highest, and returns their number. `wait` must sleep for the given
/// time.
pub fn clear(path: &Path, wait: impl FnOnce(Duration)) -> Result<usize, ClearError> {
    let mut volume = Volume::on(change::open_locked(path)?)?;
    if volume.state().geometry.has_seats() {
        return Err(ClearError::HasSeats);
    }

    let view = *volume.view();
    let region = Region::read(&volume);
    let corrupt = region.damaged().count();
    if corrupt > TORN_MAX {
        let what = format!("{corrupt} blocks of the quorum region are corrupt, expected at most {TORN_MAX}");
        return Err(ChangeError::Damaged(what).into());
    }

    // An interrupted run may have written one copy. The next leader would then fence a host that stopped cleanly.
    let completed = completed_view(&volume);
    let is_unfinished = completed.is_complete() && !view.is_complete() && view.live_server().is_none();
    let mut entries = region.live_entries(completed.silent_up_to());
    let highest = match entries.pop_last() {
        Some((highest, _)) if !entries.is_empty() || is_unfinished => highest,
        _ => return Ok(0),
    };

    // The leader that the superblock names must have one of these entries, or its lease is unknown.
    if let Some(named) = view.live_server().filter(|named| !entries.contains_key(named)) {
        return Err(ChangeError::ServerLive(named).into());
    }
    if let Some(entry) = entries
        .values()
        .find(|entry| entry.quiet_ms == 0 && !entry.fence_confirmed)
    {
        return Err(ClearError::NoLease(entry.ballot));
    }

    // While the quorum region is unchanged, a lower ballot sees the highest one and cannot renew its lease.
    let quiet_ms = entries.values().map(|entry| entry.quiet_ms).max().unwrap_or(0);
    wait(Duration::from_micros(quiet_time(quiet_ms, clock::ERROR_PPM).0));

    // Any write during the wait may mean that a lease was renewed, so the wait would prove nothing.
    let is_same = Region::read(&volume).blocks == region.blocks;
    volume.reread()?;
    if !is_same || *volume.view() != view {
        return Err(ChangeError::Changed.into());
    }

    let silent_up_to = view.state.silent_up_to.max(Mark::below(highest));
    change::write(&volume, |state| {
        state.silent_up_to = silent_up_to;
        state.server_addr = None;
    })?;

    volume.reread()?;
    if volume.state().silent_up_to < silent_up_to {
        return Err(ChangeError::Changed.into());
    }
    Ok(entries.len())
}
