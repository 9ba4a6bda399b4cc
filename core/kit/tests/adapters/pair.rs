//! Two boards, built from the kit's adapters, on the bit-level chip. Their polls do not overlap.

use std::cell::{Cell, RefCell};
use std::mem::MaybeUninit;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use ostrakon_core::volume::Slot;
use ostrakon_core::{Elector, Instant};
use ostrakon_fakes::poll_once;
use ostrakon_kit::pins::{Arbiter, Lines, PinBoard};
use ostrakon_kit::shared_memory::{Area, AsyncSharedMemory, BUFFER_BYTES, MemoryDisk, SharedMemory};
use ostrakon_kit::{Clock, Kit};
use rand_core::{Rng, SeedableRng};
use rand_xoshiro::Xoshiro256PlusPlus;

use ostrakon_fakes::hal::{Delay, HOLD_MAX, LIMIT, Pin};
use ostrakon_fakes::i2c_chip::{Chip, Line, driver};

pub(crate) const CHIP_BYTES: usize = 32 << 10;
const SLOTS: [Slot; 2] = [Slot::First, Slot::Second];
/// The owner's bytes at each end of the chip.
pub(crate) const MARGIN_BYTES: usize = 64;
const RUN_TIME_MAX_US: u64 = 60_000_000;

pub(crate) fn area() -> Area {
    Area::new(
        CHIP_BYTES as u32,
        MARGIN_BYTES as u32..(CHIP_BYTES - MARGIN_BYTES) as u32,
    )
    .unwrap()
}

/// Unwinds the firmware of a board that is reset during a transfer.
struct Reset;

#[derive(Default)]
pub(crate) struct BoardState {
    request: Cell<bool>,
    turn: Cell<bool>,
    is_running: Cell<bool>,
    is_leader: Cell<bool>,
    /// What this leader has loaded or saved. 0 stands for no record.
    record: Cell<Option<u32>>,
    wakes_at_us: Cell<u64>,
}

#[derive(Default)]
pub(crate) struct Pair {
    pub(crate) chip: RefCell<Chip>,
    pub(crate) now_us: Cell<u64>,
    /// The leader saves this record once.
    pub(crate) to_save: Cell<Option<u32>>,
    pub(crate) is_saving: Cell<bool>,
    pub(crate) acknowledged: Cell<u32>,
    boards: [BoardState; 2],
}

impl Pair {
    pub(crate) fn new(memory: Vec<u8>) -> Self {
        Self {
            chip: Chip::new(memory),
            ..Self::default()
        }
    }

    /// The leader and its record.
    pub(crate) fn leader(&self) -> Option<(usize, u32)> {
        (0..2).find_map(|board| Some((board, self.boards[board].record.get()?)))
    }

    fn clock(&self) -> impl Clock {
        || Instant(self.now_us.get())
    }

    fn stop(&self, board: usize) -> bool {
        let state = &self.boards[board];
        for flag in [&state.request, &state.turn, &state.is_running, &state.is_leader] {
            flag.set(false);
        }
        state.record.set(None);
        self.is_saving.set(false);
        true
    }

    /// Resets the board whose edge is being reported.
    pub(crate) fn reset(&self, board: usize, order: [Line; 2]) -> ! {
        self.chip.borrow_mut().release(order);
        self.stop(board);
        resume_unwind(Box::new(Reset))
    }

    pub(crate) fn memory(
        &self,
        board: usize,
        on_edge: &dyn Fn(usize),
    ) -> impl SharedMemory + AsyncSharedMemory {
        let lines = |board: usize| {
            Lines::new(
                Pin::wire(&self.boards[board].request),
                Pin::wire(&self.boards[board].turn),
            )
        };
        let delay: Delay<'_> = Delay::new(|time_us| self.now_us.update(|now_us| now_us + time_us));
        let fram = driver(&self.chip, move || {
            self.now_us.update(|now_us| now_us + 1);
            on_edge(board);
        });
        Arbiter::new(
            SLOTS[board],
            lines(board),
            lines(1 - board),
            move || self.stop(1 - board),
            delay,
            HOLD_MAX,
        )
        .wrap(fram, self.clock())
    }

    /// One boot. It yields whenever the board sleeps.
    async fn firmware(&self, board: usize, on_edge: &dyn Fn(usize)) {
        let state = &self.boards[board];
        let mut buffer: [u8; BUFFER_BYTES] = [0; _];
        let mut place: MaybeUninit<Elector> = MaybeUninit::uninit();
        let disk = MemoryDisk::open_or_format(self.memory(board, on_edge), area(), &mut buffer).unwrap();
        let entropy = |bytes: &mut [u8]| -> bool {
            Xoshiro256PlusPlus::seed_from_u64(self.now_us.get()).fill_bytes(bytes);
            true
        };
        let pins = PinBoard::new(
            SLOTS[board],
            || self.stop(1 - board),
            entropy,
            |is_leader| {
                assert!(!self.boards[1 - board].is_leader.get(), "two leaders");
                state.is_leader.set(is_leader);
                state.record.set(None);
            },
        );
        let mut kit = Kit::new(self.clock(), disk, pins.drained(), ());
        let elector = kit
            .start_elector(&mut place, |config| config.write_time_max = LIMIT)
            .unwrap();
        loop {
            if state.is_leader.get() && state.record.get().is_none() {
                let mut record: [u8; 4] = [0; _];
                kit.load(elector, &mut record).unwrap();
                state.record.set(Some(u32::from_le_bytes(record)));
            } else if state.is_leader.get()
                && let Some(record) = self.to_save.take()
            {
                self.is_saving.set(true);
                kit.save(elector, &record.to_le_bytes()).unwrap();
                self.is_saving.set(false);
                self.acknowledged.set(record);
                state.record.set(Some(record));
            }
            match kit.poll_elector(elector) {
                ControlFlow::Continue(time) => state.wakes_at_us.set(self.now_us.get() + time.0),
                ControlFlow::Break(outcome) => panic!("the run ended: {outcome:?}"),
            }
            embassy_futures::yield_now().await;
        }
    }

    /// Returns a function that runs both boards until its condition holds. `on_edge` receives the board
    /// that has just changed SCL or SDA.
    pub(crate) fn power_on(&self, on_edge: &dyn Fn(usize)) -> impl FnMut(&dyn Fn() -> bool) {
        let mut boots = [0, 1].map(|board| Box::pin(self.firmware(board, on_edge)));
        move |is_done| {
            let deadline_us = self.now_us.get() + RUN_TIME_MAX_US;
            while !is_done() {
                let board: usize = (self.boards[1].wakes_at_us < self.boards[0].wakes_at_us).into();
                self.now_us
                    .update(|now_us| self.boards[board].wakes_at_us.get().max(now_us + 1));
                assert!(self.now_us.get() < deadline_us, "the condition was not reached");
                if !self.boards[board].is_running.replace(true) {
                    boots[board].set(self.firmware(board, on_edge));
                }
                let poll = || poll_once(boots[board].as_mut());
                match catch_unwind(AssertUnwindSafe(poll)) {
                    Err(panic) if !panic.is::<Reset>() => resume_unwind(panic),
                    _ => {}
                }
            }
        }
    }
}
