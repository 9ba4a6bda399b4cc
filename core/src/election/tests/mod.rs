//! Elections on a shared disk. The tests simulate the client and the server of each voter.

extern crate std;

mod confirmed_fences;
mod device;
mod region;
mod scenarios;
mod stopping;

use std::string::String;
use std::vec;
use std::vec::Vec;

use super::{Election, LeaderFacts, Lost};
use crate::bounds::{BLOCK_BYTES, SEAL_BLOCKS};
use crate::format::ids::{BootId, HostId, Mark};
use crate::format::{Doorbell, RegionBlock, SUPER_COPIES, encode_empty};
use crate::platform::checksum::portable;
use crate::platform::event::{GaveUp, Silenced};
use crate::superblock::SuperStore;
use crate::testing::{Disk, FAILS, Host, Io, Node, SECOND, Trouble, VOLUME, fencing, rid};
use crate::{
    Ballot, BlockNo, Config, DiskError, DiskOutcome, DiskRequest, Duration, Event, FenceOutcome, Geometry,
    Instant, IoId, Platform, Rid, VolumeId, VoterConfig,
};

const CLIENTS: u32 = 64;

type World = crate::testing::World<Voter>;

struct Voter {
    election: Election,
    supers: SuperStore,
    facts: LeaderFacts,
    /// The ballot under which the server runs.
    served: Option<Ballot>,
    /// The server starts, but does not serve until the test sets `facts.serving`.
    starts_slowly: bool,
    /// The server has writes outstanding, so it cannot stop.
    hold_server: bool,
    /// Completions with a wrong id come before each real one.
    strays: bool,
    /// Region blocks that the voter has read since its last write to the region.
    collected: u32,
    last_read: Option<BlockNo>,
}

fn geometry() -> Geometry {
    Disk::geometry(CLIENTS)
}

fn in_region(index: u64) -> BlockNo {
    BlockNo(geometry().region.0 + index)
}

impl Node for Voter {
    fn turn(&mut self, host: &mut Host) -> bool {
        let now = host.now();
        let election = &mut self.election;
        election.set_facts(now, self.facts);
        election.poll(now);
        let elected = election.elected();
        let held = self.hold_server && elected.is_none();
        if self.served != elected && !held {
            self.facts.serving = elected.is_some() && !self.starts_slowly;
            election.set_server_off(now, elected.is_none());
            self.served = elected;
        }
        while let Some(request) = election.poll_disk(now, &mut self.supers, &mut host.blocks[..BLOCK_BYTES]) {
            let region = in_region(0)..in_region(64);
            match request {
                DiskRequest::Read { first, count, .. } if region.contains(&first) => {
                    (self.collected, self.last_read) = (self.collected + count, Some(first));
                }
                DiskRequest::Write { first, .. } if region.contains(&first) => {
                    let read = core::mem::take(&mut self.collected);
                    let has_probed = read == 1
                        && self.last_read == Some(first)
                        && matches!(election.stage, super::VoterStage::Seal(_));
                    assert!(
                        read >= 62 || has_probed,
                        "R2: a write after reading only {read} blocks"
                    );
                }
                _ => {}
            }
            host.disk(request);
        }
        while let Some(request) = election.poll_fence(now) {
            host.fence(&request);
        }
        host.events.extend(core::iter::from_fn(|| election.poll_event()));
        false
    }

    /// A mount polls its election at any time, so these tests poll it every 100 µs.
    fn deadline(&mut self, now: Instant) -> Option<Instant> {
        Some(now + Duration(100))
    }

    fn io_ended(&mut self, now: Instant, id: IoId, outcome: DiskOutcome<'_>) {
        if self.strays {
            let wrong = IoId(id.0.wrapping_sub(1));
            let failed = DiskOutcome::Failed(DiskError::Failed);
            for outcome in [failed, DiskOutcome::Read(&[]), DiskOutcome::Done] {
                self.election.handle_disk(now, &mut self.supers, wrong, outcome);
            }
        }
        self.election.handle_disk(now, &mut self.supers, id, outcome);
    }

