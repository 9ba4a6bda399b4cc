//! Preflight check that neither /etc/fstab nor a mount unit mounts a shared data disk.
//! This host would mount it at boot while another host leads, and both could write to it.

use std::path::{Path, PathBuf};

use super::{Cause, Findings, Hazard, Options, Topic};
use crate::sys::boot_mounts::{self, Origin};
use crate::sys::device_tag;
use crate::sys::root::Root;
use crate::untrusted::shell_line;

pub(super) fn examine(options: &Options, findings: &mut Findings) {
    examine_sources(options, |_| true, findings);
}

/// Skips the entries that only a read of the disk could identify, which would disturb a clean stop.
pub(super) fn examine_without_reads(options: &Options, findings: &mut Findings) {
    let has_udev = options.root.has(device_tag::UDEV);
    examine_sources(
        options,
        |source| has_udev || device_tag::split(source).is_none(),
        findings,
    );
}

fn examine_sources(options: &Options, includes: impl Fn(&str) -> bool, findings: &mut Findings) {
    let root = &options.root;
    let disks = options.data_disks();
    if disks.is_empty() || !options.has_workload() {
        return;
    }

    let mut about = findings.about(Topic::BootMount);
    for mount in boot_mounts::all(root)
        .into_iter()
        .filter(|mount| includes(&mount.source))
    {
        let (origin, remedy) = match &mount.origin {
            Origin::Line(line) => (
                format!("/etc/fstab:{line}"),
                "Remove that line, and run `systemctl daemon-reload`".to_owned(),
            ),
            Origin::Unit(unit) => (
                unit.clone(),
                format!("Run `{}`", shell_line(&["systemctl", "disable", "--now", unit])),
            ),
        };

        let is_taken = options
            .filesystems()
            .iter()
            .any(|each| mount.directory == Path::new(&each.directory));
        if let Some(disk) = disks.iter().find(|disk| is_on(root, &mount.source, disk)) {
            let text = format!(
                "{origin} mounts {} without ostrakon, so two hosts could write to it",
                disk.display()
            );
            about.refuse(Cause::Host, text, remedy);
        } else if is_taken {
            let source = mount.source;
            let directory = mount.directory.display();
            about.hazard(
                Hazard::BootMount,
                format!("{origin} mounts {source} at {directory}, the mount point of a shared filesystem"),
                remedy,
            );
        }
    }

    about.otherwise("neither /etc/fstab nor a mount unit mounts a data disk");
}

/// Whether `source` is this disk, a partition of it, or a layer above it.
pub(super) fn is_on(root: &Root, source: &str, disk: &Path) -> bool {
    let tag = device_tag::split(source);
    let node = PathBuf::from(
        tag.as_ref()
            .map_or(source.to_owned(), |(tag, value)| device_tag::link(tag, value)),
    );

    // Do not access the path: the source of a bind mount may be on a hung network share.
    if !node.starts_with("/dev") {
        return node == disk;
    }

    match (root.disk(&node), root.disk(disk), tag) {
        (Some(upper), Some(lower), _) => upper.is_stacked_on(&lower),
        // Without udev there are no symlinks for tags such as UUID=, so read the tag from the disk.
        (None, Some(_), Some((tag, value))) if !root.has(device_tag::UDEV) => {
            let arguments = [
                "-c",
                "/dev/null",
                "-o",
                "value",
                "-s",
                tag,
                &disk.to_string_lossy(),
            ];
            root.query("blkid", &arguments)
                .is_ok_and(|found| found.0 == value)
        }
        _ => node == disk,
    }
}
