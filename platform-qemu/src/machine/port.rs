//! x86 port I/O (`in` and `out`), for the serial control line, the debug log, the legacy interrupt
//! controllers and QEMU's exit device.

use core::arch::asm;

/// An I/O port, or the first of a device's ports.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Port(pub(crate) u16);

impl Port {
    /// The port at offset `by` from this one.
    pub(crate) const fn offset(self, by: u16) -> Self {
        Self(self.0 + by)
    }

    pub(crate) fn write8(self, value: u8) {
        // SAFETY: a port write cannot touch memory, and this image uses no port of a device with
        // DMA.
        unsafe {
            asm!("out dx, al", in("dx") self.0, in("al") value, options(nomem, nostack, preserves_flags))
        };
    }

    pub(crate) fn read8(self) -> u8 {
        let value;
        // SAFETY: as for writing.
        unsafe {
            asm!("in al, dx", in("dx") self.0, out("al") value, options(nomem, nostack, preserves_flags))
        };
        value
    }

    pub(crate) fn write32(self, value: u32) {
        // SAFETY: as for bytes.
        unsafe {
            asm!("out dx, eax", in("dx") self.0, in("eax") value, options(nomem, nostack, preserves_flags))
        };
    }
}
