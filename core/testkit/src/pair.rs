//! The test's side of the simulation: the scheduler, the faults, and the report of a failure.

use std::cell::{Cell, RefCell};
use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::rc::Rc;

use ostrakon_core::format::SUPER_COPIES;
use ostrakon_kit::bounds::BLOCK_BYTES;
use ostrakon_kit::volume::Slot;
use ostrakon_kit::{Duration, Instant, checksum};

use crate::boot::{Boot, wakeups};
use crate::world::{Advice, Cut, Power, SLOTS, Seconds, World, index};
use crate::{FenceFault, Hardware, Latency, Setup, Traffic, WireFault};

thread_local! {
    /// The pairs of this thread print no report, because a failed run will be repeated.
    pub(crate) static IS_QUIET: Cell<bool> = const { Cell::new(false) };
}

/// Selects one run of `for_each_power_cut`.
pub(crate) const CUT_VARIABLE: &str = "OSTRAKON_CUT";

/// Returns the firmware's result as text.
type Firmware = Rc<dyn Fn(Hardware) -> String>;

fn erase_type<R: Debug>(firmware: impl Fn(Hardware) -> R + 'static) -> Firmware {
    Rc::new(move |hardware| format!("{:?}", firmware(hardware)))
}

struct Invariant {
    name: String,
    holds: Box<dyn Fn(&Pair) -> bool>,
}

/// Two boards in one chassis. Time passes only in the methods whose names begin with `run`.
///
/// Those methods panic if both boards work at once, an invariant is violated, or the firmware panics. After any
/// panic, also one of the test's own assertions, the pair prints its seed and its timeline.
pub struct Pair {
    seed: u64,
    pub(crate) world: Rc<RefCell<World>>,
    firmware: [Firmware; 2],
    boots: [Option<Boot>; 2],
    invariants: Vec<Invariant>,
    /// The power cut of this run.
    pub(crate) cut: Option<Cut>,
    /// The command line that repeats this run, if it is no Rust test.
    replay_command: Option<String>,
    has_reported: bool,
}

impl Pair {
    /// Powers on two boards with a blank card and a blank FRAM.
    ///
    /// Each boot calls `firmware`. If it returns, its result goes into the timeline, and the board is reset.
    /// The same seed and the same calls give the same run.
    pub fn new<R: Debug>(seed: u64, firmware: impl Fn(Hardware) -> R + 'static) -> Self {
        Self::with_setup(seed, Setup::default(), firmware)
    }

    /// Like [`new`](Self::new), with other sizes or speeds.
    ///
    /// # Panics
    /// If a field of `setup` is invalid.
    #[track_caller]
    pub fn with_setup<R: Debug>(seed: u64, setup: Setup, firmware: impl Fn(Hardware) -> R + 'static) -> Self {
        setup.check();
        let mut world = World::new(seed, setup);
        for slot in SLOTS {
            world.power_on(slot);
        }

        let firmware = erase_type(firmware);
        Self {
            seed,
            world: Rc::new(RefCell::new(world)),
            firmware: [firmware.clone(), firmware],
            boots: [None, None],
            invariants: Vec::new(),
            cut: None,
            replay_command: None,
            has_reported: false,
        }
    }

    /// Adds a condition that must hold whenever a board waits, for example for the disk. `name` states it in the
    /// failure message.
    pub fn add_invariant(&mut self, name: &str, holds: impl Fn(&Self) -> bool + 'static) {
        self.invariants.push(Invariant {
            name: name.to_owned(),
            holds: Box::new(holds),
        });
    }

    /// Words the report of a failure for firmware in another language, which `replay_command` tests.
    #[doc(hidden)]
    pub fn set_wording(&mut self, advice: Advice, replay_command: String) {
        self.world.borrow_mut().advice = advice;
        self.replay_command = Some(replay_command);
    }
}

/// Letting time pass.
impl Pair {
    /// Runs both boards for this long.
    #[track_caller]
    pub fn run(&mut self, time: Duration) {
        let end = self.now() + time;
        while self.step(end) {}
    }

    /// Runs until the condition holds. It is checked first, and then whenever a board waits.
    ///
    /// # Panics
    /// After [`Setup::timeout`].
    #[track_caller]
    pub fn run_until(&mut self, condition: impl FnMut(&Self) -> bool) {
        let timeout = self.world.borrow().setup.timeout;
        if !self.run_for(timeout, condition) {
            self.fail(&format!(
                "the condition of `run_until` still does not hold after {}. If that is too short, raise \
                 `Setup::timeout`.",
                Seconds(timeout.0)
            ));
        }
    }

