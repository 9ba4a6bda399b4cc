//! Executes the mirror's I/O on the undo file. That file saves the old content of the blocks that a
//! resync overwrites, so that the replica can still be promoted if the resync never finishes (C12).

use std::io;
use std::sync::Arc;

use mio::{Registry, Token};
use ostrakon_core::bounds::TRANSFER_BLOCKS_MAX;
use ostrakon_core::platform::disk::DiskRequest;
use ostrakon_core::platform::time::Instant;
use ostrakon_mirror::{Device, Mirror};

use super::Wake;
use crate::disk::{Outcome, Pool, UndoFile};

pub(super) struct UndoDriver {
    pool: Pool,
    pub(super) last_error: Option<String>,
}

impl UndoDriver {
    pub(super) fn start(file: UndoFile, wake: Wake) -> io::Result<Self> {
        Ok(Self {
            pool: Pool::start(Arc::new(file), TRANSFER_BLOCKS_MAX, wake)?,
            last_error: None,
        })
    }

    pub(super) fn submit(&mut self, now: Instant, request: DiskRequest, bytes: &[u8]) {
        let mut buffer = self.pool.buffer();
        buffer.bytes_mut()[..bytes.len()].copy_from_slice(bytes);
        self.pool.submit(now, request, buffer);
    }

    pub(super) fn begin(&mut self, now: Instant, registry: &Registry, token: Token) {
        self.pool.begin(now, registry, token);
        if !self.pool.is_busy(now) {
            self.pool.rest();
        }
    }

    /// Returns whether a transfer has timed out, which closes the replica.
    pub(super) fn take_input(&mut self, now: Instant, mirror: &mut Mirror) -> bool {
        let mut has_timed_out = false;
        while let Some(completed) = self.pool.next_completed(now) {
            match completed.outcome {
                Outcome::Done => {}
                Outcome::Failed(error) => self.last_error = Some(error.to_string()),
                Outcome::TimedOut { .. } => has_timed_out = true,
            }
            mirror.handle_transfer(now, Device::Undo, completed.id(), completed.outcome());
            self.pool.release(completed);
        }
        has_timed_out
    }
}
