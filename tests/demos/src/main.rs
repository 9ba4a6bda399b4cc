//! `cargo xtask demo`, `run-qemu` and `firmware`: clusters to watch. Each step is verified on the device.

mod demo;
mod describe;
mod run_qemu;
mod scenario;

use std::process::ExitCode;

use clap::Parser;
use ostrakon_harness::failure::exit;

#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Command {
    Demo(demo::Options),
    RunQemu(run_qemu::Options),
    /// Runs the script of run-qemu with the RISC-V board of platform-qemu/firmware and two Linux
    /// nodes. Then runs the scripts of `run-qemu --pair` and `run-qemu --serial`. For other
    /// combinations, use `run-qemu --firmware N`.
    Firmware {
        /// Lint the firmware first, as CI does
        #[arg(long)]
        check: bool,
    },
}

fn main() -> ExitCode {
    exit(match Command::parse() {
        Command::Demo(options) if options.etcd => demo::etcd::run(&options),
        Command::Demo(options) if options.copies => demo::replicas::run(&options),
        Command::Demo(options) => demo::run(&options),
        Command::RunQemu(options) => run_qemu::run(options),
        Command::Firmware { check } => run_qemu::firmware(check),
    })
}
