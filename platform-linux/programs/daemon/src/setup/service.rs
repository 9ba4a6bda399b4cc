//! Preflight checks that this host has what the service needs: devices, mount points, interfaces, user,
//! program and namespaces. They also produce the [`ProgramOptions`] with which the node runs it.

use std::path::Path;

use ostrakon_linux_shim::untrusted::shell_line;
use ostrakon_supervisor::service::{Launch, Service, User};
use ostrakon_supervisor::{ProgramOptions, find_program, namespace};

use super::{Cause, Findings, Hazard, Options, ServiceOptions, Topic, unit};

/// Checks the service, and returns how to run it. The caller sets `namespaces` from [`has_namespaces`].
pub(super) fn examine(
    options: &Options,
    service: &ServiceOptions,
    findings: &mut Findings,
) -> ProgramOptions {
    // If ostrakon was killed, its unit and filesystems stay active until this host next leads.
    let has_leftovers = options.unit().is_some() && options.runtime().has_hooked();
    filesystems(options, has_leftovers, findings);
    late_devices(options, findings);
    addresses(&service.parts, findings);

    let user = service.user.as_deref().and_then(|name| user(name, findings));
    let user = match &service.group {
        Some(name) => group(user, name, findings),
        None => user,
    };
    program(options, service, has_leftovers, findings);

    ProgramOptions {
        command: service.command.clone(),
        on_exit: service.on_exit,
        device: options.device.clone(),
        namespaces: false,
        // With a lease and no watchdog, nothing could stop a disk write after the lease has expired.
        block_devices: !options.is_lease_alone(),
        read_only_shares: super::advice::read_only_shares(options),
        disks: options.disks(),
        has_deposed_hook: options.hooks().deposed.is_some(),
        service: Service {
            user,
            ..service.parts.clone()
        },
    }
}

fn filesystems(options: &Options, has_leftovers: bool, findings: &mut Findings) {
    let all = options.filesystems();
    let volume = options.device.canonicalize().ok();
    for (index, filesystem) in all.iter().enumerate() {
        let option = format!("--filesystem {filesystem}");
        let device = Path::new(&filesystem.device);
        let mut about = findings.about(Topic::Filesystem);
        about.on_value("filesystem", filesystem);
        if volume.is_some() && device.canonicalize().ok() == volume {
            let text = format!("{option}: this is the device of the ostrakon volume");
            about.refuse(Cause::Options, text, "Use another disk or partition for the data");
        } else if options.on_elected.is_some() && !device.exists() {
            // The hook may activate a volume group.
            about.good(format!(
                "{option}: the device does not exist yet; --on-elected is expected to activate it"
            ));
        } else if !has_leftovers {
            match filesystem.check_device() {
                Ok(()) => about.good(format!("{option}: the device exists, and is not mounted")),
                Err(why) => {
                    about.refuse_error(
                        Cause::Host,
                        why.after(format_args!("{option}: ")),
                        super::device::FIND_DISK,
                    );
                }
            }
        }

        let mut about = findings.about(Topic::MountPoint);
        let directory = &filesystem.directory;
        match filesystem.check_directory(&all[..index]) {
            Ok(()) => about.good(format!("the mount point {directory} exists")),
            Err(_) => about.on_value("filesystem", filesystem).refuse(
                Cause::Host,
                format!("{option}: {directory} is not a directory"),
                format!(
                    "Create it on every host: `{}`",
                    shell_line(&["mkdir", "-p", directory])
                ),
            ),
        }
    }
}

/// Finds a filesystem whose storage is unknown until `--on-elected` has run. The default `--io-timeout-ms` and
/// the checks of the storage's settings would then leave it out.
pub(super) fn late_devices(options: &Options, findings: &mut Findings) {
    let has_listed_disks = options
        .named_disks
        .as_ref()
        .is_some_and(|disks| !disks.is_empty());
    if options.on_elected.is_none() || has_listed_disks {
        return;
    }

    for filesystem in options.filesystems() {
        if !Path::new(&filesystem.device).exists() {
            findings.about(Topic::Filesystem).on_value("filesystem", filesystem).hazard(
                Hazard::UnlistedDevice,
                format!(
                    "--filesystem {filesystem}: the device does not exist before --on-elected has run, and no \
                     disk is listed for it, so its storage cannot be checked"
                ),
                "Use --disk (`disk` in a service file) for each disk below it, and connect those at boot",
            );
        }
    }
}

