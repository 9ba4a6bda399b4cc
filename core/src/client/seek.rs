//! Which server to connect to, and when to try.

use super::directory::Target;
use super::faults::Faults;
use super::{Client, Link, Phase};
use crate::bounds::{
    CONNECT_TIMEOUT, LOST_TIME, LOST_WAIT_MAX, LOST_WAIT_MIN, LOST_WAIT_PART, RECONNECT_WAIT_MAX,
    RECONNECT_WAIT_MIN, TRY_PAUSES,
};
use crate::format::ids::Ballot;
use crate::format::wire::Status;
use crate::platform::event::Fault;
use crate::platform::time::{Duration, Instant};
use crate::superblock::SuperError;

/// The pace of the tries to reach a server, and what they found.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Seek {
    since: Instant,
    lost: Option<Ballot>,
    /// How the connection to that server ended.
    parting: Parting,
    /// When that server was heard last.
    pub(super) heard: Instant,
    failures: u32,
    /// When the next try is due, and the shortest wait after that.
    next_try: Instant,
    wait: Duration,
    /// Since when somebody is about to serve: since a server was lost, or something else was seen.
    pace_since: Instant,
    /// When the newest try began.
    try_began: Instant,
    /// Before this the lost server is not tried again.
    retry_lost_at: Instant,
    /// The super block was read for the try that is due.
    has_read: bool,
    /// Drawn once: how much sooner than others this mount reads the device. Otherwise thousands of
    /// mounts that lose one server together would read the device together, again and again.
    early: u32,
    /// The first try after a loss goes where the last connection went, without reading.
    at_once: bool,
    /// The target of the newest try.
    pub(super) tried: Option<Target>,
    pub(super) faults: Faults,
}

/// How the connection to a server ended.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Parting {
    /// The connection broke. The server may live.
    Broke,
    /// The server was silent for so long that the connection was closed. It may live.
    Silent,
    /// The server said that it resigns, and stops cleanly.
    Resigned,
    /// The server's host proved that its process has died.
    Died,
}

impl Seek {
    pub(super) const fn new(now: Instant, early: u32) -> Self {
        Self {
            since: now,
            lost: None,
            parting: Parting::Broke,
            heard: now,
            failures: 0,
            next_try: now,
            wait: RECONNECT_WAIT_MIN,
            pace_since: now,
            try_began: now,
            retry_lost_at: now,
            has_read: false,
            early,
            at_once: false,
            tried: None,
            faults: Faults::NONE,
        }
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        now >= self.next_try
    }

    pub(super) const fn deadline(&self) -> Instant {
        self.next_try
    }

    pub(super) const fn trusts_old_view(&self) -> bool {
        self.at_once
    }

    /// There is news: the next try is due now, and the pace begins anew.
    pub(super) const fn hurry(&mut self, now: Instant) {
        (self.next_try, self.pace_since) = (now, now);
        self.wait = Duration::ZERO;
    }

    /// A try begins, with a reading of its own.
    pub(super) const fn begin(&mut self, now: Instant) {
        self.try_began = now;
    }

    /// A reading of its own ended: what it says is used now.
    pub(super) const fn read(&mut self, now: Instant) {
        self.next_try = now;
        self.has_read = true;
    }

    /// Whether the super block was read for the try that is due.
    pub(super) const fn has_read(&self) -> bool {
        self.has_read
    }

    /// Whether this server is not worth a try now: it is the one that was lost, and was tried in vain a moment ago. There
    /// is time meanwhile to look for its successor.
    pub(super) fn has_just_failed(&self, now: Instant, to: Target) -> bool {
        self.lost == Some(to.server) && now < self.retry_lost_at
    }

    // Out of line: it is called from everywhere, and times of 64 bits are long code on 32.
    #[inline(never)]
    fn later(&mut self, now: Instant) {
        self.at_once = false;
        self.has_read = false;
        let wait = self.wait.max(self.pace(now));
        self.next_try = now + (wait - Duration(wait.0 / 4).drawn(self.early));
        if !self.has_just_lost(now) {
            self.wait = wait.max(Duration(wait.0 / 2 * 3).min(RECONNECT_WAIT_MAX));
        }
    }

