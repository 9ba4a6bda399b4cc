//! The loop of a host: waits for input, passes all of it to the mount, polls the mount once, and
//! carries out its requests.

use std::fmt;
use std::io;
use std::sync::Arc;

use mio::{Events, Poll, Token, Waker};
use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_core::format::ids::BlockNo;
use ostrakon_core::mount::{Leadership, Mount, Platform, Remains};
use ostrakon_core::platform::config::Config;
use ostrakon_core::platform::disk::DiskRequest;
use ostrakon_core::platform::event::{Event, Silenced, Unmounted};
use ostrakon_core::platform::fence::{FenceOutcome, FenceRequest};
use ostrakon_core::platform::net::{Closed, ConnId, NetRequest, ProofOfDeath};
use ostrakon_core::platform::time::{Duration, Instant, earliest};
use ostrakon_core::server::Memory;
use ostrakon_core::server::service::Service;

use super::duties::Duties;
use super::hooks::environment;
use super::waits::{Situation, Waits};
use super::{Guard, HeapMemory, HookCommands, Hooks, HostEvent, Notice, Order, Orders};
use crate::disk::{AlignedBuffer, BlockIo, Caching, DeviceFile, IoError, Outcome, Pool};
use crate::fence::{Fencer, Means, Trial};
use crate::net::{NET_TOKENS, Net};
use crate::program::{Ending, ProgramOptions, Runner, Wants};
use crate::runtime::MountLock;
use crate::{clock, entropy, kernel};

const WAKER: Token = Token(0);
const _: () = assert!(WAKER.0 < NET_TOKENS);

/// The most socket events that the system returns at once.
const EVENTS_MAX: usize = 1024;

/// Batches of socket events taken before the mount is polled, in addition to one event for each
/// connection. Without this limit, a flood could keep the mount from checking the time.
const BATCHES_MAX: usize = 8;

/// How long a mount that is forced out waits for the end of its killed program. After that the
/// supervisor goes on alone.
const KILLED_TIME: Duration = Duration::from_secs(1);

/// Pause before a failed sign of life is sent again.
const BEAT_RETRY: Duration = Duration::from_millis(10);

/// The longest wait. It keeps distant deadlines from overflowing the system's time-out.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// A wait of this length or longer counts as rest. Nothing urgent is going on then, and spare
/// buffers are freed.
const REST_MIN: Duration = Duration::from_millis(250);

/// Options of a host.
pub struct HostOptions {
    /// The mount's configuration.
    pub config: Config,
    /// The device, open for reading and writing.
    pub device: DeviceFile,
    /// The lock by which other mounts of this host know that this one lives. It is released when
    /// the last disk request has ended, even if that outlives the host.
    pub lock: MountLock,
    /// Memory for the clients, if this mount is a voter.
    pub memory: HeapMemory,
    /// The ways in which a voter fences.
    pub means: Option<Means>,
    /// Orders from other threads.
    pub orders: Orders,
    /// A program to run while this mount leads.
    pub program: Option<ProgramOptions>,
    /// Ends this process before it acts after its lease, if the mount has a lease.
    pub guard: Option<Guard>,
    /// Commands that run when something happens to this mount.
    pub hooks: HookCommands,
    /// A function that the loop calls regularly, as a sign of life.
    pub heartbeat: Option<Heartbeat>,
}

/// A sign of life: the interval, and the function to call.
pub type Heartbeat = (Duration, Box<dyn FnMut() -> bool>);

/// Why a host could not start.
#[derive(Debug)]
pub struct StartError(io::Error);

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the system grants no thread or event queue: {}", self.0)
    }
}

impl std::error::Error for StartError {}

/// The device of a mount, with the lock that is held while any thread may use the device.
struct LockedDevice {
    device: DeviceFile,
    lock: Arc<MountLock>,
    guard: Option<Guard>,
}

impl BlockIo for LockedDevice {
    fn read(&self, first: BlockNo, bytes: &mut [u8]) -> Result<(), IoError> {
        self.device.read_at(first, bytes)
    }
    fn write(&self, first: BlockNo, bytes: &[u8], durable: bool) -> Result<(), IoError> {
        let _writing = self.guard.as_ref().and_then(Guard::writing);
        self.device.write_at(first, bytes, durable)
    }
    fn flush(&self) -> Result<(), IoError> {
        self.device.flush()
    }
}