    /// Like [`run_until`](Self::run_until), for at most this long. Returns whether the condition holds.
    #[track_caller]
    pub fn run_for(&mut self, time_max: Duration, mut condition: impl FnMut(&Self) -> bool) -> bool {
        let end = self.now() + time_max;
        while !condition(self) {
            if !self.step(end) {
                return condition(self);
            }
        }
        true
    }

    /// Runs until a board works, and returns its slot. A hung board does not count.
    #[track_caller]
    pub fn run_until_working(&mut self) -> Slot {
        let timeout = self.world.borrow().setup.timeout;
        self.run_for(timeout, |pair| pair.working().is_some());

        let Some(slot) = self.working() else {
            self.fail(&format!(
                "no board works after {}. The firmware must set `Hardware::output` while it does the leader's work.",
                Seconds(timeout.0)
            ));
        };
        slot
    }

    /// Runs the next board until it waits again. If none is due by `end`, moves the time there, and returns `false`.
    #[track_caller]
    fn step(&mut self, end: Instant) -> bool {
        let mut world = self.world.borrow_mut();
        let [first, second] = SLOTS.map(|slot| world.board(slot).due_at(wakeups(slot)));
        let (slot, due_at) = if second < first {
            (Slot::Second, second)
        } else {
            (Slot::First, first)
        };
        world.advance_to(due_at.min(end));
        if due_at > end || due_at == Instant::NEVER {
            return false;
        }

        // A board that is due and not running has reached the end of its boot time.
        let must_boot = world.board(slot).power != Power::Running;
        drop(world);
        if must_boot {
            self.boot(slot);
        }

        if let Some(result) = self.boots[index(slot)].as_mut().and_then(Boot::resume) {
            self.inject(slot, &format!("the firmware returns {result}"), World::reset);
        }
        self.drop_ended_boots();
        self.check();
        true
    }

    fn boot(&mut self, slot: Slot) {
        let mut world = self.world.borrow_mut();
        world.note(slot, "boots");
        let board = world.board(slot);
        board.power = Power::Running;
        board.boots += 1;
        board.session = Default::default();
        drop(world);

        let firmware = self.firmware[index(slot)].clone();
        let boot = Boot::new(&self.world, slot, move || firmware(Hardware::new(slot)));
        self.boots[index(slot)] = Some(boot);
    }

    fn drop_ended_boots(&mut self) {
        for slot in SLOTS {
            let power = self.world.borrow_mut().board(slot).power;
            // A hung board keeps its coroutine and its RAM, until a reset or a power cut.
            if !matches!(power, Power::Running | Power::Hung) {
                self.boots[index(slot)] = None;
            }
        }
    }

    #[track_caller]
    fn check(&mut self) {
        let violation = self.world.borrow().violation.clone();
        if let Some(message) = violation {
            self.fail(&message);
        }

        if let Some(broken) = self.invariants.iter().find(|invariant| !(invariant.holds)(self)) {
            let message = format!(
                "the invariant \"{}\" is violated.\nIf it relates several keys of the store: each put takes effect \
                 alone, and a power cut can separate two puts. Write the keys in one `transaction`, and apply a \
                 watch's changes only at `Synced` and `Committed`.",
                broken.name
            );
            self.fail(&message);
        }
    }

    /// Fails the test with this message, the timeline and the seed.
    #[track_caller]
    pub fn fail(&mut self, message: &str) -> ! {
        self.has_reported = true;
        if IS_QUIET.get() {
            // Unlike `panic!`, this unwinds without printing a message.
            std::panic::resume_unwind(Box::new(()));
        }
        panic!("{message}\n\n{}", self.report());
    }

    fn report(&self) -> String {
        let seed = self.seed;
        let replay = match (&self.replay_command, self.cut) {
            (None, None) => format!("Seed {seed}. The same seed replays this run."),
            (None, Some(cut)) => format!(
                "Seed {seed}, with {}. Replay this run alone with {CUT_VARIABLE}={cut}",
                cut.describe()
            ),
            (Some(command), None) => format!("Replay this run with:\n{command}"),
            (Some(command), Some(cut)) => format!(
                "This run has {}. Replay it with:\n{CUT_VARIABLE}={cut} {command}",
                cut.describe()
            ),
        };
        format!(
            "{}{:>10}  the test fails\n\n{replay}",
            self.timeline(),
            Seconds(self.now().0)
        )
    }
}

/// Faults. Each takes effect at once.
impl Pair {
    /// Switches a board off until [`power_on`](Self::power_on). Its write in flight is torn.
    pub fn cut_power(&mut self, slot: Slot) {
        self.inject(slot, "POWER CUT", World::power_off);
    }

