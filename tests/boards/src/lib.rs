//! A pair of boards that run the firmware kit in virtual time. A disk request takes 1 ms, the serial
//! link has 1 Mbit/s, and computing takes no time.

#![forbid(unsafe_code)]

mod hardware;

use std::rc::Rc;

use hardware::{BITS_PER_SECOND, Chassis, Hardware, VOLUME_BYTES};
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::platform::checksum;
use ostrakon_core::{
    BlockNo, Config, Duration, Elector, FenceOutcome, Geometry, Instant, NewVolume, SuperBlock, VolumeId,
    VolumeKey,
};
use ostrakon_kit::kv::{self, Node, Options, Slot};
use ostrakon_kit::link::{Link, LinkMemory};
use ostrakon_kit::{BlockingDisk, Clock, Driver, Kit};

/// What the boards run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// Electors. A failover ends when the standby leads.
    Electors,
    /// Voters with a store. A failover ends with the standby's first acknowledged put.
    Voters,
    /// The same, and the serial cable has been dead for a while.
    VotersWithDeadCable,
}

/// The use of a power-good pin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Signal {
    /// There is no pin.
    None,
    /// Each board reports it.
    Wired,
    /// Electors also allow a slow heartbeat.
    SlowHeartbeat,
}

/// How a board sleeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scheduler {
    /// For exactly the time that the kit asks for.
    Tickless,
    /// In ticks of 100 Hz, through the kit's `TickRate`.
    TickRate,
    /// In ticks of 100 Hz, rounded down, plus one.
    ExtraTick,
}

/// The settings of both boards.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    /// What the boards run.
    pub role: Role,
    /// `silence_max`; `None` for the default.
    pub silence_ms: Option<u64>,
    /// The size of the disk buffer.
    pub buffer_kib: usize,
    /// The fence answers this at once.
    pub fence: FenceOutcome,
    /// The use of a power-good pin.
    pub signal: Signal,
    /// How the boards sleep.
    pub scheduler: Scheduler,
}

impl Setup {
    /// Boards without a signal or ticks, whose fence answers `Drained`.
    pub const fn new(role: Role, silence_ms: Option<u64>, buffer_kib: usize) -> Self {
        Self {
            role,
            silence_ms,
            buffer_kib,
            fence: FenceOutcome::Drained,
            signal: Signal::None,
            scheduler: Scheduler::Tickless,
        }
    }
}

/// The cost of one failover.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Failover {
    /// The time from the leader's loss of power.
    pub time: Duration,
    /// The blocks that the standby read in that time.
    pub blocks_read: u64,
}

type Disk = BlockingDisk<'static, Hardware>;
type Memory = kv::memory!(volume_bytes: VOLUME_BYTES as u64, value_bytes: 256, watches: 0);

