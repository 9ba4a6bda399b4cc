//! `Mount`'s own deadlines, each computed from its current state. `next_deadline` combines them with
//! those of the client, election and server, and tells the platform how long it may sleep.

use super::{Lifecycle, Mount};
use crate::bounds::STEP_DOWN_LATE_MAX;
use crate::client::Link;
use crate::platform::time::{Duration, Instant, lower};
use crate::server::Memory;
use crate::server::service::Service;

/// The time to reconnect after a connection broke. The voter waits this long before it joins the
/// election, which costs disk I/O.
pub(super) const RECONNECT_TIME: Duration = Duration::from_millis(200);

/// A voter joins the election if the named server publishes no address for this long.
pub(super) const UNPUBLISHED_TIME: Duration = Duration::from_secs(1);

/// The name of a deadline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Timer {
    /// An input came after the last poll.
    Input,
    /// A voter has looked for a server long enough to join the election.
    Seeking,
    /// The last write of a fenced predecessor can no longer land, so the platform may lead.
    Settled,
    /// The node stops waiting for its platform to step down.
    StepDown,
    /// A node that is shutting down stops waiting for its device.
    Shutdown,
}

impl<M: Memory, S: Service> Mount<M, S> {
    /// `None` for a timer that does not run.
    fn due_at(&self, timer: Timer) -> Option<Instant> {
        match timer {
            Timer::Input => self.has_input.then_some(self.polled_at),
            Timer::Seeking => match self.election.as_ref().map(|_| self.client.link())? {
                Link::Seeking { since, lost, .. } => {
                    Some(since + lost.map_or(UNPUBLISHED_TIME, |_| RECONNECT_TIME))
                }
                Link::Connected | Link::Ended => None,
            },
            Timer::Settled => {
                if self.served?.platform_acts() {
                    return None;
                }
                Some(self.election.as_ref()?.settles_at())
            }
            Timer::StepDown => Some(self.served?.steps_down_by()? + STEP_DOWN_LATE_MAX),
            Timer::Shutdown => match self.lifecycle {
                Lifecycle::ShuttingDown { until, .. } => until,
                Lifecycle::Mounted | Lifecycle::Ended(_) => None,
            },
        }
    }

    /// Whether the timer runs, and was due at the last poll.
    pub(super) fn is_due(&self, timer: Timer) -> bool {
        self.due_at(timer).is_some_and(|at| self.polled_at >= at)
    }

    /// When the next [`turn`](Self::turn) is due, if no input comes earlier.
    pub fn next_deadline(&mut self) -> Option<Instant> {
        if self.has_ended() {
            return None;
        }
        if let Some(at) = self.due_at(Timer::Input) {
            return Some(at);
        }

        let mut next = self.server.next_deadline();
        lower(&mut next, self.client.next_deadline(self.supers.view()));
        if let Some(election) = &self.election {
            lower(&mut next, election.next_deadline());
            lower(&mut next, Some(election.disk_watch_due()));
        }

        for &timer in &[Timer::Seeking, Timer::Settled, Timer::StepDown, Timer::Shutdown] {
            // These two timers stay due after a poll has acted on them.
            let wakes_once = matches!(timer, Timer::Seeking | Timer::Settled);
            if !(wakes_once && self.is_due(timer)) {
                lower(&mut next, self.due_at(timer));
            }
        }
        next
    }
}
