//! The timing of a pair's planned handovers, which electors and the kit's store nodes share. The rule is in
//! docs/internals/design.md#updates-of-a-pair.

use super::time::{Duration, Instant};

/// How long a leader must have worked before its peer may leave. An image that hangs in its main loop, and not
/// in the call that starts its work, has stopped responding by then.
pub const PROBATION: Duration = Duration::from_secs(1);

const FIRST_DELAY: Duration = Duration::from_secs(60);

/// The delay stops growing at 64 minutes.
const DOUBLINGS_MAX: u8 = 6;

/// Spaces out the handovers to a peer that does not start to work, because each one interrupts the work.
#[derive(Clone, Copy, Debug, Default)]
pub struct HandoverBackoff {
    until: Instant,
    /// Handovers since the peer last took over.
    attempts: u8,
}

impl HandoverBackoff {
    /// The state before the first handover, and after a successful one.
    pub const NEW: Self = Self {
        until: Instant(0),
        attempts: 0,
    };

    /// Whether an update must not hand over yet.
    pub fn is_waiting(&self, now: Instant) -> bool {
        now < self.until
    }

    /// Counts a handover as failed from its start, because its caller may not wait for the result.
    pub fn begin_attempt(&mut self, now: Instant) {
        self.attempts = self.attempts.saturating_add(1);
        self.restart_delay(now);
    }

    /// Lets the delay count from the failure of the last attempt.
    pub fn restart_delay(&mut self, now: Instant) {
        let doublings = self.attempts.saturating_sub(1).min(DOUBLINGS_MAX);
        self.until = now + FIRST_DELAY.times(1 << doublings);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_from_a_minute_up_to_its_limit() {
        let mut backoff = HandoverBackoff::NEW;
        let mut now = Instant(0);
        assert!(!backoff.is_waiting(now));

        for minutes in [1, 2, 4, 8, 16, 32].into_iter().chain([64; 300]) {
            backoff.begin_attempt(now);
            now += Duration::from_secs(60 * minutes);
            assert!(backoff.is_waiting(now.back(Duration(1))) && !backoff.is_waiting(now));
        }
    }
}