    fn fence_ended(&mut self, now: Instant, victim: Ballot, outcome: FenceOutcome) {
        self.election.handle_fence(now, victim, outcome);
    }
}

impl World {
    /// A new volume, with fences that work.
    fn voters(quorum_count: u16, count: usize) -> Self {
        let mut world = Self::on(Disk::format(VOLUME, quorum_count, CLIENTS), Duration(300));
        world.fence = Some(FenceOutcome::Done);
        world.after_turn = |world, n| {
            world.kill_victims_of(n);
            let leaders = world.leaders();
            assert!(leaders.len() <= 1, "two leaders: {leaders:?}");
        };
        for _ in 0..count {
            world.add(|_| {});
        }
        world
    }

    fn kill_victims_of(&mut self, n: usize) {
        if self.fence == Some(FenceOutcome::Done) && !self.hosts[n].fencing.is_empty() {
            for other in 0..self.hosts.len() {
                let spared = self.hosts[n]
                    .fencing
                    .iter()
                    .all(|victim| victim.rid != rid(other));
                self.hosts[other].alive &= spared;
            }
        }
    }

    /// Adds a voter that wants a leader.
    fn add(&mut self, adjust: impl FnOnce(&mut VoterConfig)) -> usize {
        let n = self.nodes.len();
        let mut voter = fencing(n);
        adjust(&mut voter);
        let config = Config {
            host: HostId(n as u64),
            boot: BootId([n as u8; 16]),
            voter: Some(voter),
            ..Config::client(rid(n))
        };
        let mut election = Election::new(&config, voter, 99 + n as u64);
        election.set_wanted(self.now, true, None);
        self.start(Voter {
            election,
            supers: SuperStore::empty(),
            facts: LeaderFacts {
                voters: 1,
                in_reach: 1,
                remote_seen: true,
                serving: false,
            },
            served: None,
            starts_slowly: false,
            hold_server: false,
            strays: false,
            collected: 0,
            last_read: None,
        })
    }

    /// The living voters that lead and have the right to act.
    fn leaders(&self) -> Vec<usize> {
        let leads = |&n: &usize| {
            let election = &self.nodes[n].election;
            self.hosts[n].alive && election.elected().is_some() && election.right(self.now).is_some()
        };
        (0..self.nodes.len()).filter(leads).collect()
    }

    /// Runs until the condition holds. Panics after `span`.
    #[track_caller]
    fn expect(&mut self, span: Duration, holds: impl FnMut(&Self) -> bool) {
        assert!(self.run_until(span, holds), "{:#?}", self.stages());
    }

    #[track_caller]
    fn expect_leader(&mut self, span: Duration) -> usize {
        self.expect(span, |world| !world.leaders().is_empty());
        self.leaders()[0]
    }

    /// Elects a leader, connects all voters to it, and lets it serve for a second.
    #[track_caller]
    fn establish_leader(&mut self) -> usize {
        let leader = self.expect_leader(SECOND.times(3));
        self.connect_all(leader);
        self.pass(SECOND);
        leader
    }

    fn stages(&self) -> Vec<String> {
        let show = |voter: &Voter| std::format!("{:?} {:?}", voter.election.step, voter.election.stage);
        self.nodes.iter().map(show).collect()
    }

    /// The other voters connect to the leader, and so leave the election.
    fn connect_all(&mut self, leader: usize) {
        self.nodes[leader].facts.voters = self.hosts.iter().filter(|host| host.alive).count() as u16;
        for (n, voter) in self.nodes.iter_mut().enumerate() {
            voter.election.set_admitted(true);
            voter.election.set_wanted(self.now, n == leader, None);
        }
    }

    /// The other voters lose their connections to the leader.
    fn lose(&mut self, leader: usize, died: bool) {
        let server = self.nodes[leader].served.expect("it serves");
        let heard = self.now;
        let lost = Some(Lost { server, heard, died });
        for n in (0..self.nodes.len()).filter(|&n| n != leader) {
            self.nodes[n].election.set_wanted(self.now, true, lost);
        }
    }
}
