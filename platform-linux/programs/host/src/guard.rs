//! Self-fencing under a lease: a thread that aborts this process before it can act on an expired lease. A
//! *round* is one event loop iteration, and W is the longest time that a write may stay in flight.
//!
//! - A round must finish within the lease that was valid when it began. Otherwise the guard aborts,
//!   because the round's next write would be too late.
//! - If a leader's write is still in flight after W, the guard aborts. Other hosts assume that a write
//!   takes effect within W or never (A3 in core's `safety`), and only a watchdog reset can stop it.
//! - The guard feeds the watchdog, if any, while this host is not acting as leader or is within its
//!   lease. Otherwise the watchdog resets the host within its *linger* time, which other hosts also wait
//!   out.
//!
//! Between rounds the loop makes no decisions, so it may sleep for any length of time.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ostrakon_core::{Duration, Instant};
use ostrakon_linux_shim::{clock, stderr_log};
use ostrakon_sys::kernel;

use super::watchdog::Watchdog;

/// Extra time for a round, because it may have begun just before the end of the lease.
const ROUND_GRACE: Duration = Duration::from_millis(20);

/// Longest pause between two checks of the guard.
const CHECK_INTERVAL_MAX: Duration = Duration::from_millis(50);

/// Marks a time that is not set.
const NONE: u64 = 0;

/// Enforces a leader's lease. It is reused when the process remounts.
#[derive(Clone)]
pub struct Guard {
    shared: Arc<Shared>,
}

struct Shared {
    /// Lease expiry, set while this host acts as leader or anything that it started may still run.
    acting_until: AtomicU64,
    /// The lease expiry that bounds the current round. `NONE` between rounds.
    round_until: AtomicU64,
    /// W: the longest time that a write may stay in flight.
    write_time_max: Duration,
    /// The leader's in-flight writes by number, with their deadlines.
    writes: Mutex<BTreeMap<u64, Instant>>,
    watchdog: Option<Mutex<Watchdog>>,
}

/// Tracks one in-flight write of the leader until dropped: in a queue, in a thread or in the kernel.
pub(crate) struct Writing {
    shared: Arc<Shared>,
    number: u64,
}

impl Drop for Writing {
    fn drop(&mut self) {
        self.shared.writes().remove(&self.number);
    }
}

impl Guard {
    /// Starts the thread.
    ///
    /// # Errors
    /// If the thread cannot be spawned.
    pub fn start(lease: Duration, write_time_max: Duration, watchdog: Option<Watchdog>) -> io::Result<Self> {
        Self::start_with(lease, write_time_max, watchdog, |why| stderr_log::abort(why))
    }

    fn start_with(
        lease: Duration,
        write_time_max: Duration,
        watchdog: Option<Watchdog>,
        abort: impl Fn(&str) + Send + 'static,
    ) -> io::Result<Self> {
        let shared = Arc::new(Shared::new(write_time_max, watchdog));
        let guarded = Arc::downgrade(&shared);
        let interval = Duration(lease.0 / 20).min(CHECK_INTERVAL_MAX);
        let guard = Self { shared };

        let started = std::thread::Builder::new()
            .name("ostrakon-guard".to_owned())
            .spawn(move || {
                // Without this privilege, other users can delay the leader until it is fenced.
                let _ = kernel::set_realtime_priority(kernel::Priority::Guard);
                // The thread ends when the last guard is dropped.
                while let Some(state) = guarded.upgrade() {
                    let now = clock::now();
                    if state.has_stalled(now) {
                        abort(STALLED);
                    }
                    if state.has_hung(now) {
                        abort(HUNG);
                    }

                    state.feed();
                    drop(state);
                    std::thread::sleep(clock::std_duration(interval));
                }
            });

        if started.is_err() {
            guard.release_watchdog();
        }
        started.map(|_| guard)
    }

    /// Disarms the watchdog, unless this host acts as leader or has a program or write left over. With a
    /// watchdog, it cannot start acting while the returned lock is held.
    pub fn release_watchdog(&self) -> impl Sized {
        let mut watchdog = self.shared.watchdog();
        if self.is_quiesced()
            && let Some(watchdog) = &mut watchdog
        {
            watchdog.disarm();
        }
        watchdog
    }

