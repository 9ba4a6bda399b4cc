//! Rate limiting for warnings that clients can trigger, so that they cannot flood the log.

use std::fmt::Display;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ostrakon_cli::front::warn;

const INTERVAL: Duration = Duration::from_secs(10);

/// Each closed connection gets its own line, up to this many per interval.
const CONNECTION_LINES_MAX: u32 = 100;

/// The warnings of the current interval.
struct Window {
    began: Instant,
    warnings: u32,
}

/// The rate limiter for one kind of warning.
pub(crate) struct RateLimitedLog {
    lines_max: u32,
    window: Mutex<Option<Window>>,
}

impl RateLimitedLog {
    /// Logs one warning per `INTERVAL`.
    pub(crate) const fn new() -> Self {
        Self {
            lines_max: 1,
            window: Mutex::new(None),
        }
    }

    /// For the reasons why connections are closed.
    pub(crate) const fn for_connections() -> Self {
        Self {
            lines_max: CONNECTION_LINES_MAX,
            window: Mutex::new(None),
        }
    }

    pub(crate) fn log(&self, text: impl Display) {
        let mut window: MutexGuard<'_, Option<Window>> =
            self.window.lock().unwrap_or_else(PoisonError::into_inner);
        window.take_if(|window| window.began.elapsed() >= INTERVAL);
        let window = window.get_or_insert_with(|| Window {
            began: Instant::now(),
            warnings: 0,
        });
        window.warnings = window.warnings.saturating_add(1);

        if window.warnings == self.lines_max && self.lines_max > 1 {
            warn(format_args!(
                "{text}. Similar messages are suppressed for up to {INTERVAL:?}"
            ));
        } else if window.warnings <= self.lines_max {
            warn(text);
        }
    }
}