/// One mount on this machine, and the loop that drives it.
pub struct Host<S> {
    mount: Mount<HeapMemory, S>,
    system: System,
}

/// Carries out the requests of the mount.
struct System {
    poll: Poll,
    net: Net,
    pool: Pool,
    message: Box<[u8]>,
    /// Buffer for the next disk request.
    buffer: Option<AlignedBuffer>,
    device: Arc<LockedDevice>,
    fencer: Option<Fencer>,
    trial: Option<Trial>,
    duties: Duties,
    write_time_max: Duration,
    /// The storage may still have a write of the leader that was fenced last.
    settles: bool,
    device_is_gone: bool,
    guard: Option<Guard>,
    /// When the right to write ends. The loop checks it at that time.
    right_until: Option<Instant>,
    heartbeat: Option<Heartbeat>,
    heartbeat_at: Instant,
    /// Until when the mount waits for a program that was killed by force.
    killed_by: Instant,
    /// The program has changed its state, so the mount must be polled at once.
    program_moved: bool,
    /// The program wants another host to lead.
    resigns: bool,
    orders: Orders,
    obeyed: Order,
    /// Events to report before core's next ones.
    news: Vec<HostEvent>,
    /// Whether the start was reported. The host knows of it before core does.
    started_told: bool,
    last_disk_error: Option<String>,
    waits: Waits,
    ended: Option<Unmounted>,
}

impl<S: Service> Host<S> {
    /// Creates a host. It does nothing before [`run`](Self::run).
    ///
    /// # Errors
    /// An error of the system, if it grants no threads or no event queue.
    pub fn start(options: HostOptions, service: S) -> Result<Self, StartError> {
        let HostOptions {
            mut config,
            device,
            lock,
            memory,
            means,
            orders,
            program,
            guard,
            hooks,
            heartbeat,
        } = options;
        let poll = Poll::new().map_err(StartError)?;
        let registry = poll.registry().try_clone().map_err(StartError)?;
        let waker = Waker::new(poll.registry(), WAKER).map_err(StartError)?;
        let wake: Arc<dyn Fn() + Send + Sync> = Arc::new(move || {
            // This only fails if the counter is full, and then the loop wakes up anyway.
            let _ = waker.wake();
        });
        orders.set_wake(Arc::clone(&wake));
        // The volume was read before it was given to this host, so its super block is valid.
        let mut news = vec![HostEvent::Mount(Event::Started)];
        if device.caching() == Caching::PageCache {
            news.push(HostEvent::Notice(Notice::PageCache(device.path().to_owned())));
        }
        let environment = environment(&config, &means);
        let hooked = means.as_ref().filter(|means| means.on_deposed.is_some());
        let hooked = hooked.map(|means| means.runtime.hooked(means.volume, means.own.ballot.rid));
        let write_time_max = config.write_time_max;
        // The program has its own time to stop. Its last write has W, and so has that of
        // --on-deposed. The rest is for hooks, and for the end of killed processes.
        let stop_time = program.as_ref().map(ProgramOptions::stop_time);
        let writers = u64::from(program.is_some()) + u64::from(hooks.deposed.is_some());
        let more = stop_time.unwrap_or(Duration::ZERO) + write_time_max.times(writers);
        config.step_down_time = config.step_down_time + more;
        if writers > 0 {
            lock.note_duties();
        }
        let woken = Arc::clone(&wake);
        let hooks = Hooks::start(hooks, environment.clone(), hooked, write_time_max, woken);
        let hooks = hooks.map_err(StartError)?;
        let lock = Arc::new(lock);
        let lease = config.voter.and_then(|voter| voter.lease);
        let runner = program.map(|program| {
            Runner::new(
                program,
                lease,
                write_time_max,
                Arc::clone(&lock),
                environment,
                Arc::clone(&wake),
            )
        });
        let device = Arc::new(LockedDevice {
            device,
            lock,
            guard: guard.clone(),
        });
        let io = Arc::clone(&device) as Arc<dyn BlockIo>;
        let pool = Pool::start(io, config.transfer_blocks, Arc::clone(&wake)).map_err(StartError)?;
        let mount = Mount::new(clock::now(), config, entropy::bytes(), memory, service);
        let system = System {
            poll,
            net: Net::new(registry),
            pool,
            message: vec![0; MESSAGE_BYTES_MAX].into(),
            buffer: None,
            device,
            trial: means.clone().map(|means| Trial::start(means, Arc::clone(&wake))),
            fencer: means.map(|means| Fencer::new(means, wake)),
            duties: Duties::new(hooks, runner),
            write_time_max,
            settles: false,
            device_is_gone: false,
            guard,
            right_until: None,
            heartbeat,
            heartbeat_at: Instant(0),
            killed_by: Instant(0),
            program_moved: false,
            resigns: false,
            orders,
            obeyed: Order::Stay,
            news,
            started_told: false,
            last_disk_error: None,
            waits: Waits::default(),
            ended: None,
        };
        Ok(Self { mount, system })
    }

