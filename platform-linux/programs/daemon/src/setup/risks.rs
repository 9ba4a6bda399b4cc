//! The findings of `ostrakon check` that put data at risk. Every voter repeats these checks, so that they
//! reach the cluster's verdict.
//!
//! | area | every | findings |
//! |---|--:|---|
//! | disks | 20 s | a volatile write cache (except of a loop device), a lost path, early retries of multipath, an image file that others can open, a data disk or its mount point in `/etc/fstab` |
//! | replicas | 20 s | a replica or witness in memory, or both on one filesystem; a replica that is copy-on-write, below an unmounted mount point, or without a usable undo file |
//! | fencing | 20 s | an agent that cannot stop the host or the service, an `io-timeout` too short for the target, a write that can outlast a lease |
//! | the host | 20 s | a missing program of a hook, health check or stop; a writable network share that is soft, or could outlast a lease; an unsuitable container |
//! | systemd, iscsid, multipathd | 5 min | suspend; a reservation key; a unit that something else can start, or whose stop is unsafe; an unsuitable watchdog; a lease in a virtual machine; an early iSCSI re-login |
//! | data disks | 5 min | LVM or RAID autoactivation, an unnamed device of a filesystem; ext4 with `fast_commit` or `mmp`, without `debugfs`, under a lease or reservations, or with `mount` or `fsck` in a hook |
//!
//! Only standbys check the data disks, because a read would disturb the leader's clean stop. A check that hangs
//! for 30 s is a finding too. So is a program that does not answer, which is asked again every 30 s.
//!
//! Only `check` warns of the risks that the host cannot confirm: a VM that migrates away from its BMC, long disk
//! timeouts, unstable device names, DNS for a fence device, ext4 under power fencing, and processes that escape a
//! voter without root privileges.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_fence::Chain;
use ostrakon_linux_shim::disk::Stack;
use ostrakon_mirror::blocks::Identity;
use ostrakon_offline::Volume;

use super::advice::Contents;
use super::replica::{self, Expected};
use super::{
    Finding, Findings, Level, Options, Setup, Topic, advice, boot_mounts, device, fence, image_mode, mirror,
    service, unit,
};

/// What the checks need to know of a replicated volume. It is read once, to keep an idle disk idle.
#[derive(Clone, Copy)]
pub struct ReplicatedVolume {
    identity: Identity,
    blocks: u64,
}

impl ReplicatedVolume {
    pub(crate) fn of(volume: &Volume) -> Option<Self> {
        Some(Self {
            identity: volume.mirror()?.0,
            blocks: volume.state().geometry.total_blocks(),
        })
    }

    fn examine(self, options: &Options, findings: &mut Findings) -> Option<()> {
        let path = options.replica.as_deref()?;
        let expected = Expected {
            identity: self.identity,
            seat: options.seat?,
            // A file is longer after an online growth.
            blocks: self.blocks.max(
                path.metadata()
                    .map_or(0, |metadata| metadata.len() / BLOCK_BYTES as u64),
            ),
            initial_blocks: self.blocks,
            is_only_current: false,
        };

        replica::examine_storage(
            path,
            options.undo_dir.as_deref(),
            expected,
            &mut findings.about(Topic::Copy),
        );
        mirror::examine_witness_medium(options, &mut findings.about(Topic::Witness));
        mirror::examine_witness_cache(options, findings);
        mirror::examine_separation(options, path, findings);
        Some(())
    }
}

/// What earlier checks have found, for those that may neither read a data disk nor run a program.
#[derive(Clone, Default)]
pub(super) struct Remembered(Arc<Mutex<EarlierFindings>>);

#[derive(Default)]
struct EarlierFindings {
    /// The accepted hazards that the last read of the data disks has found.
    accepted_on_disks: Vec<Finding>,
    /// What that read has found, until all programs have answered, and no answer was a hazard.
    unsettled_contents: Option<Contents>,
    /// The questions that a start has left open. They degrade the verdict until they have been asked again.
    unanswered: Vec<Finding>,
}

impl Remembered {
    fn lock(&self) -> MutexGuard<'_, EarlierFindings> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_unsettled(finding: &Finding) -> bool {
    finding.undecided.is_some() || finding.blocks_start()
}

