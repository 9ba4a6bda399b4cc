//! Identifies what a path holds, and opens, locks and allocates it as a replica or a witness.
//!
//! Both the `ostrakon mirror` commands and a starting voter use these checks, so that they do not
//! overwrite foreign data.
//!
//! The *witness* is a third device that both hosts reach, and that holds no store. A *label* is the block
//! that marks a device as a replica or a witness. C1 is a rule in `docs/internals/two-copies.md`.

use std::fs::{self, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::{SUPER_COPIES, is_whole};
use ostrakon_core::store::SeatNumber;
use ostrakon_core::{BlockNo, SuperBlock, VolumeId};
use ostrakon_linux_shim::disk::{Access, DeviceFile, DeviceKind, Hold, IoError, OpenError};
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_mirror::blocks::{CopyLabel, Identity, LABELS, Label, place};
use ostrakon_mirror::rules::WitnessId;
use ostrakon_sys::durable;
use ostrakon_sys::problem::Problem;

use super::erase::is_zero_around_labels;
use super::{Location, MirrorError, Result, creation_error, device_error, identify, read};
use crate::allocation::{allocate, disable_copy_on_write};
use crate::volume::size_blocks;
use crate::{OfflineError, checksum, content, writes};

/// The command in all advice to discard a replica. Unlike `blkdiscard -f`, it refuses a mounted device. It does not
/// zero a file, so no message calls that erased.
pub const ERASE_REPLICA: &str = "`rm REPLICA` (block device: `wipefs -a REPLICA && blkdiscard -z REPLICA`)";

/// What a path holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Content {
    Missing,
    Blank,
    /// An ordinary volume.
    Volume(VolumeId),
    Replica(Identity, CopyLabel),
    /// A witness. Without an id, it is any device that a command has not finished filling or erasing.
    Witness(Identity, Option<WitnessId>),
    /// Unrecognized data.
    Other,
}

impl Content {
    /// Classifies a path. A device without labels counts as blank even if it has blocks of the `own`
    /// volume: a host may have written them while the device was being wiped.
    pub fn of(path: &Path, own: Option<VolumeId>) -> Result<Self> {
        let device = match DeviceFile::open(path, Access::Read) {
            Err(OpenError::Os { error, .. }) if error.kind() == ErrorKind::NotFound => {
                return Ok(Self::Missing);
            }
            opened => opened.map_err(OfflineError::Open)?,
        };

        match identify(&device) {
            Some((identity, Label::Copy(label))) => return Ok(Self::Replica(identity, label)),
            Some((identity, Label::Witness(id))) => return Ok(Self::Witness(identity, id)),
            None => {}
        }
        let volume = |at| ostrakon_core::format::identify(&read(&device, at, 1).ok()?, at, checksum).ok();
        if let Some(volume) = SUPER_COPIES.into_iter().find_map(volume) {
            return Ok(Self::Volume(volume));
        }

        // Less than one block cannot be read, so it cannot be shown to be blank.
        if device
            .size()
            .is_ok_and(|bytes| (1..BLOCK_BYTES as u64).contains(&bytes))
        {
            return Ok(Self::Other);
        }

        let ends = content::ends(&device).map_err(|error| device_error(&device, BlockNo(0), error))?;
        let mut foreign: Vec<BlockNo> = Vec::new();
        for end in ends.into_iter().filter(|end| !end.is_empty()) {
            let first = BlockNo(end.start);
            let bytes = read(&device, first, end.end - end.start)
                .map_err(|error| device_error(&device, first, error))?;
            let is_harmless = |(at, block): (u64, &[u8])| {
                // A mirror stores each superblock one block later, but it is encoded for its usual position.
                let moved = SUPER_COPIES.into_iter().find(|&copy| place(copy).0 == at);
                block == [0; BLOCK_BYTES]
                    || own.is_some_and(|own| is_whole(block, moved.unwrap_or(BlockNo(at)), &own, checksum))
            };
            let blocks = end.zip(bytes.chunks(BLOCK_BYTES));
            foreign.extend(
                blocks
                    .filter(|&block| !is_harmless(block))
                    .map(|(at, _)| BlockNo(at)),
            );
        }

        // Unrecognized data in only the label blocks may be a torn label. But filesystems keep their
        // superblock there too, so it counts as one only if the rest of the device is all zeros.
        let is_blank = foreign.is_empty()
            || (foreign.iter().all(|at| LABELS.contains(at)) && is_zero_around_labels(&device)?);
        Ok(if is_blank { Self::Blank } else { Self::Other })
    }

    /// Whether a new replica may be created here.
    pub const fn is_vacant(&self) -> bool {
        matches!(self, Self::Missing | Self::Blank)
    }

