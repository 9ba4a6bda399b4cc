//! `ostrakon run`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use super::printer::Printer;
use super::{Exit, mount, mount_args};
use crate::disk::is_block_device;
use crate::program::{OnExit, ProgramOptions, StopSignal, find_program, namespace};

/// Run a program on exactly one host: the host that leads, and only while it leads.
///
/// This command mounts the volume as a voter, like `ostrakon mount`, whose help explains --fence.
/// When this host is elected, it first makes sure that earlier leaders write no more. Then it
/// starts the server, runs --on-elected, and starts PROGRAM. When this host no longer leads, or
/// leaves, PROGRAM gets --stop-signal. If PROGRAM takes too long, it gets SIGKILL. With --fence
/// lease this happens before the lease ends. Then --on-deposed runs. If ostrakon itself dies, even
/// by SIGKILL, PROGRAM is killed at once.
///
/// PROGRAM runs in its own pid and mount namespaces. When it ends, every process that it started is
/// killed, and every filesystem that it mounted is unmounted. This host stops cleanly only if
/// PROGRAM ended in time and left nothing behind: no device in use, and no IP address. Otherwise
/// the next leader fences this host, or waits until its lease has ended.
///
/// With --fence lease and no --watchdog, PROGRAM can neither open nor mount block devices, because
/// the kernel could still write to them after the lease. If this user may not make namespaces,
/// PROGRAM runs without them, and an event says so.
///
/// The environment of PROGRAM contains OSTRAKON_TERM, OSTRAKON_RID, OSTRAKON_DEVICE,
/// OSTRAKON_VOLUME and OSTRAKON_SERVER_ADDR. PROGRAM gets no other variable OSTRAKON_*.
/// OSTRAKON_TERM is a fencing token: each new leader has a higher one, on whichever host. Pass it
/// to the systems that PROGRAM writes to, and let them refuse lower ones.
///
/// PROGRAM shares standard output and error with ostrakon, whose events go to standard error. Its
/// standard input is empty.
///
/// SIGTERM and SIGINT end PROGRAM and leave the volume. After a second one, ostrakon does not wait.
/// SIGHUP, SIGQUIT, SIGUSR1, SIGUSR2 and SIGWINCH are passed on to PROGRAM.
///
/// Exit code: with --on-exit leave it is the exit code of PROGRAM, if PROGRAM ended by itself and
/// this host left cleanly. If a signal ended PROGRAM, it is 128 plus the signal's number.
/// Otherwise:
#[derive(clap::Args, Debug)]
#[group(skip)]
pub(super) struct Args {
    #[command(flatten)]
    mount: mount_args::Args,
    /// What to do when PROGRAM ends by itself, whatever its exit code
    #[arg(long, value_enum, value_name = "POLICY", default_value = "resign")]
    on_exit: OnExit,
    /// How long PROGRAM may take to end when this host leaves on purpose. If another host is taking
    /// over, PROGRAM has at most 2 s plus --io-timeout-ms, because the new leader then fences this
    /// host
    #[arg(long, value_name = "MS", default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(0..=86_400_000))]
    stop_timeout_ms: u64,
    /// The signal that asks PROGRAM to end
    #[arg(long, value_enum, value_name = "SIGNAL", default_value = "TERM")]
    stop_signal: StopSignal,
    /// Append events to this file instead of printing them on standard error
    #[arg(long, value_name = "FILE")]
    events: Option<PathBuf>,
    /// The program and its arguments
    #[arg(last = true, required = true, num_args = 1.., value_name = "PROGRAM")]
    command: Vec<OsString>,
}

pub(super) fn run(args: &Args) -> ExitCode {
    if !args.mount.is_voter() {
        return Exit::Usage
            .because("run needs --server-addr and --fence, because PROGRAM runs only on the host that leads, and only \
             a voter can lead")
            .into();
    }
    if args.mount.is_scsi() {
        return Exit::Usage
            .because(
                "--fence scsi cannot be used with run: it protects only the disk of the volume, and does not end \
                 PROGRAM on the old host. Give --fence agent:PROGRAM or --fence lease",
            )
            .into();
    }
    let program = Path::new(&args.command[0]);
    if find_program(program).is_none() {
        return Exit::Failed
            .because(format_args!(
                "{}: no such program, or not executable",
                program.display()
            ))
            .into();
    }
    let namespaces = match namespace::are_granted() {
        Ok(granted) => granted,
        Err(error) => {
            return Exit::Failed
                .because(format_args!("cannot make namespaces for PROGRAM: {error}"))
                .into();
        }
    };
    let block_devices = !args.mount.is_lease_alone();
    if !namespaces && !block_devices && is_block_device(&args.mount.device) {
        return Exit::Failed
            .because(
                "--fence lease: this user may not make namespaces, so processes of PROGRAM could outlive the lease. \
                 Run ostrakon as root, and PROGRAM as its own user with setpriv, or give a fence agent",
            )
            .into();
    }
    let printer = match &args.events {
        Some(path) => Printer::file(path),
        None => Printer::stderr(),
    };
    let printer = match printer {
        Ok(printer) => printer,
        Err(error) => {
            return Exit::Failed
                .because(format_args!("the events cannot be written: {error}"))
                .into();
        }
    };
    let options = ProgramOptions {
        command: args.command.clone(),
        on_exit: args.on_exit,
        stop_time: Duration::from_millis(args.stop_timeout_ms),
        stop_signal: args.stop_signal,
        device: args.mount.device.clone(),
        namespaces,
        block_devices,
        disks: args.mount.disks(),
    };
    match mount::run_with(&args.mount, Some(options), printer) {
        (Exit::Done, Some(ending)) if args.on_exit == OnExit::Leave => ending.exit_code().into(),
        (exit, _) => exit.into(),
    }
}
