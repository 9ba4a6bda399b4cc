//! A chip that tests control, and a board that runs on it.

use std::cell::RefCell;
use std::ops::{ControlFlow, Range};
use std::rc::Rc;

use ostrakon_core::platform::checksum;
use ostrakon_core::{DiskError, Duration, Elector};
use ostrakon_fakes::{MockBoard, VirtualClock};
use ostrakon_kit::Kit;
use ostrakon_kit::shared_memory::{
    Area, AsyncSharedMemory, BUFFER_BYTES, Error, MemoryDisk, SharedMemory, TRANSFER_BYTES_MAX,
};

pub(crate) const CHIP_BYTES: u32 = 32 << 10;
pub(crate) const RANGE: Range<u32> = 256..CHIP_BYTES;

/// Changes the bytes of a transfer on their way, or fails it.
type Wire = Box<dyn FnMut(&mut [u8]) -> Result<(), DiskError>>;

#[derive(Default)]
pub(crate) struct State {
    /// Addresses wrap at its end, as on a real chip.
    pub(crate) bytes: Vec<u8>,
    /// Writes fail once they have stored this many more bytes.
    pub(crate) write_budget: Option<usize>,
    pub(crate) is_write_protected: bool,
    /// This many of the next transfers succeed without reaching the chip. Reads return ones.
    pub(crate) dead_transfers: usize,
    pub(crate) wire: Option<Wire>,
    /// Counts the writes that have reached the chip.
    pub(crate) writes: usize,
    /// The number of a write, and the bit that flips in its address.
    pub(crate) flip: Option<(usize, u32)>,
    /// Becomes the `write_budget` after that write.
    pub(crate) budget_after_flip: Option<usize>,
    /// Runs once, after this many more transfers.
    pub(crate) interruption: Option<(usize, Box<dyn FnOnce()>)>,
}

/// Its clones are the same chip.
#[derive(Clone)]
pub(crate) struct Chip(pub(crate) Rc<RefCell<State>>);

/// The label of an area, as docs/internals/formats.md describes it.
pub(crate) fn label(version: u32, range: &Range<u32>) -> Vec<u8> {
    let mut label = b"OSTRFRAM".to_vec();
    label.extend(
        [version, range.start, range.end]
            .map(u32::to_le_bytes)
            .as_flattened(),
    );
    label.extend(checksum::compact(&label).to_le_bytes());
    label
}

impl Chip {
    pub(crate) fn with(bytes: Vec<u8>) -> Self {
        Self(Rc::new(RefCell::new(State {
            bytes,
            ..State::default()
        })))
    }

    pub(crate) fn blank(fill: u8) -> Self {
        Self::with(vec![fill; CHIP_BYTES as usize])
    }

    /// A chip as release 0.9.1 formats it.
    pub(crate) fn of_layout_1(range: &Range<u32>) -> Self {
        let mut bytes = vec![0; CHIP_BYTES as usize];
        let area = &mut bytes[range.start as usize..range.end as usize];
        let end = area.len();
        for at in [0, end - 24] {
            area[at..][..24].copy_from_slice(&label(1, range));
        }
        let region = (24..).step_by(368).take(64);
        let small = (23_576..).step_by(128).take(6);
        for (at, marker) in region.chain(small).chain([end - 72, end - 48]).zip(128..) {
            area[at + 6] = marker;
        }
        Self::with(bytes)
    }

    pub(crate) fn bytes(&self) -> Vec<u8> {
        self.0.borrow().bytes.clone()
    }

    pub(crate) fn disk(&self) -> MemoryDisk<'static, Self> {
        self.disk_in(RANGE)
    }

    fn disk_in(&self, range: Range<u32>) -> MemoryDisk<'static, Self> {
        MemoryDisk::open_or_format(
            self.clone(),
            Area::new(CHIP_BYTES, range).unwrap(),
            Box::leak(Box::new([0; _])),
        )
        .unwrap()
    }

    pub(crate) fn open(&self, range: Range<u32>) -> Result<(), Error> {
        let area = Area::new(CHIP_BYTES.max(self.0.borrow().bytes.len() as u32), range)?;
        MemoryDisk::open_or_format(self.clone(), area, &mut [0; BUFFER_BYTES]).map(drop)
    }

    /// Runs `work` with a failure after `bytes` written bytes.
    pub(crate) fn cut_after<T>(&self, bytes: usize, work: impl FnOnce() -> T) -> T {
        self.0.borrow_mut().write_budget = Some(bytes);
        let result = work();
        self.0.borrow_mut().write_budget = None;
        result
    }

    pub(crate) fn interrupt_after(&self, transfers: usize, work: impl FnOnce() + 'static) {
        self.0.borrow_mut().interruption = Some((transfers, Box::new(work)));
    }

    /// Returns whether the transfer reaches the chip.
    fn begin_transfer(&self, length: usize) -> bool {
        assert!((1..=TRANSFER_BYTES_MAX).contains(&length));
        let interruption: Option<(usize, Box<dyn FnOnce()>)> = self.0.borrow_mut().interruption.take();
        match interruption {
            Some((0, work)) => work(),
            later => self.0.borrow_mut().interruption = later.map(|(transfers, work)| (transfers - 1, work)),
        }
        let dead: &mut usize = &mut self.0.borrow_mut().dead_transfers;
        std::mem::replace(dead, dead.saturating_sub(1)) == 0
    }
}

