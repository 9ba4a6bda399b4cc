//! Checks that a history is linearizable, and that its watches are complete.
//!
//! Each response carries its revision, so no search for an order is needed. The check verifies that revision
//! order explains all responses and is consistent with real time.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use super::record::{Action, Change, Entry, History, KEYS, Operation, State, Watched};

/// The rule that a history breaks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Rule {
    /// The log has each revision once, and each change follows from the state before it.
    Log,
    /// Each response is the one that a plain map gives at its revision.
    Response,
    /// Each revision comes from one request, and each request makes at most one.
    Once,
    /// A request that begins after the response to another one does not take effect before it.
    RealTime,
    /// A watch has the changes of the log, in order, and splits no revision.
    Watch,
}

/// A broken rule, and the evidence.
pub(super) type Violation = (Rule, String);

fn require(holds: bool, rule: Rule, evidence: impl FnOnce() -> String) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err((rule, evidence())) }
}

pub(super) fn check(history: &History) -> Result<(), Violation> {
    let timeline = Timeline::replay(history)?;
    let mut authors: BTreeMap<i64, &Operation> = BTreeMap::new();
    for operation in &history.operations {
        let Some(response) = &operation.response else {
            continue;
        };
        let read_at = response.revision - i64::from(response.wrote);
        let outcome = timeline
            .state(read_at)
            .map(|state| apply(operation.action, state, read_at + 1));
        let logged = if response.wrote {
            timeline.changes(response.revision)
        } else {
            &[]
        };
        let is_right = |(found, changes): &Outcome| {
            *found == response.found && changes == logged && changes.is_empty() != response.wrote
        };
        require(outcome.as_ref().is_some_and(is_right), Rule::Response, || {
            format!("{operation:?}: expected {outcome:?}, and the log has {logged:?}")
        })?;
        if response.wrote {
            let other = authors.insert(response.revision, operation);
            require(other.is_none(), Rule::Once, || {
                format!("{operation:?} and {other:?}")
            })?;
        }
    }
    let clock = Clock::of(history);
    for operation in &history.operations {
        if let Some(response) = &operation.response {
            clock.allows(operation, response.revision - i64::from(response.wrote))?;
        }
    }
    explain_rest(history, &timeline, &clock, &authors)?;
    history
        .watches
        .iter()
        .try_for_each(|watched| check_watch(watched, &history.log))
}

/// The keys that a request finds, and its changes.
type Outcome = (Vec<(usize, Entry)>, Vec<Change>);

/// The specification: what a request does to a plain map, if its changes get this revision.
pub(super) fn apply(action: Action, state: &State, revision: i64) -> Outcome {
    let find = |key: usize| {
        state[key]
            .map(|entry| (key, entry))
            .into_iter()
            .collect::<Vec<_>>()
    };
    let write = |key: usize, value: Option<u64>| change(state, revision, key, value);
    match action {
        Action::Get { key } => (find(key), Vec::new()),
        Action::List => ((0..KEYS).flat_map(find).collect(), Vec::new()),
        Action::Put { key, value } => (find(key), vec![write(key, Some(value))]),
        Action::PutTwo { key, value } => (
            Vec::new(),
            vec![write(key, Some(value)), write(key + 1, Some(value))],
        ),
        Action::Update { key, modified, value }
            if state[key].map_or(0, |entry| entry.modified) == modified =>
        {
            (Vec::new(), vec![write(key, Some(value))])
        }
        Action::Update { key, .. } => (find(key), Vec::new()),
        Action::Delete { key } => (
            find(key),
            state[key].map(|_| write(key, None)).into_iter().collect(),
        ),
    }
}

/// A put of a value, or a deletion.
fn change(state: &State, revision: i64, key: usize, value: Option<u64>) -> Change {
    let before = state[key];
    let after = value.map(|value| Entry {
        value,
        created: before.map_or(revision, |entry| entry.created),
        modified: revision,
        version: before.map_or(1, |entry| entry.version + 1),
    });
    Change {
        revision,
        key,
        before,
        after,
    }
}

/// For each revision from `first` on, its changes and the state after them.
struct Timeline<'a> {
    first: i64,
    revisions: Vec<(&'a [Change], State)>,
}

