//! Implements `ostrakon mirror undo`, which converts a replica back to a plain volume.

use std::path::Path;

use ostrakon_core::format::ids::BlockNo;
use ostrakon_mirror::blocks::{self, Label};

use super::content::{open_locked, preallocate};
use super::locked::LockedReplica;
use super::make::{chunks, copy_store, idle_superblock, write_election, write_superblocks};
use super::{Content, ERASE_REPLICA, MirrorError, Result, device_error, read, write_labels};
use crate::disk::DeviceFile;
use crate::offline::exclusive::write_durably;
use crate::offline::seats::Seats;
use crate::offline::store::Source;
use crate::offline::{content, witness};

/// A completed conversion.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Undone {
    pub(crate) had_witness: bool,
}

fn erase(mut device: DeviceFile) -> Result<()> {
    device.set_mirrored(None);
    content::erase(&device).map_err(|error| device_error(&device, BlockNo(0), error))
}

/// The advice for a witness device that holds a plain volume with the replica's id.
fn refuse_plain_witness(path: &Path, locked: &LockedReplica) -> MirrorError {
    let position = witness::open(path, witness::TIMEOUT).map(|plain| plain.log_position());
    let advice = if position.is_ok_and(|position| position.logged >= locked.position().logged) {
        format!(
            "If an interrupted `mirror undo` wrote it, the only remaining step is to erase this obsolete \
             replica, with {ERASE_REPLICA}. Save the other host's replica with `kv export --salvage` before \
             you erase it too"
        )
    } else {
        "But it lacks writes that the replica has, so keep the replica. `ostrakon mirror witness --force` \
         overwrites the older volume with a new witness"
            .to_owned()
    };
    MirrorError::Refused(format!(
        "{} already holds this volume in unreplicated form. {advice}",
        path.display()
    ))
}

/// Makes the replica a plain volume with free seats, and erases the witness. With `onto_witness`, the
/// volume moves to the witness device, and the replica is erased.
pub(crate) fn undo(witness: &Path, replica: &Path, onto_witness: bool) -> Result<Undone> {
    let mut locked = LockedReplica::open(witness, replica)?;
    // Any other replica may lack acknowledged writes, which the plain volume would lose permanently.
    locked.require_standalone()?;
    let found = witness::probe(witness)
        .ok()
        .and_then(|()| Content::of(witness, None).ok());
    let is_own = matches!(found, Some(Content::Witness(found, _)) if found == locked.identity);
    if found == Some(Content::Volume(locked.identity.volume)) {
        return Err(refuse_plain_witness(witness, &locked));
    } else if onto_witness && !is_own {
        return Err(MirrorError::Refused(format!(
            "{} is not the witness of this replica. Omit --onto-witness, or run `ostrakon mirror witness` \
             first",
            witness.display()
        )));
    }
    locked.require_intact()?;
    let head = locked.label.head;
    let undone = Undone { had_witness: is_own };
    let source = Source::open(&locked.volume)?;
    let state = idle_superblock(locked.volume.state(), &source.open_layout()?);
    let mut free_seats: Vec<(BlockNo, Vec<u8>)> = Vec::new();
    Seats::read(&source)?.reassign_all(|_| None, &mut |_, at, block| {
        free_seats.push((at, block.to_vec()));
        Ok(())
    })?;
    drop(source);
    let witness = is_own.then(|| open_locked(witness)).transpose()?;
    let target = if onto_witness { witness.as_ref() } else { None };
    if let Some(device) = &witness {
        locked.require_writable(device)?;
    }
    if let Some(device) = target {
        // The copy destroys the witness, so it begins only if the whole store can be read.
        let own = locked.volume.device();
        for (first, count) in chunks(blocks::store(&state.geometry)) {
            read(own, first, count).map_err(|error| device_error(own, first, error))?;
        }
        preallocate(device, state.geometry.total_blocks())?;
    }

    // This invalidates the write-intent bitmap, which does not record the writes below. It comes first: after
    // a crash, a resync that trusted the bitmap would skip the changed blocks (C11).
    locked.write_head(head)?;
    if let Some(device) = &witness {
        // No voter uses a witness without an id, but a rerun of this command still recognizes it.
        write_labels(device, locked.identity, Label::Witness(None))?;
    }
    let own = locked.volume.device();
    if let Some(device) = target {
        copy_store(own, device, &state.geometry)?;
    }
    // Up to here the pair can serve again. With free seats the replica cannot, so it never serves beside the
    // plain volume.
    for device in target.into_iter().chain([own]) {
        for (at, block) in &free_seats {
            write_durably(device, *at, block).map_err(|error| device_error(device, *at, error))?;
        }
    }
    write_election(target.unwrap_or(own), state)?;
    // The commit point: the target is now a plain volume. The other device is erased only afterwards, so a
    // crash never leaves the data without a usable device.
    write_superblocks(target.unwrap_or(own), &state)?;
    match witness {
        Some(_) if onto_witness => erase(locked.volume.into_device())?,
        Some(device) => erase(device)?,
        None => {}
    }
    Ok(undone)
}
