//! A simulated appliance for `main.rs`: two controller slots, an Ethernet switch and a RAM disk.

use std::fs::File;
use std::io::Read;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use embassy_net::driver::{Capabilities, Driver, HardwareAddress, LinkState, RxToken, TxToken};
use embassy_sync::blocking_mutex::raw::CriticalSectionRawMutex;
use embassy_sync::channel::Channel;
use embassy_sync::signal::Signal;
use embassy_sync::waitqueue::AtomicWaker;
use ostrakon_kit::asynch::AsyncDriver;
use ostrakon_kit::{DiskError, Duration};

pub(crate) struct Bay {
    /// 1 or 2.
    pub(crate) number: u8,
    pub(crate) reset: Signal<CriticalSectionRawMutex, ()>,
    is_active: AtomicBool,
    is_plugged: AtomicBool,
    carrier_change: AtomicWaker,
    frames: Channel<CriticalSectionRawMutex, Vec<u8>, 32>,
}

pub(crate) static BAYS: [Bay; 2] = [Bay::new(1), Bay::new(2)];

impl Bay {
    const fn new(number: u8) -> Self {
        Self {
            number,
            reset: Signal::new(),
            is_active: AtomicBool::new(false),
            is_plugged: AtomicBool::new(true),
            carrier_change: AtomicWaker::new(),
            frames: Channel::new(),
        }
    }

    pub(crate) fn peer(&self) -> &'static Self {
        &BAYS[usize::from(self.number == 1)]
    }

    pub(crate) fn set_active(&self, is_active: bool) {
        assert!(!is_active || !self.peer().is_active(), "both controllers lead");
        self.is_active.store(is_active, Relaxed);
    }

    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Relaxed)
    }

    pub(crate) fn plug(&self, is_plugged: bool) {
        self.is_plugged.store(is_plugged, Relaxed);
        self.carrier_change.wake();
    }
}

pub(crate) struct Nic(pub(crate) &'static Bay);

pub(crate) struct Frame(Vec<u8>);

impl RxToken for Frame {
    fn consume<R, F: FnOnce(&mut [u8]) -> R>(mut self, read: F) -> R {
        read(&mut self.0)
    }
}

impl TxToken for Nic {
    fn consume<R, F: FnOnce(&mut [u8]) -> R>(self, length: usize, fill: F) -> R {
        let mut frame = vec![0; length];
        let result = fill(&mut frame);
        if BAYS.iter().all(|bay| bay.is_plugged.load(Relaxed)) {
            // A full queue drops the frame.
            let _ = self.0.peer().frames.try_send(frame);
        }
        result
    }
}

impl Driver for Nic {
    type RxToken<'a> = Frame;
    type TxToken<'a> = Self;

    fn receive(&mut self, context: &mut Context<'_>) -> Option<(Frame, Self)> {
        match self.0.frames.poll_receive(context) {
            Poll::Ready(frame) => Some((Frame(frame), Self(self.0))),
            Poll::Pending => None,
        }
    }

    fn transmit(&mut self, _: &mut Context<'_>) -> Option<Self> {
        Some(Self(self.0))
    }

    fn link_state(&mut self, context: &mut Context<'_>) -> LinkState {
        self.0.carrier_change.register(context.waker());
        if self.0.is_plugged.load(Relaxed) {
            LinkState::Up
        } else {
            LinkState::Down
        }
    }

    fn capabilities(&self) -> Capabilities {
        let mut capabilities = Capabilities::default();
        capabilities.max_transmission_unit = 1514;
        capabilities
    }

    fn hardware_address(&self) -> HardwareAddress {
        HardwareAddress::Ethernet([2, 0, 0, 0, 0, self.0.number])
    }
}

pub(crate) const DISK_BYTES: u64 = 2 << 20;
static BYTES: Mutex<[u8; DISK_BYTES as usize]> = Mutex::new([0; _]);

pub(crate) struct SharedDisk;

impl AsyncDriver for SharedDisk {
    fn sector_bytes(&self) -> u32 {
        512
    }

    fn sectors(&self) -> u64 {
        DISK_BYTES / 512
    }

    async fn read(&mut self, sector: u64, bytes: &mut [u8], _: Duration) -> Result<(), DiskError> {
        bytes.copy_from_slice(&BYTES.lock().unwrap()[sector as usize * 512..][..bytes.len()]);
        Ok(())
    }

    async fn write(&mut self, sector: u64, bytes: &[u8], _: Duration) -> Result<(), DiskError> {
        BYTES.lock().unwrap()[sector as usize * 512..][..bytes.len()].copy_from_slice(bytes);
        Ok(())
    }

    async fn flush(&mut self, _: Duration) -> Result<(), DiskError> {
        Ok(())
    }
}

/// Simulates a hardware random number generator with the host's.
pub(crate) fn true_random(bytes: &mut [u8]) -> bool {
    File::open("/dev/urandom")
        .and_then(|mut file| file.read_exact(bytes))
        .is_ok()
}
