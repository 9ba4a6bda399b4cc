//! Two Raspberry Pi Picos elect a leader through an I²C FRAM. The leader lights its LED, and counts button
//! presses in a setting that survives a failover. Both boards run this binary.

#![no_std]
#![no_main]

mod counter;
mod system;

use core::ops::ControlFlow;

use embassy_rp::gpio::{Input, Level, Output, OutputOpenDrain, Pull};
use embassy_rp::i2c::I2c;
use embassy_time::{Delay, Timer};
use ostrakon_kit::fram::{I2cFram, clear_i2c_bus};
use ostrakon_kit::pins::{Arbiter, Lines, PinBoard, ResetLine};
use ostrakon_kit::shared_memory::{Area, BUFFER_BYTES, Error, MemoryDisk};
use ostrakon_kit::{Duration, Elector, Kit, Unmounted};
use static_cell::{ConstStaticCell, StaticCell};

use counter::Counter;
use system::{entropy, now};

static BUFFER: ConstStaticCell<[u8; BUFFER_BYTES]> = ConstStaticCell::new([0; _]);
static ELECTOR: StaticCell<Elector> = StaticCell::new();

const CHIP_BYTES: u32 = 32_768;
/// The longest transfer takes about 9 ms.
const BUS_HOLD_MAX: Duration = Duration::from_millis(50);
const WRITE_TIME_MAX: Duration = Duration::from_millis(200);

async fn run(p: embassy_rp::Peripherals) -> Result<Unmounted, Error> {
    let mut feed_watchdog = system::start_watchdog(p.WATCHDOG);
    let slot = system::slot(p.PIN_15);
    let reset = ResetLine::new(OutputOpenDrain::new(p.PIN_14, Level::High), Delay);
    let own = Lines::new(Output::new(p.PIN_10, Level::Low), Output::new(p.PIN_11, Level::Low));
    let peer = Lines::new(Input::new(p.PIN_12, Pull::Down), Input::new(p.PIN_13, Pull::Down));
    let mut sda = OutputOpenDrain::new(p.PIN_6, Level::High);
    let mut scl = OutputOpenDrain::new(p.PIN_7, Level::High);
    let i2c = I2c::new_blocking(p.I2C0, p.PIN_5, p.PIN_4, system::i2c_at_400_khz());
    let fram = I2cFram::new(i2c, 0x50, || {
        feed_watchdog(); // Before each transfer, so also during a format.
        clear_i2c_bus(&mut scl, &mut sda, &mut Delay)
    });
    let fram = Arbiter::new(slot, own, peer, &reset, Delay, BUS_HOLD_MAX).wrap(fram, now);
    let disk = MemoryDisk::open_or_format(fram, Area::new(CHIP_BYTES, 0..CHIP_BYTES)?, BUFFER.take())?;

    let mut led = Output::new(p.PIN_25, Level::Low);
    let board = PinBoard::new(slot, &reset, entropy, |is_leader| led.set_level(is_leader.into()))
        .with_heartbeat_wire(Output::new(p.PIN_8, Level::High), Input::new(p.PIN_9, Pull::Down));
    let mut kit = Kit::new(now, disk, board.drained(), ());
    let elector = kit.start_elector(ELECTOR.uninit(), |config| config.write_time_max = WRITE_TIME_MAX)?;
    let mut counter = Counter::new(Input::new(p.PIN_16, Pull::Up));
    loop {
        counter.poll(kit.board().is_leader(), &mut kit, elector);
        match kit.poll_elector(elector) {
            ControlFlow::Continue(time) => Timer::after_micros(time.min(Counter::POLL_INTERVAL).0).await,
            ControlFlow::Break(outcome) => return Ok(outcome?),
        }
    }
}

#[embassy_executor::main]
async fn main(_spawner: embassy_executor::Spawner) {
    let outcome = run(embassy_rp::init(Default::default())).await;
    defmt::error!("rebooting after {}", outcome);
    Timer::after_millis(500).await; // Lets the probe read the log.
    system::wait_while_peer_request_is_stuck();
    system::reboot()
}
