//! Selects and orders the preflight checks for startup, `ostrakon check` and a standby's self-check.
//!
//! | checks | startup | `check` | standby |
//! |---|---|---|---|
//! | options, service, fences, device | yes | yes | those that a takeover needs |
//! | port, watchdog, files | acquires them | dry run | already held |
//! | power status from fence agents | this host, repeatedly | all hosts | the leader, which queries each standby |
//! | advice | from settings only | all | missing tools |
//! | hazards | all, and those of the storage at each mount | all | none |
//!
//! Every running voter also repeats the checks in `risks`.

use ostrakon_core::{LogEntry, VolumeId};
use ostrakon_linux_shim::disk::Access;
use ostrakon_linux_shim::entropy;

use super::hazard::Deployment;
use super::{Finding, Findings, Level, Options, Setup, Topic};
use super::{
    advice, boot_mounts, device, disk_probe, dry_run, fence, io_timeout, mirror, network, power, rules, seat,
    service, store_cache,
};

/// A placeholder for fence agent status queries when the volume is not open.
const ANY_VOLUME: VolumeId = VolumeId([0; 16]);

/// What a periodic check has found.
pub struct Obstacles {
    pub findings: Vec<Finding>,
    /// A fence device has not answered, which may be a collision with another host's login.
    pub(crate) has_failed_query: bool,
}

impl Setup {
    /// Checks everything except the volume. The setup is usable only if no finding is a refusal.
    pub fn examine(mut options: Options) -> (Self, Findings) {
        let mut findings = Findings::default();
        // The checks below depend on these two derived values, so they come first.
        options.lacks_fence = seat::runs_without_fence(&options);
        options.io_timeout = io_timeout::choose(&options);

        rules::apply(&options, &mut findings);
        let service = options.service.as_ref();
        let mut program = service.map(|service| service::examine(&options, service, &mut findings));

        fence::examine_agents(&options, &mut findings);
        device::examine_data_disks(&options, &mut findings);
        let map = fence::open_map(&options, &mut findings);
        let has_derived_fence_timeout = options.fence_timeout.is_none();
        options.fence_timeout = Some(fence::examine_chain(&options, map.as_ref(), &mut findings));
        fence::examine_reservations(&options, &mut findings);

        if let Some(program) = &mut program {
            program.namespaces = service::has_namespaces(&options, &program.service, &mut findings);
        }
        boot_mounts::examine(&options, &mut findings);
        store_cache::examine(&options, &mut findings);
        network::may_ping(&options, &mut findings);

        findings.judge(&options);
        let setup = Self {
            hooks: options.hooks(),
            options,
            map,
            program,
            has_derived_fence_timeout,
            trial_write: Default::default(),
            remembered: Default::default(),
        };
        (setup, findings)
    }

    /// The checks at startup. Adds advice, unless the volume is an image file. Each mount checks the
    /// device later.
    pub fn examine_for_start(options: Options) -> (Self, Findings) {
        let (setup, mut findings) = Self::examine(options);
        let options = &setup.options;
        if !options.is_on_image() {
            advice::from_settings(options, &mut findings);
            findings.judge(options);
        }

        // A trial is a test setup with an image file and a loopback address, where no hazard is refused.
        if options.is_voter() && Deployment::of(options) != Deployment::Trial {
            let mut probed = Findings::default();
            advice::hazards(options, &mut probed);
            probed.append(setup.examine_disk_contents());
            setup.remember_unanswered(&mut probed);
            findings.append(probed.into_refused_hazards(options));
        }
        (setup, findings)
    }

    /// Refuses storage paths that have appeared, or come back, with a hazardous setting.
    pub fn examine_paths(&self) -> Findings {
        let mut findings = Findings::default();
        if self.options.is_voter() && self.options.replica.is_none() {
            advice::storage_paths(&self.options, &mut findings);
            self.remember_unanswered(&mut findings);
        }
        findings.into_refused_hazards(&self.options)
    }

