//! A node's event loop. Each iteration, or *turn*, waits for input, passes all of it to core's state
//! machine (the *mount*), polls that once, and executes its requests.
//!
//! The loop must never block, because a stalled leader is deposed and fenced. W is the longest time that
//! a write can stay in flight.
//!
//! - [`Host`] owns the mount and the `System`, which has the sockets, the disk threads and the fencer.
//! - `Driver` borrows the `System`, and is the [`Platform`] through which the mount makes its requests.
//! - The *guard* is a thread that aborts this process if a turn outlasts the leader's lease.
//! - The *mirror* replicates the store between two hosts, if the volume is replicated.

use std::fmt;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use mio::{Events, Poll, Waker};
use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_core::platform::earliest;
use ostrakon_core::{
    Closed, ConnId, DiskRequest, Duration, Event, FenceOutcome, FenceRequest, Instant, Leadership, Memory,
    Mount, NetRequest, Platform, ProofOfDeath, Remains, Service, Silenced, Unmounted,
};
use ostrakon_fence::{Fencer, Trial};
use ostrakon_linux_shim::disk::{BlockIo, Caching, Pool};
use ostrakon_linux_shim::net::{Net, reporter};
use ostrakon_linux_shim::{clock, entropy};
use ostrakon_supervisor::{Ending, ProcessSettings, Runner, StopKind};
use ostrakon_sys::runtime::Note;
use ostrakon_sys::{kernel, memory_lock};

use super::cipher::with_fastest_cipher;
use super::cpu_share::CpuShare;
use super::embedded::EmbeddedClient;
use super::fence_log::FenceLog;
use super::hooks::environment;
use super::leader_tasks::LeaderTasks;
use super::mirror::{MirrorDriver, MirrorOptions, SuperblockFinder};
use super::rejoin::Rejoin;
use super::store;
use super::system::{EVENTS_MAX, LINK, LockedDevice, System, WAKER};
use super::waits::{WaitContext, WaitReporter};
use super::{
    BootWait, DeviceHandle, HeapMemory, Hooks, HostEvent, HostOptions, LoopExtension, Notice, Order,
};

/// Delay before a failed heartbeat is retried.
const BEAT_RETRY: Duration = Duration::from_millis(10);

/// How long a successor usually takes to serve. Until the former leader has found it, no standby is ready.
pub const SUCCESSION_TIME: Duration = Duration::from_secs(1);

/// A liveness callback and its interval. If it returns `false`, it is retried shortly.
pub type Heartbeat = (Duration, Box<dyn FnMut() -> bool>);

/// Why a host could not start.
#[derive(Debug)]
pub struct StartError(io::Error);

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot create a thread or event queue: {}", self.0)
    }
}

impl std::error::Error for StartError {}

/// One mount on this machine, and the loop that drives it.
///
/// A leader notifies the other voters of its crash only after [`reporter::enable`].
pub struct Host<S> {
    mount: Mount<HeapMemory, S>,
    system: System,
    heartbeat: Option<Heartbeat>,
    is_voter: bool,
}

