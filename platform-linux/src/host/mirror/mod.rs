//! The platform of a [`Mirror`]: its two devices, and its link to the other host.
//!
//! - `drive`: one device.
//! - `undo`: the undo file of the replica.
//! - `link`: the connection.
//! - `words`: what the operator is told.
//! - `finder`: the device of a plain client.

mod drive;
mod finder;
mod link;
mod undo;
mod words;

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use mio::{Registry, Token};
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::mount::Mount;
use ostrakon_core::platform::disk::{DiskOutcome, DiskRequest};
use ostrakon_core::platform::time::Instant;
use ostrakon_core::server::Memory;
use ostrakon_core::server::service::Service;
use ostrakon_core::store;
use ostrakon_mirror::{Device, Mirror, Output, Settings};

pub(super) use finder::Finder;

use self::drive::Drive;
use self::link::Link;
use self::undo::UndoDrive;
use self::words::{Condition, Words};
use crate::disk::{Access, DeviceFile, UndoFile};
use crate::offline::mirror::open_copy;
use crate::{clock, entropy};

pub(super) type Wake = Arc<dyn Fn() + Send + Sync>;

/// What the mirror and the vitals of a voter tell each other. It outlives their mounts.
#[derive(Debug, Default)]
pub(crate) struct Liaison {
    pub(crate) is_cut_off: AtomicBool,
    /// The blocks that a growth needs, and those that both replicas have for it.
    pub(crate) ordered_extent: AtomicU64,
    pub(crate) shared_extent: AtomicU64,
    condition: Mutex<Condition>,
}

impl Liaison {
    pub(crate) fn condition(&self) -> Condition {
        self.condition
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}

/// The options of a voter with a copy.
pub(crate) struct MirrorOptions {
    pub(crate) settings: Settings,
    pub(crate) copy: PathBuf,
    pub(crate) witness: PathBuf,
    /// The first blocks of either.
    pub(crate) front: Vec<u8>,
    /// For tests: see [`DeviceFile::set_stall`]. The first one is for the copy.
    pub(crate) stall_files: [Option<PathBuf>; 2],
    /// For benchmarks: see [`DeviceFile::set_delay`].
    pub(crate) io_delay: std::time::Duration,
    pub(crate) liaison: Arc<Liaison>,
}

pub(super) struct Mirrored {
    mirror: Mirror,
    copy: Drive,
    witness: Drive,
    undo: UndoDrive,
    link: Link,
    words: Words,
    liaison: Arc<Liaison>,
    /// The mount has got an answer since its last turn.
    has_answered: bool,
}

impl Mirrored {
    pub(super) fn start(
        options: MirrorOptions,
        registry: Registry,
        token: Token,
        wake: &Wake,
    ) -> io::Result<Self> {
        let MirrorOptions {
            settings,
            copy,
            witness,
            front,
            stall_files,
            io_delay,
            liaison,
        } = options;
        let (now, time) = (clock::now(), clock::std_duration(settings.write_time_max));
        let drive = |device: Device, path: PathBuf| {
            let (own, stall) = (path.clone(), stall_files[device as usize].clone());
            let open = move || {
                crate::offline::witness::look_up(&own);
                let mut file = match device {
                    Device::Copy => open_copy(&own, settings.codec.identity, &settings.state, settings.seat)
                        .map_err(|error| error.to_string())?,
                    _ => DeviceFile::open(&own, Access::ReadWrite)
                        .inspect(DeviceFile::close_in_background)
                        .map_err(|error| error.to_string())?,
                };
                file.set_stall(stall.clone());
                file.set_delay(io_delay);
                Ok(file)
            };
            Drive::start(device, &path, Box::new(open), time, Arc::clone(wake))
        };
        Ok(Self {
            link: Link::listen(settings, registry, token)?,
            undo: UndoDrive::start(
                UndoFile::of(&copy, settings.codec, settings.seat),
                Arc::clone(wake),
            )?,
            copy: drive(Device::Copy, copy)?,
            witness: drive(Device::Witness, witness)?,
            mirror: Mirror::new(now, settings, &front, entropy::bytes()),
            words: Words::new(now),
            liaison,
            has_answered: false,
        })
    }

