//! Schedules the client's connection attempts, with backoff and jitter.
//!
//! An attempt reads the superblock, unless the view is fresh, and connects to the server named there.
//! Attempts are frequent just after a server was lost, to keep failover short.

use super::discovery::Target;
use super::faults::Faults;
use super::{Client, ConnPhase, Link, Timer};
use crate::bounds::{
    ATTEMPT_BACKOFF_FACTOR, CONNECT_TIMEOUT, LOST_TIME, LOST_WAIT_DIVISOR, LOST_WAIT_MAX, LOST_WAIT_MIN,
    RECONNECT_WAIT_MAX, RECONNECT_WAIT_MIN,
};
use crate::format::ids::Ballot;
use crate::format::wire::Status;
use crate::platform::event::Fault;
use crate::platform::time::{Duration, Instant};
use crate::superblock::{SuperError, SuperView};

/// Timeout of a plain client's first reconnect to a lost server. A closing listener may drop the SYN,
/// which TCP retransmits only after a second. A distant server gets [`CONNECT_TIMEOUT`] in the next
/// attempt. Voters always use that, because their failures can start an election.
const FIRST_RECONNECT_TIMEOUT: Duration = Duration::from_millis(100);

/// The retry schedule, and the results of the attempts so far.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Reconnect {
    /// `since`, `lost` and `failures` are described at `Link::Seeking`.
    since: Instant,
    lost: Option<Ballot>,
    /// How the connection to the lost server ended.
    parting: Parting,
    /// When the lost server last responded.
    pub(super) last_response_at: Instant,
    failures: u32,
    /// When the next attempt is due.
    pub(super) next_try: Instant,
    /// The shortest delay after that attempt.
    wait: Duration,
    /// When the client lost its server, or last learned of a change. A server is likely to appear
    /// soon after that.
    pace_since: Instant,
    /// When the latest attempt began.
    try_began: Instant,
    /// The earliest time to try the lost server again.
    retry_lost_at: Instant,
    /// The superblock was read for the attempt that is due.
    has_read: bool,
    /// A random number that shortens the next delay. Without it, thousands of nodes that lose one server
    /// would all read the device at once. It changes with each attempt, because a fixed period could
    /// always miss the moment at which a flooded server frees a slot.
    jitter: u32,
    /// The first attempt after a loss reuses the old address, without reading the superblock.
    reuses_address: bool,
    /// The target of the latest attempt.
    pub(super) tried: Option<Target>,
    pub(super) faults: Faults,
}

/// The reason for a disconnect.
#[doc(alias = "disconnect reason")]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Parting {
    /// The connection broke. The server may be alive.
    Broke,
    /// The connection timed out. The server may be alive.
    Silent,
    /// The server said that it resigns, and stops cleanly.
    Resigned,
    /// The server's host proved that its process has died.
    Died,
}

impl Reconnect {
    pub(super) const fn new(now: Instant, jitter: u32) -> Self {
        Self {
            since: now,
            lost: None,
            parting: Parting::Broke,
            last_response_at: now,
            failures: 0,
            next_try: now,
            wait: RECONNECT_WAIT_MIN,
            pace_since: now,
            try_began: now,
            retry_lost_at: now,
            has_read: false,
            jitter,
            reuses_address: false,
            tried: None,
            faults: Faults::NONE,
        }
    }

    pub(super) const fn trusts_old_view(&self) -> bool {
        self.reuses_address
    }

    /// Makes the next attempt due now, and resets the backoff.
    pub(super) const fn retry_now(&mut self, now: Instant) {
        self.next_try = now;
        self.pace_since = now;
        self.wait = Duration::ZERO;
    }

    /// Records the start of an attempt.
    pub(super) const fn begin(&mut self, now: Instant) {
        self.try_began = now;
    }

    /// The client's superblock read has completed, so the attempt continues at once.
    pub(super) const fn read(&mut self, now: Instant) {
        self.next_try = now;
        self.has_read = true;
    }

    pub(super) const fn has_read(&self) -> bool {
        self.has_read
    }

    /// The lost server, if there is one, is now known to be dead.
    pub(super) const fn note_death(&mut self) {
        if self.lost.is_some() {
            self.parting = Parting::Died;
        }
    }

    /// Whether `server` is the lost server, and an attempt to reach it has just failed. The client then
    /// checks for a successor first.
    pub(super) fn has_just_failed(&self, now: Instant, server: Ballot) -> bool {
        self.lost == Some(server) && now < self.retry_lost_at
    }

    /// Plans the next attempt. The jitter takes up to a quarter off the delay.
    // Not inlined: it has many callers, and 64-bit arithmetic is long code on 32-bit processors.
    #[inline(never)]
    fn schedule_retry(&mut self, now: Instant) {
        self.reuses_address = false;
        self.has_read = false;
        let wait = self.wait.max(self.retry_delay(now));
        self.next_try = now + (wait - Duration(wait.0 / 4).drawn(self.jitter));
        self.jitter = next_random(self.jitter);

        // Unless a successor is expected soon, the delay grows by half with each attempt.
        if !self.has_just_lost(now) {
            self.wait = wait.max(Duration(wait.0 / 2 * 3).min(RECONNECT_WAIT_MAX));
        }
    }

    /// Whether the loss is so recent that a successor is likely to appear soon.
    fn has_just_lost(&self, now: Instant) -> bool {
        self.lost.is_some() && now.since(self.since) < LOST_TIME
    }

