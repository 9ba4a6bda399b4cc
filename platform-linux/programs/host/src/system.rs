//! The event loop's I/O resources and state: disk, network, mirror, fencer, hooks and program.
//!
//! `System` waits for their completions, and delivers them to core's state machine (the *mount*).
//! `Driver` handles the other direction, core's requests. W is the longest time that a write can stay in
//! flight.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mio::{Events, Poll, Token};
use ostrakon_core::platform::earliest;
use ostrakon_core::{
    BlockNo, DiskRequest, Duration, FenceOutcome, Instant, Leadership, Memory, Mount, Remains, Service,
    Unmounted,
};
use ostrakon_fence::{Fenceability, Fencer, How, Trial};
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::disk::{AlignedBuffer, BlockIo, DeviceFile, IoError, Outcome, Plain, Pool, Writing};
use ostrakon_linux_shim::net::{NET_TOKENS, Net};
use ostrakon_supervisor::StopKind;
use ostrakon_sys::runtime::MountLock;

use super::fence_log::FenceLog;
use super::leader_tasks::{LeaderTasks, MountRequest};
use super::mirror::{MirrorDriver, SuperblockFinder, Wake};
use super::rejoin::Rejoin;
use super::waits::WaitReporter;
use super::{BootWait, Guard, HostEvent, Notice, Order, Orders};

pub(super) const WAKER: Token = Token(0);
const DISK: Token = Token(1);
pub(super) const LINK: Token = Token(2);
const _: () = assert!(DISK.0 < NET_TOKENS && LINK.0 < NET_TOKENS);

/// The most socket events that the system returns at once.
pub(super) const EVENTS_MAX: usize = 1024;

/// Batches of socket events taken before the mount is polled, in addition to one event for each
/// connection. Without this limit, a flood could keep the mount from checking the time.
const BATCHES_MAX: usize = 8;

/// How long a forced unmount waits for the killed program and fence agent to exit. After that, the supervisor
/// process continues alone.
const KILLED_TIME: Duration = Duration::from_secs(1);

/// How long a voter whose replica cannot lead waits for a leader to accept its leave request.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// A wait of at least this length counts as idle, and spare buffers are freed before it.
const IDLE_WAIT_MIN: Duration = Duration::from_millis(250);

/// The longest wait. It keeps distant deadlines from overflowing the poll timeout.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// The device of a mount, with the lock that is held while any thread may use the device.
pub(super) struct LockedDevice {
    pub(super) device: DeviceFile,
    pub(super) lock: Option<Arc<MountLock>>,
    /// An exclusive open of the same device.
    pub(super) claim: Option<DeviceFile>,
    pub(super) guard: Option<Guard>,
    /// See [`DeviceHandle::data_writes`](super::DeviceHandle::data_writes).
    pub(super) data_writes: AtomicU64,
}

impl BlockIo for LockedDevice {
    fn read(&self, first: BlockNo, bytes: &mut [u8]) -> Result<(), IoError> {
        self.device.read_at(first, bytes)
    }
    fn write_before(
        &self,
        deadline: Instant,
        first: BlockNo,
        bytes: &[u8],
        durable: bool,
    ) -> Result<(), IoError> {
        self.device.write_before(Some(deadline), first, bytes, durable)
    }
    fn flush(&self) -> Result<(), IoError> {
        self.device.flush()
    }
    fn plain(&self) -> Option<Plain<'_>> {
        let file = self.device.plain_file()?;
        let lock = self.lock.as_ref()?.as_fd();
        let claim = self.claim.as_ref().map(AsFd::as_fd);
        Some(Plain { file, lock, claim })
    }
    fn writing(&self) -> Option<Writing> {
        Some(Box::new(self.guard.as_ref()?.writing()?))
    }
}