impl<S: Service> Host<S> {
    /// Creates a host. It does nothing before [`run`](Self::run).
    ///
    /// # Errors
    /// If a thread or the event queue cannot be created.
    pub fn start(options: HostOptions, mut service: S) -> Result<Self, StartError> {
        let HostOptions {
            mut config,
            device,
            lock,
            claim,
            memory,
            means: fence_config,
            boot_wait,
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

        // The caller has already read a valid superblock, so report `Started` without waiting for core.
        let mut pending_events = vec![HostEvent::Mount(Event::Started)];
        if device.caching() == Caching::PageCache {
            pending_events.push(HostEvent::Notice(Notice::PageCache(device.path().to_owned())));
        }

        let environment = environment(&config, &fence_config);
        // This file exists while --on-deposed is due, so that a successor on this host can run the command if
        // this node is killed.
        let hooked = fence_config
            .as_ref()
            .filter(|fence_config| fence_config.on_deposed.is_some());
        let hooked = hooked.map(|fence_config| {
            fence_config
                .runtime
                .hooked(fence_config.volume, fence_config.own.ballot.rid)
        });

        let write_time_max = config.write_time_max;
        // Extend the step-down time by the program's stop timeout, plus W each for the last write of the
        // program and of --on-deposed. The base time covers hooks and the exit of killed processes.
        let writers = u64::from(program.is_some()) + u64::from(hooks.deposed.is_some());
        let base_time = config.step_down_time + write_time_max.times(writers);
        let step_down_time = |kind| {
            let stop_time = program.as_ref().map(|program| program.stop_time(kind));
            base_time + stop_time.unwrap_or(Duration::ZERO)
        };
        let planned_step_down_time = step_down_time(StopKind::Planned);
        config.step_down_time = step_down_time(StopKind::Unplanned);

        // The program and the hook may leave writes in the kernel, which a stop or a fence must find.
        if writers > 0 {
            hooks.disks.remember(&hooks.volume);
            if let Some(lock) = &lock {
                lock.set_note(Note::HasService, true);
            }
        }

        let woken = Arc::clone(&wake);
        let hooks = Hooks::start(hooks, environment.clone(), hooked, write_time_max, woken);
        let hooks = hooks.map_err(StartError)?;

        let lock = lock.map(Arc::new);
        let lease = config.voter.and_then(|voter| voter.lease);
        let runner = program.zip(lock.clone()).map(|(program, lock)| {
            Runner::new(
                program,
                lease,
                write_time_max,
                base_time,
                lock,
                environment,
                Arc::clone(&wake),
            )
        });

        let device = Arc::new(LockedDevice {
            device,
            lock,
            claim,
            guard: guard.clone(),
            data_writes: AtomicU64::new(0),
        });

        // In replicated mode, the pool reads the newest superblock of the witness and the local replicas.
        // A voter's requests bypass the pool, and go to the mirror.
        let finder =
            (device.device.mirrored()).map(|id| Arc::new(SuperblockFinder::of(device.device.path(), id)));
        let io: Arc<dyn BlockIo> = match &finder {
            Some(finder) => finder.clone(),
            None => device.clone(),
        };
        let start_pool = if config.voter.is_some() {
            Pool::start
        } else {
            Pool::start_for_client
        };
        let mut pool = start_pool(io, config.transfer_blocks, Arc::clone(&wake)).map_err(StartError)?;
        if service.backend().is_some() {
            pool.allow_more(store::DISK_REQUESTS_MAX);
        }

        if let Some(reservation) = fence_config
            .as_ref()
            .and_then(|fence_config| fence_config.reservation.as_ref())
        {
            reservation.watch(Arc::clone(&wake)).map_err(StartError)?;
        }

        let is_voter = config.voter.is_some();
        let mount = with_fastest_cipher(Mount::new(
            clock::now(),
            config,
            entropy::bytes(),
            memory,
            service,
        ));
        let system = System {
            poll,
            net: Net::new(registry),
            pool,
            mirror: None,
            finder,
            wake: Arc::clone(&wake),
            leaderless_since: None,
            message: vec![0; MESSAGE_BYTES_MAX].into(),
            buffer: None,
            device,
            fence_self_test: fence_config
                .clone()
                .map(|fence_config| Trial::new(fence_config, Arc::clone(&wake))),
            fencer: fence_config.map(|fence_config| Fencer::of_node(fence_config, wake)),
            tasks: LeaderTasks::new(hooks, runner),
            write_time_max,
            longest_write_time: write_time_max,
            awaits_drain: false,
            expects_successor_until: Instant(0),
            device_is_gone: false,
            rejoin: Rejoin::default(),
            guard,
            lease_until: None,
            kill_deadline: Instant(0),
            planned_step_down_time,
            program_changed: false,
            resigns: false,
            delays_unmount: false,
            orders,
            applied_command: Order::Stay,
            pending_events,
            started_reported: false,
            last_disk_error: None,
            waits: WaitReporter::default(),
            fence_log: FenceLog::default(),
            boot_wait,
            ended: None,
        };

        Ok(Self {
            mount,
            system,
            is_voter,
            heartbeat,
        })
    }

    /// Lets another program's event loop drive this plain client. The heartbeat is dropped.
    #[doc(hidden)]
    pub fn into_embedded(self) -> EmbeddedClient<S> {
        EmbeddedClient::new(self.mount, self.system)
    }

    /// Routes this mount's disk requests through the replication layer.
    #[doc(hidden)]
    pub fn use_mirror(&mut self, options: MirrorOptions) -> io::Result<()> {
        let registry = self.system.poll.registry().try_clone()?;
        let wake = &self.system.wake;
        self.system.mirror = Some(MirrorDriver::start(options, registry, LINK, wake)?);
        Ok(())
    }

    #[doc(hidden)]
    pub fn device(&self) -> DeviceHandle {
        DeviceHandle::new(&self.system.device)
    }

    /// See [`Mount::skip_seat_wait`].
    #[doc(hidden)]
    pub fn skip_seat_wait(&mut self) {
        self.mount.skip_seat_wait();
    }

    /// After the mount has ended: whether one of its writes may still reach the disk.
    #[doc(hidden)]
    pub fn may_write_late(&self) -> bool {
        self.system.pool.may_write_late()
    }

    /// Sets the program's process settings, which `ProgramOptions` does not carry.
    #[doc(hidden)]
    pub fn set_process(&mut self, process: ProcessSettings) {
        if let Some(runner) = &mut self.system.tasks.runner {
            runner.set_process(process);
        }
    }

    /// Runs the mount until it ends, and returns how it ended. `on_event` must not block: that stalls the
    /// loop, and a stalled leader is deposed.
    ///
    /// # Errors
    /// If polling for events fails, which is fatal.
    pub fn run(&mut self, on_event: impl FnMut(HostEvent)) -> io::Result<Unmounted> {
        self.run_steered(&mut (), on_event)
    }

    /// Like [`run`](Self::run), but also calls `extension` in every loop iteration, after the mount.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    #[doc(hidden)]
    pub fn run_steered(
        &mut self,
        extension: &mut impl LoopExtension<S>,
        mut on_event: impl FnMut(HostEvent),
    ) -> io::Result<Unmounted> {
        // Without these privileges, other users can delay a leader until it is fenced. A plain client never
        // leads, and may be a small part of a large application.
        let is_realtime = self.is_voter && kernel::set_realtime_priority(kernel::Priority::Loop).is_ok();
        if self.is_voter {
            let _ = memory_lock::lock_memory(true);
        }

        let mount = &mut self.mount;
        let mut events = Events::with_capacity(EVENTS_MAX);
        let mut driver = Driver::new(&mut self.system, &mut events);
        driver.heartbeat = self.heartbeat.as_mut().map(|heartbeat| (heartbeat, Instant(0)));
        driver.cpu_share = is_realtime.then(CpuShare::default);

        let mut deadline = Some(clock::now());
        loop {
            driver.wait(mount, deadline);
            if let Some(error) = driver.failed.take() {
                return Err(error);
            }
            deadline = match driver.turn(mount, extension, &mut on_event) {
                ControlFlow::Continue(deadline) => deadline,
                ControlFlow::Break(how) => return Ok(how),
            };
        }
    }

    /// How the program ended, if this host leaves for that reason.
    #[doc(hidden)]
    pub const fn program_ending(&self) -> Option<Ending> {
        self.system.tasks.program_ending()
    }
}

/// Implements core's `Platform` on top of a borrowed `System`.
pub(super) struct Driver<'a> {
    system: &'a mut System,
    /// The events of this turn.
    emitted: Vec<HostEvent>,
    events: &'a mut Events,
    /// The heartbeat, and when it is next due.
    heartbeat: Option<(&'a mut Heartbeat, Instant)>,
    /// `None` without real-time priority.
    cpu_share: Option<CpuShare>,
    /// The error, if waiting for events has failed.
    failed: Option<io::Error>,
}

impl Platform for Driver<'_> {
    fn now(&self) -> Instant {
        clock::now()
    }

