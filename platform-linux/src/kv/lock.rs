//! Locks. A lock is a key with a lease, and its holder is the client that created the key.

use ostrakon_core::platform::time::{Duration, Instant};

use super::{Compare, Connection, Error, Failure, Field, Keys, LeaseId, Op, Part, Relation, Role};
use crate::clock;

/// No server evicts a client sooner than this after it has taken a request of that client.
///
/// The usual time is `--recovery-ms`. But while all connected clients want to leave, a server waits
/// only for one ping interval and a second (`absence_max` in core's `sweep.rs`). The ping interval
/// depends on the server's options, so only the second is certain.
pub(super) const EVICTION_TIME_MIN: Duration = Duration::from_secs(1);

/// How long a lock outlives a holder that has died or is cut off.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tenure {
    /// Until the server evicts the holder's mount. The holder can rely on only one second.
    Mount,
    /// For this many milliseconds after the last [`Lock::confirm`]. The lock has its own lease.
    LeaseMs(u64),
}

impl Tenure {
    /// The time that a confirmation is good for. A tenth is left for clocks that differ, and for
    /// the holder to stop.
    pub fn safe_time(self) -> Duration {
        let whole = match self {
            Self::Mount => EVICTION_TIME_MIN,
            Self::LeaseMs(time_ms) => Duration::from_millis(time_ms),
        };
        whole - Duration(whole.0 / 10)
    }
}

/// A lock that was taken. Unless it is released, it stays until its [`Tenure`] ends.
#[derive(Clone, Debug)]
#[must_use = "a lock must be confirmed and released"]
pub struct Lock {
    key: Vec<u8>,
    token: u64,
    tenure: Tenure,
    lease: LeaseId,
}

/// Each method returns an [`Error`] if the store refuses a request, or if the connection ends.
impl Connection {
    /// Takes a lock, and waits while another client has it. Waiting clients have no order. `value`
    /// tells others who has the lock.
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
            // A stall has ended the new lease before the put arrived.
            Err(Error::Store(Failure::NoSuchLease)) => self.put_lock(key, value, tenure),
            taken => taken,
        }
    }

    fn put_lock(&self, key: &[u8], value: &[u8], tenure: Tenure) -> Result<Result<Lock, u64>, Error> {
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
        }))
    }

    /// Also returns if the history is too short to tell.
    fn wait_for_deletion(&self, key: &[u8], from: u64) -> Result<(), Error> {
        for part in self.watch(Keys::One(key), from) {
            match part {
                Ok(Part::Entry(Role::Deleted, _)) | Err(Error::Store(Failure::Compacted(_))) => break,
                part => drop(part?),
            }
        }
        Ok(())
    }

    /// Revokes a lease, unless it has ended or belongs to the mount.
    fn end_lease(&self, lease: LeaseId) -> Result<(), Error> {
        match (!lease.is_of_mount()).then(|| self.revoke(lease)) {
            None | Some(Err(Error::Store(Failure::NoSuchLease))) => Ok(()),
            Some(result) => result,
        }
    }
}

/// Each method takes the connection that has taken the lock, and returns its errors.
impl Lock {
    /// The fencing token: the revision that created the key. Each later holder has a higher one.
    pub const fn token(&self) -> u64 {
        self.token
    }

    /// Asks whether the lock is still held, and keeps its lease alive. `None` if it is lost.
    ///
    /// Otherwise the lock cannot expire before the returned time of [`clock::now`]. That time may
    /// have passed already. Any client can still delete the key.
    pub fn confirm(&self, connection: &Connection) -> Result<Option<Instant>, Error> {
        let asked_at = clock::now();
        match (self.tenure != Tenure::Mount).then(|| connection.keep_alive(self.lease)) {
            Some(Err(Error::Store(Failure::NoSuchLease))) => return Ok(None),
            kept => drop(kept.transpose()?),
        }
        let has_lease = Compare {
            field: Field::Lease(self.lease),
            ..was_created(&self.key, self.token)
        };
        let outcome = connection.txn(&[was_created(&self.key, self.token), has_lease], &[], &[])?;
        Ok(outcome.succeeded.then(|| asked_at + self.tenure.safe_time()))
    }

    /// Gives the lock up. The key of a later holder stays.
    pub fn release(&self, connection: &Connection) -> Result<(), Error> {
        let delete = Op::Delete {
            keys: Keys::One(&self.key),
            previous: false,
        };
        connection.txn(&[was_created(&self.key, self.token)], &[delete], &[])?;
        connection.end_lease(self.lease)
    }
}

/// A key that does not exist was created in revision 0.
const fn was_created(key: &[u8], revision: u64) -> Compare<'_> {
    Compare {
        keys: Keys::One(key),
        relation: Relation::Equal,
        field: Field::Created(revision),
    }
}
