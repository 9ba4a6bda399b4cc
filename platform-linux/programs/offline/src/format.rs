//! Implements `ostrakon format`: creates a volume, optionally with a key-value store.
//!
//! Unless forced, it refuses a device that is in use or not blank.

use std::fmt;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::VolumeFormat;
use ostrakon_core::format::{Doorbell, SUPER_COPIES, encode_empty, encode_table_block, identify};
use ostrakon_core::store::{Layout, NewStore, REQUEST_BYTES_LIMIT};
use ostrakon_core::{BlockNo, Geometry, SuperBlock, Term, VolumeId};
use ostrakon_linux_shim::disk::{Access, AlignedBuffer, DeviceFile, Hold, IoError};
use ostrakon_linux_shim::entropy;
use ostrakon_sys::durable;
use ostrakon_sys::problem::Problem;

use super::allocation::{allocate, disable_copy_on_write};
use super::error::is_foreign;
use super::reserved::erase_application_area;
use super::volume::size_blocks;
use super::{OfflineError, Table, Volume, checksum, content, writes};

/// A client table up to this size suggests a firmware leader. It is the bare-metal image's capacity.
const FIRMWARE_CLIENTS_MAX: u32 = 64;

/// Whether firmware may lead this store. Growth can make the store's layout look too large for firmware, but
/// never enlarges the client table, so a small table remains a hint.
pub const fn may_have_firmware_leader(layout: &Layout, geometry: &Geometry) -> bool {
    layout.may_have_firmware_leader()
        || (!layout.is_large() && !layout.has_seats() && geometry.clients_max <= FIRMWARE_CLIENTS_MAX)
}

/// Options of a new volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FormatOptions {
    /// Votes that elect a leader, at least 1.
    pub quorum_count: u16,
    /// Largest number of clients, at least 1.
    pub clients_max: u32,
    /// Size of a new image file in bytes. `None` for an existing device or file.
    pub size: Option<u64>,
    /// Whether to overwrite a device that holds something or is in use.
    pub force: bool,
}

/// Options of the store of a new volume. `None` stands for the default.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StoreOptions {
    /// The store's maximum size in bytes. By default, all space after the election blocks.
    pub bytes: Option<u64>,
    /// The longest request. It is kept within the fixed limits of the store.
    pub request_bytes: Option<usize>,
    /// Above this size, the store compacts its history by itself.
    pub history_bytes: Option<u64>,
}

/// The kind of host that may lead a store. In a mixed cluster, the kind with the least memory decides.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Leaders {
    /// The volume must suit every kind of host that earlier releases allowed to lead it.
    #[default]
    Unspecified,
    Linux,
    Firmware,
    /// Two Linux hosts without a fence.
    Seats,
}

impl StoreOptions {
    /// The blocks that the store may take.
    pub(super) fn blocks(&self, geometry: &Geometry) -> u64 {
        self.bytes
            .map_or(u64::MAX, |bytes| bytes / BLOCK_BYTES as u64)
            .min(geometry.reserved_blocks)
    }

    /// Raises the request limit to allow for the overhead of the store's request encoding.
    pub(super) fn with_encoding_margin(self) -> Self {
        Self {
            request_bytes: self.request_bytes.map(super::store::limit::with_encoding_margin),
            ..self
        }
    }

    /// Like `plan`, with the encoding margin if there is space for it.
    pub(super) fn plan_new(&self, geometry: &Geometry, leaders: Leaders) -> Result<Layout, FormatError> {
        self.with_encoding_margin()
            .plan(geometry, leaders)
            .or_else(|_| self.plan(geometry, leaders))
    }

