//! The usual requests, as methods that wait for the whole answer.

use super::{
    Answer, Compare, Connection, Control, Entry, Error, Extension, Failure, Keys, Lease, LeaseId, Op, Part,
    Request, StoreStatus, Usage, Watch,
};

/// The whole answer to a transaction.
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
    /// Carries out `then` if all `compares` hold, and `otherwise` if one does not. The whole answer
    /// is kept in memory: read long ranges with [`send`](Self::send).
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
                    (outcome.revision, outcome.succeeded) = (revision, succeeded)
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

    /// Reports each change of some keys from a revision on, until the answer is dropped.
    pub fn watch(&self, keys: Keys<'_>, from: u64) -> Answer {
        self.send(&Request::Watch(Watch {
            keys,
            from,
            previous: false,
        }))
    }

    /// Makes a lease that ends `time_ms` after its last keep-alive.
    pub fn grant(&self, time_ms: u64) -> Result<Lease, Error> {
        self.control(Control::Grant(time_ms), lease_of)
    }

    /// Makes a lease with this id, from 1 to 2^63 - 1. `None` if a lease has the id.
    pub fn grant_as(&self, id: LeaseId, time_ms: u64) -> Result<Option<Lease>, Error> {
        let parts = self
            .send_extension(&Extension::Grant { id, time_ms })
            .collect::<Result<Vec<_>, _>>()?;
        Ok(parts.into_iter().find_map(lease_of))
    }

    /// The keys that have this lease, in order. The list is read in parts, so a key that gets or
    /// loses the lease meanwhile may or may not be in it.
    pub fn keys_of(&self, lease: LeaseId) -> Result<Vec<Vec<u8>>, Error> {
        let (mut keys, mut has_more) = (Vec::new(), true);
        while std::mem::take(&mut has_more) {
            let above = keys.last().map_or(&[][..], Vec::as_slice);
            for part in self.send_extension(&Extension::KeysOf { lease, above }) {
                match part? {
                    Part::Entry(_, entry) => keys.push(entry.key),
                    Part::Done { more, .. } => has_more = more,
                    _ => {}
                }
            }
        }
        Ok(keys)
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

    /// Reads a private value. It begins again if a change comes between.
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

    /// See [`Extension::Guard`].
    pub fn set_guard(&self, is_guarded: bool) -> Result<(), Error> {
        self.extension(&Extension::Guard(is_guarded)).map(drop)
    }

    /// The value in the answer, if it has one.
    fn extension(&self, request: &Extension<'_>) -> Result<Vec<u8>, Error> {
        self.send_extension(request)
            .try_fold(Vec::new(), |value, part| match part? {
                Part::Entry(_, entry) => Ok(entry.value),
                _ => Ok(value),
            })
    }

    /// Begins the time of a lease anew.
    pub fn keep_alive(&self, lease: LeaseId) -> Result<Lease, Error> {
        self.control(Control::KeepAlive(lease), lease_of)
    }

    /// Ends a lease, and deletes its keys.
    pub fn revoke(&self, lease: LeaseId) -> Result<(), Error> {
        self.control(Control::Revoke(lease), |_| Some(()))
    }

    /// The use of space.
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