    /// Somebody is about to serve if a server was lost just now.
    fn has_just_lost(&self, now: Instant) -> bool {
        self.lost.is_some() && now.since(self.since) < LOST_TIME
    }

    /// The wait between two tries. It grows with the time since the server was lost, so that the
    /// next server is found soon, with few readings. It also grows with the time that a try takes,
    /// because thousands may come together.
    fn pace(&self, now: Instant) -> Duration {
        if !self.has_just_lost(now) {
            return RECONNECT_WAIT_MIN;
        }
        let lasts = Duration(now.since(self.pace_since).0 / LOST_WAIT_PART);
        let took = now.since(self.try_began).times(TRY_PAUSES);
        lasts.max(took).clamp(LOST_WAIT_MIN, LOST_WAIT_MAX)
    }

    /// Nobody serves, as far as is known.
    pub(super) fn found_nobody(&mut self, now: Instant) {
        self.later(now);
    }

    /// The super block could not be read. `Some` if that is news.
    pub(super) fn could_not_read(&mut self, now: Instant, error: SuperError) -> Option<Fault> {
        self.later(now);
        self.faults.unreadable(error)
    }

    /// A try to reach a server failed.
    pub(super) fn failed(&mut self, now: Instant) {
        self.waited();
        // Bounded: a clock that jumped is not a server that is slow.
        let took = Duration(now.since(self.try_began).0 / 2);
        self.retry_lost_at = now + took.clamp(RECONNECT_WAIT_MIN, RECONNECT_WAIT_MAX);
        self.later(now);
    }

    /// A server lets its answer to a greeting wait: for all that is known it is not reached, though the try goes on.
    pub(super) fn waited(&mut self) {
        self.failures = self.failures.saturating_add(1);
    }

    /// A server refused the greeting. `Some` if that is news.
    pub(super) fn refused(&mut self, status: Status) -> Option<Fault> {
        self.wait = RECONNECT_WAIT_MAX;
        self.faults.refused(status)
    }

    /// A server of this volume was reached and has no place for this mount: no reason to elect another one, which
    /// would have none either.
    pub(super) fn turned_away(&mut self, now: Instant) {
        (self.since, self.lost, self.failures) = (now, None, 0);
        self.parting = Parting::Broke;
        self.later(now);
    }

    /// The connection to a server ended: tries at once to reach it again if it may be there.
    pub(super) fn lost(&mut self, now: Instant, server: Option<Ballot>, parting: Parting, heard: Instant) {
        *self = Self {
            lost: server,
            parting,
            heard,
            at_once: matches!(parting, Parting::Broke | Parting::Silent),
            wait: Duration::ZERO,
            ..Self::new(now, self.early)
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

impl Client {
    /// The greeting was not answered for a while. The server may be busy with a crowd, or be no server any more.
    pub(super) fn look_around(&mut self, now: Instant, to: Target, looks: u8) {
        let until = now + self.look_interval();
        self.phase = Phase::Greeting { to, until, looks };
        self.seek.waited();
        if to.addr.is_some() {
            self.directory.refresh(now);
        }
    }

    /// The next try to reach a server, if it is time for one.
    pub(super) fn poll_seeking(&mut self, now: Instant) {
        if !self.seek.is_due(now) {
            return;
        }
        let fresh = self.directory.is_fresh(now) || self.seek.has_read() || self.seek.trusts_old_view();
        if self.directory.local().is_none() && !fresh {
            if !core::mem::replace(&mut self.directory.awaits_reading, true) {
                self.seek.begin(now);
            }
            return;
        }
        if !self.seek.has_read() {
            self.seek.begin(now);
        }
        let target = self.directory.target(self.config.rid);
        self.seek.tried = target;
        let Some(to) = target.filter(|&to| !self.seek.has_just_failed(now, to)) else {
            self.seek.found_nobody(now);
            return;
        };
        self.wires.connect = true;
        let until = now + CONNECT_TIMEOUT;
        self.phase = Phase::Connecting { to, until };
    }
}
