//! A replica's undo file, which keeps the old contents of the blocks that a resync overwrites.
//!
//! A half-resynced replica is inconsistent, and this file preserves its earlier state. It is sparse, with
//! each entry at its block's own offset. The mirror writes it through `BlockIo`, and offline tools read
//! it through `SavedBlocks`.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{PoisonError, RwLock};

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::ids::BlockNo;
use ostrakon_core::platform::time::Instant;
use ostrakon_core::store::{Block, SeatNumber};
use ostrakon_mirror::blocks::{Codec, UNDO_HEADER, UndoId};
use rustix::fs::{OFlags, StatVfs};
use rustix::io::Errno;

use super::{BlockIo, IoError, is_block_device};
use crate::sys::durable;

/// Every operation reopens the file. So its deletion is noticed, and the event loop never has to open or
/// close it.
#[derive(Debug)]
pub struct UndoFile {
    replica: PathBuf,
    codec: Codec,
    /// Which of the mirror's two replicas this is.
    seat: SeatNumber,
    /// Held exclusively while the file is replaced, so that a timed-out write cannot reach a later
    /// resync's file.
    replacing: RwLock<()>,
}

fn io_error(error: io::Error) -> IoError {
    IoError::Os(Errno::from_io_error(&error).unwrap_or(Errno::IO))
}

const fn usable_bytes(found: &StatVfs) -> u64 {
    found
        .f_bavail
        .saturating_mul(found.f_frsize)
        .saturating_sub(UndoFile::RESERVE_BYTES)
}

/// Reads blocks, and fills anything past the end of the file with zeros.
fn read_sparse(file: &File, first: BlockNo, bytes: &mut [u8]) -> io::Result<()> {
    let offset = first.0 * BLOCK_BYTES as u64;
    let length = file
        .metadata()?
        .len()
        .saturating_sub(offset)
        .min(bytes.len() as u64);
    let (present, rest) = bytes.split_at_mut(length as usize);
    rest.fill(0);
    file.read_exact_at(present, offset)
}

impl UndoFile {
    /// Free space that the undo file must leave on its filesystem.
    pub const RESERVE_BYTES: u64 = 16 << 20;

    pub fn of(replica: &Path, codec: Codec, seat: SeatNumber) -> Self {
        Self {
            replica: replica.to_owned(),
            codec,
            seat,
            replacing: RwLock::new(()),
        }
    }

    /// The undo file's path: beside an image file, or in the state directory for a block device.
    pub fn path(&self) -> PathBuf {
        if is_block_device(&self.replica) {
            let name = format!("{}-seat{}.undo", self.codec.identity.volume, self.seat);
            return crate::machine::state_dir().join("ostrakon").join(name);
        }
        let mut path = self
            .replica
            .canonicalize()
            .unwrap_or_else(|_| self.replica.clone())
            .into_os_string();
        path.push(".undo");
        path.into()
    }

    /// How much the file could grow now. Fails if it cannot be created.
    pub fn capacity_bytes(&self) -> io::Result<u64> {
        self.exists()?;
        let path = std::path::absolute(self.path())?;
        let directory = path
            .ancestors()
            .skip(1)
            .find(|path| path.exists())
            .unwrap_or(&path);
        rustix::fs::access(directory, rustix::fs::Access::WRITE_OK)?;
        Ok(usable_bytes(&rustix::fs::statvfs(directory)?))
    }

