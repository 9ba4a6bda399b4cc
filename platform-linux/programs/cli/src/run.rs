//! `ostrakon run`: a node that also runs a service while it leads.
//! Combines the arguments of `mount` with those in `service::args`. `ostrakon check` parses the same set.

use std::path::PathBuf;
use std::process::ExitCode;

use ostrakon_daemon::setup::Options;

use super::service::file::ServiceFile;
use super::{Exit, mount, mount_args, service};
use crate::help;

/// Run a service on exactly one host, with automatic failover.
///
/// A service is a program, with its filesystems, floating IPs and health checks. Describe it with the
/// options below, or in a file /etc/ostrakon/NAME.toml with the option names as keys. NAME.host.toml
/// holds per-host settings. docs/services.md has examples.
///
/// This command joins the cluster as a voter, like `ostrakon mount`, whose man page explains --fence.
/// When this host is elected, it first fences former leaders. Then it starts serving, runs
/// --on-elected, and starts PROGRAM. When this host no longer leads, or leaves, PROGRAM's process
/// group gets --stop-signal. Once its first process has ended, asked or not, all other processes get that
/// signal too. Those that take too long get SIGKILL. With --fence lease this happens before
/// the lease expires. Then --on-deposed runs. If ostrakon itself dies, even by SIGKILL, PROGRAM is
/// killed at once.
///
/// PROGRAM runs in its own pid and mount namespaces. When its last process has ended, every filesystem
/// that it mounted is unmounted. This host stops cleanly only if PROGRAM's first process
/// ended in time and PROGRAM left nothing behind: no device in use, no IP address, and no lost disk path.
/// Otherwise the next leader fences this host, or waits until its lease expires. docs/clean-stop.md
/// lists what this check misses. It misses an address that a --user other than root adds.
///
/// With --fence lease and no --watchdog, PROGRAM can neither open nor mount block devices, because the
/// kernel could still write to them after the lease. If this user may not create namespaces, PROGRAM
/// runs without them, and an event says so.
///
/// Name every shared disk of PROGRAM with --filesystem or --disk, or use `--disk none`. --fence scsi
/// stops writes to these disks, and nothing else.
///
/// The environment of PROGRAM contains OSTRAKON_TERM, OSTRAKON_RID, OSTRAKON_DEVICE, OSTRAKON_VOLUME
/// and OSTRAKON_SERVER_ADDR. PROGRAM gets no other OSTRAKON_* variable. OSTRAKON_TERM is a fencing
/// token: each new leader has a higher one, on whichever host. Pass it to the systems that PROGRAM
/// writes to, and let them refuse lower ones.
///
/// PROGRAM shares standard output and error with ostrakon, whose events go to standard error. Its
/// standard input is empty.
///
/// SIGTERM and SIGINT end PROGRAM and leave the volume. After a second one, ostrakon does not wait.
/// SIGHUP, SIGQUIT, SIGUSR1, SIGUSR2 and SIGWINCH are forwarded to PROGRAM.
///
/// Exit code: with --on-exit leave it is the exit code of PROGRAM, if PROGRAM ended by itself and this
/// host left cleanly. If a signal ended PROGRAM, it is 128 plus the signal's number. The code is 1 if
/// PROGRAM could not start, or has failed a check. Otherwise:
#[derive(clap::Args, Debug)]
#[group(skip)]
pub(super) struct Args {
    #[command(flatten)]
    mount: mount_args::Args,
    /// Append events to this file instead of printing them on standard error
    #[arg(long, help_heading = help::OUTPUT, value_name = "FILE")]
    events: Option<PathBuf>,
    #[command(flatten)]
    service: service::args::Args,
}

impl Args {
    /// For `ostrakon check`: without a file or any service option, the arguments are those of `mount`.
    pub(super) fn options_of_run_or_mount(&self, file: &ServiceFile) -> Result<Options, String> {
        if file.name().is_none() && self.service.is_empty() {
            Ok(self.mount.options())
        } else {
            self.service_options(file)
        }
    }

    /// The options for `ostrakon run`. Prints the error if the arguments describe no valid service.
    pub(super) fn options(&self, file: &ServiceFile) -> Result<Options, Exit> {
        self.service_options(file).map_err(|why| Exit::Usage.because(why))
    }

    fn service_options(&self, file: &ServiceFile) -> Result<Options, String> {
        let service = self.service.options(file);
        Ok(Options {
            service: Some(service.map_err(|why| file.locate(why.into()))?),
            events_file: self.events.clone(),
            ..self.mount.options()
        })
    }
}

pub(super) fn run(args: &Args, file: &ServiceFile) -> ExitCode {
    args.options(file)
        .map_or_else(ExitCode::from, |options| mount::run(options, file))
}
