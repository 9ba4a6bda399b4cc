//! Model-checks two real arbiters: every interleaving of their pin accesses, with slow wires, and with
//! timeouts and resets at any step.
//!
//! Each arbiter is first turned into an automaton, by replaying it with every sequence of inputs. That
//! assumes that only its output levels matter between two polls. Its hang timer merely causes resets.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;

use ostrakon_core::volume::Slot;
use ostrakon_core::{Duration, Instant};
use ostrakon_kit::pins::{Arbiter, Lines};

use ostrakon_fakes::hal::{Delay, LIMIT, Pin};

/// Longer delays are pauses between two polls.
const SETTLE_US_MAX: u64 = 10;

/// A step of a board. A line is 0 for the request, and 1 for the turn.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Step {
    /// The input says whether the board wants the bus.
    Idle,
    Drive(usize, bool),
    Read(usize),
    Settle,
    Pause,
    /// The input says whether the limit expires.
    Clock,
    Transfer,
}

/// The next step after these inputs, and the levels that the board drives until then.
fn replay(slot: Slot, inputs: &[bool]) -> (Step, [bool; 2]) {
    let steps: RefCell<Vec<Step>> = RefCell::default();
    let take = &|step: Step| -> Option<bool> {
        steps.borrow_mut().push(step);
        inputs.get(steps.borrow().len() - 1).copied()
    };
    let pin = |line: usize| {
        Pin::new(move |level| take(level.map_or(Step::Read(line), |level| Step::Drive(line, level))))
    };
    let delay: Delay<'_> = Delay::new(|time_us| {
        _ = take(if time_us > SETTLE_US_MAX {
            Step::Pause
        } else {
            Step::Settle
        });
    });
    let now = Cell::new(Instant(0));
    let clock = || -> Instant {
        // Only a reading after a pin access can end the wait.
        let is_relevant = !matches!(steps.borrow().last(), Some(Step::Idle | Step::Pause));
        if is_relevant && take(Step::Clock) == Some(true) {
            now.set(now.get() + LIMIT);
        }
        now.get()
    };
    let [own, peer]: [Lines<Pin<'_>>; 2] = [(); 2].map(|()| Lines::new(pin(0), pin(1)));
    let mut arbiter = Arbiter::new(slot, own, peer, || false, delay, Duration(u64::MAX));
    while let Some(wants_bus) = take(Step::Idle) {
        if wants_bus {
            _ = arbiter.with_bus(&clock, LIMIT, |_| take(Step::Transfer));
        }
    }
    let steps = steps.take();
    let mut driven = [false; 2];
    for step in &steps[..inputs.len()] {
        if let Step::Drive(line, level) = *step {
            driven[line] = level;
        }
    }
    (steps[inputs.len()], driven)
}

#[derive(Clone, Copy, Debug)]
struct Node {
    step: Step,
    driven: [bool; 2],
    /// By input.
    next: [usize; 2],
}

/// Adds the node that `inputs` lead to, and all its successors. Returns its index.
fn unfold(slot: Slot, inputs: &[bool], nodes: &mut Vec<Node>) -> usize {
    let (step, driven) = replay(slot, inputs);
    if matches!(step, Step::Idle | Step::Pause | Step::Transfer)
        && let Some(known) = nodes
            .iter()
            .position(|node| (node.step, node.driven) == (step, driven))
    {
        return known;
    }
    let index = nodes.len();
    nodes.push(Node {
        step,
        driven,
        next: [0; 2],
    });
    let mut after = |input: bool| -> usize { unfold(slot, &[inputs, &[input]].concat(), nodes) };
    let next = match step {
        Step::Idle | Step::Read(_) | Step::Clock => [after(false), after(true)],
        _ => [after(false); 2],
    };
    // Equal nodes are merged, which keeps the product of two automata small.
    nodes[index].next = next;
    let is_equal = |node: &Node| -> bool { (node.step, node.driven, node.next) == (step, driven, next) };
    nodes.iter().position(is_equal).unwrap()
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Debug)]
struct State {
    node: [usize; 2],
    /// The levels that have reached the other board.
    wires: [[bool; 2]; 2],
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    StepOf(usize),
    Wire,
    /// A reset, or a timeout.
    Fault,
}

struct Model {
    automata: [Vec<Node>; 2],
    states: Vec<State>,
    predecessors: Vec<Vec<(usize, Cause)>>,
}

