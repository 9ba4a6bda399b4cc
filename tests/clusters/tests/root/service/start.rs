//! The start of both hosts. Host a waits only 2 s for the preferred host b.

use ostrakon_harness::site::Site;

use super::eventually;

const DAY_SECONDS: f64 = 86_400.0;

/// The time of day of a host's first event with this name, in seconds.
fn time_of(site: &Site, host: usize, event: &str) -> Option<f64> {
    let log = site.log(host);
    let line = log.lines().find(|line| line.split(' ').nth(1) == Some(event))?;
    let stamp = line.split(' ').next()?;
    let time = stamp.rsplit('T').next()?.trim_end_matches('Z');
    let mut seconds = 0.0;
    for part in time.split(':') {
        seconds = seconds * 60.0 + part.parse::<f64>().ok()?;
    }
    Some(seconds)
}

/// Starts host a only when host b runs, so that a slow start of b cannot make a the leader.
pub(super) fn b_first(site: &mut Site) {
    site.start(1).unwrap();
    eventually(site, "no start of b", || time_of(site, 1, "started").is_some());
    site.start(0).unwrap();
}

/// Starts host a first, and expects the service on b. If b came too late, a must have waited for
/// it, and the service is moved. Returns whether b came too late.
pub(super) fn a_first(site: &mut Site) -> bool {
    let is_late = site.start_both().unwrap() == 0;
    if is_late {
        let [started, elected] = ["started", "elected"].map(|event| time_of(site, 0, event).unwrap());
        let waited = (elected - started).rem_euclid(DAY_SECONDS);
        assert!(waited > 1.9, "{}", site.failed("a did not wait for b"));
        site.admin(0, "move", &["b"]).unwrap();
    }
    is_late
}
