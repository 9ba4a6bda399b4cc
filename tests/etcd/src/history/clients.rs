//! The threads of a history: clients that read and write, and clients that watch.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::SeqCst};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use fastrand::Rng;

use super::record::{Action, KEYS, Operation, Response, Watched, change, entry};
use crate::client::{Client, Error};
use crate::messages::{Delete, KeyValue, OpResponse, Put, Range};
use crate::requests::{delete, get, get_all, put, put_together, update, watch, watch_all};

/// The longest pause between two requests of a client. It bounds the size of a history.
const PAUSE_MAX_US: u64 = 4000;
const RECONNECT_PAUSE: Duration = Duration::from_millis(10);

/// A late watch begins up to this many revisions in the past.
const LATE_REVISIONS_MAX: i64 = 500;

/// A late watch reads this many revisions beyond the newest one at its start.
const LATE_REVISIONS_AHEAD: i64 = 20;

/// One gateway.
pub(super) struct Gateway {
    pub(super) addr: SocketAddr,
    /// Incremented at each fault and each recovery of its host, so it is odd while the host is down.
    pub(super) incarnation: AtomicU64,
    /// The requests that it has answered.
    pub(super) responses: AtomicU64,
}

/// What all threads share.
pub(super) struct Shared {
    pub(super) started: Instant,
    pub(super) first: i64,
    /// The highest revision in a response.
    pub(super) newest: AtomicI64,
    /// The revision of the last write, or `i64::MAX` while it is unknown.
    pub(super) last: AtomicI64,
    pub(super) stops: AtomicBool,
    pub(super) values: AtomicU64,
    /// Errors from gateways whose host had no fault.
    pub(super) errors: Mutex<Vec<String>>,
}

impl Shared {
    /// Runs `work` on one connection after the other, until it succeeds or has a reason to fail.
    fn reconnecting(&self, gateway: &Gateway, mut work: impl FnMut(&Client) -> Result<(), Error>) {
        loop {
            let incarnation = gateway.incarnation.load(SeqCst);
            let Err(error) = Client::connect(gateway.addr).and_then(|client| work(&client)) else {
                return;
            };
            let has_survived =
                incarnation.is_multiple_of(2) && incarnation == gateway.incarnation.load(SeqCst);
            if has_survived {
                let error = format!("{} after {:?}: {error:?}", gateway.addr, self.started.elapsed());
                self.errors
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .push(error);
            }
            // After the last failover, only an error from before it deserves another connection.
            if self.stops.load(SeqCst)
                && (has_survived || !gateway.incarnation.load(SeqCst).is_multiple_of(2))
            {
                return;
            }
            std::thread::sleep(RECONNECT_PAUSE);
        }
    }

    /// Sends random requests until the run stops.
    pub(super) fn work(&self, gateway: &Gateway, mut rng: Rng) -> Vec<Operation> {
        let mut operations = Vec::new();
        let mut modified = [0; KEYS];
        self.reconnecting(gateway, |client| {
            while !self.stops.load(SeqCst) {
                let key = rng.usize(..KEYS);
                let value = self.values.fetch_add(1, SeqCst);
                let action = match rng.u32(..10) {
                    0 | 1 => Action::Get { key },
                    2 => Action::List,
                    3 | 4 => Action::Put { key, value },
                    5 => Action::PutTwo {
                        key: key % (KEYS - 1),
                        value,
                    },
                    6 => Action::Delete { key },
                    _ => Action::Update {
                        key,
                        modified: modified[key],
                        value,
                    },
                };
                for (key, entry) in self.perform(client, action, &mut operations)?.found {
                    modified[key % KEYS] = entry.modified;
                }
                gateway.responses.fetch_add(1, SeqCst);
                std::thread::sleep(Duration::from_micros(rng.u64(..PAUSE_MAX_US)));
            }
            Ok(())
        });
        operations
    }

