//! Two boards that run the real firmware kit, [`ostrakon_kit::kv`], on one disk and a serial line.
//! Each board is a coroutine with a blocking or an async application. A fence resets its victim.
//!
//! The checks of the [`World`](super::World) rest on a volume that exists and keeps its keys. Here
//! the disk may hold anything, and each step checks that:
//!
//! - at most one board leads;
//! - all boards open the same volume;
//! - no write of a format can land once a board has that volume, except one of its superblock.
//!
//! Scenarios script an [`Appliance`]. [`search`] draws calls and faults from a seed, and checks the
//! results with `history` and `watches`.

mod call;
pub mod card_search;
pub mod cards;
mod chassis;
mod fault;
mod firmware;
pub mod glitch_search;
mod hardware;
mod history;
mod keys;
mod medium;
mod network;
pub mod noise;
pub mod partial_search;
pub mod search;
mod watches;

use std::cell::{Cell, RefCell, RefMut};
use std::rc::Rc;

pub use call::{Bytes, Call, CallId, End, KeyState, Record};
pub use chassis::{Chassis, Controller, Setup};
use corosensei::Coroutine;
use corosensei::stack::DefaultStack;
use hardware::Hardware;
pub use medium::{BadRead, Frequency, Medium, ReadDriver};
use ostrakon_core::{Duration, Instant};

use super::dice::Dice;
use super::world::RunFailure;

/// W of both boards.
pub const WRITE_TIME: Duration = Duration::from_secs(2);

/// The size of the disk, which is the smallest that the kit takes.
pub const BLOCKS: u64 = 512;

/// The longest value.
pub const VALUE_BYTES: usize = 368;

/// The prefix of a board's watch.
pub const WATCHED: &[u8] = b"cfg/";

/// A condition that does not hold within this time counts as a hang.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(120);
const BOOT_TIME: Duration = Duration::from_millis(100);

/// The CPU time of one step, so that a busy loop does not stop the clock.
const STEP_TIME: Duration = Duration(5);
const STACK_BYTES: usize = 4 << 20;

/// The firmware of one boot, with the board's count of resets at that boot.
type Firmware = (u32, Coroutine<(), (), (), DefaultStack>);

/// Two boards, one disk and one cable.
pub struct Appliance {
    chassis: Rc<RefCell<Chassis>>,
    firmware: [Option<Firmware>; 2],
}

impl Appliance {
    /// A blank disk, and two boards without power.
    pub fn new(seed: u64) -> Self {
        Self {
            chassis: Rc::new(RefCell::new(Chassis::new(seed))),
            firmware: [None, None],
        }
    }

    /// The hardware. Release it before the boards run again.
    pub fn chassis(&self) -> RefMut<'_, Chassis> {
        self.chassis.borrow_mut()
    }

    /// Makes a call, and runs until it has ended. This panics as [`until`](Self::until) does.
    #[track_caller]
    pub fn call(&mut self, board: usize, call: Call) -> Record {
        let id = self.chassis().begin(board, call);
        self.finish(id)
    }

    /// Runs until a call has ended. This panics as [`until`](Self::until) does.
    #[track_caller]
    pub fn finish(&mut self, id: CallId) -> Record {
        self.until(|chassis| chassis.calls[id].end.is_some());
        self.chassis().calls[id].clone()
    }

    /// Runs until the condition holds, and returns how long that took.
    ///
    /// # Panics
    /// If a check fails, or the condition times out.
    #[track_caller]
    pub fn until(&mut self, holds: impl Fn(&Chassis) -> bool) -> Duration {
        let began = self.chassis().now;
        assert_eq!(
            self.advance(began + PROGRESS_TIMEOUT, &holds),
            Ok(true),
            "the condition must come"
        );
        self.chassis().now.since(began)
    }

    /// Runs for this long.
    ///
    /// # Panics
    /// If a check fails.
    #[track_caller]
    pub fn run(&mut self, time: Duration) {
        let end = self.chassis().now + time;
        assert_eq!(self.advance(end, &|_| false), Ok(false));
    }

    /// Runs until the condition holds or until `limit`. Returns whether it holds.
    fn advance(&mut self, limit: Instant, holds: &dyn Fn(&Chassis) -> bool) -> Result<bool, RunFailure> {
        loop {
            let mut guard: RefMut<'_, Chassis> = self.chassis();
            let chassis = &mut *guard;
            if let Some(violation) = chassis.violation.take() {
                return Err(RunFailure::Safety(violation));
            } else if holds(chassis) {
                return Ok(true);
            } else if chassis.now >= limit {
                return Ok(false);
            }
            let due = [0, 1].map(|board| chassis.due(board).max(chassis.now));
            // Two boards that are both due take turns.
            let board = if due[0] == due[1] {
                chassis.dice.below(2) as usize
            } else {
                usize::from(due[1] < due[0])
            };
            chassis.now = due[board].min(limit).max(chassis.now + STEP_TIME);
            chassis.disk.land_late_writes(chassis.now);
            if due[board] <= chassis.now {
                drop(guard);
                self.resume(board);
            }
        }
    }

    /// Lets a board run until it waits. A board that was reset boots.
    fn resume(&mut self, board: usize) {
        let resets = self.chassis().boards[board].resets;
        if self.firmware[board]
            .as_ref()
            .is_none_or(|firmware| firmware.0 != resets)
        {
            self.boot(board, resets);
        }
        if let Some((_, firmware)) = &mut self.firmware[board] {
            firmware.resume(());
        }
    }

    fn boot(&mut self, board: usize, resets: u32) {
        let stack = match self.firmware[board].take() {
            Some((_, mut dead)) => {
                dead.force_unwind();
                dead.into_stack()
            }
            None => DefaultStack::new(STACK_BYTES).expect("memory for a stack"),
        };
        let mut chassis: RefMut<'_, Chassis> = self.chassis();
        chassis.trace(board, format_args!("boots"));
        chassis.boards[board].boot.is_running = true;
        let repeats_random = chassis.boards[board].setup.repeats_random;
        chassis.boards[board].boot.repeating_dice = repeats_random.then(|| Dice::new(board as u64));
        if chassis.boards[board].setup.reformats {
            chassis.begin(board, Call::Reformat);
            chassis.boards[board].queued.rotate_right(1);
        }
        drop(chassis);
        let chassis = self.chassis.clone();
        let firmware = Coroutine::with_stack(stack, move |scheduler, ()| {
            let alarm = &Cell::new(Instant::NEVER);
            let hardware: Hardware<'_> = Hardware {
                board,
                resets,
                chassis: &chassis,
                scheduler,
                alarm,
            };
            // The kit borrows its memory permanently, so each boot leaks about 0.2 MiB.
            let outcome = firmware::run(hardware, Box::leak(Box::new(firmware::Ram::new())));
            hardware.chassis().trace(board, format_args!("ends: {outcome:?}"));
            if outcome == Err(ostrakon_kit::Error::Entropy.into()) {
                let mut chassis = hardware.chassis();
                chassis.require(
                    repeats_random,
                    "a node with a good random source has ended with Entropy",
                );
                chassis.boards[board].entropy_errors += 1;
            }
            hardware.chassis().reset(board, Some(BOOT_TIME));
        });
        self.firmware[board] = Some((resets, firmware));
    }
}