    /// For `ostrakon check`: finds all that startup would reject, in the same order, and runs every other
    /// check.
    pub fn examine_all(options: Options) -> (Self, Findings) {
        let (setup, mut findings) = Self::examine(options);
        let options = &setup.options;

        let format = super::recovery::format_command(options);
        let opened = options.open_advising(
            Access::Read,
            || true,
            Some(format!("run `{format}` (for two hosts)")),
        );
        let volume = opened.as_ref().ok().and_then(Option::as_ref);
        let id = volume.map_or(ANY_VOLUME, |(volume, _)| volume.state().volume);
        let runs_here = dry_run::runs_here(options, volume.map(|_| id));

        dry_run::before_volume(options, runs_here, &mut findings);
        if let Err(failure) = &opened {
            let remedy = format!(
                "Check the device name with `lsblk`. To set up a new device for two hosts, run \
                    `{format}` once"
            );
            findings.about(Topic::Volume).on("device").refuse_error(
                failure.cause,
                failure.why.clone(),
                remedy,
            );
        }
        if let Some((volume, stack)) = volume {
            let holder = volume.device().path().display();
            findings
                .about(Topic::Volume)
                .good(format!("{holder} holds the volume {id}"));
            findings.append(setup.examine_device(volume, stack));
            dry_run::after_volume(&setup, id, runs_here, &mut findings);
        }

        network::examine(options, &mut findings);
        match volume {
            Some((volume, _)) if volume.mirror().is_some() => {
                mirror::examine_for_check(options, volume, runs_here, &mut findings);
            }
            Some((volume, _)) => network::examine_shared_disk(options, volume, &mut findings),
            None => {}
        }

        let leader = volume.and_then(|(volume, _)| device::leader(volume));
        // Without a leader, no host should have the floating IPs, so any answer is a conflict.
        if volume.is_some() && leader.is_none() {
            advice::address_conflicts(options, &mut findings);
        }

        // If the fence map failed to load, agents would contact their default devices.
        let has_map = options.fence_map.is_some() == setup.map.is_some();
        if let Some(config) = setup.fence_config(id, entropy::rid())
            && has_map
        {
            power::query_all(options, &config, &mut findings);
            if let Some(leader) = leader {
                power::is_in_map(options, &config, &leader, &mut findings);
            }
        }

        advice::from_settings(options, &mut findings);
        advice::from_probes(&setup, &mut findings);
        findings.judge(options);
        (setup, findings)
    }

    /// A standby's self-check: what would keep this host from taking over now. Findings about fencing
    /// `leader` have [`Topic::FenceStatus`], and include warnings. This blocks, and must not run on the leader.
    pub fn obstacles(&self, leader: Option<&LogEntry>) -> Obstacles {
        let options = &self.options;
        let mut findings = Findings::default();
        if let Some(service) = &options.service {
            service::examine(options, service, &mut findings);
        }
        device::examine_data_disks(options, &mut findings);
        dry_run::mounted_disks(options, &mut findings);
        advice::tools(options, &mut findings);

        let mut disks = options.data_disks();
        disks.retain(|disk| options.root.disk(disk).is_some());
        for disk in &disks {
            if let Some(signature) = disk_probe::read(options, disk, &mut findings) {
                advice::mountable(
                    options,
                    &disk.to_string_lossy(),
                    &signature,
                    Level::NoFailover,
                    &mut findings.about(Topic::Content),
                );
            }
        }

        // The mirror probes its replica and witness itself.
        if options.replica.is_none() {
            self.trial_write.examine(options, &mut findings);
        }

        let has_failed_query = leader
            .zip(self.fence_config(ANY_VOLUME, entropy::rid()))
            .is_some_and(|(leader, config)| power::query_leader(options, &config, leader, &mut findings));
        Obstacles::among(&findings, has_failed_query)
    }

    /// What the fence agents report about a standby, if anything is wrong. This blocks.
    pub(crate) fn fence_problems(&self, standby: &LogEntry) -> Obstacles {
        let mut findings = Findings::default();
        let has_failed_query = self
            .fence_config(ANY_VOLUME, entropy::rid())
            .is_some_and(|config| power::query_standby(&config, standby, &mut findings));
        Obstacles::among(&findings, has_failed_query)
    }
}

impl Obstacles {
    fn among(findings: &Findings, has_failed_query: bool) -> Self {
        let problems = findings
            .iter()
            .filter(|finding| finding.level.blocks_failover() || is_fence_problem(finding));
        Self {
            findings: problems.cloned().collect(),
            has_failed_query,
        }
    }
}

fn is_fence_problem(finding: &Finding) -> bool {
    finding.topic == Topic::FenceStatus && finding.level != Level::Good
}
