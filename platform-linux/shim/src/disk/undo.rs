//! A replica's undo file, which keeps the old contents of the blocks that a resync overwrites.
//!
//! A half-resynced replica is inconsistent, and this file preserves its earlier state. It is sparse, with
//! each entry at its block's own offset. The mirror writes it through `BlockIo`, and offline tools read
//! it through `SavedBlocks`.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::{PoisonError, RwLock};

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::{Block, SeatNumber};
use ostrakon_core::{BlockNo, Instant};
use ostrakon_mirror::blocks::{Codec, UNDO_HEADER, UndoHeader, UndoId};
use rustix::fs::{OFlags, StatVfs};
use rustix::io::Errno;

use super::{BlockIo, IoError, is_block_device};
use crate::sys::durable;

/// Every operation reopens the file. So its deletion is noticed, and the event loop never has to open or
/// close it.
#[derive(Debug)]
pub struct UndoFile {
    replica: PathBuf,
    /// The directory that the operator has named.
    directory: Option<PathBuf>,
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

fn writable_bytes(path: &Path) -> io::Result<u64> {
    rustix::fs::access(path, rustix::fs::Access::WRITE_OK)?;
    Ok(usable_bytes(&rustix::fs::statvfs(path)?))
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

fn read_header(file: &File) -> io::Result<Block> {
    let mut header = [0; BLOCK_BYTES];
    read_sparse(file, UNDO_HEADER, &mut header)?;
    Ok(header)
}

fn open(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    options
        // Do not follow a symbolic link, and do not block if the path is a FIFO.
        .custom_flags((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits() as i32)
        .open(path)
}

/// Fails with `EEXIST` if an unrelated file has this name, so that it is never deleted.
fn exists(path: &Path) -> io::Result<bool> {
    let file = match open(path, File::options().read(true)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        opened => opened?,
    };
    let header = read_header(&file)?;

    // A crash between creating the file and writing its header leaves it empty, but it is still ours.
    let is_unwritten = header == [0; BLOCK_BYTES] && file.metadata()?.len() <= BLOCK_BYTES as u64;
    if is_unwritten || Codec::is_undo_header(&header) {
        Ok(true)
    } else {
        Err(Errno::EXIST.into())
    }
}

fn remove(path: &Path) -> io::Result<()> {
    if exists(path)? {
        fs::remove_file(path)?;
    }
    Ok(())
}

fn create_parent(path: &Path) -> io::Result<&Path> {
    let directory = path.parent().unwrap_or(path);
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    Ok(directory)
}

impl UndoFile {
    /// Free space that the undo file must leave on its filesystem.
    pub const RESERVE_BYTES: u64 = 16 << 20;

    pub fn of(replica: &Path, codec: Codec, seat: SeatNumber) -> Self {
        Self {
            replica: replica.to_owned(),
            directory: None,
            codec,
            seat,
            replacing: RwLock::new(()),
        }
    }

    /// Creates new files in this directory, which must exist. `None` keeps the default path.
    #[must_use]
    pub fn in_directory(mut self, directory: Option<&Path>) -> Self {
        self.directory = directory.map(|path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned()));
        self
    }

    /// The file's name in a directory that may serve several replicas.
    fn unique_name(&self) -> String {
        format!("{}-seat{}.undo", self.codec.identity.volume, self.seat)
    }

    fn path_in_state_dir(&self) -> PathBuf {
        crate::machine::state_dir()
            .join("ostrakon")
            .join(self.unique_name())
    }

    /// Beside an image file, or in the state directory for a block device.
    pub fn default_path(&self) -> PathBuf {
        if is_block_device(&self.replica) {
            return self.path_in_state_dir();
        }

        let mut path = self
            .replica
            .canonicalize()
            .unwrap_or_else(|_| self.replica.clone())
            .into_os_string();
        path.push(".undo");
        path.into()
    }

    /// Where the next resync creates its file.
    pub fn new_path(&self) -> PathBuf {
        match &self.directory {
            Some(directory) => directory.join(self.unique_name()),
            None => self.default_path(),
        }
    }

    /// The path of a symbolic link to an undo file outside the default path. It lets a process find
    /// that file even if it is given another directory, or none.
    fn link_path(&self) -> PathBuf {
        self.path_in_state_dir().with_extension("undo-link")
    }

    fn linked_path(&self) -> Option<PathBuf> {
        let target = fs::read_link(self.link_path()).ok()?;
        Some(target.with_file_name(self.unique_name()))
    }

    /// Each path at which a resync may have created its file, the most likely first.
    fn possible_paths(&self) -> Vec<PathBuf> {
        let mut paths: Vec<PathBuf> = (self.linked_path().into_iter())
            .chain([self.new_path(), self.default_path()])
            .collect();
        paths.dedup();
        paths
    }

    /// The existing file, which stays in use until its resync ends. Without one, where it is expected.
    pub fn path(&self) -> PathBuf {
        let mut paths = self.possible_paths();
        let index = match paths.len() {
            1 => None,
            _ => paths.iter().position(|path| exists(path).unwrap_or(false)),
        };
        paths.swap_remove(index.unwrap_or(0))
    }

    /// How much the existing file, or else a new one, could grow now. Fails if it cannot be written.
    pub fn capacity_bytes(&self) -> io::Result<u64> {
        let current = self.path();
        if exists(&current).unwrap_or(false) {
            return writable_bytes(&current);
        }

        let path = std::path::absolute(self.new_path())?;
        // Only the error matters here: an unrelated file has this name.
        exists(&path)?;
        let nearest_directory = || path.ancestors().skip(1).find(|path| path.exists());
        let directory = (self.directory.as_deref())
            .or_else(nearest_directory)
            .unwrap_or(&path);
        writable_bytes(directory)
    }

    fn open(&self, options: &mut OpenOptions) -> io::Result<File> {
        open(&self.path(), options)
    }

    /// Deletes the file, wherever it is. Fails only if that leaves the path of the next one occupied.
    pub fn remove(&self) -> io::Result<()> {
        let new_path = self.new_path();
        for earlier in self.possible_paths().iter().filter(|path| **path != new_path) {
            let _ = remove(earlier);
        }
        // Usually there is none.
        let _ = fs::remove_file(self.link_path());
        remove(&new_path)
    }

    /// Where [`keep`](Self::keep) leaves the file of a promotion at this revision.
    pub fn kept_path(&self, revision: u64) -> PathBuf {
        self.path().with_added_extension(format!("kept-{revision}"))
    }

    /// Gives the file a second name, which no voter deletes.
    pub fn keep(&self, revision: u64) -> io::Result<()> {
        let kept = self.kept_path(revision);
        fs::hard_link(self.path(), &kept)?;
        durable::sync_with_name(&File::open(&kept)?, &kept)
    }

    /// Deletes the old file, and durably creates one with this header. An all-zero header only deletes.
    fn replace(&self, header: &[u8]) -> io::Result<()> {
        let _exclusive = self.replacing.write().unwrap_or_else(PoisonError::into_inner);
        self.remove()?;
        let Some(UndoHeader { blocks, .. }) = self.codec.read_undo_header(header) else {
            return Ok(());
        };

        let path = self.new_path();
        if self.directory.is_some() {
            // A full system disk must not stop the resync. Tools then need to be given the directory.
            let _ = self.link_to(&path);
        } else if is_block_device(&self.replica) {
            create_parent(&path)?;
        }

        let file = open(&path, File::options().write(true).create_new(true).mode(0o600))?;
        // The header is durable first, because a long file without it would pass for an unrelated one.
        file.write_all_at(header, 0)?;
        file.sync_data()?;
        file.set_len(blocks.max(1) * BLOCK_BYTES as u64)?;
        durable::sync_with_name(&file, &path)
    }

    fn link_to(&self, path: &Path) -> io::Result<()> {
        let link = self.link_path();
        let directory = create_parent(&link)?;
        symlink(path, &link)?;
        File::open(directory)?.sync_all()
    }

    fn is_truncated(&self, file: &File) -> io::Result<bool> {
        let header = self.codec.read_undo_header(&read_header(file)?);
        let blocks = file.metadata()?.len() / BLOCK_BYTES as u64;
        Ok(blocks < header.map_or(1, |header| header.blocks))
    }

    /// A truncated file reads as empty, so the mirror treats it like one with a wrong header.
    fn read_for_mirror(&self, first: BlockNo, bytes: &mut [u8]) -> io::Result<()> {
        let file = self.open(File::options().read(true))?;
        if self.is_truncated(&file)? {
            bytes.fill(0);
            return Ok(());
        }
        read_sparse(&file, first, bytes)
    }

    fn save(&self, first: BlockNo, bytes: &[u8]) -> io::Result<()> {
        let _shared = self.replacing.read().unwrap_or_else(PoisonError::into_inner);
        let file = self.open(File::options().read(true).write(true))?;

        // A write could extend the file again, and so hide that entries are missing.
        if self.is_truncated(&file)? {
            return Err(Errno::NODATA.into());
        }
        if rustix::fs::fstatvfs(&file).is_ok_and(|found| usable_bytes(&found) < bytes.len() as u64) {
            return Err(Errno::NOSPC.into());
        }

        file.write_all_at(bytes, first.0 * BLOCK_BYTES as u64)?;
        file.sync_data()
    }

    /// Opens the file for an offline tool. Fails unless it is the one that the replica's label names.
    pub fn saved_blocks(&self, id: UndoId) -> io::Result<SavedBlocks> {
        let file = self.open(File::options().read(true))?;
        let header = read_header(&file)?;

        let defect = match self.codec.read_undo_header(&header) {
            Some(found) if found.id != id => return Err(io::Error::other("it belongs to another resync")),
            Some(_) => self.is_truncated(&file)?.then_some("it is truncated"),
            None if Codec::is_undo_header(&header) => Some("its header is corrupt"),
            None => return Err(io::Error::other("it has no header")),
        };
        Ok(SavedBlocks {
            file,
            codec: self.codec,
            id,
            defect,
        })
    }
}

impl BlockIo for UndoFile {
    fn read(&self, first: BlockNo, bytes: &mut [u8]) -> Result<(), IoError> {
        self.read_for_mirror(first, bytes).map_err(io_error)
    }

    /// The deadline protects blocks that another host may write next. Only this host writes its undo file.
    fn write_before(&self, _: Instant, first: BlockNo, bytes: &[u8], _durable: bool) -> Result<(), IoError> {
        // Writing the header starts a new file. Any other write saves old blocks in the current one.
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

/// An open undo file that its replica's label names.
#[derive(Debug)]
pub struct SavedBlocks {
    file: File,
    codec: Codec,
    id: UndoId,
    defect: Option<&'static str>,
}

impl SavedBlocks {
    /// Fails if entries may be missing. Those that are left can still be salvaged.
    pub fn complete(self) -> io::Result<Self> {
        match self.defect {
            Some(defect) => Err(io::Error::other(defect)),
            None => Ok(self),
        }
    }

    /// For each of these blocks, its content before the resync. `None` if the resync has not changed it.
    /// `current` returns a block as the replica has it now.
    pub fn read(
        &self,
        first: BlockNo,
        count: usize,
        current: impl Fn(BlockNo) -> Block,
    ) -> Result<Vec<Option<Box<Block>>>, IoError> {
        let mut entries: Vec<Block> = vec![[0; BLOCK_BYTES]; count];
        read_sparse(&self.file, first, entries.as_flattened_mut()).map_err(io_error)?;

        let decode = |(at, entry): (BlockNo, &Block)| {
            if at == UNDO_HEADER {
                return None;
            }
            let saved = self.codec.read_undo_entry(self.id, at, entry, || current(at));
            saved.map(Box::new)
        };
        Ok((first.0..).map(BlockNo).zip(&entries).map(decode).collect())
    }

    /// Turns blocks that were just read from the replica into those from before the resync.
    pub(super) fn overlay(&self, first: BlockNo, bytes: &mut [u8]) -> Result<(), IoError> {
        let (blocks, _) = bytes.as_chunks_mut::<BLOCK_BYTES>();
        let saved = self.read(first, blocks.len(), |at| blocks[(at.0 - first.0) as usize])?;

        for (saved, block) in saved.into_iter().zip(blocks) {
            if let Some(saved) = saved {
                *block = *saved;
            }
        }
        Ok(())
    }
}
