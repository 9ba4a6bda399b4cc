//! Rate limiting for warnings that clients can trigger, so that they cannot flood the log.

use std::fmt::Display;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use ostrakon_linux::cli::front::warn;

const MIN_INTERVAL: Duration = Duration::from_secs(10);

/// The rate limiter for one kind of warning.
pub(crate) struct RateLimitedLog(Mutex<Option<Instant>>);

impl RateLimitedLog {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Logs a warning, unless this limiter has logged one within `MIN_INTERVAL`.
    pub(crate) fn log(&self, text: impl Display) {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if last.is_none_or(|last| last.elapsed() >= MIN_INTERVAL) {
            *last = Some(Instant::now());
            warn(text);
        }
    }
}
