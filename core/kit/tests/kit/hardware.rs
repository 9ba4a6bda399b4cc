//! A clock, a disk and a board that tests control.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::platform::checksum;
use ostrakon_core::*;
use ostrakon_kit::{BlockingDisk, Board, Clock, Driver, Error, LinkState, Order};
use rand_core::{Rng, SeedableRng};
use rand_xoshiro::Xoshiro256PlusPlus;

pub(crate) const DISK_BLOCKS: u64 = 256;

/// The time of a test.
#[derive(Clone, Default)]
pub(crate) struct Time(Rc<Cell<Instant>>);

impl Time {
    pub(crate) fn pass(&self, time: Duration) {
        self.0.set(self.0.get() + time);
    }
}

impl Clock for Time {
    fn now(&self) -> Instant {
        self.0.get()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Call {
    Read(u64),
    Write(u64),
    Flush,
}

/// A disk in memory. Its clones are the same disk.
#[derive(Clone)]
pub(crate) struct Medium {
    pub(crate) bytes: Rc<RefCell<Vec<u8>>>,
    pub(crate) calls: Rc<RefCell<Vec<Call>>>,
    pub(crate) sector_bytes: u32,
    pub(crate) time: Time,
    /// How long each call takes.
    pub(crate) takes: Duration,
    pub(crate) flush_error: Option<DiskError>,
    pub(crate) read_error: Rc<Cell<Option<DiskError>>>,
}

impl Medium {
    pub(crate) fn new(time: &Time, sector_bytes: u32) -> Self {
        Self {
            bytes: Rc::new(RefCell::new(vec![0; DISK_BLOCKS as usize * BLOCK_BYTES])),
            calls: Rc::default(),
            sector_bytes,
            time: time.clone(),
            takes: Duration::ZERO,
            flush_error: None,
            read_error: Rc::default(),
        }
    }

    /// A volume with a quorum of one.
    pub(crate) fn formatted(time: &Time, clients: u32) -> Self {
        let medium = Self::new(time, 512);
        let geometry = Geometry::plan(DISK_BLOCKS, clients).unwrap();
        let state = SuperBlock::of_new_volume(VolumeId([1; 16]), VolumeKey([2; 32]), 1, geometry);
        let write = |at: BlockNo, block: &[u8]| medium.clone().write(at.0 * 8, block, Duration::ZERO);
        NewVolume { state }
            .lay_out(checksum::portable, &mut [0; BLOCK_BYTES], write)
            .unwrap();
        medium
    }

    pub(crate) fn disk(&self, blocks: usize) -> BlockingDisk<'static, Self> {
        BlockingDisk::new(self.clone(), vec![0; blocks * BLOCK_BYTES].leak()).unwrap()
    }

    fn note(&self, call: Call) {
        self.calls.borrow_mut().push(call);
        self.time.pass(self.takes);
    }
}

impl Driver for Medium {
    fn sector_bytes(&self) -> u32 {
        self.sector_bytes
    }

    fn sectors(&self) -> u64 {
        self.bytes.borrow().len() as u64 / u64::from(self.sector_bytes)
    }

    fn read(&mut self, sector: u64, bytes: &mut [u8], _: Duration) -> Result<(), DiskError> {
        self.note(Call::Read(sector));
        bytes.copy_from_slice(
            &self.bytes.borrow()[sector as usize * self.sector_bytes as usize..][..bytes.len()],
        );
        self.read_error.get().map_or(Ok(()), Err)
    }

    fn write(&mut self, sector: u64, bytes: &[u8], _: Duration) -> Result<(), DiskError> {
        self.note(Call::Write(sector));
        self.bytes.borrow_mut()[sector as usize * self.sector_bytes as usize..][..bytes.len()]
            .copy_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self, _: Duration) -> Result<(), DiskError> {
        self.note(Call::Flush);
        self.flush_error.map_or(Ok(()), Err)
    }
}

/// A mock board that records the kit's calls.
pub(crate) struct Played {
    /// `None` gives bytes that are all the same.
    pub(crate) random: Option<Xoshiro256PlusPlus>,
    pub(crate) has_entropy: bool,
    pub(crate) param: FenceParam,
    pub(crate) fenced: Vec<FenceParam>,
    pub(crate) leads: bool,
    pub(crate) remains: Option<Remains>,
    pub(crate) orders: Vec<Order>,
    pub(crate) events: Vec<Event>,
    pub(crate) warning: Option<Error>,
    pub(crate) links: Vec<LinkState>,
    pub(crate) longest_sleep: Duration,
    pub(crate) guarded: Option<Instant>,
    /// The longest time for which the work or the watchdog was allowed to continue.
    pub(crate) longest_right: Duration,
}

pub(crate) fn plug(number: u8) -> FenceParam {
    let mut param = FenceParam::default();
    param.0[0] = number;
    param
}

impl Played {
    pub(crate) fn new(number: u8, seed: u64) -> Self {
        Self {
            random: Some(Xoshiro256PlusPlus::seed_from_u64(seed)),
            has_entropy: true,
            param: plug(number),
            fenced: Vec::new(),
            leads: false,
            remains: Some(Remains::Nothing),
            orders: Vec::new(),
            events: Vec::new(),
            warning: None,
            links: Vec::new(),
            longest_sleep: Duration::ZERO,
            guarded: None,
            longest_right: Duration::ZERO,
        }
    }
}

impl Board for Played {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        match &mut self.random {
            Some(random) => random.fill_bytes(bytes),
            None => bytes.fill(0xff),
        }
        self.has_entropy
    }

    fn fence_param(&self) -> FenceParam {
        self.param
    }

    fn fence(&mut self, _: Instant, request: &FenceRequest) -> Option<FenceOutcome> {
        self.fenced.push(request.victim.fence_param);
        self.orders
            .push(Order::Fenced(request.victim.ballot, FenceOutcome::Drained));
        None
    }

    fn follow(&mut self, now: Instant, leadership: Leadership) -> Option<Remains> {
        if let Leadership::Lead { until, .. } | Leadership::StepDown { until, .. } = leadership {
            self.longest_right = self.longest_right.max(until.since(now));
        }
        self.leads =
            matches!(leadership, Leadership::Lead { .. }) || (self.leads && leadership == Leadership::None);
        self.remains
    }

    fn sleep(&mut self, time_max: Duration) {
        self.longest_sleep = self.longest_sleep.max(time_max);
    }

    fn next_order(&mut self, _: Instant) -> Option<Order> {
        self.orders.pop()
    }

    fn guard(&mut self, now: Instant, until: Option<Instant>) {
        self.longest_right = self.longest_right.max(until.unwrap_or(now).since(now));
        self.guarded = until;
    }

    fn tell(&mut self, event: &Event) {
        self.events.push(event.clone());
    }

    fn warn(&mut self, error: Error) {
        self.warning = Some(error);
    }

    fn link_changed(&mut self, state: LinkState) {
        self.links.push(state);
    }
}