    pub const fn belongs_to_volume(&self) -> bool {
        matches!(self, Self::Volume(_) | Self::Replica(..) | Self::Witness(..))
    }

    /// Completes the sentence "PATH is ...".
    pub fn description(&self) -> String {
        match self {
            Self::Missing => "missing".to_owned(),
            Self::Blank => "blank".to_owned(),
            Self::Volume(id) => format!("the ordinary volume {id}"),
            Self::Replica(identity, _) => format!("a replica of the volume {}", identity.volume),
            Self::Witness(identity, None) => format!(
                "a device of the volume {} that an interrupted `mirror` command has left unfinished",
                identity.volume
            ),
            Self::Witness(identity, _) => format!("a witness of the volume {}", identity.volume),
            Self::Other => "not empty, and not part of an ostrakon volume".to_owned(),
        }
    }

    /// Why the voter of this seat cannot use a path with this content as its replica.
    pub fn refusal(&self, path: &Path, identity: Identity, seat: SeatNumber) -> Option<Problem> {
        // Other hosts show these texts too, so they must not say "this host".
        let replace = format!(
            "Check --copy. If the path is correct and its data is not needed, discard it on its host: stop \
             that voter, and run {ERASE_REPLICA}. At its next start, the voter creates a new replica there"
        );
        let path = path.display();
        match *self {
            Self::Missing | Self::Blank => None,
            Self::Replica(found, label) if found == identity => {
                label.seat.filter(|&own| own != seat).map(|own| {
                    Problem::new(
                        format!("{path} is the replica of seat {own}, but this voter has --seat {seat}"),
                        format!(
                            "If the disks were swapped, use --seat {own} here and --seat {seat} on the other \
                             host. If this replica is a clone of the other host's replica, discard the \
                             clone's data: on its host, run {ERASE_REPLICA}"
                        ),
                    )
                })
            }
            Self::Replica(found, _) if found.volume == identity.volume => Some(Problem::new(
                format!("the replica {path} and the witness come from different runs of `mirror convert`"),
                replace,
            )),
            Self::Witness(found, Some(_)) if found.volume == identity.volume => Some(Problem::new(
                format!(
                    "{path} is {}; expected a replica, a blank device or no file",
                    self.description()
                ),
                "Set --copy to a path on a local disk",
            )),
            _ => Some(Problem::new(
                format!(
                    "{path} is {}; expected a replica of the volume {}, a blank device or no file",
                    self.description(),
                    identity.volume
                ),
                replace,
            )),
        }
    }
}

fn in_use(path: &Path) -> MirrorError {
    MirrorError::refused(Problem::new(
        format!(
            "{} is in use on this host, or the last process that used it still has hung I/O",
            path.display()
        ),
        "Stop that voter or tool first",
    ))
}

/// Refuses a block device that the kernel uses, such as a mounted one.
pub(super) fn open_exclusive(path: &Path) -> Result<DeviceFile> {
    match DeviceFile::open(path, Access::Exclusive) {
        Err(error) if error.is_busy() => Err(in_use(path)),
        opened => Ok(opened.map_err(OfflineError::Open)?),
    }
}

/// Opens a device with an exclusive lock.
pub(super) fn open_locked(path: &Path) -> Result<DeviceFile> {
    let device = open_exclusive(path)?;

    // A replica needs a real lock, so that it has one role at a time (C1). A witness may be on a share
    // without locks.
    let is_witness = matches!(identify(&device), Some((_, Label::Witness(_))));
    let locked = if is_witness {
        device.hold(Hold::Alone)
    } else {
        device.lock(Hold::Alone)
    };
    if !locked.map_err(|error| cannot_lock(path, error))? {
        return Err(in_use(path));
    }

    // Replication tolerates a late write to its witness.
    if !is_witness {
        let waited = device.await_previous_holder();
        waited.map_err(|error| cannot_lock(path, error))?;
    }
    Ok(device)
}

fn cannot_lock(path: &Path, error: IoError) -> MirrorError {
    MirrorError::refused(Problem::new(
        format!(
            "{} cannot be locked against a second writer: {error}",
            path.display()
        ),
        "Use a filesystem that supports flock, or a block device",
    ))
}

/// Refuses an existing replica whose filesystem grants no locks.
pub fn require_locks(path: &Path) -> Result<()> {
    match DeviceFile::open(path, Access::Read).map(|device| device.lock(Hold::Shared)) {
        Ok(Err(error)) => Err(cannot_lock(path, error)),
        _ => Ok(()),
    }
}

/// Makes an empty file that only its owner can read, unless the path exists.
pub(super) fn create_if_missing(path: &Path) -> Result<()> {
    if fs::exists(path).map_err(creation_error(path))? {
        return Ok(());
    } else if path.starts_with("/dev") && !path.starts_with("/dev/shm") {
        return Err(MirrorError::refused(Problem::new(
            format!("{} does not exist", path.display()),
            "Check the device name with `lsblk`",
        )));
    }

    Location::of(path).require_configured_mount()?;
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path);
    writes::note(path);
    file.and_then(|file| durable::sync_with_name(&file, path))
        .map_err(creation_error(path))
}

