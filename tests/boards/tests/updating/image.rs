//! The faults that a firmware image may have, and the board and the drivers that show them.

use std::cell::Cell;

use ostrakon_kit::asynch::AsyncDriver;
use ostrakon_kit::embedded_hal::delay::DelayNs;
use ostrakon_kit::shared_memory::{AsyncSharedMemory, SharedMemory};
use ostrakon_kit::{
    Board, DiskError, Driver, Duration, FenceOutcome, FenceParam, FenceRequest, Instant, Leadership, Remains,
};
use ostrakon_testkit::Hardware;
use ostrakon_testkit::hardware::{Card, DefaultBoard, Fram};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Image {
    #[default]
    Good,
    CannotWrite,
    /// It hangs this long after it was told to lead. With zero, that is before its work starts.
    HangsAfter(Duration),
    /// It is good, but needs this long to stop its work.
    StopsSlowly(Duration),
}

impl Image {
    fn check_write(self) -> Result<(), DiskError> {
        if self == Self::CannotWrite {
            return Err(DiskError::Failed);
        }
        Ok(())
    }
}

pub(crate) struct ImageBoard<'a> {
    hw: Hardware,
    image: Image,
    is_hung: &'a Cell<bool>,
    leads_since: Option<Instant>,
    stops_since: Option<Instant>,
    inner: DefaultBoard,
}

impl<'a> ImageBoard<'a> {
    pub(crate) fn new(hw: Hardware, image: Image, is_hung: &'a Cell<bool>) -> Self {
        Self {
            hw,
            image,
            is_hung,
            leads_since: None,
            stops_since: None,
            inner: hw.board(),
        }
    }

    fn hang(&mut self) -> ! {
        self.hw.log("hangs");
        self.is_hung.set(true);
        loop {
            self.hw.delay.delay_ms(1_000);
        }
    }
}

impl Board for ImageBoard<'_> {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        self.inner.random(bytes)
    }

    fn fence_param(&self) -> FenceParam {
        self.inner.fence_param()
    }

    fn fence(&mut self, now: Instant, request: &FenceRequest) -> Option<FenceOutcome> {
        self.inner.fence(now, request)
    }

    fn is_fence_immediate(&self) -> bool {
        true
    }

    fn peer(&self) -> Option<ostrakon_kit::Peer> {
        self.inner.peer()
    }

    fn check_fence(&mut self, now: Instant, peer_alive_at: Instant) -> Option<bool> {
        self.inner.check_fence(now, peer_alive_at)
    }

    fn follow(&mut self, now: Instant, leadership: Leadership) -> Option<Remains> {
        match (self.image, leadership) {
            (Image::HangsAfter(time), Leadership::Lead { .. }) => {
                if now >= *self.leads_since.get_or_insert(now) + time {
                    self.hang();
                }
            }
            (Image::StopsSlowly(time), Leadership::StepDown { .. }) => {
                if now < *self.stops_since.get_or_insert(now) + time {
                    return None;
                }
            }
            _ => self.stops_since = None,
        }
        self.inner.follow(now, leadership)
    }

    fn sleep(&mut self, time_max: Duration) {
        self.inner.sleep(time_max);
    }
}

/// The driver of the card or the FRAM in this image.
pub(crate) struct ImageDriver<T>(pub(crate) T, pub(crate) Image);

impl Driver for ImageDriver<Card> {
    fn sector_bytes(&self) -> u32 {
        Driver::sector_bytes(&self.0)
    }

    fn sectors(&self) -> u64 {
        Driver::sectors(&self.0)
    }

    fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        Driver::read(&mut self.0, sector, bytes, limit)
    }

    fn write(&mut self, sector: u64, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        self.1.check_write()?;
        Driver::write(&mut self.0, sector, bytes, limit)
    }

    fn flush(&mut self, _: Duration) -> Result<(), DiskError> {
        Ok(())
    }
}

impl AsyncDriver for ImageDriver<Card> {
    fn sector_bytes(&self) -> u32 {
        Driver::sector_bytes(&self.0)
    }

    fn sectors(&self) -> u64 {
        Driver::sectors(&self.0)
    }

    async fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        AsyncDriver::read(&mut self.0, sector, bytes, limit).await
    }

    async fn write(&mut self, sector: u64, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        self.1.check_write()?;
        AsyncDriver::write(&mut self.0, sector, bytes, limit).await
    }

    async fn flush(&mut self, _: Duration) -> Result<(), DiskError> {
        Ok(())
    }
}

impl SharedMemory for ImageDriver<Fram> {
    fn read(&mut self, offset: u32, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        SharedMemory::read(&mut self.0, offset, bytes, limit)
    }

    fn write(&mut self, offset: u32, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        self.1.check_write()?;
        SharedMemory::write(&mut self.0, offset, bytes, limit)
    }
}

impl AsyncSharedMemory for ImageDriver<Fram> {
    async fn read(&mut self, offset: u32, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        AsyncSharedMemory::read(&mut self.0, offset, bytes, limit).await
    }

    async fn write(&mut self, offset: u32, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        self.1.check_write()?;
        AsyncSharedMemory::write(&mut self.0, offset, bytes, limit).await
    }
}
