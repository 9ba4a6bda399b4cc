//! The thread that does the blocking work of one program run for `Runner`. It drops stale disk caches,
//! starts the *supervisor* (the program's parent process), and forwards its reports. After the supervisor
//! exits, it checks for leftovers, which decides whether the stop was clean.
//!
//! *Notes* are files that tell the next node on this host what to check if this process is killed.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ostrakon_core::{Ballot, Duration};
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_sys::devices::{self, Device};
use ostrakon_sys::kernel;
use ostrakon_sys::leftovers::{
    self, AGENT_NOT_STOPPED, Addresses, AddressesBefore, DiskErrors, Footprint, MountTracking, NoStart,
    Occasion, OpenDevice, notes,
};
use ostrakon_sys::mounted::shares;
use ostrakon_sys::runtime::MountLock;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};

use super::runner::{EventSink, send_command};
use super::service::{Address, Renewal, User};
use super::wire::{Condition, Ending, Report, SupervisorCommand};
use super::{End, ProgramOptions, RunnerEvent, supervisor};

/// The interval of SIGCONT, which bounds how long SIGSTOP can halt a supervisor.
const THAW_INTERVAL: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 100_000_000,
};

/// The thread that starts a supervisor and waits for its end. If this thread ends first, the kernel
/// kills the supervisor.
pub(super) struct RunMonitor {
    /// Set once the supervisor has exited.
    pub(super) is_over: Arc<AtomicBool>,
    /// Whether this leader's deadline for stepping down leaves time to wait `write_time_max` after a kill, so
    /// that writes in flight can land. Otherwise this host is fenced anyway.
    pub(super) may_wait_after_kill: Arc<AtomicBool>,
    pub(super) options: ProgramOptions,
    pub(super) stop_signal: Signal,
    pub(super) write_time_max: Duration,
    pub(super) socket: UnixStream,
    pub(super) ballot: Ballot,
    /// Whether the disk caches were purged since the service moved to this host.
    pub(super) is_purged: Arc<AtomicBool>,
    pub(super) lock: Arc<MountLock>,
    /// `None` if the program has no block devices.
    pub(super) disk_errors: Option<DiskErrors>,
    pub(super) emit: EventSink,
}

/// A summary of the reports of one run.
#[derive(Default)]
struct RunSummary {
    mounted: BTreeSet<Device>,
    /// The program ended with an error.
    failed: bool,
    /// Why the program may still run outside the namespaces.
    left: Option<String>,
}

/// Reads the reports of a supervisor, and sends it SIGCONT while there are none. A stopped supervisor
/// would let its program run beyond the lease.
struct Reports<'a> {
    stream: &'a UnixStream,
    supervisor: &'a Child,
}

impl Read for Reports<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        while poll(
            &mut [PollFd::new(self.stream, PollFlags::IN)],
            Some(&THAW_INTERVAL),
        ) != Ok(1)
        {
            // Nobody has waited for the child yet, so its pid was not reused.
            let _ = kill_process(Pid::from_child(self.supervisor), Signal::CONT);
        }
        self.stream.read(bytes)
    }
}

impl RunMonitor {
    pub(super) fn run(self, command: Command) {
        let read_only_shares = self.options.read_only_shares.paths();
        let start = |()| self.start(command).map_err(|error| error.to_string().into());
        let end = match self.drop_caches().and_then(start) {
            Err(NoStart::InUse(why)) => {
                (self.emit)(RunnerEvent::Failed(why.clone()));
                End::Left(why)
            }
            // The program never ran.
            Err(NoStart::Failed(why)) => {
                (self.emit)(RunnerEvent::Failed(why));
                End::InTime
            }
            Ok((supervisor, before)) => match self.await_exit(supervisor, before, read_only_shares) {
                Ok(end) => end,
                Err(error) => End::Left(format!("cannot check for leftovers of the program: {error}")),
            },
        };
        (self.emit)(RunnerEvent::Gone(end));
    }

