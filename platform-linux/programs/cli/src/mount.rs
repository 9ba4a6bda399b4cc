//! The common body of `ostrakon mount` and `ostrakon run`: runs the preflight checks and the node, and
//! maps the node's outcome to an exit code.

use std::process::ExitCode;

use ostrakon_daemon::node::{self, Outcome, OwnApplication};
use ostrakon_daemon::setup::{Failure, Options};
use ostrakon_host::application::report_before_refusal;

use super::Exit;
use super::service::file::ServiceFile;

pub(super) fn run(options: Options, file: &ServiceFile) -> ExitCode {
    run_with(options, file, None)
}

pub(super) fn run_with(
    options: Options,
    file: &ServiceFile,
    application: Option<OwnApplication>,
) -> ExitCode {
    let device = options.device.clone();
    let outcome = match node::prepare(options) {
        Ok(prepared) => node::run(prepared, None, application),
        Err(refusal) => Err(refusal.cause.because(file.locate(refusal.why))),
    };

    if let (Err(_), Some(application)) = (&outcome, application) {
        report_before_refusal(&device, application.spec);
    }
    exit_code(outcome)
}

pub(super) fn exit_code(outcome: Result<Outcome, Failure>) -> ExitCode {
    match outcome {
        Ok(Outcome::Clean(Some(ending))) => ending.exit_code().into(),
        Ok(Outcome::Clean(None)) => Exit::Done.into(),
        Ok(Outcome::NotClean) => Exit::NotClean.into(),
        Err(failure) => failed(failure),
    }
}

/// Prints the reason, and returns the exit code.
pub(super) fn failed(failure: Failure) -> ExitCode {
    Exit::from(failure.cause).because(failure.why).into()
}
