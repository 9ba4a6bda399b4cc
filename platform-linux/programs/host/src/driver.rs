//! A node's event loop. Each iteration, or *turn*, waits for input, passes all of it to core's state
//! machine (the *mount*), polls that once, and executes its requests.
//!
//! The loop must never block, because a stalled leader is deposed and fenced. W is the longest time that
//! a write can stay in flight.
//!
//! - [`Host`] owns the mount, the `System` with its sockets and disk threads, and the `VoterParts`.
//! - `Driver` borrows the last two, and is the [`Platform`] through which the mount makes its requests.
//! - The *guard* is a thread that aborts this process if a turn outlasts the leader's lease.
//! - The *mirror* replicates the store between two hosts, if the volume is replicated.

use std::fmt;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use mio::Events;
use ostrakon_core::platform::earliest;
use ostrakon_core::{
    Closed, ConnId, DiskRequest, Duration, Event, FenceOutcome, FenceRequest, Instant, Leadership, Memory,
    Mount, NetRequest, Platform, ProofOfDeath, Remains, Service, Silenced, Unmounted,
};
use ostrakon_fence::Fencer;
use ostrakon_linux_shim::net::reporter;
use ostrakon_linux_shim::{clock, entropy};
use ostrakon_supervisor::{Ending, ProcessSettings};
use ostrakon_sys::{kernel, memory_lock};

use super::cipher::with_fastest_cipher;
use super::cpu_share::CpuShare;
use super::mirror::{MirrorDriver, MirrorOptions};
use super::store;
use super::system::{EVENTS_MAX, LINK, LockedDevice, System};
use super::voter_parts::VoterParts;
use super::waits::WaitContext;
use super::{BootWait, DeviceHandle, HeapMemory, HostEvent, HostOptions, LoopExtension, Notice, Order};

/// Delay before a failed heartbeat is retried.
const BEAT_RETRY: Duration = Duration::from_millis(10);

/// How long a successor usually takes to serve. Until the former leader has found it, no standby is ready.
pub const SUCCESSION_TIME: Duration = Duration::from_secs(1);

/// A liveness callback and its interval. If it returns `false`, it is retried shortly.
pub type Heartbeat = (Duration, Box<dyn FnMut() -> bool>);

/// Why a host could not start.
#[derive(Debug)]
pub struct StartError(pub(crate) io::Error);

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
    voter: VoterParts,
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

        let device = LockedDevice {
            device,
            lock: lock.map(Arc::new),
            claim,
            guard,
            data_writes: AtomicU64::new(0),
        };
        let mut system = System::start(&config, device, orders).map_err(StartError)?;
        if service.backend().is_some() {
            system.pool.allow_more(store::DISK_REQUESTS_MAX);
        }
        let voter = VoterParts::start(&system, &mut config, fence_config, hooks, program, boot_wait)
            .map_err(StartError)?;

        let is_voter = config.voter.is_some();
        let mount = with_fastest_cipher(Mount::new(
            clock::now(),
            config,
            entropy::bytes(),
            memory,
            service,
        ));

        Ok(Self {
            mount,
            system,
            voter,
            is_voter,
            heartbeat,
        })
    }

    /// Routes this mount's disk requests through the replication layer.
    #[doc(hidden)]
    pub fn use_mirror(&mut self, options: MirrorOptions) -> io::Result<()> {
        let registry = self.system.poll.registry().try_clone()?;
        let wake = &self.system.wake;
        self.voter.mirror = Some(MirrorDriver::start(options, registry, LINK, wake)?);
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
        if let Some(runner) = &mut self.voter.tasks.runner {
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
        let mut driver = Driver::new(&mut self.system, &mut self.voter, &mut events);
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
        self.voter.tasks.program_ending()
    }
}

/// Implements core's `Platform` on top of the borrowed parts of a `Host`.
struct Driver<'a> {
    system: &'a mut System,
    voter: &'a mut VoterParts,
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
        let beat_at = self.heartbeat.as_ref().map(|&(_, at)| at);
        let for_voter = self.voter.begin_wait(self.system);
        let wait = self.system.begin_wait(earliest(&[deadline, beat_at, for_voter]));

        // The loop decides nothing while it waits, so the guard does not time the wait.
        if let Some(guard) = &self.voter.guard {
            guard.end_round();
        }
        // With real-time priority, a loop that never waits would starve other threads.
        if let Some(share) = &mut self.cpu_share
            && let Some(pause) = share.pause_before(clock::now(), wait)
        {
            std::thread::sleep(clock::std_duration(pause));
        }

        let on_link = |event: &_| {
            if let Some(mirror) = &mut self.voter.mirror {
                mirror.set_ready(event);
            }
        };
        self.failed = self.system.take_events(self.events, wait, on_link).err();
        if let Some(guard) = &self.voter.guard {
            guard.begin_round();
        }
        self.voter.take_input(self.system, mount);
    }

    /// Starts and stops what runs while this host leads.
    fn follow(&mut self, leadership: Leadership) -> Option<Remains> {
        let remains = self.voter.follow(self.system, clock::now(), leadership);
        self.send_heartbeat();
        self.system.emit_pending();
        remains
    }

    /// Once the lease has ended, the guard keeps the old deadline until the hooks and the program are gone.
    fn guard(&mut self, until: Option<Instant>) {
        let Some(guard) = &self.voter.guard else { return };
        self.voter.lease_until = until;
        if until.is_some() || !self.voter.tasks.is_active() {
            guard.acting(until);
        }
    }

    /// The guard and the program's supervisor end all work at the deadline.
    fn supports_lease(&self) -> bool {
        true
    }

    fn tell(&mut self, event: Event) {
        match event {
            Event::Connected { server, .. } => self.voter.tasks.connected(server),
            Event::StoppedServing { .. } => {
                self.voter.expects_successor_until = clock::now() + SUCCESSION_TIME
            }
            _ => {}
        }
        self.voter.waits.handle_event(&event);
        self.voter.rejoin.handle_event(&event);

        // For a fence by an earlier candidate, this node has no evidence that the writes have drained.
        let waits_for_drain = match event {
            Event::Silenced {
                how: Silenced::Fenced,
                ..
            } => std::mem::take(&mut self.voter.awaits_drain),
            Event::Silenced {
                how: Silenced::FencedBefore,
                ..
            } => true,
            _ => false,
        };
        self.system.emit(HostEvent::Mount(event));
        // Core delays leadership until the fenced leader's last write has drained. Report that delay.
        if waits_for_drain && self.voter.tasks.has_tasks() {
            let notice = Notice::Settling(self.voter.longest_write_time);
            self.system.emit(HostEvent::Notice(notice));
        }
    }

    fn net(&mut self, request: NetRequest) -> Result<(), Closed> {
        self.system.request_net(request)
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        &mut self.system.message
    }

    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        self.system.send(conn, length);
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
        match &mut self.voter.fencer {
            Some(fencer) => fencer.start(request),
            // Core requests fences only from voters, and every voter has a fencer.
            None => unreachable!("a plain client asked to fence {}", request.victim.ballot),
        }
        // The outcome arrives later, through `VoterParts::take_fences`.
        None
    }

    fn has_power_fence(&self) -> bool {
        self.voter.fencer.as_ref().is_some_and(Fencer::has_power_fence)
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        Some(self.system.disk_buffer())
    }

    fn disk(&mut self, request: DiskRequest) {
        if let (Some(mirror), Some(buffer)) = (&mut self.voter.mirror, &self.system.buffer) {
            // The mirror copies from the buffer, whereas the pool takes it along.
            mirror.submit(request, buffer.bytes());
        } else {
            self.system.submit(request);
        }
    }
}

