//! A RAM disk, with a blocking and an async driver.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::platform::checksum;
use ostrakon_core::{
    BlockNo, DiskError, Duration, Geometry, Instant, NewVolume, SuperBlock, VolumeId, VolumeKey,
};
use ostrakon_kit::asynch::AsyncDriver;
use ostrakon_kit::{BlockingDisk, Clock, Driver};

use crate::{VirtualClock, until};

/// The size of a new [`RamDisk`].
pub const DISK_BLOCKS: u64 = 256;

/// Formats the whole disk, with a quorum of one. A volume without `clients` is for electors.
pub fn format_volume(disk: &mut impl Driver, clients: u32) {
    let sectors_per_block = BLOCK_BYTES as u64 / u64::from(disk.sector_bytes());
    let geometry = Geometry::plan(disk.sectors() / sectors_per_block, clients).expect("space for a volume");
    let state = SuperBlock::of_new_volume(VolumeId([1; 16]), VolumeKey([2; 32]), 1, geometry);
    let write = |at: BlockNo, block: &[u8]| disk.write(at.0 * sectors_per_block, block, Duration::ZERO);
    NewVolume { state }
        .lay_out(checksum::portable, &mut [0; BLOCK_BYTES], write)
        .expect("a disk without faults");
}

/// A call to the driver.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskCall {
    /// A read that starts at this sector.
    Read(u64),
    /// A write that starts at this sector.
    Write(u64),
    /// A cache flush.
    Flush,
}

/// A disk in memory. Its clones are the same disk.
#[derive(Clone)]
pub struct RamDisk {
    /// The content. Resizing it resizes the disk.
    pub bytes: Rc<RefCell<Vec<u8>>>,
    /// All calls, oldest first.
    pub calls: Rc<RefCell<Vec<DiskCall>>>,
    /// The sector size.
    pub sector_bytes: u32,
    /// Each call advances this clock by `latency`.
    pub time: VirtualClock,
    /// How long each call takes.
    pub latency: Duration,
    /// Flushes fail with this error.
    pub flush_error: Option<DiskError>,
    /// Reads fail with this error, after they have filled the buffer.
    pub read_error: Rc<Cell<Option<DiskError>>>,
    /// Writes succeed, but store nothing.
    pub drops_writes: Rc<Cell<bool>>,
}

impl RamDisk {
    /// A zeroed disk without latency or faults.
    pub fn new(time: &VirtualClock, sector_bytes: u32) -> Self {
        Self {
            bytes: Rc::new(RefCell::new(vec![0; DISK_BLOCKS as usize * BLOCK_BYTES])),
            calls: Rc::default(),
            sector_bytes,
            time: time.clone(),
            latency: Duration::ZERO,
            flush_error: None,
            read_error: Rc::default(),
            drops_writes: Rc::default(),
        }
    }

    /// A volume with a quorum of one.
    pub fn formatted(time: &VirtualClock, clients: u32) -> Self {
        let mut disk = Self::new(time, 512);
        format_volume(&mut disk, clients);
        disk
    }

    /// The kit's adapter for this disk, with a buffer of `blocks` blocks.
    pub fn disk(&self, blocks: usize) -> BlockingDisk<'static, Self> {
        BlockingDisk::new(self.clone(), vec![0; blocks * BLOCK_BYTES].leak()).unwrap()
    }

    fn record(&self, call: DiskCall) {
        self.calls.borrow_mut().push(call);
        self.time.advance(self.latency);
    }
}

impl Driver for RamDisk {
    fn sector_bytes(&self) -> u32 {
        self.sector_bytes
    }

    fn sectors(&self) -> u64 {
        self.bytes.borrow().len() as u64 / u64::from(self.sector_bytes)
    }

    fn read(&mut self, sector: u64, bytes: &mut [u8], _: Duration) -> Result<(), DiskError> {
        self.record(DiskCall::Read(sector));
        bytes.copy_from_slice(
            &self.bytes.borrow()[sector as usize * self.sector_bytes as usize..][..bytes.len()],
        );
        self.read_error.get().map_or(Ok(()), Err)
    }

    fn write(&mut self, sector: u64, bytes: &[u8], _: Duration) -> Result<(), DiskError> {
        self.record(DiskCall::Write(sector));
        if self.drops_writes.get() {
            return Ok(());
        }
        self.bytes.borrow_mut()[sector as usize * self.sector_bytes as usize..][..bytes.len()]
            .copy_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self, _: Duration) -> Result<(), DiskError> {
        self.record(DiskCall::Flush);
        self.flush_error.map_or(Ok(()), Err)
    }
}

/// An async driver whose writes can stall. They also fail with the disk's `read_error`.
#[derive(Clone)]
pub struct AsyncRamDisk {
    disk: RamDisk,
    stalls_until: Rc<Cell<Instant>>,
    /// The writes that have started and not completed, shared by all clones.
    pub writes_in_flight: Rc<Cell<u32>>,
}

impl AsyncRamDisk {
    /// One board's driver for `disk`.
    pub fn new(disk: &RamDisk) -> Self {
        Self {
            disk: disk.clone(),
            stalls_until: Rc::default(),
            writes_in_flight: Rc::default(),
        }
    }

    /// Completes no write for this long.
    pub fn stall(&self, time: Duration) {
        self.stalls_until.set(self.disk.time.now() + time);
    }
}

impl AsyncDriver for AsyncRamDisk {
    fn sector_bytes(&self) -> u32 {
        self.disk.sector_bytes
    }

    fn sectors(&self) -> u64 {
        self.disk.sectors()
    }

    async fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        self.disk.read(sector, bytes, limit)
    }

    async fn write(&mut self, sector: u64, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        self.disk.read_error.get().map_or(Ok(()), Err)?;
        self.writes_in_flight.update(|count| count + 1);
        until(|| self.disk.time.now() >= self.stalls_until.get()).await;
        self.writes_in_flight.update(|count| count - 1);
        self.disk.write(sector, bytes, limit)
    }

    async fn flush(&mut self, limit: Duration) -> Result<(), DiskError> {
        self.disk.flush(limit)
    }
}