impl SharedMemory for Chip {
    fn read(&mut self, offset: u32, bytes: &mut [u8], _: Duration) -> Result<(), DiskError> {
        if !self.begin_transfer(bytes.len()) {
            bytes.fill(0xff);
            return Ok(());
        }
        let State {
            bytes: chip, wire, ..
        }: &mut State = &mut self.0.borrow_mut();
        for (at, byte) in (offset as usize..).zip(bytes.iter_mut()) {
            *byte = chip[at & (chip.len() - 1)];
        }
        wire.as_mut().map_or(Ok(()), |wire| wire(bytes))
    }

    fn write(&mut self, offset: u32, bytes: &[u8], _: Duration) -> Result<(), DiskError> {
        if !self.begin_transfer(bytes.len()) {
            return Ok(());
        }
        let state: &mut State = &mut self.0.borrow_mut();
        let size = state.bytes.len();
        let mut bytes = bytes.to_vec();
        state.wire.as_mut().map_or(Ok(()), |wire| wire(&mut bytes))?;
        if state.is_write_protected {
            return Ok(());
        }
        let flip = state.flip.filter(|&(write, _)| write == state.writes);
        let offset = offset ^ flip.map_or(0, |(_, bit)| 1 << bit);
        state.writes += 1;
        for (at, byte) in (offset as usize..).zip(bytes) {
            if let Some(budget) = &mut state.write_budget {
                *budget = budget.checked_sub(1).ok_or(DiskError::Failed)?;
            }
            state.bytes[at % size] = byte;
        }
        if flip.is_some() {
            state.write_budget = state.budget_after_flip;
        }
        Ok(())
    }
}

pub(crate) struct AsyncChip(pub(crate) Chip);

impl AsyncSharedMemory for AsyncChip {
    async fn read(&mut self, offset: u32, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        self.0.read(offset, bytes, limit)
    }

    async fn write(&mut self, offset: u32, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        self.0.write(offset, bytes, limit)
    }
}

/// A board whose time passes only in `leader`, so that its elector is otherwise idle.
pub(crate) struct Node {
    pub(crate) kit: Kit<VirtualClock, MemoryDisk<'static, Chip>, MockBoard>,
    pub(crate) elector: &'static mut Elector,
    pub(crate) time: VirtualClock,
}

impl Node {
    pub(crate) fn new(chip: &Chip, number: u8) -> Self {
        Self::in_area(chip, RANGE, number)
    }

    pub(crate) fn in_area(chip: &Chip, range: Range<u32>, number: u8) -> Self {
        let time = VirtualClock::default();
        let mut kit: Kit<_, _, _> = Kit::new(
            time.clone(),
            chip.disk_in(range),
            MockBoard::new(number, number.into()),
            (),
        );
        let elector = kit
            .start_elector(Box::leak(Box::new_uninit()), |config| {
                config.checksum = checksum::portable;
            })
            .unwrap();
        Self { kit, elector, time }
    }

    pub(crate) fn leader(chip: &Chip, number: u8) -> Self {
        Self::leader_in_area(chip, RANGE, number)
    }

    pub(crate) fn leader_in_area(chip: &Chip, range: Range<u32>, number: u8) -> Self {
        let mut node = Self::in_area(chip, range, number);
        for _ in 0..100_000 {
            match node.kit.poll_elector(node.elector) {
                ControlFlow::Continue(time) if time > Duration::ZERO && node.kit.board().leads => {
                    return node;
                }
                ControlFlow::Continue(time) => node.time.advance(time.clamp(Duration(200), Duration(10_000))),
                ControlFlow::Break(_) => break,
            }
        }
        panic!("no leader: {:?}", node.kit.board().events)
    }

    pub(crate) fn load(&mut self) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.kit.load(self.elector, &mut [0; 4096])?.map(<[u8]>::to_vec))
    }

    pub(crate) fn save(&mut self, settings: &[u8]) -> Result<(), Error> {
        self.kit.save(self.elector, settings)
    }
}
