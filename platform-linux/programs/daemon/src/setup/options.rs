//! A node's options, and the values derived from them, such as core's [`Config`] and the hook commands.
//! `cli` builds them, and the other modules of `setup` validate them.

use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use ostrakon_core::bounds::DEAD_AFTER_MIN;
use ostrakon_core::store::{SeatHolder, SeatNumber};
use ostrakon_core::{Config, Duration, FenceParam, Rid, VoterConfig};
use ostrakon_fence::coverage::Silencing;
use ostrakon_fence::{FenceAgent, Volatile};
use ostrakon_host::HookCommands;
use ostrakon_linux_shim::{clock, machine};
use ostrakon_mirror::UndoPolicy;
use ostrakon_placement::Policy;
use ostrakon_supervisor::service::{Filesystem, Launch, Service};
use ostrakon_supervisor::{OnExit, ProcessSettings};
use ostrakon_sys::leftovers::Disks;
use ostrakon_sys::root::Root;
use ostrakon_sys::runtime::RuntimeDir;

use super::{Hazard, unit};

/// The options of a mount. `ostrakon mount --help` explains them.
#[derive(Clone, Debug)]
pub struct Options {
    pub device: PathBuf,
    pub server_addr: Option<SocketAddr>,
    pub must_reach: Vec<IpAddr>,
    pub fences: Vec<Fence>,
    pub seat: Option<SeatNumber>,
    /// This host's replica. If it is set, `device` is the witness.
    pub replica: Option<PathBuf>,
    pub named_replica_addr: Option<SocketAddr>,
    pub undo_policy: UndoPolicy,
    /// The directory that the operator has named for the replica's undo file and exports.
    pub undo_dir: Option<PathBuf>,
    /// Whether this is a voter of a `--no-fence` volume. Set by the preflight checks.
    pub lacks_fence: bool,
    pub fence_param: Option<FenceParam>,
    pub fence_map: Option<PathBuf>,
    /// If it is not configured, the preflight checks derive it from the agents.
    pub fence_timeout: Option<Duration>,
    pub lease_time: Duration,
    pub watchdog: Option<PathBuf>,
    /// Unless it is explicit, the preflight checks raise it to what the storage needs.
    pub io_timeout: Duration,
    pub has_explicit_io_timeout: bool,
    pub accepted_hazards: Vec<Hazard>,
    /// The failure-detection time.
    pub silence: Duration,
    /// How long a leader waits before it evicts absent clients.
    pub recovery: Duration,
    pub unmount_timeout: Duration,
    pub on_elected: Option<String>,
    pub on_deposed: Option<String>,
    pub on_connected: Option<String>,
    /// The disks of --disk. Empty for "none", and `None` without the option.
    pub named_disks: Option<Vec<PathBuf>>,
    pub store_cache_bytes: Option<u64>,
    pub metrics_file: Option<PathBuf>,
    pub events_file: Option<PathBuf>,
    pub json: bool,
    pub service: Option<ServiceOptions>,
    /// With an etcd gateway, those of its settings that the hosts compare, unless they have their default.
    pub gateway_settings: Option<ostrakon_placement::roster::Settings>,
    /// Where that gateway accepts clients from other machines.
    pub client_addr: Option<SocketAddr>,
    /// The filesystem root through which the checks inspect this host. Tests substitute their own.
    pub root: Root,
    /// For `check`: systemd creates these directories before it starts the unit.
    pub managed_directories: Vec<PathBuf>,
    /// For `check`: the unit cannot see what is mounted at or below these directories.
    pub hidden_directories: Vec<PathBuf>,
    pub test_device: TestDeviceOptions,
}

/// The options that only `ostrakon run` has.
#[derive(Clone, Debug)]
pub struct ServiceOptions {
    /// The name of the service file, if there is one.
    pub name: Option<String>,
    /// The service, without its user, which the preflight checks resolve.
    pub parts: Service,
    pub user: Option<String>,
    pub group: Option<String>,
    pub process: ProcessSettings,
    pub command: Vec<OsString>,
    pub on_exit: OnExit,
    pub policy: Policy,
    pub carrier_delay: std::time::Duration,
}

