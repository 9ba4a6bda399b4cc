//! Executes the mirror's I/O on one device: the local replica (`Device::Copy`) or the witness.
//!
//! Opening the device may hang, so a helper thread does that. The thread also notices when the path is
//! deleted or replaced, reopens the device after a failure, and extends a replica for online growth.

use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mio::{Registry, Token};
use ostrakon_core::bounds::TRANSFER_BLOCKS_MAX;
use ostrakon_core::{BlockNo, DiskError, DiskOutcome, DiskRequest, Instant, IoId};
use ostrakon_linux_shim::disk::{Access, BlockIo, DeviceFile, IoError, Outcome, Plain, Pool};
use ostrakon_mirror::{Device, Mirror};
use ostrakon_offline::mirror::extend_replica;
use ostrakon_offline::{OfflineError, Volume};
use ostrakon_sys::file_id::identity;
use ostrakon_sys::problem::Problem;
use rustix::io::Errno;

use super::Wake;
use crate::store::DISK_REQUESTS_MAX;

const WATCH_INTERVAL: Duration = Duration::from_millis(250);

/// The pause after a device has failed, or could not be opened.
const REOPEN_DELAY: Duration = Duration::from_millis(500);

/// Opens a device, or says why it cannot.
pub(super) type Opener = Box<dyn Fn() -> Result<DeviceFile, Problem> + Send>;

enum DeviceEvent {
    Opened(DeviceFile),
    OpenFailed(Problem),
    /// The path was deleted, or names another file now.
    Removed,
    /// The replica's new size in blocks.
    Extended(Result<u64, String>),
}

/// An open replica or witness. io_uring keeps it open, with any lock, until the last request has
/// completed.
struct LockedFile(DeviceFile);

impl BlockIo for LockedFile {
    fn read(&self, first: BlockNo, bytes: &mut [u8]) -> Result<(), IoError> {
        self.0.read_at(first, bytes)
    }
    fn write_before(
        &self,
        deadline: Instant,
        first: BlockNo,
        bytes: &[u8],
        durable: bool,
    ) -> Result<(), IoError> {
        self.0.write_before(Some(deadline), first, bytes, durable)
    }
    fn flush(&self) -> Result<(), IoError> {
        self.0.flush()
    }
    fn plain(&self) -> Option<Plain<'_>> {
        let file = self.0.plain_file()?;
        let lock = self.0.as_fd();
        Some(Plain {
            file,
            lock,
            claim: None,
        })
    }
}

/// Lets another thread read the file that the mirror uses. Its path may name another file by now, or none.
pub(super) struct FileInUse {
    pub(super) path: PathBuf,
    /// Weak, because a closed replica must be unlocked before it is reopened.
    file: Weak<LockedFile>,
}

impl FileInUse {
    pub(super) fn open(&self) -> Result<Volume, OfflineError> {
        match self.file.upgrade().map(|file| file.0.reopen_for_reading()) {
            Some(reopened) => Volume::on(reopened.map_err(OfflineError::Open)?),
            // The mirror will reopen it by its path too.
            None => Volume::open(&self.path, Access::Read),
        }
    }
}

pub(super) struct DeviceDriver {
    device: Device,
    pub(super) path: PathBuf,
    /// `None` while the device is closed.
    pool: Option<Pool>,
    file: Weak<LockedFile>,
    events: Receiver<DeviceEvent>,
    /// Asks the thread to reopen the device after this delay.
    reopen: Sender<Duration>,
    wake: Wake,
    write_time_max: Duration,
    /// Requests submitted while the device was closed, which `take_input` fails.
    refused: Vec<IoId>,
    /// The last error. `MirrorDriver` clears it once the mirror reports the device as healthy.
    pub(super) error: Option<Problem>,
    /// The size in blocks to which the thread should extend the replica, or 0.
    missing_extent: Arc<AtomicU64>,
    pub(super) extension_error: Option<String>,
}

/// The helper thread: opens the device, and watches its path until asked to reopen it. Runs until the
/// driver is dropped.
fn watch(
    path: &Path,
    open: &Opener,
    emit: &dyn Fn(DeviceEvent),
    reopen: &Receiver<Duration>,
    missing_extent: &AtomicU64,
) -> Option<()> {
    loop {
        let mut opened_id = match open() {
            Ok(file) => {
                let file_id = rustix::fs::fstat(&file).ok().as_ref().map(identity);
                emit(DeviceEvent::Opened(file));
                file_id
            }
            Err(reason) => {
                emit(DeviceEvent::OpenFailed(reason));
                // This sleeps before the next attempt, but ends the thread if the driver has been dropped.
                reopen
                    .recv_timeout(REOPEN_DELAY)
                    .err()
                    .filter(|&error| error == RecvTimeoutError::Timeout)?;
                continue;
            }
        };

        loop {
            match reopen.recv_timeout(WATCH_INTERVAL) {
                Ok(delay) => break std::thread::sleep(delay),
                Err(RecvTimeoutError::Disconnected) => return None,
                Err(RecvTimeoutError::Timeout) => {}
            }

            // Other errors than these two do not show that the file is gone.
            let is_gone = |file_id: &mut _| match rustix::fs::stat(path) {
                Ok(found) => identity(&found) != *file_id,
                Err(errno) => [Errno::NOENT, Errno::STALE].contains(&errno),
            };
            if opened_id.take_if(is_gone).is_some() {
                emit(DeviceEvent::Removed);
            }

            if let (Some(_), blocks @ 1..) = (opened_id, missing_extent.load(Ordering::Relaxed)) {
                let extended = extend_replica(path, blocks).map_err(|error| error.to_string());
                emit(DeviceEvent::Extended(extended.map(|()| blocks)));
            }
        }
    }
}

