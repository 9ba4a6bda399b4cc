//! Preflight checks of the service's environment on this host: privileges, tools, health checks
//! and address conflicts.

use ostrakon_fence::FenceEffect;
use ostrakon_supervisor::service::Launch;

use crate::setup::{Findings, Hazard, Level, Options, Setup, Topic, commands};

/// Checks that the service cannot keep running after this host is fenced.
pub(super) fn reach_of_fence(options: &Options, findings: &mut Findings) {
    const POWER: &str = "Use a fence agent that powers the host off";
    let service = options.service.as_ref();
    let mut about = findings.about(Topic::FenceAgent);
    // A systemd unit, or an OCF resource that is not contained, runs outside ostrakon's namespaces. So it
    // can outlive the node, and a fence that only cuts off the storage does not stop it.
    let outlives =
        options.unit().is_some() || service.is_some_and(|service| service.parts.launch.is_open_agent());

    for agent in options.agents() {
        if agent.is_kill() && !options.is_on_image() {
            // `fence-kill` only kills local processes. That suffices if the volume is on loop devices, which
            // no other host can have.
            let is_shared = super::paths::below(&options.root, [options.device.clone()])
                .iter()
                .any(|disk| !disk.name().starts_with("loop"));
            about.risk_if(is_shared, "ostrakon fence-kill cannot fence another host", POWER);
        } else if outlives && agent.effect() == FenceEffect::Storage {
            about.hazard(
                Hazard::StorageFence,
                format!("the unit or OCF resource keeps running after {agent} cuts off its disk access"),
                POWER,
            );
        }
    }

    if let Some(client) =
        service.and_then(|service| commands::daemon_client(&service.command, &service.process.environment))
    {
        findings.about(Topic::Program).hazard(
            Hazard::DaemonClient,
            format!(
                "{} starts the service through a daemon, so ostrakon cannot stop it",
                client.name
            ),
            "Start the service in a systemd unit, and use --unit. See docs/services.md#containers",
        );
    }
}

/// Warns about missing privileges. Startup reports these with its own messages.
pub(super) fn privileges(setup: &Setup, findings: &mut Findings) {
    let options = &setup.options;
    let mut about = findings.about(Topic::Rights);
    if options.unit().is_none() && setup.program.as_ref().is_some_and(|program| !program.namespaces) {
        about.warn(
            "PROGRAM has no namespaces of its own, so its child processes could outlive it",
            "Run ostrakon as root, and PROGRAM with --user",
        );
    }

    if let Some(why) = options.disks().blind_spot()
        && options.has_workload()
    {
        about.warn_error(why, "Run ostrakon as root");
    }
}

/// Checks that the programs that mount and unmount the filesystems are installed.
pub(in crate::setup) fn tools(options: &Options, findings: &mut Findings) {
    if options.filesystems().is_empty() {
        return;
    }

    let lacks = |tool| options.root.program(tool).is_none();
    let mut about = findings.about(Topic::Program);
    if lacks("mount") {
        about.no_failover(
            "the mount command is missing, and is needed to start the service",
            "Install the package mount",
        );
    }

    for (tool, package) in [("findmnt", "util-linux"), ("fuser", "psmisc")] {
        if options.unit().is_some() && lacks(tool) {
            about.risk(
                format!("{tool} is missing, and is needed to stop the service"),
                format!("Install the package {package}"),
            );
        }
    }
}

/// Checks that the programs in the hooks and the health check exist.
pub(super) fn commands(options: &Options, findings: &mut Findings) {
    let service = options.service.as_ref();
    let mut about = findings.about(Topic::Program);
    let hooks = [
        ("--on-elected", &options.on_elected),
        ("--on-deposed", &options.on_deposed),
        ("--on-connected", &options.on_connected),
    ];

    for (option, line) in hooks
        .into_iter()
        .chain(service.map(|service| ("--check", &service.parts.health.check)))
    {
        // Check only plain absolute paths: anything else may be a shell builtin.
        let first = line
            .as_deref()
            .and_then(|line| shlex::Shlex::new(line).next())
            .unwrap_or_default();
        let is_path = first.starts_with('/')
            && first
                .chars()
                .all(|sign| sign.is_alphanumeric() || "/._-".contains(sign));
        // A program on one of the service's filesystems is not visible until that is mounted.
        let is_shared = options
            .filesystems()
            .iter()
            .any(|shared| first.starts_with(&shared.directory));

        if is_path && !is_shared && ostrakon_supervisor::find_program(first.as_ref()).is_none() {
            // A hook or a unit may mount it from a data disk.
            let may_appear = options.named_disks.iter().flatten().next().is_some();
            about.add(
                if may_appear { Level::Warning } else { Level::Risk },
                format!("{option}: {first} is not an executable program on this host"),
                Some("Install it on every host, and make it executable".to_owned()),
            );
        }
    }
}

pub(super) fn health(options: &Options, findings: &mut Findings) {
    let Some(service) = &options.service else { return };
    let mut about = findings.about(Topic::Program);
    if service
        .parts
        .health
        .check
        .as_ref()
        .is_some_and(|line| line.trim().is_empty())
    {
        about.on("check").warn(
            "--check is empty, so the service always counts as healthy",
            "Specify a command, or remove the option",
        );
    }

    let Launch::Ocf(ocf) = &service.parts.launch else {
        return;
    };
    let advised = match ocf.advised_timeouts() {
        Ok(advised) => advised,
        Err(_) if !ocf.path().exists() => return,
        Err(why) => {
            return about.on("ocf").warn(
                format!("--ocf: the agent recommends no timeouts, because its meta-data {why}"),
                "Set ready-timeout and stop-timeout explicitly",
            );
        }
    };

    for (option, given, advised) in [
        ("--ready-timeout-ms", ocf.timeouts.start, advised.start),
        ("--check-timeout-ms", ocf.timeouts.monitor, advised.monitor),
        ("--stop-timeout-ms", ocf.timeouts.stop, advised.stop),
    ] {
        if let Some((given, advised)) = given.zip(advised).filter(|(given, advised)| given < advised) {
            about.on(option).warn(
                format!("{option} is {given:?}, but the agent recommends at least {advised:?}"),
                "Remove this option",
            );
        }
    }
}

/// Warns if another machine has a floating IP. Call it only while there is no leader, which would have it
/// too.
pub(in crate::setup) fn address_conflicts(options: &Options, findings: &mut Findings) {
    for address in options
        .service
        .iter()
        .flat_map(|service| &service.parts.addresses)
    {
        if let Ok(Some(rival)) = address.conflicting_mac() {
            findings.about(Topic::Address).on_value("address", address).warn(
                format!("--address {address}: the machine {rival} already uses this address"),
                "Remove the address there, or choose a free one",
            );
        }
    }
}

pub(super) fn metrics(options: &Options, findings: &mut Findings) {
    if let Some(path) = options
        .metrics_file
        .as_ref()
        .filter(|path| path.extension().is_none_or(|end| end != "prom"))
    {
        findings.about(Topic::Files).on("metrics-file").warn(
            format!(
                "--metrics-file {}: node_exporter ignores this file name",
                path.display()
            ),
            format!("Rename it to {}", path.with_extension("prom").display()),
        );
    }
}
