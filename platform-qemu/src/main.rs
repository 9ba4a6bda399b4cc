//! ostrakon as a bare x86_64 image. It uses the same core as all platforms, without an operating
//! system, `std` or a heap.
//!
//! QEMU's `microvm` boots it by PVH.
//!
//! - [`machine`]: processor and board.
//! - [`virtio`], [`disk`]: the devices, and core's requests to the disk. The network is in
//!   `ostrakon-devices`.
//! - [`control`], [`fence`]: the control line, and fencing with it.
//! - [`command_line`]: the settings.
//! - [`host`]: core's trait `Platform`, and the loop around the mount.
//! - [`store`]: the key-value store, and its client.
//! - [`conformance`]: core's test of the disk, in place of a mount.
//! - [`format`]: a new volume, in place of a mount.
//! - [`log`]: messages for people.
//!
//! Only code that touches the machine is `unsafe`, and each place gives its reason.

#![no_std]
#![no_main]
#![warn(missing_docs, unreachable_pub, rust_2018_idioms)]
#![warn(clippy::undocumented_unsafe_blocks, clippy::missing_safety_doc)]

mod command_line;
mod conformance;
mod control;
mod disk;
mod fence;
mod format;
mod host;
mod log;
mod machine;
mod store;
mod virtio;

use core::net::SocketAddr;

use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_core::format::FenceParam;
use ostrakon_core::format::ids::{BootId, Rid};
use ostrakon_core::platform::config::{Config, VoterConfig};
use ostrakon_core::platform::time::Duration;
use ostrakon_core::session::handshake::SEED_BYTES;
use ostrakon_devices::{Card, Exit, Net, Plain, fill_random};

use crate::log::{error, info};
use command_line::{FenceMode, Settings};
use control::Control;
use disk::Disk;
use fence::Fencer;
use host::{Board, Host};
use machine::clock::Clock;
use machine::exit::exit;
use machine::watchdog::Watchdog;
use machine::{boot, interrupts, start_info};

const _: () = assert!(
    !ostrakon_core::safety::FOR_TESTS_ONLY,
    "core was built for the simulator (feature `rules-off`, or `--cfg ostrakon_sim`): no real device may meet it"
);

/// Random values, drawn once at the start.
#[derive(Clone, Copy)]
struct Drawn {
    rid: Rid,
    boot: BootId,
    seed: [u8; SEED_BYTES],
    net_seed: u64,
}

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
    let mut devices = virtio::find();
    let drawn = devices
        .rng
        .take()
        .and_then(draw)
        .ok_or_else(|| missing("source of entropy"))?;
    if let Some(first) = settings.conformance {
        let limit = settings.write_time_max;
        return conformance::run(clock, devices, first, drawn.net_seed, limit);
    }
    if let Some(quorum_count) = settings.format {
        return format::run(devices.disk, quorum_count, drawn);
    }
    let disk = devices
        .disk
        .and_then(|slot| Disk::start(slot, disk::Memory::take()))
        .ok_or_else(|| missing("disk"))?;
    let card = devices
        .net
        .and_then(Card::start)
        .ok_or_else(|| missing("network card"))?;
    if disk.is_read_only() {
        error!("the disk refuses writes: a shared disk is opened for reading and writing by everybody");
        return Err(Exit::NoDevice);
    }
    let mut control = Control::start();
    control.say(format_args!("hello {} {}", drawn.rid, settings.name));
    info!("mount {}, disk of {} blocks", drawn.rid, disk.blocks());

    let net = Net::start(
        clock.now(),
        card,
        &settings.place,
        drawn.net_seed,
        &host::SOCKET_ROOM,
    );
    let fencer = Fencer::new(settings.host, drawn.boot, settings.fence_time_max);
    let config = config(&settings, drawn);
    // From here on, the watchdog resets the machine if the main loop hangs.
    let watchdog = settings
        .watchdog
        .map(|timeout| Watchdog::start(clock.now(), timeout).ok_or_else(|| missing("watchdog")))
        .transpose()?;
    let mut board = Board {
        clock,
        disk,
        write_time_max: config.write_time_max,
        net,
        message: [0; MESSAGE_BYTES_MAX],
        control,
        fencer,
        watchdog,
        jobs: heapless::Deque::new(),
        ended: None,
    };
    Ok(Host::start(config, drawn.seed, &mut board).run())
}

fn missing(device: &str) -> Exit {
    error!("this machine has no {}, or it does not come up", device);
    Exit::NoDevice
}

fn draw(rng: Plain) -> Option<Drawn> {
    let mut bytes = [0; 32 + SEED_BYTES];
    if !fill_random(rng, &mut bytes) {
        return None;
    }
    let (words, _) = bytes.as_chunks::<8>();
    let (_, seed) = bytes.split_last_chunk::<SEED_BYTES>()?;
    let word = |index: usize| u64::from_le_bytes(words[index]);
    Some(Drawn {
        // A random number is 0 once in 2^64 times, and 0 is not a rid.
        rid: Rid::new(word(0))?,
        seed: *seed,
        net_seed: word(1),
        boot: BootId((u128::from(word(2)) << 64 | u128::from(word(3))).to_le_bytes()),
    })
}

fn config(settings: &Settings, drawn: Drawn) -> Config {
    let voter = settings.server.map(|addr| {
        let voter = VoterConfig::fencing(SocketAddr::V4(addr), FenceParam::default());
        let (can_fence, lease) = match settings.fence {
            FenceMode::Line => (true, None),
            FenceMode::Lease(time) => (false, Some(time)),
        };
        VoterConfig {
            can_fence,
            lease,
            // Others must also wait for the watchdog's time-out.
            linger: settings.watchdog.unwrap_or(Duration::ZERO),
            fence_time_max: settings.fence_time_max,
            ..voter
        }
    });
    Config {
        host: settings.host,
        boot: drawn.boot,
        voter,
        write_time_max: settings.write_time_max,
        transfer_blocks: disk::TRANSFER_BLOCKS as u32,
        silence_max: settings.silence_max,
        recovery_time: settings.recovery_time,
        ..Config::client(drawn.rid)
    }
}