    /// Boots a board that is off.
    pub fn power_on(&mut self, slot: Slot) {
        self.inject(slot, "POWER ON", World::power_on);
    }

    /// Interrupts the power of the whole chassis for a moment. The boards that are on restart, and the card loses
    /// its [write cache](Setup::has_write_cache).
    pub fn power_cycle(&mut self) {
        self.world.borrow_mut().power_cycle(SLOTS);
        self.drop_ended_boots();
    }

    /// Restarts a board that has power, as its watchdog would. Its write in flight is torn.
    pub fn reset(&mut self, slot: Slot) {
        self.inject(slot, "RESET", World::reset);
    }

    /// Like [`reset`](Self::reset), by a watchdog or supervisor that holds the board's reset line low for this long.
    pub fn reset_through_line(&mut self, slot: Slot, time: Duration) {
        self.inject(slot, "RESET THROUGH THE LINE", |world, slot| {
            world.board(slot).reset_low_until = world.now + time;
            world.reset(slot);
        });
    }

    /// Stops a running board's processor for this long, wherever its firmware is waiting.
    pub fn stall(&mut self, slot: Slot, time: Duration) {
        self.inject(slot, "STALL", |world, slot| {
            world.board(slot).session.stalled_until = world.now + time;
        });
    }

    /// Stops a running board's processor until a reset or a power cut. Its outputs keep their levels, so only a
    /// fence ends its work.
    pub fn hang(&mut self, slot: Slot) {
        self.inject(slot, "HANG", |world, slot| {
            let board = world.board(slot);
            if board.power == Power::Running {
                board.power = Power::Hung;
            }
        });
    }

    /// Pulls a board, and inserts one that boots `firmware`. The new board has no disk fault.
    pub fn replace<R: Debug>(&mut self, slot: Slot, firmware: impl Fn(Hardware) -> R + 'static) {
        self.inject(slot, "REPLACED", |world, slot| {
            world.power_off(slot);
            world.board(slot).disk_fault = None;
            world.power_on(slot);
        });
        self.firmware[index(slot)] = erase_type(firmware);
    }

    /// Changes [`Setup::boot_time`] for the boots that begin from now on.
    pub fn set_boot_time(&mut self, time: Duration) {
        self.world.borrow_mut().setup.boot_time = time;
    }

    /// Changes the time that the card's further requests take.
    pub fn set_card_latency(&mut self, read: Latency, write: Latency) {
        let world = &mut *self.world.borrow_mut();
        world
            .timeline
            .push(world.now, None, "CARD LATENCY CHANGED".to_owned());
        world.setup.card_read = read;
        world.setup.card_write = write;
    }

    /// Disconnects the serial cable. The bytes on it are lost.
    pub fn pull_cable(&mut self) {
        let world = &mut *self.world.borrow_mut();
        world.timeline.push(world.now, None, "CABLE PULLED".to_owned());
        world.is_cable_pulled = true;
        for board in &mut world.boards {
            board.session.incoming.cut(world.now);
        }
    }

    /// Ends [`pull_cable`](Self::pull_cable).
    pub fn connect_cable(&mut self) {
        let world = &mut *self.world.borrow_mut();
        world.timeline.push(world.now, None, "CABLE CONNECTED".to_owned());
        world.is_cable_pulled = false;
    }

    /// Cuts the wire by which this board resets its peer. Its pin then reads low.
    pub fn cut_reset_wire(&mut self, slot: Slot) {
        self.inject(slot, "RESET WIRE CUT", |world, slot| {
            world.hold_peer_in_reset(slot, false);
            world.board(slot).is_reset_wire_cut = true;
        });
    }

    /// Makes that wire [loose](WireFault::Loose).
    pub fn loosen_reset_wire(&mut self, slot: Slot) {
        self.inject(slot, "RESET WIRE LOOSE", |world, slot| {
            world.board(slot).is_reset_wire_loose = true;
        });
    }

    /// Ends [`cut_reset_wire`](Self::cut_reset_wire) and [`loosen_reset_wire`](Self::loosen_reset_wire).
    pub fn connect_reset_wire(&mut self, slot: Slot) {
        self.inject(slot, "RESET WIRE CONNECTED", |world, slot| {
            world.board(slot).is_reset_wire_cut = false;
            world.board(slot).is_reset_wire_loose = false;
        });
    }

    /// Makes this board's fence fail or act late, also after a reset.
    pub fn fail_fence(&mut self, slot: Slot, fault: FenceFault) {
        self.inject(slot, &format!("FENCE: {fault:?}"), |world, slot| {
            world.board(slot).fence_fault = Some(fault);
        });
    }

