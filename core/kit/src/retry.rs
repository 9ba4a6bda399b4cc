//! The retry policy for disks and shared memory, blocking and async: which failed operations are repeated,
//! when, and for how long. It does no I/O.
//!
//! An operation is repeated at most until its original deadline, which is never extended (A3). The first
//! retries are immediate. Later ones follow a pause, during which the event loop runs.

use ostrakon_core::{DiskError, Duration};

/// If one transfer in ten fails, one operation in 10^8 needs more attempts than this.
const IMMEDIATE_ATTEMPTS: u8 = 8;

/// Short, because it adds to the length of every error burst.
const PAUSE: Duration = Duration::from_millis(5);

/// What a failed attempt may have done to the medium.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Nothing that forbids a retry. This holds for a read, and for a write that was not issued. An issued
    /// write qualifies if it can no longer land, the retry has identical bytes, and undoing a peer's write in
    /// between is impossible or harmless (A2, R2, R9).
    Harmless,
    /// Any other write, and a flush.
    Unknown,
}

/// The retry state of one operation.
#[derive(Clone, Copy)]
pub(crate) struct Retry {
    failures: u8,
}

impl Retry {
    pub(crate) const NEW: Self = Self { failures: 0 };

    #[cfg_attr(not(any(feature = "blocking", feature = "async")), allow(dead_code))]
    pub(crate) const fn failures(self) -> u8 {
        self.failures
    }

    /// Returns the pause before the next attempt, which may be zero, or `error` if it must be reported.
    /// `time_left` counts to the operation's original deadline.
    pub(crate) fn pause_after(
        &mut self,
        error: DiskError,
        effect: Effect,
        time_left: Duration,
    ) -> Result<Duration, DiskError> {
        self.failures = self.failures.saturating_add(1);
        let pause = match self.failures {
            ..IMMEDIATE_ATTEMPTS => Duration::ZERO,
            _ => PAUSE,
        };

        // A medium error is the device's own verdict, and core works around the block.
        if effect == Effect::Harmless && error != DiskError::Medium && pause < time_left {
            Ok(pause)
        } else {
            Err(error)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_until_the_deadline() {
        let mut retry = Retry::NEW;
        let mut left = Duration::from_secs(4);
        let mut immediate: u8 = 1;
        while let Ok(pause) = retry.pause_after(DiskError::Failed, Effect::Harmless, left) {
            immediate += u8::from(pause == Duration::ZERO);
            left.0 -= pause.0;
        }
        assert_eq!((immediate, left), (IMMEDIATE_ATTEMPTS, PAUSE));
    }

    #[test]
    fn reports_medium_errors_unsafe_writes_and_expired_requests() {
        for (error, effect, left) in [
            (DiskError::Medium, Effect::Harmless, PAUSE),
            (DiskError::Failed, Effect::Unknown, PAUSE),
            (DiskError::TimedOut, Effect::Harmless, Duration::ZERO),
        ] {
            let mut retry = Retry::NEW;
            assert_eq!(retry.pause_after(error, effect, left), Err(error));
        }
    }
}
