//! One lease, and the clocks of two hosts. The steps follow `core/src/store/data/leases.rs`.
//!
//! No leader is fenced, and all have the same term. A superseded leader keeps renewing, expiring and writing.
//! Its records count until a later epoch has a checkpoint, but it acknowledges nothing.

use std::fmt;

use ostrakon_core::store::rules::{Rule, Rules};

use super::Violation;
use super::search::{Model, Successors};

/// The time of the lease, in ticks.
const LEASE_TICKS: u8 = 2;

/// The own clock of each host is ahead of real time by this much.
const AHEAD_TICKS: [u8; 2] = [0, LEASE_TICKS];

/// A world with a lease, and its limits.
#[derive(Clone, Copy, Debug)]
pub struct Leases {
    /// The rules in force.
    pub rules: Rules,
    /// Generations, on either host.
    pub leaders: u8,
    /// The real time at which the world ends.
    pub ticks: u8,
}

#[derive(Clone, Copy, Hash, Debug)]
struct Rows {
    /// The store's clock in the last record.
    clock: u8,
    /// The clock at the last renewal, or `None` if the lease has ended.
    renewed: Option<u8>,
}

#[derive(Clone, Copy, Hash, Debug)]
struct Leader {
    number: u8,
    /// The rows in the cache, once the log is copied.
    rows: Option<Rows>,
    /// The real time at which the leader began to serve, and the store's clock then.
    since: Option<(u8, u8)>,
    /// A record is not durable yet.
    is_dirty: bool,
    /// The real time of a keep-alive that has no response yet.
    pending_keep_alive: Option<u8>,
}

#[derive(Clone, Copy, Hash, Debug)]
pub(super) struct State {
    now: u8,
    /// The highest marker, and the generation of the newest root.
    marker: u8,
    root: u8,
    /// What a recovery would find.
    durable: Rows,
    leaders: [Option<Leader>; 2],
    /// The holder counts on its lease until this real time.
    promised: u8,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Act {
    Begins,
    CopiesLog,
    WritesRoot,
    Renews,
    RecordsClock,
    Expires,
    WritesLog,
    Answers,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Tick,
    Host(usize, Act),
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tick => write!(out, "time passes"),
            Self::Host(host, act) => write!(out, "host {}: {act:?}", host + 1),
        }
    }
}

impl Model for Leases {
    type State = State;
    type Step = Step;

    fn first(&self) -> State {
        State {
            now: 0,
            marker: 0,
            root: 0,
            durable: Rows {
                clock: 0,
                renewed: Some(0),
            },
            leaders: [None; _],
            promised: LEASE_TICKS,
        }
    }

    fn successors(&self, state: &State, out: &mut Successors<Self>) {
        use Act::*;
        if state.now < self.ticks {
            let now = state.now + 1;
            out.push((Step::Tick, Ok(State { now, ..*state })));
        }
        for host in 0..state.leaders.len() {
            for act in [
                Begins,
                CopiesLog,
                WritesRoot,
                Renews,
                RecordsClock,
                Expires,
                WritesLog,
                Answers,
            ] {
                out.extend(
                    self.act(*state, host, act)
                        .map(|next| (Step::Host(host, act), Ok(next))),
                );
            }
        }
    }

    fn check(&self, _before: &State, state: &State) -> Result<(), Violation> {
        if state.durable.renewed.is_none() && state.now < state.promised {
            return Err(Violation::LeaseEndsEarly);
        }
        if (0..state.leaders.len()).any(|host| self.left(state, host) > Some(LEASE_TICKS)) {
            Err(Violation::LeaseEndsLate)
        } else {
            Ok(())
        }
    }
}

impl Leases {
    /// The clock that a serving leader writes to the row of a lease.
    fn clock(&self, state: &State, host: usize) -> Option<u8> {
        let (since, clock_then) = state.leaders[host]?.since?;
        Some(clock_then + state.now - since)
    }

    /// The ticks until a serving leader may end the lease.
    fn left(&self, state: &State, host: usize) -> Option<u8> {
        let leader = state.leaders[host]?;
        let mut renewed = leader.rows?.renewed?;
        let (_, clock_then) = leader.since?;
        if !self.rules.hold(Rule::NoTerm) {
            // As in format 1: a leader takes a row with its term for its own.
            renewed = renewed.max(clock_then);
        }
        Some((renewed + LEASE_TICKS).saturating_sub(self.clock(state, host)?))
    }

    /// `None` if this step is not possible.
    fn act(&self, mut state: State, host: usize, act: Act) -> Option<State> {
        let rules = self.rules;
        let clock = self.clock(&state, host);
        let left = self.left(&state, host);
        if let Act::Begins = act {
            state.marker += 1;
            let number = state.marker;
            state.leaders[host] = Some(Leader {
                number,
                rows: None,
                since: None,
                is_dirty: false,
                pending_keep_alive: None,
            });
            return (number <= self.leaders).then_some(state);
        }
        let leader = state.leaders[host].as_mut()?;
        let checks_leadership = rules.look_succeeds(leader.number.into(), Some(state.marker.into()));
        match (act, &mut leader.rows) {
            (Act::CopiesLog, None) if checks_leadership => leader.rows = Some(state.durable),
            (Act::WritesRoot, Some(rows)) if state.root < leader.number => {
                let continues = rules.hold(Rule::ClockFromLog) && rules.hold(Rule::NoTerm);
                let clock_then = if continues {
                    rows.clock
                } else {
                    state.now + AHEAD_TICKS[host]
                };
                (state.root, state.durable) = (leader.number, *rows);
                leader.since = Some((state.now, clock_then));
            }
            (Act::Renews, Some(rows)) if left.is_some() => {
                (rows.clock, rows.renewed) = (clock?, clock);
                leader.is_dirty |= rules.hold(Rule::RecordRenewal);
                leader.pending_keep_alive = Some(state.now);
            }
            (Act::RecordsClock, Some(rows)) => (rows.clock, leader.is_dirty) = (clock?, true),
            (Act::Expires, Some(rows)) if left == Some(0) => {
                (rows.clock, rows.renewed, leader.is_dirty) = (clock?, None, true);
            }
            (Act::WritesLog, Some(rows)) if leader.is_dirty => {
                leader.is_dirty = false;
                if state.root == leader.number {
                    state.durable = *rows;
                }
            }
            (Act::Answers, _) if checks_leadership && !leader.is_dirty => {
                state.promised = state
                    .promised
                    .max(leader.pending_keep_alive.take()? + LEASE_TICKS);
            }
            _ => return None,
        }
        Some(state)
    }
}
