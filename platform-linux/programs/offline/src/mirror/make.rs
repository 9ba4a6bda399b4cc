//! Implements `ostrakon mirror create`, `convert` and `witness`.
//!
//! They turn a plain volume into the first replica, and format a witness for it. The *labels*, which
//! identify a device as a replica or witness, come last. Until then the device keeps its old role, or is
//! labeled as unfinished, so that every voter refuses it.

use std::ops::Range;
use std::path::Path;

use ostrakon_core::bounds::{BLOCK_BYTES, CLIENTS_DEFAULT};
use ostrakon_core::format::{Mark, SUPER_COPIES};
use ostrakon_core::store::Layout;
use ostrakon_core::store::tools::Codec;
use ostrakon_core::{BlockNo, Geometry, NewVolume, SuperBlock, VolumeId};
use ostrakon_linux_shim::disk::{Access, DeviceFile, DeviceKind};
use ostrakon_linux_shim::entropy;
use ostrakon_mirror::blocks::{self, CLIENTS_MAX, CopyLabel, Identity, Label, place, witness_blocks};
use ostrakon_mirror::rules::WitnessId;

use super::content::{create_if_missing, open_exclusive, open_locked, preallocate, record_mount};
use super::currency::Currency;
use super::erase::UNFINISHED;
use super::{
    Content, ERASE_REPLICA, Location, MirrorError, Result, codec, complete_labels, creation_error,
    device_error, flush, label_order, read, write, write_labels,
};
use crate::exclusive::write_durably;
use crate::format::{FormatOptions, Leaders, StoreOptions, format_for};
use crate::seats::Seats;
use crate::store::{Source, StoreError};
use crate::{OfflineError, Volume, checksum, content, witness};

/// The blocks of one transfer.
const CHUNK_BLOCKS: u64 = 1024;

/// The options of a new mirror.
#[derive(Clone, Copy, Debug)]
pub struct CreateOptions {
    /// The size of a new replica file.
    pub size: Option<u64>,
    pub store: StoreOptions,
    pub force: bool,
}

/// Splits a range into transfers, each as its first block and its length.
pub(super) fn chunks(blocks: Range<u64>) -> impl Iterator<Item = (BlockNo, u64)> {
    let firsts = blocks.clone().step_by(CHUNK_BLOCKS as usize);
    firsts.map(move |first| (BlockNo(first), CHUNK_BLOCKS.min(blocks.end - first)))
}

/// Copies a store, without a flush. Chunks that are already equal are skipped, so unused space costs no
/// writes.
pub(super) fn copy_store(from: &DeviceFile, to: &DeviceFile, geometry: &Geometry) -> Result<()> {
    chunks(blocks::store(geometry)).try_for_each(|(first, count)| {
        let bytes = read(from, first, count).map_err(|error| device_error(from, first, error))?;
        if read(to, first, count).is_ok_and(|found| found == bytes) {
            Ok(())
        } else {
            write(to, first, &bytes)
        }
    })
}

/// The superblock as if all nodes had stopped cleanly. It keeps the term, because etcd clients compare terms.
pub(super) fn idle_superblock(state: &SuperBlock, layout: &Layout) -> SuperBlock {
    SuperBlock {
        seq: state.seq + 1,
        quorum_count: 1,
        alone: false,
        silent_up_to: state.silent_up_to.max(state.server.map_or(Mark::NONE, Mark::at)),
        server_addr: None,
        geometry: Geometry {
            reserved_blocks: layout.blocks(),
            ..state.geometry
        },
        ..*state
    }
}

/// Empties the election blocks. The superblocks stay, because a rerun needs them.
pub(super) fn clear_election(device: &DeviceFile, state: SuperBlock) -> Result<()> {
    NewVolume { state }.lay_out(checksum, &mut [0; BLOCK_BYTES], |at, block| {
        if SUPER_COPIES.contains(&at) {
            Ok(())
        } else {
            write(device, at, block)
        }
    })
}