impl Setup {
    /// Runs no program, and opens no data disk. Blocks if a filesystem hangs. Also closes an image file
    /// that has become open to other users.
    pub fn risks(&self, replicated: Option<ReplicatedVolume>) -> Vec<Finding> {
        let options = &self.options;
        let mut findings = Findings::default();
        image_mode::close_all(
            &options.device,
            options.replica.as_deref(),
            Level::Risk,
            &mut findings,
        );
        boot_mounts::examine_without_reads(options, &mut findings);

        if let Some(volume) = replicated {
            volume.examine(options, &mut findings);
        } else {
            let stack = options
                .root
                .disk(&options.device)
                .map(|disk| Stack::read(disk.sysfs_dir()))
                .unwrap_or_default();
            advice::write_caches(options, &stack, &mut findings);
            device::unbounded_writes(options, &stack, &mut findings);
        }

        advice::risks(options, &mut findings);
        service::late_devices(options, &mut findings);

        let time_max = options
            .fence_timeout
            .map_or(std::time::Duration::MAX, ostrakon_linux_shim::clock::std_duration);
        for risk in Chain::new(&options.agents(), self.map.as_ref()).risks(time_max) {
            findings.about(Topic::FenceAgent).risk(risk.text, risk.remedy);
        }
        if self.has_derived_fence_timeout {
            fence::examine_derived_timeout(options, self.map.as_ref(), &mut findings);
        }
        fence::examine_dummies(options, &mut findings);

        let mut risks = self.beyond_advice(findings);
        let earlier = self.remembered.lock();
        risks.extend(
            earlier
                .accepted_on_disks
                .iter()
                .chain(&earlier.unanswered)
                .cloned(),
        );
        risks
    }

    /// Why this host would be fenced if its service stopped now. Reads only sysfs.
    pub fn stop_obstacle(&self) -> Option<String> {
        advice::stop_obstacle(&self.options)
    }

    /// Asks systemd, iscsid, multipathd and LVM, if the options involve them.
    pub fn tool_risks(&self) -> Vec<Finding> {
        let mut findings = Findings::default();
        if let Some(name) = self.options.unit() {
            unit::examine(&self.options, name, true, &mut findings);
        }
        boot_mounts::tool_risks(&self.options, &mut findings);
        advice::tool_risks(&self.options, &mut findings);
        let mut risks = self.beyond_advice(findings);

        // A leader does not read its data disks again, so its open questions about them are repeated here.
        let unsettled = self.remembered.lock().unsettled_contents.clone();
        if let Some(contents) = unsettled {
            let findings = self.examine_contents(contents, Findings::default());
            risks.extend(findings.iter().filter(|finding| is_unsettled(finding)).cloned());
        }

        self.remembered.lock().unanswered.clear();
        risks
    }

    /// Reads the data disks, so it must not run on the leader. [`Self::obstacles`] has the graver findings.
    pub fn disk_risks(&self) -> Vec<Finding> {
        self.examine_disk_contents()
            .iter()
            .filter(|finding| finding.level == Level::Risk)
            .cloned()
            .collect()
    }

    pub(super) fn examine_disk_contents(&self) -> Findings {
        let mut findings = Findings::default();
        let contents = Contents::read(&self.options, &mut findings);
        self.examine_contents(contents, findings)
    }

    fn examine_contents(&self, contents: Contents, mut findings: Findings) -> Findings {
        contents.examine(&self.options, &mut findings);
        findings.judge_while_running(&self.options);

        let mut earlier = self.remembered.lock();
        earlier.accepted_on_disks = findings
            .iter()
            .filter(|finding| finding.is_accepted)
            .cloned()
            .collect();
        earlier.unsettled_contents = findings.iter().any(is_unsettled).then_some(contents);
        findings
    }

    /// Keeps the verdict from being healthy before [`Self::tool_risks`] has repeated these questions.
    pub(super) fn remember_unanswered(&self, findings: &mut Findings) {
        findings.judge(&self.options);
        let mut earlier = self.remembered.lock();
        for finding in findings.iter().filter(|finding| finding.undecided.is_some()) {
            earlier.unanswered.retain(|known| known.key() != finding.key());
            earlier.unanswered.push(finding.clone());
        }
    }

    fn beyond_advice(&self, mut findings: Findings) -> Vec<Finding> {
        findings.judge_while_running(&self.options);
        findings
            .iter()
            .filter(|finding| !matches!(finding.level, Level::Good | Level::Warning))
            .cloned()
            .collect()
    }
}
