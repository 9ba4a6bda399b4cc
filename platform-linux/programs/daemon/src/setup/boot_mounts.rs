//! Preflight check that neither /etc/fstab nor a mount unit mounts a shared data disk.
//! This host would mount it at boot while another host leads, and both could write to it.

use std::path::{Path, PathBuf};

use ostrakon_linux_shim::untrusted::shell_line;
use ostrakon_supervisor::service::Filesystem;
use ostrakon_sys::boot_mounts::{self, BootMount, Origin, mount_unit};
use ostrakon_sys::device_tag;
use ostrakon_sys::root::Root;

use super::finding::TopicFindings;
use super::{Cause, Findings, Hazard, Options, Topic, systemd};

pub(super) fn examine(options: &Options, findings: &mut Findings) {
    let Some(mut about) = topic(options, findings) else {
        return;
    };
    examine_files(options, |_| true, &mut about);
    examine_units(options, &mut about);
    about.otherwise("neither /etc/fstab nor a mount unit mounts a data disk");
}

/// Runs no program. Skips the entries that only a read of the disk could identify, which would disturb a clean stop.
pub(super) fn examine_without_reads(options: &Options, findings: &mut Findings) {
    let Some(mut about) = topic(options, findings) else {
        return;
    };
    let has_udev = options.root.has(device_tag::UDEV);
    examine_files(
        options,
        |source| has_udev || device_tag::split(source).is_none(),
        &mut about,
    );
}

pub(super) fn tool_risks(options: &Options, findings: &mut Findings) {
    if let Some(mut about) = topic(options, findings) {
        examine_units(options, &mut about);
    }
}

/// `None` if there is no data to protect.
fn topic<'a>(options: &Options, findings: &'a mut Findings) -> Option<TopicFindings<'a>> {
    let has_data = options.has_workload() && !options.data_disks().is_empty();
    has_data.then(|| findings.about(Topic::BootMount))
}

/// The files say what the next boot does. systemd does not know that before its next reload.
fn examine_files(options: &Options, includes: impl Fn(&str) -> bool, about: &mut TopicFindings<'_>) {
    let configured = boot_mounts::all(&options.root);
    for mount in configured.iter().filter(|mount| includes(&mount.source)) {
        let Some(conflict) = Conflict::of(options, &mount.source, &mount.directory) else {
            continue;
        };
        match &mount.origin {
            Origin::Line(line) => {
                let remedy = "Remove that line, and run `systemctl daemon-reload`";
                conflict.report(&format!("/etc/fstab:{line}"), remedy, about);
            }
            Origin::Unit(unit) => {
                let remedy = format!("Run `{}`", shell_line(&["systemctl", "disable", "--now", unit]));
                conflict.report(unit, &remedy, about);
            }
        }
    }
}

/// Only systemd knows the drop-ins, the generators, and the units that pull in a `noauto` line.
fn examine_units(options: &Options, about: &mut TopicFindings<'_>) {
    if !options.root.has("/run/systemd/system") {
        return;
    }
    if let Err(why) = ask_systemd(options, about) {
        about.unanswered(Hazard::BootMount, "whether systemd mounts a data disk", &why);
    }
}

fn ask_systemd(options: &Options, about: &mut TopicFindings<'_>) -> Result<(), String> {
    let configured = boot_mounts::all(&options.root);
    let mounts = systemd::defined_mounts(&options.root)?;
    for unit in &mounts {
        let directory = Path::new(unit.value("Where"));
        let is_reported = |mount: &BootMount| {
            mount.directory == directory && Conflict::of(options, &mount.source, directory).is_some()
        };
        let Some(conflict) = Conflict::of(options, unit.value("What"), directory) else {
            continue;
        };
        if configured.iter().any(is_reported) {
            continue;
        }

        let starters = systemd::units(unit, &systemd::STARTERS);
        for starter in starters.split_whitespace() {
            if is_part_of_service(options, starter) || !systemd::may_run(&options.root, starter)? {
                continue;
            }
            let origin = format!("{}, which {starter} starts,", unit.value("Id"));
            let remedy = "Remove that unit or its line of /etc/fstab, and run `systemctl daemon-reload`";
            conflict.report(&origin, remedy, about);
            break;
        }
    }
    Ok(())
}

/// Whether this unit runs only on the leader. A filesystem requires the one above it.
fn is_part_of_service(options: &Options, starter: &str) -> bool {
    let is_service = |unit: &str| starter == unit || starter.strip_suffix(".service") == Some(unit);
    let is_filesystem = |each: &Filesystem| starter == mount_unit(each.directory.as_ref());
    options.unit().is_some_and(is_service) || options.filesystems().iter().any(is_filesystem)
}

/// How a mount without ostrakon harms the service.
enum Conflict<'a> {
    Disk(PathBuf),
    MountPoint { source: &'a str, directory: &'a Path },
}

impl<'a> Conflict<'a> {
    fn of(options: &Options, source: &'a str, directory: &'a Path) -> Option<Self> {
        let mut disks = options.data_disks().into_iter();
        if let Some(disk) = disks.find(|disk| is_on(&options.root, source, disk)) {
            return Some(Self::Disk(disk));
        }

        let mut filesystems = options.filesystems().iter();
        let is_taken = filesystems.any(|each| directory == Path::new(&each.directory));
        is_taken.then_some(Self::MountPoint { source, directory })
    }

    fn report(&self, origin: &str, remedy: &str, about: &mut TopicFindings<'_>) {
        match self {
            Self::Disk(disk) => {
                let disk = disk.display();
                let text = format!("{origin} mounts {disk} without ostrakon, so two hosts could write to it");
                about.refuse(Cause::Host, text, remedy);
            }
            Self::MountPoint { source, directory } => {
                let directory = directory.display();
                let text = format!(
                    "{origin} mounts {source} at {directory}, the mount point of a shared filesystem"
                );
                about.hazard(Hazard::BootMount, text, remedy);
            }
        }
    }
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
