//! A firmware for each kind of pair. Its work keeps raising a counter on the medium, and checks what it reads back.

use std::cell::{Cell, RefCell};
use std::error::Error;
use std::mem::MaybeUninit;
use std::ops::ControlFlow;
use std::rc::Rc;

use embassy_futures::select::{Either, select};
use ostrakon_kit::asynch::{AsyncDisk, AsyncPort};
use ostrakon_kit::kv::{self, Node, Options, Slot};
use ostrakon_kit::link::{Link, LinkMemory};
use ostrakon_kit::shared_memory::{Area, BUFFER_BYTES, MemoryDisk};
use ostrakon_kit::{
    BlockingDisk, Board, Clock, Disk, Duration, Elector, Event, Fault, FenceOutcome, FenceParam,
    FenceRequest, Instant, Kit, Leadership, Order, Peer, Remains, Unmounted, WireStatus, WireTurn,
};
use ostrakon_testkit::hardware::{sleep, sleep_async};
use ostrakon_testkit::{Hardware, Pair, Setup};

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const SLOTS: [Slot; 2] = [Slot::First, Slot::Second];

/// Long enough for a new leader to count its standby.
pub(crate) const SETTLE_TIME: Duration = Duration::from_secs(15);

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const WRITE_INTERVAL: Duration = Duration::from_millis(700);
const KEY: &[u8] = b"counter";

type Memory = kv::memory!(volume_bytes: 2 << 20, watches: 0);
type Outcome = Result<Unmounted, Box<dyn Error>>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Electors,
    Fram,
    Store,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Firmware {
    pub(crate) kind: Kind,
    pub(crate) is_async: bool,
    pub(crate) has_wire: bool,
}

impl Firmware {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        (0..6).map(Self::numbered)
    }

    pub(crate) fn blocking() -> impl Iterator<Item = Self> {
        Self::all().filter(|firmware| !firmware.is_async)
    }

    pub(crate) const fn numbered(number: u64) -> Self {
        Self {
            kind: [Kind::Electors, Kind::Fram, Kind::Store][number as usize % 3],
            is_async: number / 3 % 2 == 1,
            has_wire: number / 6 % 2 == 1,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Variant {
    #[default]
    Usual,
    OptsOut,
    /// It neither fences first nor promises, and so writes the bytes of release 0.10.0.
    NamesNoPeer,
    /// It believes that it is in the first slot.
    Twin,
}

/// One board's inputs and outputs, which outlast its resets.
#[derive(Default)]
pub(crate) struct Side {
    pub(crate) variant: Cell<Variant>,
    pub(crate) order: Cell<Option<Order>>,
    /// The work neither reads nor writes the counter.
    pub(crate) is_idle: Cell<bool>,
    /// Only a blocking firmware reads these two.
    pub(crate) wants_handover: Cell<bool>,
    pub(crate) wants_to_resign: Cell<bool>,
    pub(crate) handover_results: RefCell<Vec<String>>,
    pub(crate) alarms: Cell<u32>,
    pub(crate) returns: Cell<u32>,
    pub(crate) last_error: RefCell<String>,
}

/// The counter's history on the present medium.
#[derive(Default)]
pub(crate) struct Ledger {
    issued: Cell<u64>,
    /// Writes up to this one went to an earlier medium.
    discarded: Cell<u64>,
    pub(crate) acknowledged: Cell<u64>,
}

impl Ledger {
    fn next(&self) -> u64 {
        self.issued.update(|issued| issued + 1);
        self.issued.get()
    }

    fn acknowledge(&self, value: u64) {
        if value > self.discarded.get() {
            self.acknowledged.set(value);
        }
    }

    /// `floor` was acknowledged when the read began.
    fn check(&self, floor: u64, found: Option<&[u8]>) {
        let value = found.map_or(0, |bytes| u64::from_le_bytes(bytes.try_into().unwrap()));
        assert!(
            value >= floor || floor <= self.discarded.get(),
            "the acknowledged write {floor} is lost: found {value}"
        );
    }
}

struct Recorder<'a, B>(B, &'a Side);

impl<B: Board> Board for Recorder<'_, B> {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        self.0.random(bytes)
    }
    fn fence_param(&self) -> FenceParam {
        self.0.fence_param()
    }
    fn fence(&mut self, now: Instant, request: &FenceRequest) -> Option<FenceOutcome> {
        self.0.fence(now, request)
    }
    fn is_fence_immediate(&self) -> bool {
        true
    }
    fn is_one_of_two(&self) -> bool {
        true
    }
    fn peer(&self) -> Option<Peer> {
        self.0
            .peer()
            .filter(|_| self.1.variant.get() != Variant::NamesNoPeer)
    }
    fn check_fence(&mut self, now: Instant, peer_alive_at: Instant) -> Option<bool> {
        self.0.check_fence(now, peer_alive_at)
    }
    fn follow(&mut self, now: Instant, leadership: Leadership) -> Option<Remains> {
        self.0.follow(now, leadership)
    }
    fn poll_heartbeat_wire(&mut self, turn: WireTurn) -> Option<WireStatus> {
        self.0.poll_heartbeat_wire(turn)
    }
    fn next_order(&mut self, _: Instant) -> Option<Order> {
        self.1.order.take()
    }
    fn sleep(&mut self, time_max: Duration) {
        sleep(time_max);
    }
    fn tell(&mut self, event: &Event) {
        match event {
            Event::Fault(Fault::DiskTrouble(_)) => self.1.alarms.update(|count| count + 1),
            Event::DiskReturned => self.1.returns.update(|count| count + 1),
            _ => {}
        }
        self.0.tell(event);
    }
}