    /// Chooses the store's layout: format 3 if firmware may have to lead it, and otherwise the newest.
    pub(super) fn plan(&self, geometry: &Geometry, leaders: Leaders) -> Result<Layout, FormatError> {
        let seats = if geometry.has_seats() {
            Layout::SEAT_BLOCKS
        } else {
            0
        };
        let blocks = self.blocks(geometry).saturating_sub(seats);

        let for_firmware = match self.request_bytes {
            Some(bytes) => Layout::plan_for(blocks, bytes),
            None => Layout::plan(blocks),
        };
        // `None` compares as less than any `Some`, so the default request size passes the last test.
        let suggests_firmware = !geometry.has_seats()
            && geometry.clients_max <= FIRMWARE_CLIENTS_MAX
            && self.request_bytes <= Some(REQUEST_BYTES_LIMIT);
        // If the leaders are unspecified, guess a layout that both firmware and Linux can lead. It is not
        // flagged as a firmware store, so that an explicit upgrade can correct the guess.
        let for_either = for_firmware
            .ok()
            .map(Layout::for_large_caches)
            .filter(|layout| suggests_firmware && layout.may_have_firmware_leader());

        let planned = match (leaders, for_either) {
            (Leaders::Firmware, _) => for_firmware,
            (Leaders::Unspecified, Some(layout)) => Ok(layout),
            _ => Layout::plan_large(blocks, self.request_bytes),
        };
        let layout = planned.map_err(|expected| FormatError::StoreTooSmall {
            found: self.blocks(geometry),
            expected: expected + seats,
            others: geometry.reserved.0,
        })?;

        let layout = if layout.is_for_firmware() && !geometry.has_seats() {
            layout.in_third_format()
        } else {
            layout
        };
        let layout = if geometry.has_seats() {
            layout.with_seats()
        } else {
            layout
        };
        Ok(self
            .history_bytes
            .map_or(layout, |bytes| layout.with_history(bytes)))
    }
}

/// The size and the limits of a store, for the operator.
pub fn describe(layout: &Layout) -> String {
    format!(
        "store with room for {} KiB, requests of up to {} bytes, keys of up to {} bytes, transactions of up to {} operations",
        layout.capacity_bytes() >> 10,
        layout.request_bytes(),
        layout.key_bytes(),
        layout.list_length()
    )
}

/// A volume that was created.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Formatted {
    /// Its superblock.
    pub state: SuperBlock,
    /// The size and the limits of its store, if it has one.
    pub store: Option<Layout>,
    /// Descriptions of what was overwritten.
    pub destroyed: Vec<String>,
    /// Set if users other than the owner could read the image file, which holds the volume's key.
    pub exposed: Option<Exposed>,
}

/// Whether an image file that others could read was protected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exposed {
    /// Other users can no longer read the file.
    Closed,
    /// Other users can still read the file, because this user may not change its mode, or its filesystem has none.
    Still,
}

/// Why no volume was created.
#[derive(Debug)]
pub enum FormatError {
    /// The device cannot be opened, read or written.
    Volume(OfflineError),
    /// The image file cannot be made.
    Create {
        /// The file.
        path: PathBuf,
        /// The reason.
        error: io::Error,
    },
    /// The device holds something.
    Holds {
        /// The device.
        path: PathBuf,
        /// Descriptions of its content.
        found: Vec<String>,
    },
    /// Something on this host uses the device.
    InUse(PathBuf),
    /// The device is too small.
    TooSmall {
        /// Blocks that the device has.
        found: u64,
        /// Blocks that the volume needs.
        expected: u64,
    },
    /// Too little space is left for the store.
    StoreTooSmall {
        /// Blocks that the store may take.
        found: u64,
        /// Blocks that the store needs.
        expected: u64,
        /// Blocks that the rest of the volume takes.
        others: u64,
    },
}

impl From<&FormatError> for Problem {
    fn from(error: &FormatError) -> Self {
        match error {
            FormatError::Create { path, error } => {
                Self::from(format!("cannot create {}: {error}", path.display()))
                    .or_remedy(ostrakon_linux_shim::disk::remedy(error))
            }
            _ => error.to_string().into(),
        }
    }
}

