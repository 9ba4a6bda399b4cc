//! A simulated appliance for `main.rs`: two controller slots, a serial line and a RAM disk.

use std::fs::File;
use std::io::Read;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use embassy_futures::yield_now;
use embassy_sync::blocking_mutex::raw::CriticalSectionRawMutex;
use embassy_sync::pipe::Pipe;
use embassy_sync::signal::Signal;
use embassy_time::Timer;
use ostrakon_kit::asynch::AsyncDriver;
use ostrakon_kit::rand_core::{TryCryptoRng, TryRng, utils};
use ostrakon_kit::*;

type Wire = Pipe<CriticalSectionRawMutex, 1024>;

pub(crate) struct Slot {
    pub(crate) name: char,
    has_power: AtomicBool,
    is_active: AtomicBool,
    has_spare: AtomicBool,
    reset: Signal<CriticalSectionRawMutex, ()>,
    incoming: Wire,
}

pub(crate) static SLOTS: [Slot; 2] = [Slot::new('A'), Slot::new('B')];

impl Slot {
    const fn new(name: char) -> Self {
        Self {
            name,
            has_power: AtomicBool::new(true),
            is_active: AtomicBool::new(false),
            has_spare: AtomicBool::new(false),
            reset: Signal::new(),
            incoming: Pipe::new(),
        }
    }

    fn peer(&self) -> &'static Self {
        &SLOTS[usize::from(self.name == 'A')]
    }

    /// The receiver and the sender of the serial port.
    pub(crate) fn uart(&'static self) -> (&'static Wire, &'static Wire) {
        (&self.incoming, &self.peer().incoming)
    }

    /// Returns whether the slot has power.
    pub(crate) async fn boot(&self) -> bool {
        Timer::after_millis(100).await;
        self.reset.reset();
        self.set_has_spare(false);
        self.has_power.load(Relaxed)
    }

    pub(crate) fn reset(&self) {
        self.set_active(false);
        self.reset.signal(());
    }

    pub(crate) async fn until_reset(&self) {
        self.reset.wait().await;
    }

    pub(crate) fn switch_off(&self) {
        self.has_power.store(false, Relaxed);
        self.reset();
    }

    pub(crate) fn set_active(&self, is_active: bool) {
        assert!(!is_active || !self.peer().is_active(), "both controllers lead");
        self.is_active.store(is_active, Relaxed);
    }

    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Relaxed)
    }

    pub(crate) fn set_has_spare(&self, has_spare: bool) {
        self.has_spare.store(has_spare, Relaxed);
    }

    pub(crate) fn has_spare(&self) -> bool {
        self.has_spare.load(Relaxed)
    }
}

const BLOCKS: u64 = 256;
static BYTES: Mutex<[u8; BLOCKS as usize * 4096]> = Mutex::new([0; _]);

/// Formats the disk for voters, as a factory would: before any controller runs.
pub(crate) fn format(clients_max: u32) {
    let bytes: &mut [u8] = &mut *BYTES.lock().unwrap();
    let mut id = VolumeId([0; 16]);
    let mut key = VolumeKey([0; 32]);
    Trng.try_fill_bytes(&mut id.0).unwrap();
    Trng.try_fill_bytes(&mut key.0).unwrap();
    let state = SuperBlock::of_new_volume(id, key, 1, Geometry::plan(BLOCKS, clients_max).unwrap());
    let write = |at: BlockNo, block: &[u8]| {
        bytes[at.0 as usize * 4096..][..4096].copy_from_slice(block);
        Ok::<(), ()>(())
    };
    NewVolume { state }
        .lay_out(checksum::compact, &mut [0; 4096], write)
        .unwrap();
}

/// Each transfer yields to other tasks, as a DMA transfer would.
pub(crate) struct SharedDisk;

impl AsyncDriver for SharedDisk {
    fn sector_bytes(&self) -> u32 {
        512
    }

    fn sectors(&self) -> u64 {
        BLOCKS * 8
    }

    async fn read(&mut self, sector: u64, bytes: &mut [u8], _: Duration) -> Result<(), DiskError> {
        bytes.copy_from_slice(&BYTES.lock().unwrap()[sector as usize * 512..][..bytes.len()]);
        yield_now().await;
        Ok(())
    }

    async fn write(&mut self, sector: u64, bytes: &[u8], _: Duration) -> Result<(), DiskError> {
        BYTES.lock().unwrap()[sector as usize * 512..][..bytes.len()].copy_from_slice(bytes);
        yield_now().await;
        Ok(())
    }

    async fn flush(&mut self, _: Duration) -> Result<(), DiskError> {
        Ok(())
    }
}

/// Simulates a hardware random number generator with the host's.
pub(crate) struct Trng;

impl TryRng for Trng {
    type Error = std::io::Error;

    fn try_next_u32(&mut self) -> Result<u32, Self::Error> {
        utils::next_word_via_fill(self)
    }

    fn try_next_u64(&mut self) -> Result<u64, Self::Error> {
        utils::next_word_via_fill(self)
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Self::Error> {
        File::open("/dev/urandom")?.read_exact(bytes)
    }
}

impl TryCryptoRng for Trng {}
