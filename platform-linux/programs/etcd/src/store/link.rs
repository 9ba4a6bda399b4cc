//! Supervises the gateway's connection to the store. It reconnects (*remounts*) after an eviction, tracks
//! whether a leader is reachable, and notices upgrades of the store's format.
//!
//! The connection retries indefinitely, so each write executes once, however long an outage lasts. After an
//! eviction, open requests fail with `Unavailable`. They are never resent, because their outcome is
//! unknown.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use ostrakon_cli::front::{log, warn};
use ostrakon_core::Ballot;
use ostrakon_core::store::{KEY_BYTES_MAX, Layout};
use ostrakon_host::kv::{self, Connection};
use ostrakon_linux_shim::disk::Access;
use ostrakon_offline::{StoreHead, Volume};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::alarms::Alarms;
use super::bookmarks::Epoch;
use super::driver;
use crate::meters::Counter;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A longer gap between two polls means that this host was paused, and says nothing about the leader.
const POLL_GAP_MAX: Duration = Duration::from_millis(500);

const REMOUNT_PAUSE: Duration = Duration::from_secs(1);

/// How long a new gateway waits for its first leader before logging that it has none.
const START_TIME: Duration = Duration::from_secs(1);

/// The leader state that was last logged.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LoggedLeader {
    Nothing,
    NoLeader,
    Term(u64),
}

/// How long the gateway has run without a leader, excluding pauses of this host.
struct LeaderlessTime {
    time: Duration,
    updated_at: Instant,
}

impl LeaderlessTime {
    fn update(&mut self, has_leader: bool) -> Duration {
        let passed = std::mem::replace(&mut self.updated_at, Instant::now()).elapsed();
        self.time = if has_leader {
            Duration::ZERO
        } else {
            self.time + passed.min(POLL_GAP_MAX)
        };
        self.time
    }
}

/// The store's layout, as read from the device after the leader of `term` was elected.
#[derive(Clone, Copy, Debug)]
struct SeenLayout {
    layout: Layout,
    term: u64,
}

#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) device: PathBuf,
    connection: watch::Sender<Arc<Connection>>,
    /// The task that drives the connection's event loop.
    driver: tokio::sync::Mutex<Option<JoinHandle<()>>>,
    /// No leader has been reachable for `--no-leader-timeout`.
    is_leaderless: watch::Sender<bool>,
    term: AtomicU64,
    layout: Arc<Mutex<SeenLayout>>,
    pub(crate) alarms: Alarms,
    pub(crate) leaders_seen: Counter,
    pub(crate) leaders_lost: Counter,
    /// The last leader whose address was read from the device.
    cached_addr: Arc<tokio::sync::Mutex<Option<(Ballot, SocketAddr)>>>,
}

impl Link {
    pub(crate) fn open(device: PathBuf, term: u64, layout: Layout) -> Result<Self, kv::Error> {
        let (connection, mount) = Connection::open_for_gateway(&device)?;
        Ok(Self {
            connection: watch::Sender::new(Arc::new(connection)),
            driver: Some(tokio::spawn(driver::run(mount))).into(),
            device,
            is_leaderless: watch::Sender::new(false),
            term: AtomicU64::new(term),
            layout: Arc::new(Mutex::new(SeenLayout { layout, term })),
            alarms: Alarms::default(),
            leaders_seen: Counter::default(),
            leaders_lost: Counter::default(),
            cached_addr: Arc::default(),
        })
    }

    /// The store's format, with its limits on keys and lists. The size and the request limit may
    /// have grown since: only the leader knows them.
    pub(crate) fn layout(&self) -> Layout {
        self.seen().layout
    }

