//! Blocking, uncached I/O on a block device or image file, for the pool's threads and offline tools.
//!
//! Other hosts write to the same device, so reads must bypass the page cache. For the tools, this module
//! also remaps the superblocks of a replica or witness, whose first blocks hold mirror labels.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{fmt, io};

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{BlockNo, Instant as Deadline, VolumeId};
use rustix::fs::{Advice, AtFlags, FileType, FlockOperation, Mode, OFlags, SeekFrom, StatxFlags};
use rustix::io::{Errno, ReadWriteFlags};

use super::descriptor::Descriptor;
use super::error::write_remedy;
use super::{AlignedBuffer, IoError, SavedBlocks, Stack, remedy};
use crate::clock;
use crate::sys::block_device::BlockDevice;
use crate::sys::bounded;
use crate::sys::devices::numbers;

/// How the device is opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// For reading.
    Read,
    /// For reading and writing.
    ReadWrite,
    /// For reading and writing. Fails with `EBUSY` if it is a block device that something on this
    /// host uses, such as a mounted file system or a volume manager.
    Exclusive,
}

/// The mode of an advisory lock (flock(2)) on a device. Only this host sees the lock of a block device. A
/// network filesystem such as NFS may extend that of an image file to all hosts.
#[doc(alias = "lock mode")]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hold {
    /// Shared, for running nodes.
    Shared,
    /// Exclusive, for a tool that rewrites the device. Acquiring it waits for up to 2 s, because udev
    /// briefly locks a device after a writer closes it.
    #[doc(alias = "exclusive")]
    Alone,
}

/// Whether this host caches the device.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Caching {
    /// O_DIRECT: nothing is cached on this host.
    Direct,
    /// The filesystem rejects O_DIRECT. Writes are synchronous, and cached pages are dropped before each
    /// read. This is correct on a single host. Several hosts also need a cache-coherent filesystem.
    PageCache,
}

/// Whether the device is a block device or an image file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeviceKind {
    /// A block device.
    Block,
    /// A regular file in place of a device.
    Image,
}

/// Why a device could not be opened.
#[derive(Debug)]
pub enum OpenError {
    /// A system call failed, or the sector size is unsupported.
    Os {
        /// The device.
        path: PathBuf,
        /// The reason.
        error: io::Error,
    },
    /// The path is neither a block device nor a regular file.
    Kind {
        /// The device.
        path: PathBuf,
        /// File type of the path.
        found: FileType,
    },
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Os { path, error } => {
                write!(f, "cannot open {}: {error}", path.display())?;
                write_remedy(f, self.remedy())
            }
            Self::Kind { path, found } => write!(
                f,
                "{} is a {found:?}, expected a block device or a regular file",
                path.display()
            ),
        }
    }
}

impl std::error::Error for OpenError {}

impl OpenError {
    /// The remedy with which the message ends, except in its alternate form, `{:#}`.
    pub fn remedy(&self) -> Option<&'static str> {
        match self {
            Self::Os { error, .. } => remedy(error),
            Self::Kind { .. } => None,
        }
    }

    /// Whether something on this host uses the block device.
    pub fn is_busy(&self) -> bool {
        matches!(self, Self::Os { error, .. } if error.raw_os_error() == Some(Errno::BUSY.raw_os_error()))
    }
}

/// A block device or image file.
#[derive(Debug)]
pub struct DeviceFile {
    file: Arc<Descriptor>,
    read_timeout: Option<Duration>,
    /// Runs the reads that have a timeout.
    reader: bounded::Caller,
    /// The buffer of the last such read. A new one would cost more than a read from a fast disk.
    spare_buffer: Mutex<Option<AlignedBuffer>>,
    path: PathBuf,
    kind: DeviceKind,
    caching: Caching,
    /// This and the next two fields inject test faults: see `set_delay` and `set_stall`.
    delay: Duration,
    stall: Option<PathBuf>,
    has_stalled_one: AtomicBool,
    /// The volume id, if this is a replica or witness. Their superblocks are stored after the labels.
    mirrored: Option<VolumeId>,
    /// Set for a replica with an unfinished resync. Reads then return the contents from before the resync.
    saved: Option<SavedBlocks>,
}

