//! Exit codes of the bare-metal programs. They become QEMU's exit status, so that a launcher or test can
//! see why a node stopped.

use ostrakon_core::Unmounted;
use ostrakon_kit::Error;

/// Why the program ended. There is no code 0, because it would give status 1, which QEMU uses for
/// its own errors.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Exit {
    /// Success: the node shut down cleanly, or a format or disk test finished.
    Left = 1,
    /// The node stopped without completing a clean shutdown.
    NotClean = 2,
    /// The command line or the resulting configuration is invalid.
    CommandLine = 3,
    /// A required device is missing or unusable, or the disk to format is not blank.
    NoDevice = 4,
    /// The disk has failed permanently.
    DiskLost = 5,
    /// The network has been down for too long.
    NetworkLost = 6,
    /// A panic.
    Panic = 7,
    /// A CPU exception.
    Fault = 8,
    /// The disk failed the conformance test.
    NotConforming = 9,
}

impl From<Error> for Exit {
    fn from(error: Error) -> Self {
        match error {
            Error::DiskLost => Self::DiskLost,
            Error::NetworkLost => Self::NetworkLost,
            Error::Entropy | Error::NoDisk | Error::ReadOnlyDisk | Error::ClockLost => Self::NoDevice,
            _ => Self::CommandLine,
        }
    }
}

impl Exit {
    /// The exit code for a node that ended this way. `None` if it was evicted or superseded: the machine
    /// should then reset, and rejoin with a new node ID.
    pub const fn after(how: Unmounted) -> Option<Self> {
        match how {
            Unmounted::Evicted | Unmounted::Superseded => None,
            Unmounted::Farewell | Unmounted::Barrier | Unmounted::NeverMounted => Some(Self::Left),
            Unmounted::LeftRecord | Unmounted::Forced | Unmounted::NotSteppedDown => Some(Self::NotClean),
        }
    }

    /// QEMU's exit status for this code: twice the code plus one. x86's `isa-debug-exit` device imposes
    /// that, and the RISC-V firmware imitates it.
    pub const fn status(self) -> u32 {
        (self as u32) << 1 | 1
    }
}
