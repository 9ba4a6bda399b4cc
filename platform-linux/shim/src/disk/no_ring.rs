//! Stub for `ring.rs` on architectures that the io-uring crate does not support, such as 32-bit Arm.
//! `Ring::new` always fails, so the pool's threads execute the store's requests too.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use mio::{Registry, Token};
use ostrakon_core::Instant;

use super::BlockIo;
use super::worker::{Finished, Job};

pub(super) struct Ring {
    never: Infallible,
    pub(super) refusal: Option<io::Error>,
}

impl Ring {
    pub(super) fn new(_: Arc<dyn BlockIo>, _: &Registry, _: Token) -> io::Result<Self> {
        let why = "ostrakon does not support io_uring on this CPU architecture";
        Err(io::Error::new(io::ErrorKind::Unsupported, why))
    }

    pub(super) fn len(&self) -> usize {
        match self.never {}
    }

    pub(super) fn offer(&mut self, _: Job) -> Option<Job> {
        match self.never {}
    }

    pub(super) fn begin(&mut self, _: Instant) -> Vec<Job> {
        match self.never {}
    }

    pub(super) fn reap(&mut self) -> Option<Result<Finished, Job>> {
        match self.never {}
    }
}

/// Issues nothing, so the caller makes a blocking system call.
pub(super) mod abandonable {
    use std::os::fd::BorrowedFd;

    use rustix::io::{ReadWriteFlags, Result};

    pub(in crate::disk) fn read(_: BorrowedFd<'_>, _: &mut [u8], _: u64) -> Option<Result<usize>> {
        None
    }

    pub(in crate::disk) fn write(
        _: BorrowedFd<'_>,
        _: &[u8],
        _: u64,
        _: ReadWriteFlags,
    ) -> Option<Result<usize>> {
        None
    }
}
