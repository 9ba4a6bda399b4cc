//! An ostrakon node as a bare-metal x86_64 image, without an operating system, `std` or a heap. QEMU's
//! `microvm` boots it through PVH.
//!
//! - [`machine`]: CPU and board support.
//! - [`control`], [`fence`]: the serial control line, and fencing through it.
//! - [`command_line`]: the settings.
//! - [`host`]: the kit's `Board` trait, and the node's event loop.
//! - [`store`]: the key-value store and its client.
//! - [`conformance`], [`format`]: boot modes that test or format the disk instead of running a node.
//! - [`log`]: the human-readable log.
//!
//! Only code that touches the hardware is `unsafe`.

#![no_std]
#![no_main]
#![warn(missing_docs, unreachable_pub, rust_2018_idioms)]
#![warn(clippy::undocumented_unsafe_blocks, clippy::missing_safety_doc)]

mod command_line;
mod conformance;
mod control;
mod fence;
mod format;
mod host;
mod log;
mod machine;
mod store;

use ostrakon_core::platform::checksum;
use ostrakon_core::{BootId, Config, Duration};
use ostrakon_devices::{Devices, Disk, Entropy, Exit, Nic};
use ostrakon_kit::virtio::{REQUESTS_MAX, RequestMemory};
use ostrakon_kit::{Error, Kit};
use static_cell::{ConstStaticCell, StaticCell};

use crate::log::{error, info};
use command_line::{FenceMode, Settings};
use control::Control;
use fence::Fencer;
use host::{Host, Machine};
use machine::clock::Clock;
use machine::exit::exit;
use machine::watchdog::Watchdog;
use machine::{boot, interrupts, start_info};

// A simulator build of core can disable safety rules or use insecure keys, so the image must not link it.
const _: () = assert!(
    !ostrakon_core::safety::FOR_TESTS_ONLY,
    "core was built for the simulator (feature `rules-off`, or `--cfg ostrakon_sim`): never use it on a real \
     device"
);

/// Address of the first virtio slot of QEMU's `microvm`, size of a slot, and number of slots.
const SLOTS_AT: usize = 0xfeb0_0000;
const SLOT_BYTES: usize = 0x200;
const SLOTS: usize = 8;

/// Largest number of blocks in a disk request.
const TRANSFER_BLOCKS: usize = 16;

static REQUESTS: ConstStaticCell<[RequestMemory<TRANSFER_BLOCKS>; REQUESTS_MAX]> =
    ConstStaticCell::new([RequestMemory::EMPTY; _]);
static MACHINE: StaticCell<Machine> = StaticCell::new();

/// Called once by the boot code, with the loader's start info.
extern "C" fn kernel_main(start_info: *const u8) -> ! {
    interrupts::start();
    let clock = Clock::calibrate();
    crate::log::set_clock(clock);

    // SAFETY: the boot code passes on the loader's pointer. So far, only the image and its stack
    // were written to.
    let line = unsafe { start_info::command_line(start_info) };
    exit(run(clock, line).unwrap_or_else(|why| why))
}

/// Runs the selected boot mode. Both results are exit codes: `Err` only allows early returns with `?`.
fn run(clock: Clock, line: &str) -> Result<Exit, Exit> {
    let settings = Settings::parse(line).map_err(|bad| {
        error!("{}", bad);
        Exit::CommandLine
    })?;
    crate::log::set_level(settings.level);
    info!(
        "ostrakon {} for {}: counter {} MHz, core {} KiB, store {} KiB, stack {} KiB",
        env!("CARGO_PKG_VERSION"),
        settings.name,
        clock.counter_per_ms() / 1_000,
        host::CORE_BYTES / 1024,
        store::BYTES / 1024,
        boot::STACK_BYTES / 1024
    );

    // SAFETY: these are the board's virtio slots. They stay mapped, and are scanned only here, once.
    let mut devices = unsafe { Devices::find(SLOTS_AT, SLOT_BYTES, SLOTS) };
    let entropy = devices.rng.take().and_then(Entropy::start);
    let mut entropy = entropy.ok_or_else(|| missing_device("source of entropy"))?;

    if let Some(first) = settings.conformance {
        let seed = u64::from_le_bytes(random_bytes(&mut entropy)?);
        return conformance::run(clock, devices, first, seed, settings.write_time_max);
    }
    if let Some(quorum_count) = settings.format {
        return format::run(devices.disk, quorum_count, &mut entropy);
    }

    let boot = BootId(random_bytes(&mut entropy)?);
    let machine = assemble(clock, &settings, boot, devices, entropy)?;
    host::run(machine, &settings, |config| {
        apply_settings(config, &settings, boot)
    })
}

/// Initializes the devices and builds the kit.
// Not inlined, so that its temporaries do not stay on the stack while the node runs.
#[inline(never)]
fn assemble(
    clock: Clock,
    settings: &Settings,
    boot: BootId,
    devices: Devices,
    mut entropy: Entropy,
) -> Result<&'static mut Machine, Exit> {
    let disk = Disk::new(
        devices.disk.ok_or_else(|| missing_device("disk"))?,
        REQUESTS.take(),
    )
    .map_err(report)?;
    info!("disk of {} blocks", disk.blocks());

    let nic = devices
        .net
        .and_then(Nic::start)
        .ok_or_else(|| missing_device("network card"))?;
    let seed = random_bytes(&mut entropy)?;
    let sockets = host::SOCKET_MEMORY.take();
    let network = settings
        .net
        .network(nic, clock.now(), seed, sockets)
        .map_err(report)?;

    // From here on, the watchdog resets the machine if the main loop hangs.
    let watchdog = settings
        .watchdog
        .map(|timeout| Watchdog::start(clock.now(), timeout).ok_or_else(|| missing_device("watchdog")))
        .transpose()?;
    let host = Host {
        clock,
        entropy,
        control: Control::start(),
        fencer: Fencer::new(settings.host, boot, settings.fence_time_max),
        watchdog,
        jobs: heapless::Deque::new(),
    };
    Ok(MACHINE.init(Kit::new(clock, disk, host, network)))
}

fn missing_device(device: &str) -> Exit {
    error!(
        "this machine has no {}, or that device failed to initialize",
        device
    );
    Exit::NoDevice
}

/// Logs an error of the kit, and returns its exit code.
fn report(error: Error) -> Exit {
    error!("{}", error);
    error.into()
}

fn random_bytes<const BYTES: usize>(entropy: &mut Entropy) -> Result<[u8; BYTES], Exit> {
    entropy.draw().ok_or_else(|| missing_device("source of entropy"))
}

fn apply_settings(config: &mut Config, settings: &Settings, boot: BootId) {
    config.host = settings.host;
    config.boot = boot;
    config.write_time_max = settings.write_time_max;
    config.silence_max = settings.silence_max;
    config.recovery_time = settings.recovery_time;
    // The store needs the faster checksum, and this machine has enough memory for its table.
    config.checksum = checksum::portable;

    if let Some(voter) = &mut config.voter {
        (voter.can_fence, voter.lease) = match settings.fence {
            FenceMode::Line => (true, None),
            FenceMode::Lease(time) => (false, Some(time)),
        };
        // A successor must wait for the watchdog timeout in addition to the lease.
        voter.linger = settings.watchdog.unwrap_or(Duration::ZERO);
        voter.fence_time_max = settings.fence_time_max;
    }
}
