//! What a path holds, and whether a voter may use it as its copy.

use std::fs::{self, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::ids::{BlockNo, VolumeId};
use ostrakon_core::format::{SUPER_COPIES, SuperBlock, is_whole};
use ostrakon_core::store::SeatNumber;
use ostrakon_mirror::blocks::{CopyLabel, Identity, Label, place};
use ostrakon_mirror::rules::WitnessId;

use super::{MirrorError, Result, cannot_make, failed, identify, read};
use crate::disk::{Access, DeviceFile, DeviceKind, Hold, OpenError};
use crate::offline::allocation::allocate;
use crate::offline::volume::size_blocks;
use crate::offline::{OfflineError, checksum, content};
use crate::sys::durable;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Content {
    Missing,
    Blank,
    /// An ordinary volume.
    Volume(VolumeId),
    Copy(Identity, CopyLabel),
    Witness(Identity, Option<WitnessId>),
    Other,
}

impl Content {
    /// Blocks of the `own` volume do not count on a device without labels: a host may have written them
    /// while the device was being wiped.
    pub(crate) fn of(path: &Path, own: Option<VolumeId>) -> Result<Self> {
        let device = match DeviceFile::open(path, Access::Read) {
            Err(OpenError::Os { error, .. }) if error.kind() == ErrorKind::NotFound => {
                return Ok(Self::Missing);
            }
            opened => opened.map_err(OfflineError::Open)?,
        };
        match identify(&device) {
            Some((identity, Label::Copy(label))) => return Ok(Self::Copy(identity, label)),
            Some((identity, Label::Witness(id))) => return Ok(Self::Witness(identity, id)),
            None => {}
        }
        let volume = |at| ostrakon_core::format::identify(&read(&device, at, 1).ok()?, at, checksum).ok();
        if let Some(volume) = SUPER_COPIES.into_iter().find_map(volume) {
            return Ok(Self::Volume(volume));
        }
        // No read shows the bytes of a partial block.
        if device
            .size()
            .is_ok_and(|bytes| (1..BLOCK_BYTES as u64).contains(&bytes))
        {
            return Ok(Self::Other);
        }
        let ends = content::ends(&device).map_err(|error| failed(&device, BlockNo(0), error))?;
        for end in ends.into_iter().filter(|end| !end.is_empty()) {
            let first = BlockNo(end.start);
            let bytes =
                read(&device, first, end.end - end.start).map_err(|error| failed(&device, first, error))?;
            let is_harmless = |(at, block): (u64, &[u8])| {
                let moved = SUPER_COPIES.into_iter().find(|&copy| place(copy).0 == at);
                block == [0; BLOCK_BYTES]
                    || own.is_some_and(|own| is_whole(block, moved.unwrap_or(BlockNo(at)), &own, checksum))
            };
            if !end.zip(bytes.chunks(BLOCK_BYTES)).all(is_harmless) {
                return Ok(Self::Other);
            }
        }
        Ok(Self::Blank)
    }

    pub(crate) const fn is_of_volume(&self) -> bool {
        matches!(self, Self::Volume(_) | Self::Copy(..) | Self::Witness(..))
    }

    /// For a sentence that begins with the path and "is".
    pub(crate) fn words(&self) -> String {
        match self {
            Self::Missing => "missing".to_owned(),
            Self::Blank => "blank".to_owned(),
            Self::Volume(id) => format!("the ordinary volume {id}"),
            Self::Copy(identity, _) => format!("a copy of the volume {}", identity.volume),
            Self::Witness(identity, _) => format!("a witness of the volume {}", identity.volume),
            Self::Other => "not empty, and no part of an ostrakon volume".to_owned(),
        }
    }

    /// Why the voter of this seat cannot use a path with this content as its copy.
    pub(crate) fn refusal(&self, path: &Path, identity: Identity, seat: SeatNumber) -> Option<String> {
        const REPLACE: &str = "If nothing needs its data, delete the file, or fill the device with zeros. The voter \
                               then makes a new copy there";
        let path = path.display();
        match *self {
            Self::Missing | Self::Blank => None,
            Self::Copy(found, label) if found == identity => label.seat.filter(|&own| own != seat).map(|own| {
                format!("{path} is the copy of seat {own}, but this voter has --seat {seat}. Give --seat {own}, and the other seat to the other host")
            }),
            Self::Copy(found, _) if found.volume == identity.volume => Some(format!(
                "{path} is a copy from another `ostrakon mirror convert` than the witness. {REPLACE}"
            )),
            _ => Some(format!(
                "{path} is {}; expected a copy of the volume {}, a blank device or no file. {REPLACE}",
                self.words(),
                identity.volume
            )),
        }
    }
}

fn in_use(path: &Path) -> MirrorError {
    MirrorError::Refused(format!(
        "{} is in use on this host, or a request of its last user still hangs. End that voter or tool first",
        path.display()
    ))
}

/// Refuses a block device that the kernel uses, such as a mounted one.
pub(super) fn open_exclusive(path: &Path) -> Result<DeviceFile> {
    match DeviceFile::open(path, Access::Exclusive) {
        Err(error) if error.is_busy() => Err(in_use(path)),
        opened => Ok(opened.map_err(OfflineError::Open)?),
    }
}

/// Opens a device for this process alone.
pub(super) fn take(path: &Path) -> Result<DeviceFile> {
    let device = open_exclusive(path)?;
    match device.hold(Hold::Alone) {
        Ok(true) => Ok(device),
        Ok(false) => Err(in_use(path)),
        Err(error) => Err(failed(&device, BlockNo(0), error)),
    }
}

/// Makes an empty file that only its owner can read, unless the path exists.
pub(super) fn create_if_missing(path: &Path) -> Result<()> {
    if fs::exists(path).map_err(cannot_make(path))? {
        return Ok(());
    } else if path.starts_with("/dev") && !path.starts_with("/dev/shm") {
        return Err(MirrorError::Refused(format!(
            "{} does not exist. Compare the name with `lsblk`",
            path.display()
        )));
    }
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path);
    file.and_then(|file| durable::sync_with_name(&file, path))
        .map_err(cannot_make(path))
}

