//! Serves watches whose events are not in the ring buffer, from the store's MVCC history.
//!
//! Many watches resume together after a reconnect. So requests are gathered briefly, and each `Group` of
//! them shares one scan.
//!
//! They are gathered until no watch is being created and none has arrived for 2 ms (6 ms after several).
//! That takes at most 100 ms, plus 100 ms for each running scan, of which there are up to 8. A watch that
//! is already catching up waits only 2 ms if a slot is free.

use std::fmt;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ostrakon_host::kv::Watch;
use tokio::sync::oneshot;
use tokio::time::{Instant, interval, sleep};

use super::batch::Batch;
use super::changes::{Change, Changes};
use super::feed::RETRY_PAUSE;
use super::group::{Group, Member, Resume};
use super::pacing::Pacer;
use super::reader::Reader;
use crate::error::{Error, Result};
use crate::limits::Account;
use crate::store::{Lanes, Store};

/// Clients resume their watches one by one, so gathering checks for new arrivals at this interval. If
/// there are none, no watch is being created, and no scan is running, the scan starts.
const QUIET_TIME: Duration = Duration::from_millis(2);

/// After several arrivals another one is likely, so each adds a quiet interval, up to this many.
const QUIET_INTERVALS_MAX: usize = 3;

/// The longest wait for further watches. Each running scan adds as much, up to `BUSY_SCANS`.
const GATHER_TIME: Duration = Duration::from_millis(100);
const BUSY_SCANS: u32 = 8;

/// How often a scan checks whether its watches still exist.
const CANCEL_INTERVAL: Duration = Duration::from_millis(100);

/// Stands for a resuming watch whose creation is waiting for the leader.
pub(crate) struct Announcement {
    _counted: Arc<()>,
}

pub(super) struct History {
    store: Arc<Store>,
    account: Arc<Account>,
    waiting: Mutex<Vec<Member>>,
    /// A waiting watch is in the middle of catching up, and would fall further behind with each long wait.
    is_urgent: AtomicBool,
    running: AtomicU32,
    /// Each further reference is an `Announcement`.
    announced: Arc<()>,
}

impl fmt::Debug for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("History").finish_non_exhaustive()
    }
}

impl History {
    pub(super) fn new(store: Arc<Store>, account: Arc<Account>) -> Arc<Self> {
        Arc::new(Self {
            store,
            account,
            waiting: Mutex::default(),
            is_urgent: AtomicBool::new(false),
            running: AtomicU32::new(0),
            announced: Arc::default(),
        })
    }

    pub(super) fn announce(&self) -> Announcement {
        Announcement {
            _counted: Arc::clone(&self.announced),
        }
    }

    fn waiting(&self) -> MutexGuard<'_, Vec<Member>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fills a batch, starting at revision `from`. Waits through failovers.
    pub(super) async fn fill(self: &Arc<Self>, watch: &Reader, from: u64, batch: Batch) -> Result<Batch> {
        let (done, filled) = oneshot::channel();
        let span = watch.span.clone();
        let previous = watch.interest.selection.previous;
        // A watch that is past its start revision is in the middle of catching up.
        self.is_urgent
            .fetch_or(from > watch.interest.from, Ordering::Relaxed);
        self.enqueue(Member {
            span,
            previous,
            from,
            batch,
            has_split: false,
            done,
        });
        filled.await.unwrap_or(Err(Error::Stopped))
    }

    fn enqueue(self: &Arc<Self>, member: Member) {
        let mut waiting = self.waiting();
        if waiting.is_empty() {
            tokio::spawn(Arc::clone(self).gather());
        }
        waiting.push(member);
    }

    async fn gather(self: Arc<Self>) {
        let began = Instant::now();
        let mut quiet_intervals: usize = 0;
        loop {
            let before = self.waiting().len();
            sleep(QUIET_TIME).await;
            let is_quiet = self.waiting().len() == before && Arc::strong_count(&self.announced) == 1;
            quiet_intervals = if is_quiet { quiet_intervals + 1 } else { 0 };

            let more_arrive = quiet_intervals < before.min(QUIET_INTERVALS_MAX);
            let running = self.running.load(Ordering::Relaxed).min(BUSY_SCANS);
            let hurries = running < BUSY_SCANS && self.is_urgent.load(Ordering::Relaxed);
            // The limit is 0 if no scan runs and no more watches are expected, so the scan then starts.
            if hurries || began.elapsed() >= GATHER_TIME * (running + u32::from(more_arrive)) {
                break;
            }
        }

        self.is_urgent.store(false, Ordering::Relaxed);
        self.start(Group::by_position(std::mem::take(&mut *self.waiting())));
    }

    fn start(self: &Arc<Self>, groups: Vec<Group>) {
        for mut group in groups {
            let history = Arc::clone(self);
            history.running.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(async move {
                let how = history.scan(&mut group).await;
                if how == Resume::AfterPause {
                    sleep(RETRY_PAUSE).await;
                }
                history.start(group.regroup(how));
                history.running.fetch_sub(1, Ordering::Relaxed);
            });
        }
    }

    async fn scan(&self, group: &mut Group) -> Resume {
        let watch = Watch {
            keys: group.span.keys(),
            from: group.revision,
            previous: group.previous,
        };
        let mut changes = Changes::begin(&self.store, &self.account, Lanes::CatchUp, watch).await;
        self.store.meters.history_scans.add(1);

        let mut checks = interval(CANCEL_INTERVAL);
        let mut pacer = Pacer::default();
        loop {
            pacer.count(std::mem::take(&mut group.steps)).await;
            let flow = tokio::select! {
                biased;
                change = changes.next() => match change {
                    Ok(Change::Event(event)) => group.handle_event(&event),
                    Ok(Change::Through(revision)) => return group.complete(revision),
                    Err(error) => return group.fail(&error.into()),
                },
                _ = checks.tick() => group.drop_cancelled(),
            };
            if let ControlFlow::Break(how) = flow {
                return how;
            }
        }
    }
}
