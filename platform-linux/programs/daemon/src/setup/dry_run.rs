//! A dry run of startup for `ostrakon check`: predicts whether the node could acquire its port, watchdog,
//! files and SCSI registration. It must not disturb a node that is already running on this host.

use std::path::{Path, PathBuf};

use ostrakon_core::VolumeId;
use ostrakon_fence::Covered;
use ostrakon_host::Watchdog;
use ostrakon_linux_shim::entropy;
use ostrakon_linux_shim::untrusted::shell_line;
use ostrakon_sys::leftovers::{Leftover, OpenDevice};
use ostrakon_sys::problem::Problem;
use rustix::fs::Access;

use super::{Cause, Findings, Options, Setup, Topic, boot_mounts, hold_port};

/// Whether a node of this volume runs on this host, and so already holds the port and the watchdog.
/// If the volume is unreadable, any local node may be that one.
pub(super) fn runs_here(options: &Options, volume: Option<VolumeId>) -> bool {
    match volume {
        // `neighbour` skips the caller's own ID. `check` has none, so it passes a fresh one.
        Some(volume) => options.runtime().neighbour(volume, entropy::rid()).is_some(),
        None => options.runtime().has_live_mount(),
    }
}

/// Checks the output files, the port and the watchdog, which startup acquires before it opens the volume.
pub(super) fn before_volume(options: &Options, runs_here: bool, findings: &mut Findings) {
    let has_directory = |path: &&PathBuf| !options.awaits_directory(directory_of(path));
    if let Some(path) = options.events_file.as_ref().filter(has_directory) {
        check_writable(
            "--events",
            path,
            if path.exists() { path } else { directory_of(path) },
            findings,
        );
    }

    if let Some(addr) = options.server_addr {
        let mut about = findings.about(Topic::Port);
        match hold_port(addr) {
            Ok(_) => about.good(format!("this host can listen at {addr}")),
            Err(failure) if failure.cause == Cause::Unusable && runs_here => {
                about.good(format!(
                    "{addr} is in use, as expected while ostrakon runs on this host"
                ));
            }
            Err(failure) => about.refuse_error(
                failure.cause,
                failure.why,
                "Check the address against `ip address`, and run ostrakon as root",
            ),
        }
    }

    if let Some(path) = &options.watchdog
        && options.test_device.watchdog_timeout.is_none()
    {
        let mut about = findings.about(Topic::Watchdog);
        let runtime = options.runtime();
        match Watchdog::preflight(
            path,
            &options.root,
            (!runs_here).then_some(&runtime),
            options.lease_time,
        ) {
            Ok(()) => about.good(format!(
                "{} is a watchdog, and stays armed during a reboot",
                path.display()
            )),
            Err(error) => about.on("watchdog").refuse_error(
                Cause::Host,
                &error,
                "Choose an unused hardware watchdog from /sys/class/watchdog",
            ),
        }
    }

    if let Some(path) = options.metrics_file.as_ref().filter(has_directory) {
        check_writable("--metrics-file", path, directory_of(path), findings);
    }
}

/// Checks write access to the volume and the lock directory, and that the service and its disks are idle.
pub(super) fn after_volume(setup: &Setup, volume: VolumeId, runs_here: bool, findings: &mut Findings) {
    let options = &setup.options;
    let runtime = setup.options.runtime();

    // Do not touch a witness, which may be missing or hung.
    let written = match &options.replica {
        Some(replica) => replica.exists().then(|| (replica, may_write(replica))),
        None => (!options.has_witness()).then(|| (&options.device, may_write(&options.device))),
    };
    if let Some((path, Err(error))) = written {
        let text = format!("{}: this user cannot write to it: {error}", path.display());
        findings
            .about(Topic::Volume)
            .refuse(Cause::Host, text, "Run ostrakon as root");
    }

    if let Some(program) = &setup.program
        && !runs_here
        && let Err(why) = program.service.probe(volume)
    {
        findings
            .about(Topic::Program)
            .on("ocf")
            .refuse_error(Cause::Host, why, "See docs/services.md");
    }

    let nearest = runtime.path().ancestors().find(|directory| directory.exists());
    let unwritable = || why_unwritable(runtime.path(), nearest?);
    if let Some(why) = runtime.distrust().or_else(unwritable) {
        findings.about(Topic::Files).refuse(
            Cause::Host,
            format!("the node cannot create its lock file: {why}"),
            "Set OSTRAKON_RUNTIME_DIR to a directory that only this user can write to",
        );
    }

    if !runs_here {
        if options.is_scsi() {
            registration(options, volume, findings);
        }
        mounted_disks(options, findings);
    }
}

