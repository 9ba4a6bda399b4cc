//! The set-up of a mount on this host, and its examination.
//!
//! `cli` turns flags and files into [`Options`]. The examination looks at them and at this host,
//! changes nothing, and returns [`Findings`]. A start ends at the first refusal.
//!
//! - `rules`: options that cannot work together. No system call.
//! - `service`, `unit`: what a service needs of this host.
//! - `fence`: agents, their map, and reservations.
//! - `device`: the volume, which is examined again for each mount.

mod device;
mod fence;
mod finding;
mod options;
mod port;
mod rules;
mod service;
mod unit;

pub(crate) use finding::{Cause, Failure, Findings, Topic};
pub(crate) use options::{Fence, Options, Pretence, ServiceOptions};
pub(crate) use port::{check_addr, hold_port};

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
}

impl Setup {
    /// Examines all but the volume. The set-up may be used only if no finding is a refusal.
    pub(crate) fn examine(mut options: Options) -> (Self, Findings) {
        let mut findings = Findings::default();
        rules::apply(&options, &mut findings);
        let service = options.service.as_ref();
        let mut program = service.map(|service| service::examine(&options, service, &mut findings));
        fence::examine_agents(&options, &mut findings);
        device::examine_data_disks(&options, &mut findings);
        let map = fence::open_map(&options, &mut findings);
        options.fence_timeout = Some(fence::examine_chain(&options, map.as_ref(), &mut findings));
        fence::examine_reservations(&options, &mut findings);
        if let Some(program) = &mut program {
            program.namespaces = service::has_namespaces(&options, &program.service, &mut findings);
        }
        let setup = Self {
            hooks: options.hooks(),
            options,
            map,
            program,
        };
        (setup, findings)
    }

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
