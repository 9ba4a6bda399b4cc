//! Waits until a service is ready, and then checks it again and again.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::process::{Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fd::AsFd;
use tempfile::TempDir;

use super::filesystem_errors::FilesystemErrors;
use super::launch::{Action, success};
use super::steward::report;
use super::{Service, User};
use crate::program::wire::{Condition, Report};
use crate::sys::child;

/// Shortest pause between two checks of a service that starts. The pause grows with the wait.
const STARTING_INTERVAL: Duration = Duration::from_millis(20);

/// The socket to which a program reports that it is ready.
pub(super) struct NotifySocket(UnixDatagram);

impl NotifySocket {
    /// Makes a socket that only this user can reach, and names it in the environment of the
    /// program. The socket's folder is removed when it is dropped.
    pub(super) fn offer_to(program: &mut Command, user: Option<&User>) -> io::Result<(Self, TempDir)> {
        let private = Permissions::from_mode(0o700);
        let folder = tempfile::Builder::new()
            .prefix("ostrakon-")
            .permissions(private)
            .tempdir()?;
        let path = folder.path().join("notify");
        let socket = UnixDatagram::bind(&path)?;
        for path in [&path, folder.path()] {
            std::os::unix::fs::chown(path, user.map(|user| user.uid), None)?;
        }
        program.env("NOTIFY_SOCKET", path);
        Ok((Self(socket), folder))
    }

    /// Takes the next message, and returns whether the program says in it that it is ready.
    fn says_ready(&self) -> bool {
        let mut text = [0; 4096];
        let length = self.0.recv(&mut text).unwrap_or(0);
        text[..length]
            .split(|&byte| byte == b'\n')
            .any(|line| line == b"READY=1")
    }
}

/// Reports the condition of the service, for as long as this process lives. In maintenance a failed
/// service is left alone, and may recover.
pub(super) fn watch(service: &Service, notify: Option<NotifySocket>, errors: &FilesystemErrors) {
    let tell = |condition| report(&Report::Condition(condition));
    while let Err(why) = await_readiness(service, notify.as_ref()) {
        tell(Condition::Failed(format!(
            "not ready after {:?}: {why}",
            service.health.ready_time
        )));
    }
    // The program would hang if it filled a socket that nobody reads.
    drop(notify);
    tell(Condition::Healthy);
    let mut failures = 0;
    while service.is_checked() || !service.filesystems.is_empty() {
        thread::sleep(service.health.interval);
        let (before, fall) = (failures, service.health.fall);
        let (result, count) = match errors.latest().and_then(|()| monitor(service)) {
            // These failures do not pass by themselves, so one is enough.
            Err(why) => (Err(why), fall),
            Ok(()) => (check(service), before + 1),
        };
        failures = if result.is_ok() { 0 } else { count.min(fall) };
        match result {
            Ok(()) if before == 0 => {}
            Ok(()) => tell(Condition::Healthy),
            Err(why) if failures < fall => tell(Condition::Failing(format!("{why} ({failures} of {fall})"))),
            Err(why) => tell(Condition::Failed(why)),
        }
    }
}

fn await_readiness(service: &Service, notify: Option<&NotifySocket>) -> Result<(), String> {
    let begun = Instant::now();
    loop {
        let left = service.health.ready_time.saturating_sub(begun.elapsed());
        let why = match notify {
            Some(notify) if is_readable(&notify.0, left) && notify.says_ready() => return Ok(()),
            Some(_) => "the program has not sent READY=1".to_owned(),
            None => match check(service) {
                Ok(()) => return Ok(()),
                Err(why) => {
                    thread::sleep(
                        STARTING_INTERVAL
                            .max(begun.elapsed() / 20)
                            .min(service.health.interval),
                    );
                    why
                }
            },
        };
        if begun.elapsed() >= service.health.ready_time {
            return Err(why);
        }
    }
}

fn monitor(service: &Service) -> Result<(), String> {
    let action = Action::Monitor(service.health.interval);
    let ended = act(service, action, || false);
    let result = ended.and_then(|status| service.launch.judge(action, status));
    result.map_err(|why| format!("the program does not run: its monitor {why}"))
}

fn check(service: &Service) -> Result<(), String> {
    let Some(line) = &service.health.check else {
        return Ok(());
    };
    let mut command = User::command(service.user.as_ref(), "/bin/sh");
    command.args(["-c", line]).stdout(Stdio::null());
    run_within(command, service.health.check_time, || false)
        .and_then(success)
        .map_err(|why| format!("the check {why}"))
}

/// Has the agent or systemd carry out an action.
pub(super) fn act(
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

fn is_readable(file: impl AsFd, time: Duration) -> bool {
    let begun = Instant::now();
    let poll = || {
        let left = Timespec::try_from(time.saturating_sub(begun.elapsed())).ok();
        rustix::event::poll(&mut [PollFd::new(&file, PollFlags::IN)], left.as_ref())
    };
    rustix::io::retry_on_intr(poll).is_ok_and(|ready| ready > 0)
}