impl AsFd for DeviceFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// Whether a path is that of a block device.
pub fn is_block_device(path: &Path) -> bool {
    rustix::fs::stat(path).is_ok_and(|found| FileType::from_raw_mode(found.st_mode) == FileType::BlockDevice)
}

/// How long to wait for an exclusive lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// How often an operation that a test has stalled checks whether it may continue.
const STALL_INTERVAL: Duration = Duration::from_millis(10);

/// How long an operation takes that a test has made "slow".
const SLOW_OPERATION_TIME: Duration = Duration::from_millis(1_500);

impl DeviceFile {
    /// Opens `path` with O_DIRECT. An image file falls back to [`Caching::PageCache`] if its filesystem
    /// rejects that. Fails if the device's sectors are larger than a block.
    pub fn open(path: &Path, access: Access) -> Result<Self, OpenError> {
        Self::open_in_time(path, move |path| {
            let device = Self::open_blocking(path, access)?;
            check_sectors(device.sector_bytes()).map_err(|error| OpenError::Os {
                path: path.to_owned(),
                error,
            })?;
            Ok(device)
        })
    }

    /// Like [`open`](Self::open) without the sector size check, for a disk that holds no volume.
    #[doc(hidden)]
    pub fn open_with_any_sectors(path: &Path, access: Access) -> Result<Self, OpenError> {
        Self::open_in_time(path, move |path| Self::open_blocking(path, access))
    }

    /// Applies the process's [`bounded::device_timeout`], if it has one.
    fn open_in_time(
        path: &Path,
        open: impl FnOnce(&Path) -> Result<Self, OpenError> + Send + 'static,
    ) -> Result<Self, OpenError> {
        let Some(limit) = bounded::device_timeout() else {
            return open(path);
        };

        let mut device = bounded::call(path, limit, open).map_err(|error| OpenError::Os {
            path: path.to_owned(),
            error: match error.kind() {
                io::ErrorKind::TimedOut => Errno::TIMEDOUT.into(),
                _ => error,
            },
        })??;
        device.set_read_timeout(limit);
        Ok(device)
    }

    fn open_blocking(path: &Path, access: Access) -> Result<Self, OpenError> {
        let os = |error: Errno| OpenError::Os {
            path: path.to_owned(),
            error: error.into(),
        };
        let found = FileType::from_raw_mode(rustix::fs::stat(path).map_err(os)?.st_mode);
        let kind = match found {
            FileType::BlockDevice => DeviceKind::Block,
            FileType::RegularFile => DeviceKind::Image,
            found => {
                return Err(OpenError::Kind {
                    path: path.to_owned(),
                    found,
                });
            }
        };

        let mut flags = OFlags::CLOEXEC
            | match access {
                Access::Read => OFlags::RDONLY,
                Access::ReadWrite | Access::Exclusive => OFlags::RDWR,
            };
        if access == Access::Exclusive && kind == DeviceKind::Block {
            flags |= OFlags::EXCL;
        }

        match Self::open_as(path, path, kind, flags, Caching::Direct) {
            Err(Errno::INVAL) if kind == DeviceKind::Image => {
                Self::open_as(path, path, kind, flags, Caching::PageCache).map_err(os)
            }
            opened => opened.map_err(os),
        }
    }

