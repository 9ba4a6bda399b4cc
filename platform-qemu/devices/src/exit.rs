//! Exit codes of bare programs, passed on by QEMU's process.

use ostrakon_core::Unmounted;
use ostrakon_kit::Error;

/// Why the program ended. There is no code 0, because it would give status 1, which QEMU uses for
/// its own errors.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Exit {
    /// The mount left cleanly.
    Left = 1,
    /// The mount left by force, or left its record behind.
    NotClean = 2,
    /// The command line is wrong.
    CommandLine = 3,
    /// A required device is missing.
    NoDevice = 4,
    /// The disk does not answer any more.
    DiskLost = 5,
    /// The network card does not work any more.
    NetworkLost = 6,
    /// A panic.
    Panic = 7,
    /// An exception of the processor.
    Fault = 8,
    /// The disk breaks an assumption of core's rules.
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
    /// The code after a mount or an elector has ended in this way. `None` if others went on without
    /// it: the machine then resets, and takes part again with a new rid.
    pub const fn after(how: Unmounted) -> Option<Self> {
        match how {
            Unmounted::Evicted | Unmounted::Superseded => None,
            Unmounted::Farewell | Unmounted::Barrier | Unmounted::NeverMounted => Some(Self::Left),
            Unmounted::LeftRecord | Unmounted::Forced | Unmounted::NotSteppedDown => Some(Self::NotClean),
        }
    }

    /// Exit status of QEMU for this code. `isa-debug-exit` returns twice the code plus one, and
    /// other boards do the same.
    pub const fn status(self) -> u32 {
        (self as u32) << 1 | 1
    }
}
