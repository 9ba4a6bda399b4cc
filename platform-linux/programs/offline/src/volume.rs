//! Opens a device and reads its superblock, as the first step of the offline tools.
//!
//! The device may be a plain volume, or a replica or the witness of a replicated one. Nodes may be
//! writing to it, so invalid blocks are read several times.

use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use ostrakon_core::bounds::{BLOCK_BYTES, TRANSFER_BLOCKS_MAX};
use ostrakon_core::format::{BlockError, SUPER_COPIES};
use ostrakon_core::store::Layout;
use ostrakon_core::superblock::SuperReader;
use ostrakon_core::{BlockNo, DiskOutcome, DiskRequest, Geometry, IoId, SuperBlock, SuperError, SuperView};
use ostrakon_linux_shim::disk::{Access, AlignedBuffer, DeviceFile, OpenError};
use ostrakon_mirror::blocks::{self, Identity, Label};
use ostrakon_sys::runtime::RuntimeDir;

use super::error::is_foreign;
use super::{Damage, OfflineError, checksum, mirror, witness};

/// The pause before rereading a block, so that a concurrent write can finish.
const SETTLE_TIME: Duration = Duration::from_millis(5);

/// How often a block is read before it counts as invalid or unreadable (rule R10). Reads can
/// overlap writes. On a healthy device, a write takes far less than this many times
/// [`SETTLE_TIME`].
const READ_ATTEMPTS: usize = 20;

/// After this time without a response from the witness, a local replica is read instead.
const WITNESS_TIME: Duration = Duration::from_millis(500);

/// Turns a block of an earlier format into one of the newest.
pub(super) type Translation = fn(&[u8]) -> Vec<u8>;

/// An open device with a volume, and its superblock as last read.
#[derive(Debug)]
pub struct Volume {
    device: DeviceFile,
    view: SuperView,
    translate_superblock: Translation,
    mirror: Option<(Identity, Label)>,
    unreadable_witness: Option<PathBuf>,
}

impl Volume {
    /// Opens a device and reads its superblock, blocking as long as the device takes. If the path is a
    /// local voter's witness and cannot be read, read-only access falls back to that voter's replica.
    pub fn open(path: &Path, access: Access) -> Result<Self, OfflineError> {
        let Some(replicas) = RuntimeDir::default_dir().replicas_of(path) else {
            return Self::open_path(path, access);
        };
        if access != Access::Read {
            return witness::probe(path).and_then(|()| Self::open_path(path, access));
        }

        witness::open(path, WITNESS_TIME).or_else(|_| {
            let mut opened = replicas
                .iter()
                .filter_map(|replica| witness::open(replica, witness::TIMEOUT).ok());
            match opened.find(|replica| replica.replica_label().is_some()) {
                Some(replica) => Ok(Self {
                    unreadable_witness: Some(path.to_owned()),
                    ..replica
                }),
                None => witness::open(path, witness::TIMEOUT),
            }
        })
    }

    /// Like [`open`](Self::open), without a timeout or a fallback to a replica.
    pub(super) fn open_path(path: &Path, access: Access) -> Result<Self, OfflineError> {
        Self::on(DeviceFile::open(path, access).map_err(OfflineError::Open)?)
    }

    /// Reads the superblock of an open device.
    pub fn on(device: DeviceFile) -> Result<Self, OfflineError> {
        Self::translated(device, <[u8]>::to_vec)
    }

