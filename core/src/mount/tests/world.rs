//! Complete nodes in the [`crate::testing`] environment, and common test helpers.

extern crate std;

use std::vec::Vec;

use crate::platform::request_ids::Owner;
use crate::testing::sessions::Counter;
use crate::testing::{Disk, Port, SECOND, VOLUME, fencing, rid};
use crate::{Ballot, Config, Duration, Event, FixedMemory, Instant, Leadership, Mount};

/// Clients of the volume. This is a few more than the largest number of voters.
pub(super) const CLIENTS: usize = 24;

pub(super) type World = WorldWith<{ CLIENTS + 16 }>;
/// Mounts with memory for this many connections.
pub(super) type WorldWith<const CONNS: usize> =
    crate::testing::World<Mount<FixedMemory<CLIENTS, CONNS>, Counter>>;

pub(super) fn elected(event: &Event) -> bool {
    matches!(event, Event::Elected(_))
}

pub(super) fn serving(event: &Event) -> bool {
    matches!(event, Event::Serving { .. })
}

pub(super) fn stopped(event: &Event) -> bool {
    matches!(event, Event::StoppedServing { clean: true, .. })
}

pub(super) fn connected(event: &Event) -> bool {
    matches!(event, Event::Connected { .. })
}

pub(super) fn disconnected(event: &Event) -> bool {
    matches!(event, Event::Disconnected { .. })
}

/// Gives a voter a lease of one second, and no fence.
pub(super) fn leased(config: &mut Config) {
    let voter = config.voter.as_mut().unwrap();
    (voter.can_fence, voter.lease) = (false, Some(SECOND));
}

/// The ballot under which a platform may act, and until when.
pub(super) fn led(leadership: Leadership) -> Option<(Ballot, Instant)> {
    match leadership {
        Leadership::Lead { ballot, until } => Some((ballot, until)),
        Leadership::None | Leadership::StepDown { .. } => None,
    }
}

impl<const CONNS: usize> WorldWith<CONNS> {
    /// A new volume without mounts.
    pub(super) fn new(quorum_count: u16) -> Self {
        Self::on(Disk::format(VOLUME, quorum_count, CLIENTS as u32), Duration(100))
    }

    /// A single voter. It must never fence, and must always wait for a deadline or for the disk.
    pub(super) fn alone(quorum_count: u16, change: impl FnOnce(&mut Config)) -> Self {
        let mut world = Self::new(quorum_count);
        world.voter(change);
        world.after_turn = |world, n| {
            let mount = &mut world.nodes[n];
            let host = &world.hosts[n];
            assert!(!host.asked_to_fence(), "there is nobody to fence");
            assert!(mount.has_ended() || mount.next_deadline().is_some() || !host.ios.is_empty());
        };
        world
    }

    /// Voters that have elected a leader, and are all connected to it.
    pub(super) fn with_voters(quorum_count: u16, voters: usize) -> Self {
        let mut world = Self::new(quorum_count);
        for _ in 0..voters {
            if world.voter(|_| {}) + 1 == usize::from(quorum_count) {
                world.pass(SECOND.times(3));
            }
        }
        world.pass(SECOND.times(3));
        assert!(world.nodes.iter().all(|mount| mount.connected_to().is_some()));
        world
    }

    /// Adds a voter. By default it can fence and has no lease.
    pub(super) fn voter(&mut self, change: impl FnOnce(&mut Config)) -> usize {
        let voter = fencing(self.nodes.len());
        self.add(|config| {
            config.voter = Some(voter);
            change(config);
        })
    }

    /// Adds a mount. By default it is a plain client.
    pub(super) fn add(&mut self, change: impl FnOnce(&mut Config)) -> usize {
        let n = self.nodes.len();
        let mut config = Config::client(rid(n));
        change(&mut config);
        let (memory, service) = Default::default();
        self.start(Mount::new(self.now, config, [n as u8; 32], memory, service))
    }

    /// The ballot under which the platform of this mount may act.
    pub(super) fn leads(&self, n: usize) -> Option<Ballot> {
        led(self.nodes[n].leadership(self.now)).map(|(ballot, _)| ballot)
    }

    /// Runs until the first mount's platform may act, which must be within 20 ms.
    #[track_caller]
    pub(super) fn begins_to_lead(&mut self) -> Ballot {
        self.run_until(Duration::from_millis(20), |world| world.leads(0).is_some());
        self.leads(0).expect("it leads")
    }

    pub(super) fn leader(&self) -> usize {
        let leads = |&n: &usize| self.hosts[n].alive && self.leads(n).is_some();
        (0..self.nodes.len()).find(leads).expect("a mount leads")
    }

    pub(super) fn followers(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&n| n != self.leader()).collect()
    }

    /// Kills a process, and closes its connections. Its host first sends the proofs of death,
    /// unless its port is silent.
    pub(super) fn kill(&mut self, n: usize) {
        let sends = self.hosts[n].port != Port::Silent;
        for wire in self.wires.iter().filter(|wire| sends && wire.server() == Some(n)) {
            if let (Some(mut proof), Some((client, conn))) = (wire.proof, wire.ends[0].owner) {
                let used = self.nodes[client].handle_bytes(self.now, conn, &mut proof.0);
                assert_eq!(used, proof.0.len());
            }
        }
        (self.hosts[n].alive, self.hosts[n].listening) = (false, false);
        self.cut_where(|wire| wire.client() == Some(n) || wire.server() == Some(n));
    }

    /// The time of the first disk request of this mount's election, from `after` on.
    pub(super) fn voted_after(&self, n: usize, after: Instant) -> Option<Instant> {
        let mut asked = self.hosts[n].asked.iter().filter(|(at, _)| *at >= after);
        let first = asked.find(|(_, request)| Owner::of(request.id()) == Some(Owner::Election));
        first.map(|&(at, _)| at)
    }
}
