//! Upgrades the store format of a replicated volume, on one of its hosts.
//!
//! That host's replica first becomes the only up-to-date one, so the other gets the new format by its
//! next resync. The witness's copy of the store's label, from which clients read the limits, changes last.

#[cfg(test)]
mod tests;

use std::path::Path;

use ostrakon_core::store::tools::{Codec, Placed};

use super::content::open_exclusive;
use super::locked::LockedReplica;
use super::{Result, read};
use crate::exclusive::{Write, write_all};
use crate::format::Leaders;
use crate::store::Source;
use crate::store::rewrite::{self, Voters};
use crate::{StoreHead, Volume, witness};

/// Returns whether there was anything to do.
pub fn upgrade(witness: &Path, replica: &Path, voters: Voters, write: &mut Write<'_>) -> Result<bool> {
    let locked = LockedReplica::open(witness, replica)?;
    locked.require_stopped(witness, voters)?;
    upgrade_locked(witness, locked, write)
}

/// [`upgrade`], for a caller that knows that no voter runs.
pub(crate) fn upgrade_stopped(witness: &Path, replica: &Path, write: &mut Write<'_>) -> Result<bool> {
    upgrade_locked(witness, LockedReplica::open(witness, replica)?, write)
}

fn upgrade_locked(witness: &Path, mut locked: LockedReplica, write: &mut Write<'_>) -> Result<bool> {
    if is_converted(&locked, &witness::open(witness, witness::TIMEOUT)?)? {
        return Ok(false);
    }

    if !locked.was_in_sync() {
        locked.require_standalone()?;
    }
    locked.require_intact()?;
    rewrite::check_rewritable(&locked.volume)?;
    locked.require_writable(&open_exclusive(witness)?)?;

    // Only this replica is converted, so it must be standalone first (C4). If it stayed paired, the other
    // host could still lead with the old format, and overwrite the upgrade in a resync.
    locked.claim(witness)?;
    locked.require_standalone()?;

    // This invalidates the write-intent bitmap, which does not record the writes below. It comes first: after
    // a crash, a resync that trusted the bitmap would skip the changed blocks (C11).
    locked.write_head(locked.label.head)?;
    // From this, the other host learns that its replica is out of date (C10).
    locked.write_status_record(witness)?;

    let witness = Volume::on(open_exclusive(witness)?)?;
    let replica = rewrite::upgrade_replica(locked.volume, write)?;
    let source = Source::open(&replica)?;

    // Last, so that clients never read limits that the store does not have yet. After a crash before this,
    // `is_converted` finds the old label on the witness, and a rerun completes the upgrade.
    write_all(
        &witness,
        shared_labels(&source).map(|(at, block)| (source.volume_block(at), block)),
        write,
    )?;
    Ok(true)
}

/// The copies of the store's label that the witness holds too.
fn shared_labels(source: &Source<'_>) -> impl Iterator<Item = Placed> + use<> {
    Codec::LABELS.map(|at| source.codec.label(at, false)).into_iter()
}

/// Whether the upgrade is complete. For a stale replica, the witness shows whether the other one was
/// upgraded.
fn is_converted(locked: &LockedReplica, witness: &Volume) -> Result<bool> {
    if locked.is_stale() {
        return Ok(StoreHead::read(witness)
            .and_then(|head| head.layout())
            .is_some_and(|layout| layout.has_newest_format()));
    }

    let source = Source::open(&locked.volume)?;
    let is_shared = |(at, block): Placed| {
        read(witness.device(), source.volume_block(at), 1).is_ok_and(|found| found == block)
    };
    Ok(rewrite::plan_upgrade(&source, Leaders::Seats)?.is_none() && shared_labels(&source).all(is_shared))
}
