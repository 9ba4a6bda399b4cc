//! Exit codes of bare programs, passed on by QEMU's process.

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

impl Exit {
    /// Exit status of QEMU for this code. `isa-debug-exit` returns twice the code plus one, and
    /// other boards do the same.
    pub const fn status(self) -> u32 {
        (self as u32) << 1 | 1
    }
}
