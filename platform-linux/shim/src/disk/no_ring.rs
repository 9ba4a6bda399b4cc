//! Stub for `ring.rs` on architectures that the io-uring crate does not support, such as 32-bit Arm.
//! `Ring::new` always fails, so the pool's threads execute the store's requests too.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use mio::{Registry, Token};
use ostrakon_core::platform::time::Instant;

use super::BlockIo;
use super::worker::{Finished, Job};

pub(super) struct Ring {
    never: Infallible,
    pub(super) refusal: Option<io::Error>,
}

impl Ring {
    pub(super) fn new(_: Arc<dyn BlockIo>, _: &Registry, _: Token) -> io::Result<Self> {
        let why = "ostrakon has no io_uring on this kind of processor";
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