    /// Runs the mount until it has ended, and returns how. `tell` must not block: the mount stands
    /// still meanwhile, and a leader that stands still is deposed.
    ///
    /// # Errors
    /// An error of the system, if waiting for events fails. The host cannot go on then.
    pub fn run(&mut self, tell: impl FnMut(HostEvent)) -> io::Result<Unmounted> {
        // Without these privileges, other users can delay the leader until it is fenced.
        let _ = kernel::run_before_others(kernel::Priority::Loop);
        let _ = kernel::stay_in_memory(true);
        let Self { mount, system } = self;
        let mut driver = Driver {
            system,
            tell,
            events: Events::with_capacity(EVENTS_MAX),
            failed: None,
        };
        let mut deadline = Some(clock::now());
        loop {
            driver.wait(mount, deadline);
            if let Some(error) = driver.failed.take() {
                return Err(error);
            }
            mount.turn(&mut driver);
            driver.tell_waiting(mount);
            if let Some(how) = driver.system.ended(mount.has_ended()) {
                driver.guard(mount.writes_until(clock::now()).map(|(_, until)| until));
                return Ok(how);
            }
            deadline = mount.next_deadline();
        }
    }

    /// How the program ended, if it ended by itself.
    pub fn program_ending(&self) -> Option<Ending> {
        self.system.duties.program_ending()
    }
}

/// The system during one run, with the function that gets events.
struct Driver<'a, F> {
    system: &'a mut System,
    tell: F,
    events: Events,
    /// The error, if waiting for events has failed.
    failed: Option<io::Error>,
}

