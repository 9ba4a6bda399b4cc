//! Random bytes.

use virtio_drivers::device::rng::VirtIORng;

use crate::{IdentityMapped, Slot};

/// The source of entropy.
pub struct Entropy(VirtIORng<IdentityMapped, Slot>);

impl Entropy {
    /// Starts the device. `None` if it does not work.
    pub fn start(slot: Slot) -> Option<Self> {
        let mut rng = VirtIORng::new(slot).ok()?;
        rng.disable_interrupts();
        Some(Self(rng))
    }

    /// Fills `bytes` with random bytes. `false` if the device returns none.
    pub fn fill(&mut self, mut bytes: &mut [u8]) -> bool {
        while !bytes.is_empty() {
            match self.0.request_entropy(bytes) {
                Ok(count @ 1..) => bytes = &mut bytes[count..],
                _ => return false,
            }
        }
        // Nobody else would end an interrupt of this device.
        self.0.ack_interrupt();
        true
    }

    /// Some random bytes. `None` if the device returns none.
    pub fn draw<const BYTES: usize>(&mut self) -> Option<[u8; BYTES]> {
        let mut bytes = [0; BYTES];
        self.fill(&mut bytes).then_some(bytes)
    }
}