    /// `buffer` begins with the bytes of a write.
    pub(super) fn submit(&mut self, request: DiskRequest, buffer: &[u8]) {
        let blocks = match request {
            DiskRequest::Write { count, .. } => count as usize,
            DiskRequest::Read { .. } | DiskRequest::Flush { .. } => 0,
        };
        self.mirror
            .submit(clock::now(), request, &buffer[..blocks * BLOCK_BYTES]);
    }

    pub(super) fn set_ready(&mut self, event: &mio::event::Event) {
        self.link.set_ready(event);
    }

    pub(super) fn hear(&mut self, notice: &store::Notice) {
        self.mirror.handle_notice(clock::now(), notice);
    }

    /// Passes all that has come to the mirror, and its answers to the mount.
    pub(super) fn take_input<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>) {
        let now = clock::now();
        if let Some(view) = mount.super_view() {
            self.link.use_key(view.state.key);
        }
        self.link.take_input(now, &mut self.mirror);
        self.copy.take_input(now, &mut self.mirror);
        self.witness.take_input(now, &mut self.mirror);
        if self.undo.take_input(now, &mut self.mirror) {
            self.copy.error = Some("its undo file does not respond".to_owned());
        }
        self.turn(mount);
        self.has_answered = false;
        let ordered: u64 = self.liaison.ordered_extent.load(Ordering::Relaxed);
        self.copy.set_missing_extent(self.mirror.missing_extent(ordered));
        self.liaison
            .shared_extent
            .store(self.mirror.shared_extent(), Ordering::Relaxed);
        let (report, drives) = (self.mirror.report(now), [&self.copy, &self.witness]);
        if let Some(condition) = self
            .words
            .of(now, report, drives, self.undo.last_error.as_deref())
        {
            *self
                .liaison
                .condition
                .lock()
                .unwrap_or_else(PoisonError::into_inner) = condition;
            self.copy.error.take_if(|_| report.replica.is_none());
            self.witness.error.take_if(|_| report.witness.is_none());
        }
    }

    /// Follows each turn of the mount.
    pub(super) fn turn<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>) {
        let now = clock::now();
        self.mirror
            .turn(now, mount, self.liaison.is_cut_off.load(Ordering::Relaxed));
        while let Some(output) = self.mirror.next_output() {
            match output {
                Output::Transfer(Device::Copy, request, bytes) => self.copy.submit(now, request, &bytes),
                Output::Transfer(Device::Witness, request, bytes) => {
                    self.witness.submit(now, request, &bytes)
                }
                Output::Transfer(Device::Undo, request, bytes) => self.undo.submit(now, request, &bytes),
                Output::Reopen => self.copy.close(),
                Output::Connect(to) => self.link.connect(now, to),
                Output::Disconnect => self.link.disconnect(),
                Output::Send(message) => self.link.send(&message),
                Output::Answer(id, result) => {
                    let outcome = match &result {
                        Ok(Some(bytes)) => DiskOutcome::Read(bytes),
                        Ok(None) => DiskOutcome::Done,
                        Err(error) => DiskOutcome::Failed(*error),
                    };
                    mount.handle_disk(now, id, outcome);
                    self.has_answered = true;
                }
            }
        }
    }

    /// Whether this host cannot lead, so that nobody could say farewell to it if no other host does.
    pub(super) fn cannot_lead(&self) -> bool {
        self.mirror.report(clock::now()).obstacle.is_some()
    }

    /// Returns whether the mount may leave now.
    pub(super) fn request_shutdown(&mut self) -> bool {
        self.words.is_stopping = true;
        self.mirror.request_shutdown(clock::now())
    }

    pub(super) fn is_needed_by_peer(&self) -> bool {
        self.mirror.is_needed_by_peer(clock::now())
    }

    /// Sends first, so that both disks work at the same time. Returns when the next turn is due.
    pub(super) fn begin_wait(&mut self, registry: &Registry, token: Token) -> Instant {
        let now = clock::now();
        self.link.flush();
        self.copy.begin(now, registry, token);
        self.undo.begin(now, registry, token);
        match self.has_answered || self.link.has_work() || self.copy.has_work() || self.witness.has_work() {
            true => now,
            false => self.mirror.next_deadline(),
        }
    }
}
