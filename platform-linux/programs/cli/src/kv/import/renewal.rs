//! Keeps the leases of an import alive, because their holders may not renew them until it has finished.

use std::collections::BTreeSet;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use ostrakon_host::kv::{Connection, Control, Error, Failure, LeaseId, Request};

/// This many renewals are sent concurrently, to share log writes.
const RENEWALS_AT_ONCE: usize = 32;

/// A lease is renewed this often within its TTL.
const RENEWALS_PER_TTL: u64 = 3;

/// A lease with its TTL in milliseconds.
pub(super) type Granted = (LeaseId, u64);

pub(super) struct Renewals<'a> {
    store: &'a Connection,
    /// The live leases, each with the time of its next renewal.
    schedule: BTreeSet<(Instant, Granted)>,
    expired: BTreeSet<LeaseId>,
}

impl<'a> Renewals<'a> {
    /// Renews the leases that arrive in `granted`, until its sender is dropped.
    pub(super) fn run(store: &'a Connection, granted: &Receiver<Granted>) -> Result<Self, Error> {
        let mut renewals = Self {
            store,
            schedule: BTreeSet::new(),
            expired: BTreeSet::new(),
        };

        loop {
            let next = renewals.schedule.first();
            let pause = next.map_or(Duration::MAX, |(due, _)| {
                due.saturating_duration_since(Instant::now())
            });
            match granted.recv_timeout(pause) {
                Ok(lease) => _ = renewals.schedule.insert(scheduled(lease)),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(renewals),
            }
            renewals.schedule.extend(granted.try_iter().map(scheduled));
            renewals.renew_due()?;
        }
    }

    /// Renews each lease once more, so that its holder gets a full TTL. Returns those that have expired.
    pub(super) fn finish(mut self) -> Result<BTreeSet<LeaseId>, Error> {
        let mut leases: Vec<Granted> = self.schedule.iter().map(|&(_, lease)| lease).collect();
        leases.sort_unstable_by_key(|&(_, time_ms)| time_ms);

        // The shortest come last, and stay on their schedule until then.
        for some in leases.rchunks(RENEWALS_AT_ONCE) {
            self.renew_due()?;
            self.renew(some)?;
        }
        Ok(self.expired)
    }

    fn renew_due(&mut self) -> Result<(), Error> {
        let now = Instant::now();
        let mut due = Vec::new();
        while due.len() < RENEWALS_AT_ONCE && self.schedule.first().is_some_and(|&(time, _)| time <= now) {
            due.extend(self.schedule.pop_first().map(|(_, lease)| lease));
        }

        self.renew(&due)?;
        due.retain(|(id, _)| !self.expired.contains(id));
        self.schedule.extend(due.into_iter().map(scheduled));
        Ok(())
    }

    fn renew(&mut self, leases: &[Granted]) -> Result<(), Error> {
        let ask = |&(id, _): &Granted| (id, self.store.send(&Request::Control(Control::KeepAlive(id))));
        for (id, mut answer) in leases.iter().map(ask).collect::<Vec<_>>() {
            match answer.try_for_each(|part| part.map(drop)) {
                Err(Error::Store(Failure::NoSuchLease)) => _ = self.expired.insert(id),
                renewed => renewed?,
            }
        }
        Ok(())
    }
}

fn scheduled(lease @ (_, time_ms): Granted) -> (Instant, Granted) {
    (
        Instant::now() + Duration::from_millis(time_ms / RENEWALS_PER_TTL),
        lease,
    )
}
