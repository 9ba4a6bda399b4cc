//! Timeouts for system calls that can block forever, as on a hard NFS mount whose server is down. Such a
//! call cannot be cancelled, so it runs in a thread that is abandoned on timeout.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock, PoisonError, mpsc};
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
    // An unbuffered channel makes the thread drop a late result itself, as closing a file can block too.
    let ((send, receive), own) = (mpsc::sync_channel(0), entry.clone());
    let started = std::thread::Builder::new().spawn(move || {
        let result = work(&own.0);
        pending().remove(&own);
        let _ = send.send(result);
    });
    if let Err(error) = started {
        pending().remove(&entry);
        return Err(io::Error::other(format!("cannot create a thread: {error}")));
    }
    receive.recv_timeout(limit).map_err(|_| timed_out())
}