enum Firmware {
    Elector(Box<Kit<Hardware, Disk, Hardware>>, &'static mut Elector),
    Voter(Box<Node<Hardware, Disk, Hardware, Link<'static, Hardware>>>),
}

struct Controller {
    hardware: Hardware,
    firmware: Firmware,
    wake_at: Instant,
}

impl Controller {
    fn boot(hardware: Hardware) -> Self {
        hardware.own().is_on.set(true);
        let (setup, part) = (hardware.setup, || hardware.clone());
        let disk = BlockingDisk::new(part(), vec![0; setup.buffer_kib * 1024].leak()).expect("a buffer");
        let adjust = |config: &mut Config| {
            config.silence_max = setup.silence_ms.map_or(config.silence_max, Duration::from_millis);
            config.checksum = checksum::portable;
        };
        let firmware = if setup.role == Role::Electors {
            let mut kit = Kit::new(part(), disk, part(), ());
            let elector = kit
                .start_elector(Box::leak(Box::new_uninit()), adjust)
                .expect("an elector");
            elector.allow_slow_heartbeat(setup.signal == Signal::SlowHeartbeat);
            Firmware::Elector(Box::new(kit), elector)
        } else {
            let link = Link::new(part(), BITS_PER_SECOND, Box::leak(Box::new(LinkMemory::EMPTY)));
            let kit = Kit::new(part(), disk, part(), link.expect("a link"));
            let memory: &'static mut Memory = Box::leak(Box::new(kv::Memory::EMPTY));
            let options = Options::serial([Slot::First, Slot::Second][hardware.slot]);
            Firmware::Voter(Box::new(
                Node::with_config(kit, memory, options, adjust).expect("a node"),
            ))
        };
        Self {
            wake_at: hardware.now(),
            hardware,
            firmware,
        }
    }

    fn due_at(&self) -> Instant {
        let arrival = self
            .hardware
            .own()
            .incoming
            .borrow()
            .front()
            .map_or(Instant::NEVER, |&(at, _)| at);
        self.wake_at.min(arrival).max(self.hardware.now())
    }

    fn turn(&mut self) {
        self.hardware.own().now.set(self.due_at());
        let sleep = match &mut self.firmware {
            Firmware::Elector(kit, elector) => kit.poll_elector(elector).continue_value(),
            Firmware::Voter(node) => node.poll().ok(),
        };
        self.wake_at = self.hardware.sleep_end(sleep.expect("the board keeps running"));
    }

    /// Runs alone until this board serves.
    fn serve(&mut self) {
        if let Firmware::Voter(node) = &mut self.firmware {
            return node.put(b"key", b"value").expect("an acknowledged put");
        }
        let limit = self.hardware.now() + Duration::from_secs(60);
        while !self.hardware.own().leads.get() {
            assert!(self.hardware.now() < limit, "no leader within a minute");
            self.turn();
        }
    }
}

/// A leader and its standby. The methods panic if a healthy board is fenced, or if no board serves.
pub struct Pair {
    chassis: Rc<Chassis>,
    boards: [Controller; 2],
    now: Instant,
}

impl Pair {
    /// Boots both boards, and lets them settle. The seed also decides the phase of their timers.
    pub fn settled(setup: Setup, seed: u64) -> Self {
        let (chassis, mut random) = (Rc::new(Chassis::default()), fastrand::Rng::with_seed(seed));
        chassis.disk.replace(vec![0; VOLUME_BYTES]);
        let [mut first, second] = [0, 1].map(|slot| Hardware {
            chassis: chassis.clone(),
            slot,
            setup,
            random: random.fork(),
        });
        if setup.role == Role::Electors {
            format(&mut first);
        }
        let mut leader = Controller::boot(first);
        leader.serve();
        let now = leader.hardware.now() + Duration(random.u64(..200_000));
        second.own().now.set(now);
        let mut pair = Self {
            chassis,
            boards: [leader, Controller::boot(second)],
            now,
        };
        pair.run(Duration(random.u64(15_000_000..16_000_000)));
        if setup.role == Role::VotersWithDeadCable {
            pair.chassis.is_cable_dead.set(true);
            pair.run(Duration(random.u64(30_000_000..31_000_000)));
        }
        pair
    }

    fn run(&mut self, time: Duration) {
        self.now += time;
        while let Some(board) = self.boards.iter_mut().min_by_key(|board| board.due_at())
            && board.due_at() < self.now
        {
            board.turn();
        }
    }

    /// The blocks that the idle pair writes in a day, extrapolated from two minutes.
    pub fn blocks_written_per_day(&mut self) -> u64 {
        const SECONDS: u64 = 120;
        self.chassis.blocks_written.set(0);
        self.run(Duration::from_secs(SECONDS));
        self.chassis.blocks_written.get() * (86_400 / SECONDS)
    }

    /// Cuts the leader's power, and runs until the standby serves.
    pub fn fail_over(&mut self) -> Failover {
        let [leader, standby] = &mut self.boards;
        assert!(leader.hardware.own().leads.get(), "the leader has changed");
        leader.hardware.own().is_on.set(false);
        self.chassis.blocks_read.set(0);
        // The pin's interrupt or the application's put wakes the standby.
        standby.wake_at = self.now;
        standby.turn();
        standby.serve();
        Failover {
            time: standby.hardware.now().since(self.now),
            blocks_read: self.chassis.blocks_read.get(),
        }
    }
}

fn format(disk: &mut Hardware) {
    let geometry = Geometry::plan(disk.sectors(), 0).expect("room for a volume");
    let state = SuperBlock::of_new_volume(VolumeId([1; 16]), VolumeKey([2; 32]), 1, geometry);
    let write = |at: BlockNo, block: &[u8]| disk.write(at.0, block, Duration::ZERO);
    NewVolume { state }
        .lay_out(checksum::portable, &mut [0; BLOCK_BYTES], write)
        .expect("a disk without faults");
}
