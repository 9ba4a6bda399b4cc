//! Aborts the process if its event loop hangs, so that the service manager restarts it.
//!
//! systemd's `WatchdogSec=` measures elapsed time, so it also kills a process that resumes after a pause.
//! This thread counts its own wakeups instead, and a pause of any length counts as one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use std::{io, thread};

use ostrakon_linux_shim::stderr_log::abort;

const TICK: Duration = Duration::from_secs(5);

/// The event loop counts as hung after this many ticks without a heartbeat.
const TICKS_MAX: u32 = 6;

/// The event loop's heartbeat interval.
pub(super) const BEAT_INTERVAL: Duration = Duration::from_secs(10);

/// Counts the ticks since the last heartbeat. Dropping it stops the thread.
pub(super) struct StallWatch(Arc<AtomicU32>);

impl StallWatch {
    pub(super) fn start() -> io::Result<Self> {
        Self::with(TICK, || {
            let time = (TICK * TICKS_MAX).as_secs();
            abort(format_args!("this node's event loop has hung for {time} s"))
        })
    }

    fn with(tick: Duration, end: impl FnOnce() + Send + 'static) -> io::Result<Self> {
        let ticks = Arc::<AtomicU32>::default();
        let watched = Arc::downgrade(&ticks);
        thread::Builder::new()
            .name("ostrakon-stall".to_owned())
            .spawn(move || {
                while let Some(count) = watched
                    .upgrade()
                    .map(|ticks| ticks.fetch_add(1, Ordering::Relaxed))
                {
                    if count >= TICKS_MAX {
                        return end();
                    }
                    thread::sleep(tick);
                }
            })?;
        Ok(Self(ticks))
    }

    pub(super) fn beat(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{self, RecvTimeoutError};

    use super::*;

    #[test]
    fn stall_timer_fires_unless_dropped() {
        for (has_returned, expected) in [(false, Ok(())), (true, Err(RecvTimeoutError::Disconnected))] {
            let (end, ended) = mpsc::channel();
            let watch = StallWatch::with(Duration::from_millis(100), move || end.send(()).unwrap());
            if has_returned {
                drop(watch);
            }
            assert_eq!(ended.recv_timeout(Duration::from_secs(20)), expected);
        }
    }
}
