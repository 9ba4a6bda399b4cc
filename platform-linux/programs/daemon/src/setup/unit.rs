//! Support for `--unit`, where the service is a systemd unit: its preflight checks, and the hook commands
//! that mount its filesystems and stop it. `own_unit` checks the unit that runs ostrakon itself.

use std::collections::BTreeSet;

use ostrakon_linux_shim::untrusted::shell_line;
use ostrakon_supervisor::service::{Filesystem, STOP_UNIT, Service};
use ostrakon_sys::root::{CommandOutput, Root};

use super::systemd::{STARTERS, may_run, units, with_starters};
use super::{Cause, Findings, Hazard, Options, Topic};

const PROPERTIES: &str = "Id,LoadState,UnitFileState,KillMode,CollectMode,ConsistsOf,PropagatesStopTo,Type,ExecStop,\
                          ExecStopPost,ActiveState";

/// Checks that only ostrakon starts this unit, and that its stop ends all that it has started.
/// `has_leftovers` means that another mount on this host may have started it.
pub(super) fn examine(options: &Options, unit: &str, has_leftovers: bool, findings: &mut Findings) {
    let mut about = findings.about(Topic::Unit);
    if !options.filesystems().is_empty() && has_own_mounts(&options.root) {
        about.on("unit").refuse(
            Cause::Host,
            "--unit with --filesystem: ostrakon has a mount namespace of its own, so the unit would not see \
             the filesystem",
            "Remove PrivateTmp=, TemporaryFileSystem= and the like from ostrakon's unit",
        );
    }

    let mut refuse = |why: &str, remedy: &str| {
        about
            .on("unit")
            .refuse(Cause::Host, format!("--unit {unit}: {why}"), remedy)
    };
    let shown = match options
        .root
        .query("systemctl", &["show", &with_starters(PROPERTIES), "--", unit])
    {
        Ok(shown) if shown.value("LoadState") == "loaded" => shown,
        Ok(_) => {
            return refuse(
                "systemd has no such unit, or it is masked",
                "Install or unmask it on every host",
            );
        }
        Err(why) => return refuse(&why, "On a host without systemd, specify PROGRAM instead"),
    };

    let is_enabled = shown.value("UnitFileState").starts_with("enabled");
    let quoted = shell_line(&[unit]);
    if is_enabled {
        refuse(
            "the unit is enabled, so systemd would start it on every host",
            &format!("Run `systemctl disable --now {quoted}`, and remove whatever else enables it"),
        );
    }
    examine_stop(&shown, &mut refuse);
    if !has_leftovers && !["inactive", "failed"].contains(&shown.value("ActiveState")) {
        refuse(
            "it is already running on this host, so it could run on two hosts",
            &format!("Unless ostrakon has started it, run `systemctl stop {quoted}`"),
        );
    }

    let all_starters = units(&shown, &STARTERS);
    for starter in all_starters.split_whitespace().collect::<BTreeSet<_>>() {
        // An enabled unit was refused above, so its starters need no finding of their own.
        if is_enabled {
            break;
        }
        let may_run = may_run(&options.root, starter);
        if let Err(why) = &may_run {
            about.on("unit").refuse(
                Cause::Host,
                format!("--unit {unit}: cannot determine whether {starter} starts it: {why}"),
                "Wait until systemd responds",
            );
        } else if may_run == Ok(true) {
            about.on("unit").hazard(
                Hazard::UnitTrigger,
                format!("--unit {unit}: {starter} can start it on a host that is not the leader"),
                format!(
                    "Run `{}`, or remove that dependency",
                    shell_line(&["systemctl", "mask", "--now", starter])
                ),
            );
        }
    }

    about.otherwise(format!(
        "{unit} is disabled, and stopping it ends all its processes"
    ));
}

fn examine_stop(shown: &CommandOutput, mut refuse: impl FnMut(&str, &str)) {
    let of = |key| shown.value(key);
    if !of("Id").ends_with(".service") {
        refuse(
            "expected a service unit. Stopping any other type of unit does not wait for processes to exit",
            "Specify the service unit that writes to the shared disk",
        );
    }

    let parts = units(shown, &["ConsistsOf", "PropagatesStopTo"]);
    if !parts.is_empty() {
        refuse(
            &format!(
                "stopping it does not wait for its dependent units ({parts}), so they could run on \
                two hosts"
            ),
            "Specify the dependent unit that writes to the shared disk",
        );
    }
    if let mode @ ("process" | "none") = of("KillMode") {
        refuse(
            &format!(
                "with KillMode={mode}, processes keep running after the unit stops, and could run \
                on two hosts"
            ),
            "Set KillMode=mixed with `systemctl edit`",
        );
    }
    if of("Type") == "oneshot" && !of("ExecStop").is_empty() && of("ExecStopPost").is_empty() {
        refuse(
            "systemd skips its ExecStop if the start fails or is interrupted, so the service could run on \
             two hosts",
            "Move that command to ExecStopPost",
        );
    }
    if of("CollectMode") == "inactive-or-failed" {
        refuse(
            "with CollectMode=inactive-or-failed, systemd keeps no record of a failed stop",
            "Remove that setting from the unit",
        );
    }
}

/// Whether this process is known to have another mount namespace than systemd.
fn has_own_mounts(root: &Root) -> bool {
    let of = |process| root.path(format!("/proc/{process}/ns/mnt")).read_link().ok();
    of("self").zip(of("1")).is_some_and(|(own, first)| own != first)
}

/// The --on-elected and --on-deposed commands for a unit. They are hooks so that the stop also runs after
/// ostrakon was killed, and so that the clean-stop check covers their mounts.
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
    // `rescue-journal` needs an unmounted device, and btrfs subvolumes share one. So run it before any mount.
    let mounts = filesystems
        .iter()
        .map(rescue)
        .chain(filesystems.iter().map(mount))
        .map(|command| format!("{limit} {command}"));

    let unmounts = filesystems.iter().rev().map(|filesystem| {
        let directory = shell_line(&[&filesystem.directory]);
        // Killing the users of the filesystem does less harm than the fence that would follow.
        // `fuser` silently kills all users of the filesystem, but only if the directory is a mount point.
        let by_force = format!("{{ fuser -skMm {directory}; sleep 1; umount {directory}; }}");
        // `mountpoint` does not see an XFS that has shut down.
        let is_gone = format!("{{ findmnt -M {directory} >/dev/null; [ $? = 1 ]; }}");
        format!("{{ umount {directory} 2>/dev/null || {is_gone} || {by_force}; }}")
    });

    let all = |first: String, rest: Vec<String>| [vec![first], rest].concat().join(" && ");
    // Stop the unit first: if it was started by hand, it has files open underneath the mount points.
    let elected = all(shell_line(&["systemctl", "stop", "--", unit]), mounts.collect());
    (
        elected,
        all(shell_line(&["sh", "-c", STOP_UNIT, unit]), unmounts.collect()),
    )
}
