//! Startup code and console for the settings application in `main.rs`. The kernel command line gives the
//! controller's slot: `A` or `B`.

use ostrakon_devices::{Disk, Entropy, Exit};
use ostrakon_firmware::controller::{Controller, Identity};
use ostrakon_firmware::line::write_line;
use ostrakon_firmware::{board, uart};
use ostrakon_kit::kv::{Error, Slot};
use ostrakon_kit::link::{Link, LinkMemory};
use ostrakon_kit::{Duration, FenceParam, Kit, Unmounted};
use static_cell::ConstStaticCell;

/// Timeout for the power switch to confirm a fence.
const FENCE_TIME_MAX: Duration = Duration::from_secs(10);

static LINK: ConstStaticCell<LinkMemory> = ConstStaticCell::new(LinkMemory::EMPTY);

pub(crate) type BoardKit<C> = Kit<C, Disk, Controller, Link<'static, uart::Uart>>;

#[riscv_rt::entry]
fn main(_hart: usize, device_tree: usize) -> ! {
    // SAFETY: QEMU passes the address of its device tree, which is never written.
    board::exit_or_reset(unsafe { board::command_line(device_tree) }.and_then(start))
}

fn start(name: &str) -> Result<Unmounted, Exit> {
    let mut devices = board::start();
    let mut plug = FenceParam::default();
    let slot = match name {
        "A" => Slot::First,
        "B" => Slot::Second,
        _ => return Err(Exit::CommandLine),
    };
    plug.0[0] = name.as_bytes()[0];

    let entropy = devices
        .rng
        .take()
        .and_then(Entropy::start)
        .ok_or(Exit::NoDevice)?;
    let port = board::second_serial_port().ok_or(Exit::NoDevice)?;
    let link = Link::new(port, uart::BITS_PER_SECOND, LINK.take()).map_err(board::report)?;
    let kit = Controller::kit(devices, entropy, Identity::Plug(plug), FENCE_TIME_MAX, link)?;

    match crate::run(kit, slot) {
        Err(Error::Stopped(how)) => Ok(how),
        Err(Error::Kit(error)) => Err(board::report(error)),
        Err(error) => {
            log(error);
            Err(Exit::NotClean)
        }
    }
}

/// The lines `set KEY VALUE` and `reset`.
pub(crate) enum Input<'a> {
    Set(&'a [u8], &'a [u8]),
    FactoryReset,
}

pub(crate) fn input<'a>(controller: &mut Controller, buffer: &'a mut [u8]) -> Option<Input<'a>> {
    let mut words = controller.take_command(buffer)?.splitn(3, |&byte| byte == b' ');
    match (words.next()?, words.next().zip(words.next())) {
        (b"set", Some((key, value))) => return Some(Input::Set(key, value)),
        (b"reset", None) => return Some(Input::FactoryReset),
        _ => write_line(format_args!("expected `set KEY VALUE` or `reset`")),
    }
    None
}

pub(crate) fn apply(key: &[u8], value: Option<&[u8]>) {
    match value {
        Some(value) => write_line(format_args!(
            "setting {}={}",
            key.escape_ascii(),
            value.escape_ascii()
        )),
        None => write_line(format_args!("default {}", key.escape_ascii())),
    }
}

pub(crate) fn show_boots(boots: u32) {
    write_line(format_args!("boot {boots}"));
}

pub(crate) fn log(error: Error) {
    write_line(format_args!("event error {error}"));
}
