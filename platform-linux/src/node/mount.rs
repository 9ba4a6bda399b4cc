//! `ostrakon mount`.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use ostrakon_core::format::LogEntry;
use ostrakon_core::format::ids::{Ballot, Rid, Term};
use ostrakon_core::platform::event::{Event, Unmounted};
use rustix::process::Resource;
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH};
use signal_hook::iterator::Signals;

use super::reserve::{self, neighbour};
use crate::cli::Exit;
use crate::cli::mount_args::{Args, Plan};
use crate::complain::complain;
use crate::disk::{Access, DeviceFile, Hold, Stack};
use crate::fence::{Means, Victims};
use crate::host::{
    Guard, HeapMemory, Heartbeat, HookCommands, Host, HostEvent, HostOptions, Notice, Order, Orders, Steer,
    StoreNews, Watchdog, with_store,
};
use crate::net::port;
use crate::offline::{OfflineError, Volume};
use crate::placement::{Board, Member, Policy, StateDir};
use crate::program::{Ending, ProgramOptions};
use crate::report::{Metrics, Notify, Printer, Reporter, notify};
use crate::runtime::{MountLock, RuntimeDir};
use crate::setup::device;
use crate::{clock, entropy};

/// Pause between an eviction and the next mount, so that a mount that is evicted again and again
/// causes little load.
const REMOUNT_PAUSE: Duration = Duration::from_secs(1);

/// Longest time to open the volume, in I/O time-outs. It reads a few blocks, some of them twice.
const OPEN_TIMEOUTS: u32 = 8;

/// How often orders are polled while the mount's loop does not run yet.
const ORDER_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) fn run(args: &Args) -> Exit {
    let printer = match Printer::stdout() {
        Ok(printer) => printer,
        Err(error) => return Exit::Failed.because(format_args!("no thread to print from: {error}")),
    };
    run_with(args, None, printer).0
}

/// Runs the mount, and the program while this mount leads, if one is given. Also returns how the
/// program ended last.
pub(crate) fn run_with(
    args: &Args,
    program: Option<(ProgramOptions, Policy)>,
    printer: Printer,
) -> (Exit, Option<Ending>) {
    let mut plan = match args.plan() {
        Ok(plan) => plan,
        Err(why) => return (Exit::Usage.because(why), None),
    };
    args.restore_links();
    if let Err(why) = plan.look_at_host(args) {
        return (Exit::Failed.because(why), None);
    }
    let has_duties = program.is_some() || args.hooks().deposed.is_some();
    if let Some(warning) = args.disks().blind_spot().filter(|_| has_duties) {
        complain(warning);
    }
    let _port = match plan.server_addr().map(hold_port).transpose() {
        Ok(port) => port,
        Err(exit) => return (exit, None),
    };
    let watchdog = match plan.start_watchdog() {
        Ok(watchdog) => watchdog,
        Err(error) => return (Exit::Failed.because(error), None),
    };
    let result = run_guarded(args, &mut plan, program, printer, watchdog);
    drop(plan.guard.as_ref().map(Guard::release_watchdog));
    result
}

fn run_guarded(
    args: &Args,
    plan: &mut Plan,
    program: Option<(ProgramOptions, Policy)>,
    printer: Printer,
    watchdog: Option<Watchdog>,
) -> (Exit, Option<Ending>) {
    if let Some(lease) = plan.config.voter.and_then(|voter| voter.lease) {
        match Guard::start(lease, plan.config.write_time_max, watchdog) {
            Ok(guard) => plan.guard = Some(guard),
            Err(error) => {
                let exit = Exit::Failed.because(format_args!("no thread to guard the lease: {error}"));
                return (exit, None);
            }
        }
    }
    let metrics = match args.metrics_file.as_deref().map(Metrics::start).transpose() {
        Ok(metrics) => metrics,
        Err(error) => {
            let exit = Exit::Failed.because(format_args!("--metrics-file cannot be written: {error}"));
            return (exit, None);
        }
    };
    let orders = Orders::default();
    let mut reporter = Reporter::new(printer, args.json, metrics, orders.clone());
    if let Err(error) = obey_signals(orders.clone(), program.is_some(), plan.guard.clone()) {
        let exit = Exit::Failed.because(format_args!("cannot listen to signals: {error}"));
        return (exit, None);
    }
    raise_file_limit();
    let mut lasting = Lasting::default();
    loop {
        let exit = match mount_once(args, plan, &program, &orders, &mut reporter, &mut lasting) {
            Ok(how) if orders.standing() == Order::Stay && lasting.mounts_again(how) => {
                std::thread::sleep(REMOUNT_PAUSE);
                continue;
            }
            Ok(
                Unmounted::Farewell
                | Unmounted::Barrier
                | Unmounted::NeverMounted
                | Unmounted::Evicted
                | Unmounted::Superseded,
            ) => Exit::Done,
            Ok(Unmounted::LeftRecord | Unmounted::Forced | Unmounted::NotSteppedDown) => Exit::NotClean,
            Err(exit) => exit,
        };
        return (exit, lasting.ending);
    }
}

