//! Wraps a driver, so that each of its calls holds the bus.

use embedded_hal::delay::DelayNs;
use embedded_hal::digital::{InputPin, OutputPin};
use ostrakon_core::{DiskError, Duration};

use super::{Arbiter, ResetPeer};
use crate::Clock;

/// A blocking or async driver of a disk or a shared memory, behind an [`Arbiter`].
pub struct Arbitrated<M, A, C> {
    arbiter: A,
    clock: C,
    driver: M,
}

impl<O: OutputPin, I: InputPin, R: ResetPeer, D: DelayNs> Arbiter<O, I, R, D> {
    /// Returns a driver that holds the bus during each call. The wait counts against the call's limit.
    pub const fn wrap<M, C: Clock>(self, driver: M, clock: C) -> Arbitrated<M, Self, C> {
        Arbitrated {
            arbiter: self,
            clock,
            driver,
        }
    }
}

/// Makes `time_left` also end after `limit` from now.
#[cfg(any(feature = "blocking", feature = "embedded-hal-async"))]
fn within(
    clock: &impl Clock,
    limit: Duration,
    time_left: impl Fn() -> Result<Duration, DiskError>,
) -> impl Fn() -> Result<Duration, DiskError> {
    let end = clock.now() + limit;
    move || match end.since(clock.now()) {
        Duration::ZERO => Err(DiskError::TimedOut),
        rest => Ok(time_left()?.min(rest)),
    }
}

// A method that is not forwarded would silently fall back to the trait's default.
#[cfg(feature = "shared-memory")]
#[deny(clippy::missing_trait_methods)]
impl<M, O: OutputPin, I: InputPin, R: ResetPeer, D: DelayNs, C: Clock> crate::shared_memory::SharedMemory
    for Arbitrated<M, Arbiter<O, I, R, D>, C>
where
    M: crate::shared_memory::SharedMemory,
{
    fn read(&mut self, offset: u32, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        self.arbiter
            .with_bus(&self.clock, limit, |limit| self.driver.read(offset, bytes, limit))?
    }

    fn write(&mut self, offset: u32, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        self.arbiter.with_bus(&self.clock, limit, |limit| {
            self.driver.write(offset, bytes, limit)
        })?
    }

    fn block_protection(&self) -> u8 {
        self.driver.block_protection()
    }
}

#[cfg(feature = "blocking")]
#[deny(clippy::missing_trait_methods)]
impl<M, O: OutputPin, I: InputPin, R: ResetPeer, D: DelayNs, C: Clock> crate::Driver
    for Arbitrated<M, Arbiter<O, I, R, D>, C>
where
    M: crate::Driver,
{
    fn sector_bytes(&self) -> u32 {
        self.driver.sector_bytes()
    }

    fn sectors(&self) -> u64 {
        self.driver.sectors()
    }

    fn blocks_max(&self) -> u32 {
        self.driver.blocks_max()
    }

    fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        self.arbiter
            .with_bus(&self.clock, limit, |limit| self.driver.read(sector, bytes, limit))?
    }

    fn write(&mut self, sector: u64, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        self.arbiter.with_bus(&self.clock, limit, |limit| {
            self.driver.write(sector, bytes, limit)
        })?
    }

    fn read_before(
        &mut self,
        sector: u64,
        bytes: &mut [u8],
        time_left: impl Fn() -> Result<Duration, DiskError>,
    ) -> Result<(), DiskError> {
        self.arbiter.with_bus(&self.clock, time_left()?, |limit| {
            self.driver
                .read_before(sector, bytes, within(&self.clock, limit, time_left))
        })?
    }

    fn write_before(
        &mut self,
        sector: u64,
        bytes: &[u8],
        time_left: impl Fn() -> Result<Duration, DiskError>,
    ) -> Result<(), DiskError> {
        self.arbiter.with_bus(&self.clock, time_left()?, |limit| {
            self.driver
                .write_before(sector, bytes, within(&self.clock, limit, time_left))
        })?
    }

    fn flush(&mut self, limit: Duration) -> Result<(), DiskError> {
        self.arbiter
            .with_bus(&self.clock, limit, |limit| self.driver.flush(limit))?
    }

    fn is_drained_by_fence(&self) -> bool {
        self.driver.is_drained_by_fence()
    }

    fn has_ordered_writes(&self) -> bool {
        self.driver.has_ordered_writes()
    }

    fn begin_hold(&mut self, limit: Duration) -> Result<bool, DiskError> {
        self.arbiter.acquire(&self.clock, limit)?;
        self.arbiter.keep_bus();
        Ok(true)
    }

    fn end_hold(&mut self) {
        self.arbiter.end_hold();
    }
}

