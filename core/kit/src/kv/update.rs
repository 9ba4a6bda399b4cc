//! Transactions, and the put that skips an unchanged value. The engine sees both as a `dyn Update`, so
//! the linker drops the one that the firmware does not call.

use ostrakon_core::store::{Compare, Field, Keys, LIST_LENGTH_MAX, Op, Relation, Request};

use super::Error;
use super::job::{Operation, encode};
use super::jobs::{CALL, Call, Jobs};

/// The most steps in one transaction.
pub const STEPS_MAX: usize = LIST_LENGTH_MAX;

/// A condition or a write of [`Node::transaction`](super::Node::transaction).
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Step<'a> {
    /// Requires that the key has this value.
    IfEqual(&'a [u8], &'a [u8]),
    /// Requires that the key exists.
    IfExists(&'a [u8]),
    /// Requires that the key does not exist.
    IfMissing(&'a [u8]),
    /// Sets the key to this value.
    Put(&'a [u8], &'a [u8]),
    /// Deletes the key, if it exists.
    Delete(&'a [u8]),
    /// Deletes all keys with this prefix.
    DeletePrefix(&'a [u8]),
}

impl<'a> Step<'a> {
    fn condition(self) -> Option<Compare<'a>> {
        let (key, relation, field): (&[u8], Relation, Field<'_>) = match self {
            Self::IfEqual(key, value) => (key, Relation::Equal, Field::Value(value)),
            Self::IfExists(key) => (key, Relation::Greater, Field::Version(0)),
            Self::IfMissing(key) => (key, Relation::Equal, Field::Version(0)),
            Self::Put(..) | Self::Delete(_) | Self::DeletePrefix(_) => return None,
        };
        Some(Compare {
            keys: Keys::One(key),
            relation,
            field,
        })
    }

    fn write(self) -> Option<Op<'a>> {
        let keys: Keys<'_> = match self {
            Self::Put(key, value) => return Some(Op::put(key, value)),
            Self::Delete(key) => Keys::One(key),
            Self::DeletePrefix(prefix) => Keys::Prefix(prefix),
            Self::IfEqual(..) | Self::IfExists(_) | Self::IfMissing(_) => return None,
        };
        Some(Op::Delete {
            keys,
            previous: false,
        })
    }

    /// Applies the length limits of the plain calls.
    fn check(self, jobs: &Jobs) -> Result<(), Error> {
        jobs.check(&match self {
            Self::IfEqual(key, value) | Self::Put(key, value) => Call::Put(key, value),
            Self::IfExists(key) | Self::IfMissing(key) | Self::Delete(key) => Call::Delete(key),
            Self::DeletePrefix(prefix) => Call::DeletePrefix(prefix),
        })
    }
}

/// A write that validates and encodes itself.
pub trait Update {
    /// Checks the limits of the memory declaration.
    fn check(&self, jobs: &Jobs) -> Result<(), Error>;

    /// Starts the write, which has passed `check`.
    fn begin(&self, jobs: &mut Jobs);
}

/// A transaction. Its steps are an iterator, so that those from C need no copy on the caller's stack.
pub struct Transaction<I>(pub I);

impl<'a, I: Iterator<Item = Step<'a>> + Clone> Transaction<I> {
    /// Returns the encoded length, even if it exceeds `buffer`.
    fn encode(&self, buffer: &mut [u8]) -> usize {
        Request::encode_txn(
            self.0.clone().filter_map(Step::condition),
            self.0.clone().filter_map(Step::write),
            buffer,
        )
    }
}

impl<'a, I: Iterator<Item = Step<'a>> + Clone> Update for Transaction<I> {
    fn check(&self, jobs: &Jobs) -> Result<(), Error> {
        let steps = self.0.clone().count();
        if steps > STEPS_MAX {
            return Err(Error::TooManySteps { found: steps });
        }
        self.0.clone().try_for_each(|step| step.check(jobs))?;

        let found = self.encode(&mut []);
        let max = jobs.lanes[CALL].request_bytes_max();
        if found > max {
            return Err(Error::TransactionLength { found, max });
        }
        Ok(())
    }

    fn begin(&self, jobs: &mut Jobs) {
        jobs.lanes[CALL].start_encoded(Operation::Write, |buffer| (self.encode(buffer), 0));
    }
}

/// A key and its value. The comparison is a request of its own, because even a conditional write would
/// open a session on the disk.
pub struct PutIfChanged<'a>(pub &'a [u8], pub &'a [u8]);

impl Update for PutIfChanged<'_> {
    fn check(&self, jobs: &Jobs) -> Result<(), Error> {
        jobs.check(&Call::Put(self.0, self.1))
    }

    fn begin(&self, jobs: &mut Jobs) {
        let job = &mut jobs.lanes[CALL];
        let is_equal: Option<Compare<'_>> = Step::IfEqual(self.0, self.1).condition();
        let compare = Request::Txn {
            compares: is_equal.as_slice(),
            then: &[],
            otherwise: &[],
        };

        job.start_encoded(Operation::Compare, |buffer| {
            let put_bytes = encode(&Request::of(&[Op::put(self.0, self.1)]), buffer);
            (put_bytes, encode(&compare, &mut buffer[put_bytes..]))
        });
    }
}
