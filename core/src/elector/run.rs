//! An elector's event loop, and the [`ElectorPlatform`] trait through which it reaches the clock, disk
//! and fence. A *turn* is one iteration of that loop.

use super::{Elector, Lifecycle};
use crate::format::ids::Ballot;
use crate::platform::disk::DiskRequest;
use crate::platform::event::{Event, Unmounted};
use crate::platform::fence::{FenceOutcome, FenceRequest, FenceStatus};
use crate::platform::leadership::{ContractBreach, Leadership, Remains};
use crate::platform::logging;
use crate::platform::time::Instant;

/// The interface that a port without a network implements. Only [`wait`](Self::wait) may block.
#[doc(alias = "port")]
pub trait ElectorPlatform {
    /// The time on a monotonic clock that keeps running while the machine is suspended.
    fn now(&self) -> Instant;

    /// Blocks until a disk or fence request completes, or until `deadline`, if any. Then passes all
    /// completions to [`Elector::handle_disk`] and [`Elector::handle_fence`].
    fn wait(&mut self, elector: &mut Elector, deadline: Option<Instant>);

    /// Starts or stops the service, as `leadership` commands. Called in every turn.
    ///
    /// For `StepDown`, returns `None` while the service is stopping, and then what is left running.
    #[doc(alias = "set_leadership")]
    fn follow(&mut self, leadership: Leadership) -> Option<Remains>;

    /// Arms a watchdog, which must reset a host that hangs beyond this time. The time is the end of this
    /// elector's right to write, or `None` without that right. Only a lease needs a watchdog, and the
    /// default arms none.
    ///
    /// This is called before [`follow`](Self::follow) receives a `Lead` with that time. After `None`,
    /// keep the last deadline for as long as any part of the service still runs.
    #[doc(alias = "watchdog")]
    fn guard(&mut self, _until: Option<Instant>) {}

    /// Whether [`guard`](Self::guard) arms a watchdog. If not, a node with a lease reports
    /// [`Fault::LeaseWithoutWatchdog`](crate::Fault::LeaseWithoutWatchdog), and ends in its first turn.
    fn supports_lease(&self) -> bool {
        false
    }

    /// Reports an event. [`Event::Unmounted`] is the last.
    #[doc(alias = "on_event")]
    fn tell(&mut self, event: Event);

    /// Begins to fence a victim. Returns the outcome if it is known at once; otherwise
    /// [`Elector::handle_fence`] takes it later.
    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome>;

    /// Whether a fence may leave its victim off, and may act after this elector has died. A new leader then
    /// waits, for at most `fence_time_max`, until no attempt of an earlier candidate can be running. Otherwise
    /// the two could power each other off.
    ///
    /// Such a platform must end each attempt within `fence_time_max` of its request. Return `false` if no fence
    /// can act after the call or the process that has begun it.
    fn has_power_fence(&self) -> bool {
        true
    }

    /// Precedes the [`disk_buffer`](Self::disk_buffer) of each write. A platform that must check its disk first
    /// can then withhold the buffer.
    fn prepare_write(&mut self, _now: Instant) {}

    /// The buffer for the next disk request, `transfer_blocks` blocks long. `None` while all are in use.
    fn disk_buffer(&mut self) -> Option<&mut [u8]>;

    /// Starts a disk request with the buffer that [`disk_buffer`](Self::disk_buffer) last returned. The
    /// buffer holds a write's data, and is free again when the request completes.
    fn disk(&mut self, request: DiskRequest);
}

impl Elector {
    /// Drives this elector until it has ended, and returns how it ended. A platform with other
    /// duties calls [`turn`](Self::turn) in its own loop.
    pub fn run(&mut self, platform: &mut impl ElectorPlatform) -> Unmounted {
        loop {
            if let Some(how) = self.turn(platform) {
                return how;
            }
            let deadline = self.next_deadline();
            platform.wait(self, deadline);
        }
    }

