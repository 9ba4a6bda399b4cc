//! R12: whether an election can follow from the device of a state, if all processes are reset and one
//! comes back.

use std::collections::{HashMap, HashSet};

use crate::config::Config;
use crate::state::{State, Step};
use crate::world::{Successor, World};

/// The verdict on each device that was examined.
#[derive(Default)]
pub(crate) struct Recovery(HashMap<State, bool>);

impl Recovery {
    /// Whether no sequence of steps lets a lone process merge the region, with space for its entry.
    pub(crate) fn is_stuck(&mut self, config: &Config, state: &State) -> bool {
        if config.log_limit.is_none() {
            return false;
        }
        let mut after_reset = State::new(0, 0, 0, 0);
        (after_reset.supers, after_reset.rids) = (state.supers, state.rids);
        after_reset.blocks = state.blocks;
        *self
            .0
            .entry(after_reset)
            .or_insert_with(|| !can_free_entry(config, after_reset))
    }
}

fn can_free_entry(config: &Config, first: State) -> bool {
    let alone = Config {
        processes: 1,
        calm: true,
        ..*config
    };
    let mut visited = HashSet::from([first]);
    let mut open = vec![first];
    let mut successors: Vec<Successor> = Vec::new();
    while let Some(state) = open.pop() {
        if has_room(config, &state) {
            return true;
        }
        World::successors(&alone, &state, &mut successors);
        let states = successors.drain(..).map(|(_, next, _)| next);
        open.extend(states.filter(|&next| visited.insert(next)));
    }
    false
}

/// The named server is not counted. It stays in the log, and a real log has more than one entry.
fn has_room(config: &Config, state: &State) -> bool {
    let me = &state.processes[0];
    let listed = state
        .blocks
        .iter()
        .fold(me.log, |listed, block| listed | block.log & me.evicted);
    let others = listed & !(1 << state.newest().server);
    me.step == Step::Collected
        && !me.partial
        && config.log_limit.is_some_and(|limit| others.count_ones() < limit)
}
