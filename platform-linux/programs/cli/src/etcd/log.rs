//! The gateway's log lines, and the dates in them.

use std::fmt::Display;
use std::time::{Duration, UNIX_EPOCH};

use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::stderr_log::{self, Priority};

/// The end of the year 9999. A later time cannot be printed.
const LAST_MS: u64 = 253_402_300_799_999;

/// Logs a timestamped line to stderr without blocking.
pub fn log(text: impl Display) {
    log_as(Priority::Info, text);
}

fn log_as(priority: Priority, text: impl Display) {
    let now = UNIX_EPOCH + Duration::from_millis(clock::unix_ms().min(LAST_MS));
    stderr_log::log(
        priority,
        format_args!("{} etcd: {text}", humantime::format_rfc3339_millis(now)),
    );
}

/// Formats seconds since 1970 as in RFC 3339.
pub fn format_date(seconds: i64) -> String {
    let seconds = u64::try_from(seconds).unwrap_or(0).min(LAST_MS / 1000);
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds)).to_string()
}

/// Like [`log`], at warning priority.
pub fn warn(text: impl Display) {
    log_as(Priority::Warning, text);
}
