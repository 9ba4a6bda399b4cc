//! Two replicas and a witness. `docs/internals/two-copies.md` has the rules, and the mirror's [`Rules`] make
//! the decisions.
//!
//! There is no election and no clock: a host leads, crashes or gives up at any step. The store is one block.
//! These worlds show that the replicas act like one disk, which only its newest leader uses.
//!
//! - `state`: hosts, disks and sessions, and the checks.
//! - `hosts`: roles, claims and faults.
//! - `sessions`: consents, invitations and pairing.
//! - `tasks`: requests, the resync and healing.
//! - `worlds`: the worlds to explore, and for each rule a world that needs it.

mod hosts;
mod sessions;
mod state;
mod tasks;
mod worlds;

use std::fmt;

use ostrakon_mirror::rules::Rules;

use self::state::State;
pub(super) use self::worlds::cases;
use super::Violation;
use super::search::{Model, Successors};

/// What the hosts use as their witness.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Witness {
    Shared,
    /// There are two witnesses, and a host may find either at any time.
    Replaced,
    /// Each seat has its own device, and both have one id.
    Cloned,
    /// Breaks an assumption: the witness loses its claims once.
    Forgetful,
    /// Like `Forgetful`, but a host learns its peer's rank before it leads again.
    Restored,
}

/// Faults of the replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    None,
    /// While both replicas have the block, one loses it.
    Damage,
    /// One read of a resync gives wrong bytes.
    Misread,
    /// The first replica is rolled back to its initial state. Its host then learns the other's rank.
    Restore,
}

/// A world with two replicas.
#[derive(Clone, Copy, Debug)]
pub struct Copies {
    rules: Rules,
    /// A third host has a blank replica for seat 2. The old host of that seat may keep running.
    hosts: usize,
    epochs: u64,
    /// Witness slots per seat.
    slots: u64,
    witness: Witness,
    fault: Fault,
    /// Without requests, a world explores only who may go standalone.
    has_requests: bool,
    /// The disks have volatile caches, and a write may outlive its role.
    has_caches: bool,
    /// The assumption that a claim lands before its seat uses the slot again.
    claims_land_in_time: bool,
    /// Without this check, the search for a missing rule continues to a worse violation.
    checks_progress: bool,
}

/// A host and its action.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step(usize, &'static str);

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", ["A", "B", "C"][self.0], self.1)
    }
}

/// Collects the steps of one host.
struct Steps<'a> {
    world: &'a Copies,
    state: &'a State,
    host: usize,
    out: &'a mut Successors<Copies>,
}

impl Steps<'_> {
    fn add(&mut self, what: &'static str, change: impl FnOnce(&mut State)) {
        self.add_checked(what, |state| {
            change(state);
            Ok(())
        });
    }

    fn add_checked(&mut self, what: &'static str, change: impl FnOnce(&mut State) -> Result<(), Violation>) {
        let mut next = self.state.clone();
        let checked = change(&mut next).and_then(|()| next.settle(self.world));
        self.out.push((Step(self.host, what), checked.map(|()| next)));
    }
}

impl Model for Copies {
    type State = State;
    type Step = Step;

    fn first(&self) -> State {
        State::first(self)
    }

    fn successors(&self, state: &State, out: &mut Successors<Self>) {
        for host in 0..self.hosts {
            let mut steps = Steps {
                world: self,
                state,
                host,
                out,
            };
            steps.role_steps();
            steps.claim_steps();
            steps.fault_steps();
            steps.session_steps();
            steps.disk_steps();
            steps.task_steps();
        }
    }
}
