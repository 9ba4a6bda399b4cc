//! All of the client's deadlines. Each is computed from the current state rather than stored, so a state
//! change cannot leave a stale timer behind.

use super::{Client, ConnPhase};
use crate::bounds::VOTER_PINGS_PER_SILENCE;
use crate::platform::time::{Duration, Instant};
use crate::session::ping_times;
use crate::superblock::SuperView;

/// The name of a deadline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Timer {
    /// The next connection attempt.
    Retry,
    /// The connection or the welcome is late.
    Join,
    /// The next ping, which waits for the previous pong. So if only the direction towards the client is
    /// cut, the server receives nothing either, and checks the doorbell.
    Ping,
    /// The server has not answered a ping in time.
    Suspect,
    /// The client checks whether a suspected server has a successor.
    SuccessorCheck,
    /// The server was unresponsive for so long that the client closes the connection.
    Disconnect,
}

impl Client {
    /// [`Instant::NEVER`] for a timer that does not run.
    pub(super) fn due_at(&self, timer: Timer) -> Instant {
        let connection = &self.connection;
        let ping_ms = self.admission.ping_ms();
        // A voter's ping interval shows the server's `silence_max`. The longer of that and this node's own
        // counts. For a plain client, `server_limit_us` is zero.
        let is_voter = self.leaving.is_none()
            && self
                .admission
                .welcome
                .as_ref()
                .is_some_and(|welcome| welcome.voter);
        let server_limit_us =
            u32::from(ping_ms) * 1_000 * u32::from(VOTER_PINGS_PER_SILENCE) * u32::from(is_voter);
        let silence_max = self.config.silence_max.max(Duration(server_limit_us.into()));
        let silent_from = connection.last_response_at + connection.paused;

        match (&self.phase, timer) {
            (ConnPhase::Seeking, Timer::Retry) => self.reconnect.next_try,
            (ConnPhase::Connecting { until, .. } | ConnPhase::Greeting { until, .. }, Timer::Join) => *until,
            (ConnPhase::Connected { .. }, Timer::Ping)
                if connection.last_response_at >= connection.last_ping_at =>
            {
                connection.last_ping_at + Duration::from_millis(ping_ms.into())
            }
            (ConnPhase::Connected { .. }, Timer::Suspect) => {
                let detection = self.discovery.detection;
                // A plain client follows a short failure-detection time, which it learns from the pongs.
                let setting = if detection.is_short() && !is_voter {
                    Duration(detection.micros().into())
                } else {
                    silence_max
                };
                silent_from + ping_times::suspicion_timeout(setting, ping_ms)
            }
            (ConnPhase::Connected { .. }, Timer::SuccessorCheck) => connection.check_at,
            (ConnPhase::Connected { .. }, Timer::Disconnect) => {
                silent_from + ping_times::idle_timeout(silence_max, ping_ms)
            }
            _ => Instant::NEVER,
        }
    }

    /// The timers that wake the client.
    const fn waking(&self) -> &'static [Timer] {
        match self.phase {
            // The end of the read wakes the node.
            ConnPhase::Seeking if self.discovery.awaits_reading => &[],
            ConnPhase::Seeking => &[Timer::Retry],
            ConnPhase::Connecting { .. } | ConnPhase::Greeting { .. } => &[Timer::Join],
            ConnPhase::Connected { .. } if self.connection.is_suspected => {
                &[Timer::Ping, Timer::SuccessorCheck, Timer::Disconnect]
            }
            ConnPhase::Connected { .. } => &[Timer::Ping, Timer::Suspect],
        }
    }

    pub(super) fn is_due(&self, timer: Timer, now: Instant) -> bool {
        now >= self.due_at(timer)
    }

    /// When [`poll`](Self::poll) has to be called at the latest, if nothing else happens. A leaving
    /// client has one more deadline in every phase.
    pub(crate) fn next_deadline(&self, view: Option<&SuperView>) -> Option<Instant> {
        if self.ended.is_some() {
            return None;
        }
        let leaving = self.leaving_deadline(view).unwrap_or(Instant::NEVER);
        let times = self.waking().iter().map(|&timer| self.due_at(timer));
        times.fold(leaving, Instant::min).if_ever()
    }
}
