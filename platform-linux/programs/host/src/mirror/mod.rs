//! I/O for replicated mode. [`Mirror`] is the replication state machine, and does none itself. The event
//! loop sends core's disk requests here, and this module executes the mirror's outputs on the local
//! replica (`Device::Copy`), the witness disk and the link to the peer.
//!
//! - `device`: the replica or the witness device.
//! - `undo`: the replica's undo file.
//! - `export`: saves the writes that a promotion or corruption has lost.
//! - `link`: the TCP connection to the peer.
//! - `diagnostics`: status messages for the operator.
//! - `finder`: how a non-voting client reads the superblock.
//! - `followed`: which leaders it must not move to.

mod device;
mod diagnostics;
mod export;
mod finder;
mod followed;
mod link;
mod undo;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use mio::{Registry, Token};
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{DiskOutcome, DiskRequest, Instant, Memory, Mount, Service, store};
use ostrakon_linux_shim::disk::{Access, DeviceFile};
use ostrakon_linux_shim::{clock, entropy};
use ostrakon_mirror::{Device, Mirror, Output, Settings};
use ostrakon_offline::mirror::{UndoStorage, open_replica};
use ostrakon_sys::problem::Problem;

pub(super) use finder::SuperblockFinder;

use self::device::DeviceDriver;
use self::diagnostics::{Diagnostics, MirrorHealth};
use self::export::{ExportDriver, ExportRequest};
use self::link::Link;
use self::undo::UndoDriver;

pub(super) type Wake = Arc<dyn Fn() + Send + Sync>;

/// State shared between a voter's mirror and its health monitor. It survives remounts.
#[derive(Debug, Default)]
pub struct MirrorHealthChannel {
    /// Set by the health monitor while this host's network is down or unstable.
    pub is_cut_off: AtomicBool,
    /// The replica size in blocks that an online growth needs, and the size that both replicas have.
    pub requested_extent: AtomicU64,
    pub shared_extent: AtomicU64,
    health: Mutex<MirrorHealth>,
}

