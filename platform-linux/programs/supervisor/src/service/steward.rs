//! The *steward*: the process that mounts a service's filesystems, adds its addresses, starts its
//! program, and checks its health. When it exits, its parent, the *supervisor*, kills its remaining
//! descendants.
//!
//! Its stdin is the supervisor's socket to the node, to which it only writes reports. SIGTERM asks it to
//! stop the program. It outlives the program's last process, so that the filesystems are watched until then.

use std::ffi::OsString;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use ostrakon_sys::kernel;
use rustix::net::SendFlags;
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH};
use signal_hook::iterator::Signals;

use super::filesystem::{self, Filesystem};
use super::filesystem_errors::FilesystemErrors;
use super::foreground::Foreground;
use super::health::{self, run_action};
use super::launch::Action;
use super::notify::NotifySocket;
use super::{Launch, Ready, Service, StampCheck, StampOutcome, User, conflict};
use crate::ProcessSettings;
use crate::wire::{Condition, Report};

/// Exit code if the service could not be started.
const FAILED: u8 = 1;

/// Runs as steward with the arguments after [`super::STEWARD_ARGUMENT`]. Returns the exit code of
/// the program.
pub fn run(mut arguments: impl Iterator<Item = OsString>) -> u8 {
    let Some(supervisor) = arguments
        .next()
        .and_then(|number| kernel::take_passed_descriptor(&number))
    else {
        return FAILED;
    };

    let service = serde_json::from_str(&std::env::var(super::SERVICE_VARIABLE).unwrap_or_default());
    let served = service
        .map_err(|error| error.to_string())
        .and_then(|service| serve(&service, &supervisor.into(), arguments));
    served.unwrap_or_else(|why| {
        report(&Report::Failed(why));
        FAILED
    })
}

pub(super) fn report(report: &Report) {
    // Fails if the node is gone. The supervisor then kills this process.
    let _ = rustix::net::send(
        rustix::stdio::stdin(),
        format!("{report}\n").as_bytes(),
        SendFlags::NOSIGNAL,
    );
}

fn serve(
    service: &Service,
    supervisor: &UnixStream,
    program: impl Iterator<Item = OsString>,
) -> Result<u8, String> {
    let signals = Signals::new([SIGCHLD, SIGHUP, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH]);
    let mut signals = signals.map_err(|error| format!("cannot install signal handlers: {error}"))?;

    let prepared = prepare(service);
    // Look for a stop request before the result: the SIGTERM has also reached `mount`, and the failure that
    // it causes there is not the service's.
    if signals.pending().any(|signal| signal == SIGTERM) {
        report(&Report::Stopped);
        return Ok(0);
    }
    prepared?;

    match service.launch {
        Launch::Exec => run_in_foreground(service, supervisor, program, signals),
        Launch::Ocf(_) | Launch::Unit(_) => run_by_agent(service, signals),
    }
}

/// Ends the steward from any thread. The supervisor then kills the other processes.
fn fail(why: String) -> ! {
    report(&Report::Failed(why));
    std::process::exit(FAILED.into())
}

/// Fails the service unless the result is dropped within the mount timeout. Besides `mount` itself, any
/// disk read or `stat` of a mount point can hang.
fn limit_preparation(service: &Service) -> Result<mpsc::Sender<()>, String> {
    let (in_progress, ended) = mpsc::channel();
    let time = service.mount_time();
    let devices: Vec<_> = service.filesystems.iter().map(|each| &*each.device).collect();
    let step = match &devices[..] {
        [] => "preparing the service".to_owned(),
        devices => format!("mounting {}", devices.join(", ")),
    };

    thread::Builder::new()
        .spawn(move || fail_unless_ended(&ended, time, &step))
        .map_err(|error| format!("cannot create the filesystem monitor thread: {error}"))?;
    Ok(in_progress)
}

fn fail_unless_ended(ended: &mpsc::Receiver<()>, time: Duration, step: &str) {
    if ended.recv_timeout(time) == Err(RecvTimeoutError::Timeout) {
        fail(format!(
            "{step} took longer than {time:?}. Check the disks, or raise ready-timeout"
        ));
    }
}

/// Mounts and stamps the filesystems, and adds the addresses.
fn prepare(service: &Service) -> Result<(), String> {
    let _in_progress = limit_preparation(service)?;
    filesystem::mount_all(service.private_filesystems())?;
    crate::reenter_working_dir()?;

    // A unit's filesystems were mounted on the host by a hook. Keeping them open makes `umount` fail.
    let launch = service.launch.clone();
    let mut held = Vec::new();
    if let Launch::Unit(_) = launch {
        held = service
            .filesystems
            .iter()
            .map(Filesystem::hold)
            .collect::<Result<_, _>>()?;
    }

    stamp_filesystems(service)?;
    filesystem::watch(&service.filesystems, move |why| {
        // An orderly stop would let the program write to the local disk. The supervisor kills every
        // program but a unit.
        launch.kill_unit();
        drop(held);
        fail(why)
    })?;

    for address in &service.addresses {
        address
            .add()
            .map_err(|error| format!("address {address} cannot be added: {error}"))?;
    }
    conflict::watch(&service.addresses)
        .map_err(|error| format!("cannot create the address monitor thread: {error}"))?;

    report(&Report::Prepared);
    Ok(())
}

