//! The simulated hardware: one chip, and two boards that can reset each other. `hal` connects the kit to it.

use std::cell::{RefCell, RefMut};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use ostrakon_core::platform::event::Fault;
use ostrakon_core::{
    Ballot, DiskError, Duration, Event, FenceOutcome, FenceParam, FenceRequest, Instant, Leadership,
    PeerSignal, Remains,
};
use ostrakon_kit::{Board, Clock};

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

#[derive(Default)]
pub(crate) struct BoardState {
    pub(crate) wakes_at: u64,
    /// The firmware starts from scratch at `wakes_at`.
    pub(crate) is_off: bool,
    pub(crate) leads: bool,
    /// A board whose fence was refused lets its peer go first for a while.
    pub(crate) had_fence_refused: bool,
    pub(crate) follows: bool,
    pub(crate) has_seen_protection: bool,
    pub(crate) must_resign: bool,
    /// The levels of its request and turn lines.
    pub(crate) lines: [bool; 2],
    /// It waits for a change of the peer's lines.
    pub(crate) polls_lines: bool,
    /// It drives the peer's reset input.
    pub(crate) holds_peer: bool,
    /// The time of blocking delays, which passes before the board next waits.
    pub(crate) busy_us: u64,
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
    pub(crate) now: u64,
    pub(crate) chip: Chip,
    pub(crate) boards: [BoardState; 2],
    /// How long a board boots after its peer has reset it.
    pub(crate) boot_us: u64,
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
            now: 0,
            chip,
            boards: [(); 2].map(|()| BoardState {
                wakes_at: random.u64(..20 * MS),
                is_off: true,
                ..BoardState::default()
            }),
            random,
            boot_us: BOOT_US,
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

    pub(crate) fn reset(&mut self, board: usize, off_us: u64) {
        if let Some(transaction) = self.boards[board].transaction.take() {
            self.transact(&transaction, &mut vec![0; transaction.reply_bytes], true);
        }
        self.hold_peer(board, false);
        self.records.faults.interruptions += u64::from(self.boards[board].leads);
        // A boot loop during an outage must not use up the run's resets.
        self.counts.resets += u64::from(!self.boards[board].is_off && self.outages[board].is_none());
        self.boards[board] = BoardState {
            wakes_at: self.now.saturating_add(off_us),
            is_off: true,
            ..BoardState::default()
        };
        let peer = &self.boards[1 - board];
        if (self.setup.has_signal || peer.polls_lines) && !peer.is_off {
            self.boards[1 - board].wakes_at = self.now;
        }
    }

    /// Drives or releases the reset input of `board`'s peer.
    pub(crate) fn hold_peer(&mut self, board: usize, holds: bool) {
        let has_held = std::mem::replace(&mut self.boards[board].holds_peer, holds);
        if holds {
            self.reset(1 - board, NEVER);
        } else if has_held {
            self.boards[1 - board].wakes_at = self.now + self.boards[board].busy_us + self.boot_us;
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

/// One board's drivers.
#[derive(Clone)]
pub(crate) struct Hardware {
    pub(crate) chassis: Rc<RefCell<Chassis>>,
    pub(crate) board: usize,
}

impl Hardware {
    pub(crate) fn chassis(&self) -> RefMut<'_, Chassis> {
        self.chassis.borrow_mut()
    }

    /// Lets the time of earlier blocking delays pass, and then `time_us`.
    pub(crate) async fn sleep(&self, time_us: u64) {
        let end = self.now().0.saturating_add(time_us);
        poll_fn(|_| {
            let chassis = &mut *self.chassis();
            let board = &mut chassis.boards[self.board];
            board.wakes_at = end;
            board.busy_us = 0;
            if chassis.now < end {
                Poll::Pending
            } else {
                Poll::Ready(())
            }
        })
        .await;
    }

    /// Sleeps for at most `time_us`. Any wakeup ends the sleep, as an interrupt does.
    pub(crate) async fn wait_for_interrupt(&self, time_us: u64) {
        self.sleep(0).await;
        let end = self.now().0.saturating_add(time_us);
        self.chassis().boards[self.board].wakes_at = end;
        ostrakon_fakes::yield_now().await;
    }
}

impl Clock for Hardware {
    fn now(&self) -> Instant {
        let chassis = self.chassis();
        Instant(chassis.now + chassis.boards[self.board].busy_us)
    }

    fn span(&self) -> Duration {
        Duration(u64::MAX)
    }
}

impl Board for Hardware {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        self.chassis().random.fill(bytes);
        true
    }

    fn fence_param(&self) -> FenceParam {
        let mut param = FenceParam::default();
        param.0[..self.chassis().setup.fence_param_bytes].fill(b'A' + self.board as u8);
        param
    }

    fn fence(&mut self, _: Instant, request: &FenceRequest) -> Option<FenceOutcome> {
        let chassis = &mut self.chassis();
        let victim = usize::from(request.victim.fence_param.0[0] - b'A');
        if chassis.refuses_fences {
            chassis.boards[self.board].had_fence_refused = true;
            return Some(FenceOutcome::Failed);
        }
        if !chassis.boards[victim].is_off {
            let boot_us = chassis.boot_us;
            chassis.reset(victim, boot_us);
        }
        Some(chassis.setup.fence)
    }

    fn is_fence_immediate(&self) -> bool {
        true
    }

    fn follow(&mut self, _: Instant, leadership: Leadership) -> Option<Remains> {
        let chassis = &mut self.chassis();
        let leads = matches!(leadership, Leadership::Lead { .. });
        assert!(!(leads && chassis.boards[1 - self.board].leads), "two leaders");
        chassis.counts.leaderships += u64::from(leads && !chassis.boards[self.board].leads);
        chassis.records.faults.interruptions += u64::from(!leads && chassis.boards[self.board].leads);
        chassis.boards[self.board].leads = leads;
        Some(Remains::Nothing)
    }

    fn peer_signal(&mut self) -> Option<PeerSignal> {
        let chassis = &self.chassis();
        let is_off = chassis.boards[1 - self.board].is_off;
        chassis.setup.has_signal.then_some(if is_off {
            PeerSignal::Down
        } else {
            PeerSignal::Alive
        })
    }

    fn hear(&mut self, leader: Option<Ballot>) {
        self.chassis().boards[self.board].follows = leader.is_some();
    }

    fn tell(&mut self, event: &Event) {
        let chassis = &mut self.chassis();
        match event {
            Event::Elected(_) => {
                chassis.counts.elections += 1;
                chassis.last_winner = self.board;
            }
            Event::Fault(Fault::DiskSwapped) => chassis.counts.swaps += 1,
            Event::Fault(Fault::WriteProtected) => chassis.boards[self.board].has_seen_protection = true,
            Event::Fault(Fault::Repaired(_)) => chassis.counts.repairs += 1,
            Event::Fault(Fault::LogFull) => chassis.counts.log_overflows += 1,
            Event::Fault(Fault::Disk {
                write: true,
                error: DiskError::Failed,
                ..
            }) => {
                assert!(
                    chassis.boards[self.board].had_bus_error,
                    "a block does not fit its frame"
                );
            }
            Event::Fault(Fault::Disk {
                error: DiskError::Medium,
                ..
            }) => {
                assert!(
                    !chassis.boards[self.board].was_last_read_dead,
                    "a dead bus counts as a bad block"
                );
            }
            _ => {}
        }
    }
}
