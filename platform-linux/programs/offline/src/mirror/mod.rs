//! Offline tools for a replicated volume: two replicas, and a witness that breaks ties.
//!
//! Each device has a *label* with its role and replication state where a plain volume has its superblock.
//! The rules C1 to C21 are in `docs/internals/two-copies.md`.
//!
//! - `content`: identifies, locks and allocates a device.
//! - `currency`: whether a replica has every acknowledged write.
//! - `erase`: zeroes a device that the mirror no longer needs.
//! - `export`: saves the writes that a promotion or corruption has lost.
//! - `growth`: updates the devices during online growth.
//! - `histories`: reads what each replica contains.
//! - `location`: checks the underlying filesystem.
//! - `locked`: locks and checks a replica for a command.
//! - `make`: creates a mirror or a witness, or converts a plain volume.
//! - `promote`: forces an out-of-date replica into service.
//! - `rekey`: replaces the secrets.
//! - `rollback`: restores the state from before an interrupted resync.
//! - `undo`: converts a replica back to a plain volume.
//! - `key_files`: where any file with the keys of an encrypted store may go.
//! - `undo_storage`: where the undo file and the exports may be created.
//! - `upgrade`: converts the store to the newest format.

mod content;
mod currency;
mod erase;
mod export;
mod growth;
mod histories;
mod key_files;
mod location;
mod locked;
mod make;
mod promote;
mod rekey;
mod rollback;
mod undo;
mod undo_storage;
mod upgrade;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

pub(crate) use content::require_capacity;
pub use content::{Content, require_locks, require_storage};
pub use content::{ERASE_REPLICA, open_replica};
pub use export::{Exports, verify_replica};
pub use growth::extend_replica;
pub use growth::publish_limits;
pub use histories::Heartbeat;
pub use histories::Rivalry;
pub use key_files::select_temp_dir;
pub use location::Location;
pub(crate) use make::convert_devices;
pub use make::{CreateOptions, convert, create, renew_witness};
use ostrakon_core::BlockNo;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_linux_shim::disk::{AlignedBuffer, DeviceFile, IoError, OpenError};
use ostrakon_mirror::blocks::{Codec, CopyLabel, Identity, LABELS, Label, StatusRecord};
use ostrakon_sys::problem::Problem;
pub(crate) use promote::promote_stopped;
pub use promote::{Outcome, Promotion, promote};
pub use rekey::rekey;
pub(crate) use rollback::remaining_blocks;
pub use undo::{Undone, undo};
pub use undo_storage::UndoStorage;
pub use undo_storage::assume_undo_dir;
pub use upgrade::upgrade;
pub(crate) use upgrade::upgrade_stopped;

use super::change::{ChangeError, io_error};
use super::format::FormatError;
use super::store::StoreError;
use super::{OfflineError, Volume, checksum, writes};

/// Why a command has failed.
#[derive(Debug)]
pub enum MirrorError {
    Store(StoreError),
    Format(FormatError),
    /// A check has failed. The text gives the cause and the remedy.
    Refused(Problem),
}

type Result<T> = std::result::Result<T, MirrorError>;

impl MirrorError {
    pub fn refused(why: impl Into<Problem>) -> Self {
        Self::Refused(why.into())
    }
}

impl From<MirrorError> for Problem {
    fn from(error: MirrorError) -> Self {
        match error {
            MirrorError::Store(error) => Self::from(&error),
            MirrorError::Format(error) => Self::from(&error),
            MirrorError::Refused(why) => why,
        }
    }
}

impl fmt::Display for MirrorError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Store(error) => write!(f, "{error}"),
            Self::Format(error) => write!(f, "{error}"),
            Self::Refused(why) => why.fmt(f),
        }
    }
}

impl<E: Into<StoreError>> From<E> for MirrorError {
    fn from(error: E) -> Self {
        Self::Store(error.into())
    }
}

/// The error for a plain-volume tool that is given a replica or a witness: it would change only that device.
#[derive(Debug)]
struct BelongsToMirror;

impl fmt::Display for BelongsToMirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "the device belongs to a replicated volume, and this command needs an ordinary volume. If the \
             replica is corrupt, follow the advice of `ostrakon kv verify` instead. Otherwise \
             stop the other host's voter and then this host's. Then, on this host, run \
             `ostrakon mirror undo`, repeat this command for the replica, and run `ostrakon mirror convert`",
        )
    }
}

impl std::error::Error for BelongsToMirror {}

impl OfflineError {
    /// The error for a device that is a replica or a witness, where a plain volume is expected.
    pub(crate) fn of_mirror(path: &Path) -> Self {
        let path = path.to_owned();
        let error = io::Error::other(BelongsToMirror);
        Self::Open(OpenError::Os { path, error })
    }

    #[doc(hidden)]
    pub fn is_of_mirror(&self) -> bool {
        matches!(self, Self::Open(OpenError::Os { error, .. }) if error.get_ref().is_some_and(|inner| inner.is::<BelongsToMirror>()))
    }
}

