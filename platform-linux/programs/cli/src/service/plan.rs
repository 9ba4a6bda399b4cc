//! The plan that `ostrakon check` prints for a service: how `ostrakon run` would start, monitor, stop and
//! fence it. This module only formats text.

use humantime::format_duration;
use ostrakon_fence::coverage::Silencing;
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::untrusted::{printable_lines, shell_line};
use ostrakon_placement::Policy;
use ostrakon_supervisor::service::{Health, Launch, Ready};
use ostrakon_supervisor::{OnExit, ProcessSettings, ProgramOptions};
use ostrakon_sys::leftovers::Disks;

pub(crate) fn describe(
    options: &ProgramOptions,
    policy: &Policy,
    silencing: Silencing,
    process: &ProcessSettings,
) -> String {
    let service = &options.service;
    let mut steps = vec!["make sure that the previous leader can no longer write".to_owned()];
    steps.extend(
        service
            .filesystems
            .iter()
            .map(|filesystem| shell_line(&filesystem.mount_command())),
    );
    steps.extend(
        service
            .addresses
            .iter()
            .map(|address| format!("add and announce {address}")),
    );
    if options.has_program() {
        steps.push(start(options));
    }
    steps.extend(readiness(&service.health));

    let mut lines = vec![format!(
        "When {} is elected on {}, it will:",
        policy.node,
        options.device.display()
    )];
    lines.extend(
        (1..)
            .zip(steps)
            .map(|(number, step)| format!("  {number}. {step}")),
    );
    lines.extend([
        format!("Stop:     {}", stop(options, process)),
        format!("Health:   {}", health(options)),
        format!("Failure:  {}", failure(options.on_exit, policy)),
        format!("Hosts:    {}", preference(policy)),
        format!("Disks:    {}", disks(&options.disks)),
        format!("Fence:    {silencing}: {}", silencing.row()),
    ]);
    printable_lines(lines)
}

fn start(options: &ProgramOptions) -> String {
    let words: Vec<_> = options
        .command
        .iter()
        .map(|word| word.to_string_lossy())
        .collect();
    match (&options.service.launch, &options.service.user) {
        (Launch::Exec, None) => format!("start {}", shell_line(&words)),
        (Launch::Exec, Some(user)) => format!("start, as {}: {}", user.name, shell_line(&words)),
        (Launch::Ocf(ocf), _) => {
            let time = format_duration(ocf.timeouts.start.unwrap_or(options.service.health.ready_time));
            format!("start the agent {}, within {time}", ocf.path().display())
        }
        (Launch::Unit(unit), _) => format!("start the unit {unit}"),
    }
}

fn readiness(health: &Health) -> Option<String> {
    let sign = match health.ready {
        Ready::Notify => "READY=1",
        Ready::Check => health
            .check
            .as_ref()
            .map(|_| "the first successful health check")?,
    };
    Some(format!(
        "wait for {sign}, for at most {}",
        format_duration(health.ready_time)
    ))
}

fn stop(options: &ProgramOptions, process: &ProcessSettings) -> String {
    if !options.has_program() {
        return "the addresses are removed".to_owned();
    }

    let how = match options.service.launch {
        Launch::Exec => process.stop_signal(&options.service).to_string(),
        Launch::Ocf(_) | Launch::Unit(_) => "its stop action".to_owned(),
    };
    let time = format_duration(options.service.stop_time);
    let then = if options.service.private_filesystems().is_empty() {
        "this host is fenced"
    } else {
        "it is killed, and this host is fenced unless its filesystems are then unmounted and no share is writable"
    };
    format!("in reverse order, with {how}. If the program needs more than {time}, {then}")
}

fn health(options: &ProgramOptions) -> String {
    let Health {
        check,
        interval,
        fall,
        ..
    } = &options.service.health;
    let interval = format_duration(*interval);
    let check = check.as_ref().map(|check| {
        format!("`{check}` every {interval}; {fall} failed checks in a row count as a service failure")
    });
    let monitor =
        (options.service.launch != Launch::Exec).then(|| format!("its monitor action every {interval}"));
    let all: Vec<_> = monitor.into_iter().chain(check).collect();

    if !all.is_empty() {
        all.join(", and ")
    } else if options.command.is_empty() {
        "no check".to_owned()
    } else {
        "no check, so a hung program is not detected".to_owned()
    }
}

fn failure(on_exit: OnExit, policy: &Policy) -> String {
    let action = match on_exit {
        OnExit::Resign => "another host takes over",
        OnExit::Restart => "this host restarts the service",
        OnExit::Leave => "this host leaves the cluster",
    };
    let time = clock::std_duration(policy.failure_time);
    match policy.failure_limit {
        None => format!("{action}, with no failure limit"),
        Some(limit) => format!(
            "{action}. After {limit} failures the service is banned from this host for {}, unless no other \
             host is left",
            format_duration(time)
        ),
    }
}

fn preference(policy: &Policy) -> String {
    let list = policy.preferred.join(", ");
    let node = &policy.node;
    match (policy.preferred.is_empty(), policy.preferred.contains(node)) {
        (true, _) => "any host may take over".to_owned(),
        (false, true) => format!("preferred in this order: {list}"),
        (false, false) => {
            format!("preferred in this order: {list}. This host is {node}, and comes after them")
        }
    }
}

fn disks(disks: &Disks) -> String {
    match disks {
        Disks::All => {
            "every disk of this host is checked at each start and stop. List the shared disks with \
             --disk"
                .to_owned()
        }
        Disks::Named(named) if named.is_empty() => "the service writes to no shared disk".to_owned(),
        Disks::Named(named) => {
            let names: Vec<_> = named.iter().map(|disk| disk.display().to_string()).collect();
            format!("the service writes to no shared disk except {}", names.join(", "))
        }
    }
}
