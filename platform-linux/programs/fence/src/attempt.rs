//! One fence attempt, shared by the event loop and the attempt's threads. The loop passes on whether core
//! still needs the fence. The threads wait for that before they start an agent, and cancel the agent when the
//! node withdraws or leaves.
//!
//! | event | before the agent starts | while it runs |
//! |---|---|---|
//! | The victim stops cleanly | It is skipped | It finishes |
//! | The node withdraws from the election | It is skipped | It is killed. The next leader waits until the attempt's timeout |
//! | The node is told to stop | It is skipped | It is killed |
//! | The node crashes | It never starts | It is killed, but its children only by the unit. The next leader waits for one `fence-timeout` |
//! | The node freezes | The check is repeated afterwards | It continues, even after the timeout. The next leader waits for one `fence-timeout` |
//!
//! A skipped or cancelled fence logs `fence_failed`, without an alert. A stopping node logs that once, and still
//! accepts a confirmation or a local victim's death. An agent that cannot be killed, as behind `sudo`, counts as
//! running until the attempt's timeout.
//!
//! With `action=reboot`, an agent that has started is never cancelled. A stopping node then waits until its victim
//! is on again.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ostrakon_core::FenceStatus;
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::stderr_log::log_error;

use super::FenceAgent;

const VICTIM_STOPPED: &str = "the former leader has stopped by itself";
const WITHDRAWN: &str = "this node has withdrawn from the election";
const LEAVING: &str = "this node is leaving";

/// Who decides whether an attempt continues.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Supervisor {
    /// The event loop, through [`Attempt::update`].
    Node,
    /// Nobody: an operator or an application has asked for this fence, or it only kills a process.
    None,
}

#[derive(Debug)]
pub(super) struct Attempt {
    supervisor: Supervisor,
    begun: Instant,
    timeout: Duration,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug)]
struct State {
    /// When the next agent became ready to start.
    ready_at: ostrakon_core::Instant,
    status: FenceStatus,
    has_started_agent: bool,
    /// The running agent reboots its victim, which would stay off if the agent were cancelled.
    is_rebooting: bool,
    /// An agent could not be killed.
    has_survivor: bool,
    /// An agent was not started, or was cancelled, because the fence was no longer needed.
    was_skipped: bool,
}

impl State {
    /// Why no agent may start.
    const fn obstacle(&self) -> Option<&'static str> {
        match self.status {
            FenceStatus::VictimSilent => Some(VICTIM_STOPPED),
            _ => self.cancellation(),
        }
    }

    /// Why a running agent must end.
    const fn cancellation(&self) -> Option<&'static str> {
        match self.status {
            FenceStatus::Withdrawn => Some(WITHDRAWN),
            FenceStatus::Leaving => Some(LEAVING),
            _ => None,
        }
    }
}

impl Attempt {
    pub(super) fn begin(supervisor: Supervisor, timeout: Duration) -> Self {
        Self {
            supervisor,
            begun: Instant::now(),
            timeout,
            state: Mutex::new(State {
                ready_at: clock::now(),
                status: FenceStatus::Unchecked,
                has_started_agent: false,
                is_rebooting: false,
                has_survivor: false,
                was_skipped: false,
            }),
            changed: Condvar::new(),
        }
    }

    /// The timeout counts from the request, because that is how long a successor waits.
    pub(super) fn time_left(&self) -> Duration {
        self.timeout.saturating_sub(self.begun.elapsed())
    }

    /// Records core's status for an agent that became ready at the given time.
    pub(super) fn update(&self, status_at: impl FnOnce(ostrakon_core::Instant) -> FenceStatus) {
        let mut state = self.state();
        let status = status_at(state.ready_at);
        // Core reports `Needed` only until its next read of the volume begins. Do not overwrite it with
        // `Unchecked`, or the agent's thread could wake too late to see it.
        if status != FenceStatus::Unchecked && status != state.status {
            state.status = status;
            self.changed.notify_all();
        }
    }

    /// Waits for `delay`, and then until the node has checked that the fence is still needed.
    ///
    /// # Errors
    /// Why the agent must not start. That includes the end of `limit`.
    pub(super) fn await_start(&self, delay: Duration, limit: Duration) -> Result<(), &'static str> {
        let begun = Instant::now();
        let mut state = self.wait_while(self.state(), delay.min(limit), |state| state.obstacle().is_none());

        // After a delay or an earlier agent, the last check is too old, so ask for a new one.
        let is_outdated = std::mem::replace(&mut state.has_started_agent, true) || !delay.is_zero();
        if is_outdated && state.obstacle().is_none() {
            state.ready_at = clock::now();
            state.status = FenceStatus::Unchecked;
        }

        if self.supervisor == Supervisor::Node {
            let left = limit.saturating_sub(begun.elapsed());
            state = self.wait_while(state, left, |state| state.status == FenceStatus::Unchecked);
        }

        state.was_skipped |= state.obstacle().is_some();
        match state.obstacle() {
            Some(why) => Err(why),
            None if begun.elapsed() < limit => Ok(()),
            None if delay >= limit => Err("its delay exceeds its share of the fence timeout"),
            None => Err("this node could not reread the volume within the fence timeout"),
        }
    }

    /// Whether core does not want this attempt any more, so that its failure blocks nothing.
    pub(super) fn is_obsolete(&self) -> bool {
        self.state().obstacle().is_some()
    }

    /// Why a running agent must end.
    pub(super) fn cancellation(&self) -> Option<&'static str> {
        let state = self.state();
        if state.is_rebooting {
            None
        } else {
            state.cancellation()
        }
    }

    /// Sets whether the next agent reboots its victim. Such an agent is never cancelled.
    pub(super) fn set_rebooting(&self, is_rebooting: bool) {
        self.state().is_rebooting = is_rebooting;
    }

    /// Waits until the timeout after an agent was cancelled, because its device may still act.
    ///
    /// The node's ballot stays valid meanwhile, so its successor waits too. A node that is leaving stops
    /// waiting, because it must void its ballot (record on disk that it has abandoned it).
    pub(super) fn await_timeout(&self, agent: &FenceAgent) {
        self.state().was_skipped = true;
        if self.state().status != FenceStatus::Leaving {
            log_error(format_args!(
                "{agent} was cancelled, but its fence device may still act. So the next leader waits {} s more",
                self.time_left().as_secs()
            ));
        }

        drop(self.wait_while(self.state(), self.time_left(), |state| {
            state.status != FenceStatus::Leaving
        }));
    }

    pub(super) fn was_skipped(&self) -> bool {
        self.state().was_skipped
    }

    pub(super) fn note_survivor(&self) {
        self.state().has_survivor = true;
    }

    /// Whether a survivor, an agent process that could not be killed, may still act. Even a node that leaves
    /// keeps its ballot meanwhile.
    pub(super) fn has_survivor(&self) -> bool {
        self.state().has_survivor && !self.time_left().is_zero()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait_while<'a>(
        &self,
        state: MutexGuard<'a, State>,
        limit: Duration,
        condition: impl FnMut(&mut State) -> bool,
    ) -> MutexGuard<'a, State> {
        let result = self.changed.wait_timeout_while(state, limit, condition);
        result.unwrap_or_else(PoisonError::into_inner).0
    }
}
