//! A pair of store nodes that make one call at a time for the benchmark.

use std::cell::Cell;
use std::convert::Infallible;
use std::rc::Rc;

use ostrakon_kit::kv::{self, Error, Node, Options, Slot};
use ostrakon_kit::link::embedded_io::{ErrorType, Read, ReadReady, Write, WriteReady};
use ostrakon_kit::link::{Link, LinkMemory};
use ostrakon_kit::{BlockingDisk, Duration, Kit};
use ostrakon_testkit::hardware::{Card, Clock, DefaultBoard, Uart};
use ostrakon_testkit::{Hardware, Pair, Setup, peer};

pub(super) type Store = Node<Clock, BlockingDisk<'static, Card>, DefaultBoard, Link<'static, CountingUart>>;
pub(super) type Call = fn(&mut Store) -> Result<(), Error>;

/// A leader needs this long to confirm its standby.
pub(super) const SETTLING_TIME: Duration = Duration::from_secs(15);

/// What both boards have spent during a call.
#[derive(Clone, Copy)]
pub(super) struct Cost {
    pub(super) time: Duration,
    pub(super) blocks_read: u64,
    pub(super) blocks_written: u64,
    /// In the busier direction.
    pub(super) link_bytes: Option<u64>,
}

impl Cost {
    /// Runs the pair until `is_done`.
    pub(super) fn until(pair: &mut Pair, is_done: impl FnMut(&Pair) -> bool) -> Self {
        let began = pair.now();
        pair.take_traffic();
        pair.run_until(is_done);

        let traffic = pair.take_traffic();
        Self {
            time: pair.now().since(began),
            blocks_read: traffic.reads,
            blocks_written: traffic.writes.iter().sum(),
            link_bytes: None,
        }
    }
}

/// Connects a board's firmware to the benchmark.
#[derive(Default)]
struct Probe {
    /// The call to make. It is `None` again when the call has returned.
    call: Cell<Option<Call>>,
    sent_bytes: Cell<u64>,
}

pub(super) struct CountingUart(Uart, Rc<Probe>);

impl ErrorType for CountingUart {
    type Error = Infallible;
}

impl ReadReady for CountingUart {
    fn read_ready(&mut self) -> Result<bool, Infallible> {
        self.0.read_ready()
    }
}

impl Read for CountingUart {
    fn read(&mut self, bytes: &mut [u8]) -> Result<usize, Infallible> {
        self.0.read(bytes)
    }
}

impl WriteReady for CountingUart {
    fn write_ready(&mut self) -> Result<bool, Infallible> {
        self.0.write_ready()
    }
}

impl Write for CountingUart {
    fn write(&mut self, bytes: &[u8]) -> Result<usize, Infallible> {
        let length = self.0.write(bytes)?;
        self.1.sent_bytes.update(|sent| sent + length as u64);
        Ok(length)
    }

    fn flush(&mut self) -> Result<(), Infallible> {
        self.0.flush()
    }
}

fn firmware(hw: Hardware, probe: &Rc<Probe>) -> Result<(), Error> {
    let uart = CountingUart(hw.uart, probe.clone());
    let link = Link::new(
        uart,
        Setup::default().bits_per_second,
        hw.memory(LinkMemory::EMPTY),
    )?;
    let disk = BlockingDisk::new(hw.card, hw.memory([0; 32 << 10]))?;
    let memory: &mut kv::memory!(volume_bytes: 4 << 20) = hw.memory(kv::Memory::EMPTY);
    let options = Options::serial(hw.slot).with_maintenance();
    let mut store = Node::new(Kit::new(hw.clock, disk, hw.board(), link), memory, options)?;

    loop {
        if let Some(call) = probe.call.get() {
            call(&mut store).expect("a benchmark's call succeeds");
            probe.call.set(None);
        }
        store.wait(Duration::from_millis(100))?;
    }
}

pub(super) struct Bench {
    pair: Pair,
    probes: [Rc<Probe>; 2],
    leader: Slot,
}

const fn index(slot: Slot) -> usize {
    matches!(slot, Slot::Second) as usize
}

impl Bench {
    /// A pair with a ready standby, whose leader has run `fill`.
    pub(super) fn new(fill: Call) -> Self {
        let probes: [Rc<Probe>; 2] = Default::default();
        let shared = probes.clone();
        let mut pair = Pair::new(1, move |hw| firmware(hw, &shared[index(hw.slot)]));
        let leader = pair.run_until_working();

        let mut bench = Self { pair, probes, leader };
        bench.run(leader, fill);
        bench.pair.run(SETTLING_TIME);
        bench
    }

    /// The leader and the standby.
    pub(super) fn slots(&self) -> [Slot; 2] {
        [self.leader, peer(self.leader)]
    }

    /// Lets one board make both calls, with an idle second in between. Returns the cost of the second.
    pub(super) fn measure(&mut self, slot: Slot, prepare: Call, call: Call) -> Cost {
        self.run(slot, prepare);
        self.pair.run(Duration::from_secs(1));
        self.run(slot, call)
    }

    fn run(&mut self, slot: Slot, call: Call) -> Cost {
        for probe in &self.probes {
            probe.sent_bytes.set(0);
        }
        let probe = &self.probes[index(slot)];
        probe.call.set(Some(call));
        self.pair.interrupt(slot);

        let cost = Cost::until(&mut self.pair, |_| probe.call.get().is_none());
        let link_bytes = self.probes.iter().map(|probe| probe.sent_bytes.get()).max();
        Cost { link_bytes, ..cost }
    }
}