/// Gives a file room for so many blocks, and refuses a device that is smaller.
pub(super) fn make_room(device: &DeviceFile, blocks: u64) -> Result<()> {
    let (path, found) = (device.path(), size_blocks(device)?);
    if device.kind() == DeviceKind::Block && found < blocks {
        let [found, needed] = [found, blocks].map(|blocks| blocks * BLOCK_BYTES as u64 / 1024);
        return Err(MirrorError::Refused(format!(
            "{} has {found} KiB; expected at least {needed}. Use a larger device",
            path.display()
        )));
    } else if device.kind() == DeviceKind::Image {
        // It will hold the volume's key.
        device.close_to_others();
        if found < blocks {
            rustix::fs::ftruncate(device, blocks * BLOCK_BYTES as u64)
                .map_err(|errno| cannot_make(path)(errno.into()))?;
        }
    }
    allocate(path, blocks).map_err(cannot_make(path))
}

/// Opens the copy of a voter, and makes it if it is missing or blank. The hold lasts until the last
/// request has ended, even if the process dies. So no write of an earlier user lands later (C1).
pub(crate) fn open_copy(
    path: &Path,
    identity: Identity,
    state: &SuperBlock,
    seat: SeatNumber,
) -> Result<DeviceFile> {
    create_if_missing(path)?;
    let (device, blocks) = (take(path)?, state.geometry.total_blocks());
    let content = Content::of(path, Some(identity.volume))?;
    if let Some(why) = content.refusal(path, identity, seat) {
        return Err(MirrorError::Refused(why));
    }
    match size_blocks(&device)? {
        _ if content == Content::Blank => make_room(&device, blocks).map(|()| device),
        found if found < blocks => Err(MirrorError::Refused(format!(
            "{} was cut to {found} of its {blocks} blocks. If the other copy is current, delete this one",
            path.display()
        ))),
        _ => Ok(device),
    }
}
