//! `ostrakon mount` and `ostrakon run`: starts the node, and turns its end into an exit code.

use std::process::ExitCode;

use super::Exit;
use super::service::file::ServiceFile;
use crate::node::{self, Outcome};
use crate::setup::Options;

pub(super) fn run(options: Options, file: &ServiceFile) -> ExitCode {
    let (setup, warnings) = match node::prepare(options) {
        Ok(prepared) => prepared,
        Err(refusal) => {
            return Exit::from(refusal.cause)
                .because(file.locate(&refusal.why))
                .into();
        }
    };
    match node::run(setup, warnings) {
        Ok(Outcome::Clean(Some(ending))) => ending.exit_code().into(),
        Ok(Outcome::Clean(None)) => Exit::Done.into(),
        Ok(Outcome::NotClean) => Exit::NotClean.into(),
        Err(failure) => Exit::from(failure.cause).because(failure.why).into(),
    }
}