impl<F: FnMut(HostEvent)> Platform for Driver<'_, F> {
    fn now(&self) -> Instant {
        clock::now()
    }

    fn wait<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>, deadline: Option<Instant>) {
        let system = &mut *self.system;
        system.net.flush();
        let wait = system.next_wait(deadline);
        if wait >= REST_MIN {
            system.buffer = None;
            system.pool.rest();
        }
        system.guard.iter().for_each(Guard::end_round);
        self.failed = system.take_events(&mut self.events, wait).err();
        system.guard.iter().for_each(Guard::begin_round);
        system.take_orders(mount);
        system.take_disk(mount);
        system.take_fences(mount);
        system.net.turn(clock::now(), mount);
    }

    /// Starts and stops what runs while this host leads.
    fn follow(&mut self, leadership: Leadership) -> Option<Remains> {
        let remains = self.system.follow(clock::now(), leadership);
        self.system.beat();
        for news in std::mem::take(&mut self.system.news) {
            self.tell_once(news);
        }
        remains
    }

    /// After the right has ended, the guard keeps the old deadline until all duties have ended.
    fn guard(&mut self, until: Option<Instant>) {
        let system = &mut *self.system;
        let Some(guard) = &system.guard else { return };
        system.right_until = until;
        if until.is_some() || !system.duties.acts() {
            guard.acting(until);
        }
    }

    fn tell(&mut self, event: Event) {
        match event {
            Event::Connected { server, .. } => self.system.duties.connected(server),
            Event::Unmounted(how) => self.system.ended = Some(how),
            _ => {}
        }
        self.system.waits.heard(&event);
        let settles = match event {
            Event::Silenced {
                how: Silenced::Fenced,
                ..
            } => std::mem::take(&mut self.system.settles),
            Event::Silenced {
                how: Silenced::FencedBefore,
                ..
            } => true,
            _ => false,
        };
        self.tell_once(HostEvent::Mount(event));
        // Core lets this host lead when the last write of the fenced leader is over.
        if settles && self.system.duties.has_duties() {
            let notice = Notice::Settling(self.system.write_time_max);
            self.tell_once(HostEvent::Notice(notice));
        }
    }

    fn net(&mut self, request: NetRequest) -> Result<(), Closed> {
        if matches!(
            self.system.ended,
            Some(Unmounted::Forced | Unmounted::NotSteppedDown)
        ) {
            // This process is about to end. The reporter then sends the proof of death on the open
            // connections, and the next leader comes sooner.
            return Ok(());
        }
        let begun = self.system.net.request(request);
        if let Some(words) = self.system.net.take_listen_error() {
            let notice = Notice::CannotListen(words);
            self.system.news.push(HostEvent::Notice(notice));
        }
        begun
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        &mut self.system.message
    }

    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        let System { net, message, .. } = &mut *self.system;
        net.transmit(conn, &message[..length]);
        Ok(())
    }

    fn entrust(&mut self, conn: ConnId, proof: &ProofOfDeath) {
        self.system.net.entrust(conn, proof);
    }

    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        match &mut self.system.fencer {
            Some(fencer) => fencer.start(request),
            // Core requests fences only for voters, and every voter has means.
            None => unreachable!("a plain client asked to fence {}", request.victim.ballot),
        }
        None
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        let System { buffer, pool, .. } = &mut *self.system;
        Some(buffer.get_or_insert_with(|| pool.buffer()).bytes_mut())
    }

    fn disk(&mut self, request: DiskRequest) {
        if let Some(buffer) = self.system.buffer.take() {
            self.system.pool.submit(clock::now(), request, buffer);
        }
    }
}

impl<F: FnMut(HostEvent)> Driver<'_, F> {
    fn tell_once(&mut self, event: HostEvent) {
        let started = event == HostEvent::Mount(Event::Started);
        if !started || !std::mem::replace(&mut self.system.started_told, true) {
            (self.tell)(event);
        }
    }

    /// Reports what this mount waits for, if a report is due.
    fn tell_waiting<M: Memory, S: Service>(&mut self, mount: &Mount<M, S>) {
        let system = &mut *self.system;
        let situation = Situation {
            connected: system.ended.is_some() || mount.connected_to().is_some(),
            hook: system.duties.hook(),
            voter: system.fencer.is_some(),
            leaving: system.orders.standing() != Order::Stay
                && system.ended.is_none()
                && !system.duties.acts(),
            disk_error: system.last_disk_error.as_deref(),
            view: mount.super_view(),
        };
        if let Some(waiting) = system.waits.due(clock::now(), &situation) {
            (self.tell)(HostEvent::Notice(Notice::Waiting(waiting)));
        }
    }
}

impl System {
    /// Waits for events, and notes which sockets are ready.
    fn take_events(&mut self, events: &mut Events, mut wait: Duration) -> io::Result<()> {
        let batches = BATCHES_MAX + self.net.connections() / EVENTS_MAX;
        for _ in 0..batches {
            match self.poll.poll(events, Some(clock::std_duration(wait))) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
            let ours = events.iter().filter(|event| event.token() != WAKER);
            ours.for_each(|event| self.net.ready(event));
            if events.iter().count() < EVENTS_MAX {
                break;
            }
            wait = Duration::ZERO;
        }
        Ok(())
    }