/// Hidden options with which tests simulate devices and their faults.
#[derive(Clone, Debug, Default)]
pub struct TestDeviceOptions {
    pub watchdog_timeout: Option<Duration>,
    pub io_delay: std::time::Duration,
    pub io_stall_file: Option<PathBuf>,
    pub replica_stall_file: Option<PathBuf>,
    pub sysfs: Option<PathBuf>,
}

/// A `--fence` method, which stops former leaders from writing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fence {
    Agent(FenceAgent),
    Scsi(Volatile),
    Lease,
}

impl Options {
    /// Longest time for all agents together.
    pub fn fence_time(&self) -> Duration {
        self.fence_timeout
            .unwrap_or(Duration::from_secs(ostrakon_fence::TIME_DEFAULT.as_secs()))
    }

    /// Whether this directory is missing now, but will exist when the unit starts.
    pub(super) fn awaits_directory(&self, directory: &Path) -> bool {
        self.managed_directories
            .iter()
            .any(|managed| managed.starts_with(directory))
            && !directory.exists()
    }

    pub const fn is_voter(&self) -> bool {
        self.server_addr.is_some()
    }

    /// This host's seat (leader slot), and the identity under which the volume records its holder.
    pub(crate) fn seat(&self) -> Option<(SeatNumber, SeatHolder)> {
        Some((self.seat?, SeatHolder::new(machine::host_id(), self.server_addr?)))
    }

    /// The listen address of the replication link. `None` without a replica, or if the default port would
    /// overflow.
    pub(crate) fn replica_addr(&self) -> Option<SocketAddr> {
        let above = |server: SocketAddr| Some(SocketAddr::new(server.ip(), server.port().checked_add(1)?));
        if self.replica.is_some() {
            self.named_replica_addr.or_else(|| above(self.server_addr?))
        } else {
            None
        }
    }

    /// Whether the volume is an image file and not a block device.
    pub(crate) fn is_on_image(&self) -> bool {
        let root = self.root.clone();
        self.inspect_device(move |device| root.disk(device).is_none())
            // The device hangs, so judge by its path. `/dev/shm` holds ordinary files.
            .unwrap_or_else(|| !self.device.starts_with("/dev") || self.device.starts_with("/dev/shm"))
    }

    /// The runtime directory with this host's locks, resolved under `root`.
    pub fn runtime(&self) -> RuntimeDir {
        RuntimeDir::at(&self.root.path(RuntimeDir::default_dir().path()))
    }

    /// Whether there is a service or an --on-deposed hook, so that a clean stop must verify that nothing
    /// is left behind.
    pub(crate) const fn has_workload(&self) -> bool {
        self.service.is_some() || self.on_deposed.is_some()
    }

    /// The fence agents, in order.
    pub fn agents(&self) -> Vec<FenceAgent> {
        let agents = self.fences.iter().filter_map(|fence| match fence {
            Fence::Agent(agent) => Some(agent.clone()),
            Fence::Scsi(_) | Fence::Lease => None,
        });
        agents.collect()
    }

    pub(crate) fn lease(&self) -> Option<Duration> {
        self.fences.contains(&Fence::Lease).then_some(self.lease_time)
    }

    /// Whether this host uses lease fencing without a watchdog to reset it.
    pub(crate) fn is_lease_alone(&self) -> bool {
        self.lease().is_some() && self.watchdog.is_none()
    }

    /// Whether fencing uses persistent reservations.
    pub fn is_scsi(&self) -> bool {
        self.fences.iter().any(|fence| matches!(fence, Fence::Scsi(_)))
    }

    /// Whether the operator accepts disks that may forget a fence when the storage restarts.
    pub fn volatile_disks(&self) -> Volatile {
        if self.fences.contains(&Fence::Scsi(Volatile::Accepted)) {
            Volatile::Accepted
        } else {
            Volatile::Refused
        }
    }

