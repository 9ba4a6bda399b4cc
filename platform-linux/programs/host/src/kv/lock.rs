//! Distributed locks on top of `Connection`. A lock is a key with a lease, held by the client that
//! created the key. Its creation revision serves as the fencing token.

use ostrakon_core::{Duration, Instant};
use ostrakon_linux_shim::clock;

use super::{Compare, Connection, Error, Extension, Failure, Field, Keys, LeaseId, Op, Part, Relation, Role};

/// The minimum time from a leader's receipt of a request until it may evict that client.
///
/// Eviction normally takes `--recovery-ms`. But while all connected clients are unmounting, the leader
/// waits only for one ping interval plus a second (see core's timeout scan). The ping interval depends on
/// the leader's options, so only the second is guaranteed.
pub(super) const EVICTION_TIME_MIN: Duration = Duration::from_secs(1);

/// A lock's expiry policy: how long it outlives a holder that has died or is partitioned.
#[doc(alias = "TTL")]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tenure {
    /// Until the leader evicts the holder's connection. The holder can rely on only one second.
    Mount,
    /// For this many milliseconds after the last [`Lock::confirm`]. The lock has its own lease.
    LeaseMs(u64),
}

impl Tenure {
    /// How long a confirmation is valid. A margin of a tenth allows for clock drift, and for the holder
    /// to stop.
    pub fn safe_time(self) -> Duration {
        let whole = match self {
            Self::Mount => EVICTION_TIME_MIN,
            Self::LeaseMs(time_ms) => Duration::from_millis(time_ms),
        };
        whole - Duration(whole.0 / 10)
    }
}

/// An acquired lock. Unless it is released, it is held until its [`Tenure`] ends.
#[derive(Clone, Debug)]
#[must_use = "a lock must be confirmed and released"]
pub struct Lock {
    key: Vec<u8>,
    token: u64,
    tenure: Tenure,
    lease: LeaseId,
    /// When the lease was requested. It cannot have begun earlier.
    asked_at: Instant,
}

/// Each method returns an [`Error`] if the store refuses a request, or if the connection ends.
impl Connection {
    /// Acquires a lock, and blocks while another client holds it. Waiters are not served in order.
    /// `value` identifies the holder to others.
    pub fn lock(&self, key: &[u8], value: &[u8], tenure: Tenure) -> Result<Lock, Error> {
        loop {
            match self.take_lock(key, value, tenure)? {
                Ok(lock) => return Ok(lock),
                Err(revision) => self.wait_for_deletion(key, revision + 1)?,
            }
        }
    }

    /// Like [`lock`](Self::lock), but returns `None` if another client has the lock.
    pub fn try_lock(&self, key: &[u8], value: &[u8], tenure: Tenure) -> Result<Option<Lock>, Error> {
        Ok(self.take_lock(key, value, tenure)?.ok())
    }

    /// The inner error is a revision at which another client had the lock.
    fn take_lock(&self, key: &[u8], value: &[u8], tenure: Tenure) -> Result<Result<Lock, u64>, Error> {
        match self.put_lock(key, value, tenure) {
            // After a stall, the new lease expired before the put arrived. Retry once.
            Err(Error::Store(Failure::NoSuchLease)) => self.put_lock(key, value, tenure),
            taken => taken,
        }
    }

    fn put_lock(&self, key: &[u8], value: &[u8], tenure: Tenure) -> Result<Result<Lock, u64>, Error> {
        let asked_at = clock::now();
        let lease = match tenure {
            Tenure::Mount => self.own_lease(),
            Tenure::LeaseMs(time_ms) => self.grant(time_ms)?.id,
        };

        let put = Op::Put {
            key,
            value,
            lease,
            previous: false,
        };
        let outcome = self.txn(&[was_created(key, 0)], &[put], &[])?;
        if !outcome.succeeded {
            self.end_lease(lease)?;
            return Ok(Err(outcome.revision));
        }

        Ok(Ok(Lock {
            key: key.to_vec(),
            token: outcome.revision,
            tenure,
            lease,
            asked_at,
        }))
    }

    /// Waits until it is this client's turn to try again. The key existed just before revision `from`.
    fn wait_for_deletion(&self, key: &[u8], from: u64) -> Result<(), Error> {
        let turn = self.send_extension(&Extension::AwaitDeletion { key });
        match turn.collect::<Result<Vec<_>, _>>() {
            // Firmware keeps no queue of waiters, and rejects this request as malformed.
            Err(Error::Store(Failure::Malformed)) => self.watch_for_deletion(key, from),
            parts => parts.map(drop),
        }
    }

    /// Also returns if revision `from` has been compacted, so that the caller tries again.
    fn watch_for_deletion(&self, key: &[u8], from: u64) -> Result<(), Error> {
        for part in self.watch(Keys::One(key), from) {
            match part {
                Ok(Part::Entry(Role::Deleted, _)) | Err(Error::Store(Failure::Compacted(_))) => break,
                part => drop(part?),
            }
        }
        Ok(())
    }

    /// Revokes a lease, unless it has expired or is the connection's own.
    fn end_lease(&self, lease: LeaseId) -> Result<(), Error> {
        if lease.is_of_mount() {
            return Ok(());
        }

        match self.revoke(lease) {
            Err(Error::Store(Failure::NoSuchLease)) => Ok(()),
            result => result,
        }
    }
}

/// Each method needs the connection that acquired the lock, and returns its errors.
impl Lock {
    /// The fencing token: the revision that created the key. Each later holder has a higher one.
    pub const fn token(&self) -> u64 {
        self.token
    }

    /// The lock cannot expire before this time, even without a confirmation.
    #[doc(hidden)]
    pub fn first_deadline(&self) -> Instant {
        self.asked_at + self.tenure.safe_time()
    }

    /// Asks whether the lock is still held, and keeps its lease alive. `None` if it is lost.
    ///
    /// Otherwise the lock cannot expire before the returned time of [`clock::now`]. That time may
    /// have passed already. Any client can still delete the key.
    pub fn confirm(&self, connection: &Connection) -> Result<Option<Instant>, Error> {
        // Take the time before the request: the leader cannot restart its timer any earlier.
        let asked_at = clock::now();
        if self.tenure != Tenure::Mount {
            let kept = connection.keep_alive(self.lease);
            if matches!(kept, Err(Error::Store(Failure::NoSuchLease))) {
                return Ok(None);
            }
            kept?;
        }

        let has_lease = Compare {
            field: Field::Lease(self.lease),
            ..was_created(&self.key, self.token)
        };
        let outcome = connection.txn(&[was_created(&self.key, self.token), has_lease], &[], &[])?;
        Ok(outcome.succeeded.then(|| asked_at + self.tenure.safe_time()))
    }

    /// Releases the lock. A later holder's key is left untouched.
    pub fn release(&self, connection: &Connection) -> Result<(), Error> {
        let delete = Op::Delete {
            keys: Keys::One(&self.key),
            previous: false,
        };
        connection.txn(&[was_created(&self.key, self.token)], &[delete], &[])?;
        connection.end_lease(self.lease)
    }
}

/// Compares a key's creation revision, which is 0 if the key does not exist.
const fn was_created(key: &[u8], revision: u64) -> Compare<'_> {
    Compare {
        keys: Keys::One(key),
        relation: Relation::Equal,
        field: Field::Created(revision),
    }
}
