//! A pair of boards that run the firmware kit in virtual time. The serial link has 1 Mbit/s, and
//! computing takes no time.

#![forbid(unsafe_code)]

mod card;
#[cfg(test)]
mod card_search;
mod hardware;
mod loss;
#[cfg(test)]
mod tests;

use std::rc::Rc;

use card::Storage;
use hardware::{BITS_PER_SECOND, Chassis, Hardware};
pub use loss::Loss;
use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::platform::checksum;
use ostrakon_core::{Config, Duration, Elector, FenceOutcome, Instant};
use ostrakon_fakes::format_volume;
use ostrakon_kit::kv::{self, Node, Options, Slot};
use ostrakon_kit::link::{Link, LinkMemory};
use ostrakon_kit::{BlockingDisk, Clock, Kit};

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

/// The timing of the shared disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Medium {
    /// A request of any size takes 1 ms, and the boards do not delay each other.
    #[default]
    Ideal,
    /// One request at a time. A read takes 0.5 ms plus 0.2 ms per block, and a write 2 ms plus 0.4 ms.
    SdCard,
    /// The same card on a bus of about 20 Mbit/s, where each block takes 1.6 ms.
    SpiBus,
    /// That card and bus at the level of bytes, under the kit's `Sdmmc` and embedded-sdmmc's `SdCard`.
    Sdmmc(CardUse),
}

/// How a board sets `Sdmmc` up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CardUse {
    /// With `as_only_shared_storage`, as in the guide.
    OnlyStorage,
    /// Without it, so that a successor waits for W.
    OneOfSeveral,
    /// The same, and it moves all sectors of each block, as release 0.9.1 does.
    WholeBlocks,
}

/// The declared size of the volume, which decides the length of the store's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Volume {
    /// 4 MiB.
    Small = 4,
    /// 12 MiB.
    Medium = 12,
    /// 64 MiB.
    Large = 64,
}

impl Volume {
    /// The value of `volume_bytes`.
    pub const fn bytes(self) -> u64 {
        (self as u64) << 20
    }

    fn memory(self) -> kv::raw::Parts {
        macro_rules! leaked {
            ($volume:expr) => {{
                let memory: Box<kv::memory!(volume_bytes: $volume.bytes(), watches: 0)> =
                    Box::new(kv::Memory::EMPTY);
                Box::leak(memory).into()
            }};
        }
        match self {
            Self::Small => leaked!(Volume::Small),
            Self::Medium => leaked!(Volume::Medium),
            Self::Large => leaked!(Volume::Large),
        }
    }
}

/// The settings of both boards.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    /// What the boards run.
    pub role: Role,
    /// `silence_max`; `None` for the default.
    pub silence_ms: Option<u64>,
    /// W; `None` for the default.
    pub write_time_ms: Option<u64>,
    /// The size of the disk buffer.
    pub buffer_kib: usize,
    /// The fence answers this at once.
    pub fence: FenceOutcome,
    /// The use of a power-good pin.
    pub signal: Signal,
    /// How the boards sleep.
    pub scheduler: Scheduler,
    /// The timing of the disk.
    pub medium: Medium,
    /// The size of the volume.
    pub volume: Volume,
}

impl Setup {
    /// Boards without a signal or ticks, whose fence answers `Drained`.
    pub const fn new(role: Role, silence_ms: Option<u64>, buffer_kib: usize) -> Self {
        Self {
            role,
            silence_ms,
            write_time_ms: None,
            buffer_kib,
            fence: FenceOutcome::Drained,
            signal: Signal::None,
            scheduler: Scheduler::Tickless,
            medium: Medium::Ideal,
            volume: Volume::Small,
        }
    }

