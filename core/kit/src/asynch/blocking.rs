//! Runs a blocking disk driver, such as `Sdmmc`, in the async run loops.

use ostrakon_core::{DiskError, Duration};

use super::{AsyncDisk, AsyncDriver};
use crate::{Driver, Error};

/// A blocking [`Driver`] in an [`AsyncDisk`]. See [`AsyncDisk::blocking`].
pub struct Blocking<D>(D);

impl<'a, D: Driver> AsyncDisk<'a, Blocking<D>> {
    /// Like [`new`](Self::new), for a blocking driver. Other tasks of the executor wait during each request.
    ///
    /// # Errors
    /// As for `new`.
    pub fn blocking(driver: D, buffer: &'a mut [u8]) -> Result<Self, Error> {
        let blocks_max = driver.blocks_max();
        let mut disk = Self::new(Blocking(driver), buffer)?;
        disk.transfer_blocks = disk.transfer_blocks.min(blocks_max);
        Ok(disk)
    }
}

impl<D: Driver> AsyncDriver for Blocking<D> {
    fn sector_bytes(&self) -> u32 {
        self.0.sector_bytes()
    }

    fn sectors(&self) -> u64 {
        self.0.sectors()
    }

    async fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        self.0.read(sector, bytes, limit)
    }

    async fn write(&mut self, sector: u64, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        self.0.write(sector, bytes, limit)
    }

    async fn flush(&mut self, limit: Duration) -> Result<(), DiskError> {
        self.0.flush(limit)
    }

    async fn read_before(
        &mut self,
        sector: u64,
        bytes: &mut [u8],
        time_left: impl Fn() -> Result<Duration, DiskError>,
    ) -> Result<(), DiskError> {
        self.0.read_before(sector, bytes, time_left)
    }

    async fn write_before(
        &mut self,
        sector: u64,
        bytes: &[u8],
        time_left: impl Fn() -> Result<Duration, DiskError>,
    ) -> Result<(), DiskError> {
        self.0.write_before(sector, bytes, time_left)
    }

    fn is_drained_by_fence(&self) -> bool {
        self.0.is_drained_by_fence()
    }

    fn has_ordered_writes(&self) -> bool {
        self.0.has_ordered_writes()
    }

    async fn begin_hold(&mut self, limit: Duration) -> Result<bool, DiskError> {
        self.0.begin_hold(limit)
    }

    fn end_hold(&mut self) {
        self.0.end_hold();
    }
}
