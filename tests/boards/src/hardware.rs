//! The `Board` of the benchmarks, and the state that it shares with the rig.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;

use ostrakon_core::{Duration, Event, FenceOutcome, FenceParam, FenceRequest, Instant, Leadership, Remains};
use ostrakon_fakes::sd_card::SpiCard;
use ostrakon_kit::embedded_hal::digital::OutputPin;
use ostrakon_kit::kv::{self, Slot};
use ostrakon_kit::pins::{HeartbeatWire, LineMonitor, OptionalWire, ResetPeer};
use ostrakon_kit::{Board, Clock, Order, TickRate, WireStatus, WireTurn};
use ostrakon_testkit::Hardware;
use ostrakon_testkit::hardware::{Heartbeat, PeerHeartbeat, sleep};

use crate::card::new_card;
use crate::{Loss, Medium, Scheduler, Setup};

const TICK_HZ: u32 = 100;
const TICK_US: u64 = 1_000_000 / TICK_HZ as u64;

/// A call that the rig asks a voter to make.
pub(crate) enum Call {
    Put(Vec<u8>, Vec<u8>),
    /// A put through `Node::begin`, as in a superloop.
    PolledPut(Vec<u8>, Vec<u8>),
    /// A get, which must find this value.
    Expect(Vec<u8>, Vec<u8>),
}

pub(crate) struct BoardState {
    /// The settings of the next boot.
    pub(crate) setup: Cell<Setup>,
    /// The board has power, but may be fenced.
    pub(crate) loss: Cell<Option<Loss>>,
    /// The board is connected to its own server.
    pub(crate) serves: Cell<bool>,
    pub(crate) order: Cell<Option<Order>>,
    pub(crate) call: Cell<Option<Call>>,
    pub(crate) is_calling: Cell<bool>,
    pub(crate) answer: Cell<Option<Result<(), kv::Error>>>,
    pub(crate) events: RefCell<Vec<Event>>,
    pub(crate) warning: Cell<Option<ostrakon_kit::Error>>,
    /// The board is reset after this many more bytes on the card's bus.
    pub(crate) card_bytes_left: Cell<Option<usize>>,
    pub(crate) wire: RefCell<Option<HeartbeatWire<Heartbeat, PeerHeartbeat>>>,
}

impl BoardState {
    fn new(setup: Setup) -> Self {
        Self {
            setup: Cell::new(setup),
            loss: Cell::default(),
            serves: Cell::default(),
            order: Cell::default(),
            call: Cell::default(),
            is_calling: Cell::default(),
            answer: Cell::default(),
            events: RefCell::default(),
            warning: Cell::default(),
            card_bytes_left: Cell::default(),
            wire: RefCell::default(),
        }
    }

    /// Clears what a board keeps in its RAM.
    pub(crate) fn forget(&self) {
        self.serves.take();
        self.call.take();
        self.is_calling.take();
        self.answer.take();
        self.events.take();
        self.warning.take();
        self.card_bytes_left.take();
        self.wire.take();
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[cfg_attr(not(test), allow(dead_code))]
pub(crate) enum FenceState {
    #[default]
    Works,
    Fails,
    Hangs,
}

/// What the two boards and the rig share.
pub(crate) struct Chassis {
    pub(crate) boards: [BoardState; 2],
    pub(crate) fence: Cell<FenceState>,
    /// The content of the card of [`Medium::Sdmmc`]. The other media are the test kit's card.
    pub(crate) disk: Rc<RefCell<Vec<u8>>>,
    card: OnceCell<SpiCard>,
    pub(crate) sector_writes: Cell<u64>,
    /// At this time, a dead leader's garbled write spoils this byte of the disk.
    pub(crate) late_write: Cell<Option<(Instant, usize)>>,
    /// The next write finds the card idle, as a peer leaves it that dies while it initializes the card.
    pub(crate) is_next_write_preempted: Cell<bool>,
}

impl Chassis {
    pub(crate) fn new(setup: Setup) -> Self {
        Self {
            boards: [BoardState::new(setup), BoardState::new(setup)],
            fence: Cell::default(),
            disk: Rc::default(),
            card: OnceCell::new(),
            sector_writes: Cell::default(),
            late_write: Cell::default(),
            is_next_write_preempted: Cell::default(),
        }
    }

    pub(crate) const fn board(&self, slot: Slot) -> &BoardState {
        &self.boards[slot as usize]
    }

    pub(crate) fn card(&self) -> &SpiCard {
        self.card.get_or_init(|| new_card(self.disk.clone()))
    }

    pub(crate) fn land_late_write(&self, now: Instant) {
        if let Some((_, offset)) = self.late_write.get().filter(|&(at, _)| at <= now) {
            self.late_write.set(None);
            self.disk.borrow_mut()[offset] = 1;
        }
    }
}

/// One boot of one board.
#[derive(Clone, Copy)]
pub(crate) struct Controller<'a> {
    pub(crate) hardware: Hardware,
    pub(crate) chassis: &'a Chassis,
    pub(crate) setup: Setup,
}

impl<'a> Controller<'a> {
    pub(crate) const fn own(&self) -> &'a BoardState {
        self.chassis.board(self.hardware.slot)
    }

