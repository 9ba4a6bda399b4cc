//! Serves requests without a cluster, for the `--offline` option of the `kv` commands.
//!
//! A [`LocalLeader`] executes them in memory. Changes are then committed as one [`Draft`], so a power cut
//! leaves either all or none of them.

use std::path::Path;

use super::local_leader::LocalLeader;
use super::locked_volume::{LockedVolume, Voters, survey_for_rewrite};
use super::packing::{free_pages, is_overfull};
use super::replay::{Target, replay};
use super::survey::find_checkpoint;
use super::{Draft, Result, Scope, Source, StoreError};
use crate::Volume;
use crate::change::ChangeError;
use crate::exclusive::Write;

/// Lets `serve` read the store as its next leader would find it. Writes nothing.
pub fn read<T, E: From<StoreError>>(
    volume: &Volume,
    serve: impl FnOnce(&mut LocalLeader<'_, '_>) -> Result<T, E>,
) -> Result<T, E> {
    let mut source = Source::open(volume)?;
    source.open_layout()?;
    let checkpoint = find_checkpoint(&source)?;

    let served = match recovered(&mut source) {
        Ok(mut leader) => serve(&mut leader),
        // Unlike a leader, a repair may reconstruct what is lost.
        Err(StoreError::Unrecoverable(block)) => Err(StoreError::NeedsRepair(block).into()),
        Err(error) => Err(error.into()),
    };

    // If a running leader has checkpointed meanwhile, it may have reused any block that was read.
    source.overlay.clear();
    if find_checkpoint(&source)? != checkpoint {
        return Err(StoreError::from(ChangeError::Changed).into());
    }
    served
}

fn recovered<'s, 'a>(source: &'s mut Source<'a>) -> Result<LocalLeader<'s, 'a>> {
    replay(source, &mut Target::Memory)?;
    LocalLeader::start(source, &mut Target::Memory)
}

/// Lets `serve` change the store of an idle volume. If it fails, no key changes.
pub fn change<T, E: From<StoreError>>(
    path: &Path,
    voters: Voters,
    write: &mut Write<'_>,
    serve: impl FnOnce(&mut LocalLeader<'_, '_>) -> Result<T, E>,
) -> Result<T, E> {
    let locked = LockedVolume::open_after_any_stop(path, voters)?;
    let mut source = Source::open(&locked.volume)?;
    source.open_layout()?;
    let survey = survey_for_rewrite(&source)?;
    let draft = Draft::build(&mut source, &survey)?;
    let (survey, _) = locked.ensure_space(&mut source, Scope::WithoutLeaves, survey, draft, write)?;

    Draft::replay_in_overlay(&mut source, &survey)?;
    let mut leader = LocalLeader::start(&mut source, &mut Target::Memory)?;
    let served = serve(&mut leader)?;
    let checkpoint = leader.stop(&mut Target::Memory)?;
    if is_overfull(source.codec.layout(), checkpoint.used) {
        free_pages(&mut source, &mut Target::Memory)?;
    }

    let draft = Draft::from_overlay(&mut source, &survey)?;
    source.overlay.clear();
    let draft = draft.repaired(&source, &survey)?;
    match locked.commit(&source, &survey, &draft, write) {
        Ok(()) => Ok(served),
        Err(StoreError::NoFreePages) => Err(StoreError::ChangeTooLarge.into()),
        Err(error) => Err(error.into()),
    }
}
