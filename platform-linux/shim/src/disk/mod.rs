//! The platform's disk: executes core's block requests with direct I/O, without blocking the event loop.
//! A write that hangs past its timeout blocks later writes to its blocks. A hung store write blocks all
//! writes.
//!
//! - [`DeviceFile`]: blocking reads and writes of a block device or image file.
//! - [`Pool`]: runs requests on threads or io_uring, and enforces their timeouts.
//! - [`Stack`]: the layers and disks below a device, with their worst-case write time and cache mode.

mod buffer;
mod descriptor;
mod driver;
mod error;
mod file;
mod hung;
mod pool;
mod queued_writes;
#[cfg_attr(
    not(any(
        target_arch = "x86_64",
        target_arch = "aarch64",
        target_arch = "riscv64",
        target_arch = "loongarch64",
        target_arch = "powerpc64"
    )),
    path = "no_ring.rs"
)]
mod ring;
pub(crate) mod stack;
#[doc(hidden)]
mod undo;
mod worker;

pub use buffer::AlignedBuffer;
#[doc(hidden)]
pub use descriptor::devices_blocking_exit;
pub use error::IoError;
#[doc(hidden)]
pub use error::remedy;
pub use file::{Access, Caching, DeviceFile, DeviceKind, Hold, OpenError, is_block_device};
use ostrakon_core::{BlockNo, Instant};
pub use pool::{Completed, Outcome, Pool};
#[doc(hidden)]
pub use queued_writes::await_queued_writes;
pub use stack::{Disk, Stack};
#[doc(hidden)]
pub use undo::{SavedBlocks, UndoFile};

use std::os::fd::BorrowedFd;

/// Blocking block I/O, as called by the threads of a [`Pool`]. Any call may hang.
pub trait BlockIo: Send + Sync {
    /// Reads whole blocks, starting at `first`.
    fn read(&self, first: BlockNo, bytes: &mut [u8]) -> Result<(), IoError>;
    /// Writes whole blocks, starting at `first`. With `durable`, they are on stable storage on return.
    /// A short write must not be continued after `deadline`, because core then assumes that it has ended.
    fn write_before(
        &self,
        deadline: Instant,
        first: BlockNo,
        bytes: &[u8],
        durable: bool,
    ) -> Result<(), IoError>;
    /// Makes every completed write durable.
    fn flush(&self) -> Result<(), IoError>;
    /// The file descriptors for io_uring, which bypasses these methods. `None` unless raw I/O on the file
    /// is equivalent to them.
    fn plain(&self) -> Option<Plain<'_>> {
        None
    }
    /// A guard that the pool holds from a write's submission until the write returns or is discarded,
    /// even past its timeout. It lets the device track writes in flight.
    fn writing(&self) -> Option<Writing> {
        None
    }
}

/// The raw file descriptors through which io_uring accesses a device.
#[doc(alias = "raw descriptors")]
#[derive(Clone, Copy, Debug)]
pub struct Plain<'a> {
    /// The device.
    pub file: BorrowedFd<'a>,
    /// The file whose lock shows other processes that this node may still write. It is registered with
    /// io_uring, so the kernel keeps it open until the last write completes, even if the process dies.
    pub lock: BorrowedFd<'a>,
    /// The device, opened exclusively (`O_EXCL`), and kept open in the same way. Even containers that
    /// cannot see the lock file then find the device busy.
    pub claim: Option<BorrowedFd<'a>>,
}

/// The guard of a write in flight. See [`BlockIo::writing`].
#[doc(alias = "write guard")]
pub type Writing = Box<dyn Send>;

impl BlockIo for DeviceFile {
    fn read(&self, first: BlockNo, bytes: &mut [u8]) -> Result<(), IoError> {
        self.read_at(first, bytes)
    }

    fn write_before(
        &self,
        deadline: Instant,
        first: BlockNo,
        bytes: &[u8],
        durable: bool,
    ) -> Result<(), IoError> {
        // Unlike `write_at`, this skips the superblock remapping of `set_mirrored`, which only offline tools
        // use.
        DeviceFile::write_before(self, Some(deadline), first, bytes, durable)
    }

    fn flush(&self) -> Result<(), IoError> {
        DeviceFile::flush(self)
    }
}
