//! Preflight checks of the contents of the data disks: risky ext4 setups, a wrong
//! filesystem type, and LVM or RAID autoactivation. docs/filesystems.md has the reasons.

use std::collections::BTreeSet;
use std::path::Path;

use super::paths;
use crate::setup::finding::TopicFindings;
use crate::setup::{Findings, Hazard, Level, Options, Topic, disk_probe};
use crate::sys::root::Root;
use crate::sys::signature::{Ext4, Signature};
use crate::untrusted::shell_line;

const MDADM_SETTINGS: [&str; 4] = [
    "/etc/mdadm/mdadm.conf",
    "/etc/mdadm/mdadm.conf.d",
    "/etc/mdadm.conf",
    "/etc/mdadm.conf.d",
];

pub(in crate::setup) fn examine(options: &Options, findings: &mut Findings) {
    let root = &options.root;
    let disks: BTreeSet<_> = options.data_disks().into_iter().collect();
    for disk in &disks {
        let Some(device) = root.disk(disk) else { continue };
        let Some(head) = disk_probe::read(options, disk, findings) else {
            continue;
        };
        let node = disk.to_string_lossy();
        let signature = Signature::of(&head);

        let mut about = findings.about(Topic::Activation);
        if device
            .text("dm/uuid")
            .is_some_and(|uuid| uuid.starts_with("LVM-"))
        {
            volume_group(root, "lvs", &node, &mut about);
        }
        match signature {
            Signature::Lvm => volume_group(root, "pvs", &node, &mut about),
            Signature::Raid => raid(root, &node, &mut about),
            _ if device.has("md") => raid(root, &node, &mut about),
            _ => {}
        }

        let mut about = findings.about(Topic::Content);
        if let Signature::Ext4(features) = &signature {
            ext4(options, &node, features, &mut about);
        }
        // Before the first start, a blank disk is expected.
        mountable(options, &node, &signature, Level::Warning, &mut about);
        if signature.devices() > disks.len() as u64 {
            about.hazard(
                Hazard::UnlistedDevice,
                format!(
                    "the filesystem on {node} spans {} devices, but only {} are configured",
                    signature.devices(),
                    disks.len()
                ),
                "List each of them with --disk, including any external journal device",
            );
        }
        about.otherwise(format!(
            "{node} is readable, and its contents pose no known risk of data loss"
        ));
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

fn has_multipath_setting(root: &Root, key: &str, value: &str) -> bool {
    let values = root.settings(&["/etc/multipath.conf", "/etc/multipath/conf.d"], key);
    values.contains(&value.to_owned())
}

fn ext4(options: &Options, node: &str, features: &Ext4, about: &mut TopicFindings<'_>) {
    // A SCSI reservation fences a host by rejecting its writes, and a lease needs writes to fail in time.
    // With either, no multipath setting can keep write errors from ext4.
    let is_fenced_by_errors = options.is_scsi() || options.lease().is_some();
    let remedy = if is_fenced_by_errors {
        "Use XFS, or a fence agent that powers the host off, without a lease"
    } else {
        "Use XFS, or set `no_path_retry queue` and `queue_without_daemon yes` in /etc/multipath.conf"
    };

    let queues = has_multipath_setting(&options.root, "no_path_retry", "queue")
        && has_multipath_setting(&options.root, "queue_without_daemon", "yes");
    let rejects_writes = is_fenced_by_errors || paths::fails_without_path(options, Path::new(node));
    if rejects_writes || !queues {
        about.hazard_if(
            rejects_writes,
            Hazard::Ext4Fsync,
            format!(
                "{node} holds an ext4 filesystem, whose fsync can succeed after the disk has \
                rejected the write"
            ),
            remedy,
        );
    }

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

    let is_rescued =
        options.filesystems().iter().any(|each| each.device == node) || calls(options, "rescue-journal");
    if calls(options, "mount") && !is_rescued {
        about.hazard(
            Hazard::Ext4Journal,
            format!("one of the service's commands mounts {node}, which can discard its journal"),
            format!(
                "Use --filesystem, or run `{}` before the mount",
                shell_line(&["ostrakon", "rescue-journal", node])
            ),
        );
    }

    if let Some(tool) = ["e2fsck", "fsck.ext4", "fsck"]
        .into_iter()
        .find(|tool| calls(options, tool))
    {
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

/// Whether the command line of the program or of a hook has this word. Scripts are not read.
fn calls(options: &Options, command: &str) -> bool {
    let program = options
        .service
        .iter()
        .flat_map(|service| &service.command)
        .filter_map(|word| word.to_str());
    let lines = program
        .chain(options.on_elected.as_deref())
        .chain(options.on_deposed.as_deref());
    let mut words = lines.flat_map(|line| line.split([' ', '\t', '\n', ';', '&', '|', '(']));
    words.any(|word| word.rsplit('/').next() == Some(command))
}

/// Checks that the volume group does not autoactivate. `report` is `lvs` or `pvs`, depending on the kind of device.
fn volume_group(root: &Root, report: &str, node: &str, about: &mut TopicFindings<'_>) {
    let arguments = [
        report,
        "--readonly",
        "--noheadings",
        "--binary",
        "-o",
        "vg_name,vg_autoactivation",
        node,
    ];
    let answer = root.query("lvm", &arguments).unwrap_or_default();

    let remedy = |group| {
        let command = shell_line(&["vgchange", "--setautoactivation", "n", group]);
        format!("Run `{command}`, and let the service activate the group: see docs/filesystems.md")
    };
    match answer.0.split_whitespace().collect::<Vec<_>>()[..] {
        // The second column is `vg_autoactivation`. Even if it is 1, lvm.conf can still exclude the group.
        [group, "1"] if activation(root, group) != Activation::Forbidden => about.hazard_if(
            activation(root, group) == Activation::Allowed,
            Hazard::Autoactivation,
            format!(
                "the volume group {group} has autoactivation enabled, so a standby misses metadata \
                changes, and could mount stale data"
            ),
            remedy(group),
        ),
        [group, _] => about.good(format!("the volume group {group} has autoactivation disabled")),
        _ => about.warn(
            format!(
                "cannot determine from lvm whether the volume group of {node} has autoactivation enabled"
            ),
            remedy("GROUP"),
        ),
    }
}

/// Whether lvm.conf lets a volume group activate itself.
#[derive(PartialEq, Eq)]
enum Activation {
    Allowed,
    /// The list has a tag, which may stand for any group.
    Possible,
    Forbidden,
}

fn activation(root: &Root, group: &str) -> Activation {
    // The query fails if there is no such list.
    let Ok(list) = root.query("lvm", &["config", "activation/auto_activation_volume_list"]) else {
        return Activation::Allowed;
    };

    // The list has quoted entries of the forms `group`, `group/volume` and `@tag`.
    let mut words = list.0.split(['"', '/']);
    if words.clone().any(|word| word == group) {
        Activation::Allowed
    } else if words.any(|word| word.starts_with('@')) {
        Activation::Possible
    } else {
        Activation::Forbidden
    }
}

fn raid(root: &Root, node: &str, about: &mut TopicFindings<'_>) {
    // mdadm reads only the first such line.
    match root.settings(&MDADM_SETTINGS, "AUTO").first() {
        Some(line) if line.starts_with("-all") => {
            about.good("mdadm assembles only the arrays that mdadm.conf lists");
        }
        _ => about.hazard_if(
            !root.has_unreadable(&MDADM_SETTINGS),
            Hazard::Autoactivation,
            format!("{node} belongs to a RAID array that each host may assemble at boot"),
            "Put `AUTO -all` in mdadm.conf, with an ARRAY line for each local array only, and rebuild the \
             initramfs",
        ),
    }
}
