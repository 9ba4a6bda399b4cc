//! Upgrades the store format of a replicated volume, on one of its hosts.
//!
//! That host's replica first becomes the only up-to-date one, so the other gets the new format by its
//! next resync. The witness's copy of the store's label, from which clients read the limits, changes last.

#[cfg(test)]
mod tests;

use std::path::Path;

use ostrakon_core::store::tools::{Codec, Placed};

use super::content::open_exclusive;
use super::undo::LockedReplica;
use super::{Result, read};
use crate::offline::exclusive::{Write, write_all};
use crate::offline::format::Leaders;
use crate::offline::store::Source;
use crate::offline::store::rewrite::{self, Voters};
use crate::offline::{StoreHead, Volume, witness};

/// Returns whether there was anything to do.
pub(crate) fn upgrade(witness: &Path, replica: &Path, voters: Voters, write: &mut Write<'_>) -> Result<bool> {
    let held: LockedReplica = LockedReplica::open(witness, replica)?;
    held.require_stopped(witness, voters)?;
    upgrade_held(witness, held, write)
}

/// [`upgrade`], for a caller that knows that no voter runs.
pub(crate) fn upgrade_stopped(witness: &Path, replica: &Path, write: &mut Write<'_>) -> Result<bool> {
    upgrade_held(witness, LockedReplica::open(witness, replica)?, write)
}

fn upgrade_held(witness: &Path, mut held: LockedReplica, write: &mut Write<'_>) -> Result<bool> {
    if is_converted(&held, &witness::open(witness, witness::TIMEOUT)?)? {
        return Ok(false);
    }
    held.claim(witness)?;
    held.require_standalone()?;
    held.write_head(held.label.head)?;
    held.write_card(witness)?;
    let witness = Volume::on(open_exclusive(witness)?)?;
    let replica: Volume = rewrite::upgrade_replica(held.volume, write)?;
    let source = Source::open(&replica)?;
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
fn is_converted(held: &LockedReplica, witness: &Volume) -> Result<bool> {
    if held.is_stale() {
        return Ok(StoreHead::read(witness)
            .and_then(|head| head.layout())
            .is_some_and(|layout| layout.has_newest_format()));
    }
    let source = Source::open(&held.volume)?;
    let is_shared = |(at, block): Placed| {
        read(witness.device(), source.volume_block(at), 1).is_ok_and(|found| found == block)
    };
    Ok(rewrite::plan_upgrade(&source, Leaders::Seats)?.is_none() && shared_labels(&source).all(is_shared))
}