    /// Opens `source`, which is `path` or another name of the same file.
    fn open_as(
        source: &Path,
        path: &Path,
        kind: DeviceKind,
        flags: OFlags,
        caching: Caching,
    ) -> Result<Self, Errno> {
        let cached = match caching {
            Caching::Direct => OFlags::DIRECT,
            Caching::PageCache => OFlags::SYNC,
        };
        let fd = rustix::fs::open(source, flags | cached, Mode::empty())?;
        let file = Descriptor::new(fd, (kind == DeviceKind::Block).then_some(path));
        // A read changes nothing, so a read-only device need not delay the exit while one hangs.
        if !flags.contains(OFlags::RDWR) {
            file.abandon_reads_at_exit();
        }

        Ok(Self {
            file: Arc::new(file),
            read_timeout: None,
            reader: bounded::Caller::default(),
            spare_buffer: Mutex::default(),
            path: path.to_owned(),
            kind,
            caching,
            delay: Duration::ZERO,
            stall: None,
            has_stalled_one: AtomicBool::new(false),
            mirrored: None,
            saved: None,
        })
    }

    /// Opens the same file again for reading, even if it has been moved or deleted. The result holds no lock.
    #[doc(hidden)]
    pub fn reopen_for_reading(&self) -> Result<Self, OpenError> {
        let own = PathBuf::from(format!("/proc/self/fd/{}", self.file.as_fd().as_raw_fd()));
        let flags = OFlags::CLOEXEC | OFlags::RDONLY;
        Self::open_as(&own, &self.path, self.kind, flags, self.caching).map_err(|error| OpenError::Os {
            path: self.path.clone(),
            error: error.into(),
        })
    }

    /// The direct I/O alignment, or 0 if the kernel does not report it.
    fn sector_bytes(&self) -> u32 {
        let of_image = || rustix::fs::statx(&self.file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN);
        match self.kind {
            DeviceKind::Block => rustix::fs::ioctl_blksszget(&self.file).unwrap_or(0),
            DeviceKind::Image => of_image().map_or(0, |found| found.stx_dio_offset_align),
        }
    }

    /// Delays every operation by this time, for tests and demonstrations.
    pub fn set_delay(&mut self, delay: Duration) {
        self.delay = delay;
    }

    /// Stalls every operation while a file exists at `path`, for tests. If its text is "writes",
    /// only writes stall. If it is "one write", only the next write does. If it is
    /// "slow", each operation takes 1.5 s.
    pub fn set_stall(&mut self, path: Option<PathBuf>) {
        self.stall = path;
    }

    /// Sets a timeout for reads and size queries, and makes dropping the device non-blocking.
    #[doc(hidden)]
    pub fn set_read_timeout(&mut self, limit: Duration) {
        self.read_timeout = Some(limit);
        self.file.abandon_reads_at_exit();
        self.close_in_background();
    }

    /// Lets the process drop this device, and exit, while it hangs. A write can then land after the exit.
    #[doc(hidden)]
    pub fn abandon_at_exit(&self) {
        self.file.abandon_reads_at_exit();
        self.file.abandon_writes_at_exit();
        self.close_in_background();
    }

    /// Keeps a hung filesystem from blocking the thread that drops this device.
    fn close_in_background(&self) {
        self.file.close_in_background();
    }

    /// Marks the device as a replica or witness of this volume, which remaps the superblock numbers.
    #[doc(hidden)]
    pub const fn set_mirrored(&mut self, volume: Option<VolumeId>) {
        self.mirrored = volume;
    }

    #[doc(hidden)]
    pub fn set_saved_blocks(&mut self, saved: Option<SavedBlocks>) {
        self.saved = saved;
    }

    #[doc(hidden)]
    pub const fn mirrored(&self) -> Option<VolumeId> {
        self.mirrored
    }

    /// Where a volume's block is stored. It differs only after `set_mirrored`.
    fn physical_block(&self, block: BlockNo) -> BlockNo {
        self.mirrored
            .map_or(block, |_| ostrakon_mirror::blocks::place(block))
    }