/// Writes empty election blocks, and the superblocks at a mirror's locations. Its labels make them valid.
fn write_election(device: &DeviceFile, state: SuperBlock) -> Result<()> {
    clear_election(device, state)?;
    for at in SUPER_COPIES {
        let mut block = [0; BLOCK_BYTES];
        state.encode(at, checksum, &mut block);
        write(device, place(at), &block)?;
    }
    Ok(())
}

/// Makes a device a plain volume by writing superblocks over its labels. The store and the election
/// blocks must already be there.
pub(super) fn write_superblocks(device: &DeviceFile, state: &SuperBlock) -> Result<()> {
    // Otherwise a power cut could leave valid superblocks in front of a partly copied store.
    flush(device)?;
    // One copy at a time. The device keeps its role until the second label is gone.
    for at in label_order(device) {
        let mut block = [0; BLOCK_BYTES];
        state.encode(at, checksum, &mut block);
        write(device, at, &block)?;
        flush(device)?;
    }
    Ok(())
}

/// The store's layout. Fails if the volume cannot be replicated.
fn layout_of(volume: &Volume) -> Result<Layout> {
    let path = volume.device().path().display();
    let geometry = volume.state().geometry;
    if !geometry.has_seats() {
        return Err(MirrorError::refused(format!(
            "{path} was formatted without --no-fence; expected a volume with seats. Restore a backup \
             into a new replicated volume: see docs/backup.md and `ostrakon mirror create --help`"
        )));
    } else if geometry.clients_max > CLIENTS_MAX {
        return Err(MirrorError::refused(format!(
            "{path} has room for {} clients; expected at most {CLIENTS_MAX}. Restore a backup \
             into a new replicated volume: see docs/backup.md and `ostrakon mirror create --help`",
            geometry.clients_max
        )));
    }

    Source::open(volume)?.open_layout().map_err(MirrorError::Store)
}

/// Turns a plain volume into the first replica, in place. Also returns the id for its witness.
fn convert_in_place(volume: Volume) -> Result<(Volume, WitnessId)> {
    let state = idle_superblock(volume.state(), &layout_of(&volume)?);
    // A crash before the labels leaves a plain volume whose seats belong to no real host. Voters refuse it,
    // and a rerun converts it.
    assign_seats(&volume)?;
    label_first_replica(volume.into_device(), state, new_identity(&state))
}

/// Assigns both seats (leader slots) to fixed placeholder hosts. In a mirror, a seat belongs to whichever
/// host has its replica.
fn assign_seats(volume: &Volume) -> Result<()> {
    Ok(Seats::read(&Source::open(volume)?)?
        .reassign_all(|seat| Some(blocks::holder(seat)), &mut write_durably)?)
}

fn new_identity(state: &SuperBlock) -> Identity {
    Identity {
        volume: state.volume,
        mirror: entropy::bytes(),
    }
}

fn label_first_replica(
    device: DeviceFile,
    state: SuperBlock,
    identity: Identity,
) -> Result<(Volume, WitnessId)> {
    let witness = new_id();
    // A replica's superblocks lie beside the usual ones, so a plain volume keeps its own until the labels
    // overwrite them.
    write_election(&device, state)?;

    let label = CopyLabel {
        // There is no other replica yet that could be promoted (C19).
        is_confirmed: true,
        ..CopyLabel::first(witness)
    };
    write_labels(&device, identity, Label::Copy(label))?;
    Ok((Volume::on(device)?, witness))
}

/// A random id, for a witness or for a branch of a replica's history.
pub(super) fn new_id() -> WitnessId {
    WitnessId::new(u64::from_ne_bytes(entropy::bytes())).unwrap_or(WitnessId::MIN)
}

