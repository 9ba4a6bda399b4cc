//! Preflight checks of the contents of the data disks: risky ext4 setups, a wrong
//! filesystem type, and LVM or RAID autoactivation. docs/filesystems.md has the reasons.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use ostrakon_linux_shim::untrusted::shell_line;
use ostrakon_sys::block_device::BlockDevice;
use ostrakon_sys::signature::{Ext4, Signature};

use super::lvm;
use super::multipath::{self, Queueing};
use crate::setup::commands::{self, Call};
use crate::setup::finding::TopicFindings;
use crate::setup::{Findings, Hazard, Level, Options, Topic, disk_probe};

const FSCK_TOOLS: [&str; 5] = ["e2fsck", "fsck", "fsck.ext2", "fsck.ext3", "fsck.ext4"];

/// The data disks that could be read, each with one of its configured names.
#[derive(Clone, Default)]
pub(in crate::setup) struct Contents(BTreeMap<BlockDevice, (PathBuf, Signature)>);

impl Contents {
    pub(in crate::setup) fn read(options: &Options, findings: &mut Findings) -> Self {
        let mut contents = BTreeMap::new();
        // Reversed, so that a name from --filesystem wins over one from --disk.
        for node in options.data_disks().into_iter().rev() {
            if let Some(device) = options.root.disk(&node)
                && !contents.contains_key(&device)
                && let Some(signature) = disk_probe::read(options, &node, findings)
            {
                contents.insert(device, (node, signature));
            }
        }
        Self(contents)
    }

    /// Asks multipathd and LVM, if the disks involve them.
    pub(in crate::setup) fn examine(&self, options: &Options, findings: &mut Findings) {
        let root = &options.root;
        let listed: BTreeSet<_> = options
            .data_disks()
            .iter()
            .filter_map(|node| root.disk(node))
            .collect();

        for (device, (node, signature)) in &self.0 {
            let node = node.to_string_lossy();
            let mut about = findings.about(Topic::Activation);
            if device
                .text("dm/uuid")
                .is_some_and(|uuid| uuid.starts_with("LVM-"))
            {
                lvm::logical_volume(root, &node, device, &mut about);
            }
            if *signature == Signature::Lvm {
                lvm::physical_volume(root, &node, &listed, &mut about);
            }
            if *signature == Signature::Raid || is_on_raid(device) {
                raid(&node, &mut about);
            }

            let mut about = findings.about(Topic::Content);
            if let Signature::Ext4(features) = signature {
                ext4_fsync(options, &node, &mut about);
                ext4(options, &node, features, &mut about);
            }
            // Before the first start, a blank disk is expected.
            mountable(options, &node, signature, Level::Warning, &mut about);
            // A disk that cannot be read may be the missing one.
            if self.0.len() == listed.len() {
                self.count_devices(&node, signature, &mut about);
            }
            about.otherwise(format!(
                "{node} is readable, and its contents pose no known risk of data loss"
            ));
        }
    }

    fn count_devices(&self, node: &str, signature: &Signature, about: &mut TopicFindings<'_>) {
        let count = |is_counted: &dyn Fn(&Signature) -> bool| {
            self.0.values().filter(|(_, other)| is_counted(other)).count() as u64
        };
        let (devices, configured) = match signature {
            Signature::Btrfs { id, devices } => (
                *devices,
                count(&|other| matches!(other, Signature::Btrfs { id: other, .. } if other == id)),
            ),
            // A disk with no other known use counts as a journal, and each filesystem needs its own.
            _ if signature.has_external_journal() => {
                let journals = count(&|other| matches!(other, Signature::Unknown | Signature::Zeros));
                (
                    2,
                    1 + u64::from(journals >= count(&Signature::has_external_journal)),
                )
            }
            _ => return,
        };

        if devices > configured {
            about.hazard(
                Hazard::UnlistedDevice,
                format!(
                    "the filesystem on {node} spans {devices} devices, but only {configured} are configured"
                ),
                "List each of them with --disk, including any external journal device",
            );
        }
    }
}

/// Checks that the disk holds the filesystem that the service mounts. `if_blank` is the level if it has none.
pub(in crate::setup) fn mountable(
    options: &Options,
    node: &str,
    signature: &Signature,
    if_blank: Level,
    about: &mut TopicFindings<'_>,
) {
    let is_mounted = options
        .filesystems()
        .iter()
        .any(|each| Path::new(&each.device) == Path::new(node));
    if is_mounted && matches!(signature, Signature::Zeros | Signature::Lvm) {
        about.add(
            if_blank,
            format!("--filesystem {node}: the device holds no filesystem"),
            Some(
                "Correct the device name. If the disk is new, create the filesystem on one host, with \
                 mkfs.xfs"
                    .to_owned(),
            ),
        );
    }

    let Some(found) = signature.types().first() else {
        return;
    };
    let here = options.filesystems().iter().filter(|each| each.device == node);
    for kind in here
        .filter_map(|each| each.kind.as_deref())
        .filter(|kind| !can_mount_as(options, signature, kind))
    {
        about.on("filesystem").no_failover(
            format!("--filesystem {node}: the device holds {found}, but the configured type is {kind}"),
            format!("Correct the device, or set the type to {found}"),
        );
    }
}

