//! The deadlines of a server, in one table.
//!
//! Clients and connections have no timers of their own. Each keeps a timestamp, which the periodic scan
//! in `members::timeouts` checks.

use super::service::Service;
use super::{Memory, Server, State};
use crate::platform::time::Instant;

/// The name of a deadline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Timer {
    /// The next attempt to listen.
    Listen,
    /// The next timeout scan over all clients and connections.
    TimeoutScan,
    /// The end of the time in which the last clients to leave can fetch their responses.
    Drain,
    /// A stopping server closes the connections that are still open.
    Stop,
    /// From then on, no failed write can still reach the disk (assumption A3). Only then is the server off.
    Quiet,
    /// The same for failed writes to the client table. Checked before the next write.
    TableQuiet,
    /// The same for a fenced former leader's writes. Checked before each group commit of the table.
    PredecessorQuiet,
    /// The same time, for a service that must wait for it. The mount's own timer wakes the server.
    ServiceStart,
    /// The client table is rewritten, because a delayed or failed write may have changed it. Checked by
    /// the next timeout scan.
    TableRenewal,
}

impl<M: Memory, S: Service> Server<M, S> {
    /// Informs a server that has just started that a fenced predecessor's write may land until this time.
    pub(crate) fn expect_late_write(&mut self, now: Instant, until: Instant) {
        #[cfg(feature = "store")]
        if let Some(backend) = self.service.backend() {
            backend.expect_late_writes(until);
        }

        if let Some(run) = &mut self.run
            && now < until
        {
            run.timers.set(Timer::PredecessorQuiet, until);
            if !self.service.tolerates_late_writes() {
                run.timers.set(Timer::ServiceStart, until);
            }
        }
    }
}

impl Timer {
    const COUNT: usize = Self::TableRenewal as usize + 1;

    /// The timers that wake a server in this state. The others are checked when it runs anyway.
    const fn waking(state: State) -> &'static [Self] {
        match state {
            State::Starting => &[Self::Quiet, Self::Listen],
            State::Serving => &[Self::Quiet, Self::TimeoutScan, Self::Drain],
            State::Stopping => &[Self::Quiet, Self::Stop],
            State::Off | State::Failed => &[Self::Quiet],
        }
    }
}

/// The time at which each [`Timer`] is due.
#[derive(Clone, Debug)]
pub(super) struct Timers([Instant; Timer::COUNT]);

impl Timers {
    pub(super) const STOPPED: Self = Self([Instant::NEVER; Timer::COUNT]);

    pub(super) const fn set(&mut self, timer: Timer, at: Instant) {
        self.0[timer as usize] = at;
    }

    /// Sets the timer, unless it is due earlier already.
    pub(super) fn set_at_latest(&mut self, timer: Timer, at: Instant) {
        self.set(timer, at.min(self.due_at(timer)));
    }

    pub(super) const fn stop(&mut self, timer: Timer) {
        self.set(timer, Instant::NEVER);
    }

    /// [`Instant::NEVER`] for a timer that is stopped.
    pub(super) const fn due_at(&self, timer: Timer) -> Instant {
        self.0[timer as usize]
    }

    pub(super) fn is_set(&self, timer: Timer) -> bool {
        self.due_at(timer) != Instant::NEVER
    }

    pub(super) fn is_due(&self, timer: Timer, now: Instant) -> bool {
        now >= self.due_at(timer)
    }

    /// Whether the timer is set and not due yet.
    pub(super) fn is_running(&self, timer: Timer, now: Instant) -> bool {
        self.is_set(timer) && !self.is_due(timer, now)
    }

    /// Stops the timer if it is due. Returns whether it was due.
    pub(super) fn expire(&mut self, timer: Timer, now: Instant) -> bool {
        let due = self.is_due(timer, now);
        if due {
            self.stop(timer);
        }
        due
    }

    /// The earliest of the timers that wake a server in this state.
    pub(super) fn next_deadline(&self, state: State) -> Option<Instant> {
        let times = Timer::waking(state).iter().map(|&timer| self.due_at(timer));
        times.fold(Instant::NEVER, Instant::min).if_ever()
    }
}