impl<'a> Timeline<'a> {
    fn replay(history: &'a History) -> Result<Self, Violation> {
        let mut state: State = [None; KEYS];
        let mut revisions = vec![(&[][..], state)];
        let groups = history.log.chunk_by(|one, next| one.revision == next.revision);
        for (revision, changes) in (history.first + 1..).zip(groups) {
            for logged in changes {
                let value = logged.after.map(|entry| entry.value);
                let expected = (logged.key < KEYS).then(|| change(&state, revision, logged.key, value));
                require(expected == Some(*logged), Rule::Log, || {
                    format!("found {logged:?}, expected {expected:?}")
                })?;
                state[logged.key] = logged.after;
            }
            revisions.push((changes, state));
        }
        let first = history.first;
        Ok(Self { first, revisions })
    }

    fn at(&self, revision: i64) -> Option<&(&'a [Change], State)> {
        self.revisions.get(usize::try_from(revision - self.first).ok()?)
    }

    fn state(&self, revision: i64) -> Option<&State> {
        self.at(revision).map(|(_, state)| state)
    }

    fn changes(&self, revision: i64) -> &[Change] {
        self.at(revision).map_or(&[], |(changes, _)| changes)
    }
}

/// The times of all responses in order, each with the highest revision that was returned until then.
struct Clock(Vec<(Duration, i64)>);

impl Clock {
    fn of(history: &History) -> Self {
        let responses = history
            .operations
            .iter()
            .filter_map(|operation| operation.response.as_ref());
        let mut times: Vec<_> = responses
            .map(|response| (response.ended, response.revision))
            .collect();
        times.sort_unstable();
        let mut highest = history.first;
        for (_, revision) in &mut times {
            highest = highest.max(*revision);
            *revision = highest;
        }
        Self(times)
    }

    /// Fails if a client knew a later revision than `read_at` before the operation began.
    fn allows(&self, operation: &Operation, read_at: i64) -> Result<(), Violation> {
        let earlier = &self.0[..self.0.partition_point(|&(ended, _)| ended < operation.started)];
        let known = earlier.last().filter(|&&(_, revision)| revision > read_at);
        require(known.is_none(), Rule::RealTime, || {
            format!("{operation:?} saw revision {read_at}, after the response {known:?}")
        })
    }
}

/// Finds a failed request for each revision that no response has named.
fn explain_rest(
    history: &History,
    timeline: &Timeline<'_>,
    clock: &Clock,
    authors: &BTreeMap<i64, &Operation>,
) -> Result<(), Violation> {
    let mut failed: HashMap<Option<u64>, Vec<&Operation>> = HashMap::new();
    for operation in history
        .operations
        .iter()
        .filter(|operation| operation.response.is_none())
    {
        failed
            .entry(operation.action.value())
            .or_default()
            .push(operation);
    }
    // Deletions of one key look alike. The earliest one fits wherever a later one does.
    for operations in failed.values_mut() {
        operations.sort_by_key(|operation| operation.started);
    }
    for (revision, pair) in (history.first + 1..).zip(timeline.revisions.windows(2)) {
        let before = &pair[0].1;
        let changes = pair[1].0;
        if authors.contains_key(&revision) {
            continue;
        }
        let candidates = failed
            .entry(changes[0].after.map(|entry| entry.value))
            .or_default();
        let fits = |operation: &&Operation| apply(operation.action, before, revision).1 == changes;
        let Some(index) = candidates.iter().position(fits) else {
            return Err((
                Rule::Once,
                format!("no request is left that explains {changes:?}"),
            ));
        };
        clock.allows(candidates.remove(index), revision - 1)?;
    }
    Ok(())
}

fn check_watch(watched: &Watched, log: &[Change]) -> Result<(), Violation> {
    let Watched { key, from, responses } = watched;
    let later = &log[log.partition_point(|change| change.revision < *from)..];
    let mut expected = later
        .iter()
        .filter(|change| key.is_none_or(|key| key == change.key))
        .peekable();
    for response in responses {
        for found in response {
            let next = expected.next();
            require(next == Some(found), Rule::Watch, || {
                format!("the watch of {key:?} from {from} has {found:?}, expected {next:?}")
            })?;
        }
        let revision = response.last().map(|change| change.revision);
        let rest = expected.peek().filter(|next| Some(next.revision) == revision);
        require(rest.is_none(), Rule::Watch, || {
            format!("a response to the watch of {key:?} from {from} ends before {rest:?}")
        })?;
    }
    Ok(())
}
