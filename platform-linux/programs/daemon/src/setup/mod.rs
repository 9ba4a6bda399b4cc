//! Preflight checks, shared by node startup, `ostrakon check` and a standby's self-check.
//!
//! `cli` turns flags and files into [`Options`]. The checks validate them against this host, and return
//! [`Findings`]. Startup fails on the first *refusal*, a fatal finding. Begin with `examine`, which
//! selects and orders the checks. `hazard` decides which risky settings are refusals. Most other modules
//! check one topic each.

mod advice;
mod boot_mounts;
mod client_disks;
mod commands;
mod confirm;
mod device;
mod disk_probe;
mod dry_run;
mod examine;
mod fence;
mod finding;
mod gateway;
mod gateway_clients;
mod hazard;
mod image_mode;
mod io_timeout;
mod mirror;
pub mod network;
mod options;
mod own_unit;
mod port;
mod power;
pub mod recovery;
mod replica;
mod risks;
mod rules;
mod seat;
mod service;
mod split_brain;
mod store_cache;
mod systemd;
mod trial_write;
mod unit;

pub use advice::require_private_owner;
pub use client_disks::examine_client_disks;
pub use confirm::left_to_operator;
pub(crate) use device::leader;
pub use finding::{Cause, Failure, Finding, Findings, Level, Topic};
pub use gateway::{GatewayFiles, GatewaySetup};
pub use gateway_clients::GatewayClients;
pub use hazard::Hazard;
pub use image_mode::protect_images;
pub use io_timeout::{IO_TIMEOUT_DEFAULT, late_write_time};
pub(crate) use mirror::COPY_ADDR;
pub use options::{Fence, Options, ServiceOptions, TestDeviceOptions};
use ostrakon_core::{Ballot, LogEntry, Rid, Term, VolumeId};
use ostrakon_fence::{FenceConfig, FenceMap};
use ostrakon_host::HookCommands;
use ostrakon_linux_shim::clock;
use ostrakon_supervisor::ProgramOptions;
use ostrakon_sys::runtime::RuntimeDir;
pub use own_unit::{FileUsage, NeededFile, OwnUnit, UnitProblem};
pub use port::hold_port;
pub(crate) use port::hold_port_of;
pub(crate) use risks::ReplicatedVolume;
pub use service::report_namespaces;

/// The options, together with what the preflight checks resolved for them on this host.
#[derive(Clone)]
pub struct Setup {
    pub options: Options,
    /// The `--fence-map`: fence agent parameters for each host.
    pub map: Option<FenceMap>,
    /// Built once, because they contain this executable's path, and an upgrade replaces that file.
    pub(crate) hooks: HookCommands,
    /// How to run the service, if there is one.
    pub program: Option<ProgramOptions>,
    /// Whether the fence timeout was derived from the agents and their map.
    has_derived_fence_timeout: bool,
    trial_write: trial_write::TrialWrite,
    remembered: risks::Remembered,
}

impl Setup {
    /// The fencing configuration of a mount with this rid, without a reservation yet. `None` for a non-voter.
    pub fn fence_config(&self, volume: VolumeId, rid: Rid) -> Option<FenceConfig> {
        let options = &self.options;
        let config = self.options.config(rid);
        config.voter.map(|voter| FenceConfig {
            agents: options.agents(),
            reservation: None,
            map: self.map.clone(),
            time_max: clock::std_duration(options.fence_time()),
            write_time_max: clock::std_duration(config.write_time_max),
            own: LogEntry {
                ballot: Ballot { term: Term(0), rid },
                host: config.host,
                boot: config.boot,
                addr: voter.server_addr,
                quiet_ms: 0,
                fence_confirmed: false,
                fence_param: voter.fence_param,
            },
            device: options.device.clone(),
            volume,
            runtime: RuntimeDir::default_dir(),
            on_deposed: self.hooks.deposed.clone(),
            disks: self.hooks.disks.clone(),
        })
    }
}
