//! The I²C bus and the pins. QEMU cannot share them between machines, so two host files stand in, through
//! semihosting. `shared.img` is the chip, and `bus.img` has one byte for each arbitration line: request and
//! turn of board A, then those of B.

use core::ffi::CStr;
use core::sync::atomic::{AtomicBool, Ordering};

use ostrakon_firmware::board;
use ostrakon_firmware::line::write_line;
use ostrakon_kit::embedded_hal::delay::DelayNs;
use ostrakon_kit::embedded_hal::{digital, i2c};
use ostrakon_kit::pins::Lines;
use ostrakon_kit::{DiskError, Duration};

/// QEMU oversleeps by far, so shorter delays spin.
const SLEEP_MIN: Duration = Duration(50);

/// For the demonstration: the next transfer hangs while it holds the bus.
pub(crate) static MUST_HANG: AtomicBool = AtomicBool::new(false);

pub(crate) struct Bus(HostFile);

impl Bus {
    pub(crate) fn open() -> Option<Self> {
        HostFile::open(c"shared.img").map(Self)
    }
}

impl i2c::ErrorType for Bus {
    type Error = i2c::ErrorKind;
}

impl i2c::I2c for Bus {
    fn transaction(&mut self, _: u8, operations: &mut [i2c::Operation<'_>]) -> Result<(), Self::Error> {
        if MUST_HANG.load(Ordering::Relaxed) {
            write_line(format_args!("hanging on the bus"));
            loop {
                board::sleep(Duration::from_secs(1));
            }
        }

        let mut offset: u32 = 0;
        let result = operations.iter_mut().try_for_each(|operation| match operation {
            i2c::Operation::Read(bytes) => self.0.read(offset, bytes),
            i2c::Operation::Write(bytes) => {
                // As on a real FRAM, a write begins with a 2-byte address, which a following read uses too.
                let (address, data): (&[u8; 2], &[u8]) =
                    bytes.split_first_chunk().ok_or(DiskError::Failed)?;
                offset = u16::from_be_bytes(*address).into();
                self.0.write(offset, data)
            }
        });
        result.map_err(|_| i2c::ErrorKind::Other)
    }
}

pub(crate) struct Pin {
    file: HostFile,
    offset: u32,
}

/// The lines that board 0 or 1 drives.
pub(crate) fn lines(board: u8) -> Option<Lines<Pin>> {
    let pin = |offset: u32| -> Option<Pin> { HostFile::open(c"bus.img").map(|file| Pin { file, offset }) };
    let first = 2 * u32::from(board);
    Some(Lines::new(pin(first)?, pin(first + 1)?))
}

impl digital::ErrorType for Pin {
    type Error = digital::ErrorKind;
}

impl digital::OutputPin for Pin {
    fn set_low(&mut self) -> Result<(), Self::Error> {
        self.file.write(self.offset, &[0]).or(Err(Self::Error::Other))
    }

    fn set_high(&mut self) -> Result<(), Self::Error> {
        self.file.write(self.offset, &[1]).or(Err(Self::Error::Other))
    }
}

impl digital::InputPin for Pin {
    fn is_high(&mut self) -> Result<bool, Self::Error> {
        let mut level: [u8; 1] = [0];
        self.file
            .read(self.offset, &mut level)
            .or(Err(Self::Error::Other))?;
        Ok(level != [0])
    }

    fn is_low(&mut self) -> Result<bool, Self::Error> {
        self.is_high().map(|is_high| !is_high)
    }
}

pub(crate) struct Delay;

impl DelayNs for Delay {
    fn delay_ns(&mut self, time_ns: u32) {
        let time = Duration(time_ns.div_ceil(1000).into());
        let end = board::uptime() + time;
        while board::uptime() < end {
            if time >= SLEEP_MIN {
                board::sleep(time);
            }
        }
    }
}

enum HostCall {
    Open = 1,
    Write = 5,
    Read = 6,
    Seek = 10,
}

/// # Safety
/// Each address in `arguments` must be valid for what the call does with it.
unsafe fn call_host(call: HostCall, arguments: [usize; 3]) -> usize {
    let mut result = call as usize;
    // SAFETY: QEMU executes this sequence as a semihosting call, if it is uncompressed and within one page.
    unsafe {
        core::arch::asm!(
            ".balign 16", ".option push", ".option norvc",
            "slli x0, x0, 0x1f", "ebreak", "srai x0, x0, 7",
            ".option pop",
            inout("a0") result, in("a1") arguments.as_ptr(),
        );
    }
    result
}

struct HostFile(usize);

impl HostFile {
    fn open(name: &CStr) -> Option<Self> {
        const MODE_UPDATE: usize = 3;
        // SAFETY: the host only reads the name.
        let handle = unsafe {
            call_host(
                HostCall::Open,
                [name.as_ptr() as usize, MODE_UPDATE, name.count_bytes()],
            )
        };
        (handle != usize::MAX).then_some(Self(handle))
    }

    /// # Safety
    /// `length` bytes at `address` must be valid for `call`.
    unsafe fn transfer(
        &self,
        call: HostCall,
        offset: u32,
        address: usize,
        length: usize,
    ) -> Result<(), DiskError> {
        // A semihosting read or write returns the number of bytes that it did not transfer.
        // SAFETY: a seek takes no address, and the caller guarantees the other.
        let is_done = unsafe {
            call_host(HostCall::Seek, [self.0, offset as usize, 0]) == 0
                && call_host(call, [self.0, address, length]) == 0
        };
        if is_done { Ok(()) } else { Err(DiskError::Failed) }
    }

    fn read(&self, offset: u32, bytes: &mut [u8]) -> Result<(), DiskError> {
        // SAFETY: the host writes only to this slice.
        unsafe { self.transfer(HostCall::Read, offset, bytes.as_mut_ptr() as usize, bytes.len()) }
    }

    fn write(&self, offset: u32, bytes: &[u8]) -> Result<(), DiskError> {
        // SAFETY: the host only reads this slice.
        unsafe { self.transfer(HostCall::Write, offset, bytes.as_ptr() as usize, bytes.len()) }
    }
}