/// One boot of one board.
struct Boot<'a> {
    hw: Hardware,
    side: &'a Side,
    ledger: &'a Ledger,
    writes_at: Cell<Instant>,
}

impl Boot<'_> {
    fn start(&self, firmware: Firmware) -> Outcome {
        let mut board = self.hw.board();
        if self.side.variant.get() == Variant::OptsOut {
            board = board.stopping_without_disk();
        }
        if firmware.kind == Kind::Fram {
            board = board.drained();
        }

        if firmware.has_wire {
            let board = board.with_heartbeat_wire(self.hw.heartbeat, self.hw.peer_heartbeat);
            self.run(firmware, Recorder(board, self.side))
        } else {
            self.run(firmware, Recorder(board, self.side))
        }
    }

    fn run(&self, firmware: Firmware, board: impl Board) -> Outcome {
        match (firmware.kind, firmware.is_async) {
            (Kind::Electors, false) => self.run_on_card(board),
            (Kind::Electors, true) => self.hw.block_on(self.run_on_card_async(board)),
            (Kind::Fram, false) => self.run_on_fram(board),
            (Kind::Fram, true) => self.hw.block_on(self.run_on_fram_async(board)),
            (Kind::Store, false) => self.run_store(board),
            (Kind::Store, true) => self.hw.block_on(self.run_store_async(board)),
        }
    }

    fn is_write_due(&self) -> bool {
        let now = self.hw.clock.now();
        let is_due = now >= self.writes_at.get() && self.hw.output.is_set() && !self.side.is_idle.get();
        if is_due {
            self.writes_at.set(now + WRITE_INTERVAL);
        }
        is_due
    }

    fn note_write(&self, value: u64, result: Result<(), impl std::fmt::Debug>) {
        match result {
            Ok(()) => self.ledger.acknowledge(value),
            Err(error) => *self.side.last_error.borrow_mut() = format!("{error:?}"),
        }
    }

    fn note_handover(&self, result: impl std::fmt::Debug) {
        self.side
            .handover_results
            .borrow_mut()
            .push(format!("{result:?}"));
    }

    fn serve_operator(&self, kit: &mut Kit<impl Clock, impl Disk, impl Board>, elector: &mut Elector) {
        if self.side.wants_to_resign.take() {
            elector.resign(kit.now());
        }
        if self.side.wants_handover.take() {
            self.note_handover(kit.switch_over(elector));
            self.note_handover(kit.leave_for_update(elector));
        }
    }

    fn run_on_card(&self, board: impl Board) -> Outcome {
        let (mut buffer, mut place) = ([0; 32 << 10], MaybeUninit::uninit());
        let mut kit = Kit::new(
            self.hw.clock,
            BlockingDisk::new(self.hw.card, &mut buffer)?,
            board,
            (),
        );
        kit.open_or_format(self.hw.slot, |_| {})?;
        let elector = kit.start_elector(&mut place, |_| {})?;

        loop {
            self.serve_operator(&mut kit, elector);
            match kit.poll_elector(elector) {
                ControlFlow::Continue(time) => sleep(time),
                ControlFlow::Break(outcome) => return Ok(outcome?),
            }
        }
    }

    async fn run_on_card_async(&self, board: impl Board) -> Outcome {
        let (mut buffer, mut place) = ([0; 32 << 10], MaybeUninit::uninit());
        let mut kit = Kit::new(
            self.hw.clock,
            AsyncDisk::new(self.hw.card, &mut buffer)?,
            board,
            (),
        );
        kit.open_or_format_async(self.hw.slot, |_| {}, sleep_async)
            .await?;
        let elector = kit.start_elector(&mut place, |_| {})?;
        Ok(kit.run_elector_async(elector, sleep_async).await?)
    }

    fn run_on_fram(&self, board: impl Board) -> Outcome {
        let (mut buffer, mut place) = ([0; BUFFER_BYTES], MaybeUninit::uninit());
        let disk = MemoryDisk::open_or_format(self.hw.fram, Area::new(32_768, 0..32_768)?, &mut buffer)?;
        let mut kit = Kit::new(self.hw.clock, disk, board, ());
        let elector = kit.start_elector(&mut place, |_| {})?;

        loop {
            self.serve_operator(&mut kit, elector);
            if self.is_write_due() {
                let floor = self.ledger.acknowledged.get();
                if let Ok(found) = kit.load(elector, &mut [0; 8]) {
                    self.ledger.check(floor, found);
                }
                let value = self.ledger.next();
                self.note_write(value, kit.save(elector, &value.to_le_bytes()));
            }
            match kit.poll_elector(elector) {
                ControlFlow::Continue(time) => sleep(time),
                ControlFlow::Break(outcome) => return Ok(outcome?),
            }
        }
    }

    async fn run_on_fram_async(&self, board: impl Board) -> Outcome {
        let (mut buffer, mut place) = ([0; BUFFER_BYTES], MaybeUninit::uninit());
        let area = Area::new(32_768, 0..32_768)?;
        let disk = MemoryDisk::open_or_format_async(self.hw.fram, area, &mut buffer).await?;
        let mut kit = Kit::new(self.hw.clock, disk, board, ());
        let elector = kit.start_elector(&mut place, |_| {})?;

        loop {
            if self.is_write_due() {
                let floor = self.ledger.acknowledged.get();
                if let Ok(found) = kit.load_async(elector, &mut [0; 8]).await {
                    self.ledger.check(floor, found);
                }
                let value = self.ledger.next();
                self.note_write(value, kit.save_async(elector, &value.to_le_bytes()).await);
            }
            match kit.poll_elector_async(elector).await {
                ControlFlow::Continue(time) => sleep_async(time).await,
                ControlFlow::Break(outcome) => return Ok(outcome?),
            }
        }
    }

    fn options(&self) -> Options {
        Options::serial(self.hw.slot).with_timeout(CALL_TIMEOUT)
    }

    fn run_store(&self, board: impl Board) -> Outcome {
        let memory: &mut Memory = self.hw.memory(kv::Memory::EMPTY);
        let mut store = Node::new(self.hw.kit(board), memory, self.options())?;

        loop {
            if self.side.wants_to_resign.take() {
                store.resign();
            }
            if self.side.wants_handover.take() {
                self.note_handover(store.switch_over());
                self.note_handover(store.leave_for_update());
            }
            if self.is_write_due() {
                let floor = self.ledger.acknowledged.get();
                if let Ok(found) = store.get(KEY, &mut [0; 8]) {
                    self.ledger.check(floor, found);
                }
                let value = self.ledger.next();
                self.note_write(value, store.put(KEY, &value.to_le_bytes()));
            }
            store.wait(WRITE_INTERVAL)?;
        }
    }

    async fn run_store_async(&self, board: impl Board) -> Outcome {
        let hw = self.hw;
        let (mut buffer, mut link_memory) = ([0; 32 << 10], LinkMemory::EMPTY);
        let disk = AsyncDisk::new(hw.card, &mut buffer)?;
        let port = AsyncPort::new(hw.uart, hw.uart);
        let link = Link::new(port, Setup::default().bits_per_second, &mut link_memory)?;
        let kit = Kit::new(hw.clock, disk, board, link);
        let memory: &mut Memory = hw.memory(kv::Memory::EMPTY);
        let (store, runner) = Node::new(kit, memory, self.options())?.split();

        let work = async {
            loop {
                if self.is_write_due() {
                    let floor = self.ledger.acknowledged.get();
                    if let Ok(found) = store.get(KEY, &mut [0; 8]).await {
                        self.ledger.check(floor, found);
                    }
                    let value = self.ledger.next();
                    self.note_write(value, store.put(KEY, &value.to_le_bytes()).await);
                }
                sleep_async(WRITE_INTERVAL).await;
            }
        };
        let (Either::First(outcome) | Either::Second(outcome)) = select(runner.run(sleep_async), work).await;
        Ok(outcome?)
    }
}

