//! Each kind of pair on a `PinBoard`, with its warnings recorded.

use std::cell::{Cell, RefCell};
use std::mem::MaybeUninit;
use std::rc::Rc;

use ostrakon_kit::asynch::AsyncDisk;
use ostrakon_kit::kv::{self, Node, Options, Slot};
use ostrakon_kit::pins::{PinBoard, ResetLine};
use ostrakon_kit::shared_memory::{Area, BUFFER_BYTES, MemoryDisk};
use ostrakon_kit::*;
use ostrakon_testkit::hardware::{sleep, sleep_async};
use ostrakon_testkit::{Hardware, Pair};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Electors,
    AsyncElectors,
    Fram,
    Store,
}

pub(crate) const KINDS: [Kind; 4] = [Kind::Electors, Kind::AsyncElectors, Kind::Fram, Kind::Store];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wiring {
    Correct,
    /// The wrapper around `PinBoard` does not forward `check_fence`.
    Unchecked,
    /// Both boards believe that they are in the first slot.
    EqualSlots,
    /// Both boards use the heartbeat wire.
    Heartbeat,
    /// The second board has no heartbeat wire, as in release 0.10.0.
    HeartbeatOnFirst,
}

#[derive(Default)]
pub(crate) struct Side {
    pub(crate) warnings: RefCell<Vec<Error>>,
    pub(crate) has_ready_standby: Cell<bool>,
}

impl Side {
    pub(crate) fn count(&self, warning: Error) -> usize {
        self.warnings
            .borrow()
            .iter()
            .filter(|&&found| found == warning)
            .count()
    }
}

struct Recorder<'a, B>(B, &'a Side, Wiring);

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
    fn peer(&self) -> Option<Peer> {
        self.0.peer()
    }
    fn check_fence(&mut self, now: Instant, peer_alive_at: Instant) -> Option<bool> {
        if self.2 == Wiring::Unchecked {
            return None;
        }
        self.0.check_fence(now, peer_alive_at)
    }
    fn follow(&mut self, now: Instant, leadership: Leadership) -> Option<Remains> {
        self.0.follow(now, leadership)
    }
    fn poll_heartbeat_wire(&mut self, turn: WireTurn) -> Option<WireStatus> {
        self.0.poll_heartbeat_wire(turn)
    }
    fn sleep(&mut self, time_max: Duration) {
        sleep(time_max);
    }
    fn tell(&mut self, event: &Event) {
        if let Event::Spares(spares) = event {
            self.1.has_ready_standby.set(spares.suffice());
        }
        self.0.tell(event);
    }
    fn warn(&mut self, error: Error) {
        self.1.warnings.borrow_mut().push(error);
    }
}

fn boot(
    hw: Hardware,
    kind: Kind,
    wiring: Wiring,
    side: &Side,
) -> Result<Unmounted, Box<dyn std::error::Error>> {
    let slot = if wiring == Wiring::EqualSlots {
        Slot::First
    } else {
        hw.slot
    };
    let reset = ResetLine::new(hw.reset, hw.delay);
    let pins = PinBoard::new(
        slot,
        &reset,
        |bytes| hw.random.fill(bytes),
        |leads| hw.output.set(leads),
    );
    let pins = pins.drained();
    if wiring == Wiring::Heartbeat || (wiring, slot) == (Wiring::HeartbeatOnFirst, Slot::First) {
        let pins = pins.with_heartbeat_wire(hw.heartbeat, hw.peer_heartbeat);
        run(hw, kind, slot, Recorder(pins, side, wiring))
    } else {
        run(hw, kind, slot, Recorder(pins, side, wiring))
    }
}

fn run(
    hw: Hardware,
    kind: Kind,
    slot: Slot,
    board: impl Board,
) -> Result<Unmounted, Box<dyn std::error::Error>> {
    let mut place = MaybeUninit::uninit();
    let mut buffer = vec![0; 32 << 10];

    match kind {
        Kind::Electors => {
            let mut kit = Kit::new(hw.clock, BlockingDisk::new(hw.card, &mut buffer)?, board, ());
            kit.open_or_format(slot, |_| {})?;
            let elector = kit.start_elector(&mut place, |_| {})?;
            Ok(kit.run_elector(elector)?)
        }
        Kind::AsyncElectors => hw.block_on(async {
            let mut kit = Kit::new(hw.clock, AsyncDisk::new(hw.card, &mut buffer)?, board, ());
            kit.open_or_format_async(slot, |_| {}, sleep_async).await?;
            let elector = kit.start_elector(&mut place, |_| {})?;
            Ok(kit.run_elector_async(elector, sleep_async).await?)
        }),
        Kind::Fram => {
            let mut buffer = [0; BUFFER_BYTES];
            let disk = MemoryDisk::open_or_format(hw.fram, Area::new(32_768, 0..32_768)?, &mut buffer)?;
            let mut kit = Kit::new(hw.clock, disk, board, ());
            let elector = kit.start_elector(&mut place, |_| {})?;
            Ok(kit.run_elector(elector)?)
        }
        Kind::Store => {
            let memory: &mut kv::memory!(volume_bytes: 2 << 20) = hw.memory(kv::Memory::EMPTY);
            let mut node = Node::new(hw.kit(board), memory, Options::serial(slot))?;
            loop {
                node.wait(Duration::from_secs(1))?;
            }
        }
    }
}

pub(crate) struct Rig {
    pub(crate) pair: Pair,
    pub(crate) wiring: Wiring,
    sides: Rc<[Side; 2]>,
}

impl Rig {
    pub(crate) fn new(kind: Kind, wiring: Wiring, seed: u64) -> Self {
        let sides: Rc<[Side; 2]> = Rc::default();
        let shared = sides.clone();
        let pair = Pair::new(seed, move |hw| boot(hw, kind, wiring, &shared[hw.slot as usize]));
        Self { pair, wiring, sides }
    }

    pub(crate) fn side(&self, slot: Slot) -> &Side {
        &self.sides[slot as usize]
    }
}
