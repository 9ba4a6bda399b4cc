//! Waits until a service is ready, and then runs its periodic health checks. This is a thread of the
//! *steward*, the process that has started the service. It only reports; the node decides what to do.

use std::process::{Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use ostrakon_sys::child;

use super::filesystem_errors::FilesystemErrors;
use super::launch::{Action, success};
use super::notify::NotifySocket;
use super::steward::report;
use super::{Service, User};
use crate::wire::{Condition, Report};

/// Shortest pause between two checks of a service that starts. The pause grows with the wait.
const STARTING_INTERVAL: Duration = Duration::from_millis(20);

/// Reports the condition of the service, for as long as this process lives. In maintenance a failed
/// service is left alone, and may recover.
pub(super) fn watch(service: &Service, notify: Option<&NotifySocket>, errors: &FilesystemErrors) {
    let emit = |condition| report(&Report::Condition(condition));
    while let Err(why) = notify.map_or_else(
        || await_check(service),
        |notify| await_ready_notification(service, notify),
    ) {
        emit(Condition::Failed(format!(
            "not ready after {:?}: {why}",
            service.health.ready_time
        )));
    }
    emit(Condition::Healthy);

    let mut failures = 0;
    while service.is_checked() || !service.filesystems.is_empty() || notify.is_some() {
        thread::sleep(service.health.interval);

        let before = failures;
        let fall = service.health.fall;
        let mut monitored = errors.latest().and_then(|()| monitor(service));
        if notify.is_some_and(|notify| notify.state().has_failed) {
            monitored = Err("the program has sent WATCHDOG=trigger".to_owned());
        }

        let (result, count) = match monitored {
            // These failures are not transient, so one is enough.
            Err(why) => (Err(why), fall),
            Ok(()) => (check(service), before + 1),
        };
        failures = if result.is_ok() { 0 } else { count.min(fall) };

        match result {
            Ok(()) if before == 0 => {}
            Ok(()) => emit(Condition::Healthy),
            Err(why) if failures < fall => emit(Condition::Failing(format!("{why} ({failures} of {fall})"))),
            Err(why) => emit(Condition::Failed(why)),
        }
    }
}

fn await_check(service: &Service) -> Result<(), String> {
    let begun = Instant::now();
    while let Err(why) = check(service) {
        thread::sleep(
            STARTING_INTERVAL
                .max(begun.elapsed() / 20)
                .min(service.health.interval),
        );
        if begun.elapsed() >= service.health.ready_time {
            return Err(why);
        }
    }
    Ok(())
}

fn await_ready_notification(service: &Service, notify: &NotifySocket) -> Result<(), String> {
    let begun = Instant::now();
    loop {
        let state = notify.state();
        if state.is_ready {
            return Ok(());
        }
        if begun.elapsed() >= service.health.ready_time
            && state.needs_until.is_none_or(|until| Instant::now() >= until)
        {
            let status = state.status.map(|status| format!("; its status is: {status}"));
            return Err(format!(
                "the program has not sent READY=1{}",
                status.unwrap_or_default()
            ));
        }
        thread::sleep(STARTING_INTERVAL);
    }
}

/// Asks the OCF agent or systemd whether the program runs. Always succeeds for a foreground program.
fn monitor(service: &Service) -> Result<(), String> {
    let action = Action::Monitor(service.health.interval);
    let ended = run_action(service, action, || false);
    let result = ended.and_then(|status| service.launch.check_status(action, status));
    result.map_err(|why| format!("the program is not running: its monitor action {why}"))
}

/// Runs the operator's health check command, if there is one.
fn check(service: &Service) -> Result<(), String> {
    let Some(line) = &service.health.check else {
        return Ok(());
    };
    let mut command = User::command(service.user.as_ref(), "/bin/sh")?;
    command.args(["-c", line]).stdout(Stdio::null());
    run_within(command, service.health.check_time, || false)
        .and_then(success)
        .map_err(|why| format!("the check {why}"))
}

/// Runs an action through the OCF agent or systemd, with that action's timeout.
pub(super) fn run_action(
    service: &Service,
    action: Action,
    is_interrupted: impl FnMut() -> bool,
) -> Result<ExitStatus, String> {
    let usual = match action {
        Action::Start => service.health.ready_time,
        Action::Monitor(_) => service.health.check_time,
        Action::Stop => service.stop_time,
    };
    let time = service.launch.time(action, usual);
    let command = service.launch.command(action, time);
    command.map_or(Ok(ExitStatus::default()), |command| {
        run_within(command, time, is_interrupted)
    })
}

/// Runs a command, and kills it with all its children if it takes too long. If `is_interrupted`,
/// only the command itself is killed.
pub(super) fn run_within(
    command: Command,
    time: Duration,
    is_interrupted: impl FnMut() -> bool,
) -> Result<ExitStatus, String> {
    let status =
        child::status(command, time, is_interrupted).map_err(|error| format!("cannot be run: {error}"))?;
    status.ok_or(format!("took longer than {time:?}"))
}
