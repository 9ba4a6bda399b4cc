//! The incremental resync, its undo file, and lost writes: rules C11 to C13 and C16 of
//! `docs/internals/two-copies.md`. The mirror's [`Rules`] make the decisions.
//!
//! `copies` shows that there is one leader, and that only an in-sync replica succeeds it. These worlds
//! assume that. Each block is a region of its own.

mod state;

use std::fmt;

use ostrakon_mirror::rules::{Rule, Rules};

use self::state::{Phase, State};
use super::Violation;
use super::search::{Model, Successors};

/// A fault that occurs once, in addition to crashes and link failures.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    None,
    /// The disk of either in-sync replica acknowledges a write, and drops it.
    LostWrite,
    /// The standby's replica is restored from a snapshot.
    Restore,
    /// It is replaced by one from an abandoned history.
    Fork,
    /// An offline tool writes to it, without marks.
    UnmarkedWrite,
}

/// A world of two replicas that begin in sync.
#[derive(Clone, Copy, Debug)]
pub struct Resync {
    pub(super) rules: Rules,
    pub(super) blocks: usize,
    pub(super) writes: u8,
    pub(super) sync_points: u8,
    pub(super) resyncs: u8,
    pub(super) fault: Fault,
}

/// A host, its action, and the affected block.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step(usize, &'static str, Option<usize>);

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", ["A", "B"][self.0], self.1)?;
        self.2.map_or(Ok(()), |block| write!(out, " block {block}"))
    }
}

type AddStep<'a> = &'a mut dyn FnMut(Step, &dyn Fn(&mut State));

impl Resync {
    fn host_steps(&self, state: &State, host: usize, add: AddStep<'_>) {
        let own = &state.replicas[host];
        let rules = self.rules;
        if let Some(write) = own.write {
            let step = |what: &'static str| Step(host, what, Some(write.block.into()));
            if !own.has_marked(write) {
                add(step("marks"), &|state| {
                    state.replicas[host].marks |= 1 << write.block;
                });
            }
            if !write.is_saved {
                add(step("saves"), &|state| state.replicas[host].save(rules));
            }
            if rules.may_write(own.has_marked(write), write.is_saved) {
                add(step("writes"), &|state| state.complete_write(self, host, false));
                if self.fault == Fault::LostWrite && !state.has_had_fault && state.phase == Phase::InSync {
                    add(step("loses its write of"), &|state| {
                        state.complete_write(self, host, true);
                    });
                }
            }
        }
        for block in (0..self.blocks).filter(|&block| own.cached[block] != own.durable[block]) {
            add(Step(host, "has its cache write back", Some(block)), &|state| {
                state.replicas[host].durable[block] = own.cached[block];
            });
        }
        if own.open_point.is_some() {
            add(Step(host, "records the sync point", None), &|state| {
                state.record_point(rules, host);
            });
        }
        add(Step(host, "loses power", None), &|state| state.crash(host));
        if state.phase == Phase::Undecided {
            add(Step(host, "goes standalone", None), &|state| {
                state.take_over(host);
            });
        }
    }

    fn leader_steps(&self, state: &State, add: AddStep<'_>) {
        let step = |what: &'static str, block: Option<usize>| Step(state.leader(), what, block);
        let is_idle = state.replicas.iter().all(|replica| replica.write.is_none());
        if is_idle && state.phase != Phase::Undecided {
            for block in 0..self.blocks {
                if state.writes < self.writes {
                    add(step("begins a write of", Some(block)), &|state| {
                        state.submit(block);
                    });
                }
                if state.phase == Phase::InSync || state.uncompared >> block & 1 == 1 {
                    add(step("compares", Some(block)), &|state| {
                        state.compare(self.rules, block);
                    });
                }
            }
        }
        if state.has_session() {
            add(step("loses the link", None), &State::end_session);
            if state.sync_points < self.sync_points
                && state.replicas.iter().all(|replica| replica.open_point.is_none())
            {
                let marks = if self.rules.hold(Rule::KeepUncompared) {
                    state.uncompared
                } else {
                    0
                };
                add(step("sets a sync point", None), &|state| {
                    state.open_point(self.rules, marks);
                });
            }
        }
        match state.phase {
            Phase::Resyncing if is_idle && state.uncompared == 0 => add(step("pairs", None), &State::pair),
            Phase::Standalone if state.resyncs < self.resyncs => {
                add(step("invites its peer", None), &|state| state.invite(self));
                if is_idle && !state.has_had_fault && !matches!(self.fault, Fault::None | Fault::LostWrite) {
                    add(step("has the injected fault", None), &|state| {
                        state.inject_fault(self);
                    });
                }
            }
            _ => {}
        }
    }
}

impl Model for Resync {
    type State = State;
    type Step = Step;

    fn first(&self) -> State {
        State::first()
    }

    fn successors(&self, state: &State, out: &mut Successors<Self>) {
        let mut add = |step: Step, change: &dyn Fn(&mut State)| {
            let mut next = *state;
            change(&mut next);
            let checked = next.check();
            out.push((step, checked.map(|()| next)));
        };
        for host in 0..2 {
            self.host_steps(state, host, &mut add);
        }
        self.leader_steps(state, &mut add);
    }
}
