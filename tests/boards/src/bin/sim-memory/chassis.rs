//! What the search adds to the test kit's pair: a bit-level chip, its faults, and what each board has reported.

use std::task::Waker;

use ostrakon_core::FenceOutcome;

use crate::chip::Chip;
use crate::noise::Noise;
use crate::records::Records;
use crate::wires::Transaction;

pub(crate) const MS: u64 = 1_000;
pub(crate) const SECOND: u64 = 1_000_000;
pub(crate) const NEVER: u64 = u64::MAX;
pub(crate) const BOOT_US: u64 = 500 * MS;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Bus {
    I2c,
    Spi,
}

impl Bus {
    /// At 400 kHz or 20 MHz. On I²C, two device addresses are added.
    pub(crate) const fn transfer_us(self, bytes: usize) -> u64 {
        match self {
            Self::I2c => (bytes as u64 + 2) * 45 / 2,
            Self::Spi => (bytes as u64 * 2).div_ceil(5),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Setup {
    pub(crate) bus: Bus,
    pub(crate) silence_ms: u64,
    pub(crate) write_time_ms: u64,
    /// A power-good signal, and the slow heartbeat that it allows.
    pub(crate) has_signal: bool,
    pub(crate) fence: FenceOutcome,
    pub(crate) fence_param_bytes: usize,
    /// The driver resets a peer that holds the bus for this long.
    pub(crate) bus_hold_us_max: u64,
    /// The boards keep loading and saving records of up to this length.
    pub(crate) settings_bytes: Option<usize>,
}

impl Setup {
    pub(crate) const fn new(bus: Bus) -> Self {
        Self {
            bus,
            silence_ms: 600,
            write_time_ms: 4_000,
            has_signal: false,
            fence: FenceOutcome::Drained,
            fence_param_bytes: 1,
            bus_hold_us_max: 50 * MS,
            settings_bytes: None,
        }
    }

    pub(crate) const fn tuned(bus: Bus) -> Self {
        let silence_ms: u64 = if matches!(bus, Bus::I2c) { 100 } else { 60 };
        Self {
            silence_ms,
            has_signal: true,
            ..Self::new(bus)
        }
    }
}

/// How a write ends after a random number of its bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteFault {
    Reset,
    /// The board hangs, and keeps the bus.
    Hang,
    BusError,
}

/// How one board's side of the bus fails. A reset does not repair it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outage {
    /// Reads succeed and return only this byte, while writes work.
    StuckAt(u8),
    /// Every transfer fails.
    Errors,
}

impl Outage {
    pub(crate) const ALL: [Self; 3] = [Self::StuckAt(0), Self::StuckAt(0xff), Self::Errors];
}

/// What a reset clears.
#[derive(Default)]
pub(crate) struct BoardState {
    pub(crate) has_booted: bool,
    pub(crate) leads: bool,
    /// A board whose fence was refused lets its peer go first for a while.
    pub(crate) had_fence_refused: bool,
    pub(crate) follows: bool,
    pub(crate) has_seen_protection: bool,
    pub(crate) must_resign: bool,
    /// It waits for a change of the peer's lines.
    pub(crate) polls_lines: bool,
    /// Set while an interrupt would end its wait.
    pub(crate) waker: Option<Waker>,
    pub(crate) had_bus_error: bool,
    pub(crate) was_last_read_dead: bool,
    pub(crate) transaction: Option<Transaction>,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Counts {
    pub(crate) resets: u64,
    pub(crate) torn_writes: u64,
    pub(crate) outages: u64,
    /// Faults whose downtime was measured.
    pub(crate) bounded_faults: u64,
    pub(crate) leaderless_us: u64,
    pub(crate) swaps: u64,
    pub(crate) elections: u64,
    /// Candidacies that have ended because the leader was alive after all.
    pub(crate) withdrawals: u64,
    pub(crate) leaderships: u64,
    pub(crate) log_overflows: u64,
    pub(crate) longest_write_bytes: usize,
    pub(crate) saves: u64,
    pub(crate) loads: u64,
    pub(crate) stray_writes: u64,
    pub(crate) repairs: u64,
    /// The bus time of all transfers outside the superblocks and doorbells.
    pub(crate) check_us: u64,
    /// Acknowledged records that a stray write and a second fault have destroyed.
    pub(crate) lost_records: u64,
    pub(crate) restored_labels: u64,
}

pub(crate) struct Chassis {
    pub(crate) setup: Setup,
    pub(crate) random: fastrand::Rng,
    pub(crate) chip: Chip,
    pub(crate) boards: [BoardState; 2],
    /// A board whose write has met `WriteFault::Reset`.
    pub(crate) pending_reset: Option<usize>,
    /// This board's HAL hangs in every transaction.
    pub(crate) hanging_board: Option<usize>,
    /// One bit flips in the opcode or address of the next write.
    pub(crate) flips_next_command: bool,
    /// Two bits for each recent transaction, of which one is set per flipped bit.
    pub(crate) recent_flips: u32,
    pub(crate) strays_on_superblocks: u64,
    /// The label, once the chip is formatted.
    pub(crate) label: Vec<u8>,
    /// The boards neither load nor save.
    pub(crate) is_quiet: bool,
    /// New records have the greatest length.
    pub(crate) fills_copies: bool,
    /// A fault, and the number of writes that succeed before it.
    pub(crate) write_fault: Option<(WriteFault, u64)>,
    /// This many of the next reads succeed, but return only ones.
    pub(crate) dead_reads: u32,
    pub(crate) outages: [Option<Outage>; 2],
    pub(crate) noise: Noise,
    pub(crate) is_write_protected: bool,
    pub(crate) refuses_fences: bool,
    pub(crate) last_winner: usize,
    pub(crate) records: Records,
    pub(crate) counts: Counts,
}

impl Chassis {
    pub(crate) fn new(setup: Setup, seed: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let chip = Chip::new(setup.bus, if random.bool() { 0 } else { 0xff });
        Self {
            setup,
            chip,
            boards: Default::default(),
            random,
            pending_reset: None,
            hanging_board: None,
            flips_next_command: false,
            recent_flips: 0,
            strays_on_superblocks: 0,
            label: Vec::new(),
            is_quiet: false,
            fills_copies: false,
            write_fault: None,
            dead_reads: 0,
            outages: [None; _],
            noise: Noise::default(),
            is_write_protected: false,
            refuses_fences: false,
            last_winner: 0,
            records: Records::default(),
            counts: Counts::default(),
        }
    }

