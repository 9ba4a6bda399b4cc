//! Executes the mirror's I/O on the undo file. That file saves the old content of the blocks that a
//! resync overwrites, so that the replica can still be promoted if the resync never finishes (C12).
//!
//! A thread also checks whether the next resync could create its file, so that a switchover can be refused in time.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use mio::{Registry, Token};
use ostrakon_core::bounds::TRANSFER_BLOCKS_MAX;
use ostrakon_core::{DiskRequest, Instant};
use ostrakon_linux_shim::disk::{IoError, Outcome, Pool};
use ostrakon_mirror::{Device, Mirror};
use ostrakon_offline::mirror::UndoStorage;

use super::Wake;

/// A switchover needs this much space, for the blocks that the new leader writes until the resync ends.
const SWITCHOVER_BYTES: u64 = 16 << 20;

const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The directory's check reads the mount table and sysfs, so it is repeated only after this many checks of the space.
const SPACE_CHECKS_PER_DIRECTORY_CHECK: usize = 20;

/// The thread. It emits each change of [`UndoHealth::obstacle`], until the sender of `stop` is dropped.
fn monitor(storage: &UndoStorage, stop: &Receiver<()>, emit: &dyn Fn(Option<String>)) {
    let mut reported = None;
    loop {
        let refusal = storage.require_suitable_directory().err();
        for _ in 0..SPACE_CHECKS_PER_DIRECTORY_CHECK {
            let found = (refusal.as_ref().map(ToString::to_string)).or_else(|| describe_shortage(storage));
            if found != reported {
                reported.clone_from(&found);
                emit(found);
            }

            if stop.recv_timeout(SPACE_CHECK_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    }
}

fn describe_shortage(storage: &UndoStorage) -> Option<String> {
    // Without the free space, because each new text is an event.
    let shortage = match storage.file.capacity_bytes() {
        Ok(free) if free >= SWITCHOVER_BYTES => return None,
        Ok(_) => "does not have enough free space".to_owned(),
        Err(error) => format!("cannot be created ({error})"),
    };
    Some(format!(
        "the undo file {} {shortage}. {}",
        storage.file.path().display(),
        UndoStorage::remedy(SWITCHOVER_BYTES)
    ))
}

/// What is known to be wrong with the undo file.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct UndoHealth {
    pub(super) last_error: Option<IoError>,
    /// Why a new file could not be written, and the remedy. `None` if a resync would run without it.
    pub(super) obstacle: Option<String>,
}

pub(super) struct UndoDriver {
    pool: Pool,
    last_error: Option<IoError>,
    obstacle: Option<String>,
    obstacles: Receiver<Option<String>>,
    _stops_monitor: Sender<()>,
}

impl UndoDriver {
    pub(super) fn start(storage: Arc<UndoStorage>, wake: Wake) -> io::Result<Self> {
        let (sender, obstacles) = mpsc::channel();
        let wake_loop = Arc::clone(&wake);
        let emit = move |obstacle| sender.send(obstacle).map_or((), |()| wake_loop());
        let (stops_monitor, stop) = mpsc::channel();
        let monitored = Arc::clone(&storage);
        std::thread::Builder::new()
            .name("ostrakon-undo".to_owned())
            .spawn(move || monitor(&monitored, &stop, &emit))?;

        Ok(Self {
            pool: Pool::start(storage, TRANSFER_BLOCKS_MAX, wake)?,
            last_error: None,
            obstacle: None,
            obstacles,
            _stops_monitor: stops_monitor,
        })
    }

    pub(super) fn health(&self, mirror: &Mirror) -> UndoHealth {
        UndoHealth {
            last_error: self.last_error,
            obstacle: if mirror.requires_undo() {
                self.obstacle.clone()
            } else {
                None
            },
        }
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
        if let Some(obstacle) = self.obstacles.try_iter().last() {
            self.obstacle = obstacle;
        }

        let mut has_timed_out = false;
        while let Some(completed) = self.pool.next_completed(now) {
            match completed.outcome {
                Outcome::Done => {}
                Outcome::Failed(error) => self.last_error = Some(error),
                Outcome::TimedOut { .. } => has_timed_out = true,
            }
            mirror.handle_transfer(now, Device::Undo, completed.id(), completed.outcome());
            self.pool.release(completed);
        }
        has_timed_out
    }
}