    /// Starts the supervisor. The program itself starts only after the supervisor is in the lock file and
    /// the notes are written, so that another node can account for it if this one dies.
    fn start(&self, mut command: Command) -> io::Result<(Child, Addresses)> {
        let before = Addresses::now()?;
        let own_namespace = File::open("/proc/thread-self/ns/pid")?;
        if self.options.namespaces {
            kernel::unshare(UnshareFlags::NEWPID)?;
        }
        let mut supervisor = command.spawn()?;

        // A thread can start other threads only in its own pid namespace, and `Disks::write_out`
        // needs threads.
        let reentered = if self.options.namespaces {
            move_into_link_name_space(own_namespace.as_fd(), Some(LinkNameSpaceType::ProcessID))
        } else {
            Ok(())
        };
        let registered = reentered
            .map_err(io::Error::from)
            .and_then(|()| self.lock.add_supervisor(supervisor.id()));
        if let Err(error) = registered {
            supervisor.kill()?;
            supervisor.wait()?;
            return Err(error);
        }

        notes::agent_runs(&self.lock, self.options.service.launch.is_open_agent());
        self.note_mounted(&BTreeSet::new());
        if self.may_add_addresses() {
            notes::addresses_before(&self.lock, &before);
        }

        (self.emit)(RunnerEvent::Started(supervisor.id(), self.ballot));
        send_command(&self.socket, SupervisorCommand::Start);
        Ok((supervisor, before))
    }

    /// Drops cached disk pages. Only the first run purges them: later, a purge could lose the service's
    /// writes.
    fn drop_caches(&self) -> Result<(), NoStart> {
        if !self.reaches_disks() {
            return Ok(());
        }
        if self.is_purged.load(Ordering::SeqCst) {
            return Ok(self.options.disks.refresh()?);
        }

        self.options.disks.purge(&self.options.device)?;
        self.is_purged.store(true, Ordering::SeqCst);
        Ok(())
    }

    /// Records these devices for the next node on this host. The service's own filesystems are always
    /// included, because this process may be frozen or killed before their mounts are reported.
    fn note_mounted(&self, devices: &BTreeSet<Device>) {
        let own = self.options.service.private_filesystems().iter();
        let own = own.filter_map(|filesystem| devices::block_device(&filesystem.device));
        notes::mounted(&self.lock, &own.chain(devices.iter().copied()).collect());
    }

    /// If the program cannot add an address, a new one is an administrator's.
    fn may_add_addresses(&self) -> bool {
        let ProgramOptions { service, command, .. } = &self.options;
        let runs_something = !command.is_empty() || service.is_checked();
        runs_something && service.user.as_ref().is_none_or(User::is_root)
    }

    /// Only namespaces can keep the program from block devices.
    const fn reaches_disks(&self) -> bool {
        self.disk_errors.is_some() || !self.options.namespaces
    }

    /// Whether the program ended with exit code 0, by the stop signal, or by SIGKILL.
    fn is_expected_exit(&self, ending: Ending) -> bool {
        // A steward passes on the program's death by a signal as the exit code 128 + signal, like a shell.
        let signals = [self.stop_signal, Signal::KILL].map(|signal| 128 + signal.as_raw() as u8);
        ending == Ending::Code(0) || signals.contains(&ending.exit_code())
    }

    /// Passes on the reports until the supervisor has ended. Renews the addresses meanwhile.
    fn forward_reports(&self, supervisor: &Child) -> RunSummary {
        let reports = Reports {
            stream: &self.socket,
            supervisor,
        };
        let mut summary = RunSummary::default();
        let mut renewal = None;
        for line in BufReader::new(reports).lines().map_while(Result::ok) {
            match line.parse() {
                Ok(Report::Failed(why)) => (self.emit)(RunnerEvent::Failed(why)),
                Ok(Report::Prepared) => {
                    // An open agent is an OCF agent whose resource can outlive the namespaces. It counts as
                    // running from here on, until `Report::Stopped` confirms its stop.
                    summary.left = self
                        .options
                        .service
                        .launch
                        .is_open_agent()
                        .then(|| AGENT_NOT_STOPPED.to_owned());
                    renewal = self.renew_addresses();
                }
                Ok(Report::Stamp(outcome)) => (self.emit)(RunnerEvent::Stamp(outcome)),
                Ok(Report::Stopped) => summary.left = None,
                Ok(Report::Condition(condition)) => (self.emit)(RunnerEvent::Condition(condition)),
                Ok(Report::NotStopped(why)) => summary.left = Some(why),
                Ok(Report::Over) => {
                    drop(renewal.take());
                    // Remove the addresses before the unmount. `await_exit` retries, and reports a failure.
                    self.remove_addresses();
                }
                Ok(Report::Notice(text)) => (self.emit)(RunnerEvent::Lingering(text)),
                Ok(Report::Ended(ending)) => {
                    summary.failed = !self.is_expected_exit(ending);
                    (self.emit)(RunnerEvent::Ended(ending));
                }
                Ok(Report::Mounted(devices)) => {
                    self.note_mounted(&devices);
                    summary.mounted = devices;
                }
                Ok(Report::Expired) => {}
                Err(why) => log_error(why),
            }
        }
        summary
    }

