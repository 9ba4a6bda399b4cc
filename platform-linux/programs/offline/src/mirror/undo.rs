//! Implements `ostrakon mirror undo`, which converts a replica back to a plain volume.
//!
//! The superblocks that replace the target's labels are the commit point. Before it, the replica is whole, and a
//! rerun starts again. After it, a rerun only completes the superblocks, and erases the other device.

use std::path::{Path, PathBuf};

use ostrakon_core::store::SeatNumber;
use ostrakon_core::{BlockNo, Copies, VolumeId};
use ostrakon_linux_shim::disk::DeviceFile;
use ostrakon_mirror::blocks::{self, Identity};

use super::content::{open_locked, preallocate};
use super::erase::{UNFINISHED, erase, erase_labels, is_zero_around_labels};
use super::locked::LockedReplica;
use super::make::{chunks, clear_election, copy_store, idle_superblock, not_a_replica, write_superblocks};
use super::{
    Content, ERASE_REPLICA, Exports, MirrorError, Result, UndoStorage, device_error, flush, read,
    write_labels,
};
use crate::exclusive::{superblock_copies, write_all, write_durably};
use crate::seats::{SeatOwner, Seats};
use crate::store::{Inspection, Source};
use crate::{Volume, witness};

/// A completed conversion.
#[derive(Clone, Debug)]
pub struct Undone {
    /// Whether the volume was a plain one already.
    pub was_plain: bool,
    /// Whether the device that does not hold the volume is zeroed.
    pub is_other_erased: bool,
    /// The replica's exports, which hold keys, and which only the operator deletes.
    pub exports: Vec<PathBuf>,
}

/// The device that the plain volume does not need.
enum Spare {
    /// It belongs to this mirror.
    Labeled(DeviceFile, Identity),
    /// It is zero, except perhaps for a torn label.
    Zeroed(DeviceFile),
    /// The witness is lost, or its path holds something else.
    Absent,
}

/// Makes the replica a plain volume with free seats, and erases the witness. With `onto_witness`, the
/// volume moves to the witness device, and the replica is erased.
pub fn undo(witness: &Path, replica: &Path, onto_witness: bool) -> Result<Undone> {
    let on_replica = Content::of(replica, None)?;
    let on_witness = witness::probe(witness)
        .ok()
        .and_then(|()| Content::of(witness, None).ok());

    // If one path holds the plain volume already, an earlier run has passed the commit point.
    let committed = match (on_replica, on_witness) {
        (Content::Volume(id), _) if !onto_witness => Some(resume_in_place(witness, on_witness, replica, id)?),
        (Content::Replica(of, _) | Content::Witness(of, None), Some(Content::Volume(id)))
            if of.volume == id =>
        {
            Some(resume_move(witness, replica, on_replica, onto_witness)?)
        }
        (Content::Blank, Some(Content::Volume(_))) if onto_witness => {
            Some(resume_move(witness, replica, on_replica, onto_witness)?)
        }
        _ => None,
    };
    let was_plain = committed.is_some();
    let (plain, spare) = match committed {
        Some(devices) => devices,
        None => commit(witness, on_witness, replica, onto_witness)?,
    };

    complete_superblocks(&plain)?;
    match &spare {
        Spare::Labeled(device, identity) => {
            if onto_witness {
                require_intact(&plain)?;
            }
            erase(device, *identity)?;
        }
        Spare::Zeroed(device) => erase_labels(device)?,
        Spare::Absent => {}
    }

    Ok(Undone {
        was_plain,
        is_other_erased: !matches!(spare, Spare::Absent),
        exports: exports(replica, plain.state().volume),
    })
}