    fn seen(&self) -> SeenLayout {
        *self.layout.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A gateway without a voter can outlive an upgrade, which always ends with a new leader.
    fn may_be_upgraded(&self) -> bool {
        let SeenLayout { layout, term } = self.seen();
        // So a layout that was read in the current leader's term is still valid.
        !layout.has_newest_format() && self.leader().is_none_or(|leader| leader.term.0 > term)
    }

    /// The layout for a request with a key or range bound of this length. Truncating a bound to a stale
    /// limit would select the wrong keys, so a long one waits until the limit is known to be current.
    pub(crate) async fn layout_for(&self, key_bytes: usize) -> Layout {
        while key_bytes > KEY_BYTES_MAX && self.may_be_upgraded() {
            Box::pin(tokio::time::sleep(POLL_INTERVAL)).await;
        }
        self.layout()
    }

    /// Rereads the layout in the background, if the store may have been upgraded.
    fn follow_upgrade(&self, term: u64) {
        // A hung read still holds its `Arc`, which keeps further threads from piling up.
        if !self.may_be_upgraded() || Arc::strong_count(&self.layout) > 1 {
            return;
        }

        let seen = Arc::clone(&self.layout);
        let device = self.device.clone();
        tokio::task::spawn_blocking(move || {
            let volume = Volume::open(&device, Access::Read).ok();
            match volume.and_then(|volume| StoreHead::read(&volume)?.layout()) {
                Some(layout) => {
                    *seen.lock().unwrap_or_else(PoisonError::into_inner) = SeenLayout { layout, term }
                }
                // Sleeping here keeps the `Arc`, which delays the next attempt.
                None => std::thread::sleep(REMOUNT_PAUSE),
            }
        });
    }

    fn current(&self) -> Arc<Connection> {
        Arc::clone(&self.connection.borrow())
    }

    /// The current connection. Waits while the gateway reconnects.
    pub(crate) async fn connection(&self) -> Arc<Connection> {
        if self.connection.borrow().ended().is_some() {
            let mut connections = self.connection.subscribe();
            let _ = Box::pin(connections.wait_for(|next| next.ended().is_none())).await;
        }
        self.current()
    }

    pub(super) fn leader(&self) -> Option<Ballot> {
        self.connection.borrow().server()
    }

    /// Identifies the current connection and its leader. `None` without a leader.
    pub(super) fn epoch(&self) -> Option<Epoch> {
        let connection = self.connection.borrow();
        Some((connection.own_lease(), connection.server()?))
    }

    pub(super) fn has_wide_lanes(&self) -> bool {
        self.connection.borrow().has_wide_lanes()
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.leader().is_some()
    }

    /// The `--server-addr` of the leader. This reads the device once for each leader, and so may hang.
    pub(crate) async fn leader_addr(&self) -> Option<SocketAddr> {
        // The blocking read below takes this lock with it, so a hung device ties up only one thread.
        let mut located = Arc::clone(&self.cached_addr).lock_owned().await;
        let leader = self.leader()?;
        let device = self.device.clone();
        let addr_of_leader = move |located: Option<(Ballot, _)>| {
            located.filter(|found| found.0 == leader).map(|found| found.1)
        };
        if let Some(addr) = addr_of_leader(*located) {
            return Some(addr);
        }

        let read = tokio::task::spawn_blocking(move || {
            let state = *Volume::open(&device, Access::Read).ok()?.state();
            *located = state.server.zip(state.server_addr);
            addr_of_leader(*located)
        });
        read.await.ok()?
    }

    /// The highest leader term seen. It never decreases, because Patroni would consider the member stale.
    pub(crate) fn term(&self) -> u64 {
        let now = self
            .connection
            .borrow()
            .server()
            .map_or(0, |server| server.term.0);
        self.term.fetch_max(now, Ordering::Relaxed).max(now)
    }

    /// Whether there has been no leader for `--no-leader-timeout`. A shorter failover does not count.
    pub(crate) fn is_leaderless(&self) -> bool {
        *self.is_leaderless.borrow() && !self.has_leader()
    }

    /// Resolves once there has been no leader for `--no-leader-timeout`.
    pub(crate) async fn leaderless(&self) {
        let _ = self
            .is_leaderless
            .subscribe()
            .wait_for(|&is| is && !self.has_leader())
            .await;
    }

    /// Background task: polls the leader state, logs its changes, and reconnects if the connection has ended.
    pub(crate) async fn supervise(&self, no_leader_time: Duration) {
        let mut remount_at = Instant::now();
        let mut leaderless = LeaderlessTime {
            time: Duration::ZERO,
            updated_at: Instant::now(),
        };
        let mut last_message = String::new();
        let mut logged_leader = LoggedLeader::Nothing;
        let mut counted_leader = None;

        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let leaderless_for = leaderless.update(self.has_leader());
            logged_leader = self.log_leader(logged_leader, leaderless_for);
            if let Some(leader) = self.leader() {
                self.leaders_seen
                    .add((counted_leader.replace(leader) != Some(leader)).into());
                self.follow_upgrade(leader.term.0);
            }
            self.set_leaderless(leaderless_for >= no_leader_time, no_leader_time);

            let Some(ended) = self.current().ended().cloned() else {
                continue;
            };
            if Instant::now() < remount_at {
                continue;
            }

            // Keep updating the no-leader state, because the remount may hang on the device.
            let mut remount = std::pin::pin!(self.remount());
            let remounted = loop {
                match tokio::time::timeout(POLL_INTERVAL, &mut remount).await {
                    Ok(remounted) => break remounted,
                    Err(_) => self.set_leaderless(leaderless.update(false) >= no_leader_time, no_leader_time),
                }
            };

            let message = match remounted {
                Ok(()) => format!("the gateway has rejoined the cluster: {ended}"),
                Err(error) => format!("the gateway cannot rejoin the cluster, and keeps retrying: {error}"),
            };
            // Do not repeat the same message at each retry, but do if the previous attempt was long ago.
            if message != last_message || remount_at.elapsed() > no_leader_time {
                warn(&message);
            }
            last_message = message;
            remount_at = Instant::now() + REMOUNT_PAUSE;
        }
    }

