//! Converts a volume of the oldest layout to format 1, for `ostrakon upgrade`. No node may be mounted.
//!
//! Each write is durable before the next begins:
//!
//! 1. *Close* both superblock copies, so that no release can mount. Otherwise an old host could use one
//!    copy while a new host uses the other.
//! 2. Empty the client table, whose records have another form.
//! 3. Write both copies in format 1.
//!
//! The quorum region and the superblock's state are kept, so the term never decreases, and no leader that
//! needs fencing is forgotten. After a power failure, a rerun repeats the same steps.

#[cfg(test)]
mod tests;

use std::path::Path;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::encode_table_block;
use ostrakon_core::{BlockNo, Copies, SuperBlock};
use ostrakon_linux_shim::disk::Access;

use super::change::{self, ChangeError};
use super::exclusive::{Write, check_idle, superblock_copies, write_all, write_durably};
use super::{CopyState, Region, Table, Volume, checksum, first_layout};

/// How a command knows that nobody is mounted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Idle {
    /// The device must show it.
    ShownByDevice,
    /// The operator confirms that the nodes recorded on the device have stopped.
    Confirmed,
}

/// What an upgrade has done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Upgrade {
    Converted,
    /// The superblock and the client table need no conversion. The store still may.
    UpToDate,
}

/// Converts all but the store.
pub fn upgrade(path: &Path, idle: Idle) -> Result<Upgrade, ChangeError> {
    upgrade_by(path, idle, &mut write_durably)
}

fn upgrade_by(path: &Path, idle: Idle, write: &mut Write<'_>) -> Result<Upgrade, ChangeError> {
    match Volume::open(path, Access::Read) {
        Err(error) if error.needs_upgrade() => convert(path, idle, write),
        Err(error) => Err(error.into()),
        Ok(volume) if lacks_a_copy(&volume) => finish(path, write),
        Ok(_) => Ok(Upgrade::UpToDate),
    }
}

fn convert(path: &Path, idle: Idle, write: &mut Write<'_>) -> Result<Upgrade, ChangeError> {
    let mut volume = Volume::translated(change::open_locked(path)?, first_layout::translate_superblock)?;
    let region = Region::read(&volume);
    let table = Table::translated(&volume, first_layout::translate_table);
    if idle == Idle::ShownByDevice {
        check_idle(&volume, &region, &table)?;
    }

    let state = *volume.state();
    let superblocks = superblock_copies(&volume, &state);
    let closed = superblocks
        .iter()
        .map(|(at, block)| (*at, first_layout::closed_superblock(block)));
    write_all(&volume, closed, write)?;

    // An old voter may have read the superblock just before it was closed.
    volume.reread()?;
    if *volume.state() != state || Region::read(&volume).blocks != region.blocks {
        return Err(ChangeError::Changed);
    }

    write_all(
        &volume,
        emptied(&table, &state).into_iter().chain(superblocks),
        write,
    )?;
    Ok(Upgrade::Converted)
}

/// Whether the volume looks as if only the last write of a conversion were missing.
fn lacks_a_copy(volume: &Volume) -> bool {
    matches!(volume.view().copies, Copies::Only(_))
        && !volume.state().alone
        && check_idle(volume, &Region::read(volume), &Table::read(volume)).is_ok()
}

/// Writes the missing superblock copy. A clean stop is valid only in both copies: with one, the next
/// leader would fence a healthy host.
fn finish(path: &Path, write: &mut Write<'_>) -> Result<Upgrade, ChangeError> {
    let volume = Volume::on(change::open_locked(path)?)?;
    if !lacks_a_copy(&volume) {
        return Err(ChangeError::Changed);
    }

    write_all(
        &volume,
        superblock_copies(&volume, volume.state()).into_iter().take(1),
        write,
    )?;
    Ok(Upgrade::Converted)
}

/// Empty copies for each block that has a record or damage. The older copy comes first, so that a
/// torn write cannot bring back a deleted record.
fn emptied(table: &Table, state: &SuperBlock) -> Vec<(BlockNo, Vec<u8>)> {
    let is_empty = |copy: &CopyState| matches!(copy, CopyState::Valid { records, .. } if records.iter().all(Option::is_none));
    let mut writes = Vec::new();
    for pair in table
        .blocks
        .iter()
        .filter(|pair| !pair.copies.iter().all(is_empty))
    {
        let seqs = pair.copies.each_ref().map(|copy| match copy {
            CopyState::Valid { seq, .. } => Some(*seq),
            CopyState::Damaged(_) => None,
        });
        let older = usize::from(seqs[1] < seqs[0]);
        let seq = seqs[1 - older].unwrap_or(0).saturating_add(1);
        for at in [pair.at[older], pair.at[1 - older]] {
            let mut block = vec![0; BLOCK_BYTES];
            encode_table_block(seq, std::iter::empty(), at, state.volume, checksum, &mut block);
            writes.push((at, block));
        }
    }
    writes
}