    fn take_orders<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>) {
        let now = clock::now();
        if std::mem::take(&mut self.resigns) {
            mount.resign(now);
        }
        if self.device_is_gone && !self.duties.acts() {
            // The kernel may make the device anew, at the same path. This mount has the old one.
            mount.force();
        }
        let order = self.orders.standing();
        if order <= self.obeyed {
            return;
        }
        match order {
            Order::Stay => {}
            Order::Unmount => mount.unmount(now),
            Order::Force => {
                mount.force();
                self.killed_by = now + KILLED_TIME;
                self.duties.kill(now);
            }
        }
        self.obeyed = order;
    }

    fn take_disk<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>) {
        while let Some(completed) = self.pool.next_completed(clock::now()) {
            let words = match completed.outcome {
                Outcome::Done => None,
                Outcome::Failed(error) => {
                    self.device_is_gone |= self.device.device.size().is_ok_and(|size| size == 0);
                    Some(error.to_string())
                }
                Outcome::TimedOut { begun: true } => Some("the device does not answer".to_owned()),
                Outcome::TimedOut { begun: false } => {
                    Some("not begun in time: earlier requests hang in the device".to_owned())
                }
            };
            mount.handle_disk(clock::now(), completed.id(), completed.outcome());
            if let Some(words) = words.clone().filter(|_| words != self.last_disk_error) {
                let request = completed.request;
                self.news
                    .push(HostEvent::Notice(Notice::DiskError { request, words }));
            }
            self.last_disk_error = words;
            self.pool.release(completed);
        }
    }

    fn take_fences<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>) {
        let trouble = self.trial.as_ref().and_then(Trial::trouble);
        self.news
            .extend(trouble.map(Notice::NotFenceable).map(HostEvent::Notice));
        while let Some(report) = self.fencer.as_mut().and_then(Fencer::next_report) {
            let now = clock::now();
            mount.handle_fence(now, report.victim, report.outcome());
            self.settles |= report.outcome() == FenceOutcome::Done;
            self.news.push(HostEvent::Notice(Notice::Fence(report)));
        }
    }

    /// Passes signals and the leadership on to the duties. Returns what is left of a leadership
    /// that has ended.
    fn follow(&mut self, now: Instant, leadership: Leadership) -> Option<Remains> {
        for signal in self.orders.take_signals() {
            self.duties.signal(signal);
        }
        let told = self.duties.step(now, leadership);
        self.program_moved = !told.notices.is_empty();
        self.news.extend(told.notices.into_iter().map(HostEvent::Notice));
        match told.wants {
            Some(Wants::Resign) => self.resigns = true,
            Some(Wants::Leave) => self.orders.give(Order::Unmount),
            None => {}
        }
        told.remains
    }

    fn beat(&mut self) {
        let now = clock::now();
        if let Some((interval, beat)) = self.heartbeat.as_mut().filter(|_| now >= self.heartbeat_at) {
            // Any user can fill the queue of the service manager.
            let next = if beat() { *interval } else { BEAT_RETRY };
            self.heartbeat_at = now + next;
        }
    }

    /// How the mount has ended, once it may be dropped.
    fn ended(&self, mount_has_ended: bool) -> Option<Unmounted> {
        let how = self.ended?;
        // A mount that is forced out does not wait for a device that hangs. Its lock is released
        // after its last I/O.
        if !self.duties.is_program_gone() && clock::now() < self.killed_by {
            return None;
        }
        let over = how == Unmounted::Forced || mount_has_ended;
        let clean = matches!(
            how,
            Unmounted::Farewell | Unmounted::Barrier | Unmounted::NeverMounted
        );
        if over && clean {
            self.device.lock.remove();
        }
        over.then_some(how)
    }

    /// Time until the mount or the system has something to do.
    fn next_wait(&mut self, mount: Option<Instant>) -> Duration {
        let moved = std::mem::take(&mut self.program_moved);
        if moved || self.resigns || self.net.has_work() || !self.news.is_empty() {
            return Duration::ZERO;
        }
        let now = clock::now();
        let due = earliest(&[
            mount,
            self.pool.next_deadline(),
            self.net.next_deadline(),
            self.duties.next_deadline(now),
            self.waits.next_deadline(),
            self.right_until,
            self.heartbeat.as_ref().map(|_| self.heartbeat_at),
            Some(self.killed_by).filter(|&at| at > now),
        ]);
        due.map_or(WAIT_MAX, |due| due.since(now)).min(WAIT_MAX)
    }
}
