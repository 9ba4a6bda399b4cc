//! Generates client requests, and validates the responses.
//!
//! Each put has a unique value. The ledger records every version seen in a response. All responses must fit
//! one history, in which each put appears at most once.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

use ostrakon_core::Rid;
use ostrakon_core::store::{
    Compare, Failure, Field, Item, Keys, Lane, LeaseId, Op, Relation, Request, Role, Watch,
};

use super::ends::ResponsePart;
use crate::dice::Dice;

/// The number of keys, besides the lock. They are never deleted.
pub const KEYS: u8 = 6;

/// The longest value is longer than a log block.
pub const VALUE_BYTES_MAX: usize = 6_000;

/// The number of a request has [`Ledger::value_bytes`] from this bit on, so it alone determines the value.
const LENGTH_SHIFT: u32 = 48;

const PREFIX: u8 = b'k';
const LOCK: &[u8] = b"lock";

/// A request to the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    /// Puts a value under this key.
    Put(u8),
    /// The same, but only if the key still has the newest version that any client has seen.
    Count(u8),
    /// Reads this key.
    Read(u8),
    /// Watches all keys, from the newest revision that any client has seen.
    Watch,
    /// Tries to take the lock, with the lease of the node.
    Lock,
    /// Releases the lock.
    Unlock,
}

/// A version of a key, as a response shows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Version {
    role: Role,
    /// `None` for the lock.
    key: Option<u8>,
    modified: u64,
    version: u64,
    lease: LeaseId,
    /// The number of the put. `None` if no put has this value.
    put: Option<u64>,
}

impl Version {
    pub fn of(item: &Item<'_>) -> Self {
        Self {
            role: item.role,
            key: item.key.strip_prefix(&[PREFIX]).and_then(<[u8]>::first).copied(),
            modified: item.modified,
            version: item.version,
            lease: item.lease,
            put: None,
        }
    }

    /// How often the key was put, and by which request last.
    pub const fn last_put(self) -> (u64, Option<u64>) {
        (self.version, self.put)
    }

    pub fn with_value(self, bytes: &[u8]) -> Self {
        let put = bytes.first_chunk().map(|put| u64::from_le_bytes(*put));
        let put = put.filter(|&put| value(put) == bytes);
        Self { put, ..self }
    }
}

fn value(put: u64) -> Vec<u8> {
    let mut dice = Dice::new(put);
    let length = match put >> LENGTH_SHIFT {
        0 => dice.scattered(8, VALUE_BYTES_MAX as u64),
        length => length.max(8),
    };
    let mut value = vec![0; length as usize];
    dice.fill(&mut value);
    value[..8].copy_from_slice(&put.to_le_bytes());
    value
}

/// An open request.
#[derive(Clone, Copy, Debug)]
struct Call {
    ask: Operation,
    /// Counts all requests. A put has its value from it.
    number: u64,
    /// The version that a count expects.
    expects: u64,
    /// The newest revision that was seen when the request began. For a watch: that it has reported.
    revision: u64,
    outcome: Option<(u64, bool)>,
    found: Option<Version>,
    /// The last version of each key that a watch has reported.
    watched: [Option<u64>; KEYS as usize],
}

type Checked = Result<(), &'static str>;

fn ensure(holds: bool, failure: &'static str) -> Checked {
    holds.then_some(()).ok_or(failure)
}

/// All client requests and responses.
#[derive(Clone, Default)]
pub struct Ledger {
    calls: BTreeMap<(Rid, Lane), Call>,
    requests: u64,
    /// The newest revision that any response has shown.
    revision: u64,
    /// By revision: the key, its version, and the put.
    changes: BTreeMap<u64, (u8, u64, u64)>,
    /// By key and version: the revision.
    versions: BTreeMap<(u8, u64), u64>,
    /// By put: its revision, or `None` if its compare has failed.
    puts: BTreeMap<u64, Option<u64>>,
    /// The nodes that were told that they have the lock, and have not begun to give it back.
    pub holders: BTreeSet<Rid>,
    /// The lease of the lock, if the last response about the lock was a refusal.
    pub refused_by: Option<LeaseId>,
    /// The length of each new value, if it is not random.
    pub value_bytes: Option<u16>,
}