/// Opens the device for a witness. It may hold an unfinished witness of `volume`.
fn open_witness(path: &Path, replica: &Path, volume: Option<VolumeId>, force: bool) -> Result<DeviceFile> {
    let content = Content::of(path, volume)?;
    let is_free = match content {
        Content::Missing | Content::Blank => true,
        Content::Witness(identity, None) if Some(identity.volume) == volume => true,
        Content::Witness(..) | Content::Volume(_) | Content::Replica(..) | Content::Other => force,
    };

    let name = |path: &Path| path.canonicalize().or_else(|_| std::path::absolute(path)).ok();
    if name(path) == name(replica) {
        let why = "the witness and the replica are the same file. Put the witness on a third machine";
        return Err(MirrorError::refused(why.to_owned()));
    } else if !is_free {
        let hint = matches!(content, Content::Volume(_))
            .then_some(". To replicate that volume and keep its keys, use `mirror convert` instead");
        return Err(MirrorError::refused(format!(
            "{} is {}; expected a blank device, or a new file name. --force overwrites it and destroys its \
             contents{}",
            path.display(),
            content.description(),
            hint.unwrap_or_default()
        )));
    }

    create_if_missing(path)?;
    // Voters do not lock a witness. On NFS, their opening it could cost this process its own lock.
    let device = match content {
        Content::Volume(_) | Content::Replica(..) => open_locked(path)?,
        _ => open_exclusive(path)?,
    };
    if matches!(content, Content::Other) {
        content::clear_ends(&device).map_err(|error| device_error(&device, BlockNo(0), error))?;
    }
    Ok(device)
}

/// Formats a device as a replica's witness, and erases any store that it held.
fn write_witness(device: &DeviceFile, replica: &Volume, id: WitnessId) -> Result<()> {
    let geometry = replica.state().geometry;
    let Some((identity, _)) = replica.mirror() else {
        return Err(StoreError::NoStore.into());
    };
    let source = Source::open(replica)?;
    let end = witness_blocks(&geometry);
    preallocate(device, end)?;

    // A complete witness holds no store. An unfinished one may still hold part of the former volume's.
    let had_store = !matches!(super::identify(device), Some((_, Label::Witness(Some(_)))));
    // The label without an id comes first, and the one with the id last. A crash in between leaves a device
    // that no voter uses, and that `mirror convert` or `mirror witness` can complete.
    write_labels(device, identity, UNFINISHED)?;

    let size = device
        .size()
        .map_err(|error| device_error(device, BlockNo(0), error))?
        / BLOCK_BYTES as u64;
    if had_store {
        content::zero(device, geometry.reserved.0..size.min(geometry.total_blocks()))?;
    }

    write_election(device, *replica.state())?;
    // Clients read the limits of the store.
    for (at, block) in source
        .labels()
        .into_iter()
        .filter(|(at, _)| Codec::LABELS.contains(at))
    {
        write(device, BlockNo(geometry.reserved.0 + at), &block)?;
    }

    for (at, block) in codec(identity)
        .new_witness(geometry, id)
        .filter(|(at, _)| !SUPER_COPIES.contains(at))
    {
        write(device, at, &block)?;
    }
    write_labels(device, identity, Label::Witness(Some(id)))
}

/// Creates a new store as the first replica, and its witness.
pub fn create(witness: &Path, replica: &Path, creation: CreateOptions) -> Result<(SuperBlock, Layout)> {
    witness::probe(witness)?;
    let location = Location::of(replica);
    location.require_configured_mount()?;
    location.require_space(
        creation
            .size
            .or_else(|| Some(replica.metadata().ok()?.len()))
            .unwrap_or(0),
    )?;

    let was_missing = Content::of(witness, None)? == Content::Missing;
    let device = open_witness(witness, replica, None, creation.force)?;
    let options = FormatOptions {
        quorum_count: 1,
        clients_max: CLIENTS_DEFAULT,
        size: creation.size,
        force: creation.force,
    };

    // This geometry only sizes the witness, which holds no store, so any device size will do.
    let geometry = Geometry::plan(u64::MAX, CLIENTS_DEFAULT).map(Geometry::with_seats);
    // The witness's space is reserved first, so that a witness that is too small fails the command before the
    // replica is overwritten.
    let formatted = geometry
        .map_or(Ok(()), |geometry| preallocate(&device, witness_blocks(&geometry)))
        .and_then(|()| {
            format_for(replica, &options, Some((creation.store, Leaders::Seats))).map_err(MirrorError::Format)
        });
    if formatted.is_err() && was_missing {
        // Only a file that was just created is removed.
        let _ = std::fs::remove_file(witness);
    }
    formatted?;

    let (replica, id) = convert_in_place(Volume::on(open_locked(replica)?)?)?;
    record_mount(replica.device().path(), replica.state().volume);
    write_witness(&device, &replica, id)?;
    Ok((*replica.state(), layout_of(&replica)?))
}

