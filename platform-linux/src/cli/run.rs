//! `ostrakon run`.

use std::path::PathBuf;
use std::process::ExitCode;

use super::service::file::ServiceFile;
use super::{Exit, mount, mount_args, service, show};
use crate::clock;
use crate::disk::{Access, is_block_device};
use crate::offline::Volume;
use crate::program::service::{Address, Launch, Service};
use crate::program::{Disks, ProgramOptions, namespace, restore_link};
use crate::report::Printer;

/// Run a service on exactly one host: the host that leads, and only while it leads.
///
/// A service is a program, with its filesystems, addresses and checks. Describe it with the options
/// below, or in a file /etc/ostrakon/NAME.toml with the same words as keys. NAME.host.toml beside
/// it has what differs between hosts. docs/services.md has examples.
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
/// PROGRAM ended in time and left nothing behind: no device in use, no IP address, and no lost
/// disk path. Otherwise the next leader fences this host, or waits until its lease has ended.
/// docs/clean-stop.md lists what this check misses. It misses an address that a --user other than root
/// adds.
///
/// With --fence lease and no --watchdog, PROGRAM can neither open nor mount block devices, because
/// the kernel could still write to them after the lease. If this user may not make namespaces,
/// PROGRAM runs without them, and an event says so.
///
/// Name every shared disk of PROGRAM with --filesystem or --disk, or give `--disk none`. --fence
/// scsi stops writes to these disks, and nothing else.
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
/// The code is 1 if PROGRAM could not start, or has failed a check. Otherwise:
#[derive(clap::Args, Debug)]
#[group(skip)]
pub(super) struct Args {
    #[command(flatten)]
    mount: mount_args::Args,
    /// Append events to this file instead of printing them on standard error
    #[arg(long, value_name = "FILE")]
    events: Option<PathBuf>,
    #[command(flatten)]
    service: service::args::Args,
}

pub(super) fn run(mut args: Args, file: &ServiceFile) -> ExitCode {
    args.restore_links();
    let options = match args.program(file) {
        Ok(options) => options,
        Err(exit) => return exit.into(),
    };
    let printer = match args.events.as_deref().map_or_else(Printer::stderr, Printer::file) {
        Ok(printer) => printer,
        Err(error) => {
            return Exit::Failed
                .because(format_args!("the events cannot be written: {error}"))
                .into();
        }
    };
    match mount::run_with(&args.mount, Some((options, args.service.policy(file))), printer) {
        (Exit::Done, Some(ending)) => ending.exit_code().into(),
        (exit, _) => exit.into(),
    }
}

/// `ostrakon check`.
pub(super) fn check(mut args: Args, file: &ServiceFile) -> Exit {
    let mut describe = || {
        let options = args.program(file)?;
        let plan = args.mount.plan().map_err(|why| Exit::Usage.because(why))?;
        plan.server_addr().map_or(Ok(()), mount::check_addr)?;
        let volume = Volume::open(&options.device, Access::Read);
        volume.map_err(|error| Exit::of(&error).because(file.locate(&error.to_string())))?;
        args.mount.check_disks_are_named()?;
        let silencing = plan.silencing.expect("a voter has a fence");
        Ok(service::plan::describe(
            &options,
            &args.service.policy(file),
            silencing,
        ))
    };
    describe().map_or_else(|exit| exit, |text| show::print_line(&text))
}

impl Args {
    /// Must run before the checks of this host, which refuse a missing disk.
    fn restore_links(&self) {
        self.mount.restore_links();
        for filesystem in self
            .service
            .service()
            .iter()
            .flat_map(|service| &service.filesystems)
        {
            restore_link(filesystem.device.as_ref());
        }
    }