/// Whether `mount` may accept the type `kind` for a disk with this signature.
fn can_mount_as(options: &Options, signature: &Signature, kind: &str) -> bool {
    // A helper such as lustre or fuse2fs mounts a known filesystem under its own name.
    signature.types().contains(&kind)
        || kind == "auto"
        || options.root.program(&format!("mount.{kind}")).is_some()
        || kind.starts_with("fuse")
}

fn ext4_fsync(options: &Options, node: &str, about: &mut TopicFindings<'_>) {
    const QUEUE: &str = "Use XFS, or multipath with `no_path_retry queue` in the section `overrides` of \
        /etc/multipath.conf, and `queue_without_daemon yes` in `defaults`";
    let text = format!(
        "{node} holds an ext4 filesystem, whose fsync can succeed after the disk has rejected the write"
    );

    // A SCSI reservation fences a host by rejecting its writes, and a lease needs writes to fail in time.
    // With either, no multipath setting can keep write errors from ext4.
    if options.is_scsi() || options.lease().is_some() {
        let remedy = "Use XFS, or a fence agent that powers the host off, without a lease";
        return about.hazard(Hazard::Ext4Fsync, text, remedy);
    }

    match multipath::queueing(&options.root, node.as_ref()) {
        Ok(Queueing::Always) => {}
        Ok(Queueing::Fails) => about.hazard(Hazard::Ext4Fsync, text, QUEUE),
        Ok(Queueing::NoMultipath | Queueing::WhileDaemonRuns) => about.warn(text, QUEUE),
        Err(why) => about.unanswered(
            Hazard::Ext4Fsync,
            format!("whether multipath queues the writes to the ext4 filesystem on {node}"),
            &why,
        ),
    }
}

fn ext4(options: &Options, node: &str, features: &Ext4, about: &mut TopicFindings<'_>) {
    // After a power cut, Linux 6.12 sometimes cannot replay a journal with `fast_commit`. With `mmp`, the
    // filesystem stays marked as under repair if a host dies while the journal is rescued.
    for (is_on, feature) in [(features.fast_commit, "fast_commit"), (features.mmp, "mmp")] {
        if is_on {
            about.risk(
                format!("{node} has the feature {feature}, which can keep the service down after a crash"),
                format!(
                    "While no host has the filesystem mounted, run `{}`",
                    shell_line(&["tune2fs", "-O", &format!("^{feature}"), node])
                ),
            );
        }
    }

    let program = options
        .service
        .as_ref()
        .map_or(&[][..], |service| &service.command);
    let calls = commands::all(program, options.on_elected.iter().chain(&options.on_deposed));
    let is_rescued = options.filesystems().iter().any(|each| each.device == node)
        || calls.iter().any(|call| call.has("rescue-journal"));
    if calls.iter().any(may_mount_ext4) && !is_rescued {
        about.hazard(
            Hazard::Ext4Journal,
            format!("one of the service's commands mounts {node}, which can discard its journal"),
            format!(
                "Use --filesystem, or run `{}` before the mount",
                shell_line(&["ostrakon", "rescue-journal", node])
            ),
        );
    }

    // With `-n`, the disk is opened read-only.
    let repairs = |call: &&Call| FSCK_TOOLS.contains(&&*call.name) && !call.has("-n");
    if let Some(Call { name: tool, .. }) = calls.iter().find(repairs) {
        about.hazard(
            Hazard::Ext4Journal,
            format!("the service runs {tool}, which discards the journal of {node} even if its replay fails"),
            "Remove that command, and let the kernel replay the journal",
        );
    }

    if options.root.program("debugfs").is_none() {
        about.risk(
            format!("debugfs is missing, so the journal of {node} cannot be rescued"),
            "Install the package e2fsprogs",
        );
    }
}

fn may_mount_ext4(call: &Call) -> bool {
    let values = |options: [&'static str; 2]| {
        let pairs = call
            .arguments
            .windows(2)
            .filter(move |pair| options.contains(&&*pair[0]));
        pairs.flat_map(|pair| pair[1].split(','))
    };
    let changes_existing_mount = ["--bind", "-B", "--rbind", "-R", "--move", "-M"]
        .iter()
        .any(|option| call.has(option))
        || values(["-o", "--options"]).any(|option| ["bind", "rbind", "remount"].contains(&option));
    let mut types = values(["-t", "--types"]).peekable();
    let may_be_ext4 = types.peek().is_none() || types.any(|kind| kind.starts_with("ext") || kind == "auto");

    call.name == "mount" && !call.arguments.is_empty() && may_be_ext4 && !changes_existing_mount
}

fn is_on_raid(device: &BlockDevice) -> bool {
    let disk = device.whole_disk();
    disk.has("md") || disk.below().iter().any(is_on_raid)
}

/// No program can tell whether an array is assembled at boot: udev, the initramfs and mdadm.conf all have a part.
fn raid(node: &str, about: &mut TopicFindings<'_>) {
    about.hazard(
        Hazard::Autoactivation,
        format!("{node} belongs to a RAID array that each host may assemble at boot"),
        "Use the storage's own RAID. Or put `AUTO -all` in mdadm.conf, remove this array's ARRAY line, rebuild the \
         initramfs, and accept the hazard",
    );
}
