//! A virtio transport wrapper that masks feature bits during negotiation. `VirtioDisk` requires it,
//! because it relies on write-through behaviour and has no heap.

use virtio_drivers::transport::{DeviceStatus, DeviceType, InterruptStatus, Transport};
use virtio_drivers::{PhysAddr, Result};
use zerocopy::{FromBytes, Immutable, IntoBytes};

/// VIRTIO_BLK_F_FLUSH. If the driver does not negotiate it, the device must not cache writes (virtio 1.2,
/// 5.2.6.2). Every completed write is then durable without a flush, as core requires.
const BLOCK_FLUSH: u64 = 1 << 9;

/// VIRTIO_F_INDIRECT_DESC needs a heap. Without VIRTIO_F_EVENT_IDX, each completion interrupts.
const RING_EXTRAS: u64 = 1 << 28 | 1 << 29;

/// A transport that masks optional virtio features, so that a disk is write-through and no driver needs a
/// heap.
pub struct Plain<T> {
    transport: T,
}

impl<T: Transport> Plain<T> {
    /// Wraps the transport of any virtio device.
    pub const fn new(transport: T) -> Self {
        Self { transport }
    }
}

/// The features of a device that its driver may see.
const fn mask_features(device: DeviceType, features: u64) -> u64 {
    match device {
        DeviceType::Block => features & !(BLOCK_FLUSH | RING_EXTRAS),
        _ => features & !RING_EXTRAS,
    }
}

impl<T: Transport> Transport for Plain<T> {
    fn read_device_features(&mut self) -> u64 {
        mask_features(
            self.transport.device_type(),
            self.transport.read_device_features(),
        )
    }

    fn device_type(&self) -> DeviceType {
        self.transport.device_type()
    }
    fn write_driver_features(&mut self, features: u64) {
        self.transport.write_driver_features(features);
    }
    fn max_queue_size(&mut self, queue: u16) -> u32 {
        self.transport.max_queue_size(queue)
    }
    fn notify(&mut self, queue: u16) {
        self.transport.notify(queue);
    }
    fn get_status(&self) -> DeviceStatus {
        self.transport.get_status()
    }
    fn set_status(&mut self, status: DeviceStatus) {
        self.transport.set_status(status);
    }
    fn set_guest_page_size(&mut self, size: u32) {
        self.transport.set_guest_page_size(size);
    }
    fn requires_legacy_layout(&self) -> bool {
        self.transport.requires_legacy_layout()
    }
    fn queue_set(&mut self, queue: u16, size: u32, table: PhysAddr, driver: PhysAddr, device: PhysAddr) {
        self.transport.queue_set(queue, size, table, driver, device);
    }
    fn queue_unset(&mut self, queue: u16) {
        self.transport.queue_unset(queue);
    }
    fn queue_used(&mut self, queue: u16) -> bool {
        self.transport.queue_used(queue)
    }
    fn ack_interrupt(&mut self) -> InterruptStatus {
        self.transport.ack_interrupt()
    }
    fn read_config_generation(&self) -> u32 {
        self.transport.read_config_generation()
    }
    fn read_config_space<V: FromBytes + IntoBytes>(&self, offset: usize) -> Result<V> {
        self.transport.read_config_space(offset)
    }
    fn write_config_space<V: IntoBytes + Immutable>(&mut self, offset: usize, value: V) -> Result<()> {
        self.transport.write_config_space(offset, value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_cache_feature_is_not_negotiated() {
        assert_eq!(mask_features(DeviceType::Block, 1 << 9 | 1 << 5), 1 << 5);
        assert_eq!(mask_features(DeviceType::Network, 1 << 9 | 1 << 28), 1 << 9);
    }
}