    fn reset_peer(&mut self) {
        let loss = self
            .chassis
            .board(ostrakon_testkit::peer(self.hardware.slot))
            .loss
            .get();
        assert!(
            !self.hardware.is_peer_up() || loss.is_some(),
            "a healthy board is fenced"
        );

        // Only the guides' setups include the time of the pulse.
        let reset = &mut self.hardware.reset;
        if let Medium::Sdmmc(_) | Medium::Fram = self.setup.medium {
            reset.hold_peer_in_reset();
        } else {
            let Ok(()) = reset.set_low();
        }

        // After any other loss, the peer stays down.
        if loss == Some(Loss::Reset) || loss.is_none() {
            reset.release_peer();
        }
    }
}

impl Board for Controller<'_> {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        self.hardware.random.fill(bytes)
    }

    fn fence_param(&self) -> FenceParam {
        ostrakon_kit::pins::fence_param(self.hardware.slot)
    }

    fn fence(&mut self, _: Instant, _: &FenceRequest) -> Option<FenceOutcome> {
        match self.chassis.fence.get() {
            FenceState::Works => {
                self.reset_peer();
                Some(self.setup.fence)
            }
            FenceState::Fails => Some(FenceOutcome::Failed),
            FenceState::Hangs => None,
        }
    }

    fn is_one_of_two(&self) -> bool {
        true
    }

    fn is_fence_immediate(&self) -> bool {
        true
    }

    fn tell(&mut self, event: &Event) {
        if let Event::Connected { addr, .. } = event {
            self.own().serves.set(addr.is_none());
        }
        self.own().events.borrow_mut().push(event.clone());
    }

    fn warn(&mut self, error: ostrakon_kit::Error) {
        self.own().warning.set(Some(error));
    }

    fn follow(&mut self, _: Instant, leadership: Leadership) -> Option<Remains> {
        self.hardware
            .output
            .set(matches!(leadership, Leadership::Lead { .. }));
        Some(Remains::Nothing)
    }

    fn sleep(&mut self, time_max: Duration) {
        let now = self.hardware.clock.now();
        let mut end = now;
        let mut block = |ticks: u32| end = Instant((now.0 / TICK_US + u64::from(ticks)) * TICK_US - 1);
        match self.setup.scheduler {
            Scheduler::Tickless => end += time_max,
            Scheduler::TickRate => TickRate::new(TICK_HZ).expect("not 0").wait(time_max, block),
            Scheduler::ExtraTick => block((time_max.0 / TICK_US) as u32 + 1),
        }

        // This adds the microsecond that `block` has subtracted.
        sleep(end.since(now));
    }

    fn next_order(&mut self, _: Instant) -> Option<Order> {
        self.own().order.take()
    }

    fn poll_heartbeat_wire(&mut self, turn: WireTurn) -> Option<WireStatus> {
        let mut wire = self.own().wire.borrow_mut();
        wire.as_mut()?
            .poll(turn, &mut self.hardware.reset, &mut { LineMonitor::NEW })
    }
}