    fn wait<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>, deadline: Option<Instant>) {
        let system = &mut *self.system;
        let beat_at = self.heartbeat.as_ref().map(|&(_, at)| at);
        let wait = system.begin_wait(earliest(&[deadline, beat_at]));

        // The loop decides nothing while it waits, so the guard does not time the wait.
        if let Some(guard) = &system.guard {
            guard.end_round();
        }
        // With real-time priority, a loop that never waits would starve other threads.
        if let Some(share) = &mut self.cpu_share
            && let Some(pause) = share.pause_before(clock::now(), wait)
        {
            std::thread::sleep(clock::std_duration(pause));
        }

        self.failed = system.take_events(self.events, wait).err();
        if let Some(guard) = &system.guard {
            guard.begin_round();
        }
        system.take_input(mount);
    }

    /// Starts and stops what runs while this host leads.
    fn follow(&mut self, leadership: Leadership) -> Option<Remains> {
        let remains = self.system.follow(clock::now(), leadership);
        self.send_heartbeat();
        for event in std::mem::take(&mut self.system.pending_events) {
            self.emit(event);
        }
        remains
    }

    /// Once the lease has ended, the guard keeps the old deadline until the hooks and the program are gone.
    fn guard(&mut self, until: Option<Instant>) {
        let system = &mut *self.system;
        let Some(guard) = &system.guard else { return };
        system.lease_until = until;
        if until.is_some() || !system.tasks.is_active() {
            guard.acting(until);
        }
    }

    /// The guard and the program's supervisor end all work at the deadline.
    fn supports_lease(&self) -> bool {
        true
    }

    fn tell(&mut self, event: Event) {
        match event {
            Event::Connected { server, .. } => self.system.tasks.connected(server),
            Event::Unmounted(how) => self.system.ended = Some(how),
            Event::StoppedServing { .. } => {
                self.system.expects_successor_until = clock::now() + SUCCESSION_TIME
            }
            _ => {}
        }
        self.system.waits.handle_event(&event);
        self.system.rejoin.handle_event(&event);

        // For a fence by an earlier candidate, this node has no evidence that the writes have drained.
        let waits_for_drain = match event {
            Event::Silenced {
                how: Silenced::Fenced,
                ..
            } => std::mem::take(&mut self.system.awaits_drain),
            Event::Silenced {
                how: Silenced::FencedBefore,
                ..
            } => true,
            _ => false,
        };
        self.emit(HostEvent::Mount(event));
        // Core delays leadership until the fenced leader's last write has drained. Report that delay.
        if waits_for_drain && self.system.tasks.has_tasks() {
            let notice = Notice::Settling(self.system.longest_write_time);
            self.emit(HostEvent::Notice(notice));
        }
    }

    fn net(&mut self, request: NetRequest) -> Result<(), Closed> {
        if matches!(
            self.system.ended,
            Some(Unmounted::Forced | Unmounted::NotSteppedDown)
        ) {
            // This process is about to exit. Leave the connections open, so that the reporter process can
            // send the proof of death on them, which speeds up the failover.
            return Ok(());
        }

        let begun = self.system.net.request(request);
        if let Some(message) = self.system.net.take_listen_error() {
            let notice = Notice::CannotListen(message);
            self.system.pending_events.push(HostEvent::Notice(notice));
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

    fn has_room(&mut self, conn: ConnId) -> bool {
        self.system.net.has_room(conn)
    }

    // Core's keeper is whatever sends this node's proof of death. Here that is the reporter process.
    fn has_keeper(&self) -> bool {
        reporter::is_enabled()
    }

    fn entrust(&mut self, conn: ConnId, proof: &ProofOfDeath) {
        self.system.net.entrust(conn, proof);
    }

    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        match &mut self.system.fencer {
            Some(fencer) => fencer.start(request),
            // Core requests fences only from voters, and every voter has a fencer.
            None => unreachable!("a plain client asked to fence {}", request.victim.ballot),
        }
        // The outcome arrives later, through `System::take_fences`.
        None
    }

    fn has_power_fence(&self) -> bool {
        self.system.fencer.as_ref().is_some_and(Fencer::has_power_fence)
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        let System { buffer, pool, .. } = &mut *self.system;
        Some(buffer.get_or_insert_with(|| pool.buffer()).bytes_mut())
    }

    fn disk(&mut self, request: DiskRequest) {
        if let (Some(mirror), Some(buffer)) = (&mut self.system.mirror, &self.system.buffer) {
            // The mirror copies from the buffer, whereas the pool takes it along.
            mirror.submit(request, buffer.bytes());
        } else if let Some(buffer) = self.system.buffer.take() {
            self.system.pool.submit(clock::now(), request, buffer);
        }
    }
}

