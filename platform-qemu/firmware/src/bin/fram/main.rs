//! Failover with a shared setting, on two boards that have only a 32 KiB FRAM in common. `chip.rs` and
//! `hardware.rs` have the drivers, and `cargo xtask run-qemu --fram` boots both boards.

#![no_std]
#![no_main]

mod chip;
mod hardware;

use core::cell::RefCell;
use core::ops::ControlFlow;

use ostrakon_firmware::line::ControlLine;
use ostrakon_kit::shared_memory::{Area, BUFFER_BYTES, Error, MemoryDisk, SharedMemory};
use ostrakon_kit::{Board, Duration, Elector, Kit, Unmounted};
use static_cell::{ConstStaticCell, StaticCell};

static BUFFER: ConstStaticCell<[u8; BUFFER_BYTES]> = ConstStaticCell::new([0; _]);
static ELECTOR: StaticCell<Elector> = StaticCell::new();
/// An emulator on a busy host needs more than the default.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// W must exceed the time for which the peer may hold the bus. Use 200 ms on real boards: each
/// power-on waits for it.
const WRITE_TIME_MAX: Duration = Duration::from_secs(3);

fn run(
    fram: impl SharedMemory,
    board: impl Board,
    control: &RefCell<ControlLine>,
) -> Result<Unmounted, Error> {
    // Inventory data has the first 256 bytes.
    let area = Area::new(32 << 10, 256..32 << 10)?;
    let disk: MemoryDisk<'_, _> = MemoryDisk::open_or_format(fram, area, BUFFER.take())?;
    let mut kit: Kit<_, _, _> = Kit::new(hardware::now, disk, board, ());
    let elector = kit.start_elector(ELECTOR.uninit(), |config| {
        config.silence_max = SILENCE_MAX;
        config.write_time_max = WRITE_TIME_MAX;
    })?;

    let mut console = hardware::Console::NEW;
    let mut buffer: [u8; 80] = [0; _];
    loop {
        if console.is_refresh_due(kit.now()) {
            console.show(kit.load(elector, &mut buffer)); // On either board.
        }

        let input = hardware::input(&mut control.borrow_mut(), &mut buffer);
        if let Some(settings) = input {
            kit.save(elector, settings).unwrap_or_else(hardware::log); // Only on the active board.
        }

        match kit.poll_elector(elector) {
            ControlFlow::Continue(time) => kit.board().sleep(time),
            ControlFlow::Break(outcome) => return Ok(outcome?),
        }
    }
}