/// Everything that the event loop owns apart from the mount.
pub(super) struct System {
    pub(super) poll: Poll,
    pub(super) net: Net,
    pub(super) pool: Pool,
    /// What `pool` reads for a client of a replicated volume.
    pub(super) finder: Option<Arc<SuperblockFinder>>,
    /// Replaces `pool` for a voter with a replica.
    pub(super) mirror: Option<MirrorDriver>,
    /// Since when that voter has been trying to leave while it has no leader and cannot lead itself.
    pub(super) leaderless_since: Option<Instant>,
    pub(super) wake: Wake,
    /// Buffer for the next outgoing message.
    pub(super) message: Box<[u8]>,
    /// Buffer for the next disk request.
    pub(super) buffer: Option<AlignedBuffer>,
    pub(super) device: Arc<LockedDevice>,
    pub(super) fencer: Option<Fencer>,
    pub(super) fence_log: FenceLog,
    pub(super) boot_wait: Option<BootWait>,
    /// The periodic self-test of the fence agents.
    pub(super) fence_self_test: Option<Trial>,
    pub(super) tasks: LeaderTasks,
    pub(super) write_time_max: Duration,
    /// The longest W of all voters, as far as this host knows.
    pub(super) longest_write_time: Duration,
    /// The most recently fenced leader may still have a write in flight.
    pub(super) awaits_drain: bool,
    /// Until then, a former leader looks for its successor at short intervals.
    pub(super) expects_successor_until: Instant,
    /// A request has failed, and the device's size was 0.
    pub(super) device_is_gone: bool,
    pub(super) rejoin: Rejoin,
    pub(super) guard: Option<Guard>,
    /// When the lease expires. The loop wakes up at that time.
    pub(super) lease_until: Option<Instant>,
    /// Until when the mount waits for a program that was killed by force.
    pub(super) kill_deadline: Instant,
    /// Replaces core's `step_down_time` in a planned stop.
    pub(super) planned_step_down_time: Duration,
    /// A hook, the program or the `ServicePolicy` has changed, so the mount must be polled at once.
    pub(super) program_changed: bool,
    /// `LeaderTasks` has asked to give up the leadership.
    pub(super) resigns: bool,
    /// See [`Steering::delays_unmount`](super::Steering::delays_unmount).
    pub(super) delays_unmount: bool,
    pub(super) orders: Orders,
    pub(super) applied_command: Order,
    /// Events to report before core's next ones.
    pub(super) pending_events: Vec<HostEvent>,
    /// Whether the start was reported. The host knows of it before core does.
    pub(super) started_reported: bool,
    pub(super) last_disk_error: Option<String>,
    pub(super) waits: WaitReporter,
    pub(super) ended: Option<Unmounted>,
}