/// Fails if the block device or filesystem is too small for `blocks`.
pub(crate) fn require_capacity(device: &DeviceFile, blocks: u64) -> Result<()> {
    let [found, needed] = [size_blocks(device)?, blocks].map(|blocks| blocks * BLOCK_BYTES as u64);
    match device.kind() {
        DeviceKind::Image => Location::of(device.path()).require_space(needed),
        DeviceKind::Block if found >= needed => Ok(()),
        DeviceKind::Block => Err(MirrorError::refused(Problem::new(
            format!(
                "{} is too small: it has {} KiB; expected at least {} KiB",
                device.path().display(),
                found >> 10,
                needed >> 10
            ),
            "Use a larger device",
        ))),
    }
}

/// Extends and preallocates a file to `blocks`. A block device must already be that large.
pub(super) fn preallocate(device: &DeviceFile, blocks: u64) -> Result<()> {
    require_capacity(device, blocks)?;
    if device.kind() == DeviceKind::Block {
        return Ok(());
    }

    let path = device.path();
    let found = device
        .size()
        .map_err(|error| device_error(device, BlockNo(0), error))?;
    // It will hold the volume's key.
    device.close_to_others();
    if found == 0 {
        disable_copy_on_write(device);
    }

    let resize = |bytes: u64| rustix::fs::ftruncate(device, bytes).map_err(std::io::Error::from);
    let grown = resize(found.max(blocks * BLOCK_BYTES as u64)).and_then(|()| allocate(path, blocks));
    // A failed allocation keeps the blocks that it got, for example up to a quota.
    grown
        .inspect_err(|_| drop(resize(found)))
        .map_err(creation_error(path))?;

    if found < blocks * BLOCK_BYTES as u64 {
        writes::note(path);
    }
    Ok(())
}

/// Checks, without changing anything, that the storage is mounted and can hold a replica of `blocks`.
pub fn require_storage(path: &Path, content: Content, volume: VolumeId, blocks: u64) -> Result<()> {
    let blocks = match content {
        Content::Replica(_, label) => blocks.max(label.extent),
        _ => blocks,
    };

    let location = Location::of(path);
    if content.is_vacant() {
        location.require_configured_mount()?;
    }
    location.require_recorded_mount(volume)?;
    if content == Content::Missing {
        return location.require_space(blocks * BLOCK_BYTES as u64);
    }

    let device = DeviceFile::open(path, Access::Read).map_err(OfflineError::Open)?;
    let found = size_blocks(&device)?;
    if content == Content::Blank || device.kind() == DeviceKind::Block {
        return require_capacity(&device, blocks);
    }
    if found < blocks {
        return Err(MirrorError::refused(Problem::new(
            format!(
                "{} was truncated to {found} of its {blocks} blocks",
                path.display()
            ),
            "If the other host's replica is up to date, discard the truncated file's data: run `rm REPLICA` \
             on its host. A resync recreates the file",
        )));
    }
    Ok(())
}

/// Records the replica's mount point. If the state directory is not writable, the host still runs, and
/// relies on `/etc/fstab` alone.
pub(super) fn record_mount(path: &Path, volume: VolumeId) {
    if let Err(error) = Location::of(path).record_mount(volume) {
        log_error(format_args!(
            "cannot record the mount point of {}, so a missing mount may go unnoticed: {error}. Set OSTRAKON_STATE_DIR \
             to a writable directory",
            path.display()
        ));
    }
}

/// Opens a voter's replica, and creates it if it is missing or blank. The lock lasts until the last I/O
/// has completed, even if the process dies. So no earlier process's write can land afterwards (C1).
pub fn open_replica(
    path: &Path,
    identity: Identity,
    state: &SuperBlock,
    seat: SeatNumber,
) -> Result<DeviceFile> {
    let blocks = state.geometry.total_blocks();
    if !fs::exists(path).map_err(creation_error(path))? {
        require_storage(path, Content::Missing, identity.volume, blocks)?;
        create_if_missing(path)?;
    }

    let device = open_locked(path)?;
    // Classified under the lock, so that no tool on this host can change the device after the check.
    let content = Content::of(path, Some(identity.volume))?;
    if let Some(why) = content.refusal(path, identity, seat) {
        return Err(MirrorError::refused(why));
    }
    require_storage(path, content, identity.volume, blocks)?;

    if content == Content::Blank {
        preallocate(&device, blocks)?;
    }
    record_mount(path, identity.volume);
    Ok(device)
}