/// Converts a plain volume to a replicated one. The volume is either at `replica` already, or moves there
/// from `witness`. A rerun completes an interrupted conversion.
pub fn convert(witness: &Path, replica: &Path, force: bool) -> Result<SuperBlock> {
    convert_devices(witness, replica, force).inspect(|state| record_mount(replica, state.volume))
}

/// [`convert`], without the record in this host's state directory.
pub(crate) fn convert_devices(witness: &Path, replica: &Path, force: bool) -> Result<SuperBlock> {
    witness::probe(witness)?;
    let on_witness = Content::of(witness, None)?;
    let own = match on_witness {
        Content::Volume(id) => Some(id),
        _ => None,
    };
    let may_become_witness =
        on_witness.is_vacant() || matches!(on_witness, Content::Witness(_, None)) || (force && own.is_none());

    let (replica, id, device) = match (on_witness, Content::of(replica, own)?) {
        // The conversion is complete, except perhaps for the witness's second label and its truncation.
        (Content::Witness(of, Some(_)), Content::Replica(own, _)) if of == own => {
            // After a conversion, the manual tells the operator to delete the other replica. Here that may be
            // the only up-to-date one, so the command must not report success.
            let volume = Volume::open(replica, Access::Read)?;
            let currency = volume.currency(Some(witness));
            if currency != Currency::Current {
                let verb = if currency == Currency::OutOfDate {
                    "is"
                } else {
                    "may be"
                };
                return Err(MirrorError::refused(format!(
                    "{} {verb} an out-of-date replica; expected an ordinary volume. Keep the other host's replica",
                    replica.display()
                )));
            }

            let state = *volume.state();
            let device = open_exclusive(witness)?;
            complete_labels(&device)?;
            return shrink(&device, &state).map(|()| state);
        }
        // The volume is on the future witness, and its store moves to the replica.
        (Content::Volume(_), Content::Missing | Content::Blank) => move_store(witness, replica)?,
        // An earlier run stopped while it copied the store.
        (Content::Volume(id), Content::Witness(of, None)) if of.volume == id => move_store(witness, replica)?,
        // An earlier run stopped before the volume became the witness. The volume may have served since, so
        // it is copied again. A replica without a seat was never used by a voter, so nothing is lost.
        (Content::Volume(id), Content::Replica(of, label)) if of.volume == id && label.seat.is_none() => {
            move_store(witness, replica)?
        }
        // An earlier run labeled the replica, and stopped before the witness was complete.
        (_, Content::Replica(of, label)) if label.seat.is_none() && may_become_witness => {
            let volume = Volume::on(open_locked(replica)?)?;
            let device = open_witness(witness, replica, Some(of.volume), force)?;
            complete_labels(volume.device())?;
            // An interrupted `mirror undo` may have freed the seats.
            assign_seats(&volume)?;
            (volume, label.head.witness.unwrap_or_else(new_id), device)
        }
        // The volume becomes the replica in place. The witness is checked and allocated first, so that a
        // refusal leaves the volume unchanged.
        (_, Content::Volume(id)) if own.is_none() => {
            let volume = Volume::on(open_locked(replica)?)?;
            layout_of(&volume)?;
            let device = open_witness(witness, replica, Some(id), force)?;
            preallocate(&device, witness_blocks(&volume.state().geometry))?;
            let (replica, id) = convert_in_place(volume)?;
            (replica, id, device)
        }
        (one, other) => {
            return Err(MirrorError::refused(format!(
                "{} is {}, and {} is {}; expected an ordinary volume at one path, and a blank device or a \
                 new file name at the other. If a replica has lost its witness, see \
                 `ostrakon mirror witness --help`",
                witness.display(),
                one.description(),
                replica.display(),
                other.description()
            )));
        }
    };

    // If the store was moved, this erases the original. The replica is durable and labeled by now, so at
    // every moment one device has all the data.
    write_witness(&device, &replica, id)?;
    shrink(&device, replica.state()).map(|()| *replica.state())
}