    /// The delay between attempts. It grows with the time since the loss, so that a successor is found
    /// quickly but with few reads. It also grows with the duration of an attempt, because thousands of
    /// clients may reconnect together.
    fn retry_delay(&self, now: Instant) -> Duration {
        if !self.has_just_lost(now) {
            return RECONNECT_WAIT_MIN;
        }
        let by_outage = Duration(now.since(self.pace_since).0 / LOST_WAIT_DIVISOR);
        let by_attempt = now.since(self.try_began).times(ATTEMPT_BACKOFF_FACTOR);
        by_outage.max(by_attempt).clamp(LOST_WAIT_MIN, LOST_WAIT_MAX)
    }

    /// The attempt found no server to connect to.
    pub(super) fn found_nobody(&mut self, now: Instant) {
        self.schedule_retry(now);
    }

    /// The superblock could not be read. Returns the fault if it is new.
    pub(super) fn could_not_read(&mut self, now: Instant, error: SuperError) -> Option<Fault> {
        self.schedule_retry(now);
        self.faults.unreadable(error)
    }

    /// A connection attempt failed.
    pub(super) fn failed(&mut self, now: Instant) {
        self.count_failure();
        // Leave the lost server alone for half as long as this attempt took. The wait is bounded,
        // because a jump of the clock looks like a slow server.
        let took = Duration(now.since(self.try_began).0 / 2);
        self.retry_lost_at = now + took.clamp(RECONNECT_WAIT_MIN, RECONNECT_WAIT_MAX);
        self.schedule_retry(now);
    }

    /// A late welcome counts as a failure too, although its attempt continues.
    pub(super) fn count_failure(&mut self) {
        self.failures = self.failures.saturating_add(1);
    }

    /// A server refused the greeting. Returns the fault if it is new.
    pub(super) fn refused(&mut self, status: Status) -> Option<Fault> {
        self.wait = RECONNECT_WAIT_MAX;
        self.faults.refused(status)
    }

    /// A server of this volume answered, but does not admit this node. This is no reason for an
    /// election, because another server would do the same.
    pub(super) fn not_admitted(&mut self, now: Instant) {
        self.since = now;
        self.lost = None;
        self.failures = 0;
        self.parting = Parting::Broke;
        self.schedule_retry(now);
    }

    /// The connection to a server has ended. If the server may still run, it is tried at once.
    pub(super) fn lost(&mut self, now: Instant, server: Option<Ballot>, parting: Parting, heard: Instant) {
        *self = Self {
            lost: server,
            parting,
            last_response_at: heard,
            reuses_address: matches!(parting, Parting::Broke | Parting::Silent),
            wait: Duration::ZERO,
            ..Self::new(now, self.jitter)
        };
    }

    pub(super) const fn link(&self) -> Link {
        Link::Seeking {
            since: self.since,
            lost: self.lost,
            parting: self.parting,
            failures: self.failures,
        }
    }
}

/// One step of a linear congruential generator that visits all 32-bit numbers.
const fn next_random(random: u32) -> u32 {
    random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223)
}

impl Client {
    /// See [`Mount::expect_server`](crate::Mount::expect_server).
    pub(crate) fn expect_server(&mut self, now: Instant) {
        // A server that was found, but has failed or refused, keeps its backoff.
        let reconnect = &mut self.reconnect;
        if reconnect.tried.is_none() {
            reconnect.next_try = reconnect.next_try.min(now + LOST_WAIT_MIN);
            reconnect.wait = reconnect.wait.min(RECONNECT_WAIT_MIN);
        }

        // A view that would count as fresh can be older than a whole switchover.
        self.discovery.shared_at = Instant(0);
    }

    /// Checks for a successor while the welcome is late. The server may be busy, or deposed.
    pub(super) fn check_for_successor(&mut self, now: Instant, to: Target, checks: u8) {
        let until = now + self.welcome_check_interval();
        self.phase = ConnPhase::Greeting { to, until, checks };
        self.reconnect.count_failure();
        if to.addr.is_some() {
            self.discovery.refresh(now);
        }
    }

    /// Starts or continues a connection attempt, if one is due.
    pub(super) fn poll_seeking(&mut self, now: Instant, view: Option<&SuperView>) {
        if !self.is_due(Timer::Retry, now) {
            return;
        }

        // An attempt needs a recent view of the superblock, unless the server is local. Without one, ask
        // for a read, whose completion continues the attempt.
        let fresh =
            self.discovery.is_fresh(now) || self.reconnect.has_read() || self.reconnect.trusts_old_view();
        let view = match view {
            Some(view) if fresh || self.discovery.local.is_some() => view,
            _ => {
                if !core::mem::replace(&mut self.discovery.awaits_reading, true) {
                    self.reconnect.begin(now);
                }
                return;
            }
        };

        // An attempt with a read of its own has begun with that read.
        if !self.reconnect.has_read() {
            self.reconnect.begin(now);
        }

        self.reconnect.tried = self.discovery.target(view, self.config.rid);
        let target = self.reconnect.tried.as_ref();
        let Some(to) = target.filter(|to| !self.reconnect.has_just_failed(now, to.server)) else {
            self.reconnect.found_nobody(now);
            return;
        };

        self.pending_net.connect = true;
        let is_first_reconnect = self.config.voter.is_none()
            && self.reconnect.failures == 0
            && self.reconnect.lost == Some(to.server);
        let until = now
            + if is_first_reconnect {
                FIRST_RECONNECT_TIMEOUT
            } else {
                CONNECT_TIMEOUT
            };
        self.phase = ConnPhase::Connecting { to: *to, until };
    }
}