pub(crate) struct Rig {
    pub(crate) pair: Pair,
    pub(crate) firmware: Firmware,
    pub(crate) ledger: Rc<Ledger>,
    sides: Rc<[Side; 2]>,
}

impl Rig {
    pub(crate) fn new(firmware: Firmware, seed: u64) -> Self {
        let sides: Rc<[Side; 2]> = Rc::default();
        let ledger: Rc<Ledger> = Rc::default();

        let shared = (sides.clone(), ledger.clone());
        let pair = Pair::new(seed, move |mut hw| {
            let side = &shared.0[hw.slot as usize];
            if side.variant.get() == Variant::Twin {
                hw.slot = Slot::First;
            }
            let boot = Boot {
                hw,
                side,
                ledger: &shared.1,
                writes_at: Cell::new(Instant(0)),
            };
            boot.start(firmware)
        });
        Self {
            pair,
            firmware,
            ledger,
            sides,
        }
    }

    /// Returns the leader.
    pub(crate) fn settle(&mut self) -> Slot {
        self.pair.run_until_working();
        self.pair.run(SETTLE_TIME);
        self.pair.run_until_working()
    }

    pub(crate) fn side(&self, slot: Slot) -> &Side {
        &self.sides[slot as usize]
    }

    pub(crate) fn fit_blank_medium(&mut self) {
        self.pair.fit_blank_medium();
        self.ledger.discarded.set(self.ledger.issued.get());
    }

    /// Runs until a board works, and has read and written the counter.
    pub(crate) fn run_until_recovered(&mut self) {
        let issued = self.ledger.issued.get();
        let has_written = || self.firmware.kind == Kind::Electors || self.ledger.acknowledged.get() > issued;
        self.pair
            .run_until(|pair| pair.working().is_some() && has_written());
    }
}
