//! The device, opened without a cache. A few threads do the I/O, so that a hung operation delays no
//! other.
//!
//! - [`DeviceFile`]: blocking system calls.
//! - [`Pool`]: threads that carry out core's requests, and answer each of them within its time
//!   limit.
//! - `ring`: io_uring, for the requests of the store.

mod buffer;
mod descriptor;
mod driver;
mod error;
mod file;
mod hung;
mod pool;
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
pub use error::IoError;
pub use file::{Access, Caching, DeviceFile, DeviceKind, Hold, OpenError, is_block_device};
pub use pool::{Completed, Outcome, Pool};
pub use stack::{Disk, Stack};
#[doc(hidden)]
pub use undo::{SavedBlocks, UndoFile};
#[doc(hidden)]
pub use worker::keep_threads_ordinary;

use std::os::fd::BorrowedFd;

use ostrakon_core::format::ids::BlockNo;
use ostrakon_core::platform::time::Instant;

/// A device for the threads of a [`Pool`]. In tests it can hang.
pub trait BlockIo: Send + Sync {
    /// Reads whole blocks from `first`.
    fn read(&self, first: BlockNo, bytes: &mut [u8]) -> Result<(), IoError>;
    /// Writes whole blocks from `first`, durably if `durable`.
    fn write(&self, first: BlockNo, bytes: &[u8], durable: bool) -> Result<(), IoError>;
    /// Like [`write`](Self::write). If that takes several system calls, none but the first begins
    /// after `deadline`.
    fn write_before(
        &self,
        deadline: Instant,
        first: BlockNo,
        bytes: &[u8],
        durable: bool,
    ) -> Result<(), IoError> {
        let _ = deadline;
        self.write(first, bytes, durable)
    }
    /// Makes every completed write durable.
    fn flush(&self) -> Result<(), IoError>;
    /// `None` unless a plain read or write of a file has the same effect as these methods.
    fn plain(&self) -> Option<Plain<'_>> {
        None
    }
    /// A value that the pool keeps from the submission of a write until its end.
    fn writing(&self) -> Option<Writing> {
        None
    }
}

/// The files of a device that io_uring may use.
#[derive(Clone, Copy, Debug)]
pub struct Plain<'a> {
    /// The device.
    pub file: BorrowedFd<'a>,
    /// A file that must stay open until the last write has ended, even if the process dies.
    pub lock: BorrowedFd<'a>,
    /// The device's claim, which must stay as long. A container that cannot see the lock sees this.
    pub claim: Option<BorrowedFd<'a>>,
}

/// See [`BlockIo::writing`].
pub type Writing = Box<dyn Send>;

impl BlockIo for DeviceFile {
    fn read(&self, first: BlockNo, bytes: &mut [u8]) -> Result<(), IoError> {
        self.read_at(first, bytes)
    }
    fn write(&self, first: BlockNo, bytes: &[u8], durable: bool) -> Result<(), IoError> {
        self.write_at(first, bytes, durable)
    }
    fn write_before(
        &self,
        deadline: Instant,
        first: BlockNo,
        bytes: &[u8],
        durable: bool,
    ) -> Result<(), IoError> {
        DeviceFile::write_before(self, Some(deadline), first, bytes, durable)
    }
    fn flush(&self) -> Result<(), IoError> {
        DeviceFile::flush(self)
    }
}