    /// The descriptor for io_uring. `None` if I/O needs extra steps: dropping the cache, or a test delay.
    #[doc(hidden)]
    pub fn plain_file(&self) -> Option<BorrowedFd<'_>> {
        let is_plain = self.caching == Caching::Direct && self.delay.is_zero() && self.stall.is_none();
        is_plain.then(|| self.file.as_fd())
    }

    /// Applies the delay and stall that a test has configured.
    fn inject_test_delay(&self, writes: bool) {
        std::thread::sleep(self.delay);
        let Some(path) = &self.stall else { return };

        let is_held = std::fs::read(path).is_ok_and(|text| self.apply_stall_text(&text, writes));
        while is_held && path.exists() {
            std::thread::sleep(STALL_INTERVAL);
        }
    }

    /// Acts on the text of the stall file. Returns whether the operation must wait for the file's removal.
    fn apply_stall_text(&self, text: &[u8], writes: bool) -> bool {
        match text {
            b"slow" => {
                std::thread::sleep(SLOW_OPERATION_TIME);
                false
            }
            b"writes" => writes,
            b"one write" => writes && !self.has_stalled_one.swap(true, Ordering::Relaxed),
            _ => true,
        }
    }

    /// The properties of the device and its underlying disks, from sysfs. `None` for an image file.
    pub fn stack(&self) -> Option<Stack> {
        let device = rustix::fs::fstat(&self.file).ok()?.st_rdev;
        (self.kind == DeviceKind::Block).then(|| Stack::read(BlockDevice::of(numbers(device)).sysfs_dir()))
    }

    /// Whether this is an image file with any group or world permissions.
    pub fn is_for_others(&self) -> bool {
        let mode = rustix::fs::fstat(&self.file).map_or(0, |stat| stat.st_mode);
        self.kind == DeviceKind::Image && Mode::from_raw_mode(mode).intersects(Mode::RWXG | Mode::RWXO)
    }

    /// Sets the file's mode to 0600. Returns `false` if that fails, or the filesystem ignores it.
    #[doc(alias = "chmod")]
    pub fn close_to_others(&self) -> bool {
        rustix::fs::fchmod(&self.file, Mode::RUSR | Mode::WUSR).is_ok() && !self.is_for_others()
    }

    /// The path that was opened.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Device or file.
    pub const fn kind(&self) -> DeviceKind {
        self.kind
    }

    /// Whether this host caches the device.
    pub const fn caching(&self) -> Caching {
        self.caching
    }

    /// Size in bytes.
    pub fn size(&self) -> Result<u64, IoError> {
        self.within_timeout(|file| Ok(rustix::fs::seek(file, SeekFrom::End(0))?))
    }

    /// Takes an advisory lock until this file is closed. Returns `false` if another process
    /// has a conflicting one. Always succeeds on a filesystem without locks: the lock only guards against
    /// operator mistakes, and safety does not depend on it.
    #[doc(alias = "flock")]
    pub fn hold(&self, hold: Hold) -> Result<bool, IoError> {
        match self.lock(hold) {
            Err(IoError::Os(Errno::NOLCK | Errno::NOTSUP | Errno::NOSYS | Errno::INVAL)) => Ok(true),
            locked => locked,
        }
    }

    /// Like [`hold`](Self::hold), but fails unless the kernel grants a real lock.
    #[doc(hidden)]
    pub fn lock(&self, hold: Hold) -> Result<bool, IoError> {
        let operation = match hold {
            // A shared lock would conflict with the exclusive one that a voter holds on its replica.
            // A witness needs none, because it may be recreated at any time.
            Hold::Shared if self.mirrored.is_some() => return Ok(true),
            Hold::Shared => FlockOperation::NonBlockingLockShared,
            Hold::Alone => FlockOperation::NonBlockingLockExclusive,
        };

        let begun = Instant::now();
        loop {
            match rustix::fs::flock(&self.file, operation) {
                Ok(()) => return Ok(true),
                Err(Errno::WOULDBLOCK) if hold == Hold::Alone && begun.elapsed() < LOCK_TIMEOUT => {
                    std::thread::sleep(LOCK_RETRY_INTERVAL);
                }
                Err(Errno::WOULDBLOCK) => return Ok(false),
                Err(errno) => return Err(errno.into()),
            }
        }
    }

    /// Waits for the writes of a dead process whose lock this device has just taken. Never call it on a witness.
    #[doc(hidden)]
    pub fn await_previous_holder(&self) -> Result<(), IoError> {
        let waited = super::await_queued_writes(&self.path);
        waited.map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO).into())
    }

    /// Reads whole blocks, starting at `first`, and expands short ones. Blocks until the device responds.
    pub fn read_at(&self, first: BlockNo, bytes: &mut [u8]) -> Result<(), IoError> {
        self.read_physical(self.physical_block(first), bytes)?;
        if let Some(saved) = &self.saved {
            saved.overlay(self.physical_block(first), bytes)?;
        }
        ostrakon_core::format::expand_blocks(bytes);
        Ok(())
    }

    /// Like [`read_at`](Self::read_at) without remapping or undo data, so it can read the mirror labels.
    #[doc(hidden)]
    pub fn read_physical(&self, first: BlockNo, bytes: &mut [u8]) -> Result<(), IoError> {
        read_and_classify(first, bytes, |first, bytes| self.read_once(first, bytes))
    }

    fn read_once(&self, first: BlockNo, bytes: &mut [u8]) -> Result<(), IoError> {
        self.inject_test_delay(false);
        let offset = self.offset(first)?;
        let caching = self.caching;
        let length = bytes.len();
        if self.read_timeout.is_none() {
            return read_uncached(&self.file, caching, offset, bytes);
        }

        // Use a separate buffer, because a read that has timed out may still fill it later.
        let spare = || self.spare_buffer.lock().unwrap_or_else(PoisonError::into_inner);
        let reusable = spare().take().filter(|buffer| buffer.bytes().len() >= length);
        let mut buffer = reusable.unwrap_or_else(|| AlignedBuffer::blocks(length.div_ceil(BLOCK_BYTES)));
        let buffer = self.within_timeout(move |file| {
            read_uncached(file, caching, offset, &mut buffer.bytes_mut()[..length]).map(|()| buffer)
        })?;

        bytes.copy_from_slice(&buffer.bytes()[..length]);
        *spare() = Some(buffer);
        Ok(())
    }

    fn within_timeout<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Descriptor) -> Result<T, IoError> + Send + 'static,
    ) -> Result<T, IoError> {
        let Some(limit) = self.read_timeout else {
            return work(&self.file);
        };

        let file = Arc::clone(&self.file);
        let result = self.reader.call(&self.path, limit, move |_| work(&file));
        result.map_err(|_| Errno::TIMEDOUT)?
    }

    /// Writes whole blocks, starting at `first`. With `durable`, they are on stable storage on return.
    /// Blocks until the device responds.
    pub fn write_at(&self, first: BlockNo, bytes: &[u8], durable: bool) -> Result<(), IoError> {
        self.write_before(None, self.physical_block(first), bytes, durable)
    }

    /// The counterpart of `read_physical`. The write is durable after the next flush.
    #[doc(hidden)]
    pub fn write_physical(&self, first: BlockNo, bytes: &[u8]) -> Result<(), IoError> {
        self.write_before(None, first, bytes, false)
    }

    /// Writes at a physical block number. A short write is not continued after `deadline`.
    #[doc(hidden)]
    pub fn write_before(
        &self,
        deadline: Option<Deadline>,
        first: BlockNo,
        bytes: &[u8],
        durable: bool,
    ) -> Result<(), IoError> {
        self.inject_test_delay(true);
        let offset = self.offset(first)?;

        let write = |done: usize, flags| self.file.write(&bytes[done..], offset + done as u64, flags);
        let plain = |done| write(done, ReadWriteFlags::empty());
        if !durable {
            return transfer(bytes.len(), deadline, plain);
        }

        match transfer(bytes.len(), deadline, |done| write(done, ReadWriteFlags::DSYNC)) {
            // The kernel or filesystem lacks `RWF_DSYNC`. A write followed by a flush is equivalent.
            Err(IoError::Os(Errno::OPNOTSUPP | Errno::NOSYS)) => {
                transfer(bytes.len(), deadline, plain)?;
                Ok(self.file.flush()?)
            }
            written => written,
        }
    }

    /// Makes every completed write durable.
    pub fn flush(&self) -> Result<(), IoError> {
        self.inject_test_delay(true);
        Ok(self.file.flush()?)
    }

    fn offset(&self, first: BlockNo) -> Result<u64, IoError> {
        first
            .0
            .checked_mul(BLOCK_BYTES as u64)
            .ok_or(IoError::Os(Errno::OVERFLOW))
    }
}