impl Model {
    fn explore(slots: [Slot; 2]) -> Self {
        let mut model = Self {
            automata: Default::default(),
            states: vec![State::default()],
            predecessors: vec![Vec::new()],
        };
        for (slot, nodes) in slots.into_iter().zip(&mut model.automata) {
            unfold(slot, &[], nodes);
        }
        let mut known: HashMap<State, usize> = [(State::default(), 0)].into();
        let mut from: usize = 0;
        while let Some(&state) = model.states.get(from) {
            for (next, cause) in [0, 1].map(|board| model.moves(state, board)).concat() {
                let to = *known.entry(next).or_insert_with(|| {
                    model.states.push(next);
                    model.predecessors.push(Vec::new());
                    model.states.len() - 1
                });
                model.predecessors[to].push((from, cause));
            }
            from += 1;
        }
        model
    }

    fn node(&self, state: &State, board: usize) -> Node {
        self.automata[board][state.node[board]]
    }

    fn moves(&self, state: State, board: usize) -> Vec<(State, Cause)> {
        let Node { step, driven, next } = self.node(&state, board);
        let at = state.node[board];
        let wires = state.wires[board];
        let own = Cause::StepOf(board);
        let mut moves = match step {
            Step::Idle => vec![(next[0], driven, own), (next[1], wires, own)],
            Step::Read(line) => vec![(next[usize::from(state.wires[1 - board][line])], wires, own)],
            Step::Settle | Step::Pause => vec![(next[0], driven, own)],
            Step::Clock => vec![(next[0], wires, own), (next[1], wires, Cause::Fault)],
            Step::Drive(..) | Step::Transfer => vec![(next[0], wires, own)],
        };
        moves.push((0, wires, Cause::Fault));
        moves.extend([[driven[0], wires[1]], [wires[0], driven[1]]].map(|wires| (at, wires, Cause::Wire)));
        moves
            .into_iter()
            .map(|(node, wires, cause)| {
                let mut next = state;
                (next.node[board], next.wires[board]) = (node, wires);
                (next, cause)
            })
            .collect()
    }

    fn has_state_with_transfers(&self, expected: [bool; 2]) -> bool {
        self.states
            .iter()
            .any(|state| [0, 1].map(|board| self.node(state, board).step == Step::Transfer) == expected)
    }

    /// Whether both boards can keep stepping forever, without further faults, while `waiter` waits.
    fn can_starve(&self, waiter: usize) -> bool {
        let is_waiting =
            |state: &State| -> bool { !matches!(self.node(state, waiter).step, Step::Idle | Step::Transfer) };
        let mut candidates: Vec<bool> = self.states.iter().map(is_waiting).collect();
        loop {
            let remaining = self.can_step(1, &self.can_step(0, &candidates));
            if remaining == candidates {
                return remaining.contains(&true);
            }
            candidates = remaining;
        }
    }

    /// The states that reach a step of `board` without a fault, and without leaving `within`.
    fn can_step(&self, board: usize, within: &[bool]) -> Vec<bool> {
        let edges = (0..within.len())
            .filter(|&to| within[to])
            .flat_map(|to| &self.predecessors[to]);
        let mut pending: Vec<&(usize, Cause)> = edges
            .filter(|(_, cause)| *cause == Cause::StepOf(board))
            .collect();
        let mut found = vec![false; within.len()];
        while let Some(&(from, cause)) = pending.pop() {
            if cause != Cause::Fault && within[from] && !std::mem::replace(&mut found[from], true) {
                pending.extend(&self.predecessors[from]);
            }
        }
        found
    }
}

#[test]
fn arbiter_is_exclusive_and_starvation_free() {
    let model = Model::explore([Slot::First, Slot::Second]);
    println!("{} states", model.states.len());
    assert!(model.has_state_with_transfers([true, false]) && model.has_state_with_transfers([false, true]));
    assert!(!model.has_state_with_transfers([true, true]));
    assert!(!model.can_starve(0) && !model.can_starve(1));
}

#[test]
fn boards_with_same_slot_can_deadlock_but_keep_mutual_exclusion() {
    let model = Model::explore([Slot::First; 2]);
    assert!(!model.has_state_with_transfers([true, true]));
    assert!(model.can_starve(0));
}