pub const fn codec(identity: Identity) -> Codec {
    Codec { identity, checksum }
}

/// The mirror that a device belongs to, and its label. A block that cannot be read counts as invalid.
pub fn identify(device: &DeviceFile) -> Option<(Identity, Label)> {
    let [first, second] = LABELS.map(|at| read(device, at, 1).unwrap_or_default());
    ostrakon_mirror::blocks::identify([&first, &second], checksum)
}

/// Reads physical blocks, bypassing the mirror's superblock remapping.
pub fn read(device: &DeviceFile, first: BlockNo, count: u64) -> std::result::Result<Vec<u8>, IoError> {
    let mut buffer = AlignedBuffer::blocks(count as usize);
    device.read_physical(first, buffer.bytes_mut())?;
    Ok(buffer.bytes().to_vec())
}

/// Writes physical blocks. They are durable after the next flush.
fn write(device: &DeviceFile, first: BlockNo, bytes: &[u8]) -> Result<()> {
    let mut buffer = AlignedBuffer::blocks(bytes.len() / BLOCK_BYTES);
    buffer.bytes_mut().copy_from_slice(bytes);
    let written = writes::write_physical(device, first, buffer.bytes());
    written.map_err(|error| device_error(device, first, error))
}

fn flush(device: &DeviceFile) -> Result<()> {
    writes::flush(device).map_err(|error| device_error(device, BlockNo(0), error))
}

fn device_error(device: &DeviceFile, at: BlockNo, error: IoError) -> MirrorError {
    io_error(device, at.0, error).into()
}

/// Writes both copies of the label, which commits a change of the device's role or replication state.
fn write_labels(device: &DeviceFile, identity: Identity, label: Label) -> Result<()> {
    // The label vouches for the writes before it. Without this flush, a power cut could keep the label
    // and lose those writes.
    flush(device)?;
    // One copy at a time, so that a power cut can tear only one of them.
    for at in label_order(device) {
        write(device, at, &codec(identity).label(at, &label))?;
        flush(device)?;
    }
    Ok(())
}

/// The label in one of the two copies, whose bytes these are.
fn label_in(at: BlockNo, bytes: &[u8]) -> Option<(Identity, Label)> {
    let copies = LABELS.map(|copy| if copy == at { bytes } else { &[] });
    ostrakon_mirror::blocks::identify(copies, checksum)
}

/// The order in which to overwrite a device's labels, or a plain volume's superblocks. The copy that says what the
/// device is comes last. After an interruption it may be the only valid one, which a torn write would destroy.
fn label_order(device: &DeviceFile) -> [BlockNo; 2] {
    let current = identify(device);
    let mut copies = LABELS;
    copies.sort_by_cached_key(|&at| {
        let bytes = read(device, at, 1).unwrap_or_default();
        let is_superblock =
            !bytes.is_empty() && ostrakon_core::format::identify(&bytes, at, checksum).is_ok();
        // The keys sort as follows: an invalid block, a superblock, an outdated label, the current label.
        (
            label_in(at, &bytes).map(|label| Some(label) == current),
            is_superblock,
        )
    });
    copies
}

/// Writes the second copy of a label, if an interrupted command has left only one. Returns whether it has.
fn complete_labels(device: &DeviceFile) -> Result<bool> {
    let Some((identity, label)) = identify(device) else {
        return Ok(false);
    };
    // The first copy in this order is the one that may be missing or outdated.
    let [at, _] = label_order(device);
    let bytes = read(device, at, 1).unwrap_or_default();
    if label_in(at, &bytes) == Some((identity, label)) {
        return Ok(false);
    }

    write(device, at, &codec(identity).label(at, &label))?;
    flush(device).map(|()| true)
}

fn creation_error(path: &Path) -> impl Fn(io::Error) -> MirrorError {
    |error| {
        let path = PathBuf::from(&*path);
        MirrorError::Format(FormatError::Create { path, error })
    }
}

impl Volume {
    /// The replica label. `None` for a witness or a plain volume.
    #[doc(hidden)]
    pub const fn replica_label(&self) -> Option<CopyLabel> {
        match self.mirror() {
            Some((_, Label::Copy(label))) => Some(label),
            _ => None,
        }
    }

    #[doc(hidden)]
    pub const fn is_witness(&self) -> bool {
        matches!(self.mirror(), Some((_, Label::Witness(_))))
    }

    /// Both hosts' status records, if this is a witness.
    #[doc(hidden)]
    pub fn status_records(&self) -> [Option<StatusRecord>; 2] {
        self.witness_view().unwrap_or_default().status_records
    }
}

/// Fails if the device is a replica or a witness.
pub(super) fn require_plain_volume(device: &DeviceFile) -> std::result::Result<(), ChangeError> {
    match identify(device) {
        Some(_) => Err(OfflineError::of_mirror(device.path()).into()),
        None => Ok(()),
    }
}
