//! Breadth-first search. The first violation that it finds has one of the shortest traces.

use std::collections::hash_map::Entry;
use std::fmt;
use std::hash::{Hash, Hasher};

use xxhash_rust::xxh3::xxh3_64;

use super::world::{State, Step, Violation};
use super::worlds::Config;
use crate::search::Seen;

/// Result of a search.
#[derive(Clone, Debug)]
pub struct Report {
    /// Number of different states.
    pub states: usize,
    /// Whether all reachable states were seen.
    pub complete: bool,
    /// The violation, and the steps that lead to it.
    pub violation: Option<(Violation, Vec<Step>)>,
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} states, ", self.states)?;
        match &self.violation {
            Some((violation, steps)) => write!(out, "{violation:?} after {} steps", steps.len()),
            None if self.complete => write!(out, "all there are; no violation"),
            None => write!(out, "not all there are; no violation so far"),
        }
    }
}

/// Collects the bytes of a state, because one long input is hashed faster than many short ones.
struct Bytes(Vec<u8>);

impl Hasher for Bytes {
    fn finish(&self) -> u64 {
        xxh3_64(&self.0)
    }
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }
}

fn hash(state: &State) -> u64 {
    let mut bytes = Bytes(Vec::with_capacity(1000));
    state.hash(&mut bytes);
    bytes.finish()
}

/// Explores `config` until it finds a violation, has seen all states, or has seen `states_max`.
pub fn search(config: &Config, states_max: usize) -> Report {
    let mut seen = Seen::default();
    seen.insert(hash(&State::new()), 0);
    let (mut level, mut successors) = (vec![State::new()], Vec::new());
    let report = |seen: &Seen, complete, violation| Report {
        states: seen.len(),
        complete,
        violation,
    };
    while !level.is_empty() {
        for state in std::mem::take(&mut level) {
            let from = hash(&state);
            state.successors(config, &mut successors);
            for (step, next) in successors.drain(..) {
                let checked = next.and_then(|next| {
                    if let Entry::Vacant(entry) = seen.entry(hash(&next)) {
                        entry.insert(from);
                        next.check(config)?;
                        level.push(next);
                    }
                    Ok(())
                });
                if let Err(violation) = checked {
                    let mut steps = trace(config, &seen, from);
                    steps.push(step);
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
fn trace(config: &Config, seen: &Seen, last: u64) -> Vec<Step> {
    let before = |at: &u64| Some(seen[at]).filter(|&before| before != 0);
    let path: Vec<u64> = std::iter::successors(Some(last), before).collect();
    let (mut state, mut steps, mut successors) = (State::new(), Vec::new(), Vec::new());
    for &wanted in path.iter().rev().skip(1) {
        state.successors(config, &mut successors);
        let found = (successors.drain(..))
            .find_map(|(step, next)| Some((step, next.ok().filter(|next| hash(next) == wanted)?)));
        let (step, next) = found.expect("a state leads to what it led to before");
        steps.push(step);
        state = next;
    }
    steps
}
