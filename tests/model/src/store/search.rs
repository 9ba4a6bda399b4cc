//! Breadth-first search. The first violation that it finds has one of the shortest traces.

use std::collections::hash_map::Entry;
use std::fmt;
use std::hash::{Hash, Hasher};

use xxhash_rust::xxh3::xxh3_64;

use super::Violation;
use crate::search::Seen;

/// The steps that a state allows, each with the state or the violation that it leads to.
pub(super) type Successors<M> = Vec<(<M as Model>::Step, Result<<M as Model>::State, Violation>)>;

/// A world that can be searched.
pub(super) trait Model {
    type State: Hash;
    type Step: fmt::Display;

    fn first(&self) -> Self::State;

    fn successors(&self, state: &Self::State, out: &mut Successors<Self>);

    /// Checks a new state. `before` has passed this check, and leads to `state` in one step.
    fn check(&self, _before: &Self::State, _state: &Self::State) -> Result<(), Violation> {
        Ok(())
    }
}

/// The most bytes of a state that are hashed.
const STATE_BYTES_MAX: usize = 768;

/// Result of a search.
#[derive(Clone, Debug)]
pub struct Report {
    /// Number of different states.
    pub states: usize,
    /// Whether all reachable states were seen.
    pub complete: bool,
    /// The violation, and the steps that lead to it.
    pub violation: Option<(Violation, Vec<String>)>,
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} states, ", self.states)?;
        match &self.violation {
            Some((violation, steps)) => write!(out, "{violation:?} after {} steps", steps.len()),
            None if self.complete => write!(out, "exhaustive; no violation"),
            None => write!(out, "state limit reached; no violation so far"),
        }
    }
}

/// Collects the bytes of a state, because one long input is hashed faster than many short ones.
struct Bytes<const MAX: usize> {
    bytes: [u8; MAX],
    length: usize,
}

impl<const MAX: usize> Hasher for Bytes<MAX> {
    fn finish(&self) -> u64 {
        xxh3_64(&self.bytes[..self.length])
    }

    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        self.bytes[self.length..][..bytes.len()].copy_from_slice(bytes);
        self.length += bytes.len();
    }

    /// Takes a length, or the tag of an enum.
    #[inline]
    fn write_usize(&mut self, number: usize) {
        self.write_u8(number.try_into().expect("lengths and tags are small"));
    }
}

/// Hashes a value of at most `MAX` bytes.
pub(super) fn hash<const MAX: usize>(value: &impl Hash) -> u64 {
    let bytes = [0; MAX];
    let mut hasher = Bytes { bytes, length: 0 };
    value.hash(&mut hasher);
    hasher.finish()
}

fn name(state: &impl Hash) -> u64 {
    hash::<STATE_BYTES_MAX>(state)
}

pub(super) fn search(model: &impl Model, states_max: usize) -> Report {
    let mut seen = Seen::default();
    seen.insert(name(&model.first()), 0);
    let mut level = vec![model.first()];
    let mut successors = Vec::new();
    let report = |seen: &Seen, complete, violation| Report {
        states: seen.len(),
        complete,
        violation,
    };
    while !level.is_empty() {
        for state in std::mem::take(&mut level) {
            let from = name(&state);
            model.successors(&state, &mut successors);
            for (step, next) in successors.drain(..) {
                let checked = next.and_then(|next| {
                    if let Entry::Vacant(entry) = seen.entry(name(&next)) {
                        entry.insert(from);
                        model.check(&state, &next)?;
                        level.push(next);
                    }
                    Ok(())
                });
                if let Err(violation) = checked {
                    let mut steps = trace(model, &seen, from);
                    steps.push(step.to_string());
                    return report(&seen, false, Some((violation, steps)));
                }
            }
            if seen.len() >= states_max {
                return report(&seen, false, None);
            }
        }
    }
    report(&seen, true, None)
}

/// The steps from the first state to the state with this hash.
fn trace(model: &impl Model, seen: &Seen, last: u64) -> Vec<String> {
    let before = |at: &u64| Some(seen[at]).filter(|&before| before != 0);
    let path: Vec<u64> = std::iter::successors(Some(last), before).collect();
    let mut state = model.first();
    let mut steps = Vec::new();
    let mut successors = Vec::new();
    for &wanted in path.iter().rev().skip(1) {
        model.successors(&state, &mut successors);
        let found = (successors.drain(..))
            .find_map(|(step, next)| Some((step, next.ok().filter(|next| name(next) == wanted)?)));
        let (step, next) = found.expect("transitions are deterministic");
        steps.push(step.to_string());
        state = next;
    }
    steps
}