    /// Like [`on`](Self::on), for a superblock of an earlier format.
    pub(super) fn translated(
        mut device: DeviceFile,
        translate_superblock: Translation,
    ) -> Result<Self, OfflineError> {
        let found = size_blocks(&device)?;
        if found <= SUPER_COPIES[1].0 {
            return Err(OfflineError::NotAVolume(device.path().to_owned()));
        }

        // Read it as a plain volume first. If a mirror's label is found in place of the superblock, read
        // again with the mirror's block mapping.
        device.set_mirrored(None);
        device.set_saved_blocks(None);
        let (view, mirror) = match read_superblock(&device, translate_superblock) {
            Err(error) if error.is_of_mirror() => {
                // A witness label without an id marks a device that a command has not finished.
                let mirror = mirror::identify(&device).filter(|(_, label)| *label != Label::Witness(None));
                let (identity, _) =
                    mirror.ok_or_else(|| OfflineError::NotAVolume(device.path().to_owned()))?;
                device.set_mirrored(Some(identity.volume));
                (read_superblock(&device, translate_superblock)?, mirror)
            }
            view => (view?, None),
        };

        if let Some((identity, Label::Copy(label))) = &mirror {
            device.set_saved_blocks(mirror::remaining_blocks(&device, *identity, label));
        }

        let expected = match mirror {
            Some((_, Label::Witness(_))) => {
                device.set_read_timeout(witness::TIMEOUT);
                blocks::witness_blocks(&view.state.geometry)
            }
            _ => view.state.geometry.total_blocks(),
        };
        if expected > found {
            return Err(OfflineError::Truncated {
                path: device.path().to_owned(),
                found,
                expected,
            });
        }

        Ok(Self {
            device,
            view,
            translate_superblock,
            mirror,
            unreadable_witness: None,
        })
    }

    /// For a replica or a witness: the mirror's identity, and the device's label when it was opened.
    #[doc(hidden)]
    pub const fn mirror(&self) -> Option<(Identity, Label)> {
        self.mirror
    }

    /// Whether this is a replica opened in place of its witness. It shows the leader, but its store may
    /// be stale.
    #[doc(hidden)]
    pub const fn replaces_witness(&self) -> bool {
        self.unreadable_witness.is_some()
    }

    /// The witness in whose place this replica was opened.
    #[doc(hidden)]
    pub fn unreadable_witness(&self) -> Option<&Path> {
        self.unreadable_witness.as_deref()
    }

    /// Fails if the device is too small for its store. The superblock does not show an online growth.
    #[doc(hidden)]
    pub fn require_store(&self, layout: &Layout) -> Result<(), OfflineError> {
        let found = size_blocks(&self.device)?;
        let expected = self.state().geometry.reserved.0 + layout.blocks();
        let path = self.device.path().to_owned();
        if layout.online_growths() > 0 && expected > found {
            Err(OfflineError::Truncated {
                path,
                found,
                expected,
            })
        } else {
            Ok(())
        }
    }

    /// The result of reading the superblock.
    pub const fn view(&self) -> &SuperView {
        &self.view
    }

    /// The newest state of the superblock.
    pub const fn state(&self) -> &SuperBlock {
        &self.view.state
    }

    /// The device.
    pub const fn device(&self) -> &DeviceFile {
        &self.device
    }

    /// Releases the device, for example to mount it.
    pub fn into_device(self) -> DeviceFile {
        self.device
    }

    /// Reads the superblock again.
    pub fn reread(&mut self) -> Result<(), OfflineError> {
        self.view = read_superblock(&self.device, self.translate_superblock)?;
        Ok(())
    }

