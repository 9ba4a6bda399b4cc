//! Startup code and console for `main.rs`. The kernel command line gives the board's slot: `A` or `B`.

use core::cell::RefCell;
use core::sync::atomic::Ordering;

use ostrakon_devices::{Entropy, Exit};
use ostrakon_firmware::board;
use ostrakon_firmware::line::{ControlLine, report_event, write_line};
use ostrakon_kit::fram::I2cFram;
use ostrakon_kit::pins::{Arbiter, PinBoard};
use ostrakon_kit::shared_memory::Error;
use ostrakon_kit::volume::Slot;
use ostrakon_kit::{Duration, Instant, Unmounted, checksum};

use crate::chip::{Bus, Delay, MUST_HANG, lines};

/// Timeout for the power switch to confirm a fence.
const FENCE_TIME_MAX: Duration = Duration::from_secs(10);
/// Real boards need far less than an emulator.
const BUS_HOLD_MAX: Duration = Duration::from_secs(2);
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

#[riscv_rt::entry]
fn main(_hart: usize, device_tree: usize) -> ! {
    // SAFETY: QEMU passes the address of its device tree, which is never written.
    board::exit_or_reset(unsafe { board::command_line(device_tree) }.and_then(start))
}

fn start(name: &str) -> Result<Unmounted, Exit> {
    let &[letter @ (b'A' | b'B')] = name.as_bytes() else {
        return Err(Exit::CommandLine);
    };
    let index = letter - b'A';
    let slot = [Slot::First, Slot::Second][usize::from(index)];

    let entropy = board::start().rng.and_then(Entropy::start);
    let (Some(mut entropy), Some(bus), Some(own), Some(peer)) =
        (entropy, Bus::open(), lines(index), lines(1 - index))
    else {
        return Err(Exit::NoDevice);
    };

    let control = RefCell::new(ControlLine::new(FENCE_TIME_MAX));
    let reset = || -> bool { ask_for_reset(&mut control.borrow_mut()) };
    let fram = I2cFram::new(bus, 0x50, || true); // A file needs no bus clear.
    let fram = Arbiter::new(slot, own, peer, reset, Delay, BUS_HOLD_MAX).wrap(fram, now);
    let board = PinBoard::new(slot, reset, |bytes| entropy.fill(bytes), show_leadership)
        .drained()
        .with_sleep(board::sleep)
        .with_log(report_event, |error| log(error.into()));

    crate::run(fram, board, &control).map_err(|error| {
        log(error);
        Exit::NotClean
    })
}

pub(crate) fn now() -> Instant {
    Instant(board::uptime().0)
}

/// The operator stands in for a `ResetLine`.
fn ask_for_reset(control: &mut ControlLine) -> bool {
    // An earlier confirmation must not count for this reset.
    control.read_command(&mut []);
    write_line(format_args!("type y when you have reset the peer"));

    let deadline = now() + FENCE_TIME_MAX;
    while now() < deadline {
        if control.read_command(&mut [0]) == Some(b"y") {
            return true;
        }
        board::sleep(deadline.since(now()));
    }
    false
}

fn show_leadership(is_leader: bool) {
    write_line(format_args!("{}active", if is_leader { "" } else { "not " }));
}

/// Prints the settings whenever they change.
pub(crate) struct Console {
    refresh_at: Instant,
    shown_checksum: Option<u32>,
}

impl Console {
    pub(crate) const NEW: Self = Self {
        refresh_at: Instant(0),
        shown_checksum: None,
    };

    pub(crate) fn is_refresh_due(&mut self, now: Instant) -> bool {
        let is_due = now >= self.refresh_at;
        if is_due {
            self.refresh_at = now + REFRESH_INTERVAL;
        }
        is_due
    }

    pub(crate) fn show(&mut self, loaded: Result<Option<&[u8]>, Error>) {
        if let Ok(Some(speed)) = loaded.map_err(log) {
            let sum = checksum::compact(speed);
            if self.shown_checksum.replace(sum) != Some(sum) {
                write_line(format_args!("setting fan={}", speed.escape_ascii()));
            }
        }
    }
}

/// The value of a line `set fan VALUE`. The line `set bus hung` makes this board hang on the bus.
pub(crate) fn input<'a>(control: &mut ControlLine, buffer: &'a mut [u8]) -> Option<&'a [u8]> {
    let line = control.read_command(buffer)?;
    let speed = line.strip_prefix(b"set fan ");
    if line == b"set bus hung" {
        MUST_HANG.store(true, Ordering::Relaxed);
    } else if speed.is_none() {
        write_line(format_args!("expected `set fan VALUE` or `set bus hung`"));
    }
    speed
}

pub(crate) fn log(error: Error) {
    write_line(format_args!("event error {error}"));
}