impl fmt::Display for FormatError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Volume(error) => write!(f, "{error}"),
            Self::Create { path, error } if error.kind() == std::io::ErrorKind::AlreadyExists => write!(
                f,
                "{} already exists, and --size creates a new file: omit --size to format the existing one, \
                 and add --force if an interrupted command has left it. Or choose another name",
                path.display()
            ),
            Self::Create { .. } => Problem::from(self).fmt(f),
            Self::Holds { path, found } => write!(
                f,
                "{} holds: {}. Formatting would destroy this data; add --force to overwrite it",
                path.display(),
                found.join("; ")
            ),
            Self::InUse(path) => write!(
                f,
                "{} is in use on this host by an ostrakon node, a filesystem, a volume manager or another \
                 tool: release it first. With an image file on NFS, a node on any host counts too. --force \
                 formats it anyway, and destroys its data",
                path.display()
            ),
            Self::TooSmall { found, expected } => write!(
                f,
                "the device has {found} blocks of {BLOCK_BYTES} bytes, but the volume needs {expected} ({} \
                 KiB): use a larger device or a smaller --clients-max",
                expected * BLOCK_BYTES as u64 / 1024
            ),
            Self::StoreTooSmall {
                found,
                expected,
                others,
            } => {
                let [found, device, expected] =
                    [*found, expected + others, *expected].map(|blocks| blocks * BLOCK_BYTES as u64 / 1024);
                write!(
                    f,
                    "{found} KiB are left for the store, but it needs {expected} KiB: use a device of at least \
                     {device} KiB, a larger --store-size or a smaller --store-request-max"
                )
            }
        }
    }
}

impl std::error::Error for FormatError {}

impl From<OfflineError> for FormatError {
    fn from(error: OfflineError) -> Self {
        Self::Volume(error)
    }
}

/// Creates a volume on `path`, with a store if `store` is given.
///
/// A store of up to 128 MiB for at most 64 clients gets format 3, so that firmware can lead it.
/// [`format_for_linux`] gives it format 4.
///
/// # Panics
/// If `quorum_count` is 0.
pub fn format_with(
    path: &Path,
    options: &FormatOptions,
    store: Option<StoreOptions>,
) -> Result<Formatted, FormatError> {
    format_for(path, options, store.map(|store| (store, Leaders::Unspecified)))
}

/// Like [`format_with`], for a store that only Linux hosts lead.
///
/// # Panics
/// If `quorum_count` is 0.
pub fn format_for_linux(
    path: &Path,
    options: &FormatOptions,
    store: StoreOptions,
) -> Result<Formatted, FormatError> {
    format_for(path, options, Some((store, Leaders::Linux)))
}

/// Like [`format_with`], for a store that these leaders serve.
pub(crate) fn format_for(
    path: &Path,
    options: &FormatOptions,
    store: Option<(StoreOptions, Leaders)>,
) -> Result<Formatted, FormatError> {
    format_within(path, options, store, None, VolumeFormat::Original)
}

/// Like `format_for`. With `volume_blocks`, the volume takes only that many blocks of the device.
pub fn format_within(
    path: &Path,
    options: &FormatOptions,
    store: Option<(StoreOptions, Leaders)>,
    volume_blocks: Option<u64>,
    format: VolumeFormat,
) -> Result<Formatted, FormatError> {
    assert!(options.quorum_count > 0, "the quorum count must be at least 1");
    let Some(size) = options.size else {
        return format_existing(path, options, store, volume_blocks, format);
    };

    let failed = |error| FormatError::Create {
        path: path.to_owned(),
        error,
    };
    let mut new = OpenOptions::new();
    // Only the owner may read the file, because it will hold the volume's key.
    let file = new.write(true).create_new(true).mode(0o600).open(path);
    let file = file.map_err(failed)?;

    disable_copy_on_write(&file);
    let sized = file
        .set_len(size)
        .and_then(|()| durable::sync_with_name(&file, path));
    let formatted = sized
        .map_err(failed)
        .and_then(|()| format_existing(path, options, store, volume_blocks, format));

    if formatted.is_err() {
        // Only a file that was just created is removed.
        let _ = fs::remove_file(path);
    }
    formatted
}

