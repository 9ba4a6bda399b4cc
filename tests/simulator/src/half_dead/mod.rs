//! Runs in which one part of one host fails for a while. The times are the product's defaults.
//!
//! This file has the table of cases. `fault` injects a case's fault, and `promises` checks:
//!
//! 1. If some host could serve, one does, within [`Case::gap_max`].
//! 2. If one more fault would stop the service, an event says so within 30 s.
//! 3. After the fault ends, the cluster recovers fully without an operator.

mod fault;
mod promises;

use std::fmt;

use super::clock::Time;
use super::dice::Dice;
use super::options::{FenceKind, Options, Span};
use super::scenario::voters;
use super::trace::TraceMode;
use super::world::World;

const SECOND: Time = 1_000_000;

/// The kind of cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cluster {
    /// Nodes that fence one another.
    Fenced,
    /// Nodes with seats, and no fence.
    Seats,
    /// Electors.
    Electors,
}

/// The component that fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Component {
    /// The cable and the switch.
    Link,
    /// The address of the host.
    Address,
    /// The path to the disk.
    Disk,
    /// The process.
    Process,
    /// The free entries of the log (`Gone`), or of the client table (`ComesAndGoes`).
    Room,
}

/// A failure mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailureMode {
    /// The part is gone, and its users get errors.
    Gone,
    /// The part is there, and does nothing.
    Hangs,
    /// The part works, but slowly.
    Slow,
    /// The part fails intermittently.
    ComesAndGoes,
}

/// One cell of the table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Case {
    /// The kind of cluster.
    pub cluster: Cluster,
    /// What fails.
    pub part: Component,
    /// How it fails.
    pub way: FailureMode,
    /// Whether the fault hits the leader, or a standby.
    pub on_leader: bool,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = if self.on_leader { "the leader" } else { "a standby" };
        write!(f, "{:?}, {:?} {:?} on {host}", self.cluster, self.part, self.way)
    }
}

impl Case {
    /// All cases.
    pub fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for cluster in [Cluster::Fenced, Cluster::Seats, Cluster::Electors] {
            for part in [
                Component::Link,
                Component::Address,
                Component::Disk,
                Component::Process,
                Component::Room,
            ] {
                for way in [
                    FailureMode::Gone,
                    FailureMode::Hangs,
                    FailureMode::Slow,
                    FailureMode::ComesAndGoes,
                ] {
                    all.extend([true, false].map(|on_leader| Self {
                        cluster,
                        part,
                        way,
                        on_leader,
                    }));
                }
            }
        }
        all.retain(Self::exists);
        all
    }

    fn exists(&self) -> bool {
        let has_network = self.cluster != Cluster::Electors;
        match (self.part, self.way) {
            (Component::Disk | Component::Process, _) => true,
            (Component::Address, FailureMode::Slow)
            | (Component::Room, FailureMode::Hangs | FailureMode::Slow) => false,
            (Component::Link | Component::Address, _) => has_network,
            // Only leaders fill the log, and only standbys the table.
            (Component::Room, FailureMode::Gone) => self.on_leader,
            (Component::Room, FailureMode::ComesAndGoes) => has_network && !self.on_leader,
        }
    }

    /// The longest time without a leader that can serve, with a fence of 20 ms. The table of
    /// half-dead hosts in `docs/internals/design.md` has the same times.
    pub const fn gap_max(&self) -> Time {
        SECOND
            * match (self.part, self.way) {
                _ if !self.on_leader => 0,
                // The platform takes up to 2 s more to report a lost link.
                (Component::Link | Component::Address, _) => 3,
                (Component::Process, FailureMode::Gone | FailureMode::Hangs) => 5,
                (Component::Disk, FailureMode::Gone) => 7,
                _ => 20,
            }
    }

    fn options(&self, dice: &mut Dice) -> Options {
        let count = dice.between(2, 3);
        let mut scenario = voters(count as usize).quorum(count as u16 - 1);
        if self.cluster == Cluster::Seats {
            scenario = scenario.seats();
        }
        let mut options = scenario.options;
        (options.write_time_max_ms, options.silence_max_ms) = (4_000, 3_000);
        (options.recovery_ms, options.fence_time_max_ms) = (10_000, 30_000);
        options.disk.latency = Span(100, dice.scattered(200, 2_000));
        options.fence.kind = dice
            .pick(&[FenceKind::PowerOff, FenceKind::KillProcess])
            .unwrap_or(FenceKind::PowerOff);
        if self.part == Component::Room && self.way == FailureMode::ComesAndGoes {
            options.clients_max = count as u32 + dice.between(1, 6) as u32;
        }
        if self.cluster == Cluster::Electors {
            options.for_electors();
            (options.silence_max_ms, options.one_buffer) = (600, dice.one_in(2));
        }
        options
    }
}

/// The world of this seed. Consecutive seeds go through all cases.
pub(super) fn world(seed: u64, trace_mode: TraceMode) -> World {
    let all = Case::all();
    let mut dice = Dice::new(seed);
    let case = all[(seed % all.len() as u64) as usize];
    let mut world = World::new(case.options(&mut dice), dice, trace_mode);
    world.case = Some(case);
    world
}