/// Checks that this host has the address. The port is left alone, because a mount may have it.
pub(crate) fn check_addr(addr: SocketAddr) -> Result<(), Exit> {
    match std::net::UdpSocket::bind((addr.ip(), 0)) {
        Err(error) if error.kind() == ErrorKind::AddrNotAvailable => hold_port(addr).map(drop),
        _ => Ok(()),
    }
}

/// Takes the port before this host is elected. Nobody else can then take it, and a wrong address is
/// noticed at the start.
fn hold_port(addr: SocketAddr) -> Result<OwnedFd, Exit> {
    port::hold(addr).map_err(|error| match error.kind() {
        ErrorKind::AddrNotAvailable => Exit::Failed.because(format_args!(
            "--server-addr {addr}: this host has no such address; expected an address of this host that all other \
             hosts can reach"
        )),
        ErrorKind::PermissionDenied => Exit::Failed.because(format_args!(
            "--server-addr {addr}: this user may not listen there ({error}); expected a port of 1024 or more"
        )),
        ErrorKind::AddrInUse => Exit::Refused.because(format_args!(
            "--server-addr {addr}: another program or another voter of this host has this port. End it, or choose \
             another port. `ss -tanp` names the program. Only root can take a port below 1024"
        )),
        _ => Exit::Failed.because(format_args!("--server-addr {addr}: cannot listen there: {error}")),
    })
}

/// The first signal makes the mount leave cleanly, the second by force, and the third at once.
/// Other signals are passed on to the program.
pub(crate) fn obey_signals(orders: Orders, has_program: bool, guard: Option<Guard>) -> std::io::Result<()> {
    let mut signals = Signals::new([SIGTERM, SIGINT, SIGQUIT, SIGUSR1, SIGUSR2, SIGWINCH])?;
    if !ignores_hangups()? {
        signals.add_signal(SIGHUP)?;
    }
    std::thread::Builder::new()
        .name("ostrakon-signal".to_owned())
        .spawn(move || {
            // Counts signals and not orders, because the end of the program may also give an order.
            let mut was_asked = false;
            for signal in signals.forever() {
                match signal {
                    SIGTERM | SIGINT if orders.standing() == Order::Force => {
                        let _until_exit = guard.as_ref().map(Guard::release_watchdog);
                        std::process::exit(Exit::NotClean as i32);
                    }
                    SIGTERM | SIGINT if std::mem::replace(&mut was_asked, true) => orders.give(Order::Force),
                    SIGTERM | SIGINT => orders.give(Order::Unmount),
                    // A terminal that is closed may send it twice.
                    SIGHUP | SIGQUIT if !has_program => orders.give(Order::Unmount),
                    _ => orders.pass_on(signal),
                }
            }
        })
        .map(drop)
}

/// Whether this process was started with `nohup`, and is to go on when its terminal is closed.
pub(crate) fn ignores_hangups() -> std::io::Result<bool> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    Ok(ignored.is_some_and(|mask| mask & (1 << (SIGHUP - 1)) != 0))
}

/// Raises the limit of open files, because a server has one for each client. If it cannot be
/// raised, the server accepts fewer clients.
fn raise_file_limit() {
    let mut limit = rustix::process::getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    let _ = rustix::process::setrlimit(Resource::Nofile, limit);
}

/// The state that one mount of this process passes on to the next.
#[derive(Default)]
struct Lasting {
    /// How the program ended last.
    ending: Option<Ending>,
    member: Option<Member>,
    victims: Victims,
    has_mounted: bool,
    /// Whether the last mount has lost a registration, or may have.
    registers_again: bool,
}

impl Lasting {
    const fn mounts_again(&self, how: Unmounted) -> bool {
        // Forced without an order: the device was removed, and may be back.
        self.registers_again
            || matches!(
                how,
                Unmounted::Evicted | Unmounted::Superseded | Unmounted::Forced
            )
    }
}