fn read_uncached(file: &Descriptor, caching: Caching, offset: u64, bytes: &mut [u8]) -> Result<(), IoError> {
    if caching == Caching::PageCache {
        let length = std::num::NonZeroU64::new(bytes.len() as u64);
        rustix::fs::fadvise(file, offset, length, Advice::DontNeed)?;
    }
    transfer(bytes.len(), None, |done| {
        file.read(&mut bytes[done..], offset + done as u64)
    })
}

fn check_sectors(bytes: u32) -> io::Result<()> {
    if bytes as usize <= BLOCK_BYTES {
        return Ok(());
    }

    let why = format!(
        "its sectors have {bytes} bytes, expected at most {BLOCK_BYTES}. Use a disk or LUN with \
         logical sectors of 512 or {BLOCK_BYTES} bytes"
    );
    Err(io::Error::new(io::ErrorKind::Unsupported, why))
}

/// Repeats a system call until all bytes are transferred. `step` receives the count so far.
fn transfer(
    expected: usize,
    deadline: Option<Deadline>,
    mut step: impl FnMut(usize) -> Result<usize, Errno>,
) -> Result<(), IoError> {
    let mut found = 0;
    loop {
        match rustix::io::retry_on_intr(|| step(found)) {
            Ok(0) => return check_length(found, expected),
            // Direct I/O cannot continue mid-sector, as at the unaligned end of an image.
            Err(Errno::INVAL) if found % BLOCK_BYTES != 0 => return check_length(found, expected),
            moved => found += moved?,
        }

        if found == expected {
            return Ok(());
        } else if deadline.is_some_and(|deadline| clock::now() >= deadline) {
            // Core sees a timeout for this write, and assumes that no more of it is issued.
            return Err(Errno::TIMEDOUT.into());
        }
    }
}

/// Reads, and disambiguates `EIO`, which virtual disks and RAIDs return both for a bad block and for a
/// lost disk. It is a medium error if block 0 is then readable, and a retry still fails.
fn read_and_classify(
    first: BlockNo,
    bytes: &mut [u8],
    mut read: impl FnMut(BlockNo, &mut [u8]) -> Result<(), IoError>,
) -> Result<(), IoError> {
    const AMBIGUOUS: IoError = IoError::Os(Errno::IO);
    let done = read(first, bytes);
    if done != Err(AMBIGUOUS) {
        return done;
    }

    // Block 0 only tests whether the disk still responds at all.
    read(BlockNo(0), AlignedBuffer::blocks(1).bytes_mut()).map_err(|_| AMBIGUOUS)?;
    match read(first, bytes) {
        Err(AMBIGUOUS) => Err(IoError::Medium),
        again => again,
    }
}

pub(super) fn check_length(found: usize, expected: usize) -> Result<(), IoError> {
    if found == expected {
        Ok(())
    } else {
        Err(IoError::Short { found, expected })
    }
}

#[cfg(test)]
#[path = "file_tests.rs"]
mod tests;
