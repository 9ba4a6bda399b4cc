//! The daemon behind `ostrakon mount`, `run` and `etcd`. It holds the ports and the watchdog, and runs
//! one *mount* after another. A mount is one membership of the cluster, under a fresh random ID (rid).
//!
//! - `mount` runs one, after `claim`, `reserve`, `seat` and `mirror` have acquired its storage.
//! - `disk_wait` logs that a start waits for its disk.
//! - `profile` describes this host to the others.
//! - `signals`, `gateway` and `stall` handle signals, the etcd gateway process and a hung event loop.

mod application;
mod claim;
mod disk_wait;
mod gateway;
mod mirror;
mod mount;
mod profile;
mod reserve;
mod seat;
mod signals;
mod stall;

use std::sync::Arc;
use std::time::Duration;

use ostrakon_core::Unmounted;
use ostrakon_fence::Victims;
use ostrakon_host::{Guard, MirrorHealthChannel, Notice, Order, Orders, Watchdog, WatchdogError};
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_placement::{GatewayHealth, HealthMonitor, Member, WriteTimes};
use ostrakon_supervisor::Ending;
use ostrakon_sys::leftovers::{exempt_own_address, restore_link};
use ostrakon_sys::runtime::RuntimeDir;
use rustix::process::Resource;
use signal_hook::iterator::Signals;

pub use application::{OwnApplication, applying_for};
pub use disk_wait::DiskWait;
pub use gateway::{GatewayProcess, GatewayStartError, PAUSE_VARIABLE};
pub use signals::{NOT_CLEAN, catch_signals, explain_blocked_exit, handle_signals, ignores_hangups};

use crate::report::notify::heartbeat_interval;
use crate::report::{Metrics, Notify, Printer, Reporter};
use crate::setup::{COPY_ADDR, Cause, Failure, Options, Setup, hold_port, hold_port_of};

/// Pause before remounting, so that a node that keeps being evicted causes little load.
const REMOUNT_PAUSE: Duration = Duration::from_secs(1);

/// How the last mount ended.
pub enum Outcome {
    /// Holds the program's last exit status, if it exited by itself.
    Clean(Option<Ending>),
    NotClean,
}

/// What all mounts of this process share.
struct Node {
    setup: Setup,
    /// Preflight warnings, held until the first mount emits them as events.
    warnings: Vec<Notice>,
    /// Shutdown requests and forwarded signals, for the event loop.
    orders: Orders,
    reporter: Reporter,
    /// The thread that enforces the leader's lease, if this node has one.
    guard: Option<Guard>,
    /// Longest time from the end of the lease until the watchdog resets this host.
    linger: ostrakon_core::Duration,
    gateway_health: GatewayHealth,
    application: Option<OwnApplication>,
    carried: CarriedState,
}

/// The state that one mount of this process passes on to the next.
#[derive(Default)]
struct CarriedState {
    /// How the program ended last.
    ending: Option<Ending>,
    /// This host's part in deciding where the service runs.
    member: Option<Member>,
    health: Option<HealthMonitor>,
    /// Compares this voter's I/O timeout with the other voters'.
    write_times: Option<WriteTimes>,
    /// The *victims* are the former leaders that this node has had to fence.
    victims: Victims,
    mirror_health: Arc<MirrorHealthChannel>,
    has_mounted: bool,
    /// Whether the last mount lost its SCSI registration, or may have.
    registers_again: bool,
}

impl CarriedState {
    const fn mounts_again(&self, how: Unmounted) -> bool {
        // A forced unmount that nobody requested means that the device was removed. It may be back.
        self.registers_again
            || matches!(
                how,
                Unmounted::Evicted | Unmounted::Superseded | Unmounted::Forced
            )
    }
}

/// A node that has passed its preflight checks.
pub struct Prepared {
    pub setup: Setup,
    warnings: Vec<Notice>,
    /// `None` also if the file is in use or cannot be written. The node then tries again once it has its ports.
    metrics: Option<Metrics>,
}

/// Runs the preflight checks.
pub fn prepare(options: Options) -> Result<Prepared, Failure> {
    // The metrics come first, because a missing or hung disk can keep the checks from passing. A second
    // start by mistake must leave the running node's file alone.
    let is_in_use = options.metrics_file.as_deref().is_some_and(Metrics::is_in_use);
    let metrics = if is_in_use {
        None
    } else {
        start_metrics(&options).unwrap_or_default()
    };

    // Restore missing device symlinks first, or the checks would reject those disks.
    let _wait = DiskWait::in_preflight(&options);
    options.inspect_device(restore_link);
    options.disks().restore_links();
    let (setup, findings) = Setup::examine_for_start(options);
    let warnings = findings.accept()?;
    mirror::record_paths(&setup.options)?;
    Ok(Prepared {
        setup,
        warnings,
        metrics,
    })
}

