//! Preflight checks of the storage paths to the volume and the data disks: unstable device names,
//! and iSCSI or multipath settings that let a write land late. docs/storage.md has the reasons.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use ostrakon_fence::{check_stall, lacks_keep_alive};
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::disk::Stack;
use ostrakon_linux_shim::untrusted::shell_line;
use ostrakon_sys::block_device::BlockDevice;
use ostrakon_sys::inspect;
use ostrakon_sys::leftovers::{self, Disks};
use ostrakon_sys::root::Root;

use crate::setup::finding::TopicFindings;
use crate::setup::{Findings, Hazard, Options, Topic, io_timeout};

const TIME_TO_WAIT: &str = "node.session.iscsi.DefaultTime2Wait";

fn devices(options: &Options) -> BTreeSet<PathBuf> {
    options
        .data_disks()
        .into_iter()
        .chain((!options.is_on_image()).then(|| options.device.clone()))
        .collect()
}

/// The physical disks below the volume and the data disks.
pub(in crate::setup) fn bottom_disks(options: &Options) -> BTreeSet<BlockDevice> {
    below(&options.root, devices(options))
}

/// The disks at the bottom of these devices' block stacks.
pub(in crate::setup) fn below(
    root: &Root,
    devices: impl IntoIterator<Item = PathBuf>,
) -> BTreeSet<BlockDevice> {
    let named = devices.into_iter().filter_map(|node| root.disk(node));
    let disks = named.flat_map(|disk| Stack::read(disk.sysfs_dir()).disks);
    disks.filter_map(|disk| root.disk_named(disk.name)).collect()
}

pub(in crate::setup) fn has_iscsi(options: &Options) -> bool {
    bottom_disks(options)
        .iter()
        .any(|disk| disk.iscsi_session().is_some())
}

/// Why a stop of the service would be unclean, as far as that is known in advance.
pub(in crate::setup) fn stop_obstacle(options: &Options) -> Option<String> {
    let written = match options.disks() {
        Disks::Named(named) => named,
        // Every unmounted disk counts then, but only the volume's is certain to be one.
        Disks::All => vec![options.device.clone()],
    };
    below(&options.root, written)
        .into_iter()
        .find_map(leftovers::stop_obstacle)
}

/// The I/O timeout, rounded up to seconds.
fn timeout_secs(options: &Options) -> u64 {
    options.io_timeout.as_millis_ceil().div_ceil(1000)
}

/// Finds a device name that may change at a reboot, or that bypasses multipath.
pub(super) fn names(options: &Options, findings: &mut Findings) {
    let root = &options.root;
    let mut about = findings.about(Topic::DiskName);
    for node in devices(options) {
        let Some(disk) = root.disk(&node) else { continue };
        let shown = node.display();
        if disk.multipath_above().is_some() {
            about.hazard(
                Hazard::SinglePath,
                format!("{shown} is only one path of a multipath device"),
                "Use the device in /dev/mapper that `multipath -l` shows for it",
            );
        } else if inspect::name(&node) == disk.name()
            && let Some(link) = root
                .entries("/dev/disk/by-id")
                .iter()
                .find(|link| root.disk(link).as_ref() == Some(&disk))
        {
            about.warn(
                format!("{shown} may refer to a different disk after a reboot"),
                format!("Use {} instead", link.display()),
            );
        }
    }
}

pub(super) fn connections(options: &Options, findings: &mut Findings) {
    let disks = bottom_disks(options);
    let mut about = findings.about(Topic::Paths);
    for disk in &disks {
        let name = disk.name();
        let state = disk.text("device/state").unwrap_or_default();
        // A healthy SCSI device is `running`, a healthy NVMe controller is `live`, and others show no state.
        let is_down = !["", "running", "live"].contains(&&*state);
        if is_down && options.lacks_fence {
            about.risk(
                format!("the path {name} is {state}"),
                "Check its target and the network",
            );
        } else if is_down {
            about.risk(
                format!("the path {name} is {state}, so stopping the service may get this host fenced"),
                "Repair the path before you move or stop the service",
            );
        }

        if options.has_workload() && disk.attribute_is("queue/iostats", "0") {
            about.risk(
                format!("I/O statistics are disabled for {name}, so ostrakon cannot detect in-flight writes"),
                format!("Run `echo 1 >/sys/block/{name}/queue/iostats`"),
            );
        }

        // With reservations, `setup::fence` already reports this as fatal.
        if !options.is_scsi()
            && let Err(why) = check_stall(disk, clock::std_duration(options.io_timeout))
        {
            // A timeout that sysfs does not show is no evidence.
            let is_unsafe = options.io_timeout < io_timeout::least(disk) || lacks_keep_alive(disk);
            about.hazard_if(
                is_unsafe && !options.lacks_fence,
                Hazard::ShortIoTimeout,
                why.text,
                why.remedy.as_deref().unwrap_or("See docs/storage.md"),
            );
        }

        if let Some(session) = disk.iscsi_session() {
            iscsi(options, disk, &session, &mut about);
        }
    }

    if !disks.is_empty() {
        about.otherwise("no storage path is down, and none reports a timeout that allows delayed writes");
    }
}

