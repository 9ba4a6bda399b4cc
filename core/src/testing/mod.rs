//! A scripted world in memory, for core's unit tests and for the fuzzer.
//!
//! A [`World`] has one clock, one [`Disk`], one network and some hosts. Each [`Host`] is the
//! platform of one [`Node`]. Nothing is random, and nothing fails until a test says so.
//!
//! | node | where | what the test plays |
//! |---|---|---|
//! | a whole mount | `node.rs` | nothing |
//! | a client and a server | `sessions.rs` | the election |
//! | an election | `election/tests/mod.rs` | the client and the server |

extern crate std;

#[cfg(test)]
pub(crate) mod client;
mod disk;
mod host;
#[cfg(test)]
pub(crate) mod insider;
mod net;
mod node;
#[cfg(test)]
pub(crate) mod sessions;

use core::net::SocketAddr;
use std::vec::Vec;

use crate::{Duration, Event, FenceOutcome, FenceParam, Instant, Rid, VoterConfig};
pub use disk::{Disk, DiskFault, FAILS, Io, KEY, Loss, Trouble, VOLUME};
pub use host::Host;
pub use net::{End, Port, Wire};
pub use node::Node;

pub const SECOND: Duration = Duration::from_secs(1);

/// More rounds than this at one instant count as endless.
const ROUNDS_MAX: u32 = 1_000;

pub struct World<N> {
    pub now: Instant,
    /// `nodes[n]` runs on `hosts[n]`.
    pub nodes: Vec<N>,
    pub hosts: Vec<Host>,
    pub disk: Disk,
    /// How long a disk request takes.
    pub latency: Duration,
    /// A fault that hits the disk requests of all hosts.
    pub fault: Option<DiskFault>,
    pub wires: Vec<Wire>,
    /// What happens to a connect to an address that no host has.
    pub elsewhere: Port,
    /// The answer to every fence request. `None` leaves the requests waiting.
    pub fence: Option<FenceOutcome>,
    /// Runs after each turn of a node, for example to check an invariant.
    pub after_turn: fn(&mut Self, usize),
}

pub fn rid(n: usize) -> Rid {
    Rid::new(n as u64 + 1).expect("it is not 0")
}

pub fn addr(n: usize) -> SocketAddr {
    ([10, 0, 0, n as u8], 7000).into()
}

/// The settings of a voter on host `n` that can fence and has no lease.
pub fn fencing(n: usize) -> VoterConfig {
    VoterConfig::fencing(addr(n), FenceParam::default())
}

impl<N: Node> World<N> {
    /// A world without hosts.
    pub fn on(disk: Disk, latency: Duration) -> Self {
        Self {
            now: Instant(1_000_000),
            nodes: Vec::new(),
            hosts: Vec::new(),
            disk,
            latency,
            fault: None,
            wires: Vec::new(),
            elsewhere: Port::Refuses,
            fence: None,
            after_turn: |_, _| {},
        }
    }

    /// Starts a node on a new host, and returns its index.
    pub fn start(&mut self, node: N) -> usize {
        let n = self.nodes.len();
        self.nodes.push(node);
        self.hosts.push(Host::new(addr(n)));
        n
    }

    /// Gives a node one turn, and answers none of its requests. Returns what [`Node::turn`] does.
    pub fn turn(&mut self, n: usize) -> bool {
        self.hosts[n].begin_turn(self.now, self.latency);
        let again = self.nodes[n].turn(&mut self.hosts[n]);
        self.transmit(n);
        (self.after_turn)(self, n);
        again
    }

    /// Gives each running node its due answers and one turn. Then the network delivers.
    /// Returns whether a node has new input, so that the next round is due at once.
    pub fn round(&mut self) -> bool {
        let mut again = false;
        for n in 0..self.nodes.len() {
            if !self.hosts[n].runs() {
                continue;
            }
            self.complete_due(n);
            while let (Some(outcome), false) = (self.fence, self.hosts[n].fencing.is_empty()) {
                self.answer_fence(n, 0, outcome);
            }
            again |= self.turn(n) | self.answer_connect(n, false);
            again |= self.fence.is_some() && !self.hosts[n].fencing.is_empty();
            again |= self.next_io(n).is_some_and(|(due, _)| due <= self.now);
        }
        again | self.carry()
    }

    /// Answers one of the waiting fence requests of a node.
    pub fn answer_fence(&mut self, n: usize, which: usize, outcome: FenceOutcome) {
        let victim = self.hosts[n].fencing.remove(which);
        self.hosts[n].fenced.push(victim);
        self.nodes[n].fence_ended(self.now, victim, outcome);
    }

    /// The earliest deadline of a running node, or the end of a disk request if that is earlier.
    pub fn next_due(&mut self) -> Instant {
        let mut due = Instant::NEVER;
        for n in 0..self.nodes.len() {
            if self.hosts[n].runs() {
                due = due.min(self.nodes[n].deadline(self.now).unwrap_or(due));
                due = self.next_io(n).map_or(due, |(io, _)| io.min(due));
            }
        }
        due.max(self.now)
    }

    /// Runs until the condition holds, for `span` at most. Returns whether it holds.
    ///
    /// The clock jumps to the next deadline when no node has input. So a node that forgets to
    /// announce a deadline is late, as on a real platform.
    pub fn run_until(&mut self, span: Duration, mut holds: impl FnMut(&Self) -> bool) -> bool {
        let end = self.now + span;
        let mut again = true;
        let mut rounds = 0;
        while !holds(self) {
            if !again && self.now >= end {
                return false;
            }
            let next = if again { self.now } else { self.next_due().min(end) };
            rounds = if next > self.now { 0 } else { rounds + 1 };
            assert!(rounds < ROUNDS_MAX, "a node never comes to rest");
            self.now = next;
            again = self.round();
        }
        true
    }

    /// Runs for this long.
    pub fn pass(&mut self, span: Duration) {
        self.run_until(span, |_| false);
    }

    /// Runs until no node has input. No time passes.
    pub fn settle(&mut self) {
        self.pass(Duration::ZERO);
    }

    /// Runs until a node tells a new event of this kind, and returns the time. Panics after `span`.
    #[track_caller]
    pub fn until(&mut self, n: usize, span: Duration, wanted: impl Fn(&Event) -> bool) -> Instant {
        let seen = self.hosts[n].events.len();
        let came = self.run_until(span, |world| world.hosts[n].events[seen..].iter().any(&wanted));
        assert!(came, "the event never came: {:#?}", self.hosts[n].events);
        self.now
    }

    /// How many events of this kind a node has told.
    pub fn count(&self, n: usize, wanted: impl Fn(&Event) -> bool) -> usize {
        self.hosts[n].events.iter().filter(|event| wanted(event)).count()
    }

    /// Whether a node has told an event of this kind.
    pub fn saw(&self, n: usize, wanted: impl Fn(&Event) -> bool) -> bool {
        self.hosts[n].events.iter().any(wanted)
    }

    /// Whether a node has told exactly this event.
    pub fn told(&self, n: usize, event: &Event) -> bool {
        self.hosts[n].events.contains(event)
    }
}