/// Mounts and remounts until shutdown is requested, and runs the service while this host leads.
pub fn run(
    prepared: Prepared,
    gateway: Option<GatewayProcess>,
    application: Option<OwnApplication>,
) -> Result<Outcome, Failure> {
    let options = &prepared.setup.options;
    let printer = printer(options).map_err(failed("cannot write the event log"))?;
    if let Some(warning) = options.disks().blind_spot()
        && options.has_workload()
    {
        log_error(warning);
    }

    // These bindings keep the ports reserved until the last mount has ended.
    let _port = options.server_addr.map(hold_port).transpose()?;
    let _replication_port = options
        .replica_addr()
        .map(|addr| hold_port_of(COPY_ADDR, addr))
        .transpose()?;
    if let Some(addr) = options.server_addr {
        exempt_own_address(addr.ip());
    }

    // Signals come first: if one ended the process while its watchdog runs, the host would be reset.
    let signals = catch_signals().map_err(failed("cannot install signal handlers"))?;
    let watchdog = start_watchdog(options).map_err(|error| Cause::Host.because(&error))?;
    let linger = watchdog
        .as_ref()
        .map_or(ostrakon_core::Duration::ZERO, Watchdog::linger);
    let guard = options
        .lease()
        .map(|lease| Guard::start(lease, options.io_timeout, watchdog));
    let guard = guard
        .transpose()
        .map_err(failed("cannot create the lease guard thread"))?;

    let outcome = Node::new(
        prepared,
        printer,
        signals,
        guard.clone(),
        linger,
        gateway,
        application,
    )
    .and_then(Node::run);
    drop(guard.as_ref().map(Guard::release_watchdog));
    outcome
}

/// Supervises a gateway that has no voter, until a signal arrives or the gateway stops.
pub fn run_gateway_only(gateway: GatewayProcess) -> Result<Outcome, Failure> {
    let orders = Orders::default();
    let notify = Notify::from_environment();
    let waiter = std::thread::current();
    orders.set_wake(Arc::new(move || waiter.unpark()));
    catch_signals()
        .and_then(|signals| handle_signals(signals, orders.clone(), false, None, Some(gateway)))
        .map_err(failed("cannot install signal handlers"))?;

    notify.send("READY=1\nSTATUS=the etcd gateway is running without a voter");
    while orders.standing() == Order::Stay {
        notify.send("WATCHDOG=1");
        heartbeat_interval().map_or_else(std::thread::park, std::thread::park_timeout);
    }
    Ok(Outcome::Clean(None))
}

impl Node {
    fn new(
        prepared: Prepared,
        printer: Printer,
        signals: Signals,
        guard: Option<Guard>,
        linger: ostrakon_core::Duration,
        gateway: Option<GatewayProcess>,
        application: Option<OwnApplication>,
    ) -> Result<Self, Failure> {
        let Prepared {
            setup,
            warnings,
            metrics,
        } = prepared;
        let options = &setup.options;
        let orders = Orders::default();

        let metrics = match metrics {
            Some(metrics) => Some(metrics),
            None => start_metrics(options).map_err(failed("--metrics-file cannot be written"))?,
        };
        let mut reporter = Reporter::new(printer, options.json, metrics, orders.clone());
        if let Some(program) = &setup.program {
            reporter.watch(program);
        }
        if options.is_voter() {
            reporter.allow_for_leaving(options.io_timeout, options.unmount_timeout);
        }

        let gateway_health = gateway.as_ref().map(GatewayProcess::health).unwrap_or_default();
        let has_program = options.service.is_some();
        handle_signals(signals, orders.clone(), has_program, guard.clone(), gateway)
            .map_err(failed("cannot install signal handlers"))?;
        raise_file_limit();

        Ok(Self {
            setup,
            warnings,
            orders,
            reporter,
            guard,
            linger,
            gateway_health,
            application,
            carried: CarriedState::default(),
        })
    }

    fn run(mut self) -> Result<Outcome, Failure> {
        loop {
            match self.mount_once()? {
                how if self.orders.standing() == Order::Stay && self.carried.mounts_again(how) => {
                    std::thread::sleep(REMOUNT_PAUSE);
                }
                Unmounted::Farewell
                | Unmounted::Barrier
                | Unmounted::NeverMounted
                | Unmounted::Evicted
                | Unmounted::Superseded => return Ok(Outcome::Clean(self.carried.ending)),
                Unmounted::LeftRecord | Unmounted::Forced | Unmounted::NotSteppedDown => {
                    return Ok(Outcome::NotClean);
                }
            }
        }
    }
}

fn failed(what: &str) -> impl Fn(std::io::Error) -> Failure {
    move |error| Cause::Host.because(format_args!("{what}: {error}"))
}

fn start_metrics(options: &Options) -> std::io::Result<Option<Metrics>> {
    let name = options
        .service
        .as_ref()
        .and_then(|service| service.name.as_deref());
    let start = |path| Metrics::start(path, name);
    options.metrics_file.as_deref().map(start).transpose()
}

fn printer(options: &Options) -> std::io::Result<Printer> {
    match (&options.events_file, &options.service) {
        // A service's program inherits stdout, so the events then go to stderr.
        (Some(path), _) => Printer::file(path),
        (None, Some(_)) => Printer::stderr(),
        (None, None) => Printer::stdout(),
    }
}

fn start_watchdog(options: &Options) -> Result<Option<Watchdog>, WatchdogError> {
    let runtime = RuntimeDir::default_dir();
    let lease = options.lease_time;
    let start = |path| match options.test_device.watchdog_timeout {
        None => Watchdog::start(path, &runtime, lease, clock::now()),
        Some(timeout) => Watchdog::pretend(path, &runtime, timeout, lease, clock::now()),
    };
    options.watchdog.as_deref().map(start).transpose()
}

/// Raises the open file limit, because a leader needs a socket per client. If that fails, it accepts
/// fewer clients.
pub fn raise_file_limit() {
    let mut limit = rustix::process::getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    let _ = rustix::process::setrlimit(Resource::Nofile, limit);
}