impl DeviceDriver {
    pub(super) fn start(
        device: Device,
        path: &Path,
        open: Opener,
        write_time_max: Duration,
        wake: Wake,
    ) -> io::Result<Self> {
        let (sender, events) = mpsc::channel();
        let (reopen, reopen_requests) = mpsc::channel();
        let missing_extent = Arc::<AtomicU64>::default();

        let missing = Arc::clone(&missing_extent);
        let watched_path = path.to_owned();
        let woken = Arc::clone(&wake);
        let emit = move |event| sender.send(event).map_or((), |()| woken());
        std::thread::Builder::new()
            .name("ostrakon-open".to_owned())
            .spawn(move || watch(&watched_path, &open, &emit, &reopen_requests, &missing))?;

        Ok(Self {
            device,
            path: path.to_owned(),
            pool: None,
            file: Weak::new(),
            events,
            reopen,
            wake,
            write_time_max,
            refused: Vec::new(),
            error: None,
            missing_extent,
            extension_error: None,
        })
    }

    /// Closes the device, and schedules its reopening. After a failed replica write that waits for
    /// `write_time_max`, as the write may still land (A3). A hung write keeps the replica locked.
    pub(super) fn close(&mut self) {
        if let Some(pool) = self.pool.take() {
            let may_land = self.device == Device::Copy && pool.has_failed_write();
            // The thread lives as long as this value.
            let _ = self.reopen.send(if may_land {
                self.write_time_max
            } else {
                REOPEN_DELAY
            });
        }
    }

    pub(super) fn submit(&mut self, now: Instant, request: DiskRequest, bytes: &[u8]) {
        let Some(pool) = &mut self.pool else {
            return self.refused.push(request.id());
        };
        let mut buffer = pool.buffer();
        buffer.bytes_mut()[..bytes.len()].copy_from_slice(bytes);
        pool.submit(now, request, buffer);
    }

    pub(super) fn begin(&mut self, now: Instant, registry: &Registry, token: Token) {
        if let Some(pool) = &mut self.pool {
            pool.begin(now, registry, token);
        }
    }

    pub(super) fn set_missing_extent(&mut self, blocks: Option<u64>) {
        self.missing_extent.store(blocks.unwrap_or(0), Ordering::Relaxed);
        if blocks.is_none() {
            self.extension_error = None;
        }
    }

    pub(super) fn file_in_use(&self) -> FileInUse {
        FileInUse {
            path: self.path.clone(),
            file: self.file.clone(),
        }
    }

    pub(super) fn has_work(&self) -> bool {
        !self.refused.is_empty()
    }

    pub(super) fn take_input(&mut self, now: Instant, mirror: &mut Mirror) {
        for id in self.refused.drain(..) {
            mirror.handle_transfer(now, self.device, id, DiskOutcome::Failed(DiskError::Failed));
        }

        let mut has_failed = false;
        while let Some((completed, pool)) = self
            .pool
            .as_mut()
            .and_then(|pool| Some((pool.next_completed(now)?, pool)))
        {
            match completed.outcome {
                Outcome::Done => {}
                Outcome::Failed(error) => {
                    self.error = Some(error.into());
                    has_failed = pool.stuck() == 0;
                }
                Outcome::TimedOut { .. } => self.error = Some("it does not respond".into()),
            }
            mirror.handle_transfer(now, self.device, completed.id(), completed.outcome());
            pool.release(completed);
        }

        // Reopen a failed witness, which the kernel may have recreated. The mirror itself closes a replica.
        if has_failed && self.device == Device::Witness {
            self.handle_removal(now, mirror);
        }

        while let Ok(event) = self.events.try_recv() {
            match event {
                DeviceEvent::Opened(file) => self.open(now, file, mirror),
                DeviceEvent::OpenFailed(reason) => self.error = Some(reason),
                DeviceEvent::Extended(Ok(blocks)) => mirror.handle_extended(blocks),
                DeviceEvent::Extended(Err(reason)) => self.extension_error = Some(reason),
                DeviceEvent::Removed => self.handle_removal(now, mirror),
            }
        }
    }

    fn handle_removal(&mut self, now: Instant, mirror: &mut Mirror) {
        if self.pool.is_some() {
            mirror.handle_vanished(now, self.device);
        }
        if self.device == Device::Witness {
            self.close();
        }
    }

    fn open(&mut self, now: Instant, file: DeviceFile, mirror: &mut Mirror) {
        let file = Arc::new(LockedFile(file));
        self.file = Arc::downgrade(&file);
        match Pool::start(file, TRANSFER_BLOCKS_MAX, Arc::clone(&self.wake)) {
            Ok(mut pool) => {
                pool.allow_more(if self.device == Device::Copy {
                    DISK_REQUESTS_MAX
                } else {
                    0
                });
                self.pool = Some(pool);
                mirror.handle_opened(now, self.device);
            }
            Err(error) => {
                self.error = Some(format!("cannot create a thread: {error}").into());
                let _ = self.reopen.send(REOPEN_DELAY);
            }
        }
    }
}