    /// Checks the arguments and this host, and prints what is wrong.
    fn program(&mut self, file: &ServiceFile) -> Result<ProgramOptions, Exit> {
        let usage = |why: String| Exit::Usage.because(file.locate(&why));
        let failed = |why: String| Exit::Failed.because(file.locate(&why));
        let mut service = self.service.service().map_err(usage)?;
        let devices = service.filesystems.iter().map(|filesystem| &filesystem.device);
        self.mount.add_disks(devices.map(PathBuf::from));
        self.check_fence(&service).map_err(|why| usage(why.to_owned()))?;
        let has_hook = self.mount.hooks().elected.is_some();
        if let Launch::Unit(unit) = &service.launch {
            self.mount
                .add_hooks(service::args::unit_hooks(unit, &service.filesystems));
        }
        let mut plan = self.mount.plan().map_err(usage)?;
        let quiet = plan
            .config
            .voter
            .and_then(|voter| voter.lease)
            .map(|lease| lease + plan.config.write_time_max);
        if !service.addresses.is_empty()
            && quiet.is_some_and(|quiet| clock::std_duration(quiet) < Address::LINGERS)
        {
            return Err(usage(format!(
                "--address: two hosts could have it at once, because it expires only after {:?}. Make --lease-ms plus \
                 --io-timeout-ms at least that long",
                Address::LINGERS
            )));
        }
        self.service
            .look_at_host(&mut service, has_hook)
            .map_err(failed)?;
        plan.look_at_host(&self.mount).map_err(failed)?;
        if self.mount.is_scsi() {
            super::reserve::check_disks(&self.mount)
                .map_err(|(exit, why)| exit.because(file.locate(&why)))?;
        }
        Ok(ProgramOptions {
            command: self.service.command.clone(),
            on_exit: self.service.on_exit,
            device: self.mount.device.clone(),
            namespaces: self.has_namespaces(&service).map_err(failed)?,
            block_devices: !self.mount.is_lease_alone(),
            disks: self.mount.disks(),
            has_deposed_hook: self.mount.hooks().deposed.is_some(),
            service,
        })
    }

    /// Refuses a fence that does not cover the service.
    fn check_fence(&self, service: &Service) -> Result<(), &'static str> {
        let is_on_volume = |device: &str| {
            std::fs::canonicalize(device)
                .is_ok_and(|path| Some(path) == self.mount.device.canonicalize().ok())
        };
        if !self.mount.is_voter() {
            Err(
                "run needs --server-addr and --fence, because PROGRAM runs only on the host that leads, and only a voter \
                 can lead. With a service file, server-addr belongs in NAME.host.toml",
            )
        } else if self.mount.is_scsi() && service.launch != Launch::Exec {
            Err(
                "--unit or --ocf with --fence scsi: what they start could outlive ostrakon, and write when this host \
                 registers again. Give PROGRAM instead, or --fence agent:PROGRAM",
            )
        } else if self.mount.is_scsi() && self.mount.disks() == Disks::All {
            Err(
                "--fence scsi without data disks: a reservation protects only the disks that are named. Name all shared \
                 disks of the service with --filesystem or --disk, or give `--disk none`",
            )
        } else if self.mount.is_lease_alone() && !service.filesystems.is_empty() {
            Err(
                "--filesystem with --fence lease and no --watchdog: the kernel could write to the filesystem after the \
                 lease. Give --watchdog too, or a fence agent without a lease",
            )
        } else if self.mount.is_lease_alone() && service.launch != Launch::Exec {
            Err(
                "--unit or --ocf with --fence lease and no --watchdog: nothing stops the program if ostrakon is killed. Give \
                 --watchdog too, or a fence agent without a lease",
            )
        } else if service
            .filesystems
            .iter()
            .any(|filesystem| is_on_volume(&filesystem.device))
        {
            Err(
                "--filesystem: this is ostrakon's own device; expected another disk or partition for the data",
            )
        } else {
            Ok(())
        }
    }

    /// Whether the program gets its own namespaces. An error if it needs them and cannot have them.
    fn has_namespaces(&self, service: &Service) -> Result<bool, String> {
        // From another pid namespace, systemctl does not reach systemd.
        if matches!(service.launch, Launch::Unit(_)) {
            return Ok(false);
        }
        let granted = namespace::are_granted()
            .map_err(|error| format!("cannot make namespaces for PROGRAM: {error}"))?;
        if !granted && !service.filesystems.is_empty() {
            return Err("--filesystem: this user may not make namespaces, so the mount could outlive the service. Run \
                        ostrakon as root"
                .to_owned());
        }
        if !granted && self.mount.is_scsi() {
            return Err("--fence scsi: this user may not make namespaces, so processes of PROGRAM could outlive a barred \
                        mount. Run ostrakon as root, and PROGRAM with --user"
                .to_owned());
        }
        if !granted && self.mount.is_lease_alone() && is_block_device(&self.mount.device) {
            return Err("--fence lease: this user may not make namespaces, so processes of PROGRAM could outlive the \
                        lease. Run ostrakon as root, and PROGRAM with --user, or give a fence agent without a lease"
                .to_owned());
        }
        Ok(granted)
    }
}
