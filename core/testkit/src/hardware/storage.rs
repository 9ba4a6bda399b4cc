//! The drivers of the card and the FRAM.

use ostrakon_kit::asynch::AsyncDriver;
use ostrakon_kit::bounds::SECTOR_BYTES;
use ostrakon_kit::shared_memory::{AsyncSharedMemory, SharedMemory};
use ostrakon_kit::{DiskError, Driver, Duration};

use crate::boot::{self, with_world};
use crate::world::{Device, Request, World};

/// A `Driver` and an `AsyncDriver` for the shared card. It has 512-byte sectors.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Card;

/// A `SharedMemory` and an `AsyncSharedMemory` for the shared FRAM. The bus needs no arbiter.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Fram;

impl Device {
    fn begin_read(self, offset: u64, length: usize, limit: Duration) -> Request {
        with_world(|world, slot| world.begin_read(slot, self, offset, length, limit))
    }

    fn finish_read(self, request: Request, bytes: &mut [u8]) -> Result<(), DiskError> {
        let range = request.outcome?;
        with_world(|world, slot| bytes.copy_from_slice(world.storage(self).read(slot, range)));
        if let Some(bit) = request.flipped_bit {
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
        Ok(())
    }

    fn begin_write(self, offset: u64, bytes: &[u8], limit: Duration) -> Request {
        let request = with_world(|world, slot| world.begin_write(slot, self, offset, bytes, limit));
        boot::halt_if_stopped();
        request
    }

    fn read(self, offset: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        let request = self.begin_read(offset, bytes.len(), limit);
        boot::wait_until(request.ends_at);
        self.finish_read(request, bytes)
    }

    fn write(self, offset: u64, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        let request = self.begin_write(offset, bytes, limit);
        boot::wait_until(request.ends_at);
        request.outcome.map(drop)
    }

    async fn read_async(self, offset: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        let request = self.begin_read(offset, bytes.len(), limit);
        boot::wait_until_async(request.ends_at).await;
        self.finish_read(request, bytes)
    }

    async fn write_async(self, offset: u64, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        let request = self.begin_write(offset, bytes, limit);
        boot::wait_until_async(request.ends_at).await;
        request.outcome.map(drop)
    }
}

const fn offset_of(sector: u64) -> u64 {
    sector.saturating_mul(SECTOR_BYTES as u64)
}

impl Driver for Card {
    fn sector_bytes(&self) -> u32 {
        SECTOR_BYTES as u32
    }

    fn sectors(&self) -> u64 {
        with_world(|world, _| (world.card.bytes.len() / SECTOR_BYTES) as u64)
    }

    fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        Device::Card.read(offset_of(sector), bytes, limit)
    }

    fn write(&mut self, sector: u64, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        Device::Card.write(offset_of(sector), bytes, limit)
    }

    fn flush(&mut self, _: Duration) -> Result<(), DiskError> {
        with_world(World::flush_card)
    }
}

impl AsyncDriver for Card {
    fn sector_bytes(&self) -> u32 {
        Driver::sector_bytes(self)
    }

    fn sectors(&self) -> u64 {
        Driver::sectors(self)
    }

    async fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        Device::Card.read_async(offset_of(sector), bytes, limit).await
    }

    async fn write(&mut self, sector: u64, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        Device::Card.write_async(offset_of(sector), bytes, limit).await
    }

    async fn flush(&mut self, limit: Duration) -> Result<(), DiskError> {
        Driver::flush(self, limit)
    }
}

impl SharedMemory for Fram {
    fn read(&mut self, offset: u32, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        Device::Fram.read(offset.into(), bytes, limit)
    }

    fn write(&mut self, offset: u32, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        Device::Fram.write(offset.into(), bytes, limit)
    }
}

impl AsyncSharedMemory for Fram {
    async fn read(&mut self, offset: u32, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        Device::Fram.read_async(offset.into(), bytes, limit).await
    }

    async fn write(&mut self, offset: u32, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        Device::Fram.write_async(offset.into(), bytes, limit).await
    }
}
