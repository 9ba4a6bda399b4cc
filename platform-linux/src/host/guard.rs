//! The guard of a lease: a thread that ends this process before it acts after its lease.
//!
//! - A round of the loop must end within the lease that held when the round began. If a round takes
//!   longer, the guard aborts the process, because the next write would be too late.
//! - If the kernel still has a write of the leader after W, the guard aborts the process. Others
//!   believe that the write is over (A3), and only a watchdog's reset can stop it.
//! - The guard feeds the watchdog, if there is one. It does so while this host does not act as
//!   leader, or acts within its lease. Otherwise the watchdog resets the host. The longest time
//!   until that is the *linger*, for which other hosts wait too.
//!
//! A loop that waits for input decides nothing, so it may wait for any time.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ostrakon_core::platform::time::{Duration, Instant};

use super::watchdog::Watchdog;
use crate::clock;
use crate::complain;
use crate::sys::kernel;

/// Extra time for a round, because it may have begun just before the end of the lease.
const STALL: Duration = Duration::from_millis(20);

/// Longest pause between two checks of the guard.
const LOOK_INTERVAL_MAX: Duration = Duration::from_millis(50);

/// Marks a time that is not set.
const NONE: u64 = 0;

/// The guard of a mount under a lease. Later mounts of this process use it too.
#[derive(Clone)]
pub struct Guard {
    shared: Arc<Shared>,
}

struct Shared {
    /// End of the lease while this host acts as leader, or something that it ran may still act.
    acting_until: AtomicU64,
    /// The same time, as it was when the current round of the loop began.
    round_until: AtomicU64,
    /// W.
    write_time_max: Duration,
    /// Writes of the leader that are under way, by number, and when each must be over.
    writes: Mutex<BTreeMap<u64, Instant>>,
    watchdog: Option<Mutex<Watchdog>>,
}

/// A write of the leader that is under way: in a queue, in a thread or in the kernel.
pub struct Writing {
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
    /// An error of the system, if it grants no thread.
    pub fn start(lease: Duration, write_time_max: Duration, watchdog: Option<Watchdog>) -> io::Result<Self> {
        Self::start_with(lease, write_time_max, watchdog, |why| complain::abort(why))
    }

    fn start_with(
        lease: Duration,
        write_time_max: Duration,
        watchdog: Option<Watchdog>,
        abort: impl Fn(&str) + Send + 'static,
    ) -> io::Result<Self> {
        let shared = Arc::new(Shared::new(write_time_max, watchdog));
        let guarded = Arc::downgrade(&shared);
        let interval = Duration(lease.0 / 20).min(LOOK_INTERVAL_MAX);
        let guard = Self { shared };
        let started = std::thread::Builder::new()
            .name("ostrakon-guard".to_owned())
            .spawn(move || {
                // Without this privilege, other users can delay the leader until it is fenced.
                let _ = kernel::run_before_others(kernel::Priority::Guard);
                // The thread ends when the last guard is dropped.
                while let Some(seen) = guarded.upgrade() {
                    let now = clock::now();
                    if seen.has_stalled(now) {
                        abort(STALLED);
                    }
                    if seen.has_hung(now) {
                        abort(HUNG);
                    }
                    seen.feed();
                    drop(seen);
                    std::thread::sleep(clock::std_duration(interval));
                }
            });
        if started.is_err() {
            guard.release_watchdog();
        }
        started.map(|_| guard)
    }

    /// Stops the watchdog, unless this host acts as leader, or a program or write of its leadership
    /// is left. This host cannot begin to act while the result is kept.
    pub fn release_watchdog(&self) -> impl Sized {
        let mut watchdog = self.shared.watchdog();
        if let (Some(watchdog), true) = (&mut watchdog, self.is_quiet()) {
            watchdog.disarm();
        }
        watchdog
    }

    /// Call this when the loop begins a round.
    pub fn begin_round(&self) {
        let until = self.shared.acting_until.load(Ordering::SeqCst);
        // Without a right, the round issues no write that could be late. It only stops what still
        // runs.
        let has_right = clock::now() < Instant(until);
        let until = if has_right { until } else { Instant::NEVER.0 };
        self.shared.round_until.store(until, Ordering::SeqCst);
    }

    /// Call this when the loop ends its round. It then waits, and decides nothing.
    pub fn end_round(&self) {
        self.shared.round_until.store(NONE, Ordering::SeqCst);
    }

    /// Sets until when this host may act as leader. `None` if it does not, and nothing that it ran
    /// is left.
    pub fn acting(&self, until: Option<Instant>) {
        // Locked until the return, so that nobody stops the watchdog in between.
        let mut watchdog = self.shared.watchdog();
        if let Some(watchdog) = &mut watchdog {
            // A write can outlive this process. No later process may then feed the watchdog.
            watchdog.acts(until.is_some() || !self.shared.writes().is_empty());
        }
        let until = until.map_or(NONE, |until| until.0.max(1));
        self.shared.acting_until.store(until, Ordering::SeqCst);
        // Decisions from here on depend on the new lease.
        if self.shared.round_until.load(Ordering::SeqCst) != NONE {
            self.shared.round_until.store(until, Ordering::SeqCst);
        }
    }