impl MirrorHealthChannel {
    pub fn health(&self) -> MirrorHealth {
        self.health.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// The options of a voter with a replica.
pub struct MirrorOptions {
    pub settings: Settings,
    pub replica: PathBuf,
    pub witness: PathBuf,
    pub undo_dir: Option<PathBuf>,
    /// The voter has started from its replica instead.
    pub was_witness_unreadable: bool,
    /// The first blocks of the replica or the witness.
    pub first_blocks: Vec<u8>,
    /// For tests: see [`DeviceFile::set_stall`]. The first is for the replica, the second for the witness.
    pub stall_files: [Option<PathBuf>; 2],
    /// For benchmarks: see [`DeviceFile::set_delay`].
    pub io_delay: std::time::Duration,
    pub health_channel: Arc<MirrorHealthChannel>,
}

pub(super) struct MirrorDriver {
    mirror: Mirror,
    replica: DeviceDriver,
    witness: DeviceDriver,
    undo: UndoDriver,
    export: ExportDriver,
    link: Link,
    diagnostics: Diagnostics,
    health_channel: Arc<MirrorHealthChannel>,
    /// A completion has reached core's `Mount` since it last ran, so the loop must not sleep.
    has_completions: bool,
}

impl MirrorDriver {
    pub(super) fn start(
        options: MirrorOptions,
        registry: Registry,
        token: Token,
        wake: &Wake,
    ) -> io::Result<Self> {
        let MirrorOptions {
            settings,
            replica,
            witness,
            undo_dir,
            was_witness_unreadable,
            first_blocks,
            stall_files,
            io_delay,
            health_channel,
        } = options;

        let now = clock::now();
        let write_time_max = clock::std_duration(settings.write_time_max);
        let driver = |device: Device, path: PathBuf| {
            let device_path = path.clone();
            let stall = stall_files[device as usize].clone();
            let open = move || {
                let mut file = open_device(device, &device_path, &settings)?;
                file.set_stall(stall.clone());
                file.set_delay(io_delay);
                Ok(file)
            };
            DeviceDriver::start(device, &path, Box::new(open), write_time_max, Arc::clone(wake))
        };

        let storage = Arc::new(UndoStorage::of(
            &replica,
            settings.codec.identity,
            settings.seat,
            undo_dir.as_deref(),
        ));
        Ok(Self {
            link: Link::listen(settings, registry, token)?,
            undo: UndoDriver::start(Arc::clone(&storage), Arc::clone(wake))?,
            export: ExportDriver::start(storage, Arc::clone(wake))?,
            replica: driver(Device::Copy, replica)?,
            witness: driver(Device::Witness, witness)?,
            mirror: Mirror::new(now, settings, &first_blocks, entropy::bytes()),
            diagnostics: Diagnostics::new(now, was_witness_unreadable),
            health_channel,
            has_completions: false,
        })
    }

    /// Passes a disk request to the mirror. For a write, `buffer` starts with the data.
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

    pub(super) fn handle_notice(&mut self, notice: &store::Notice) {
        self.mirror.handle_notice(clock::now(), notice);
    }

    /// Delivers pending input to the mirror and its completions to the mount, and publishes its health.
    pub(super) fn take_input<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>) {
        let now = clock::now();
        if let Some(view) = mount.super_view() {
            self.link.use_key(view.state.key);
        }

        self.link.take_input(now, &mut self.mirror);
        self.replica.take_input(now, &mut self.mirror);
        self.witness.take_input(now, &mut self.mirror);
        if self.undo.take_input(now, &mut self.mirror) {
            self.replica.error = Some("its undo file does not respond".into());
        }
        if self.export.take_input(now, &mut self.mirror) {
            self.diagnostics.invalidate();
        }

        self.turn(mount);
        // The mount runs right after this call, so these completions need not keep the loop awake.
        self.has_completions = false;

        let requested = self.health_channel.requested_extent.load(Ordering::Relaxed);
        self.replica
            .set_missing_extent(self.mirror.missing_extent(requested));
        self.health_channel
            .shared_extent
            .store(self.mirror.shared_extent(), Ordering::Relaxed);

        let report = self.mirror.report(now);
        let drivers = [&self.replica, &self.witness];
        if let Some(health) =
            self.diagnostics
                .update(now, report, drivers, self.undo.health(&self.mirror), &self.export)
        {
            *self
                .health_channel
                .health
                .lock()
                .unwrap_or_else(PoisonError::into_inner) = health;
            if report.replica.is_none() {
                self.replica.error = None;
            }
            if report.witness.is_none() {
                self.witness.error = None;
            }
        }
    }

    /// Runs the mirror and executes its outputs. Call this after each run of the mount.
    pub(super) fn turn<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>) {
        let now = clock::now();
        self.mirror
            .turn(now, mount, self.health_channel.is_cut_off.load(Ordering::Relaxed));

        while let Some(output) = self.mirror.next_output() {
            match output {
                Output::Transfer(Device::Copy, request, bytes) => self.replica.submit(now, request, &bytes),
                Output::Transfer(Device::Witness, request, bytes) => {
                    self.witness.submit(now, request, &bytes);
                }
                Output::Transfer(Device::Undo, request, bytes) => self.undo.submit(now, request, &bytes),
                Output::Reopen => self.replica.close(),
                Output::Verify { first_checkpoint } => {
                    let request = ExportRequest::Verify { first_checkpoint };
                    self.export.submit(request, self.replica.file_in_use());
                }
                Output::Export(name) => {
                    self.export
                        .submit(ExportRequest::Write(name), self.replica.file_in_use());
                    self.diagnostics.invalidate();
                }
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
                    self.has_completions = true;
                }
            }
        }
    }

    /// Whether this host cannot lead. It then needs another leader in order to leave cleanly.
    pub(super) fn cannot_lead(&self) -> bool {
        self.mirror.report(clock::now()).obstacle.is_some()
    }

    /// Returns whether the mount may leave now.
    pub(super) fn request_shutdown(&mut self) -> bool {
        self.diagnostics.is_stopping = true;
        self.mirror.request_shutdown(clock::now())
    }

    pub(super) fn is_needed_by_peer(&self) -> bool {
        self.mirror.is_needed_by_peer(clock::now())
    }

    /// Starts queued I/O, sending first so that both hosts' disks work in parallel. Returns the next
    /// deadline.
    pub(super) fn begin_wait(&mut self, registry: &Registry, token: Token) -> Instant {
        let now = clock::now();
        self.link.flush();
        self.replica.begin(now, registry, token);
        self.undo.begin(now, registry, token);

        if self.has_completions || self.link.has_work() || self.replica.has_work() || self.witness.has_work()
        {
            now
        } else {
            self.mirror.next_deadline()
        }
    }
}

/// Opens the replica or the witness. Blocks while its path hangs.
fn open_device(device: Device, path: &Path, settings: &Settings) -> Result<DeviceFile, Problem> {
    ostrakon_offline::witness::prime_name_cache(path);
    let file = match device {
        Device::Copy => open_replica(path, settings.codec.identity, &settings.state, settings.seat)?,
        // The replication rules tolerate late writes to the witness, so a restart need not wait.
        _ => DeviceFile::open(path, Access::ReadWrite)
            .inspect(DeviceFile::abandon_at_exit)
            .map_err(|error| ostrakon_offline::witness::explain(&error))?,
    };
    Ok(file)
}
