//! Device discovery at boot: scans a board's virtio-mmio slots for the disks, the NIC and the random
//! number generator.

use core::ptr::NonNull;

use ostrakon_kit::virtio::Plain;
use virtio_drivers::transport::mmio::{MmioTransport, VirtIOHeader};
use virtio_drivers::transport::{DeviceType, Transport};

/// Offset of the 32-bit virtio-net configuration word whose upper half is the status.
const NET_STATUS: usize = 0x104;
/// VIRTIO_NET_S_LINK_UP, in the upper half of the word.
const LINK_UP: u32 = 1 << 16;

/// The transport of one virtio-mmio device, with write caching and optional ring features masked.
pub type Slot = Plain<MmioTransport<'static>>;

/// The devices of a board.
#[derive(Default)]
pub struct Devices {
    /// The shared disk.
    pub disk: Option<Slot>,
    /// A second disk, for the conformance test.
    pub other_disk: Option<Slot>,
    /// The network card.
    pub net: Option<(Slot, LinkStatus)>,
    /// The source of entropy.
    pub rng: Option<Slot>,
}

impl Devices {
    /// Scans all slots. If several devices have the same type, the last one wins, because QEMU fills the
    /// slots from the end.
    ///
    /// # Safety
    /// `count` virtio-mmio slots of `bytes` bytes must lie at `first`. They must stay mapped, and
    /// nobody else may use them.
    pub unsafe fn find(first: usize, bytes: usize, count: usize) -> Self {
        let mut devices = Self::default();
        for at in (0..count).map(|slot| first + slot * bytes) {
            let header = NonNull::new(at as *mut VirtIOHeader);
            // SAFETY: promised by the caller. An empty slot has a device id of 0, which is refused.
            let Some(Ok(slot)) = header.map(|header| unsafe { MmioTransport::new(header, bytes) }) else {
                continue;
            };
            let slot = Plain::new(slot);
            match slot.device_type() {
                DeviceType::Block => devices.other_disk = devices.disk.replace(slot),
                DeviceType::Network => devices.net = Some((slot, LinkStatus(at + NET_STATUS))),
                DeviceType::EntropySource => devices.rng = Some(slot),
                _ => {}
            }
        }
        devices
    }
}

/// The address of a NIC's link status. It is read directly, because the driver reads it only at startup.
pub struct LinkStatus(usize);

impl LinkStatus {
    /// Whether the link is up.
    pub fn is_up(&self) -> bool {
        // SAFETY: this is a read-only NIC configuration word, which may be read at any time.
        let word = unsafe { (self.0 as *const u32).read_volatile() };
        word & LINK_UP != 0
    }
}