fn format_existing(
    path: &Path,
    options: &FormatOptions,
    store: Option<(StoreOptions, Leaders)>,
    volume_blocks: Option<u64>,
    format: VolumeFormat,
) -> Result<Formatted, FormatError> {
    let device = open(path, options.force)?;
    let found = size_blocks(&device)?;
    let blocks = volume_blocks.unwrap_or(found);
    if found < blocks {
        return Err(FormatError::TooSmall {
            found,
            expected: blocks,
        });
    }

    let geometry = Geometry::plan(blocks, options.clients_max).map_err(|expected| FormatError::TooSmall {
        found: blocks,
        expected,
    })?;
    let geometry = match store {
        Some((_, Leaders::Seats)) => geometry.with_seats(),
        _ => geometry.in_format(format),
    };
    let store = store
        .map(|(store, leaders)| store.plan_new(&geometry, leaders))
        .transpose()?;

    let found = inspect(&device).map_err(|error| io_error(&device, error))?;
    if !found.is_empty() && !options.force {
        let path = path.to_owned();
        return Err(FormatError::Holds { path, found });
    }

    let used = geometry.reserved.0 + store.map_or(0, |layout| layout.blocks());
    allocate(path, used).map_err(|error| FormatError::Create {
        path: path.to_owned(),
        error,
    })?;
    let exposed = if !device.is_for_others() {
        None
    } else if device.close_to_others() {
        Some(Exposed::Closed)
    } else {
        Some(Exposed::Still)
    };

    let state = SuperBlock::of_new_volume(
        entropy::volume_id(),
        entropy::volume_key(),
        options.quorum_count,
        geometry,
    );
    if !found.is_empty() {
        content::clear_ends(&device).map_err(|error| io_error(&device, error))?;
    }
    if options.force && store.is_none() {
        erase_application_area(&device, &geometry)?;
    }
    lay_out(&device, &state, store).map_err(|error| io_error(&device, error))?;

    Ok(Formatted {
        state,
        store,
        destroyed: found,
        exposed,
    })
}

/// Opens the device. Without `force`, fails if anything on this host uses it.
fn open(path: &Path, force: bool) -> Result<DeviceFile, FormatError> {
    let in_use = || FormatError::InUse(path.to_owned());
    if force {
        return Ok(DeviceFile::open(path, Access::ReadWrite).map_err(OfflineError::Open)?);
    }

    let device = match DeviceFile::open(path, Access::Exclusive) {
        Err(error) if error.is_busy() => return Err(in_use()),
        opened => opened.map_err(OfflineError::Open)?,
    };
    match device.hold(Hold::Alone) {
        Ok(true) => Ok(device),
        Ok(false) => Err(in_use()),
        Err(error) => Err(io_error(&device, error).into()),
    }
}

fn io_error(device: &DeviceFile, error: IoError) -> OfflineError {
    OfflineError::Io {
        path: device.path().to_owned(),
        block: 0,
        error,
    }
}

/// Descriptions of what a device holds. The list is empty for a blank device.
fn inspect(device: &DeviceFile) -> Result<Vec<String>, IoError> {
    let Some(first) = content::first_byte(device)? else {
        return Ok(Vec::new());
    };

    let mut found = Vec::new();
    if has_superblock(device)? {
        found.push(describe_volume(device));
    }
    found.extend(content::names(device.path()));
    if found.is_empty() {
        found.push(format!("unknown data (starting at byte {first})"));
    }
    Ok(found)
}

/// Whether either copy of an ostrakon superblock exists, even a corrupt one.
fn has_superblock(device: &DeviceFile) -> Result<bool, IoError> {
    let mut buffer = AlignedBuffer::blocks(1);
    for at in SUPER_COPIES {
        device.read_at(at, buffer.bytes_mut())?;
        match identify(buffer.bytes(), at, checksum) {
            Err(error) if is_foreign(&error) => {}
            _ => return Ok(true),
        }
    }
    Ok(false)
}