    /// Call this when the loop begins a round.
    pub(crate) fn begin_round(&self) {
        let until = self.shared.acting_until.load(Ordering::SeqCst);
        // Without a valid lease, the round issues no write that could be late. It only stops the service.
        let has_lease = clock::now() < Instant(until);
        let until = if has_lease { until } else { Instant::NEVER.0 };
        self.shared.round_until.store(until, Ordering::SeqCst);
    }

    /// Call this when the loop ends its round. It then waits, and decides nothing.
    pub(crate) fn end_round(&self) {
        self.shared.round_until.store(NONE, Ordering::SeqCst);
    }

    /// Sets the lease expiry. `None` means that this host does not lead, and has nothing left running.
    pub(crate) fn acting(&self, until: Option<Instant>) {
        // Locked until the return, so that nobody stops the watchdog in between.
        let mut watchdog = self.shared.watchdog();
        if let Some(watchdog) = &mut watchdog {
            // A write can outlive this process. No later process may then feed the watchdog.
            watchdog.set_acting(until.is_some() || !self.shared.writes().is_empty());
        }

        // 0 is `NONE`, so the earliest expiry that can be stored is 1.
        let until = until.map_or(NONE, |until| until.0.max(1));
        self.shared.acting_until.store(until, Ordering::SeqCst);
        // Decisions from here on depend on the new lease.
        if self.shared.round_until.load(Ordering::SeqCst) != NONE {
            self.shared.round_until.store(until, Ordering::SeqCst);
        }
    }

    fn is_quiesced(&self) -> bool {
        self.shared.acting_until.load(Ordering::SeqCst) == NONE && self.shared.writes().is_empty()
    }

    /// Registers a write; hold the result while it is in flight. `None` if this host is not acting as leader.
    pub(crate) fn writing(&self) -> Option<Writing> {
        if self.shared.acting_until.load(Ordering::SeqCst) == NONE {
            return None;
        }

        let mut writes = self.shared.writes();
        let number = writes.last_key_value().map_or(0, |(last, _)| last + 1);
        // Count W from the lease expiry at the latest: other hosts do not allow for a stall of this loop.
        let decided_by = match self.shared.round_until.load(Ordering::SeqCst) {
            NONE => clock::now(),
            until => clock::now().min(Instant(until)),
        };
        writes.insert(number, decided_by + self.shared.write_time_max);
        let shared = Arc::clone(&self.shared);
        Some(Writing { shared, number })
    }
}

impl Shared {
    fn new(write_time_max: Duration, watchdog: Option<Watchdog>) -> Self {
        Self {
            acting_until: AtomicU64::new(NONE),
            round_until: AtomicU64::new(NONE),
            write_time_max,
            writes: Mutex::default(),
            watchdog: watchdog.map(Mutex::new),
        }
    }

    fn watchdog(&self) -> Option<MutexGuard<'_, Watchdog>> {
        let watchdog = self.watchdog.as_ref()?;
        Some(watchdog.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn writes(&self) -> MutexGuard<'_, BTreeMap<u64, Instant>> {
        self.writes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a write of the leader is past its deadline.
    fn has_hung(&self, now: Instant) -> bool {
        self.writes().values().any(|&until| now >= until)
    }

    /// Whether the current round has outlasted its lease.
    fn has_stalled(&self, now: Instant) -> bool {
        let until = self.round_until.load(Ordering::SeqCst);
        until != NONE && now >= Instant(until) + ROUND_GRACE
    }

    /// Whether the watchdog may be fed now.
    fn may_feed(&self, now: Instant) -> bool {
        let until = self.acting_until.load(Ordering::SeqCst);
        (until == NONE || now < Instant(until)) && !self.has_hung(now)
    }

    fn feed(&self) {
        let now = clock::now();
        if let Some(mut watchdog) = self.watchdog()
            && watchdog.is_feeding_due(now)
            && self.may_feed(now)
        {
            watchdog.feed(now);
        }
    }
}

const STALLED: &str = "this leader stalled for longer than its lease: exiting before it can write again";

const HUNG: &str = "a disk write by this leader has been in flight for longer than --io-timeout-ms: exiting. \
    If there is a watchdog, it will reset the host";

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::mpsc;

    use ostrakon_harness::cluster::TEST_TIMEOUT;
    use ostrakon_sys::runtime::RuntimeDir;

    use super::*;
    use crate::watchdog::WatchdogError;

    const W: Duration = Duration::from_millis(100);

    fn without_thread(watchdog: Option<Watchdog>) -> Guard {
        let shared = Arc::new(Shared::new(W, watchdog));
        Guard { shared }
    }

