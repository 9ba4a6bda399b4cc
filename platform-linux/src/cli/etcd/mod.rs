//! `ostrakon etcd`: a voter, and the etcd front in a process of its own.
//!
//! - `args`, `url`: the options.
//! - `front`: what the program `ostrakon-etcd` gets from this library.

mod args;
pub mod front;
mod url;

use std::io;
use std::process::{Command, ExitCode};

pub(super) use args::{Args, Source, explain};

use super::{Exit, mount};
use crate::disk::Access;
use crate::node::{self, Companion, NoCompanion};
use crate::setup::{Failure, Setup};
use crate::sys::child::describe;

const FRONT_PROGRAM: &str = "ostrakon-etcd";

/// The program `ostrakon-etcd`, with the command line of this process.
pub(super) fn front_program() -> Result<Command, String> {
    let own = std::env::current_exe().map_err(|error| format!("cannot find this program: {error}"))?;
    let path = own.with_file_name(FRONT_PROGRAM);
    if !path.exists() {
        return Err(format!(
            "{} is missing. Install it beside `ostrakon`, as the Debian package and `cargo install` do",
            path.display()
        ));
    }
    let mut command = Command::new(path);
    command
        .args(std::env::args_os().skip(1))
        .env(node::PAUSE_VARIABLE, "0");
    Ok(command)
}

pub(super) fn cannot_start(error: &io::Error) -> String {
    format!("cannot start {FRONT_PROGRAM}: {error}")
}

/// Each mount does this too, but then the front has said that it serves.
fn examine_device(setup: &Setup) -> Result<(), Failure> {
    match setup.options.open(Access::ReadWrite, || true)? {
        Some((volume, stack)) => setup.examine_device(&volume, &stack).accept().map(drop),
        None => Ok(()),
    }
}

pub(super) fn run(args: &Args) -> Result<ExitCode, ExitCode> {
    args.check().map_err(|why| Exit::Usage.because(why))?;
    let (setup, warnings) = node::prepare(args.mount.options()).map_err(mount::failed)?;
    if setup.options.is_voter() {
        examine_device(&setup).map_err(mount::failed)?;
    }
    let program = front_program().map_err(|why| Exit::Failed.because(why))?;
    // The front comes first, so that a wrong port or certificate causes no election.
    let front = Companion::start(program).map_err(|failure| match failure {
        NoCompanion::CannotStart(error) => Exit::Failed.because(cannot_start(&error)).into(),
        NoCompanion::Ended(status) => match status.code() {
            Some(code) => ExitCode::from(code as u8),
            None => Exit::Failed
                .because(format_args!("{FRONT_PROGRAM}: {}", describe(status)))
                .into(),
        },
    })?;
    let outcome = match setup.options.is_voter() {
        true => node::run(setup, warnings, Some(front.clone())),
        false => node::accompany(front.clone()),
    };
    match front.finish() {
        true => Ok(mount::exit_code(outcome)),
        false => Err(Exit::Failed.into()),
    }
}
