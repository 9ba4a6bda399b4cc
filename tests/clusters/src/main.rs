//! `cargo xtask faults` and `torture`: fault injection on clusters of real processes.

use std::process::ExitCode;

use clap::Parser;
use ostrakon_clusters::{faults, torture};
use ostrakon_harness::cargo::{BINARY_VARIABLE, build, build_with_gateway, target_dir};
use ostrakon_harness::failure::exit;

#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Command {
    Faults(faults::Options),
    Torture(torture::Options),
}

fn main() -> ExitCode {
    exit(match Command::parse() {
        Command::Faults(options) => std::env::var_os(BINARY_VARIABLE)
            .map_or_else(|| build_with_gateway(!options.debug), |path| Ok(path.into()))
            .and_then(|binary| faults::run(&binary, &options)),
        Command::Torture(options) => {
            build("ostrakon", !options.debug).and_then(|binary| torture::run(&binary, &target_dir(), options))
        }
    })
}
