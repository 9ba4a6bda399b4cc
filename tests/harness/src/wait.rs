//! Waits for something that other processes do.

use std::time::{Duration, Instant};

use crate::cluster::TEST_TIMEOUT;
use crate::failure::{Failure, Result};

/// Time between two attempts.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(5);

/// Repeats an attempt until it succeeds. After [`TEST_TIMEOUT`], returns its last failure.
pub fn retry<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match attempt() {
            Err(failure) if started.elapsed() > TEST_TIMEOUT => {
                let seconds = TEST_TIMEOUT.as_secs();
                return Err(Failure::new(format!(
                    "timed out after {seconds} s waiting for {what}: {failure}"
                )));
            }
            Err(_) => std::thread::sleep(ATTEMPT_INTERVAL),
            found => return found,
        }
    }
}

/// Repeats a search until it finds something.
///
/// # Panics
/// After [`TEST_TIMEOUT`].
#[track_caller]
pub fn find<T>(what: &str, mut search: impl FnMut() -> Option<T>) -> T {
    match retry(what, || search().ok_or_else(|| Failure::new("not yet"))) {
        Ok(found) => found,
        Err(failure) => panic!("{failure}"),
    }
}

/// Waits until a condition holds.
///
/// # Panics
/// After [`TEST_TIMEOUT`].
#[track_caller]
pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    find(what, || holds().then_some(()));
}
