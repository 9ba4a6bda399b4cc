//! `cargo xtask scsi`: tests fences, leases and watchdogs with real SCSI disks. Two Linux guests
//! under QEMU use one iSCSI target, each by its own kernel.

mod guest;
mod image;
mod lab;
mod records;
mod scenarios;
mod target;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use lexopt::{Arg, Parser, ValueExt};
use ostrakon_xtask::failure::{Failure, Result};
use ostrakon_xtask::skipped;

use image::Kernel;
use lab::Lab;
use scenarios::Scenario;

const HELP: &str = "\
cargo xtask scsi [OPTIONS] [SCENARIO …]

Boots two Linux guests under QEMU, whose kernels use the disks of one iSCSI target (tgt). The leader's
host fails while a program on it writes. No durable record may be lost, and the program may write
nothing after its successor has begun. Plays the named scenarios, or all:

  reservation   a frozen host is barred from the disk by --fence scsi, and goes on
  power-switch  a host is frozen, loses its path to the volume, or loses power; a fence agent
  watchdog      ostrakon freezes, or writes hang; --fence lease with a watchdog device
  time-outs     --fence lease alone: the kernel's time-outs are refused, and the advice holds

This takes about a minute each, without KVM. If a program is missing, the command names it and does
nothing.

Options:
  --kernel-root FOLDER  folder with boot/vmlinuz-* and lib/modules/* (default /)
  --verbose             print the output of the guests
";

/// How to install what is missing, on Debian.
const MISSING: &str = "\
apt-get install --yes qemu-system-x86 tgt open-iscsi busybox-static
and a kernel, without installing it: apt-get download linux-image-VERSION-cloud-amd64 (what linux-image-cloud-amd64 depends on),
dpkg-deb --extract THAT.deb FOLDER, and --kernel-root FOLDER";

pub(crate) fn run(arguments: Vec<OsString>) -> Result<ExitCode> {
    let mut root = PathBuf::from("/");
    let mut verbose = false;
    let mut chosen = Vec::new();
    let mut parser = Parser::from_args(arguments);
    while let Some(argument) = parser.next()? {
        match argument {
            Arg::Long("kernel-root") => root = parser.value()?.parse()?,
            Arg::Long("verbose") => verbose = true,
            Arg::Long("help") | Arg::Short('h') => {
                print!("{HELP}");
                return Ok(ExitCode::SUCCESS);
            }
            Arg::Value(name) => chosen.push(scenario(&name.to_string_lossy())?),
            other => return Err(other.unexpected().into()),
        }
    }
    if chosen.is_empty() {
        chosen.extend(scenarios::ALL);
    }
    let kernel = match missing(&root) {
        Ok(kernel) => kernel,
        Err(reason) => {
            skipped::note("two guests on one iSCSI target", &reason);
            println!("{MISSING}");
            return Ok(ExitCode::SUCCESS);
        }
    };
    for (name, play) in chosen {
        let begun = Instant::now();
        println!("{name}");
        play(&mut Lab::start(&kernel, verbose)?)?;
        println!("  ok after {} s", begun.elapsed().as_secs());
    }
    Ok(ExitCode::SUCCESS)
}

fn scenario(name: &str) -> Result<Scenario> {
    let found = scenarios::ALL.into_iter().find(|(known, _)| *known == name);
    found.ok_or_else(|| Failure::usage(format!("there is no scenario {name}\n\n{HELP}")))
}

/// Finds the kernel. The error names what is missing.
fn missing(root: &Path) -> std::result::Result<Kernel, String> {
    let programs = ["qemu-system-x86_64", "tgtd", "tgtadm"];
    let mut programs = programs.iter().chain(&image::PROGRAMS);
    match programs.find(|program| image::find(program).is_none()) {
        Some(program) => Err(format!("{program} is not there")),
        None => Kernel::find(root),
    }
}
