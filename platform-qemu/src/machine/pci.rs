//! Minimal PCI support for the watchdog: finds a device on bus 0, and assigns its BAR 0.
//!
//! QEMU's `microvm` has a PCI bus only with `pcie=on`, and no firmware that assigns addresses.

use super::mmio::Register;

/// The memory-mapped configuration space (ECAM) of bus 0.
const CONFIGURATION: usize = 0xe000_0000;
/// Number of devices on a bus, and size of the configuration space of each function. A device has
/// eight functions.
const DEVICES: usize = 32;
const FUNCTION_BYTES: usize = 4096;
const FUNCTIONS: usize = 8;

/// Base of the MMIO window for BARs, and the size allotted to each device.
const WINDOW: usize = 0xc000_0000;
const WINDOW_BYTES: usize = 0x1_0000;

const COMMAND: usize = 0x04;
const BAR_0: usize = 0x10;
/// Command register bit that enables memory decoding.
const MEMORY_SPACE: u16 = 1 << 1;

/// Vendor and device id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Model {
    /// Vendor id.
    pub(crate) vendor: u16,
    /// Device id.
    pub(crate) device: u16,
}

/// The first function of a device.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Function {
    device: usize,
}

impl Function {
    /// The first device of this model. `None` if there is none, or no bus.
    pub(crate) fn find(model: Model) -> Option<Self> {
        let wanted = u32::from(model.device) << 16 | u32::from(model.vendor);
        let mut devices = (0..DEVICES).map(|device| Self { device });
        devices.find(|function| function.configuration(0).read() == wanted)
    }

    /// A register of the device's configuration space.
    pub(crate) fn configuration(self, at: usize) -> Register {
        assert!(at < FUNCTION_BYTES, "it has no more of them");
        // SAFETY: an access to a missing bus or device does nothing. No device is made a bus
        // master, so none can change memory. The caller is responsible for the values that it
        // writes.
        unsafe { Register::at(CONFIGURATION + self.device * FUNCTIONS * FUNCTION_BYTES + at) }
    }

    /// Assigns and enables BAR 0, and returns its address.
    pub(crate) fn map(self) -> usize {
        let at = WINDOW + self.device * WINDOW_BYTES;
        self.configuration(BAR_0).write(at as u32);
        self.configuration(COMMAND).write16(MEMORY_SPACE);
        at
    }
}
