//! The order of the examination, for each occasion.
//!
//! | part | start | `check` | standby |
//! |---|---|---|---|
//! | rules, service, fences, device | yes | yes | what a take-over needs |
//! | port, watchdog, files | takes them | foresees that | has them |
//! | status of hosts | its own, later | all | the leader's |
//! | advice | from settings | all | tools |

use ostrakon_core::format::LogEntry;
use ostrakon_core::format::ids::VolumeId;

use super::{Finding, Findings, Options, Setup, Topic};
use super::{
    advice, boot_mounts, device, fence, head, mirror, network, power, rehearsal, rules, seat, service,
    store_cache,
};
use crate::disk::Access;
use crate::entropy;
use crate::untrusted::shell_line;

/// For a question about the status of a host, where the volume is not at hand.
const ANY_VOLUME: VolumeId = VolumeId([0; 16]);

impl Setup {
    /// Examines all but the volume. The set-up may be used only if no finding is a refusal.
    pub(crate) fn examine(mut options: Options) -> (Self, Findings) {
        let mut findings = Findings::default();
        options.lacks_fence = seat::is_meant_to_lack_a_fence(&options);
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
        boot_mounts::examine(&options, &mut findings);
        store_cache::examine(&options, &mut findings);
        network::may_ping(&options, &mut findings);
        let setup = Self {
            hooks: options.hooks(),
            options,
            map,
            program,
            trial_write: Default::default(),
        };
        (setup, findings)
    }

    /// The same, with advice unless this is a trial. Each mount then examines its device.
    pub(crate) fn examine_for_start(options: Options) -> (Self, Findings) {
        let (setup, mut findings) = Self::examine(options);
        if !setup.options.is_on_image() {
            advice::from_settings(&setup.options, &mut findings);
        }
        (setup, findings)
    }

    /// Finds all that a start would refuse, in the same order, and all else that this host can see.
    pub(crate) fn examine_all(options: Options) -> (Self, Findings) {
        let (setup, mut findings) = Self::examine(options);
        let (options, opened) = (&setup.options, setup.options.open(Access::Read, || true));
        let volume = opened.as_ref().ok().and_then(Option::as_ref);
        let id = volume.map_or(ANY_VOLUME, |(volume, _)| volume.state().volume);
        let runs_here = rehearsal::runs_here(options, id);
        rehearsal::before_volume(options, runs_here, &mut findings);
        if let Err(failure) = &opened {
            let device = options.device.to_string_lossy();
            let format = shell_line(&["ostrakon", "format", &device, "--quorum-count", "1"]);
            let remedy =
                format!("Compare the name with `lsblk`. A new device for two hosts needs `{format}`, once");
            let why = failure
                .why
                .replace("`ostrakon format`", &format!("`{format}` (for two hosts)"));
            findings
                .about(Topic::Volume)
                .refuse_error(failure.cause, why, remedy);
        }
        if let Some((volume, stack)) = volume {
            let holder = volume.device().path().display();
            findings
                .about(Topic::Volume)
                .good(format!("{holder} holds the volume {id}"));
            findings.append(setup.examine_device(volume, stack));
            rehearsal::after_volume(&setup, id, runs_here, &mut findings);
        }
        network::examine(options, &mut findings);
        match volume {
            Some((volume, _)) if volume.mirror().is_some() => {
                mirror::examine_more(options, volume, runs_here, &mut findings)
            }
            Some((volume, _)) => network::leader(options, volume, &mut findings),
            None => {}
        }
        let leader = volume.and_then(|(volume, _)| device::leader(volume));
        if volume.is_some() && leader.is_none() {
            advice::rivals(options, &mut findings);
        }
        // Without their map, agents would ask their default devices.
        let has_map = options.fence_map.is_some() == setup.map.is_some();
        if let Some(means) = setup.means(id, entropy::rid()).filter(|_| has_map) {
            power::of_all(options, &means, &mut findings);
            if let Some(leader) = leader {
                power::is_in_map(options, &means, &leader, &mut findings);
            }
        }
        advice::from_settings(options, &mut findings);
        advice::from_inquiries(&setup, &mut findings);
        (setup, findings)
    }

    /// What would keep this host from taking over now. Findings about the fence of the `leader`
    /// have [`Topic::FenceStatus`]. This blocks, and is only for a host that does not lead.
    pub(crate) fn obstacles(&self, leader: Option<&LogEntry>) -> Vec<Finding> {
        let (options, mut findings) = (&self.options, Findings::default());
        if let Some(service) = &options.service {
            service::examine(options, service, &mut findings);
        }
        device::examine_data_disks(options, &mut findings);
        rehearsal::mounted_disks(options, &mut findings);
        advice::tools(options, &mut findings);
        let mut disks = options.data_disks();
        disks.retain(|disk| options.root.disk(disk).is_some());
        for disk in &disks {
            head::read(options, disk, &mut findings);
        }
        // A mirror tries both its devices by itself.
        if options.copy.is_none() {
            self.trial_write.examine(options, &mut findings);
        }
        if let Some((leader, means)) = leader.zip(self.means(ANY_VOLUME, entropy::rid())) {
            power::of_leader(options, &means, leader, &mut findings);
        }
        findings
            .iter()
            .filter(|finding| finding.level.blocks_fail_over())
            .cloned()
            .collect()
    }
}
