//! Timeouts for system calls that can block forever, as on a hard NFS mount whose server is down. Such a
//! call cannot be cancelled, so it runs in a thread that is abandoned on timeout.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

/// The path and start time of each call in progress.
static PENDING: Mutex<BTreeSet<(PathBuf, Instant)>> = Mutex::new(BTreeSet::new());

static DEVICE_TIMEOUT: OnceLock<Duration> = OnceLock::new();

/// Limits the opening and each read of every device that this process opens from now on.
pub fn set_device_timeout(limit: Duration) {
    DEVICE_TIMEOUT.get_or_init(|| limit);
}

/// `None` if this process waits as long as a device takes.
pub fn device_timeout() -> Option<Duration> {
    DEVICE_TIMEOUT.get().copied()
}

enum Slot<T> {
    Waiting,
    Ready(T),
    /// The thread must drop a late result itself, because closing a file can block too.
    Abandoned,
}

/// Runs `work` in a thread, and waits for at most `limit`. Fails at once while an earlier call on this
/// path is older than `limit`, so that a hung path accumulates neither threads nor delays.
pub fn call<T: Send + 'static>(
    path: &Path,
    limit: Duration,
    work: impl FnOnce(&Path) -> T + Send + 'static,
) -> io::Result<T> {
    let pending = || PENDING.lock().unwrap_or_else(PoisonError::into_inner);
    let timed_out = || {
        io::Error::new(
            io::ErrorKind::TimedOut,
            format!("no response within {} ms", limit.as_millis()),
        )
    };
    if pending()
        .iter()
        .any(|(other, begun)| other == path && begun.elapsed() >= limit)
    {
        return Err(timed_out());
    }
    let entry = (path.to_owned(), Instant::now());
    pending().insert(entry.clone());
    // Not an unbuffered channel: its receiver spins, and at real-time priority that stalls the CPU for a second.
    let shared = Arc::new((Mutex::new(Slot::Waiting), Condvar::new()));
    let sender = Arc::clone(&shared);
    let own = entry.clone();
    let started = std::thread::Builder::new().spawn(move || {
        let result = work(&own.0);
        pending().remove(&own);
        let mut slot = sender.0.lock().unwrap_or_else(PoisonError::into_inner);
        if matches!(*slot, Slot::Waiting) {
            *slot = Slot::Ready(result);
        }
        drop(slot);
        sender.1.notify_one();
    });
    if let Err(error) = started {
        pending().remove(&entry);
        return Err(io::Error::other(format!("cannot create a thread: {error}")));
    }
    let slot = shared.0.lock().unwrap_or_else(PoisonError::into_inner);
    let (mut slot, _) = (shared
        .1
        .wait_timeout_while(slot, limit, |slot| matches!(slot, Slot::Waiting)))
    .unwrap_or_else(PoisonError::into_inner);
    match std::mem::replace(&mut *slot, Slot::Abandoned) {
        Slot::Ready(result) => Ok(result),
        Slot::Waiting | Slot::Abandoned => Err(timed_out()),
    }
}

#[cfg(test)]
mod tests {
    use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};
    use rustix::time::{ClockId, clock_gettime};

    use super::*;
    use crate::sys::kernel::{Priority, set_realtime_priority};

    #[test]
    #[ignore = "needs root"]
    fn caller_with_real_time_priority_does_not_busy_wait() {
        let caller = || {
            let mut cpu = CpuSet::new();
            cpu.set(sched_getcpu());
            sched_setaffinity(None, &cpu).unwrap();
            if let Err(why) = set_realtime_priority(Priority::Disk) {
                return ostrakon_harness::skipped::note("a real-time caller", &why.to_string());
            }
            for round in 0..5 {
                assert_eq!(
                    call(Path::new("spin"), Duration::from_secs(60), move |_| round).unwrap(),
                    round
                );
            }
            assert_eq!(clock_gettime(ClockId::ThreadCPUTime).tv_sec, 0);
        };
        std::thread::spawn(caller).join().unwrap();
    }
}
