//! Checks that the calls of a run are linearizable, and that each error means what the kit says.
//!
//! The checker keeps every state that the store could be in. When a call ends, it lets the open calls
//! take effect in every order, and keeps the states that explain the result.

use std::collections::{BTreeMap, BTreeSet};

use ostrakon_kit::kv::Error;

use super::call::{Bytes, Call, CallId, End, KeyState, Observation, Record};
use super::keys::{self, Contents, KEYS, ValueId};

/// What a call returns: its flag, and the values that it reads.
type Response = (bool, Contents);

/// What a call does to the store. A set of keys has one bit for each.
#[derive(Clone, Copy)]
enum Operation {
    Read(u32),
    Clear(u32),
    Delete(usize),
    /// With the value that the key must have, if there is a condition.
    Write(usize, Option<ValueId>, ValueId),
    /// A `put_if_changed` that reports an unchanged value. Any other is a `Write`.
    Differs(usize, ValueId),
    /// The conditions, and the writes.
    Transaction(KeySubset, KeySubset),
}

type KeySubset = [Option<ValueId>; KEYS];

impl Operation {
    /// `None` for a call that neither reads nor changes a key.
    fn of(Record { call, end, .. }: &Record) -> Option<Self> {
        let index = |key: &[u8]| keys::index_of(key).expect("a key of the search");
        let id = |value: Option<&Bytes>| {
            value.map_or(0, |value| keys::id_of(value).expect("a value of the search"))
        };
        let set = |prefix: &[u8]| {
            (0..KEYS)
                .filter(|&key| keys::key(key).starts_with(prefix))
                .map(|key| 1 << key)
                .sum()
        };
        let some_keys = |states: &[KeyState]| -> KeySubset {
            let mut values: KeySubset = [None; KEYS];
            for (key, value) in states {
                values[index(key)] = Some(id(value.as_ref()));
            }
            values
        };
        Some(match call {
            Call::Get(key) => Self::Read(1 << index(key)),
            Call::List(prefix) => Self::Read(set(prefix)),
            Call::Transaction(conditions, writes) => {
                Self::Transaction(some_keys(conditions), some_keys(writes))
            }
            Call::PutIfChanged(key, value) if *end == Some(End::Ok(false)) => {
                Self::Differs(index(key), id(Some(value)))
            }
            Call::Put(key, value) | Call::PutIfChanged(key, value) => {
                Self::Write(index(key), None, id(Some(value)))
            }
            Call::CompareAndSwap(key, old, new) => {
                Self::Write(index(key), Some(id(old.as_ref())), id(new.as_ref()))
            }
            Call::Delete(key) => Self::Delete(index(key)),
            Call::DeletePrefix(prefix) => Self::Clear(set(prefix)),
            Call::FactoryReset => Self::Clear(u32::MAX),
            Call::PairState | Call::Verify | Call::Repair | Call::Reformat | Call::Resign | Call::Unmount => {
                return None;
            }
        })
    }

    fn apply(self, contents: &mut Contents) -> Response {
        let only = |contents: &Contents, set: u32| {
            std::array::from_fn(|key| contents[key] * (set >> key & 1) as u16)
        };
        let mut response: Response = (true, [0; KEYS]);
        match self {
            Self::Read(set) => response.1 = only(contents, set),
            Self::Clear(set) => *contents = only(contents, !set),
            Self::Delete(key) => response.0 = std::mem::take(&mut contents[key]) != 0,
            Self::Write(key, Some(old), _) if contents[key] != old => response.0 = false,
            Self::Write(key, _, new) => contents[key] = new,
            Self::Differs(key, value) => response.0 = contents[key] != value,
            Self::Transaction(conditions, writes) => {
                response.0 = (0..KEYS).all(|key| conditions[key].is_none_or(|value| value == contents[key]));
                if response.0 {
                    *contents = std::array::from_fn(|key| writes[key].unwrap_or(contents[key]));
                }
            }
        }
        response
    }
}

/// A state of the store, and the open calls that have taken effect in it.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    contents: Contents,
    applied: BTreeMap<CallId, Response>,
}

/// Whether a write that has ended like this may have taken effect, or may still do so.
pub(super) const fn is_in_doubt(end: End) -> bool {
    matches!(
        end,
        End::Abandoned | End::Failed(Error::OutcomeUnknown | Error::Damaged)
    )
}

struct Checker<'a> {
    calls: &'a [Record],
    reads_fail: bool,
    candidates: BTreeSet<Candidate>,
    /// The calls that are in flight, and the writes in doubt.
    open: BTreeMap<CallId, Operation>,
}

/// Returns the first result that no order of the calls explains.
///
/// If `reads_fail`, a call may report damage: the store takes a block for unreadable after three timeouts.
pub(super) fn check(calls: &[Record], observations: &[Observation], reads_fail: bool) -> Result<(), String> {
    let mut checker: Checker<'_> = Checker {
        calls,
        reads_fail,
        candidates: [Candidate::default()].into(),
        open: BTreeMap::new(),
    };
    for observation in observations {
        match *observation {
            Observation::Began(id) => checker
                .open
                .extend(Operation::of(&calls[id]).map(|operation| (id, operation))),
            Observation::Ended(id) => checker.end(id).map_err(|what| {
                let Record { board, call, end, .. } = &calls[id];
                format!("call {id} of board {board}, {call}, ends with {end:?}: {what}")
            })?,
            _ => {}
        }
    }
    Ok(())
}

