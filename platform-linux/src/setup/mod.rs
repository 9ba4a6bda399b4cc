//! The set-up of a mount on this host, and its examination.
//!
//! `cli` turns flags and files into [`Options`]. The examination looks at them and at this host,
//! changes nothing, and returns [`Findings`]. A start ends at the first refusal.
//!
//! - `examine`: which parts run at a start, for `check`, and on a standby.
//! - `rules`: options that cannot work together. No system call.
//! - `service`, `unit`, `boot_mounts`: what a service needs of this host.
//! - `fence`: agents, their map, and reservations.
//! - `device`: the volume, which is examined again for each mount.
//! - `seat`: a volume without a fence.
//! - `mirror`, `replica`: a replicated volume.
//! - `front`: the ports and files of `ostrakon etcd`.
//! - `own_unit`: the sandbox and the environment of ostrakon's own systemd unit.
//! - `power`, `head`, `trial_write`: questions to the fence agents, and to the disks.
//! - `network`: the link, the addresses that a leader must reach, and a visit to the leader.
//! - `rehearsal`: the port, the watchdog and the files that a start takes.
//! - `advice`: warnings about settings of this host.
//! - `confirm`: what is left to the operator.

mod advice;
mod boot_mounts;
mod confirm;
mod device;
mod examine;
mod fence;
mod finding;
mod front;
mod head;
mod mirror;
mod network;
mod options;
mod own_unit;
mod port;
mod power;
mod rehearsal;
mod replica;
mod rules;
mod seat;
mod service;
mod store_cache;
mod trial_write;
mod unit;

pub(crate) use confirm::left_to_operator;
pub(crate) use device::leader;
pub(crate) use finding::{Cause, Failure, Finding, Findings, Level, Topic};
pub(crate) use front::Front;
pub(crate) use mirror::COPY_ADDR;
pub(crate) use options::{Fence, Options, Pretence, ServiceOptions};
pub(crate) use own_unit::{Need, OwnUnit, UnitProblem, Usage};
pub(crate) use port::{hold_port, hold_port_of};
#[cfg(test)]
pub(crate) use service::judge_namespaces;

use ostrakon_core::format::LogEntry;
use ostrakon_core::format::ids::{Ballot, Rid, Term, VolumeId};

use crate::clock;
use crate::fence::{FenceMap, Means};
use crate::host::HookCommands;
use crate::program::ProgramOptions;
use crate::runtime::RuntimeDir;

/// Options, and what the examination has looked up for them on this host.
#[derive(Clone)]
pub(crate) struct Setup {
    pub(crate) options: Options,
    /// Parameters of fence agents for each victim.
    pub(crate) map: Option<FenceMap>,
    /// Made once, because they name the file of this program, which an upgrade replaces.
    pub(crate) hooks: HookCommands,
    /// How to run the service, if there is one.
    pub(crate) program: Option<ProgramOptions>,
    trial_write: trial_write::TrialWrite,
}

impl Setup {
    /// What a mount with this rid fences with, if it is a voter. It has no reservation yet.
    pub(crate) fn means(&self, volume: VolumeId, rid: Rid) -> Option<Means> {
        let (options, config) = (&self.options, self.options.config(rid));
        config.voter.map(|voter| Means {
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
