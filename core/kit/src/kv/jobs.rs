//! A node's table of jobs: one key-value call at a time, plus its watches. Each job occupies one request
//! slot (*lane*) of core's store client.
//!
//! Validates calls, translates them into store requests, and routes responses to the jobs. The engine
//! keeps this table across remounts.

use ostrakon_core::store::{
    Application, Client, Compare, Failure, Field, Keys, Lane, Maintenance, Op, Piece, Relation, Request,
};
use ostrakon_core::{Duration, FenceParam, Instant};

use super::engine::servicing::Procedure;
use super::job::{Job, Operation};
use super::update::Update;
use super::{Error, KEY_BYTES_MAX, WATCHES_MAX};

/// The lane (request slot) for calls. Each further lane holds one watch.
pub const CALL: usize = 0;
pub(super) const LANES: usize = 1 + WATCHES_MAX;

/// One call of [`Node`](super::Node), with its arguments. `Maintain` is a verification, repair or factory
/// reset.
#[derive(Clone, Copy)]
#[allow(missing_docs)]
pub enum Call<'a> {
    Get(&'a [u8]),
    List(&'a [u8]),
    ListFrom(&'a [u8], &'a [u8], usize),
    Usage,
    Put(&'a [u8], &'a [u8]),
    Delete(&'a [u8]),
    DeletePrefix(&'a [u8]),
    CompareAndSwap(&'a [u8], Option<&'a [u8]>, Option<&'a [u8]>),
    Update(&'a dyn Update),
    Maintain(Maintenance),
    Reformat(&'a FenceParam),
    Service(Procedure),
}

/// The call and the watches of a node.
#[derive(Default)]
pub struct Jobs {
    value_bytes: usize,
    pub(super) lanes: [Job; LANES],
}

impl Jobs {
    /// Splits `buffers` into chunks of `job_bytes`. Lanes that get no chunk stay unused.
    pub(super) fn new(buffers: &'static mut [u8], job_bytes: usize, value_bytes: usize) -> Self {
        let mut lanes: [Job; LANES] = Default::default();
        for (job, buffer) in lanes.iter_mut().zip(buffers.chunks_exact_mut(job_bytes)) {
            *job = Job::new(buffer);
        }
        Self { value_bytes, lanes }
    }

    /// Validates the key and value lengths.
    pub(super) fn check(&self, call: &Call<'_>) -> Result<(), Error> {
        let length = |value: Option<&[u8]>| value.map_or(0, <[u8]>::len);
        let (key, key_bytes_min, value_length) = match *call {
            Call::Usage | Call::Maintain(_) | Call::Reformat(_) | Call::Service(_) => return Ok(()),
            Call::Update(update) => return update.check(self),
            Call::List(prefix) | Call::DeletePrefix(prefix) => (prefix, 0, 0),
            // Both have the same length limit, so only the longer one needs a check.
            Call::ListFrom(prefix, from, _) => (if from.len() > prefix.len() { from } else { prefix }, 0, 0),
            Call::Get(key) | Call::Delete(key) => (key, 1, 0),
            Call::Put(key, value) => (key, 1, value.len()),
            Call::CompareAndSwap(key, old, new) => (key, 1, length(old).max(length(new))),
        };

        if !(key_bytes_min..=KEY_BYTES_MAX).contains(&key.len()) {
            return Err(Error::KeyLength { found: key.len() });
        }
        let max = self.value_bytes;
        if value_length > max {
            return Err(Error::ValueLength {
                found: value_length,
                max,
            });
        }
        Ok(())
    }

    /// Starts a call that has passed `check`.
    pub(super) fn begin(&mut self, call: &Call<'_>) {
        debug_assert!(self.check(call).is_ok(), "the call was validated");
        let job = &mut self.lanes[CALL];
        // The remaining calls are one write of `keys`, with an optional condition. Without a value, it is a
        // delete.
        let (keys, condition, value) = match *call {
            Call::Update(update) => return update.begin(self),
            Call::Get(key) => return job.start_with(Operation::Get, key),
            Call::List(prefix) => return job.start_with(Operation::List, prefix),
            Call::ListFrom(prefix, from, limit) => return job.start_listing(prefix, from, limit),
            Call::Usage => return job.start_with(Operation::Usage, &[]),
            Call::Service(_) => return job.start_with(Operation::Service, &[]),
            Call::Maintain(work @ Maintenance::Verify) => {
                return job.start_with(Operation::Verify, &work.to_bytes());
            }
            Call::Maintain(work) => return job.start_with(Operation::Rebuild, &work.to_bytes()),
            Call::Reformat(_) => return job.start_with(Operation::Reformat, &[]),
            Call::Put(key, value) => (Keys::One(key), None, Some(value)),
            // A missing key has version 0, so this condition reports whether the key existed.
            Call::Delete(key) => (Keys::One(key), Some((Relation::Greater, Field::Version(0))), None),
            Call::DeletePrefix(prefix) => (Keys::Prefix(prefix), None, None),
            Call::CompareAndSwap(key, old, new) => {
                // An `old` of `None` expects a missing key.
                let field = old.map_or(Field::Version(0), Field::Value);
                (Keys::One(key), Some((Relation::Equal, field)), new)
            }
        };

        let compare = condition.map(|(relation, field)| Compare {
            keys,
            relation,
            field,
        });
        job.start_write(&Request::Txn {
            compares: compare.as_slice(),
            then: &[value.map_or(
                Op::Delete {
                    keys,
                    previous: false,
                },
                |value| Op::put(keys.start(), value),
            )],
            otherwise: &[],
        });
    }

    /// Returns the lane of the new watch.
    pub(super) fn watch(&mut self, prefix: &[u8]) -> Result<usize, Error> {
        let lane = (CALL + 1..LANES).find(|&lane| self.lanes[lane].is_free());
        let lane = lane.ok_or(Error::TooManyWatches)?;
        self.lanes[lane].start_with(Operation::WatchLoad, prefix);
        Ok(lane)
    }

    /// The lane's job, unless it has abandoned its request, in which case the response is dropped.
    fn awaiting_response(&mut self, lane: Lane) -> Option<&mut Job> {
        self.lanes
            .get_mut(usize::from(lane.0))
            .filter(|job| job.is_sent())
    }
}

/// Starts and cancels client requests to match the jobs. Returns when to poll again.
///
/// Requests start only if `may_send`. A write that never reached a leader then fails with `Unavailable`
/// rather than `OutcomeUnknown`.
pub(super) fn drive(
    client: &mut Client<Jobs, LANES>,
    now: Instant,
    timeout: Duration,
    may_send: bool,
    has_outage: bool,
) -> Instant {
    let mut due = Instant::NEVER;
    for index in 0..LANES {
        let lane = Lane(index as u8);
        let job = &mut client.application.lanes[index];
        due = due.min(job.tick(now, timeout, may_send, has_outage));

        // A job that has left its request frees the lane first, because it may begin the next one at once.
        let was_sent = job.is_sent();
        let begins = may_send && job.prepare(now);
        if !was_sent && client.is_busy(lane) {
            client.cancel(lane);
            due = now;
        }
        if begins {
            client.begin(lane);
            due = now;
        }
    }
    due
}

impl Application for Jobs {
    fn request(&self, lane: Lane) -> &[u8] {
        self.lanes[usize::from(lane.0)].request()
    }

    fn takes_bare_items(&self) -> bool {
        true
    }

    fn piece(&mut self, lane: Lane, piece: Piece<'_>) {
        if let Some(job) = self.awaiting_response(lane) {
            job.handle_piece(&piece);
        }
    }

    fn ended(&mut self, lane: Lane, result: Result<(), Failure>) {
        if let Some(job) = self.awaiting_response(lane) {
            job.handle_end(result);
        }
    }
}