fn stamp_filesystems(service: &Service) -> Result<(), String> {
    let Some((check, term)) = StampCheck::inherited() else {
        return Ok(());
    };
    let outcome = check.run(term, &service.filesystems);
    report(&Report::Stamp(outcome.clone()));

    match outcome {
        StampOutcome::Stamped(stamp, stamped) => check
            .keep_renewing(stamp, &service.filesystems, &stamped, |renewal| {
                report(&Report::Stamp(renewal))
            })
            .map_err(|error| format!("cannot renew the stamp of the filesystems: {error}")),
        StampOutcome::Refused(why) => Err(why),
        StampOutcome::Renewed(..) | StampOutcome::Erased(_) => unreachable!("a start renews nothing"),
    }
}

fn run_in_foreground(
    service: &Service,
    supervisor: &UnixStream,
    mut program: impl Iterator<Item = OsString>,
    mut signals: Signals,
) -> Result<u8, String> {
    let Some(name) = program.next() else {
        // The service consists only of IP addresses.
        watch_health(service, None)?;
        signals.forever().find(|&signal| signal == SIGTERM);
        return Ok(0);
    };

    let mut command = User::command(service.user.as_ref(), name)?;
    let uid = service
        .user
        .as_ref()
        .map_or(rustix::process::getuid().as_raw(), |user| user.uid);
    let offered = if service.health.ready == Ready::Notify {
        let offered = NotifySocket::offer_to(&mut command, uid);
        Some(offered.map_err(|error| format!("cannot create NOTIFY_SOCKET: {error}"))?)
    } else {
        None
    };
    let (notify, _socket_dir) = offered.unzip();

    let child = command
        .args(program)
        .process_group(0)
        .spawn()
        .map_err(|error| error.to_string())?;
    let errors = watch_health(service, notify.clone())?;

    let stop_signal = ProcessSettings::inherited().stop_signal(service);
    let mut foreground = Foreground::new(signals, stop_signal.signal());
    let ending = foreground.wait(child, notify.as_deref());
    let code = ending.map_err(|error| error.to_string())?.exit_code();

    // The supervisor must inspect the remaining processes before they end, so wait for its response.
    let mut supervisor = supervisor;
    if supervisor.write_all(&[code]).is_ok() && supervisor.read_exact(&mut [0]).is_ok() {
        foreground.stop_remainder(&errors);
    }
    Ok(code)
}

/// Starts the program through an OCF agent or systemd, and stops it on SIGTERM. The stop also runs after
/// a failed start, because that may have started something.
fn run_by_agent(service: &Service, mut signals: Signals) -> Result<u8, String> {
    let mut stop_requested = false;
    // An open agent is an OCF agent that may act outside the namespaces, where a kill would not undo its
    // start. So a stop request does not interrupt its start action.
    let may_escape = service.launch.is_open_agent();
    let start = run_action(service, Action::Start, || {
        stop_requested |= signals.pending().any(|signal| signal == SIGTERM);
        stop_requested && !may_escape
    });
    // Only an action that has exited by itself has an exit code.
    let is_start_over = start.as_ref().is_ok_and(|status| status.code().is_some());
    let started = check_action(service, Action::Start, start).and_then(|()| {
        report(&Report::Condition(Condition::Launched));
        watch_health(service, None).map(drop)
    });

    if started.is_ok() && !stop_requested {
        signals.forever().find(|&signal| signal == SIGTERM);
    }

    let stopped = check_action(service, Action::Stop, run_action(service, Action::Stop, || false));
    report(&match stopped {
        Err(why) => Report::NotStopped(why),
        Ok(()) if is_start_over || !may_escape => Report::Stopped,
        Ok(()) => {
            Report::NotStopped("the program's start action was killed, and may still take effect".to_owned())
        }
    });

    if stop_requested {
        Ok(0)
    } else {
        started.map(|()| 0)
    }
}

fn check_action(service: &Service, action: Action, ended: Result<ExitStatus, String>) -> Result<(), String> {
    let result = ended.and_then(|status| service.launch.check_status(action, status));
    result.map_err(|why| format!("the program's {} action {why}", action.verb()))
}

fn watch_health(service: &Service, notify: Option<Arc<NotifySocket>>) -> Result<FilesystemErrors, String> {
    let service = service.clone();
    FilesystemErrors::watch(service.filesystems.clone(), service.health.interval)
        .and_then(|errors| {
            let shared = errors.clone();
            thread::Builder::new().spawn(move || health::watch(&service, notify.as_deref(), &shared))?;
            Ok(errors)
        })
        .map_err(|error| format!("cannot create the health check thread: {error}"))
}