impl Ledger {
    /// Notes a request, and returns its bytes.
    pub fn begin(&mut self, (rid, lane): (Rid, Lane), ask: Operation) -> Vec<u8> {
        let releases = matches!(ask, Operation::Lock | Operation::Unlock) && self.holders.remove(&rid);
        let newest = |key| self.versions.range((key, 0)..(key + 1, 0)).next_back();
        self.requests += 1;
        let call = Call {
            ask: if releases { Operation::Unlock } else { ask },
            number: self.requests | u64::from(self.value_bytes.unwrap_or(0)) << LENGTH_SHIFT,
            expects: match ask {
                Operation::Count(key) => newest(key).map_or(0, |((_, version), _)| *version),
                _ => 0,
            },
            revision: self.revision,
            outcome: None,
            found: None,
            watched: [None; _],
        };
        self.calls.insert((rid, lane), call);
        call.encode(rid)
    }

    /// Continues at `revision` from an `earlier` state, as after the promotion of a replica. What was
    /// acknowledged since then may be lost. All clients have ended.
    pub fn rewind(&mut self, earlier: &Self, revision: u64) {
        *self = Self {
            calls: BTreeMap::new(),
            requests: self.requests,
            revision,
            ..earlier.clone()
        };
    }

    /// Drops a request that was rightly refused.
    pub fn forget(&mut self, requester: (Rid, Lane)) {
        self.calls.remove(&requester);
    }

    /// Whether this node has an open request, or a watch that has not reported every known change.
    pub fn waits(&self, rid: Rid) -> bool {
        let mut calls = self.calls.range((rid, Lane(0))..=(rid, Lane(u8::MAX)));
        calls.any(|(_, call)| call.ask != Operation::Watch || self.has_change(call.revision + 1..))
    }

    fn has_change(&self, revisions: impl RangeBounds<u64>) -> bool {
        self.changes.range(revisions).next().is_some()
    }

    pub fn hear(&mut self, requester: (Rid, Lane), heard: ResponsePart) -> Checked {
        let mut call = self.calls.remove(&requester).ok_or("nothing was asked")?;
        match heard {
            ResponsePart::Outcome(revision, succeeded) => {
                ensure(call.outcome.is_none(), "the outcome comes twice")?;
                ensure(
                    revision >= call.revision,
                    "a later revision was acknowledged before",
                )?;
                (call.outcome, self.revision) = (Some((revision, succeeded)), self.revision.max(revision));
            }
            ResponsePart::Item(item) => {
                self.learn(item)?;
                match item.role {
                    Role::Found => ensure(call.found.replace(item).is_none(), "the item comes twice")?,
                    Role::Put => self.watch(&mut call, item)?,
                    Role::Previous => {}
                    Role::Deleted => return Err("nobody deletes this key"),
                }
            }
            ResponsePart::Through(revision) if revision > call.revision => {
                ensure(
                    !self.has_change(call.revision + 1..=revision),
                    "the watch has a gap",
                )?;
                call.revision = revision;
            }
            ResponsePart::Through(_) => {}
            ResponsePart::Ended(Ok(())) => return self.end(requester.0, &call),
            ResponsePart::Ended(Err(Failure::TooManyWatches)) if call.ask == Operation::Watch => {
                return Ok(());
            }
            // The client was away for so long that the history of its response is gone.
            ResponsePart::Ended(Err(Failure::Compacted(oldest))) if oldest > call.revision => return Ok(()),
            ResponsePart::Ended(Err(_)) => return Err("no request may fail"),
        }
        self.calls.insert(requester, call);
        Ok(())
    }

    fn learn(&mut self, item: Version) -> Checked {
        self.revision = self.revision.max(item.modified);
        let Some(key) = item.key else { return Ok(()) };
        let put = item.put.ok_or("nobody has put this value")?;
        let revision = *self.puts.entry(put).or_insert(Some(item.modified));
        ensure(revision.is_some(), "the put was refused, and carried out")?;
        ensure(revision == Some(item.modified), "the put was carried out twice")?;
        let change = (key, item.version, put);
        let known = *self.changes.entry(item.modified).or_insert(change);
        ensure(known == change, "this revision was another change before")?;
        let known = *self.versions.entry((key, item.version)).or_insert(item.modified);
        ensure(known == item.modified, "this version had another revision before")
    }