/// Everything up to the commit point.
fn commit(
    witness: &Path,
    on_witness: Option<Content>,
    replica: &Path,
    onto_witness: bool,
) -> Result<(Volume, Spare)> {
    let mut locked = LockedReplica::open(witness, replica)?;
    // Any other replica may lack acknowledged writes, which the plain volume would lose permanently.
    locked.require_standalone()?;
    let is_own = matches!(on_witness, Some(Content::Witness(found, _)) if found == locked.identity);
    if onto_witness && !is_own {
        return Err(MirrorError::refused(format!(
            "{} is not the witness of this replica. Omit --onto-witness, or run `ostrakon mirror witness` \
             first",
            witness.display()
        )));
    }
    locked.require_intact()?;

    let head = locked.label.head;
    let source = Source::open(&locked.volume)?;
    let state = idle_superblock(locked.volume.state(), &source.open_layout()?);
    // Only collect the blocks that free the seats. They are written after all checks have passed.
    let mut free_seats: Vec<(BlockNo, Vec<u8>)> = Vec::new();
    Seats::read(&source)?.reassign_all(|_| None, &mut |_, at, block| {
        free_seats.push((at, block.to_vec()));
        Ok(())
    })?;
    drop(source);

    let witness = if is_own { Some(open_locked(witness)?) } else { None };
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

    // No voter will open this replica again, so none would delete the file.
    locked.remove_unused_undo_file()?;

    // This invalidates the write-intent bitmap, which does not record the writes below. It comes first: after
    // a crash, a resync that trusted the bitmap would skip the changed blocks (C11).
    locked.write_head(head)?;
    if let Some(device) = &witness {
        write_labels(device, locked.identity, UNFINISHED)?;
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

    clear_election(target.unwrap_or(own), state)?;
    write_superblocks(target.unwrap_or(own), &state)?;

    let own = locked.volume.into_device();
    let (plain, spare) = match witness {
        Some(witness) if onto_witness => (witness, Spare::Labeled(own, locked.identity)),
        Some(witness) => (own, Spare::Labeled(witness, locked.identity)),
        None => (own, Spare::Absent),
    };
    Ok((Volume::on(plain)?, spare))
}

/// Opens a plain volume that this command may have made.
fn open_plain(path: &Path, replica: &Path) -> Result<Volume> {
    let plain = Volume::on(open_locked(path)?)?;
    if plain.state().geometry.has_seats() {
        Ok(plain)
    } else {
        Err(not_a_replica(replica))
    }
}

/// The replica's path holds the plain volume `id`.
fn resume_in_place(
    witness: &Path,
    on_witness: Option<Content>,
    replica: &Path,
    id: VolumeId,
) -> Result<(Volume, Spare)> {
    let spare = match on_witness {
        Some(Content::Witness(of, None)) if of.volume == id => Spare::Labeled(open_locked(witness)?, of),
        // The volume lives on elsewhere, so this one is an old copy of it.
        Some(Content::Witness(..) | Content::Replica(..) | Content::Volume(_)) => {
            return Err(not_a_replica(replica));
        }
        Some(Content::Blank) => open_zeroed(witness)?.unwrap_or(Spare::Absent),
        Some(Content::Missing | Content::Other) | None => Spare::Absent,
    };
    Ok((open_plain(replica, replica)?, spare))
}

/// The witness's path holds a plain volume, which is the replica's unless that is blank.
fn resume_move(
    witness: &Path,
    replica: &Path,
    on_replica: Content,
    onto_witness: bool,
) -> Result<(Volume, Spare)> {
    let refuse = |advice: &str| already_moved(witness, advice);
    let plain = open_plain(witness, replica)?;

    let spare = match on_replica {
        Content::Replica(identity, _) => {
            let old = Volume::on(open_locked(replica)?)?;
            if plain.log_position().logged < old.log_position().logged {
                return Err(refuse(
                    "But it lacks writes that the replica has, so keep the replica. `ostrakon mirror witness --force` \
                     overwrites the older volume with a new witness",
                ));
            }
            // This command frees the seats before its commit point. So a replica whose seats are taken
            // is not the one that it has moved.
            if !has_free_seats(&old)? {
                return Err(refuse(&format!(
                    "If `mirror undo` on the other host wrote it, this replica is obsolete. Save its keys with \
                     `ostrakon kv export REPLICA --salvage`, and discard it with {ERASE_REPLICA}"
                )));
            }
            Spare::Labeled(old.into_device(), identity)
        }
        Content::Witness(identity, _) => Spare::Labeled(open_locked(replica)?, identity),
        _ => open_zeroed(replica)?.ok_or_else(|| {
            refuse(&format!(
                "{} has no label, but is not erased. If it was the replica, zero it with `shred -n 0 -z REPLICA`",
                replica.display()
            ))
        })?,
    };

    if !onto_witness {
        return Err(refuse(
            "To finish an interrupted `mirror undo`, which erases the replica, add --onto-witness",
        ));
    }
    Ok((plain, spare))
}

fn already_moved(witness: &Path, advice: &str) -> MirrorError {
    MirrorError::refused(format!(
        "{} already holds this volume in unreplicated form. {advice}",
        witness.display()
    ))
}

fn open_zeroed(path: &Path) -> Result<Option<Spare>> {
    let device = open_locked(path)?;
    Ok(is_zero_around_labels(&device)?.then_some(Spare::Zeroed(device)))
}

fn has_free_seats(replica: &Volume) -> Result<bool> {
    let source = Source::open(replica)?;
    let seats = Seats::read(&source)?;
    let [one, two] = SeatNumber::ALL.map(|seat| seats.owner(seat));
    Ok([one?, two?] == [SeatOwner::Nobody; 2])
}

/// Makes the plain volume durable, with both superblocks. An interrupted run may have torn the second.
fn complete_superblocks(plain: &Volume) -> Result<()> {
    let view = plain.view();
    if matches!(view.copies, Copies::Only(_)) && !view.is_complete() && view.live_server().is_none() {
        let [missing, _] = superblock_copies(plain, plain.state());
        write_all(plain, [missing], &mut write_durably)?;
    }
    flush(plain.device())
}

/// Reads the moved store back, before its original is erased.
fn require_intact(plain: &Volume) -> Result<()> {
    let inspection = Inspection::of(&mut Source::open(plain)?, &mut |_, _| {})?;
    let Some(flaw) = inspection.lost_blocks().next() else {
        return Ok(());
    };
    Err(MirrorError::refused(format!(
        "block {} of the moved volume {} is corrupt, so the replica is not erased. Check that device, and save the \
         replica's keys with `ostrakon kv export REPLICA --salvage`",
        flaw.block,
        plain.device().path().display()
    )))
}

/// An erased replica no longer shows its seat or its mirror, so this looks for the exports of both seats.
fn exports(replica: &Path, volume: VolumeId) -> Vec<PathBuf> {
    let any_mirror = Identity {
        volume,
        mirror: [0; 16],
    };
    let of_seat = |seat| Exports(&UndoStorage::assumed(replica, any_mirror, seat)).list();
    let mut paths = SeatNumber::ALL.map(of_seat).concat();
    paths.sort();
    paths.dedup();
    paths
}