    /// Sends one request, and records it even if it fails.
    pub(super) fn perform(
        &self,
        client: &Client,
        action: Action,
        operations: &mut Vec<Operation>,
    ) -> Result<Response, Error> {
        let started = self.started.elapsed();
        let outcome = send(client, action).and_then(|(revision, wrote, found)| {
            self.newest.fetch_max(revision, SeqCst);
            Ok(Response {
                ended: self.started.elapsed(),
                revision,
                wrote,
                found: found.iter().map(entry).collect::<Result<_, _>>()?,
            })
        });
        let response = outcome.clone().ok();
        operations.push(Operation {
            action,
            started,
            response,
        });
        outcome
    }

    /// Watches all keys through the whole run. After the end of its gateway, the watch resumes.
    pub(super) fn watch_all(&self, gateway: &Gateway) -> Watched {
        self.watch(gateway, None, self.first + 1, i64::MAX)
    }

    /// Begins one watch after the other at an old revision, and follows it into the present.
    pub(super) fn watch_late(&self, gateway: &Gateway, mut rng: Rng) -> Vec<Watched> {
        let mut watches = Vec::new();
        while !self.stops.load(SeqCst) {
            let key = rng.bool().then(|| rng.usize(..KEYS));
            let newest = self.newest.load(SeqCst);
            let from = (newest - rng.i64(0..LATE_REVISIONS_MAX)).max(self.first + 1);
            watches.push(self.watch(gateway, key, from, newest + LATE_REVISIONS_AHEAD));
        }
        watches
    }

    /// Reads until the revision `through`, or until the last writes of the run.
    fn watch(&self, gateway: &Gateway, key: Option<usize>, from: i64, through: i64) -> Watched {
        let mut responses = Vec::new();
        let mut next = from;
        self.reconnecting(gateway, |client| {
            let request = key.map_or_else(|| watch_all(next), |key| watch(&key.to_string(), next));
            let (mut watcher, _) = client.watch(request)?;
            while next <= through && !self.is_complete(key, next) {
                let changes: Vec<_> = watcher.events()?.iter().map(change).collect::<Result<_, _>>()?;
                next = changes.last().map_or(next, |change| change.revision + 1);
                responses.push(changes);
            }
            Ok(())
        });
        Watched { key, from, responses }
    }

    /// Whether a watch has all its events. The last revisions are a put of each key, in order.
    fn is_complete(&self, key: Option<usize>, next: i64) -> bool {
        let later_keys = key.map_or(0, |key| KEYS - 1 - key);
        next > self.last.load(SeqCst) - later_keys as i64
    }
}

/// Returns the revision of the response, whether the request wrote, and the keys that it found.
fn send(client: &Client, action: Action) -> Result<(i64, bool, Vec<KeyValue>), Error> {
    let write = |key: usize, value: u64| put(&key.to_string(), &value.to_string());
    let read = |range: Range| {
        client
            .call(&range)
            .map(|response| (response.header.revision, false, response.kvs))
    };
    let txn = match action {
        Action::Get { key } => return read(get(&key.to_string())),
        Action::List => return read(get_all()),
        Action::Put { key, value } => {
            let response = client.call(&Put {
                prev_kv: true,
                ..write(key, value)
            })?;
            return Ok((
                response.header.revision,
                true,
                response.prev_kv.into_iter().collect(),
            ));
        }
        Action::Delete { key } => {
            let response = client.call(&Delete {
                prev_kv: true,
                ..delete(&key.to_string())
            })?;
            return Ok((response.header.revision, response.deleted > 0, response.prev_kvs));
        }
        Action::PutTwo { key, value } => put_together([write(key, value), write(key + 1, value)]),
        Action::Update { key, modified, value } => update(&key.to_string(), modified, &value.to_string()),
    };
    let response = client.call(&txn)?;
    let found = response.steps.into_iter().flat_map(|step| match step.op {
        Some(OpResponse::Range(range)) => range.kvs,
        _ => Vec::new(),
    });
    Ok((response.header.revision, response.succeeded, found.collect()))
}