/// Truncates a witness file that used to hold the entire volume.
fn shrink(witness: &DeviceFile, state: &SuperBlock) -> Result<()> {
    let bytes = witness_blocks(&state.geometry) * BLOCK_BYTES as u64;
    match witness.kind() {
        DeviceKind::Image => rustix::fs::ftruncate(witness, bytes)
            .map_err(|errno| creation_error(witness.path())(errno.into())),
        DeviceKind::Block => Ok(()),
    }
}

/// Copies a volume's store to a new replica. The source stays unchanged.
fn move_store(from: &Path, to: &Path) -> Result<(Volume, WitnessId, DeviceFile)> {
    let volume = Volume::on(open_locked(from)?)?;
    let state = idle_superblock(volume.state(), &layout_of(&volume)?);

    create_if_missing(to)?;
    let device = open_locked(to)?;
    preallocate(&device, state.geometry.total_blocks())?;

    // This label comes first, so that a partial copy is never a valid replica, and a rerun recognizes it.
    let identity = new_identity(&state);
    write_labels(&device, identity, UNFINISHED)?;
    copy_store(volume.device(), &device, &state.geometry)?;

    // The new device is never an ordinary volume, so no interruption leaves two of them.
    let (replica, id) = label_first_replica(device, state, identity)?;
    assign_seats(&replica)?;
    Ok((replica, id, volume.into_device()))
}

/// Creates a new witness for a replica, whose voter may be running.
pub fn renew_witness(witness: &Path, replica: &Path, force: bool) -> Result<()> {
    let Content::Replica(identity, _) = Content::of(replica, None)? else {
        return Err(not_a_replica(replica));
    };
    let volume = Volume::on(DeviceFile::open(replica, Access::Read).map_err(OfflineError::Open)?)?;
    // The witness gets the store's label, so a replica without one must fail before `--force` erases anything.
    Source::open(&volume)?;

    witness::probe(witness)?;
    let on_witness = Content::of(witness, None)?;
    let is_own = matches!(on_witness, Content::Witness(found, Some(_)) if found == identity);
    if is_own && !force && complete_labels(&open_exclusive(witness)?)? {
        return Ok(());
    }

    let why = match on_witness {
        _ if is_own => Some(String::from(
            "is already a witness of this replica. If `ostrakon status` reports it as corrupt, add --force \
             to recreate it",
        )),
        Content::Witness(found, Some(_)) if found.volume == identity.volume => Some(format!(
            "is a witness from a different run of `mirror convert` than this replica. If this host's replica \
             is from the older run, discard all of that replica's data: on this host, stop the voter, and \
             run {ERASE_REPLICA}. Otherwise add --force to overwrite the witness",
        )),
        _ => None,
    };
    if let Some(why) = why
        && !force
    {
        return Err(MirrorError::refused(format!("{} {why}", witness.display())));
    }

    // The id is new, because the claims on the old witness are lost. A host claims only on the witness
    // that its header names (C4), so it cannot take the empty slots as proof that its peer has not claimed.
    write_witness(
        &open_witness(witness, replica, Some(identity.volume), force)?,
        &volume,
        new_id(),
    )
}

/// The error for a path that should be a replica. If the path cannot be read, it is that error instead.
pub(super) fn not_a_replica(path: &Path) -> MirrorError {
    match Content::of(path, None) {
        Ok(content) => MirrorError::refused(format!(
            "{} is {}; expected this host's replica. Pass its path to --copy",
            path.display(),
            content.description()
        )),
        Err(error) => error,
    }
}