impl<'a> Driver<'a> {
    const fn new(system: &'a mut System, voter: &'a mut VoterParts, events: &'a mut Events) -> Self {
        Self {
            system,
            voter,
            events,
            heartbeat: None,
            cpu_share: None,
            failed: None,
        }
    }

    /// Runs one iteration: the mount, its events, `extension`, and then the mirror. Returns the next
    /// deadline, or how the mount has ended.
    fn turn<S: Service>(
        &mut self,
        mount: &mut Mount<HeapMemory, S>,
        extension: &mut impl LoopExtension<S>,
        mut on_event: impl FnMut(HostEvent),
    ) -> ControlFlow<Unmounted, Option<Instant>> {
        mount.turn(self);

        // The fence agents wait for core to confirm that their fence is still needed.
        if let Some(fencer) = &self.voter.fencer {
            fencer.supervise(|victim, ready_at| mount.fence_status(victim, ready_at));
            self.voter
                .fence_log
                .update(mount, fencer, &mut self.system.emitted);
        }
        // While this node waits for an earlier candidate, no other cause applies.
        if !self.voter.fence_log.is_waiting() {
            self.report_waiting(mount);
        }

        for event in self.system.emitted.drain(..) {
            // The extension may consume an event, which the caller then does not see.
            if !extension.hear(&event) {
                on_event(event);
            }
        }

        let steered_at = self.run_extension(extension, mount);
        self.voter.seek_successor(self.system, mount);
        if let Some(mirror) = &mut self.voter.mirror {
            mirror.turn(mount);
        } else {
            self.system.follow_leader(mount);
        }

        if self.system.ended.is_some()
            && !self.voter.delays_end(self.system)
            && let Some(how) = self.system.ended(mount.has_ended())
        {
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
        let steering = extension.turn(clock::now(), mount, self.voter.tasks.is_active());
        for notice in &steering.notices {
            if let Notice::WriteTime { longest, .. } = *notice {
                self.voter.longest_write_time = longest.max(self.voter.write_time_max);
                mount.set_others_write_time(longest);
            } else if let (Notice::Store(notice, _), Some(mirror)) = (notice, &mut self.voter.mirror) {
                mirror.handle_notice(notice);
            }
        }

        if let Some(runner) = &mut self.voter.tasks.runner {
            runner.stamp_check = steering.stamp_check;
            if steering.renews_stamp {
                runner.renew_stamp();
            }
        }
        self.voter.apply_eagerness(mount, steering.eagerness);
        self.voter.delays_unmount = steering.delays_unmount;
        if steering.switches_over {
            self.voter.switch_over(mount);
        }
        // After a change of policy, the mount must be polled at once.
        self.voter.program_changed |=
            std::mem::replace(&mut self.voter.tasks.policy, steering.course) != steering.course;

        self.system
            .pending_events
            .extend(steering.notices.into_iter().map(HostEvent::Notice));
        steering.next_turn
    }

    /// Reports what this mount waits for, if a report is due.
    fn report_waiting<M: Memory, S: Service>(&mut self, mount: &Mount<M, S>) {
        let context = WaitContext {
            connected: self.system.ended.is_some() || mount.connected_to().is_some(),
            hook: self.voter.tasks.hook(),
            voter: self.voter.fencer.is_some(),
            is_holding_off: mount.is_holding_off(clock::now()),
            leaving: self.system.applied_command != Order::Stay
                && self.system.ended.is_none()
                && !self.voter.tasks.is_active(),
            disk_error: self.system.last_disk_error.as_deref(),
            view: mount.super_view(),
            last_leader: self.voter.boot_wait.as_ref().and_then(BootWait::awaited),
        };

        if let Some(waiting) = self.voter.waits.due(clock::now(), &context) {
            self.system
                .emitted
                .push(HostEvent::Notice(Notice::Waiting(waiting)));
        }
    }
}