impl Checker<'_> {
    fn end(&mut self, id: CallId) -> Result<(), &'static str> {
        let record = &self.calls[id];
        let end = record.end.expect("the call has ended");
        if !record.lost.is_empty() {
            return Err("it reports lost keys, but no fault has destroyed any");
        }
        if let End::Failed(error) = end
            && !(is_expected(error) || self.reads_fail && error == Error::Damaged)
        {
            return Err("no fault explains this error");
        }
        let Some(&operation) = self.open.get(&id) else {
            return Ok(());
        };
        match (end, operation) {
            (End::Ok(flag), _) => {
                let response = (flag, contents_of(&record.entries).ok_or("its entries are wrong")?);
                self.apply_open_calls();
                self.candidates
                    .retain(|candidate| candidate.applied.get(&id) == Some(&response));
                // The guide says that a later read shows whether a write in doubt was applied.
                let calls = self.calls;
                self.close(|open| calls[open].board == record.board);
            }
            (_, Operation::Read(_)) => self.close(|open| open == id),
            _ if is_in_doubt(end) => {}
            _ => {
                self.candidates
                    .retain(|candidate| !candidate.applied.contains_key(&id));
                self.close(|open| open == id);
            }
        }
        (!self.candidates.is_empty())
            .then_some(())
            .ok_or("no order of the calls explains this result")
    }

    fn apply_open_calls(&mut self) {
        let mut unexplored: Vec<Candidate> = self.candidates.iter().cloned().collect();
        while let Some(candidate) = unexplored.pop() {
            // A write in doubt takes effect before its board's next successful call, or never.
            let is_overtaken = |id: CallId| {
                candidate.applied.range(id + 1..).any(|(&later, _)| {
                    let Record { board, end, .. } = self.calls[later];
                    board == self.calls[id].board && matches!(end, Some(End::Ok(_)))
                })
            };
            for (&id, operation) in self
                .open
                .iter()
                .filter(|&(&id, _)| !candidate.applied.contains_key(&id) && !is_overtaken(id))
            {
                let mut next = candidate.clone();
                let response = operation.apply(&mut next.contents);
                next.applied.insert(id, response);
                if self.candidates.insert(next.clone()) {
                    unexplored.push(next);
                }
            }
        }
    }

    /// These calls can no longer take effect.
    fn close(&mut self, closes: impl Fn(CallId) -> bool) {
        self.open.retain(|&id, _| !closes(id));
        let forget = |mut candidate: Candidate| {
            candidate.applied.retain(|&id, _| !closes(id));
            candidate
        };
        self.candidates = std::mem::take(&mut self.candidates)
            .into_iter()
            .map(forget)
            .collect();
    }
}

const fn is_expected(error: Error) -> bool {
    matches!(
        error,
        Error::Unavailable
            | Error::OutcomeUnknown
            | Error::Interrupted
            | Error::Volume(_)
            | Error::Kit(_)
            | Error::Stopped(_)
    )
}

/// `None` unless the entries are in key order, and have values that the search writes.
fn contents_of(entries: &[(Bytes, Bytes)]) -> Option<Contents> {
    let mut contents: Contents = [0; KEYS];
    for (key, value) in entries {
        contents[keys::index_of(key)?] = keys::id_of(value)?;
    }
    entries.is_sorted_by(|a, b| a.0 < b.0).then_some(contents)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One call after the other, by board 0 and board 1 in turn. The last element is what a get reads.
    fn check_sequence(steps: &[(Call, End, Option<ValueId>)]) -> Result<(), String> {
        let calls: Vec<Record> = steps
            .iter()
            .enumerate()
            .map(|(id, (call, end, read))| Record {
                board: id % 2,
                call: call.clone(),
                dropped_after: None,
                entries: read
                    .map(|id| (keys::key(0), keys::value(id)))
                    .into_iter()
                    .collect(),
                lost: Vec::new(),
                end: Some(*end),
            })
            .collect();
        let observations = (0..calls.len()).flat_map(|id| [Observation::Began(id), Observation::Ended(id)]);
        check(&calls, &observations.into_iter().collect::<Vec<_>>(), false)
    }

    #[test]
    fn write_visibility_must_match_its_result() {
        let put = |end: End| (Call::Put(keys::key(0), keys::value(1)), end, None);
        let get = |read: Option<ValueId>| (Call::Get(keys::key(0)), End::Ok(true), read);
        let unknown = End::Failed(Error::OutcomeUnknown);
        let refused = End::Failed(Error::Unavailable);
        assert!(check_sequence(&[put(End::Ok(true)), get(Some(1))]).is_ok());
        assert!(check_sequence(&[put(End::Ok(true)), get(None)]).is_err());
        assert!(check_sequence(&[put(refused), get(Some(1))]).is_err());
        assert!(check_sequence(&[put(unknown), get(None), get(Some(1))]).is_ok());
        assert!(check_sequence(&[put(unknown), get(Some(1)), get(None)]).is_err());
        assert!(check_sequence(&[put(unknown), get(None), get(None), get(Some(1))]).is_err());
    }
}