    fn open(&self, options: &mut OpenOptions) -> io::Result<File> {
        options
            .custom_flags((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits() as i32)
            .open(self.path())
    }

    /// Fails with `EEXIST` if an unrelated file has this name, so that it is never deleted.
    fn exists(&self) -> io::Result<bool> {
        let mut header: Block = [0; BLOCK_BYTES];
        let file = match self.open(File::options().read(true)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
            opened => opened?,
        };
        read_sparse(&file, UNDO_HEADER, &mut header)?;
        let is_unwritten = header == [0; BLOCK_BYTES] && file.metadata()?.len() <= BLOCK_BYTES as u64;
        if is_unwritten || Codec::is_undo_header(&header) {
            Ok(true)
        } else {
            Err(Errno::EXIST.into())
        }
    }

    pub fn remove(&self) -> io::Result<()> {
        if self.exists()? {
            fs::remove_file(self.path())?;
        }
        Ok(())
    }

    /// Deletes the old file, and durably creates one with this header. An all-zero header only deletes.
    fn replace(&self, header: &[u8]) -> io::Result<()> {
        let _exclusive = self.replacing.write().unwrap_or_else(PoisonError::into_inner);
        self.remove()?;
        if header == [0; BLOCK_BYTES] {
            return Ok(());
        }
        let path = self.path();
        if let Some(directory) = path.parent()
            && is_block_device(&self.replica)
        {
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        }
        let file = self.open(File::options().write(true).create_new(true).mode(0o600))?;
        file.write_all_at(header, 0)?;
        durable::sync_with_name(&file, &path)
    }

    fn save(&self, first: BlockNo, bytes: &[u8]) -> io::Result<()> {
        let _shared = self.replacing.read().unwrap_or_else(PoisonError::into_inner);
        let file = self.open(File::options().write(true))?;
        if rustix::fs::fstatvfs(&file).is_ok_and(|found| usable_bytes(&found) < bytes.len() as u64) {
            return Err(Errno::NOSPC.into());
        }
        file.write_all_at(bytes, first.0 * BLOCK_BYTES as u64)?;
        file.sync_data()
    }

    /// Opens the file for an offline tool. Fails unless it is the one that the replica's label names.
    pub fn saved_blocks(&self, id: UndoId) -> io::Result<SavedBlocks> {
        let file = self.open(File::options().read(true))?;
        let mut header = [0; BLOCK_BYTES];
        read_sparse(&file, UNDO_HEADER, &mut header)?;
        if header == self.codec.undo_header(id) {
            Ok(SavedBlocks {
                file,
                codec: self.codec,
                id,
            })
        } else {
            Err(io::Error::other("it is corrupt, or belongs to another resync"))
        }
    }
}

impl BlockIo for UndoFile {
    fn read(&self, first: BlockNo, bytes: &mut [u8]) -> Result<(), IoError> {
        self.open(File::options().read(true))
            .and_then(|file| read_sparse(&file, first, bytes))
            .map_err(io_error)
    }

    /// The deadline protects blocks that another host may write next. Only this host writes its undo file.
    fn write_before(&self, _: Instant, first: BlockNo, bytes: &[u8], _durable: bool) -> Result<(), IoError> {
        match first {
            UNDO_HEADER => self.replace(bytes).map_err(io_error),
            _ => self.save(first, bytes).map_err(io_error),
        }
    }

    /// Each write is durable already.
    fn flush(&self) -> Result<(), IoError> {
        Ok(())
    }
}

/// An open undo file whose header matches its replica's label.
#[derive(Debug)]
pub struct SavedBlocks {
    file: File,
    codec: Codec,
    id: UndoId,
}

impl SavedBlocks {
    /// For each of these blocks, its content before the resync. `None` if the resync has not changed it.
    pub fn read(&self, first: BlockNo, count: usize) -> Result<Vec<Option<Box<Block>>>, IoError> {
        let mut entries: Vec<u8> = vec![0; count * BLOCK_BYTES];
        read_sparse(&self.file, first, &mut entries).map_err(io_error)?;
        let decode = |(at, entry): (u64, &[u8])| {
            self.codec
                .read_undo_entry(self.id, BlockNo(at), entry)
                .map(Box::new)
        };
        Ok((first.0..).zip(entries.chunks(BLOCK_BYTES)).map(decode).collect())
    }

    /// Turns blocks that were just read from the replica into those from before the resync.
    pub(super) fn overlay(&self, first: BlockNo, bytes: &mut [u8]) -> Result<(), IoError> {
        let (blocks, _) = bytes.as_chunks_mut::<BLOCK_BYTES>();
        for (saved, block) in self.read(first, blocks.len())?.into_iter().zip(blocks) {
            *block = saved.map_or(*block, |saved| *saved);
        }
        Ok(())
    }
}
