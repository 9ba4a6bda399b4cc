//! What a [`Host`](super::Host) is started with.

use std::io;

use ostrakon_core::Config;
use ostrakon_fence::FenceConfig;
use ostrakon_linux_shim::disk::{DeviceFile, Hold};
use ostrakon_linux_shim::{entropy, machine};
use ostrakon_offline::Volume;
use ostrakon_supervisor::ProgramOptions;
use ostrakon_sys::runtime::MountLock;

use super::{BootWait, Guard, HeapMemory, Heartbeat, HookCommands, Orders};

/// Options of a host.
pub struct HostOptions {
    /// The mount's configuration.
    pub config: Config,
    /// The device, open for reading and writing.
    pub device: DeviceFile,
    /// The lock that shows other nodes on this host that this one is alive. It is released when the last
    /// disk request completes, even if that outlives the `Host`. A plain client writes nothing, and needs
    /// none. Without a lock, no program runs.
    #[doc(hidden)]
    pub lock: Option<MountLock>,
    /// An exclusive open of the device. It is closed together with the lock.
    #[doc(hidden)]
    pub claim: Option<DeviceFile>,
    /// Memory for the clients, if this mount is a voter.
    #[doc(hidden)]
    pub memory: HeapMemory,
    /// A voter's fencing configuration.
    #[doc(hidden)]
    pub means: Option<FenceConfig>,
    /// Delays a voter's candidacy after a power failure.
    #[doc(hidden)]
    pub boot_wait: Option<BootWait>,
    /// Commands from other threads.
    pub orders: Orders,
    /// A program to run while this mount leads. Setting it opts in to running this executable again as the
    /// program's helpers. `main` must then call `ostrakon_cli::main` if its first argument is
    /// [`SUPERVISOR_ARGUMENT`](ostrakon_supervisor::SUPERVISOR_ARGUMENT) or
    /// [`STEWARD_ARGUMENT`](ostrakon_supervisor::service::STEWARD_ARGUMENT).
    #[doc(hidden)]
    pub program: Option<ProgramOptions>,
    /// Aborts this process before it acts on an expired lease, if leadership is leased.
    #[doc(hidden)]
    pub guard: Option<Guard>,
    /// Shell commands that run on election, step-down and connection.
    #[doc(hidden)]
    pub hooks: HookCommands,
    /// A liveness callback, for example for the service manager's watchdog.
    #[doc(hidden)]
    pub heartbeat: Option<Heartbeat>,
}

impl HostOptions {
    /// The options of a plain (non-voting) client with a new random node id, and without hooks.
    ///
    /// # Errors
    /// If a tool is changing the volume.
    pub fn client(volume: Volume, orders: Orders) -> io::Result<Self> {
        if !volume.device().hold(Hold::Shared).map_err(io::Error::other)? {
            return Err(io::Error::other(
                "an offline command is modifying the volume: wait until it finishes",
            ));
        }

        Ok(Self {
            config: Config {
                host: machine::host_id(),
                boot: machine::boot_id(),
                ..Config::client(entropy::rid())
            },
            lock: None,
            claim: None,
            device: volume.into_device(),
            orders,
            hooks: HookCommands::default(),
            heartbeat: None,
            memory: HeapMemory::none(),
            means: None,
            boot_wait: None,
            program: None,
            guard: None,
        })
    }
}
