//! `cargo xtask scsi` and `guests`: scenarios on Linux guests.

mod lab;
mod scsi;
mod systemd;

use std::process::ExitCode;

use clap::Parser;
use ostrakon_harness::failure::exit;

#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Command {
    Guests(systemd::Options),
    Scsi(scsi::Options),
}

fn main() -> ExitCode {
    exit(match Command::parse() {
        Command::Guests(options) => systemd::run(&options),
        Command::Scsi(options) => scsi::run(options),
    })
}