fn addresses(service: &Service, findings: &mut Findings) {
    let mut about = findings.about(Topic::Address);
    for address in &service.addresses {
        match address.check() {
            Ok(()) => about.good(format!("--address {address}: this host can add it")),
            Err(why) => about.on_value("address", address).refuse_error(
                Cause::Host,
                format!("--address {address}: {why}"),
                "Check the address and its interface against `ip address`",
            ),
        }
    }
}

fn user(name: &str, findings: &mut Findings) -> Option<User> {
    let mut about = findings.about(Topic::User);
    let found = User::find(name);
    match &found {
        Ok(_) => about.good(format!("--user {name}: the user exists on this host")),
        Err(why) => about.on("user").refuse_error(
            Cause::Host,
            why.clone().after(format_args!("--user {name}: ")),
            format!(
                "Make sure that `{}` succeeds",
                shell_line(&["getent", "passwd", name])
            ),
        ),
    }
    found.ok()
}

fn group(user: Option<User>, name: &str, findings: &mut Findings) -> Option<User> {
    let mut about = findings.about(Topic::User);
    let found = User::with_group(user, name);
    match &found {
        Ok(_) => about.good(format!("--group {name}: the group exists on this host")),
        Err(why) => about.on("group").refuse_error(
            Cause::Host,
            why.clone().after(format_args!("--group {name}: ")),
            format!(
                "Make sure that `{}` succeeds",
                shell_line(&["getent", "group", name])
            ),
        ),
    }
    found.ok()
}

fn program(options: &Options, service: &ServiceOptions, has_leftovers: bool, findings: &mut Findings) {
    let mut about = findings.about(Topic::Program);
    let filesystems = &service.parts.filesystems;
    match &service.parts.launch {
        Launch::Exec => {
            let Some(program) = service.command.first().map(Path::new) else {
                return;
            };
            let name = program.display();
            if filesystems
                .iter()
                .any(|shared| program.starts_with(&shared.directory))
            {
                about.good(format!(
                    "{name} was not checked, because it is on the shared filesystem"
                ));
            } else if let Some(path) = find_program(program) {
                about.good(format!("{} is executable", path.display()));
            } else {
                let text = format!("{name}: no such program, or not executable");
                about.on("exec").refuse(
                    Cause::Host,
                    text,
                    "Install it on every host, or specify its absolute path",
                );
            }
        }
        Launch::Ocf(ocf) => match find_program(&ocf.path()) {
            Some(path) => about.good(format!("{} is executable", path.display())),
            None => about.on("ocf").refuse(
                Cause::Host,
                format!("--ocf: there is no agent {}", ocf.path().display()),
                "Install the package resource-agents, which provides the common agents",
            ),
        },
        Launch::Unit(name) => unit::examine(options, name, has_leftovers, findings),
    }
}

/// Whether the program gets its own namespaces. Refuses one that needs them and cannot have them.
pub(super) fn has_namespaces(options: &Options, service: &Service, findings: &mut Findings) -> bool {
    // From another pid namespace, systemctl does not reach systemd.
    if matches!(service.launch, Launch::Unit(_)) {
        return false;
    }
    let granted = namespace::are_granted();
    report_namespaces(options, &granted, findings);
    granted.unwrap_or(false)
}

pub fn report_namespaces(options: &Options, granted: &std::io::Result<bool>, findings: &mut Findings) {
    const LACK: &str = "this user is not permitted to create namespaces";
    const AS_ROOT: &str = "Run ostrakon as root, and PROGRAM with --user";

    let mut about = findings.about(Topic::Namespaces);
    match granted {
        Ok(true) => about.good("the program gets its own namespaces"),
        Err(error) => about.refuse(
            Cause::Host,
            format!("cannot create namespaces for PROGRAM: {error}"),
            "Raise the task limit, or free memory",
        ),
        Ok(false) if !options.filesystems().is_empty() => about.on("filesystem").refuse(
            Cause::Host,
            format!("--filesystem: {LACK}, so the mount could outlive the service"),
            AS_ROOT,
        ),
        Ok(false) if options.is_scsi() => about.on("fence").refuse(
            Cause::Host,
            format!("--fence scsi: {LACK}, so processes of PROGRAM could outlive a fenced node"),
            AS_ROOT,
        ),
        Ok(false) if options.is_lease_alone() && !options.is_on_image() => {
            about.on_value("fence", "lease").refuse(
                Cause::Host,
                format!("--fence lease: {LACK}, so processes of PROGRAM could outlive the lease"),
                format!("{AS_ROOT}, or use a fence agent without a lease"),
            )
        }
        Ok(false) => {}
    }
}
