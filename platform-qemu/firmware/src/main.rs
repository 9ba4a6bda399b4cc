//! An example of ostrakon in the firmware of a small RISC-V board: QEMU's `virt` with one 32-bit
//! core (riscv32imac).
//!
//! With a `server=` argument the board is a voter, which serves when elected. Otherwise it is only a
//! client of the leader. It uses TCP if it has a NIC, or else a serial link to one other board.
//! `cargo xtask firmware` runs both.

#![no_std]
#![no_main]
#![warn(missing_docs, unreachable_pub, rust_2018_idioms)]
#![warn(clippy::undocumented_unsafe_blocks, clippy::missing_safety_doc)]

mod settings;

use ostrakon_devices::{Devices, Entropy, Exit, Nic};
use ostrakon_firmware::controller::{Controller, Identity};
use ostrakon_firmware::{board, line, uart};
use ostrakon_kit::link::{Link, LinkMemory};
use ostrakon_kit::tcp::TcpMemory;
use ostrakon_kit::{BootId, FixedMemory, Instant, Mount, Network, NoService, Unmounted};
use static_cell::{ConstStaticCell, StaticCell};

use settings::Settings;

/// The node, sized for eight clients and four unauthenticated connections.
static MOUNT: StaticCell<Mount<FixedMemory<8, 12>, NoService>> = StaticCell::new();
/// TCP sockets: one for each connection, some that listen, and some that linger.
static SOCKETS: ConstStaticCell<TcpMemory<24>> = ConstStaticCell::new(TcpMemory::EMPTY);
static LINK: ConstStaticCell<LinkMemory> = ConstStaticCell::new(LinkMemory::EMPTY);

#[riscv_rt::entry]
fn main(_hart: usize, device_tree: usize) -> ! {
    // SAFETY: QEMU passes the address of its device tree, which is never written.
    let args = unsafe { board::command_line(device_tree) };
    board::exit_or_reset(args.and_then(Settings::parse).and_then(start))
}

/// Initializes the devices, selects the network and runs the node.
fn start(settings: Settings) -> Result<Unmounted, Exit> {
    let mut devices = board::start();
    let mut entropy = devices
        .rng
        .take()
        .and_then(Entropy::start)
        .ok_or(Exit::NoDevice)?;

    if let Some(nic) = devices.net.take().and_then(Nic::start) {
        let seed = entropy.draw().ok_or(Exit::NoDevice)?;
        let network = settings.net.network(nic, Instant(0), seed, SOCKETS.take());
        run(&settings, devices, entropy, network.map_err(board::report)?)
    } else {
        let port = board::second_serial_port().ok_or(Exit::NoDevice)?;
        let network = Link::new(port, uart::BITS_PER_SECOND, LINK.take());
        run(&settings, devices, entropy, network.map_err(board::report)?)
    }
}

/// Runs the node until it stops or a device fails.
fn run(
    settings: &Settings,
    devices: Devices,
    mut entropy: Entropy,
    network: impl Network,
) -> Result<Unmounted, Exit> {
    let boot = BootId(entropy.draw().ok_or(Exit::NoDevice)?);
    let identity = Identity::Address(settings.server);
    let mut kit = Controller::kit(devices, entropy, identity, settings.fence_time_max, network)?;

    let mount = kit.start_mount(MOUNT.uninit(), settings.server, |config| {
        config.boot = boot;
        settings.adjust(config);
        NoService
    });
    let mount = mount.map_err(board::report)?;

    line::write_line(format_args!("hello {} {}", mount.rid(), settings.name));
    kit.run_mount(mount).map_err(board::report)
}