    fn log_leader(&self, logged: LoggedLeader, leaderless_for: Duration) -> LoggedLeader {
        let now = match self.current().server() {
            Some(server) => LoggedLeader::Term(server.term.0),
            None if logged == LoggedLeader::Nothing && leaderless_for < START_TIME => LoggedLeader::Nothing,
            None => LoggedLeader::NoLeader,
        };

        if logged != now {
            match (logged, now) {
                (_, LoggedLeader::Term(term)) => log(format_args!("the leader of term {term} is reachable")),
                (LoggedLeader::Term(_), _) => {
                    self.leaders_lost.add(1);
                    warn("lost the connection to the leader; requests wait for the next leader");
                }
                _ => log("waiting for a leader"),
            }
        }
        now
    }

    fn set_leaderless(&self, is_leaderless: bool, time: Duration) {
        let change = |was: &mut bool| std::mem::replace(was, is_leaderless) != is_leaderless;
        if self.is_leaderless.send_if_modified(change) && is_leaderless {
            warn(format_args!(
                "no leader has responded for {time:?}: see `ostrakon status`"
            ));
        }
    }

    async fn remount(&self) -> Result<(), kv::Error> {
        self.close().await;

        let device = self.device.clone();
        let opened = tokio::task::spawn_blocking(move || Connection::open_for_gateway(&device));
        let (new, mount) = opened.await.unwrap_or(Err(kv::Error::Closed))?;
        *self.driver.lock().await = Some(tokio::spawn(driver::run(mount)));
        self.connection.send_replace(Arc::new(new));
        Ok(())
    }

    /// Leaves the cluster. This takes up to a second.
    pub(crate) async fn close(&self) {
        self.current().close();
        if let Some(driver) = self.driver.lock().await.take() {
            let _ = driver.await;
        }
    }
}