#[cfg(all(feature = "shared-memory", feature = "embedded-hal-async"))]
#[deny(clippy::missing_trait_methods)]
impl<M, O: OutputPin, I: InputPin, R: ResetPeer, D: DelayNs, C: Clock> crate::shared_memory::AsyncSharedMemory
    for Arbitrated<M, Arbiter<O, I, R, D>, C>
where
    M: crate::shared_memory::AsyncSharedMemory,
    D: embedded_hal_async::delay::DelayNs,
{
    async fn read(&mut self, offset: u32, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        let limit = self.arbiter.acquire_async(&self.clock, limit).await?;
        let result = self.driver.read(offset, bytes, limit).await;
        self.arbiter.release().and(result)
    }

    async fn write(&mut self, offset: u32, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        let limit = self.arbiter.acquire_async(&self.clock, limit).await?;
        let result = self.driver.write(offset, bytes, limit).await;
        self.arbiter.release().and(result)
    }

    fn block_protection(&self) -> u8 {
        self.driver.block_protection()
    }
}

#[cfg(feature = "embedded-hal-async")]
#[deny(clippy::missing_trait_methods)]
impl<M, O: OutputPin, I: InputPin, R: ResetPeer, D: DelayNs, C: Clock> crate::asynch::AsyncDriver
    for Arbitrated<M, Arbiter<O, I, R, D>, C>
where
    M: crate::asynch::AsyncDriver,
    D: embedded_hal_async::delay::DelayNs,
{
    fn sector_bytes(&self) -> u32 {
        self.driver.sector_bytes()
    }

    fn sectors(&self) -> u64 {
        self.driver.sectors()
    }

    async fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        let limit = self.arbiter.acquire_async(&self.clock, limit).await?;
        let result = self.driver.read(sector, bytes, limit).await;
        self.arbiter.release().and(result)
    }

    async fn write(&mut self, sector: u64, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        let limit = self.arbiter.acquire_async(&self.clock, limit).await?;
        let result = self.driver.write(sector, bytes, limit).await;
        self.arbiter.release().and(result)
    }

    async fn read_before(
        &mut self,
        sector: u64,
        bytes: &mut [u8],
        time_left: impl Fn() -> Result<Duration, DiskError>,
    ) -> Result<(), DiskError> {
        let limit = self.arbiter.acquire_async(&self.clock, time_left()?).await?;
        let result = self
            .driver
            .read_before(sector, bytes, within(&self.clock, limit, time_left))
            .await;
        self.arbiter.release().and(result)
    }

    async fn write_before(
        &mut self,
        sector: u64,
        bytes: &[u8],
        time_left: impl Fn() -> Result<Duration, DiskError>,
    ) -> Result<(), DiskError> {
        let limit = self.arbiter.acquire_async(&self.clock, time_left()?).await?;
        let result = self
            .driver
            .write_before(sector, bytes, within(&self.clock, limit, time_left))
            .await;
        self.arbiter.release().and(result)
    }

    async fn flush(&mut self, limit: Duration) -> Result<(), DiskError> {
        let limit = self.arbiter.acquire_async(&self.clock, limit).await?;
        let result = self.driver.flush(limit).await;
        self.arbiter.release().and(result)
    }

    fn is_drained_by_fence(&self) -> bool {
        self.driver.is_drained_by_fence()
    }

    fn has_ordered_writes(&self) -> bool {
        self.driver.has_ordered_writes()
    }

    async fn begin_hold(&mut self, limit: Duration) -> Result<bool, DiskError> {
        self.arbiter.acquire_async(&self.clock, limit).await?;
        self.arbiter.keep_bus();
        Ok(true)
    }

    fn end_hold(&mut self) {
        self.arbiter.end_hold();
    }
}