    /// Runs one event loop iteration, and passes all requests and events to the platform. Returns how the
    /// elector ended, once it has.
    ///
    /// Pass all pending input first. The next turn is due at
    /// [`next_deadline`](Self::next_deadline), or when input arrives.
    #[doc(alias = "tick")]
    pub fn turn(&mut self, platform: &mut impl ElectorPlatform) -> Option<Unmounted> {
        let now = platform.now();
        self.check_platform_contract(now, platform);
        self.forget_abandoned_call();
        self.poll(now);

        self.dispatch_leadership(platform);
        let right = self.writes_until(platform.now());
        platform.guard(right.map(|(_, until)| until));

        if !self.has_ended() {
            self.dispatch_requests(platform);
        }
        while let Some(event) = self.election.poll_event() {
            logging::event(&event);
            platform.tell(event);
        }

        match self.lifecycle {
            Lifecycle::Ended(how) => Some(how),
            Lifecycle::Running | Lifecycle::Leaving { .. } => None,
        }
    }

    /// Whether the requested fence of `victim` is still needed. A platform that can cancel a
    /// [power fence](ElectorPlatform::has_power_fence) asks after each turn, until it has reported the outcome.
    ///
    /// `start` is when the attempt became ready: at its request, or after the platform's own delay.
    pub fn fence_status(&self, victim: Ballot, start: Instant) -> FenceStatus {
        match self.lifecycle {
            Lifecycle::Running => self.election.fence_status(victim, start),
            Lifecycle::Leaving { .. } | Lifecycle::Ended(_) => FenceStatus::Leaving,
        }
    }

    /// Whether the configuration has a lease, which needs a watchdog in [`guard`](ElectorPlatform::guard).
    #[doc(hidden)]
    pub const fn has_lease(&self) -> bool {
        self.election.has_lease()
    }

    fn check_platform_contract(&mut self, now: Instant, platform: &mut impl ElectorPlatform) {
        let is_rid_in_use = self.election.is_rid_in_use(&self.supers);
        let lacks_watchdog = !platform.supports_lease() && self.has_lease();

        let breach = ContractBreach::find(now, self.polled_at, is_rid_in_use, lacks_watchdog);
        if let Some(breach) = breach
            && !self.has_ended()
        {
            self.election.emit(Event::Fault(breach.fault()));
            self.end(ContractBreach::step_down(now, self.acts_under(), |command| {
                platform.follow(command)
            }));
        }
    }

    fn dispatch_leadership(&mut self, platform: &mut impl ElectorPlatform) {
        if let Leadership::Lead { until, .. } = self.leadership(platform.now()) {
            // Arm the watchdog before the service starts: the host may freeze until the lease has expired.
            platform.guard(Some(until));
        }

        // The clock is read again, because no watchdog has covered a freeze up to here.
        let leadership = self.leadership(platform.now());
        let remains = platform.follow(leadership);
        if let (Leadership::StepDown { .. }, Some(remains)) = (leadership, remains) {
            self.stepped_down(platform.now(), remains);
        }
    }

    fn dispatch_requests(&mut self, platform: &mut impl ElectorPlatform) {
        // An earlier candidate's power fence may still act. Wait it out, or the two hosts could power each
        // other off.
        let may_fence = !platform.has_power_fence() || self.election.await_fence_attempts(platform.now());
        while may_fence && let Some(request) = self.election.poll_fence(platform.now()) {
            if let Some(outcome) = platform.fence(&request) {
                self.handle_fence(platform.now(), request.victim.ballot, outcome);
            }
        }

        if self.election.leaves_bus_free() {
            self.lacks_buffer = true;
            return;
        }
        loop {
            let now = platform.now();
            let is_beat_due = self.heartbeat.is_write_due(now);
            if is_beat_due || self.election.is_write_due() {
                platform.prepare_write(now);
            }

            let buffer = platform.disk_buffer();
            self.lacks_buffer = buffer.is_none();
            self.heartbeat.has_awaited_check |= is_beat_due && self.lacks_buffer;
            let Some(request) = buffer.and_then(|buffer| self.poll_disk(now, buffer)) else {
                return;
            };

            self.election.disk_begun(now, &request);
            platform.disk(request);
        }
    }
}
