//! The steward: starts the parts of a service in order, and stops its program.
//!
//! The steward's standard input is the supervisor's connection to the mount. The steward only
//! writes reports to it. SIGTERM asks the steward to stop.

use std::ffi::OsString;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::ExitStatus;
use std::thread;

use rustix::net::SendFlags;
use rustix::process::{Pid, Signal};
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGKILL, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH};
use signal_hook::iterator::Signals;

use super::filesystem::{self, Filesystem};
use super::filesystem_errors::FilesystemErrors;
use super::health::{self, NotifySocket, act};
use super::launch::Action;
use super::{Launch, Ready, Service, User};
use crate::program::wire::{Condition, Ending, Report};

/// Exit code if the service could not be started.
const FAILED: u8 = 1;

/// Runs as steward with the arguments after [`super::STEWARD_ARGUMENT`]. Returns the exit code of
/// the program.
pub fn run(arguments: impl Iterator<Item = OsString>) -> u8 {
    let service = serde_json::from_str(&std::env::var(super::SERVICE_VARIABLE).unwrap_or_default());
    let served = service
        .map_err(|error| error.to_string())
        .and_then(|service| serve(&service, arguments));
    if served == Ok(Ending::Signal(SIGKILL).exit_code()) {
        // The log then names the signal, which may have come from the out-of-memory killer.
        let _ = signal_hook::low_level::raise(SIGKILL);
    }
    served.unwrap_or_else(|why| {
        report(&Report::Failed(why));
        FAILED
    })
}

pub(super) fn report(report: &Report) {
    // Fails if the mount is gone. The supervisor then kills this process.
    let _ = rustix::net::send(
        rustix::stdio::stdin(),
        format!("{report}\n").as_bytes(),
        SendFlags::NOSIGNAL,
    );
}

fn serve(service: &Service, program: impl Iterator<Item = OsString>) -> Result<u8, String> {
    let signals = Signals::new([SIGCHLD, SIGHUP, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH]);
    let mut signals = signals.map_err(|error| format!("cannot listen to signals: {error}"))?;
    let prepared = prepare(service);
    // The signal has also reached `mount`, which then fails.
    if signals.pending().any(|signal| signal == SIGTERM) {
        report(&Report::Stopped);
        return Ok(0);
    }
    prepared?;
    match service.launch {
        Launch::Exec => run_in_foreground(service, program, signals),
        Launch::Ocf(_) | Launch::Unit(_) => run_by_agent(service, signals),
    }
}

/// Mounts the filesystems, and adds the addresses.
fn prepare(service: &Service) -> Result<(), String> {
    filesystem::mount_all(service.private_filesystems())?;
    crate::program::enter_folder_anew()?;
    let (launch, mut held) = (service.launch.clone(), Vec::new());
    if let Launch::Unit(_) = launch {
        held = service
            .filesystems
            .iter()
            .map(Filesystem::hold)
            .collect::<Result<_, _>>()?;
    }
    filesystem::watch(&service.filesystems, move |why| {
        // An orderly stop would let the program write to the local disk. The supervisor kills every
        // program but a unit.
        launch.kill_unit();
        drop(held);
        report(&Report::Failed(why));
        std::process::exit(FAILED.into())
    })?;
    for address in &service.addresses {
        address
            .add()
            .map_err(|error| format!("address {address} cannot be added: {error}"))?;
    }
    report(&Report::Prepared);
    Ok(())
}

fn run_in_foreground(
    service: &Service,
    mut program: impl Iterator<Item = OsString>,
    mut signals: Signals,
) -> Result<u8, String> {
    let mut command = User::command(service.user.as_ref(), program.next().unwrap_or_default());
    let offer = || NotifySocket::offer_to(&mut command, service.user.as_ref());
    let notify = (service.health.ready == Ready::Notify).then(offer).transpose();
    let (notify, _folder) = notify
        .map_err(|error| format!("no socket for NOTIFY_SOCKET: {error}"))?
        .unzip();
    let mut child = command
        .args(program)
        .process_group(0)
        .spawn()
        .map_err(|error| error.to_string())?;
    watch_health(service, notify)?;
    // Only this thread collects the child, so the pid cannot belong to another process.
    let pid = Pid::from_child(&child);
    loop {
        if let Some(status) = child.try_wait().map_err(|error| error.to_string())? {
            let ending = status
                .signal()
                .map(Ending::Signal)
                .or(status.code().map(Ending::Code));
            return Ok(ending.map_or(FAILED, Ending::exit_code));
        }
        for signal in signals.wait().filter(|&signal| signal != SIGCHLD) {
            let _ = match Signal::from_named_raw(signal) {
                Some(other) if signal != SIGTERM => rustix::process::kill_process(pid, other),
                _ => rustix::process::kill_process_group(pid, service.stop_signal.signal()),
            };
        }
    }
}

/// The agent is also asked to stop after a failed start, because that may have started something.
fn run_by_agent(service: &Service, mut signals: Signals) -> Result<u8, String> {
    let (mut stops, is_open) = (false, service.launch.is_open_agent());
    let start = act(service, Action::Start, || {
        stops |= signals.pending().any(|signal| signal == SIGTERM);
        stops && !is_open
    });
    let is_start_over = start.as_ref().is_ok_and(|status| status.code().is_some());
    let started = judge(service, Action::Start, start).and_then(|()| {
        report(&Report::Condition(Condition::Launched));
        watch_health(service, None)
    });
    if started.is_ok() && !stops {
        signals.forever().find(|&signal| signal == SIGTERM);
    }
    let stopped = judge(service, Action::Stop, act(service, Action::Stop, || false));
    report(&match stopped {
        Err(why) => Report::Left(why),
        Ok(()) if is_start_over || !is_open => Report::Stopped,
        Ok(()) => Report::Left("the start of the program was killed, and may still take effect".to_owned()),
    });
    if stops { Ok(0) } else { started.map(|()| 0) }
}

fn judge(service: &Service, action: Action, ended: Result<ExitStatus, String>) -> Result<(), String> {
    let result = ended.and_then(|status| service.launch.judge(action, status));
    result.map_err(|why| format!("the {} of the program {why}", action.verb()))
}

fn watch_health(service: &Service, notify: Option<NotifySocket>) -> Result<(), String> {
    let service = service.clone();
    FilesystemErrors::watch(service.filesystems.clone(), service.health.interval)
        .and_then(|errors| thread::Builder::new().spawn(move || health::watch(&service, notify, &errors)))
        .map(drop)
        .map_err(|error| format!("no thread for the checks: {error}"))
}
