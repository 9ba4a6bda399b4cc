//! The calls of the application, and the log of what it has seen.

use std::fmt;

use ostrakon_core::Duration;
use ostrakon_kit::kv::{self, Damage, Step};

/// A key or a value.
pub type Bytes = Vec<u8>;

/// A key with its value, or `None` for a key that does not exist.
pub type KeyState = (Bytes, Option<Bytes>);

/// The index of a call in [`Chassis::calls`](super::Chassis::calls).
pub type CallId = usize;

/// The method of [`kv::Node`] with the same name.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub enum Call {
    Get(Bytes),
    List(Bytes),
    Put(Bytes, Bytes),
    Delete(Bytes),
    DeletePrefix(Bytes),
    CompareAndSwap(Bytes, Option<Bytes>, Option<Bytes>),
    PutIfChanged(Bytes, Bytes),
    /// The conditions, and the writes.
    Transaction(Vec<KeyState>, Vec<KeyState>),
    PairState,
    Verify,
    Repair,
    FactoryReset,
    Reformat,
    Resign,
    Unmount,
}

impl Call {
    /// The steps of a transaction. Other calls have none.
    pub(super) fn steps(&self) -> Vec<Step<'_>> {
        let Self::Transaction(conditions, writes) = self else {
            return Vec::new();
        };
        let mut steps: Vec<Step<'_>> = Vec::new();
        for (key, value) in conditions {
            steps.push(
                value
                    .as_ref()
                    .map_or(Step::IfMissing(key), |value| Step::IfEqual(key, value)),
            );
        }
        for (key, value) in writes {
            steps.push(
                value
                    .as_ref()
                    .map_or(Step::Delete(key), |value| Step::Put(key, value)),
            );
        }
        steps
    }
}

/// How a call has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    /// The flag is the call's own result, or `true` if it has none.
    Ok(bool),
    /// The kit has returned this error.
    Failed(kv::Error),
    /// The board was reset, or the future was dropped.
    Abandoned,
}

/// A call with its results.
#[derive(Clone, Debug)]
pub struct Record {
    /// The caller.
    pub board: usize,
    /// The request.
    pub call: Call,
    /// An async board drops the future of the call after this time.
    pub dropped_after: Option<Duration>,
    /// The keys and values that were read.
    pub entries: Vec<(Bytes, Bytes)>,
    /// The ranges of keys that were reported as lost.
    pub lost: Vec<(Bytes, Option<Bytes>)>,
    /// `None` until the call has ended.
    pub end: Option<End>,
}

impl Record {
    /// Whether the call has succeeded, and its condition held.
    pub fn succeeded(&self) -> bool {
        self.end == Some(End::Ok(true))
    }

    pub(super) fn note_damage(&mut self, damage: Damage<'_>) {
        match damage {
            Damage::Keys { from, below } => self.lost.push((from.into(), below.map(Vec::from))),
            Damage::Key(key) => self.lost.push((key.into(), Some([key, &[0]].concat()))),
            _ => {}
        }
    }
}

/// What the applications have seen, in the order of virtual time.
#[derive(Clone, Debug)]
pub(super) enum Observation {
    Began(CallId),
    Ended(CallId),
    WatchReset(usize),
    WatchSynced(usize),
    WatchCommitted(usize),
    /// The watch of a board has reported a put, or without a value a deletion.
    Changed(usize, Bytes, Option<Bytes>),
}

/// The start of a key or a value, for the trace.
fn abbreviate(bytes: &[u8]) -> std::slice::EscapeAscii<'_> {
    bytes[..bytes.len().min(9)].escape_ascii()
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Get(key) => write!(f, "get {}", abbreviate(key)),
            Self::List(prefix) => write!(f, "list {}", abbreviate(prefix)),
            Self::Put(key, value) => write!(f, "put {} {}", abbreviate(key), abbreviate(value)),
            Self::PutIfChanged(key, value) => {
                write!(f, "put if changed {} {}", abbreviate(key), abbreviate(value))
            }
            Self::Transaction(conditions, writes) => {
                f.write_str("transaction")?;
                for (verb, states) in [("if", conditions), ("set", writes)] {
                    for (key, value) in states {
                        write!(
                            f,
                            " {verb} {}={}",
                            abbreviate(key),
                            abbreviate(value.as_deref().unwrap_or(b"none"))
                        )?;
                    }
                }
                Ok(())
            }
            Self::Delete(key) => write!(f, "delete {}", abbreviate(key)),
            Self::DeletePrefix(prefix) => write!(f, "delete prefix {}", abbreviate(prefix)),
            Self::CompareAndSwap(key, old, new) => {
                let [old, new] = [old, new].map(|value| abbreviate(value.as_deref().unwrap_or(b"none")));
                write!(f, "swap {} from {old} to {new}", abbreviate(key))
            }
            other => write!(f, "{other:?}"),
        }
    }
}

impl fmt::Display for Observation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Changed(_, key, value) => {
                write!(
                    f,
                    "{} is {}",
                    abbreviate(key),
                    abbreviate(value.as_deref().unwrap_or(b"deleted"))
                )
            }
            other => write!(f, "{other:?}"),
        }
    }
}