    fn watch(&self, call: &mut Call, item: Version) -> Checked {
        let key = item.key.ok_or("the lock is not watched")?;
        let last = call.watched[usize::from(key)].replace(item.version);
        let after = std::mem::replace(&mut call.revision, item.modified);
        ensure(item.modified > after, "the watch repeats a revision")?;
        let follows = last.is_none_or(|last| item.version == last + 1);
        ensure(
            follows && !self.has_change(after + 1..item.modified),
            "the watch has a gap",
        )
    }

    fn end(&mut self, rid: Rid, call: &Call) -> Checked {
        let (revision, succeeded) = call.outcome.ok_or("the answer has no outcome")?;
        let key = match call.ask {
            Operation::Put(key) | Operation::Count(key) | Operation::Read(key) => key,
            Operation::Watch => return Err("a watch has no end"),
            Operation::Lock | Operation::Unlock => return self.end_lock(rid, call, succeeded),
        };
        let (modified, version) = call.found.map_or((0, 0), |found| (found.modified, found.version));
        let next = self.versions.range((key, version + 1)..(key + 1, 0)).next();
        let is_newest = modified <= revision && next.is_none_or(|(_, &next)| next > revision);
        ensure(is_newest, "the key had another version at this revision")?;
        let is_own = call.found.is_some_and(|found| found.put == Some(call.number)) && modified == revision;
        match call.ask {
            Operation::Put(_) => ensure(is_own, "the put has not happened"),
            Operation::Count(_) if succeeded => {
                ensure(is_own && version == call.expects + 1, "the count is wrong")
            }
            Operation::Count(_) => {
                ensure(version != call.expects, "the compare holds")?;
                let revision = self.puts.insert(call.number, None);
                ensure(revision.is_none(), "the put was carried out, and refused")
            }
            _ => Ok(()),
        }
    }

    fn end_lock(&mut self, rid: Rid, call: &Call, succeeded: bool) -> Checked {
        let owner = call.found.map(|found| found.lease);
        self.refused_by = if succeeded { None } else { owner };
        let has_lock = call.ask == Operation::Lock && owner == Some(LeaseId::of_mount(rid));
        if has_lock {
            self.holders.insert(rid);
        }
        ensure(
            has_lock || !succeeded || call.ask == Operation::Unlock,
            "the lock was not taken",
        )
    }
}

impl Call {
    /// Each transaction ends with a read of its key.
    fn encode(&self, rid: Rid) -> Vec<u8> {
        let key = match self.ask {
            Operation::Put(key) | Operation::Count(key) | Operation::Read(key) => &[PREFIX, key],
            Operation::Watch | Operation::Lock | Operation::Unlock => LOCK,
        };
        let value = value(self.number);
        let keys = Keys::One(key);
        let previous = true;
        let put = |value, lease| Op::Put {
            key,
            value,
            lease,
            previous,
        };
        let (field, change) = match self.ask {
            Operation::Put(_) => (None, Some(put(&value, LeaseId::NONE))),
            Operation::Count(_) => (
                Some(Field::Version(self.expects)),
                Some(put(&value, LeaseId::NONE)),
            ),
            Operation::Lock => (Some(Field::Version(0)), Some(put(&[], LeaseId::of_mount(rid)))),
            Operation::Unlock => (
                Some(Field::Lease(LeaseId::of_mount(rid))),
                Some(Op::Delete { keys, previous }),
            ),
            Operation::Read(_) => (None, None),
            Operation::Watch => {
                let keys = Keys::Prefix(&[PREFIX]);
                let from = self.revision + 1;
                return encode(Request::Watch(Watch { keys, from, previous }));
            }
        };
        let relation = Relation::Equal;
        encode(Request::Txn {
            compares: field
                .map(|field| Compare {
                    keys,
                    relation,
                    field,
                })
                .as_slice(),
            then: &change.into_iter().chain([Op::get(key)]).collect::<Vec<_>>(),
            otherwise: &[Op::get(key)],
        })
    }
}

fn encode(request: Request<'_>) -> Vec<u8> {
    let mut bytes = vec![0; request.encode(&mut []).expect_err("no request is empty")];
    request.encode(&mut bytes).expect("this length was asked for");
    bytes
}