    pub(crate) fn leader(&self) -> Option<usize> {
        self.boards.iter().position(|board| board.leads)
    }

    /// Call this when a board has stopped. Its transaction ends at a random edge.
    pub(crate) fn end_boot(&mut self, board: usize) {
        let state = std::mem::take(&mut self.boards[board]);
        if let Some(transaction) = state.transaction {
            self.transact(&transaction, &mut vec![0; transaction.reply_bytes], true);
        }
        self.records.faults.interruptions += u64::from(state.leads);
        // A boot loop during an outage must not use up the run's resets.
        self.counts.resets += u64::from(self.outages[board].is_none());

        if self.setup.has_signal || self.boards[1 - board].polls_lines {
            self.interrupt(1 - board);
        }
    }

    pub(crate) fn interrupt(&mut self, board: usize) {
        if let Some(waker) = self.boards[board].waker.take() {
            waker.wake();
        }
    }

    pub(crate) fn protect(&mut self, is_protected: bool) {
        self.is_write_protected = is_protected;
        self.chip.protect(is_protected);
    }

    /// Returns the fault of this write, if any.
    pub(crate) fn note_write(&mut self, bytes: usize) -> Option<WriteFault> {
        self.counts.longest_write_bytes = self.counts.longest_write_bytes.max(bytes);
        let (fault, writes) = self.write_fault?;
        self.write_fault = writes.checked_sub(1).map(|writes| (fault, writes));
        (writes == 0).then_some(fault)
    }
}