impl System {
    /// Waits for events, and notes which sockets are ready.
    pub(super) fn take_events(&mut self, events: &mut Events, mut wait: Duration) -> io::Result<()> {
        let batches = BATCHES_MAX + self.net.connections() / EVENTS_MAX;
        for _ in 0..batches {
            match self.poll.poll(events, Some(clock::std_duration(wait))) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => {}
            }

            let ours = events.iter().filter(|event| event.token().0 >= NET_TOKENS);
            for event in ours {
                self.net.ready(event);
            }
            if let Some(mirror) = &mut self.mirror {
                for event in events.iter().filter(|event| event.token() == LINK) {
                    mirror.set_ready(event);
                }
            }

            if events.iter().count() < EVENTS_MAX {
                break;
            }
            wait = Duration::ZERO;
        }
        Ok(())
    }

    /// Passes resignations and unmount commands to core. Forces an unmount that cannot finish cleanly.
    fn apply_commands<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>) {
        let now = clock::now();
        if std::mem::take(&mut self.resigns) {
            mount.resign(now);
        }

        if self.device_is_gone && !self.tasks.is_active() {
            // The kernel may recreate the device at the same path, but our descriptor refers to the old one.
            mount.force();
        }
        if self.rejoins_at().is_some_and(|at| at <= now) {
            mount.force();
        }

        let is_leaderless = self.applied_command == Order::Unmount && mount.connected_to().is_none();
        let is_leaderless = is_leaderless && self.mirror.as_ref().is_some_and(MirrorDriver::cannot_lead);
        self.leaderless_since = is_leaderless.then(|| self.leaderless_since.unwrap_or(now));
        if self
            .leaderless_since
            .is_some_and(|since| now.since(since) >= LEAVE_TIMEOUT)
        {
            mount.force();
        }

        let command = self.orders.standing();
        // Orders are sorted by urgency (`Stay`, `Unmount`, `Force`), and only a more urgent one is applied.
        if command <= self.applied_command {
            return;
        }

        match command {
            Order::Stay => {}
            // The two early returns leave the order unapplied, so the next iteration tries it again.
            Order::Unmount if self.delays_unmount => return,
            Order::Unmount
                if self
                    .mirror
                    .as_mut()
                    .is_some_and(|mirror| !mirror.request_shutdown()) =>
            {
                return;
            }
            Order::Unmount => {
                self.tasks.step_down = StopKind::Planned;
                mount.unmount_within(now, self.planned_step_down_time);
            }
            Order::Force => {
                mount.force();
                self.kill_deadline = now + KILLED_TIME;
                self.tasks.kill(now);
            }
        }
        self.applied_command = command;
    }

    /// Resigns because an operator has asked for a switchover.
    pub(super) fn switch_over<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>) {
        self.tasks.step_down = StopKind::Planned;
        mount.resign_within(clock::now(), self.planned_step_down_time);
        self.program_changed = true;
    }

    pub(super) fn apply_boot_wait<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>) {
        let now = clock::now();
        if let Some(wait) = self.boot_wait.take_if(|wait| wait.is_over(now, mount)) {
            wait.end(mount);
        } else if let Some(wait) = &self.boot_wait {
            wait.hold(now, mount);
        }
    }

    pub(super) fn seek_successor<M: Memory, S: Service>(&self, mount: &mut Mount<M, S>) {
        if mount.connected_to().is_some() || self.applied_command != Order::Stay {
            return;
        }

        let now = clock::now();
        if now < self.expects_successor_until {
            mount.expect_server(now);
        }
    }

    /// After a lost reservation key: when to force the unmount, so that the node can register again.
    fn rejoins_at(&self) -> Option<Instant> {
        let may_end = self.applied_command == Order::Stay && !self.tasks.is_active() && self.ended.is_none();
        if may_end { self.rejoin.deadline() } else { None }
    }

    fn take_disk<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>) {
        if let Some(error) = self.pool.take_ring_error() {
            let notice = Notice::IoUringRefused(error.to_string());
            self.pending_events.push(HostEvent::Notice(notice));
        }

        while let Some(completed) = self.pool.next_completed(clock::now()) {
            let message = match completed.outcome {
                Outcome::Done => None,
                Outcome::Failed(error) => {
                    if let Some(fencer) = &self.fencer {
                        fencer.note_disk_error(error);
                    }
                    // A witness may hang, and is reopened for each read anyway.
                    let device = &self.device.device;
                    self.device_is_gone |=
                        device.mirrored().is_none() && device.size().is_ok_and(|size| size == 0);
                    Some(error.to_string())
                }
                Outcome::TimedOut { begun: true } => Some("the device does not respond".to_owned()),
                Outcome::TimedOut { begun: false } => {
                    Some("timed out in the queue: earlier requests are stuck in the device".to_owned())
                }
            };

            if let (DiskRequest::Write { first, .. }, Some(view)) = (completed.request, mount.super_view())
                && first >= view.state.geometry.clients
            {
                self.device.data_writes.fetch_add(1, Ordering::Relaxed);
            }
            mount.handle_disk(clock::now(), completed.id(), completed.outcome());

            if message != self.last_disk_error
                && let Some(words) = message.clone()
            {
                let request = completed.request;
                self.pending_events
                    .push(HostEvent::Notice(Notice::DiskError { request, words }));
            }
            self.last_disk_error = message;
            self.pool.release(completed);
        }

        // A clean stop begins with a read, so this takes effect before its first write.
        if mount.is_stopping() {
            self.pool.forbid_writes_while_hung();
        }
    }

    fn take_fences<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>) {
        let has_leader = mount.connected_to().is_some();
        let self_test = self.fence_self_test.iter_mut();
        for change in self_test.flat_map(|trial| trial.poll(clock::now(), has_leader)) {
            self.pending_events.push(HostEvent::Notice(match change {
                Fenceability::Restored => Notice::Fenceable,
                Fenceability::NotInMap(line) => Notice::NotInMap(line),
                Fenceability::Failing(why) => Notice::NotFenceable(why),
                Fenceability::Unanswered(why) => Notice::FenceSelfTest(why),
            }));
        }

        while let Some(what) = self.fencer.as_ref().and_then(Fencer::next_forgotten) {
            self.pending_events
                .push(HostEvent::Notice(Notice::FenceForgotten(what)));
        }

        let lost = self.fencer.as_ref().and_then(Fencer::lost_registration);
        if let Some(why) = lost
            && self.applied_command == Order::Stay
            && self.rejoin.begin(clock::now())
        {
            self.pending_events
                .push(HostEvent::Notice(Notice::Unregistered(why.to_owned())));
            mount.unmount(clock::now());
        }

        while let Some(report) = self.fencer.as_mut().and_then(Fencer::next_report) {
            let now = clock::now();
            let outcome = match report.how {
                // These waited only for our own W, so let core wait for the longest W of all voters.
                Some(How::DeadProcess | How::EarlierBoot)
                    if self.longest_write_time > self.write_time_max =>
                {
                    FenceOutcome::Done
                }
                _ => report.outcome(),
            };
            mount.handle_fence(now, report.victim, outcome);
            self.awaits_drain |= outcome == FenceOutcome::Done;
            self.pending_events.push(HostEvent::Notice(Notice::Fence(report)));
        }
    }

    /// Forwards signals and the leadership state to `LeaderTasks`. Once a step-down is complete, returns
    /// whether it has leftovers.
    pub(super) fn follow(&mut self, now: Instant, leadership: Leadership) -> Option<Remains> {
        for signal in self.orders.take_signals() {
            self.tasks.signal(signal);
        }

        let output = self.tasks.step(now, leadership);
        self.program_changed = !output.notices.is_empty();
        self.pending_events
            .extend(output.notices.into_iter().map(HostEvent::Notice));

        match output.request {
            Some(MountRequest::Resign) => self.resigns = true,
            Some(MountRequest::Leave) => self.orders.leave_unrequested(),
            None => {}
        }
        output.remains
    }

    /// How the mount has ended, once it may be dropped.
    pub(super) fn ended(&self, mount_has_ended: bool) -> Option<Unmounted> {
        let how = self.ended?;

        // `kill_deadline` is in the past unless an unmount was forced.
        // A forced unmount waits briefly for the killed program, but not for a hung device. The lock is
        // released after the last I/O.
        let may_run_agent = self.fencer.as_ref().is_some_and(Fencer::may_run_agent);
        if (!self.tasks.is_program_gone() || may_run_agent) && clock::now() < self.kill_deadline {
            return None;
        }

        // A service manager kills what this process leaves behind, and the fenced host would then stay off.
        if self.applied_command == Order::Unmount && self.fencer.as_ref().is_some_and(Fencer::is_rebooting) {
            return None;
        }
        if self.applied_command == Order::Unmount
            && self.mirror.as_ref().is_some_and(MirrorDriver::is_needed_by_peer)
        {
            return None;
        }

        let over = how == Unmounted::Forced || mount_has_ended;
        let clean = matches!(
            how,
            Unmounted::Farewell | Unmounted::Barrier | Unmounted::NeverMounted
        );
        // A leader that lost its reservation key can leave cleanly while one of its writes still hangs.
        // The lock must then stay, so that this host does not register again before that write ends.
        let is_quiesced = self.pool.stuck() == 0;
        if let Some(lock) = &self.device.lock
            && over
            && clean
            && is_quiesced
        {
            lock.remove();
        }
        over.then_some(how)
    }

    /// Submits the disk requests and sends the messages of this iteration. Returns how long the loop may
    /// sleep.
    pub(super) fn begin_wait(&mut self, deadline: Option<Instant>) -> Duration {
        self.pool.begin(clock::now(), self.poll.registry(), DISK);
        let mirror = self
            .mirror
            .as_mut()
            .map(|mirror| mirror.begin_wait(self.poll.registry(), DISK));
        self.net.flush();

        let wait = self.next_wait(earliest(&[deadline, mirror]));
        if wait >= IDLE_WAIT_MIN && !self.pool.is_busy(clock::now()) {
            // Keep an unused buffer: every iteration asks for one, and would otherwise map a new one.
            self.buffer.take_if(|buffer| buffer.is_used);
            self.pool.rest();
        }
        wait
    }

    /// Delivers all pending input to the mount.
    pub(super) fn take_input<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>) {
        self.apply_commands(mount);
        self.take_disk(mount);
        if let Some(mirror) = &mut self.mirror {
            mirror.take_input(mount);
        }
        self.take_fences(mount);
        self.net.turn(clock::now(), mount);
    }

    fn next_wait(&mut self, mount: Option<Instant>) -> Duration {
        let has_changed = std::mem::take(&mut self.program_changed);
        if has_changed || self.resigns || self.net.has_work() || !self.pending_events.is_empty() {
            return Duration::ZERO;
        }

        let now = clock::now();
        let due = earliest(&[
            mount,
            self.pool.next_deadline(),
            self.net.next_deadline(),
            self.tasks.next_deadline(now),
            if self.fence_log.is_waiting() {
                None
            } else {
                self.waits.next_deadline()
            },
            self.boot_wait.as_ref().and_then(|wait| wait.next_deadline(now)),
            self.rejoins_at(),
            self.lease_until,
            Some(self.kill_deadline).filter(|&at| at > now),
        ]);
        due.map_or(WAIT_MAX, |due| due.since(now)).min(WAIT_MAX)
    }
}
