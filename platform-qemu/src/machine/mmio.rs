//! Volatile access to memory-mapped registers, for the APIC, PCI and watchdog drivers. Creating a
//! `Register` is unsafe, and using it is then safe.

/// A register at a fixed address. It has 32 bits unless a method says otherwise.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Register(usize);

impl Register {
    /// The register at this address.
    ///
    /// # Safety
    /// The address must be that of a device register. Reading it, and writing the values that the
    /// caller will use, must be allowed at any time. The register must have no way to change
    /// memory.
    pub(crate) const unsafe fn at(address: usize) -> Self {
        Self(address)
    }

    pub(crate) fn read(self) -> u32 {
        // SAFETY: promised by the caller of `at`.
        unsafe { (self.0 as *const u32).read_volatile() }
    }

    /// Writes 16 bits. Some devices accept no other width.
    pub(crate) fn write16(self, value: u16) {
        // SAFETY: promised by the caller of `at`.
        unsafe { (self.0 as *mut u16).write_volatile(value) }
    }

    /// Writes 8 bits.
    pub(crate) fn write8(self, value: u8) {
        // SAFETY: promised by the caller of `at`.
        unsafe { (self.0 as *mut u8).write_volatile(value) }
    }

    pub(crate) fn write(self, value: u32) {
        // SAFETY: promised by the caller of `at`.
        unsafe { (self.0 as *mut u32).write_volatile(value) }
    }
}