    /// Reads and decodes blocks. A block counts as damaged only after `READ_ATTEMPTS` failures.
    pub(super) fn read_with_retries<T>(
        &self,
        first: BlockNo,
        count: usize,
        decode: impl Fn(BlockNo, &[u8]) -> Result<T, BlockError>,
    ) -> Vec<Result<T, Damage>> {
        let mut decoded = Vec::with_capacity(count);
        let mut buffer = AlignedBuffer::blocks(TRANSFER_BLOCKS_MAX as usize);
        while decoded.len() < count {
            let next = BlockNo(first.0 + decoded.len() as u64);
            let blocks = (count - decoded.len()).min(TRANSFER_BLOCKS_MAX as usize);
            let bytes = &mut buffer.bytes_mut()[..blocks * BLOCK_BYTES];
            match self.device.read_at(next, bytes) {
                Ok(()) => decoded.extend(
                    (next.0..)
                        .zip(bytes.chunks(BLOCK_BYTES))
                        .map(|(at, block)| decode(BlockNo(at), block).map_err(Damage::Invalid)),
                ),
                // One of the blocks cannot be read. Reading each alone shows which one.
                Err(error) => decoded.extend((0..blocks).map(|_| Err(Damage::Unreadable(error)))),
            }
        }

        for _ in 1..READ_ATTEMPTS {
            if decoded.iter().all(Result::is_ok) {
                break;
            }
            thread::sleep(SETTLE_TIME);
            for (at, state) in (first.0..)
                .map(BlockNo)
                .zip(&mut decoded)
                .filter(|(_, state)| state.is_err())
            {
                let bytes = &mut buffer.bytes_mut()[..BLOCK_BYTES];
                let read = self.device.read_at(at, bytes).map_err(Damage::Unreadable);
                *state = read.and_then(|()| decode(at, bytes).map_err(Damage::Invalid));
            }
        }
        decoded
    }
}

/// Number of whole blocks of a device.
pub(super) fn size_blocks(device: &DeviceFile) -> Result<u64, OfflineError> {
    let bytes = device.size().map_err(|error| OfflineError::Io {
        path: device.path().to_owned(),
        block: 0,
        error,
    })?;
    Ok(bytes / BLOCK_BYTES as u64)
}

/// Reads the superblock of a plain volume, through a device that stays open.
pub fn superblock_of(device: &DeviceFile) -> Result<SuperBlock, OfflineError> {
    Ok(read_superblock(device, <[u8]>::to_vec)?.state)
}

/// Whether this block lies before all areas that the superblock locates.
pub fn is_free_block(geometry: &Geometry, block: BlockNo) -> bool {
    let areas = [
        geometry.region,
        geometry.doorbell,
        geometry.clients,
        geometry.reserved,
    ];
    areas.iter().all(|&used| used > block)
}

fn read_superblock(device: &DeviceFile, translate: Translation) -> Result<SuperView, OfflineError> {
    let mut reader = SuperReader::new(None);
    let mut buffer = AlignedBuffer::blocks(1);
    reader.start();

    let mut reads = 0;
    loop {
        let request = reader.poll_disk(IoId(reads), ostrakon_core::Duration::ZERO);
        let Some(DiskRequest::Read { id, first, .. }) = request else {
            unreachable!("a running reader asks for a read, not for {request:?}");
        };
        let read = device.read_at(first, buffer.bytes_mut());
        // `identify` takes both copies of a label, but only one block is at hand, so it is passed as both.
        if read.is_ok() && blocks::identify([buffer.bytes(); 2], checksum).is_some() {
            return Err(OfflineError::of_mirror(device.path()));
        }

        let block = translate(buffer.bytes());
        let outcome = match read {
            Ok(()) => DiskOutcome::Read(&block),
            Err(error) => DiskOutcome::Failed(error.class()),
        };
        let result = reader.handle_disk(id, outcome, checksum);
        reads += 1;

        match (result, read) {
            (Some(Ok(reading)), _) => return Ok(*reading),
            (Some(Err(SuperError::Io(_))), Err(error)) => {
                return Err(OfflineError::Io {
                    path: device.path().to_owned(),
                    block: first.0,
                    error,
                });
            }
            (Some(Err(error)), _) => return Err(super_error(device, error)),
            // After reading both copies, give a concurrent writer time to finish.
            (None, _) if reads.is_multiple_of(2) => thread::sleep(SETTLE_TIME),
            (None, _) => {}
        }
    }
}

fn super_error(device: &DeviceFile, error: SuperError) -> OfflineError {
    let path = device.path().to_owned();
    match error {
        SuperError::Invalid(copies) if copies.iter().all(is_foreign) => OfflineError::NotAVolume(path),
        error => OfflineError::Super { path, error },
    }
}

impl From<OpenError> for OfflineError {
    fn from(error: OpenError) -> Self {
        Self::Open(error)
    }
}