fn iscsi(options: &Options, disk: &BlockDevice, session: &Path, about: &mut TopicFindings<'_>) {
    let root = &options.root;
    let name = disk.name();
    let limit = timeout_secs(options);
    let drop_time = io_timeout::drop_time(disk);

    if options.io_timeout < io_timeout::least(disk) {
        about.on("io-timeout-ms").hazard_if(
            !options.lacks_fence,
            Hazard::ShortIoTimeout,
            format!(
                "--io-timeout-ms: the target of {name} may accept writes from an unresponsive \
                connection for {drop_time} s or more"
            ),
            format!("Set `io-timeout = \"{}s\"` or more on all hosts", drop_time + 1),
        );
    }

    if (disk.text("device/vendor")).is_some_and(|vendor| vendor.starts_with("SCST")) {
        about.hazard_if(
            options.replica.is_none(),
            Hazard::EarlyLogin,
            format!("{name} is on SCST, which may accept a new login while an old write is in flight"),
            "Use another target: see docs/storage.md#lost-paths",
        );
    }

    if disk.multipath_above().is_none() {
        return;
    }

    // `least` is how long multipath must wait before it retries on another path. With a watchdog, io-timeout
    // must also outlast a path failover, so it cannot be the minimum for that wait.
    let least = if options.watchdog.is_some() {
        drop_time + 1
    } else {
        limit.max(drop_time + 1)
    };
    // `recovery_tmo` is how long the initiator holds I/O on a lost session before multipath may retry it.
    let recovery = root.text(session.join("recovery_tmo")).parse::<u64>().ok();
    if let Some(time) = recovery.filter(|&time| time < least) {
        about.hazard(
            Hazard::EarlyRetry,
            format!(
                "multipath retries a write to {name} after {time} s, while the original write may still \
                 arrive"
            ),
            format!(
                "Set `fast_io_fail_tmo {least}` in the section `overrides` of /etc/multipath.conf, and run \
                 `multipathd reconfigure`"
            ),
        );
    }

    if let Some(time) = recovery.filter(|&time| options.watchdog.is_some() && time >= limit) {
        about.warn(
            format!("a path failover takes more than {time} s, so the loss of {name} can reset this host"),
            "Make io-timeout longer than a path failover, and the lease three times as long: see \
             docs/storage.md#lost-paths",
        );
    }

    let retries = root
        .entries(disk.sysfs_dir().join("device/scsi_disk"))
        .into_iter()
        .map(|each| each.join("max_retries"));
    for file in retries.filter(|file| root.text(file) == "0") {
        about.hazard(
            Hazard::EarlyRetry,
            format!("{name} has retries disabled, so multipath resends a failed write immediately"),
            format!(
                "Run `echo 5 >{}`, and remove the udev rule that sets it",
                file.display()
            ),
        );
    }
}

/// Checks that an iSCSI login is retried, and waits out the old session's writes. Only iscsid knows that.
pub(super) fn logins(options: &Options, findings: &mut Findings) {
    let root = &options.root;
    let limit = timeout_secs(options);
    let mut about = findings.about(Topic::Paths);
    let sessions = bottom_disks(options)
        .into_iter()
        .filter_map(|disk| disk.iscsi_session());

    for target in sessions
        .map(|session| root.text(session.join("targetname")))
        .collect::<BTreeSet<_>>()
    {
        let node = ["--mode", "node", "--targetname", &target];
        let records = root.query("iscsiadm", &node).unwrap_or_default();
        super::boot_order::login(&target, &records, &mut about);

        let remedy = format!(
            "Run `iscsiadm {} --op update --name {TIME_TO_WAIT} --value {limit}`, and log in again",
            shell_line(&node)
        );
        match records.values(TIME_TO_WAIT).flat_map(str::parse::<u64>).min() {
            Some(time) if time >= limit => {
                about.good(format!("an iSCSI reconnect to {target} waits for {time} s"));
            }
            Some(time) => about.hazard_if(
                options.replica.is_none(),
                Hazard::EarlyLogin,
                format!(
                    "a reconnect to {target} waits only {time} s, but an earlier write may take {limit} s"
                ),
                remedy,
            ),
            None => about.warn(
                format!("cannot determine from iscsiadm how long a reconnect to {target} waits"),
                remedy,
            ),
        }
    }
}