    fn renew_addresses(&self) -> Option<Renewal> {
        let addresses = Some(&self.options.service.addresses).filter(|addresses| !addresses.is_empty())?;
        let fail = |error| {
            let why = format!("cannot create the address renewal thread: {error}");
            (self.emit)(RunnerEvent::Condition(Condition::Failed(why)));
        };
        Renewal::start(addresses.clone()).map_err(fail).ok()
    }

    /// Removes the service's addresses. Returns a message if one cannot be removed.
    fn remove_addresses(&self) -> Option<String> {
        let failure = |address: &Address| Some(format!("address {address}: {}", address.remove().err()?));
        self.options
            .service
            .addresses
            .iter()
            .filter_map(failure)
            .collect::<Vec<_>>()
            .pop()
    }

    /// The devices of the service's own filesystems, if their release proves that a killed program has left no
    /// writer. A container that it has started survives the kill, but would keep its filesystem mounted.
    /// Writes to a share (a network filesystem), or those of a service without filesystems, leave no such
    /// evidence.
    fn devices_that_prove_a_kill(&self, code: Option<u8>) -> Option<BTreeSet<Device>> {
        let filesystems = self.options.service.private_filesystems();
        let is_provable = code == Some(supervisor::KILLED_WITHOUT_SHARES)
            && self.may_wait_after_kill.load(Ordering::SeqCst)
            && !filesystems.is_empty()
            && shares().is_empty();
        if !is_provable {
            return None;
        }

        filesystems
            .iter()
            .map(|filesystem| devices::block_device(&filesystem.device))
            .collect()
    }

    /// Waits for the supervisor to exit, and then checks for leftovers.
    fn await_exit(
        &self,
        mut supervisor: Child,
        before: Addresses,
        read_only_shares: BTreeSet<PathBuf>,
    ) -> io::Result<End> {
        let RunSummary {
            mut mounted,
            failed,
            left: not_stopped,
        } = self.forward_reports(&supervisor);
        notes::agent_runs(&self.lock, not_stopped.is_some());

        let devices: Vec<_> = mounted
            .iter()
            .filter_map(|&device| devices::name(device))
            .collect();
        if !devices.is_empty() {
            (self.emit)(RunnerEvent::Unmounting(devices.clone()));
        }

        // When the first process of a namespace has ended, all others have too, and their mounts
        // are gone.
        let code = supervisor.wait()?.code().and_then(|code| u8::try_from(code).ok());
        self.is_over.store(true, Ordering::SeqCst);
        let is_open = code == Some(supervisor::STILL_OPEN);
        if is_open {
            // Noted before the other checks, because they may hang, or find something else.
            self.lock.note_open_device();
        }

        let own_devices = self.devices_that_prove_a_kill(code);
        mounted.extend(own_devices.iter().flatten());

        let write_time_max = clock::std_duration(self.write_time_max);
        let footprint = Footprint {
            mounted,
            more_disks: devices,
            // A share may have been mounted again with other options.
            read_only_shares: &read_only_shares & &self.options.read_only_shares.paths(),
            errors: self.disk_errors.as_ref(),
            open_device: is_open.then_some(OpenDevice::Seen),
            addresses: self.may_add_addresses().then_some(AddressesBefore::Known(before)),
            stuck_address: self.remove_addresses(),
            not_stopped,
            mount_tracking: match code {
                Some(
                    supervisor::IN_TIME
                    | supervisor::KILLED
                    | supervisor::KILLED_WITHOUT_SHARES
                    | supervisor::STILL_OPEN,
                ) => MountTracking::Complete,
                Some(supervisor::UNSEEN_MOUNTS) => MountTracking::Late,
                // Any other code, or none, means that the supervisor itself has failed or was killed.
                _ => MountTracking::Killed,
            },
            hook_follows: self.options.has_deposed_hook,
            // A killed program cannot report a failed write.
            has_failed: failed || own_devices.is_some(),
            reaches_disks: self.reaches_disks(),
            lock: Some(&self.lock),
            ..Footprint::on(&self.options.device, &self.options.disks, write_time_max)
        };

        Ok(match leftovers::prove(&footprint, Occasion::ProgramEnded) {
            Err(left) => End::Left(left.to_string()),
            Ok(()) if code == Some(supervisor::IN_TIME) => End::InTime,
            Ok(()) if own_devices.is_some() => End::KilledAndUnmounted,
            Ok(()) => End::Killed,
        })
    }
}
