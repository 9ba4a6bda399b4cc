//! Timeouts for system calls that can block forever, as on a hard NFS mount whose server is down. Such a
//! call cannot be cancelled, so it runs in a thread that is abandoned on timeout.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use std::{fmt, io};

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

/// Runs `work` in a new thread, and waits for at most `limit`. Fails at once while an earlier call on this
/// path is older than `limit`, so that a hung path accumulates neither threads nor delays.
pub fn call<T: Send + 'static>(
    path: &Path,
    limit: Duration,
    work: impl FnOnce(&Path) -> T + Send + 'static,
) -> io::Result<T> {
    Caller::default().call(path, limit, work)
}

/// Makes many calls, and keeps the thread between them unless one times out.
#[derive(Debug, Default)]
pub(crate) struct Caller(Mutex<Option<JobThread>>);

impl Caller {
    /// See [`call`].
    pub(crate) fn call<T: Send + 'static>(
        &self,
        path: &Path,
        limit: Duration,
        work: impl FnOnce(&Path) -> T + Send + 'static,
    ) -> io::Result<T> {
        let is_hung = |(other, begun): &(PathBuf, Instant)| other == path && begun.elapsed() >= limit;
        if lock(&PENDING).iter().any(is_hung) {
            return Err(timed_out(limit));
        }

        let idle = lock(&self.0).take();
        let thread = idle.map_or_else(JobThread::start, Ok)?;
        let entry = (path.to_owned(), Instant::now());
        lock(&PENDING).insert(entry.clone());

        // Not a channel: its receiver spins, and at real-time priority that stalls the CPU for a second.
        let shared = Arc::new((Mutex::new(Slot::Waiting), Condvar::new()));
        let sender = Arc::clone(&shared);
        thread.run(Box::new(move || {
            let result = work(&entry.0);
            lock(&PENDING).remove(&entry);

            let mut slot = lock(&sender.0);
            if matches!(*slot, Slot::Waiting) {
                *slot = Slot::Ready(result);
            }
            drop(slot);
            sender.1.notify_one();
        }));

        let is_waiting = |slot: &mut Slot<T>| matches!(slot, Slot::Waiting);
        let waited = shared.1.wait_timeout_while(lock(&shared.0), limit, is_waiting);
        let (mut slot, _) = waited.unwrap_or_else(PoisonError::into_inner);
        // Leaving `Abandoned` in the slot tells a late thread that nobody will take its result.
        let Slot::Ready(result) = std::mem::replace(&mut *slot, Slot::Abandoned) else {
            return Err(timed_out(limit));
        };

        // Only a thread that has finished in time is kept for the next call.
        *lock(&self.0) = Some(thread);
        Ok(result)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn timed_out(limit: Duration) -> io::Error {
    io::Error::new(
        io::ErrorKind::TimedOut,
        format!("no response within {} ms", limit.as_millis()),
    )
}

#[derive(Default)]
struct Inbox {
    job: Option<Box<dyn FnOnce() + Send>>,
    is_closed: bool,
}

/// A thread that runs one job at a time. Once this is dropped, it ends after its last job.
struct JobThread(Arc<(Mutex<Inbox>, Condvar)>);

impl JobThread {
    fn start() -> io::Result<Self> {
        let shared = Arc::<(Mutex<Inbox>, Condvar)>::default();
        let own = Arc::clone(&shared);
        std::thread::Builder::new()
            .spawn(move || run_jobs(&own.0, &own.1))
            .map_err(|error| io::Error::other(format!("cannot create a thread: {error}")))?;

        Ok(Self(shared))
    }

    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        lock(&self.0.0).job = Some(job);
        self.0.1.notify_one();
    }
}

fn run_jobs(inbox: &Mutex<Inbox>, changed: &Condvar) {
    loop {
        let waited = changed.wait_while(lock(inbox), |inbox| inbox.job.is_none() && !inbox.is_closed);
        let Some(job) = waited.unwrap_or_else(PoisonError::into_inner).job.take() else {
            return;
        };
        job();
    }
}

impl Drop for JobThread {
    fn drop(&mut self) {
        lock(&self.0.0).is_closed = true;
        self.0.1.notify_one();
    }
}

impl fmt::Debug for JobThread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobThread").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};
    use rustix::time::{ClockId, clock_gettime};

    use super::*;
    use crate::sys::kernel::{Priority, set_realtime_priority};

    #[test]
    fn thread_is_kept_until_a_call_times_out() {
        const LONG: Duration = Duration::from_secs(60);
        let caller = Caller::default();
        let thread_of = |path| caller.call(Path::new(path), LONG, |_| std::thread::current().id());
        let first = thread_of("kept").unwrap();
        assert_eq!(thread_of("kept").unwrap(), first);

        let (release, hang) = std::sync::mpsc::channel::<()>();
        let hung = caller.call(Path::new("hung"), Duration::from_millis(1), move |_| hang.recv());
        assert_eq!(hung.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_ne!(thread_of("kept").unwrap(), first);
        drop(release);
    }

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
