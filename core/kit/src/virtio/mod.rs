//! The kit's [`Disk`] on a virtio-blk device, using `virtio-drivers`. Requests are interrupt-driven, and
//! several can be in flight at once.

mod device;
mod requests;
#[cfg(test)]
mod tests;
mod transport;

use ostrakon_core::{Config, DiskOutcome, DiskRequest, Duration, Elector, Instant, IoId, VolumeId};
/// The version of `virtio-drivers` whose `Hal` and transports the disk takes.
pub use virtio_drivers;
use virtio_drivers::Hal;
use virtio_drivers::transport::Transport;

use crate::{Clock, Disk, Error};
pub use device::RequestMemory;
use device::Virtio;
use requests::Requests;
pub use transport::Plain;

/// Maximum number of requests in flight. The virtqueue has 16 descriptors, and a request uses three.
pub const REQUESTS_MAX: usize = 5;

/// A [`Disk`] backed by a virtio-blk device. It never blocks. The device's interrupt must wake
/// [`Board::sleep`](crate::Board::sleep).
pub struct VirtioDisk<H: Hal, T: Transport>(Requests<Virtio<H, T>>);

impl<H: Hal, T: Transport> VirtioDisk<H, T> {
    /// Initializes the device. Each element of `memory` allows one in-flight request, up to [`REQUESTS_MAX`].
    ///
    /// # Errors
    /// If the device is not a block device, fails to initialize or is read-only, or if `memory` is empty.
    pub fn new<const BLOCKS: usize>(
        transport: Plain<T>,
        memory: &'static mut [RequestMemory<BLOCKS>],
    ) -> Result<Self, Error> {
        Virtio::start(transport, memory).map(|device| Self(Requests::new(device)))
    }

    /// The size of the disk, in blocks of 4096 bytes.
    pub fn blocks(&self) -> u64 {
        self.0.blocks()
    }
}

impl<H: Hal, T: Transport> Disk for VirtioDisk<H, T> {
    fn transfer_blocks(&self) -> u32 {
        self.0.transfer_blocks()
    }

    fn capacity_blocks(&self) -> Option<u64> {
        Some(self.blocks())
    }

    fn log_entries_max(&self, _: &Config) -> Result<Option<u8>, Error> {
        Ok(None)
    }

    fn restart(&mut self, write_time_max: Duration) {
        self.0.restart(write_time_max);
    }

    // A virtio-blk device has no removable medium.
    fn bind_volume(&mut self, _: VolumeId) {}

    fn check_medium(&mut self, _: Instant) {}

    fn buffer(&mut self) -> Option<&mut [u8]> {
        self.0.buffer()
    }

    fn submit(&mut self, now: Instant, request: DiskRequest) {
        self.0.submit(now, request);
    }

    fn complete(&mut self, clock: &impl Clock, on_complete: impl FnMut(IoId, DiskOutcome<'_>)) {
        self.0.complete(clock.now(), on_complete);
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.0.next_deadline()
    }

    fn scrub_between_turns(&mut self, _: &impl Clock, _: &mut Elector) {}

    fn is_lost(&self, clock: &impl Clock) -> bool {
        self.0.is_lost(clock.now())
    }
}