    /// Ends [`fail_fence`](Self::fail_fence).
    pub fn restore_fence(&mut self, slot: Slot) {
        self.inject(slot, "FENCE RESTORED", |world, slot| {
            world.board(slot).fence_fault = None;
        });
    }

    /// Breaks the heartbeat wire that this board drives.
    pub fn break_heartbeat_wire(&mut self, slot: Slot, fault: WireFault) {
        self.inject(slot, &format!("HEARTBEAT WIRE: {fault:?}"), |world, slot| {
            world.board(slot).heartbeat_fault = Some(fault);
        });
    }

    /// Ends [`break_heartbeat_wire`](Self::break_heartbeat_wire).
    pub fn connect_heartbeat_wire(&mut self, slot: Slot) {
        self.inject(slot, "HEARTBEAT WIRE CONNECTED", |world, slot| {
            world.board(slot).heartbeat_fault = None;
        });
    }

    /// Ends the board's current or next sleep, so that it notices an input that the test has changed.
    pub fn interrupt(&mut self, slot: Slot) {
        self.world.borrow_mut().board(slot).session.has_interrupt = true;
    }

    pub(crate) fn inject(&mut self, slot: Slot, text: &str, change: impl FnOnce(&mut World, Slot)) {
        self.world.borrow_mut().note(slot, text);
        change(&mut self.world.borrow_mut(), slot);
        self.drop_ended_boots();
    }
}

/// Observations.
impl Pair {
    /// The virtual time since the pair was created.
    pub fn now(&self) -> Instant {
        self.world.borrow().now
    }

    /// The board that is running, and has set its output.
    pub fn working(&self) -> Option<Slot> {
        let is_working = |&slot: &Slot| self.world.borrow().boards[index(slot)].session.is_working;
        SLOTS
            .into_iter()
            .filter(is_working)
            .find(|&slot| self.is_running(slot))
    }

    /// Whether this board's firmware runs: it is not off, in reset, booting or hung.
    pub fn is_running(&self, slot: Slot) -> bool {
        self.world.borrow().boards[index(slot)].power == Power::Running
    }

    /// How often firmware has started in this slot.
    pub fn boots(&self, slot: Slot) -> u64 {
        self.world.borrow().boards[index(slot)].boots
    }

    /// How often this board's output has fallen, also by a reset or a power cut.
    pub fn output_drops(&self, slot: Slot) -> u64 {
        self.world.borrow().boards[index(slot)].output_drops
    }

    /// The last 100 events of both boards, one per line.
    pub fn timeline(&self) -> String {
        self.world.borrow().timeline.to_string()
    }

    /// The card's traffic since the last call, for example to estimate its wear.
    pub fn take_traffic(&mut self) -> Traffic {
        self.world.borrow_mut().card.take_traffic()
    }

    /// Writes the card's content to a file, which the `ostrakon` command can read.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save_card(&self, path: impl AsRef<Path>) -> io::Result<()> {
        std::fs::write(path, &self.world.borrow().card.bytes)
    }

    /// A copy of the card's content.
    pub fn card(&self) -> Vec<u8> {
        self.world.borrow().card.bytes.clone()
    }

    /// Overwrites the start of the card with an image, such as the [`card`](Self::card) of another pair. Call it
    /// before the boards run.
    ///
    /// # Panics
    /// If the image is larger than the card.
    #[track_caller]
    pub fn load_card(&mut self, image: &[u8]) {
        let world = &mut *self.world.borrow_mut();
        let card = &mut world.card.bytes;
        assert!(
            image.len() <= card.len(),
            "the image has {} bytes, but the card only {}. Raise `Setup::card_bytes`",
            image.len(),
            card.len()
        );
        card[..image.len()].copy_from_slice(image);

        // The image may come from a pair with this seed, and a node refuses to reuse the ID of an earlier boot.
        // Each leader changes the superblock.
        let start = SUPER_COPIES[0].0 as usize * BLOCK_BYTES;
        let superblock = image.get(start..start + BLOCK_BYTES / 2).unwrap_or_default();
        world.reseed_boards(checksum::portable(superblock).into());
    }

    /// Reads or changes the card's content, for example to corrupt a block.
    pub fn with_card<T>(&mut self, access: impl FnOnce(&mut [u8]) -> T) -> T {
        access(&mut self.world.borrow_mut().card.bytes)
    }

    /// The same for the FRAM.
    pub fn with_fram<T>(&mut self, access: impl FnOnce(&mut [u8]) -> T) -> T {
        access(&mut self.world.borrow_mut().fram.bytes)
    }
}

impl Drop for Pair {
    fn drop(&mut self) {
        if std::thread::panicking() && !self.has_reported && !IS_QUIET.get() {
            eprintln!("\n{}", self.report());
        }
    }
}
