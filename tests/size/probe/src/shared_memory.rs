//! Size probe for an elector on shared memory, with its format and its settings. It is never run.

use core::mem::MaybeUninit;
use core::ops::{ControlFlow, Range};

use ostrakon_core::{Config, DiskError, Duration, Elector, Unmounted};
use ostrakon_kit::shared_memory::{Area, BUFFER_BYTES, Error, MemoryDisk, SETTINGS_BYTES_MAX, SharedMemory};
use ostrakon_kit::{Board, CounterClock, Kit};

use crate::hardware::AnyBoard;

type Controller = Kit<CounterClock<fn() -> u64>, MemoryDisk<'static, AnyMemory>, AnyBoard>;

/// Forwards to an unknown driver.
pub struct AnyMemory(&'static mut dyn SharedMemory);

impl SharedMemory for AnyMemory {
    fn read(&mut self, offset: u32, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        self.0.read(offset, bytes, limit)
    }

    fn write(&mut self, offset: u32, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        self.0.write(offset, bytes, limit)
    }
}

/// This symbol's size is the total static RAM, with a buffer for the longest settings.
#[unsafe(no_mangle)]
pub static OSTRAKON_PROBE_RAM: [u8; size_of::<(Elector, Controller)>() + BUFFER_BYTES + SETTINGS_BYTES_MAX] =
    [0; _];

/// This symbol's size is that of the elector.
#[unsafe(no_mangle)]
pub static OSTRAKON_PROBE_MOUNT: [u8; size_of::<Elector>()] = [0; _];

/// Entry point for measuring startup.
#[unsafe(no_mangle)]
#[inline(never)]
pub fn ostrakon_probe_start(
    (counter, memory, board): (fn() -> u64, AnyMemory, AnyBoard),
    range: Range<u32>,
    buffer: &'static mut [u8; BUFFER_BYTES],
    adjust: fn(&mut Config),
    kit: &mut MaybeUninit<Controller>,
    place: &mut MaybeUninit<Elector>,
) -> Result<(), Error> {
    let disk: MemoryDisk<'_, AnyMemory> =
        MemoryDisk::open_or_format(memory, Area::new(32 << 10, range)?, buffer)?;
    kit.write(Kit::new(CounterClock::new(counter, 32, 32_768)?, disk, board, ()))
        .start_elector(place, adjust)?;
    Ok(())
}

/// Entry point for measuring the event loop, a load and a save.
#[unsafe(no_mangle)]
#[inline(never)]
pub fn ostrakon_probe_loop(
    kit: &mut Controller,
    elector: &mut Elector,
    buffer: &mut [u8],
) -> Result<Unmounted, Error> {
    loop {
        if let Some(settings) = kit.load(elector, buffer)? {
            kit.save(elector, settings)?;
        }
        match kit.poll_elector(elector) {
            ControlFlow::Continue(time) => kit.board().sleep(time),
            ControlFlow::Break(outcome) => return Ok(outcome?),
        }
    }
}
