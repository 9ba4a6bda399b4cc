//! `ostrakon mount` as a library call, for a voter that runs a durable application.

use std::ffi::OsString;
use std::process::ExitCode;

use ostrakon_core::durable::{Application, Spec};
use ostrakon_daemon::node::OwnApplication;
use ostrakon_host::application::shutdown;
use ostrakon_sys::kernel;

use super::{Exit, forbid_core_dumps, mount_voter, panic};

/// Runs a voter that serves `application` while it leads, until a signal stops it.
///
/// It has the arguments, preflight checks, fences, events, signals and exit codes of `ostrakon mount`. Like
/// that command, it locks the process's memory, disables core dumps, and aborts if any thread panics. Only a
/// panic in [`Application::apply`] is logged instead, and fails its request with `Rejected(u16::MAX)`.
///
/// If its stop takes more than 2 s, it ends this process's connections to the volume, for which it may be
/// waiting. Call it once, and exit with its result. The exit waits up to 2 s for fenced clients to begin their
/// close, and 10 s more for its end.
pub fn run_voter(
    spec: Spec,
    application: impl Application + 'static,
    arguments: impl IntoIterator<Item: Into<OsString>>,
) -> ExitCode {
    let mut line: Vec<OsString> = vec!["ostrakon".into(), "mount".into()];
    line.extend(arguments.into_iter().map(Into::into));
    let result = run(OwnApplication::new(spec, application), line);
    shutdown::finish();
    result.unwrap_or_else(ExitCode::from)
}

fn run(application: OwnApplication, line: Vec<OsString>) -> Result<ExitCode, Exit> {
    panic::abort_on_panic();
    kernel::keep_exit_codes();
    forbid_core_dumps()?;
    mount_voter(line, application)
}