    fn is_quiet(&self) -> bool {
        self.shared.acting_until.load(Ordering::SeqCst) == NONE && self.shared.writes().is_empty()
    }

    /// Keep this value while a write is under way. `None` if this host does not act as leader.
    pub fn writing(&self) -> Option<Writing> {
        if self.shared.acting_until.load(Ordering::SeqCst) == NONE {
            return None;
        }
        let mut writes = self.shared.writes();
        let number = writes.last_key_value().map_or(0, |(last, _)| last + 1);
        // The loop may have stalled since its decision. Other hosts do not wait longer for that.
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

    /// Whether the kernel has a write of the leader that should be over.
    fn has_hung(&self, now: Instant) -> bool {
        self.writes().values().any(|&until| now >= until)
    }

    fn has_stalled(&self, now: Instant) -> bool {
        let until = self.round_until.load(Ordering::SeqCst);
        until != NONE && now >= Instant(until) + STALL
    }

    /// Whether the watchdog may be fed now.
    fn is_well(&self, now: Instant) -> bool {
        let until = self.acting_until.load(Ordering::SeqCst);
        (until == NONE || now < Instant(until)) && !self.has_hung(now)
    }

    fn feed(&self) {
        let now = clock::now();
        if let Some(mut watchdog) = self.watchdog()
            && watchdog.is_hungry(now)
            && self.is_well(now)
        {
            watchdog.feed(now);
        }
    }
}

const STALLED: &str =
    "this leader was held up for longer than its lease: the process ends before it writes again";

const HUNG: &str = "a write of this leader hangs in the device for longer than --io-timeout-ms: the process ends. If \
                    there is a watchdog, it resets the host";

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::mpsc;

    use ostrakon_harness::cluster::PATIENCE;

    use super::*;
    use crate::host::watchdog::WatchdogError;
    use crate::runtime::RuntimeDir;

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
    fn a_watchdog_is_fed_by_those_who_do_not_act_and_within_the_right() {
        let guard = without_thread(None);
        let well = |at| guard.shared.is_well(Instant(at));
        assert!(well(5));
        guard.acting(Some(Instant(100)));
        assert!(well(99) && !well(100));
        guard.acting(None);
        assert!(well(100));
    }

    #[test]
    fn a_write_that_the_kernel_keeps_beyond_its_time_leaves_a_host_neither_well_nor_quiet() {
        let guard = without_thread(None);
        assert!(guard.writing().is_none(), "who does not lead is not judged");
        guard.acting(Some(clock::now() + Duration::from_secs(60)));
        let early = clock::now();
        let (hangs, ends) = (guard.writing(), guard.writing());
        drop(ends);
        let late = clock::now() + W;
        assert!(guard.shared.is_well(early) && !guard.shared.is_well(late));
        guard.acting(None);
        assert!(!guard.is_quiet() && guard.shared.has_hung(late));
        drop(hangs);
        assert!(guard.is_quiet() && guard.shared.is_well(late));
    }

    #[test]
    fn a_write_that_is_queued_after_the_lease_gets_no_more_time() {
        let guard = without_thread(None);
        guard.begin_round();
        guard.acting(Some(Instant(1)));
        let _writing = guard.writing();
        assert!(guard.shared.has_hung(Instant(1) + W));
    }

    /// The old deadline stays while `--on-deposed` runs.
    #[test]
    fn a_vote_long_after_the_lease_gets_its_full_time() {
        let (guard, now) = (without_thread(None), clock::now());
        guard.acting(Some(Instant(1)));
        guard.begin_round();
        let _writing = guard.writing();
        assert!(!guard.shared.has_hung(now));
    }

    #[test]
    fn a_host_does_not_begin_to_act_while_it_exits_without_a_watchdog() {
        let folder = tempfile::tempdir().unwrap();
        let watchdog = watchdog_in(folder.path()).unwrap();
        let guard = without_thread(Some(watchdog));
        std::thread::scope(|scope| {
            let _exiting = guard.release_watchdog();
            scope.spawn(|| guard.acting(Some(Instant::NEVER)));
            std::thread::sleep(clock::std_duration(W));
            assert!(guard.is_quiet());
        });
    }

    /// A write in an io_uring outlives its process.
    #[test]
    fn no_later_process_feeds_the_watchdog_if_a_write_was_left() {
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
    fn a_round_that_outlasts_its_right_ends_the_process_and_a_wait_does_not() {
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
        aborted.recv_timeout(PATIENCE).expect("it is stalled");
        assert!(clock::now() >= until);
    }

    #[test]
    fn a_round_must_end_within_the_lease_that_held_at_its_start() {
        let (guard, until) = (without_thread(None), clock::now() + Duration::from_secs(600));
        guard.acting(Some(until));
        guard.begin_round();
        assert!(!guard.shared.has_stalled(until) && guard.shared.has_stalled(until + STALL));
    }
}
