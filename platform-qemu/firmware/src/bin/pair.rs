//! One controller of a pair that shares a disk and has no network. The controllers fence each other
//! with a power switch on the control line. `cargo xtask run-qemu --pair` boots two of them.

#![no_std]
#![no_main]
#![warn(missing_docs, unreachable_pub, rust_2018_idioms)]
#![warn(clippy::undocumented_unsafe_blocks, clippy::missing_safety_doc)]

use ostrakon_devices::{Entropy, Exit};
use ostrakon_firmware::controller::{Controller, Identity};
use ostrakon_firmware::{board, line};
use ostrakon_kit::{Duration, Elector, FenceParam, Unmounted};
use static_cell::StaticCell;

/// Timeout for the power switch to confirm a fence.
const FENCE_TIME_MAX: Duration = Duration::from_secs(10);

static ELECTOR: StaticCell<Elector> = StaticCell::new();

#[riscv_rt::entry]
fn main(_hart: usize, device_tree: usize) -> ! {
    // SAFETY: QEMU passes the address of its device tree, which is never written.
    board::exit_or_reset(unsafe { board::command_line(device_tree) }.and_then(run))
}

fn run(args: &str) -> Result<Unmounted, Exit> {
    let mut devices = board::start();

    let mut name = "";
    let mut silence = None;
    let mut write_time = None;
    for word in args.split_ascii_whitespace() {
        let time = |ms: &str| {
            ms.parse()
                .map(Duration::from_millis)
                .map_err(|_| Exit::CommandLine)
        };
        match word.split_once('=') {
            Some(("name", value)) if name.is_empty() => name = value,
            Some(("silence-ms", ms)) => silence = Some(time(ms)?),
            Some(("io-timeout-ms", ms)) => write_time = Some(time(ms)?),
            _ => return Err(Exit::CommandLine),
        }
    }

    let mut plug = FenceParam::default();
    let prefix = plug.0.get_mut(..name.len()).ok_or(Exit::CommandLine)?;
    prefix.copy_from_slice(name.as_bytes());

    let entropy = devices
        .rng
        .take()
        .and_then(Entropy::start)
        .ok_or(Exit::NoDevice)?;
    let mut kit = Controller::kit(devices, entropy, Identity::Plug(plug), FENCE_TIME_MAX, ())?;
    let elector = kit.start_elector(ELECTOR.uninit(), |config| {
        config.silence_max = silence.unwrap_or(config.silence_max);
        config.write_time_max = write_time.unwrap_or(config.write_time_max);
    });
    let elector = elector.map_err(board::report)?;

    line::write_line(format_args!("hello {} {name}", elector.rid()));
    kit.run_elector(elector).map_err(board::report)
}