impl<'a> Driver<'a> {
    pub(super) const fn new(system: &'a mut System, events: &'a mut Events) -> Self {
        Self {
            system,
            emitted: Vec::new(),
            events,
            heartbeat: None,
            cpu_share: None,
            failed: None,
        }
    }

    /// Runs one iteration: the mount, its events, `extension`, and then the mirror. Returns the next
    /// deadline, or how the mount has ended.
    pub(super) fn turn<S: Service>(
        &mut self,
        mount: &mut Mount<HeapMemory, S>,
        extension: &mut impl LoopExtension<S>,
        mut on_event: impl FnMut(HostEvent),
    ) -> ControlFlow<Unmounted, Option<Instant>> {
        mount.turn(self);

        // The fence agents wait for core to confirm that their fence is still needed.
        if let Some(fencer) = &self.system.fencer {
            fencer.supervise(|victim, ready_at| mount.fence_status(victim, ready_at));
            self.system.fence_log.update(mount, fencer, &mut self.emitted);
        }
        // While this node waits for an earlier candidate, no other cause applies.
        if !self.system.fence_log.is_waiting() {
            self.report_waiting(mount);
        }

        for event in self.emitted.drain(..) {
            // The extension may consume an event, which the caller then does not see.
            if !extension.hear(&event) {
                on_event(event);
            }
        }

        let steered_at = self.run_extension(extension, mount);
        self.system.apply_boot_wait(mount);
        self.system.seek_successor(mount);
        if let Some(mirror) = &mut self.system.mirror {
            mirror.turn(mount);
        } else if let (Some(finder), Some((leader, _))) = (&self.system.finder, mount.connected_to()) {
            finder.follow(leader, mount.last_response_at());
        }

        if let Some(how) = self.system.ended(mount.has_ended()) {
            self.guard(mount.writes_until(clock::now()).map(|(_, until)| until));
            return ControlFlow::Break(how);
        }
        ControlFlow::Continue(earliest(&[mount.next_deadline(), steered_at]))
    }

