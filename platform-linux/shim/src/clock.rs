//! The platform's time source. Core reads no clock, so the event loop passes it the monotonic time from
//! [`now`]. The wall clock is only for display.

use std::time::{SystemTime, UNIX_EPOCH};

use ostrakon_core::{Duration, Instant};
use rustix::time::ClockId;

/// How wrong the rate of [`now`] can be, in parts per million.
///
/// A time daemon can slew the clock by a tenth, and chrony uses a twelfth by default. A lease on a slow clock
/// then lasts 1.1 / 0.9 times as long as on a fast one. Core adds this figure twice, which covers that.
pub const ERROR_PPM: u32 = 112_000;

/// The monotonic time, from `CLOCK_BOOTTIME`. Unlike `CLOCK_MONOTONIC` it counts time spent in suspend,
/// so a resumed host sees that its lease has expired.
pub fn now() -> Instant {
    let time = rustix::time::clock_gettime(ClockId::Boottime);
    Instant(time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1_000)
}

/// Wall-clock milliseconds since the Unix epoch. Informational: the election never depends on it.
pub fn unix_ms() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |time| time.as_millis() as u64)
}

/// Converts core's duration to the standard library's.
pub const fn std_duration(span: Duration) -> std::time::Duration {
    std::time::Duration::from_micros(span.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_matches_wall_time_rate() {
        // Our interval lies within theirs, however long this thread is preempted.
        let wall = std::time::Instant::now();
        let before = now();
        std::thread::sleep(std::time::Duration::from_millis(20));
        let ours = std_duration(now().since(before));
        let theirs = wall.elapsed();
        assert!((20..=theirs.as_millis() + 1).contains(&ours.as_millis()));
        assert!(unix_ms() > 1_700_000_000_000);
    }
}