fn describe_volume(device: &DeviceFile) -> String {
    // Reopen it, because a `Volume` owns its device. The first descriptor keeps the lock.
    let volume = match Volume::open(device.path(), Access::Read) {
        Ok(volume) => volume,
        Err(error) => return format!("an ostrakon volume that cannot be read ({error})"),
    };

    let state = volume.state();
    let server = match (volume.view().live_server(), state.server_addr) {
        (Some(ballot), Some(addr)) => {
            format!(
                "leader {ballot} at {addr}, which may still write: first make sure that its host is \
                powered off"
            )
        }
        (Some(ballot), None) => {
            format!("leader {ballot}, which may still write: first make sure that its host is powered off")
        }
        (None, _) if state.geometry.has_seats() => {
            "no fence, so a paused voter may still write: first stop the voters of both seats".to_owned()
        }
        (None, _) => "no leader".to_owned(),
    };

    let mounted = Table::read(&volume).records(state.unmount_barrier).count();
    format!(
        "ostrakon volume {} with quorum count {}, {server}, registered nodes: {mounted}",
        state.volume, state.quorum_count
    )
}

/// Writes the superblock last, so that an interrupted format leaves no valid volume.
fn lay_out(device: &DeviceFile, state: &SuperBlock, store: Option<Layout>) -> Result<(), IoError> {
    if let Some(layout) = store {
        lay_out_store(device, &NewStore::new(state, layout, checksum))?;
    }

    let mut buffer = AlignedBuffer::blocks(1);
    let geometry = state.geometry;
    let volume = state.volume;
    for at in geometry.region.0..geometry.region.0 + geometry.format.region_blocks() as u64 {
        encode_empty(BlockNo(at), volume, checksum, buffer.bytes_mut());
        writes::write(device, BlockNo(at), buffer.bytes(), false)?;
    }
    lay_out_doorbell(device, geometry.doorbell, volume, &mut buffer)?;
    lay_out_table(device, &geometry, volume)?;
    writes::flush(device)?;

    for at in SUPER_COPIES {
        state.encode(at, checksum, buffer.bytes_mut());
        writes::write(device, at, buffer.bytes(), true)?;
    }
    writes::flush(device)
}

/// These writes need no ordering, because a flush precedes the superblock.
fn lay_out_store(device: &DeviceFile, store: &NewStore) -> Result<(), IoError> {
    let mut buffer = AlignedBuffer::blocks(1);
    store.lay_out(&mut [0; BLOCK_BYTES], |at, bytes| {
        buffer.bytes_mut().copy_from_slice(bytes);
        writes::write(device, at, buffer.bytes(), false)
    })
}

/// Initializes the *doorbell*, the block through which a voter asks the leader for a sign of life.
fn lay_out_doorbell(
    device: &DeviceFile,
    at: BlockNo,
    volume: VolumeId,
    buffer: &mut AlignedBuffer,
) -> Result<(), IoError> {
    let doorbell = Doorbell {
        rid: None,
        ring: 0,
        term: Term(0),
    };
    doorbell.encode(at, volume, checksum, buffer.bytes_mut());
    writes::write(device, at, buffer.bytes(), false)
}

/// Writes an empty client table. Its two copies get different sequence numbers, so that one is always the
/// newer.
fn lay_out_table(device: &DeviceFile, geometry: &Geometry, volume: VolumeId) -> Result<(), IoError> {
    const BATCH: u64 = 64;
    let mut buffer = AlignedBuffer::blocks(BATCH as usize);
    let count = u64::from(geometry.clients_blocks);
    for (seq, start) in [(1, geometry.clients.0), (2, geometry.clients.0 + count)] {
        for first in (start..start + count).step_by(BATCH as usize) {
            let blocks = BATCH.min(start + count - first);
            let bytes = &mut buffer.bytes_mut()[..blocks as usize * BLOCK_BYTES];
            for (at, block) in (first..).zip(bytes.chunks_mut(BLOCK_BYTES)) {
                encode_table_block(seq, std::iter::empty(), BlockNo(at), volume, checksum, block);
            }
            writes::write(device, BlockNo(first), bytes, false)?;
        }
    }
    Ok(())
}