    fn send_heartbeat(&mut self) {
        let now = clock::now();
        if let Some(((interval, beat), at)) = self.heartbeat.as_mut().filter(|(_, at)| now >= *at) {
            // Retry soon: any local user can fill the service manager's queue.
            *at = now + if beat() { *interval } else { BEAT_RETRY };
        }
    }

    /// Runs `extension`, applies its decisions, and returns its next deadline.
    fn run_extension<S: Service>(
        &mut self,
        extension: &mut impl LoopExtension<S>,
        mount: &mut Mount<HeapMemory, S>,
    ) -> Option<Instant> {
        let steering = extension.turn(clock::now(), mount, self.system.tasks.is_active());
        let system = &mut *self.system;
        for notice in &steering.notices {
            if let Notice::WriteTime { longest, .. } = *notice {
                system.longest_write_time = longest.max(system.write_time_max);
                mount.set_others_write_time(longest);
            } else if let (Notice::Store(notice, _), Some(mirror)) = (notice, &mut system.mirror) {
                mirror.handle_notice(notice);
            }
        }

        if let Some(runner) = &mut system.tasks.runner {
            runner.stamp_check = steering.stamp_check;
            if steering.renews_stamp {
                runner.renew_stamp();
            }
        }
        system.delays_unmount = steering.delays_unmount;
        if steering.switches_over {
            system.switch_over(mount);
        }
        // After a change of policy, the mount must be polled at once.
        system.program_changed |=
            std::mem::replace(&mut system.tasks.policy, steering.course) != steering.course;

        system
            .pending_events
            .extend(steering.notices.into_iter().map(HostEvent::Notice));
        steering.next_turn
    }

    /// Queues an event. `Started` comes from both the host and core, and is reported only once.
    fn emit(&mut self, event: HostEvent) {
        let started = event == HostEvent::Mount(Event::Started);
        if !started || !std::mem::replace(&mut self.system.started_reported, true) {
            self.emitted.push(event);
        }
    }

    /// Reports what this mount waits for, if a report is due.
    fn report_waiting<M: Memory, S: Service>(&mut self, mount: &Mount<M, S>) {
        let system = &mut *self.system;
        let context = WaitContext {
            connected: system.ended.is_some() || mount.connected_to().is_some(),
            hook: system.tasks.hook(),
            voter: system.fencer.is_some(),
            is_holding_off: mount.is_holding_off(clock::now()),
            leaving: system.applied_command != Order::Stay
                && system.ended.is_none()
                && !system.tasks.is_active(),
            disk_error: system.last_disk_error.as_deref(),
            view: mount.super_view(),
            last_leader: system.boot_wait.as_ref().and_then(BootWait::awaited),
        };

        if let Some(waiting) = system.waits.due(clock::now(), &context) {
            self.emitted.push(HostEvent::Notice(Notice::Waiting(waiting)));
        }
    }
}
