//! The commands of `cargo xtask` that run real clusters.

mod console;
mod demo;
mod demo_client;
mod demo_etcd;
mod demo_replicas;
mod describe;
mod guests;
mod monitor;
mod run_qemu;
mod scenario;
mod scsi;

use std::process::ExitCode;

use clap::Parser;
use ostrakon_clusters::{faults, torture};
use ostrakon_harness::cargo::{BINARY_VARIABLE, build, build_with_gateway, target_dir};
use ostrakon_harness::failure::exit;

#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Command {
    Demo(demo::Options),
    Faults(faults::Options),
    RunQemu(run_qemu::Options),
    /// Runs the script of run-qemu with the RISC-V board of platform-qemu/firmware and two Linux
    /// nodes. Then runs the scripts of `run-qemu --pair` and `run-qemu --serial`. For other
    /// combinations, use `run-qemu --firmware N`.
    Firmware {
        /// Lint the firmware first, as CI does
        #[arg(long)]
        check: bool,
    },
    Guests(guests::Options),
    Scsi(scsi::Options),
    Torture(torture::Options),
}

fn main() -> ExitCode {
    exit(match Command::parse() {
        Command::Demo(options) if options.etcd => demo_etcd::run(&options),
        Command::Demo(options) if options.copies => demo_replicas::run(&options),
        Command::Demo(options) => demo::run(&options),
        Command::Faults(options) => std::env::var_os(BINARY_VARIABLE)
            .map_or_else(|| build_with_gateway(!options.debug), |path| Ok(path.into()))
            .and_then(|binary| faults::run(&binary, &options)),
        Command::RunQemu(options) => run_qemu::run(options),
        Command::Firmware { check } => run_qemu::firmware(check),
        Command::Guests(options) => guests::run(&options),
        Command::Scsi(options) => scsi::run(options),
        Command::Torture(options) => {
            build("ostrakon", !options.debug).and_then(|binary| torture::run(&binary, &target_dir(), options))
        }
    })
}
