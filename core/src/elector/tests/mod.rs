//! Electors on the smallest board: it has one disk buffer of one block.

extern crate std;

mod breaches;
mod heartbeat;
mod leadership;
mod limits;

use std::vec::Vec;

use crate::bounds::BLOCK_BYTES;
use crate::format::ids::{Term, WriteNr};
use crate::format::{LogEntry, QuorumHead, encode_quorum};
use crate::platform::checksum::portable;
use crate::platform::config::BaseConfig;
use crate::platform::event::Fault;
use crate::testing::{Disk, Host, Node, SECOND, VOLUME, fencing, rid};
use crate::{
    Ballot, BlockNo, Config, DiskOutcome, DiskRequest, Duration, Elector, ElectorPlatform, Event,
    FenceOutcome, FenceParam, FenceRequest, Instant, IoId, Leadership, Platform, Remains,
};

type World = crate::testing::World<Board>;

struct Board {
    elector: Elector,
    orders: Orders,
}

/// The last commands to the platform, and its responses.
struct Orders {
    leadership: Leadership,
    guard: Option<Instant>,
    has_watchdog: bool,
    /// A test sets this. The platform then answers each fence request at once.
    fence_outcome: Option<FenceOutcome>,
}

struct Port<'a>(&'a mut Host, &'a mut Orders);

impl ElectorPlatform for Port<'_> {
    fn now(&self) -> Instant {
        self.0.now()
    }

    fn wait(&mut self, _elector: &mut Elector, _deadline: Option<Instant>) {
        panic!("a turn does not wait");
    }

    fn follow(&mut self, leadership: Leadership) -> Option<Remains> {
        self.1.leadership = leadership;
        self.0.follow(leadership)
    }

    fn guard(&mut self, until: Option<Instant>) {
        self.1.guard = until;
        self.0.guard(until);
    }

    fn supports_lease(&self) -> bool {
        self.1.has_watchdog
    }

    fn tell(&mut self, event: Event) {
        self.0.tell(event);
    }

    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        self.1.fence_outcome.or_else(|| self.0.fence(request))
    }

    fn has_power_fence(&self) -> bool {
        false
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        self.0.ios.is_empty().then(|| &mut self.0.blocks[..BLOCK_BYTES])
    }

    fn disk(&mut self, request: DiskRequest) {
        self.0.disk(request);
    }
}

impl Node for Board {
    fn turn(&mut self, host: &mut Host) -> bool {
        self.elector.turn(&mut Port(host, &mut self.orders));
        false
    }

    fn deadline(&mut self, _now: Instant) -> Option<Instant> {
        self.elector.next_deadline()
    }

    fn io_ended(&mut self, now: Instant, id: IoId, outcome: DiskOutcome<'_>) {
        self.elector.handle_disk(now, id, outcome);
    }

    fn fence_ended(&mut self, now: Instant, victim: Ballot, outcome: FenceOutcome) {
        self.elector.handle_fence(now, victim, outcome);
    }
}

/// The ballots of leaders that died before they served.
fn leftovers(count: usize) -> Vec<Ballot> {
    let ballot = |n| Ballot {
        term: Term(1),
        rid: rid(100 + n),
    };
    (0..count).map(ballot).collect()
}

impl World {
    /// A new volume, with fences that work.
    fn electors(quorum_count: u16, count: usize, adjust: impl Fn(&mut Config)) -> Self {
        let mut world = Self::on(Disk::format(VOLUME, quorum_count, 0), Duration(300));
        world.fence = Some(FenceOutcome::Drained);
        for n in 0..count {
            let mut config = Config::elector(rid(n), FenceParam::default());
            config.transfer_blocks = 1;
            adjust(&mut config);
            world.start(Board {
                elector: Elector::new(world.now, config, 99 + n as u64),
                orders: Orders {
                    leadership: Leadership::None,
                    guard: None,
                    has_watchdog: true,
                    fence_outcome: None,
                },
            });
        }
        world
    }

    /// Writes a region block in the name of an absent elector. Its log has these ballots.
    fn write_region(&mut self, index: usize, write_nr: u64, log: &[Ballot]) {
        let head = QuorumHead {
            write_nr: WriteNr(write_nr),
            ..QuorumHead::first_of(rid(200 + index))
        };
        let basics = BaseConfig::from(&Config::client(head.writer));
        let entries: Vec<LogEntry> = log.iter().map(|&of| fencing(0).entry(&basics, of)).collect();
        let at = BlockNo(Disk::geometry(0).region.0 + index as u64);
        encode_quorum(&head, &entries, at, VOLUME, portable, self.disk.block(at));
    }

    /// Runs until a platform is told to lead. Returns its host.
    #[track_caller]
    fn expect_lead(&mut self, span: Duration) -> usize {
        let leads = |board: &Board| matches!(board.orders.leadership, Leadership::Lead { .. });
        self.run_until(span, |world| world.nodes.iter().any(leads));
        self.nodes.iter().position(leads).expect("a leader")
    }
}