fn mount_once(
    args: &Args,
    plan: &Plan,
    program: &Option<(ProgramOptions, Policy)>,
    orders: &Orders,
    reporter: &mut Reporter,
    lasting: &mut Lasting,
) -> Result<Unmounted, Exit> {
    let Some((volume, stack)) = open(args, plan, orders, reporter.notify())? else {
        return Ok(Unmounted::NeverMounted);
    };
    if plan.config.voter.is_some() {
        let hooks = args.hooks();
        if program.is_some() || hooks.elected.is_some() {
            args.check_disks_are_named()?;
        }
        let has_duties = program.is_some() || hooks.deposed.is_some();
        device::check_sysfs(&args.device, has_duties.then_some(&hooks.disks))?;
    }
    let mut notices = device::check(&args.device, &stack, &args.disks(), plan)?;
    let (id, rid) = (volume.state().volume, entropy::rid());
    if let (Some((options, _)), false) = (program, lasting.has_mounted) {
        options
            .service
            .probe(id)
            .map_err(|why| Exit::Failed.because(why))?;
    }
    let claim = device::claim(&args.device, || neighbour(id, rid).is_some());
    notices.extend(claim.as_ref().err().cloned());
    let barrier = volume.state().unmount_barrier;
    reporter.begin(rid, id, plan.server_addr());
    let leader = plan.scsi.then(|| reserve::leader(&volume)).flatten();
    let mut options = HostOptions {
        program: program.as_ref().map(|(options, _)| options.clone()),
        heartbeat: heartbeat(),
        claim: claim.ok().flatten(),
        ..options(plan, volume, rid, orders, args.hooks())?
    };
    let is_first = !std::mem::replace(&mut lasting.has_mounted, true);
    if let (true, Some(means), Some(voter)) = (plan.scsi, &mut options.means, &mut options.config.voter) {
        let has_claim = options.claim.is_some();
        // Nobody asks for a mount that never wrote, and a service manager may try again for ever.
        let forget = |_: &Exit| options.lock.iter().for_each(MountLock::remove);
        let victims = lasting.victims.clone();
        let reservation = reserve::register(
            args,
            means,
            victims,
            orders,
            is_first,
            has_claim,
            reporter.notify(),
        );
        let reservation = reservation.inspect_err(forget)?;
        if !has_claim {
            // An earlier mount had the claim, and is gone now.
            notices.retain(|notice| !matches!(notice, Notice::DeviceInUse(_)));
            options.claim = device::claim(&args.device, || false).ok().flatten();
        }
        voter.fence_param = reservation.param();
        let mismatch = leader.and_then(|leader| reservation.mismatch(&leader));
        notices.extend(mismatch.map(Notice::NotFenceable));
        means.reservation = Some(Arc::new(reservation));
    }
    let means = options.means.as_ref();
    notices.extend(means.and_then(Means::missing_line).map(Notice::NotInMap));
    let reservation = means.and_then(|means| means.reservation.clone());
    if let (Some((options, policy)), None) = (program, &lasting.member) {
        let member = Member::new(
            policy.clone(),
            &options.service,
            StateDir::of(id, &policy.node),
            orders.clone(),
        );
        lasting.member = Some(
            member.map_err(|error| Exit::Failed.because(format_args!("cannot watch the links: {error}")))?,
        );
    }
    if let Some(member) = &mut lasting.member {
        for notice in &notices {
            member.hear(&HostEvent::Notice(notice.clone()));
        }
    }
    let mut host =
        Host::start(options, with_store(Board::default())).map_err(|error| Exit::Failed.because(error))?;
    let hear = |event| {
        reporter.tell(&event);
        if event == HostEvent::Mount(Event::Started) {
            let silencing = plan.silencing.map(Notice::Silencing);
            for notice in silencing.into_iter().chain(notices.iter().cloned()) {
                reporter.tell(&HostEvent::Notice(notice));
            }
        }
    };
    let ended = match &mut lasting.member {
        Some(member) => host.run_steered(&mut StoreNews::new(member), hear),
        None => host.run_steered(&mut StoreNews::new(&mut ()), hear),
    };
    lasting.ending = host.program_ending().or(lasting.ending);
    if let (Some(reservation), Ok(how)) = (&reservation, &ended) {
        // A barred host may fail to step down before it notices the loss.
        lasting.registers_again = reservation.lost().is_some() || *how == Unmounted::NotSteppedDown;
        reserve::unregister(args, reservation, *how, barrier);
    }
    ended.map_err(|error| Exit::Failed.because(format_args!("waiting for events fails: {error}")))
}

fn heartbeat() -> Option<Heartbeat> {
    let interval = notify::heartbeat_interval()?;
    let notify = Notify::from_environment();
    let interval = ostrakon_core::platform::time::Duration(interval.as_micros() as u64);
    Some((interval, Box::new(move || notify.tell("WATCHDOG=1"))))
}

