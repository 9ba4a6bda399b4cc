//! Convenience methods of `Connection` for the common requests. All but `watch` block until the response
//! is complete.

use super::{
    Answer, Compare, Connection, Control, Entry, Error, Extension, Failure, IMPORT_SLOT, Keys, Lease,
    LeaseId, Op, Part, Request, StoreStatus, Usage, Watch,
};

/// The complete response to a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Outcome {
    /// The revision of the store after the transaction.
    pub revision: u64,
    /// Whether all compares held.
    pub succeeded: bool,
    /// The entries of all operations, in order.
    pub entries: Vec<Entry>,
    /// For each operation, the number of keys that it has read, put or deleted.
    pub counts: Vec<u64>,
}

/// Each method returns an [`Error`] if the store refuses the request, or if the connection ends.
impl Connection {
    /// Applies `then` if all `compares` hold, or else `otherwise`. The whole response is buffered in
    /// memory, so read large ranges with [`send`](Self::send).
    pub fn txn(
        &self,
        compares: &[Compare<'_>],
        then: &[Op<'_>],
        otherwise: &[Op<'_>],
    ) -> Result<Outcome, Error> {
        let mut outcome = Outcome::default();
        for part in self.send(&Request::Txn {
            compares,
            then,
            otherwise,
        }) {
            match part? {
                Part::Outcome { revision, succeeded } => {
                    outcome.revision = revision;
                    outcome.succeeded = succeeded;
                }
                Part::Entry(_, entry) => outcome.entries.push(entry),
                Part::Done { count, .. } => outcome.counts.push(count),
                _ => {}
            }
        }
        Ok(outcome)
    }

    /// Reads a key. `None` if it does not exist.
    pub fn get(&self, key: &[u8]) -> Result<Option<Entry>, Error> {
        Ok(self.txn(&[], &[Op::get(key)], &[])?.entries.pop())
    }

    /// Sets a key, and returns the new revision.
    pub fn put(&self, key: &[u8], value: &[u8]) -> Result<u64, Error> {
        Ok(self.txn(&[], &[Op::put(key, value)], &[])?.revision)
    }

    /// Deletes keys, and returns their number.
    pub fn delete(&self, keys: Keys<'_>) -> Result<u64, Error> {
        let outcome = self.txn(
            &[],
            &[Op::Delete {
                keys,
                previous: false,
            }],
            &[],
        )?;
        Ok(outcome.counts.iter().sum())
    }

    /// Streams every change to `keys`, starting at revision `from`, until the response is dropped.
    pub fn watch(&self, keys: Keys<'_>, from: u64) -> Answer {
        self.send(&Request::Watch(Watch {
            keys,
            from,
            previous: false,
        }))
    }

    /// Grants a lease that expires `time_ms` after its last keep-alive.
    pub fn grant(&self, time_ms: u64) -> Result<Lease, Error> {
        self.control(Control::Grant(time_ms), lease_of)
    }

    /// Grants a lease with this id, from 1 to 2^63 - 1. `None` if the id is in use.
    pub fn grant_as(&self, id: LeaseId, time_ms: u64) -> Result<Option<Lease>, Error> {
        let parts = self
            .send_extension(&Extension::Grant { id, time_ms })
            .collect::<Result<Vec<_>, _>>()?;
        Ok(parts.into_iter().find_map(lease_of))
    }

    /// The fingerprint of an unfinished import's input. It is empty if there is no such import.
    #[doc(hidden)]
    pub fn import_mark(&self) -> Result<Vec<u8>, Error> {
        match self.private(IMPORT_SLOT) {
            // Format 2 has no private values.
            Err(Error::Store(Failure::Malformed)) => Ok(Vec::new()),
            read => read,
        }
    }

    /// See [`Extension::Advance`].
    pub fn advance(&self, revision: u64) -> Result<(), Error> {
        self.extension(&Extension::Advance(revision)).map(drop)
    }

    /// See [`Extension::UseReserve`].
    pub fn use_reserve(&self) -> Result<(), Error> {
        self.extension(&Extension::UseReserve).map(drop)
    }

    /// See [`Extension::Status`].
    pub fn status(&self) -> Result<StoreStatus, Error> {
        StoreStatus::decode(&self.extension(&Extension::Status)?).ok_or(Error::BadAnswer)
    }

    /// Reads a private value: metadata outside the key space. Retries after a concurrent change.
    pub fn private(&self, slot: u8) -> Result<Vec<u8>, Error> {
        loop {
            match self.extension(&Extension::GetPrivate { slot }) {
                Err(Error::Store(Failure::STALE)) => {}
                read => return read,
            }
        }
    }

    /// See [`Extension::SetPrivate`].
    pub fn set_private(&self, slot: u8, value: &[u8]) -> Result<(), Error> {
        self.extension(&Extension::SetPrivate { slot, value }).map(drop)
    }

    /// Enables or disables authentication in the etcd gateways. See [`Extension::Guard`].
    pub fn set_guard(&self, is_guarded: bool) -> Result<(), Error> {
        self.extension(&Extension::Guard(is_guarded)).map(drop)
    }

    /// Sends an extension request, and returns the value in its response, if any.
    fn extension(&self, request: &Extension<'_>) -> Result<Vec<u8>, Error> {
        self.send_extension(request)
            .try_fold(Vec::new(), |value, part| match part? {
                Part::Entry(_, entry) => Ok(entry.value),
                _ => Ok(value),
            })
    }

    /// Renews a lease for its full time to live.
    pub fn keep_alive(&self, lease: LeaseId) -> Result<Lease, Error> {
        self.control(Control::KeepAlive(lease), lease_of)
    }

    /// Revokes a lease, and deletes its keys.
    pub fn revoke(&self, lease: LeaseId) -> Result<(), Error> {
        self.control(Control::Revoke(lease), |_| Some(()))
    }

    /// The store's space usage.
    pub fn usage(&self) -> Result<Usage, Error> {
        self.control(Control::Usage, |part| match part {
            Part::Usage(usage) => Some(usage),
            _ => None,
        })
    }

    fn control<T>(&self, control: Control, find: impl Fn(Part) -> Option<T>) -> Result<T, Error> {
        let parts = self
            .send(&Request::Control(control))
            .collect::<Result<Vec<_>, _>>()?;
        parts.into_iter().find_map(find).ok_or(Error::BadAnswer)
    }
}

fn lease_of(part: Part) -> Option<Lease> {
    match part {
        Part::Lease(lease) => Some(lease),
        _ => None,
    }
}