    /// The methods that stop this node from writing after it has led. `None` for a non-voter, or without
    /// fencing.
    pub fn fence_methods(&self) -> Option<Silencing> {
        let agents = self.agents();
        (self.is_voter() && !self.lacks_fence).then(|| Silencing {
            agent: !agents.is_empty(),
            kill: agents.iter().any(FenceAgent::is_kill),
            scsi: self.is_scsi(),
            lease: self.lease().is_some(),
            watchdog: self.watchdog.is_some(),
        })
    }

    pub(crate) fn filesystems(&self) -> &[Filesystem] {
        self.service
            .as_ref()
            .map_or(&[], |service| &service.parts.filesystems)
    }

    /// The systemd unit that the service runs in place of a program.
    pub(crate) fn unit(&self) -> Option<&str> {
        match &self.service.as_ref()?.parts.launch {
            Launch::Unit(unit) => Some(unit),
            Launch::Exec | Launch::Ocf(_) => None,
        }
    }

    /// The devices of --disk and of --filesystem.
    pub(crate) fn data_disks(&self) -> Vec<PathBuf> {
        let devices = self.filesystems().iter().map(|each| PathBuf::from(&each.device));
        self.named_disks
            .iter()
            .flatten()
            .cloned()
            .chain(devices)
            .collect()
    }

    /// The disks that the service may write to.
    pub(crate) fn disks(&self) -> Disks {
        let is_addresses_alone =
            |service: &ServiceOptions| service.command.is_empty() && service.parts.launch == Launch::Exec;
        let may_write = self.on_elected.is_some()
            || self.on_deposed.is_some()
            || !self.service.as_ref().is_some_and(is_addresses_alone);
        // If something may write and no disk is named, any disk could be affected.
        if may_write && self.named_disks.is_none() && self.filesystems().is_empty() {
            Disks::All
        } else {
            Disks::Named(self.data_disks())
        }
    }

    /// The hooks. The commands for a unit run after --on-elected, and before --on-deposed.
    pub(crate) fn hooks(&self) -> HookCommands {
        let mut elected = self.on_elected.clone();
        let mut deposed = self.on_deposed.clone();
        if let Some((name, service)) = self.unit().zip(self.service.as_ref()) {
            let (start, stop) = unit::hooks(name, &service.parts);
            // A subshell on separate lines keeps an `exit` or a trailing comment in the operator's hook
            // from cutting off the unit's command.
            let own = |hook: Option<String>| format!("(\n{}\n)", hook.as_deref().unwrap_or("true"));
            elected = Some(format!("{} && {start}", own(elected)));
            deposed = Some(format!("{stop} && {}", own(deposed)));
        }

        HookCommands {
            elected,
            deposed,
            connected: self.on_connected.clone(),
            disks: self.disks(),
            volume: self.device.clone(),
        }
    }

    /// Core's configuration of a mount with this rid.
    pub fn config(&self, rid: Rid) -> Config {
        // A former leader on this host is not powered off. The fencer instead waits one I/O timeout, and
        // for a leader from an earlier boot to stay inactive. Core's fence timeout must cover that wait,
        // or core would repeat the request forever.
        let local_wait = self.io_timeout + DEAD_AFTER_MIN.times(2);
        let voter = self.server_addr.map(|addr| VoterConfig {
            can_fence: !self.agents().is_empty() || self.is_scsi(),
            lease: self.lease(),
            clock_error_ppm: clock::ERROR_PPM,
            fence_time_max: self.fence_time().max(local_wait),
            ..VoterConfig::fencing(addr, self.fence_param.unwrap_or_default())
        });

        Config {
            host: machine::host_id(),
            boot: machine::boot_id(),
            voter,
            write_time_max: self.io_timeout,
            silence_max: self.silence,
            recovery_time: self.recovery,
            unmount_time_max: Some(self.unmount_timeout),
            checksum: ostrakon_offline::checksum,
            ..Config::client(rid)
        }
    }
}