/// Opens the volume in its own thread, so that the mount can report a device that hangs, and can
/// leave. `None` if the order to leave came first.
fn open(args: &Args, plan: &Plan, orders: &Orders, notify: &Notify) -> Result<Option<(Volume, Stack)>, Exit> {
    let (send, opened) = mpsc::channel();
    let (path, delay) = (args.device.clone(), Duration::from_millis(args.io_delay_ms));
    let (stall, sysfs) = (args.io_stall_file.clone(), args.pretend_sysfs.clone());
    let started = std::thread::Builder::new().spawn(move || {
        // The receiver is gone once the limit has passed.
        let _ = send.send(open_now(&path, delay, stall, sysfs));
    });
    started.map_err(|error| {
        Exit::Failed.because(format_args!(
            "no thread to open the device: {error}. Raise the limit of tasks"
        ))
    })?;
    let limit = clock::std_duration(plan.config.write_time_max) * OPEN_TIMEOUTS;
    let begun = std::time::Instant::now();
    loop {
        match opened.recv_timeout(ORDER_INTERVAL) {
            Ok(Ok(Some((volume, _)))) if volume.state().geometry.is_for_electors() => {
                return Err(Exit::Refused.because(format_args!(
                    "{} was formatted with --clients-max 0, for firmware without a network. Such a volume has no \
                     server to connect to. Use another device",
                    args.device.display()
                )));
            }
            Ok(Ok(Some(opened))) => return Ok(Some(opened)),
            Ok(Ok(None)) => {
                return Err(Exit::Refused.because(format_args!(
                    "{} is in use by a tool that changes it (format, set-quorum-count): wait until that has ended",
                    args.device.display()
                )));
            }
            Ok(Err(error)) => return Err(Exit::of(&error).because(error)),
            Err(RecvTimeoutError::Timeout) if orders.standing() != Order::Stay => return Ok(None),
            Err(RecvTimeoutError::Timeout) if begun.elapsed() < limit => {
                if notify::heartbeat_interval().is_some() {
                    notify.tell("WATCHDOG=1");
                }
            }
            Err(_) => {
                return Err(Exit::Failed.because(format_args!(
                    "{} does not answer within {} ms",
                    args.device.display(),
                    limit.as_millis()
                )));
            }
        }
    }
}

/// Takes the shared hold on the device first, so that no tool rewrites it meanwhile. `None` while a
/// tool does so.
fn open_now(
    path: &Path,
    delay: Duration,
    stall: Option<PathBuf>,
    sysfs: Option<PathBuf>,
) -> Result<Option<(Volume, Stack)>, OfflineError> {
    let mut device = DeviceFile::open(path, Access::ReadWrite)?;
    device.set_delay(delay);
    device.set_stall(stall);
    let held = device.hold(Hold::Shared).map_err(|error| OfflineError::Io {
        path: path.to_owned(),
        block: 0,
        error,
    })?;
    if !held {
        return Ok(None);
    }
    let stack = match sysfs {
        Some(folder) => Stack::read(&folder),
        None => device.stack().unwrap_or_default(),
    };
    Ok(Some((Volume::on(device)?, stack)))
}

fn options(
    plan: &Plan,
    volume: Volume,
    rid: Rid,
    orders: &Orders,
    hooks: HookCommands,
) -> Result<HostOptions, Exit> {
    let (id, geometry) = (volume.state().volume, volume.state().geometry);
    let runtime = RuntimeDir::default_dir();
    let lock = runtime
        .lock(id, rid)
        .map_err(|error| Exit::Failed.because(format_args!("cannot take the lock of this mount: {error}")))?;
    let config = plan.config_for(rid);
    let means = config.voter.map(|voter| Means {
        agents: plan.agents.clone(),
        reservation: None,
        map: plan.map.clone(),
        time_max: clock::std_duration(plan.agents_time_max),
        write_time_max: clock::std_duration(config.write_time_max),
        own: LogEntry {
            ballot: Ballot { term: Term(0), rid },
            host: config.host,
            boot: config.boot,
            addr: voter.server_addr,
            quiet_ms: 0,
            fence_confirmed: false,
            fence_param: voter.fence_param,
        },
        device: volume.device().path().to_owned(),
        volume: id,
        runtime,
        on_deposed: hooks.deposed.clone(),
        disks: hooks.disks.clone(),
    });
    Ok(HostOptions {
        config,
        device: volume.into_device(),
        lock: Some(lock),
        claim: None,
        memory: match config.voter {
            Some(_) => HeapMemory::clients(geometry.clients_max),
            None => HeapMemory::none(),
        },
        means,
        orders: orders.clone(),
        program: None,
        guard: plan.guard.clone(),
        hooks,
        heartbeat: None,
    })
}
