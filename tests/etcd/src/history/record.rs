//! What clients saw. Keys are small numbers, and each write has a number of its own as its value.

use std::time::Duration;

use crate::client::Error;
use crate::messages::{Event, EventKind, KeyValue};

/// The number of keys.
pub(super) const KEYS: usize = 5;

/// A key that exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Entry {
    pub(super) value: u64,
    pub(super) created: i64,
    pub(super) modified: i64,
    pub(super) version: i64,
}

/// All keys at one revision.
pub(super) type State = [Option<Entry>; KEYS];

/// One event of a watch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Change {
    pub(super) revision: i64,
    pub(super) key: usize,
    pub(super) before: Option<Entry>,
    pub(super) after: Option<Entry>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    Get {
        key: usize,
    },
    List,
    Put {
        key: usize,
        value: u64,
    },
    /// Puts this key and the next in one transaction.
    PutTwo {
        key: usize,
        value: u64,
    },
    /// Puts if the key was last modified in this revision, or else reads it.
    Update {
        key: usize,
        modified: i64,
        value: u64,
    },
    Delete {
        key: usize,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Response {
    pub(super) ended: Duration,
    pub(super) revision: i64,
    /// Whether the response says that the request has changed something.
    pub(super) wrote: bool,
    /// The keys that the request has read, replaced or deleted.
    pub(super) found: Vec<(usize, Entry)>,
}

/// One request. Times count from the start of the run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Operation {
    pub(super) action: Action,
    pub(super) started: Duration,
    /// `None` if the request has failed. It may then take effect once, at any later time.
    pub(super) response: Option<Response>,
}

/// One watch, from its start until its client stopped reading.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Watched {
    /// `None` for all keys.
    pub(super) key: Option<usize>,
    pub(super) from: i64,
    /// The events, as the responses grouped them.
    pub(super) responses: Vec<Vec<Change>>,
}

/// A run on a store that was empty at the revision `first`.
#[derive(Clone, Default, Debug)]
pub(super) struct History {
    pub(super) first: i64,
    pub(super) operations: Vec<Operation>,
    /// All changes after `first`, as one watch has reported them.
    pub(super) log: Vec<Change>,
    pub(super) watches: Vec<Watched>,
}

impl Action {
    /// The value that only this request writes.
    pub(super) fn value(self) -> Option<u64> {
        match self {
            Self::Put { value, .. } | Self::PutTwo { value, .. } | Self::Update { value, .. } => Some(value),
            Self::Get { .. } | Self::List | Self::Delete { .. } => None,
        }
    }
}

fn number<T: std::str::FromStr>(bytes: &[u8]) -> Result<T, Error> {
    let number = str::from_utf8(bytes).ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| Error::Broken(format!("no client has written \"{}\"", bytes.escape_ascii())))
}

pub(super) fn entry(kv: &KeyValue) -> Result<(usize, Entry), Error> {
    let entry = Entry {
        value: number(&kv.value)?,
        created: kv.create_revision,
        modified: kv.mod_revision,
        version: kv.version,
    };
    Ok((number(&kv.key)?, entry))
}

pub(super) fn change(event: &Event) -> Result<Change, Error> {
    let only_entry = |kv: Option<&KeyValue>| kv.map(|kv| entry(kv).map(|(_, entry)| entry)).transpose();
    Ok(Change {
        revision: event.kv.mod_revision,
        key: number(&event.kv.key)?,
        before: only_entry(event.prev_kv.as_ref())?,
        after: only_entry((event.kind() == EventKind::Put).then_some(&event.kv))?,
    })
}
