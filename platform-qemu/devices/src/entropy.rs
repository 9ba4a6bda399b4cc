//! A polled virtio-rng device. The bare-metal programs use it to implement `Board::random`, and to
//! generate boot IDs, volume keys and seeds.

use virtio_drivers::device::rng::VirtIORng;

use crate::{IdentityMapped, Slot};

/// The source of entropy.
pub struct Entropy(VirtIORng<IdentityMapped, Slot>);

impl Entropy {
    /// Initializes the device. `None` on failure.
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

        // No other code acknowledges this device's interrupts.
        self.0.ack_interrupt();
        true
    }

    /// Returns an array of random bytes. `None` if the device fails.
    pub fn draw<const BYTES: usize>(&mut self) -> Option<[u8; BYTES]> {
        let mut bytes = [0; BYTES];
        self.fill(&mut bytes).then_some(bytes)
    }
}