    fn watchdog_in(folder: &Path) -> Result<Watchdog, WatchdogError> {
        let device = folder.join("dog");
        std::fs::write(&device, "").unwrap();
        Watchdog::pretend_when_free(&device, &RuntimeDir::at(folder), W, W, Instant(0))
    }

    #[test]
    fn watchdog_is_fed_only_as_standby_or_within_lease() {
        let guard = without_thread(None);
        let well = |at| guard.shared.may_feed(Instant(at));
        assert!(well(5));
        guard.acting(Some(Instant(100)));
        assert!(well(99) && !well(100));
        guard.acting(None);
        assert!(well(100));
    }

    #[test]
    fn hung_write_stops_watchdog_feeding_and_keeps_leader_from_quiescing() {
        let guard = without_thread(None);
        assert!(guard.writing().is_none(), "who does not lead is not judged");
        guard.acting(Some(clock::now() + Duration::from_secs(60)));
        let early = clock::now();
        let hangs = guard.writing();
        let ends = guard.writing();
        drop(ends);
        let late = clock::now() + W;
        assert!(guard.shared.may_feed(early) && !guard.shared.may_feed(late));
        guard.acting(None);
        assert!(!guard.is_quiesced() && guard.shared.has_hung(late));
        drop(hangs);
        assert!(guard.is_quiesced() && guard.shared.may_feed(late));
    }

    #[test]
    fn write_that_is_queued_after_the_lease_gets_no_more_time() {
        let guard = without_thread(None);
        guard.begin_round();
        guard.acting(Some(Instant(1)));
        let _writing = guard.writing();
        assert!(guard.shared.has_hung(Instant(1) + W));
    }

    /// The old deadline stays while `--on-deposed` runs.
    #[test]
    fn vote_after_lease_expiry_gets_full_write_timeout() {
        let guard = without_thread(None);
        let now = clock::now();
        guard.acting(Some(Instant(1)));
        guard.begin_round();
        let _writing = guard.writing();
        assert!(!guard.shared.has_hung(now));
    }

    #[test]
    fn leadership_cannot_start_while_watchdog_is_released() {
        let folder = tempfile::tempdir().unwrap();
        let watchdog = watchdog_in(folder.path()).unwrap();
        let guard = without_thread(Some(watchdog));
        std::thread::scope(|scope| {
            let _exiting = guard.release_watchdog();
            scope.spawn(|| guard.acting(Some(Instant::NEVER)));
            std::thread::sleep(clock::std_duration(W));
            assert!(guard.is_quiesced());
        });
    }

    /// A write in an io_uring outlives its process.
    #[test]
    fn leftover_write_blocks_watchdog_restart() {
        let folder = tempfile::tempdir().unwrap();
        let start = || watchdog_in(folder.path());
        let guard = without_thread(Some(start().unwrap()));
        guard.acting(Some(Instant::NEVER));
        let writing = guard.writing();
        guard.acting(None);
        drop((writing, guard));
        let error = start().unwrap_err().to_string();
        assert!(error.contains("reboot"), "{error}");
    }

    #[test]
    fn event_loop_iteration_outlasting_lease_aborts_but_idle_wait_does_not() {
        let (told, aborted) = mpsc::channel();
        let lease = Duration::from_millis(200);
        let guard = Guard::start_with(lease, W, None, move |_| {
            let _ = told.send(());
        })
        .unwrap();
        guard.acting(Some(clock::now() + Duration::from_secs(600)));
        guard.begin_round();
        guard.end_round();
        guard.acting(Some(clock::now()));
        let pause = std::time::Duration::from_millis(200);
        assert!(aborted.recv_timeout(pause).is_err(), "it waits");
        guard.begin_round();
        assert!(aborted.recv_timeout(pause).is_err(), "it stops what it ran");
        let until = clock::now() + lease;
        guard.acting(Some(until));
        aborted.recv_timeout(TEST_TIMEOUT).expect("it is stalled");
        assert!(clock::now() >= until);
    }

    #[test]
    fn event_loop_iteration_counts_as_stalled_after_lease_and_grace_period() {
        let guard = without_thread(None);
        let until = clock::now() + Duration::from_secs(600);
        guard.acting(Some(until));
        guard.begin_round();
        assert!(!guard.shared.has_stalled(until) && guard.shared.has_stalled(until + ROUND_GRACE));
    }
}
