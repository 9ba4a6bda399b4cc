//! A systemd unit as the program of a service.

use std::process::Command;

use super::{Cause, Findings, Topic};
use crate::program::service::{Filesystem, STOP_UNIT, Service};
use crate::untrusted::shell_line;

pub(super) fn examine(unit: &str, has_filesystems: bool, is_left: bool, findings: &mut Findings) {
    let mut about = findings.about(Topic::Unit);
    if has_filesystems && has_own_mounts() {
        about.refuse(
            Cause::Host,
            "--unit with --filesystem: ostrakon has a mount namespace of its own, so the unit would not see \
             the filesystem",
            "Remove PrivateTmp=, TemporaryFileSystem= and the like from ostrakon's unit",
        );
    }
    match check_unit(unit, is_left) {
        Ok(()) => about.good(format!("{unit} is disabled, and its stop ends its processes")),
        Err(why) => about.refuse_error(
            Cause::Host,
            format!("--unit {unit}: {why}"),
            "See docs/services.md",
        ),
    }
}

/// Whether this process is known to have another mount namespace than systemd.
fn has_own_mounts() -> bool {
    let of = |process| std::fs::read_link(format!("/proc/{process}/ns/mnt")).ok();
    of("self").zip(of("1")).is_some_and(|(own, first)| own != first)
}

/// Checks that only ostrakon starts this unit, and that its stop ends all that it has started.
/// `is_left` says that another mount of this host may have started it.
fn check_unit(unit: &str, is_left: bool) -> Result<(), String> {
    let properties = "--property=Id,LoadState,UnitFileState,KillMode,CollectMode,ConsistsOf,PropagatesStopTo,\
                      Type,ExecStop,ExecStopPost,ActiveState";
    let shown = Command::new("systemctl")
        .args(["show", properties, "--", unit])
        .output();
    let shown = shown.map_err(|error| format!("systemctl cannot be run: {error}"))?;
    if !shown.status.success() {
        return Err(String::from_utf8_lossy(&shown.stderr).trim().to_owned());
    }
    let shown = String::from_utf8_lossy(&shown.stdout);
    let of = |name: &str| {
        let value = shown
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        value.unwrap_or_default()
    };
    let parts = [of("ConsistsOf"), of("PropagatesStopTo")].join(" ");
    Err(if of("LoadState") != "loaded" {
        "systemd has no such unit, or has masked it".to_owned()
    } else if of("UnitFileState").starts_with("enabled") {
        format!(
            "systemd starts this unit on every host. Run `systemctl disable --now {unit}`, and remove whatever else enables it"
        )
    } else if !of("Id").ends_with(".service") {
        "expected a service. The stop of another kind of unit does not wait for the processes".to_owned()
    } else if !parts.trim().is_empty() {
        format!(
            "its stop does not wait for its parts ({}), so they could run on two hosts. Name the part that writes",
            parts.trim()
        )
    } else if ["process", "none"].contains(&of("KillMode")) {
        format!(
            "with KillMode={}, processes outlive the stop, and could run on two hosts. Expected control-group or mixed",
            of("KillMode")
        )
    } else if of("Type") == "oneshot" && !of("ExecStop").is_empty() && of("ExecStopPost").is_empty() {
        "systemd skips its ExecStop if the start fails or is interrupted, so its work could run on two hosts. Make that \
         command an ExecStopPost"
            .to_owned()
    } else if of("CollectMode") == "inactive-or-failed" {
        "with CollectMode=inactive-or-failed, systemd forgets that a stop has failed. Remove it".to_owned()
    } else if !is_left && !["inactive", "failed"].contains(&of("ActiveState")) {
        format!(
            "it already runs on this host, so it could run on two hosts. Unless ostrakon has started it, run \
             `systemctl stop {unit}`"
        )
    } else {
        return Ok(());
    })
}

/// The commands for --on-elected and --on-deposed that a unit needs. As hooks, they also run after
/// ostrakon was killed, and their mounts are checked.
pub(super) fn hooks(unit: &str, service: &Service) -> (String, String) {
    let filesystems = &service.filesystems;
    // A hook has no time limit. `--foreground` keeps the command in the hook's process group.
    let limit = format!(
        "timeout --foreground --verbose --signal=KILL {}",
        service.mount_time().as_secs_f64()
    );
    // In a hook, `/proc/self/exe` is the shell.
    let itself = std::env::current_exe().unwrap_or_else(|_| "ostrakon".into());
    let rescue =
        |each: &Filesystem| shell_line(&[&*itself.to_string_lossy(), "rescue-journal", &each.device]);
    let mount = |each: &Filesystem| shell_line(&each.mount_command());
    // A rescue needs a free device, and subvolumes of a btrfs share theirs. So all rescues come first.
    let mounts = filesystems
        .iter()
        .map(rescue)
        .chain(filesystems.iter().map(mount))
        .map(|command| format!("{limit} {command}"));
    let unmounts = filesystems.iter().rev().map(|filesystem| {
        let directory = shell_line(&[&filesystem.directory]);
        // Killing the users of the filesystem does less harm than the fence that would follow.
        let by_force = format!("{{ fuser -skMm {directory}; sleep 1; umount {directory}; }}");
        // `mountpoint` does not see an XFS that has shut down.
        let is_gone = format!("{{ findmnt -M {directory} >/dev/null; [ $? = 1 ]; }}");
        format!("{{ umount {directory} 2>/dev/null || {is_gone} || {by_force}; }}")
    });
    let all = |first: String, rest: Vec<String>| [vec![first], rest].concat().join(" && ");
    // A unit that was started by hand has the wrong files open.
    let elected = all(shell_line(&["systemctl", "stop", "--", unit]), mounts.collect());
    (
        elected,
        all(shell_line(&["sh", "-c", STOP_UNIT, unit]), unmounts.collect()),
    )
}
