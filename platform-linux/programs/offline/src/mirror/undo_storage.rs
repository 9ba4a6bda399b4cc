//! Decides whether a replica's undo file and exports may be created in their directory.
//!
//! Both hold keys and values, so the rule of `key_files` applies.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::SeatNumber;
use ostrakon_core::{BlockNo, Instant};
use ostrakon_linux_shim::disk::{BlockIo, IoError, UndoFile};
use ostrakon_mirror::blocks::{Identity, UNDO_HEADER};
use ostrakon_sys::problem::Problem;
use rustix::io::Errno;

use super::{Location, MirrorError, Result, codec, key_files};

static ASSUMED_DIRECTORY: OnceLock<PathBuf> = OnceLock::new();

/// Makes this process look for undo files in `directory` too, whenever it opens a replica. The first call wins.
pub fn assume_undo_dir(directory: &Path) {
    ASSUMED_DIRECTORY.get_or_init(|| directory.to_owned());
}

pub(super) fn assumed_undo_dir<'a>() -> Option<&'a Path> {
    ASSUMED_DIRECTORY.get().map(PathBuf::as_path)
}

/// Where a voter keeps its undo file and its exports. All methods block if that filesystem hangs.
#[derive(Debug)]
pub struct UndoStorage {
    pub(super) replica: PathBuf,
    named_directory: Option<PathBuf>,
    pub file: UndoFile,
}

impl UndoStorage {
    pub fn of(replica: &Path, identity: Identity, seat: SeatNumber, directory: Option<&Path>) -> Self {
        Self {
            replica: replica.to_owned(),
            named_directory: directory.map(Path::to_owned),
            file: UndoFile::of(replica, codec(identity), seat).in_directory(directory),
        }
    }

    /// For a tool, which only reads or deletes files: see [`assume_undo_dir`].
    pub(super) fn assumed(replica: &Path, identity: Identity, seat: SeatNumber) -> Self {
        Self::of(replica, identity, seat, assumed_undo_dir())
    }

    /// Whether new files would be less encrypted than the replica, as far as sysfs shows.
    pub fn lacks_encryption(&self) -> bool {
        key_files::lacks_encryption(Location::of(&self.replica).encryption(), &self.file.new_path())
    }

    /// Refuses a directory in which no undo file or export may be created.
    pub fn require_suitable_directory(&self) -> Result<()> {
        let location = Location::of(&self.file.new_path());
        match &self.named_directory {
            // It is never created, because its encrypted filesystem may not be mounted yet.
            Some(directory) if !directory.is_dir() => Err(MirrorError::refused(
                Problem::new(
                    format!("--undo-dir {}: no such directory", directory.display()),
                    "Mount its filesystem, or create the directory",
                )
                .on("undo-dir"),
            )),
            Some(_) => location.require_configured_mount(),
            None if self.lacks_encryption() => Err(MirrorError::refused(Problem::new(
                format!(
                    "the replica {} is encrypted, but its undo file and exports would hold its keys in {}, \
                     which is not",
                    self.replica.display(),
                    location.directory().display()
                ),
                "Set `undo-dir` to a directory on an encrypted filesystem, and restart this voter",
            ))),
            None => Ok(()),
        }
    }

    /// The remedy if the undo file could not grow to `bytes`.
    pub fn remedy(bytes: u64) -> String {
        format!(
            "Provide a writable directory with at least {} MiB free, and move any unrelated file of that name. \
             Never delete an undo file",
            (bytes + UndoFile::RESERVE_BYTES).div_ceil(1 << 20)
        )
    }
}

impl BlockIo for UndoStorage {
    fn read(&self, first: BlockNo, bytes: &mut [u8]) -> std::result::Result<(), IoError> {
        self.file.read(first, bytes)
    }

    /// Only the creation of a file is checked. An existing one is the only way back from its resync.
    fn write_before(
        &self,
        deadline: Instant,
        first: BlockNo,
        bytes: &[u8],
        durable: bool,
    ) -> std::result::Result<(), IoError> {
        let creates_file = first == UNDO_HEADER && bytes != [0; BLOCK_BYTES];
        if creates_file && self.require_suitable_directory().is_err() {
            return Err(IoError::Os(Errno::PERM));
        }
        self.file.write_before(deadline, first, bytes, durable)
    }

    fn flush(&self) -> std::result::Result<(), IoError> {
        self.file.flush()
    }
}