    /// Boards that share an SD card as in the guide, whose fence only resets the peer.
    pub const fn on_card(role: Role, silence_ms: Option<u64>, usage: CardUse) -> Self {
        Self {
            write_time_ms: Some(12_000),
            fence: FenceOutcome::Done,
            medium: Medium::Sdmmc(usage),
            ..Self::new(role, silence_ms, 4)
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

/// The wear that puts of 16 bytes cause.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Wear {
    /// The bytes written per put.
    pub bytes: u64,
    /// The writes to the most written block, per 100 puts.
    pub hottest_percent: f64,
}

/// After this time without a call, a store has written its last checkpoint.
const QUIET_TIME: Duration = Duration::from_secs(140);

/// Turns a livelock into a failure.
const STALLED_TURNS_MAX: u32 = 100_000;

type Disk = BlockingDisk<'static, Storage>;

enum Firmware {
    Elector(Box<Kit<Hardware, Disk, Hardware>>, &'static mut Elector),
    Voter(Box<Node<Hardware, Disk, Hardware, Link<'static, Hardware>>>),
}

struct Controller {
    hardware: Hardware,
    firmware: Firmware,
    wake_at: Instant,
    /// The turns since the board's time last advanced.
    stalled_turns: u32,
    /// The result of a call that was begun. A node does not sleep until it is taken.
    answer: Option<Result<bool, kv::Error>>,
}

impl Controller {
    fn boot(hardware: Hardware) -> Self {
        hardware.own().is_on.set(true);
        hardware.own().boots_at.set(hardware.now());
        let setup = hardware.setup;
        let part = || hardware.clone();
        let storage = (0..3)
            .find_map(|_| Storage::open(part()))
            .expect("a working card");
        let disk = BlockingDisk::new(storage, vec![0; setup.buffer_kib * 1024].leak()).expect("a buffer");
        let adjust = |config: &mut Config| {
            config.silence_max = setup.silence_ms.map_or(config.silence_max, Duration::from_millis);
            config.write_time_max = setup
                .write_time_ms
                .map_or(config.write_time_max, Duration::from_millis);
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
            let memory = setup.volume.memory();
            let options = Options::serial([Slot::First, Slot::Second][hardware.slot]);
            Firmware::Voter(Box::new(
                Node::with_config(kit, memory, options, adjust).expect("a node"),
            ))
        };
        Self {
            wake_at: hardware.now(),
            stalled_turns: 0,
            answer: None,
            hardware,
            firmware,
        }
    }

    fn power_off(&self) {
        let state = self.hardware.own();
        for flag in &[&state.is_on, &state.leads, &state.serves] {
            flag.set(false);
        }
        state.reboots_at.set(None);
        state.incoming.take();
        state.events.take();
        state.warning.take();
    }

    fn reboot(&mut self, at: Instant) {
        self.power_off();
        self.hardware.own().now.set(at);
        self.hardware.random = self.hardware.random.fork();
        *self = Self::boot(self.hardware.clone());
    }

    fn is_active(&self) -> bool {
        self.hardware.own().leads.get() || self.hardware.own().serves.get()
    }

    fn due_at(&self) -> Instant {
        let state = self.hardware.own();
        if !state.is_on.get() || matches!(state.loss.get(), Some(Loss::Hang)) {
            return state.reboots_at.get().unwrap_or(Instant::NEVER);
        }
        let arrival = self.hardware.own().incoming.borrow().next_arrival();
        self.wake_at.min(arrival).max(self.hardware.now())
    }

    fn turn(&mut self) {
        if let Some(at) = self.hardware.own().reboots_at.get() {
            return self.reboot(at);
        }

        let before = self.hardware.own().now.replace(self.due_at());
        let sleep = match &mut self.firmware {
            Firmware::Elector(kit, elector) => kit.poll_elector(elector).continue_value(),
            Firmware::Voter(node) => {
                let sleep = node.poll().ok();
                let result = node
                    .result(|_| ())
                    .filter(|result| *result != Err(kv::Error::NoCall));
                self.answer = result.or(self.answer);
                sleep
            }
        };
        if sleep.is_none() && self.hardware.own().loss.get() == Some(Loss::Disk) {
            // The run has ended. The board keeps its power, but cannot boot without a disk.
            return self.hardware.own().loss.set(Some(Loss::Hang));
        }
        if sleep.is_none() && self.hardware.own().loss.get() == Some(Loss::Reset) {
            return self.hardware.own().reset(self.hardware.now());
        }
        self.wake_at = self.hardware.sleep_end(sleep.expect("the board keeps running"));
        self.stalled_turns = if self.hardware.now() == before {
            self.stalled_turns + 1
        } else {
            0
        };
        assert!(self.stalled_turns < STALLED_TURNS_MAX, "the board spins");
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
        let chassis = Rc::new(Chassis::default());
        let mut random = fastrand::Rng::with_seed(seed);
        chassis.disk.replace(vec![0; setup.volume.bytes() as usize]);
        chassis
            .writes
            .replace(vec![0; setup.volume.bytes() as usize / BLOCK_BYTES]);
        chassis.medium.set(setup.medium);
        let [mut first, second] = [0, 1].map(|slot| Hardware {
            chassis: chassis.clone(),
            slot,
            setup,
            random: random.fork(),
        });
        if setup.role == Role::Electors {
            format_volume(&mut first, 0);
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
            let leaders = self
                .chassis
                .boards
                .iter()
                .filter(|it| it.is_on.get() && it.leads.get());
            assert!(leaders.count() < 2, "two boards lead");
        }
    }

    /// Runs until a board is active, and returns its slot.
    fn run_until_active(&mut self) -> usize {
        let limit = self.now + Duration::from_secs(60);
        loop {
            if let Some(slot) = self.boards.iter().position(Controller::is_active) {
                return slot;
            }
            assert!(self.now < limit, "no leader within a minute");
            self.run(Duration::from_millis(1));
        }
    }

    fn blocks_written_in(&mut self, time: Duration) -> u64 {
        self.chassis.writes.borrow_mut().fill(0);
        self.run(time);
        self.chassis.writes.borrow().iter().sum()
    }

    /// Cuts the power of both boards, and boots each after its delay. Returns the time until an elector
    /// leads, or until the leading voter has completed a get. The pair then settles.
    pub fn power_cycle(&mut self, delays: [Duration; 2]) -> Duration {
        self.now += Duration::from_secs(1);
        let began = self.now;
        for (board, delay) in self.boards.iter_mut().zip(delays) {
            board.reboot(began + delay);
        }
        let slot = self.run_until_active();
        let leader = &mut self.boards[slot];
        if let Firmware::Voter(node) = &mut leader.firmware {
            assert_eq!(node.get(b"key", &mut [0; 8]), Ok(Some(&b"value"[..])));
            leader.wake_at = self.now;
        }
        let time = leader.hardware.now().since(began);
        self.run(Duration::from_secs(15));
        time
    }

    /// Lets the leader put 16 bytes to each of 100 keys in turn, with this pause after each put.
    pub fn put_many(&mut self, puts: u64, pause: Duration) -> Wear {
        self.chassis.writes.borrow_mut().fill(0);
        self.chassis.sector_writes.set(0);
        for number in 0..puts {
            let leader = &mut self.boards[0];
            let Firmware::Voter(node) = &mut leader.firmware else {
                panic!("electors have no store");
            };
            leader.hardware.own().now.set(leader.hardware.now().max(self.now));
            let key = format!("cfg/{:05}", number % 100);
            node.put(key.as_bytes(), &u128::from(number).to_le_bytes())
                .expect("an acknowledged put");
            self.now = leader.hardware.now();
            leader.wake_at = self.now;
            self.run(pause);
        }
        let writes: &[u64] = &self.chassis.writes.borrow();
        let on_card = self.chassis.sector_writes.get() * SECTOR_BYTES as u64;
        Wear {
            bytes: (writes.iter().sum::<u64>() * BLOCK_BYTES as u64 + on_card) / puts,
            hottest_percent: writes.iter().copied().fold(0, u64::max) as f64 * 100.0 / puts as f64,
        }
    }

    /// Runs until no write remains from earlier calls.
    pub fn quiesce(&mut self) {
        if matches!(self.boards[0].firmware, Firmware::Voter(_)) {
            self.run(QUIET_TIME);
        }
    }

    /// The blocks that the idle pair writes in a day, extrapolated from two minutes.
    pub fn blocks_written_per_day(&mut self) -> u64 {
        const SECONDS: u64 = 120;
        self.quiesce();
        self.blocks_written_in(Duration::from_secs(SECONDS)) * (86_400 / SECONDS)
    }

    /// The write commands per second that the idle pair sends to its card, over a minute.
    pub fn card_writes_per_second(&mut self) -> f64 {
        self.quiesce();
        self.chassis.sector_writes.set(0);
        self.run(Duration::from_secs(60));
        self.chassis.sector_writes.get() as f64 / 60.0
    }

    /// Cuts the leader's power, and runs until the standby serves.
    pub fn fail_over(&mut self) -> Failover {
        let [leader, standby] = &mut self.boards;
        assert!(leader.hardware.own().leads.get(), "the leader has changed");
        leader.power_off();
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
