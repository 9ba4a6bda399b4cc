//! Checks that a watch reports each write once and in order, from `Synced` to the next `Reset`, and marks
//! exactly the end of each.

use std::collections::{BTreeMap, BTreeSet};

use super::WATCHED;
use super::call::{Bytes, Call, CallId, End, Observation, Record};
use super::history::is_in_doubt;

/// A call that writes a watched value. Positions are indexes of the observations.
struct Put<'a> {
    call: CallId,
    key: &'a Bytes,
    began: usize,
    acknowledged: Option<usize>,
}

/// What a watch has reported since its last `Reset`.
#[derive(Default)]
struct Stream<'a> {
    synced: Option<usize>,
    keys: BTreeSet<&'a Bytes>,
    values: BTreeSet<&'a Bytes>,
    /// The changes since the last mark. `None` is a deletion.
    staged: Vec<Option<&'a Bytes>>,
}

/// The watched keys and values that a call may have written.
fn watched_writes(record: &Record) -> Vec<(&Bytes, &Bytes)> {
    let mut writes = match &record.call {
        Call::Put(key, value)
        | Call::PutIfChanged(key, value)
        | Call::CompareAndSwap(key, _, Some(value)) => vec![(key, value)],
        Call::Transaction(_, writes) => writes
            .iter()
            .filter_map(|(key, value)| Some((key, value.as_ref()?)))
            .collect::<Vec<_>>(),
        _ => Vec::new(),
    };
    let may_apply = record
        .end
        .is_none_or(|end| end == End::Ok(true) || is_in_doubt(end));
    writes.retain(|(key, _)| may_apply && key.starts_with(WATCHED));
    writes
}

/// Returns the first change that is wrong.
pub(super) fn check(calls: &[Record], observations: &[Observation]) -> Result<(), String> {
    let mut puts: BTreeMap<&Bytes, Put<'_>> = BTreeMap::new();
    let mut streams: [Stream<'_>; 2] = Default::default();
    let writes = |id: CallId| watched_writes(&calls[id]).into_iter();
    for (position, observation) in observations.iter().enumerate() {
        match *observation {
            Observation::Began(id) => {
                puts.extend(writes(id).map(|(key, value)| {
                    (
                        value,
                        Put {
                            call: id,
                            key,
                            began: position,
                            acknowledged: None,
                        },
                    )
                }));
            }
            Observation::Ended(id) => {
                for (_, value) in writes(id) {
                    let put: &mut Put<'_> = puts.get_mut(value).expect("the call has begun");
                    put.acknowledged = calls[id].succeeded().then_some(position);
                }
            }
            Observation::WatchReset(board) => streams[board] = Stream::default(),
            Observation::WatchSynced(board) => {
                streams[board].synced = Some(position);
                streams[board].staged.clear();
            }
            Observation::WatchCommitted(board) => streams[board]
                .commit(&puts)
                .map_err(|what| format!("the watch of board {board} marks {what}"))?,
            Observation::Changed(board, ref key, ref value) => streams[board]
                .take(key, value.as_ref(), &puts)
                .map_err(|what| format!("the watch of board {board} reports that {observation}: {what}"))?,
        }
    }
    Ok(())
}

impl<'a> Stream<'a> {
    fn commit(&mut self, puts: &BTreeMap<&Bytes, Put<'_>>) -> Result<(), &'static str> {
        if self.synced.is_none() || self.staged.is_empty() {
            return Err("a transaction without live changes");
        }

        let reported: BTreeSet<&Bytes> = self.staged.drain(..).flatten().collect();
        let call = reported.first().map(|value| puts[value].call);
        let written = puts.iter().filter(|(_, put)| Some(put.call) == call);
        if !written.map(|(value, _)| value).eq(&reported) {
            return Err("part of a transaction, or several");
        }
        Ok(())
    }

    fn take(
        &mut self,
        key: &'a Bytes,
        value: Option<&'a Bytes>,
        puts: &BTreeMap<&Bytes, Put<'_>>,
    ) -> Result<(), &'static str> {
        self.staged.push(value);
        let Some(value) = value else {
            return self.keys.remove(key).then_some(()).ok_or("the key did not exist");
        };
        let put: &Put<'_> = puts
            .get(value)
            .filter(|put| put.key == key)
            .ok_or("nobody has written this")?;
        self.keys.insert(key);
        if !self.values.insert(value) {
            return Err("it has reported this before");
        }
        let is_due = |earlier: &Put<'_>| {
            self.synced.is_some_and(|synced| earlier.began > synced)
                && earlier
                    .acknowledged
                    .is_some_and(|acknowledged| acknowledged < put.began)
        };
        let is_complete = puts
            .iter()
            .all(|(value, earlier)| !is_due(earlier) || self.values.contains(value));
        is_complete.then_some(()).ok_or("it has skipped an earlier write")
    }
}
