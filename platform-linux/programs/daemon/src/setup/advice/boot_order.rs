//! Preflight warnings about storage that this host gives up on if its server boots late, as after a power
//! cut of the whole site.

use std::path::Path;

use ostrakon_linux_shim::untrusted::shell_line;
use ostrakon_offline::mirror::Location;
use ostrakon_sys::boot_mounts::{self, BootMount, NFS, Origin, is_share};
use ostrakon_sys::root::CommandOutput;

use crate::setup::finding::TopicFindings;
use crate::setup::{Findings, Options, Topic};

/// Retries must outlast a repair of the server.
const RETRY_SECONDS_MIN: u64 = 24 * 3600;

const LOGIN_RETRIES: &str = "node.session.initial_login_retry_max";
const LOGIN_SECONDS_DEFAULT: u64 = 15;

/// Both systemd and mount.nfs must keep waiting. systemd translates `bg` into that, but only in fstab.
fn is_retried(mount: &BootMount) -> bool {
    let is_background = matches!(mount.origin, Origin::Line(_)) && mount.is_background();
    let waits =
        (mount.timeout.as_deref()).map_or(is_background, |timeout| ["0", "infinity"].contains(&timeout));
    let retries = mount.option("retry").map_or(is_background, |minutes| {
        minutes
            .parse()
            .is_ok_and(|minutes: u64| minutes >= RETRY_SECONDS_MIN / 60)
    });
    mount.is_automount || (mount.is_automatic && NFS.contains(&&*mount.kind) && waits && retries)
}

/// Checks the network filesystem that holds the witness or the image file.
pub(super) fn share(options: &Options, findings: &mut Findings) {
    let root = &options.root;
    let mut about = findings.about(Topic::Shares);
    let path = (options.inspect_device(|path| Location::of(path).path().to_owned()))
        .unwrap_or_else(|| options.device.clone());
    let is_above = |directory: &Path| {
        directory.parent().is_some() && (path.starts_with(directory) || options.device.starts_with(directory))
    };

    let mut configured = boot_mounts::with_manual_shares(root);
    configured.retain(|mount| is_above(&mount.directory));
    for mount in configured.iter().filter(|mount| is_share(&mount.kind)) {
        let directory: std::path::Display<'_> = mount.directory.display();
        if configured
            .iter()
            .any(|entry| entry.directory == mount.directory && is_retried(entry))
        {
            about.good(format!(
                "the mount of {directory} is retried if its server boots late"
            ));
            continue;
        }

        let change = match &mount.origin {
            Origin::Line(line) if !mount.is_automatic => {
                format!("Remove noauto from line {line} of /etc/fstab")
            }
            Origin::Line(line) if NFS.contains(&&*mount.kind) => format!(
                "Give line {line} of /etc/fstab the option bg, and no fg, retry= or x-systemd.mount-timeout="
            ),
            Origin::Line(line) => format!("Give line {line} of /etc/fstab the option x-systemd.automount"),
            Origin::Unit(unit) => format!("Enable an automount unit for {unit}"),
        };
        about.warn(
            format!(
                "the mount of {directory} is not retried if its server boots late, so {} would stay missing",
                path.display()
            ),
            format!("{change}: see docs/storage.md#nfs"),
        );
    }

    // A container gets its mounts from outside.
    if !root.has("/run/systemd/system") || root.has("/run/systemd/container") {
        return;
    }

    let mounted = root.mounts();
    let mut above = mounted.iter().filter(|mount| is_above(&mount.path));
    if !above.clone().any(|mount| mount.kind == "autofs")
        && let Some(mount) = above.find(|mount| is_share(&mount.kind))
        && !configured
            .iter()
            .any(|entry| entry.directory == mount.path || is_share(&entry.kind))
    {
        about.warn(
            format!(
                "neither /etc/fstab nor a mount unit mounts {} at boot",
                mount.path.display()
            ),
            "Add it to /etc/fstab: see docs/storage.md#nfs",
        );
    }
}

/// Checks the node records of an iSCSI target.
pub(super) fn login(target: &str, records: &CommandOutput, about: &mut TopicFindings<'_>) {
    let update = |name: &str, value: &str| {
        let node = shell_line(&["iscsiadm", "--mode", "node", "--targetname", target]);
        format!("Run `{node} --op update --name {name} --value {value}`")
    };

    let mut startups = records
        .values("node.startup")
        .chain(records.values("node.conn[0].startup"));
    if records.value("node.startup") == "manual" && startups.all(|startup| startup == "manual") {
        about.warn(
            format!("this host does not log in to {target} at boot"),
            update("node.startup", "automatic"),
        );
    }

    let least = |key: &'static str| records.values(key).flat_map(str::parse::<u64>).min();
    let attempt = least("node.conn[0].timeo.login_timeout").unwrap_or(LOGIN_SECONDS_DEFAULT);
    match least(LOGIN_RETRIES).map(|retries| retries.saturating_mul(attempt)) {
        Some(seconds @ ..RETRY_SECONDS_MIN) => about.warn(
            format!("the login to {target} is not retried if the target boots over {seconds} s late"),
            update(LOGIN_RETRIES, "1000000")
                + ", and run the login in the background: see docs/storage.md#iscsi",
        ),
        Some(_) => about.good(format!(
            "the login to {target} is retried if the target boots late"
        )),
        None => {}
    }
}