/// Why this user could not create the lock directory in `runtime`, whose nearest existing ancestor is given.
fn why_unwritable(runtime: &Path, nearest: &Path) -> Option<String> {
    let error = may_write(nearest).err()?;
    // The node only needs write access to the parent if it has to create the lock directory.
    if runtime.join("ostrakon").exists() {
        return None;
    }
    Some(format!("{}: {error}", nearest.display()))
}

/// Checks, without writing, whether this host could register its SCSI reservation key.
fn registration(options: &Options, volume: VolumeId, findings: &mut Findings) {
    let runtime = options.runtime();
    let mut about = findings.about(Topic::Disk);
    let mut refuse = |cause, why: Problem| {
        about
            .on("fence")
            .refuse_error(cause, why.after("--fence scsi: "), "Reboot this host")
    };

    // Disks that cannot be reserved have their own finding.
    let covered = Covered::find(&options.device, &options.disks()).ok();
    if let Some(covered) = &covered
        && let Err(why) = covered.check_assignment(&runtime, volume)
    {
        refuse(Cause::Host, why);
    }

    let open = runtime
        .open_device(volume)
        .map(|note| Leftover::OpenDevice(OpenDevice::Noted(note)));
    for left in open.into_iter().chain(covered.as_ref().and_then(Covered::user)) {
        refuse(Cause::Unusable, left.before_registering());
    }
}

/// Checks that no data disk is mounted here. Reads only the mount table, because an exclusive open could
/// make a concurrent takeover fail.
pub(super) fn mounted_disks(options: &Options, findings: &mut Findings) {
    let root = &options.root;
    let runtime = options.runtime();
    let mut about = findings.about(Topic::Disk);
    for mount in root
        .mounts()
        .iter()
        .filter(|mount| mount.source.starts_with("/dev"))
    {
        let is_mounted = |disk: &&PathBuf| boot_mounts::is_on(root, &mount.source.to_string_lossy(), disk);
        let Some(disk) = options.named_disks.iter().flatten().find(is_mounted) else {
            continue;
        };

        let text = format!(
            "--disk {}: this host has mounted it at {}",
            disk.display(),
            mount.path.display()
        );
        let remedy = "Unmount it. If another host has run the service since it was mounted, power off this \
            host instead, to avoid stale writes";
        if options.is_scsi() {
            about.refuse(Cause::Unusable, text, remedy);
        // While an --on-deposed hook is due, the mount may be an earlier leader's, which that hook removes.
        } else if options.has_workload() && !runtime.has_hooked() {
            about.no_failover(text, remedy);
        }
    }
}

/// `written` is the file itself, or the directory in which it is created.
fn check_writable(option: &str, path: &Path, written: &Path, findings: &mut Findings) {
    let mut about = findings.about(Topic::Files);
    about.on(option);
    let option = format!("{option} {}", path.display());

    if path.is_dir() {
        about.refuse(
            Cause::Host,
            format!("{option}: this is a directory"),
            "Specify a file in that directory",
        );
        return;
    }

    match may_write(written) {
        Ok(()) => about.good(format!("{option} is writable")),
        Err(error) => {
            let make = shell_line(&["mkdir", "-p", &directory_of(path).to_string_lossy()]);
            about.refuse(
                Cause::Host,
                format!("{option} cannot be written: {error}"),
                format!("Run `{make}`, and make the directory writable for this user"),
            );
        }
    }
}

fn directory_of(file: &Path) -> &Path {
    file.parent()
        .filter(|directory| !directory.as_os_str().is_empty())
        .unwrap_or(Path::new("."))
}

pub(super) fn may_write(path: &Path) -> rustix::io::Result<()> {
    rustix::fs::accessat(
        rustix::fs::CWD,
        path,
        Access::WRITE_OK,
        rustix::fs::AtFlags::EACCESS,
    )
}
