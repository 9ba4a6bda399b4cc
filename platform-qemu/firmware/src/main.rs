//! An example of ostrakon in the firmware of a small RISC-V board: QEMU's `virt` with one 32-bit
//! core (riscv32imac).
//!
//! The board is a voter. It takes part in elections with the other mounts of the volume. It serves
//! when it is elected, and otherwise it is a client of the server. `cargo xtask firmware` runs it
//! beside Linux mounts on one disk.
//!
//! `docs/firmware/porting.md` says what a platform needs. In this example it is here:
//!
//! - this file: core's trait `Platform`, and the loop around the mount.
//! - the library of this package: the board, its disk and its serial line.
//! - [`settings`]: the words of the command line.
//! - `ostrakon-devices`, shared with the other bare image: the network card, and core's connections
//!   over smoltcp.

#![no_std]
#![no_main]
#![warn(missing_docs, unreachable_pub, rust_2018_idioms)]
#![warn(clippy::undocumented_unsafe_blocks, clippy::missing_safety_doc)]

mod settings;

use core::net::SocketAddr;

use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_core::platform::time::earliest;
use ostrakon_core::{
    Closed, ConnId, DiskRequest, Event, FenceOutcome, FenceRequest, FixedMemory, Instant, Leadership, Memory,
    Mount, NetRequest, NoService, Platform, Remains, Service,
};
use ostrakon_devices::{Card, Exit, Net, Room, TakeOnce, fill_random};
use ostrakon_firmware::board::{self, now};
use ostrakon_firmware::disk::Disk;
use ostrakon_firmware::line::{Line, Order};

use settings::Settings;

/// Room for eight clients, and for four connections that have not shown the key yet.
type Node = Mount<FixedMemory<8, 12>, NoService>;

/// TCP sockets: one for each connection, some that listen, and some that linger.
const SOCKETS: usize = 24;

static NODE: TakeOnce<Node> = TakeOnce::new();
static SOCKET_ROOM: Room<SOCKETS> = Room::new();

/// The devices and the serial line of the board.
struct Board {
    disk: Disk,
    net: Net<SOCKETS>,
    message: [u8; MESSAGE_BYTES_MAX],
    line: Line,
    /// Where this board serves.
    server_addr: Option<SocketAddr>,
}

#[riscv_rt::entry]
fn main(_hart: usize, device_tree: usize) -> ! {
    // SAFETY: QEMU passes the address of its device tree on, which lies above this program and is
    // never written.
    let words = unsafe { board::command_line(device_tree) };
    match words.and_then(Settings::parse).and_then(start) {
        Ok((node, mut board)) => run(node, &mut board),
        Err(exit) => board::end(exit),
    }
}

/// Takes the devices, and begins to mount.
fn start(settings: Settings) -> Result<(&'static mut Node, Board), Exit> {
    let devices = board::find_devices();
    let (mut rid, mut seed, mut boot, mut net_seed) = ([0; 8], [0; 32], [0; 16], [0; 8]);
    {
        let mut random = [0; 64];
        let rng = devices.rng.ok_or(Exit::NoDevice)?;
        if !fill_random(rng, &mut random) {
            return Err(Exit::NoDevice);
        }
        rid.copy_from_slice(&random[..8]);
        net_seed.copy_from_slice(&random[8..16]);
        boot.copy_from_slice(&random[16..32]);
        seed.copy_from_slice(&random[32..]);
    }
    let config = settings.config(u64::from_le_bytes(rid), boot)?;
    let disk = devices
        .disk
        .and_then(|slot| Disk::start(slot, config.write_time_max));
    let card = devices.net.and_then(Card::start).ok_or(Exit::NoDevice)?;
    let mut line = Line::start(settings.fence_time_max);
    line.say(format_args!("hello {} {}", config.rid, settings.name));
    let board = Board {
        disk: disk.ok_or(Exit::NoDevice)?,
        net: Net::start(
            now(),
            card,
            &settings.place,
            u64::from_le_bytes(net_seed),
            &SOCKET_ROOM,
        ),
        message: [0; MESSAGE_BYTES_MAX],
        line,
        server_addr: config.voter.as_ref().map(|voter| voter.server_addr),
    };
    let node = NODE.fill(|| Mount::new(now(), config, seed, FixedMemory::default(), NoService));
    Ok((node, board))
}

/// Drives the mount until it has ended, or until a device is lost.
fn run(node: &mut Node, board: &mut Board) -> ! {
    let mut deadline = Some(now());
    loop {
        board.wait(node, deadline);
        if let Some(how) = node.turn(board) {
            board::end_as(how);
        }
        if board.disk.is_lost(now()) {
            board::end(Exit::DiskLost);
        }
        if board.net.is_lost(now()) {
            board::end(Exit::NetworkLost);
        }
        deadline = node.next_deadline();
    }
}

impl Platform for Board {
    fn now(&self) -> Instant {
        now()
    }

    fn wait<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>, deadline: Option<Instant>) {
        self.net.flush(now());
        board::sleep_until(earliest(&[
            deadline,
            self.disk.next_deadline(),
            self.net.next_deadline(now()),
            self.line.next_deadline(),
        ]));
        self.disk.acknowledge();
        self.net.acknowledge();
        while let Some(order) = self.line.next_order() {
            match order {
                Order::Fenced(victim, outcome) => mount.handle_fence(now(), victim, outcome),
                Order::Unmount => mount.unmount(now()),
                Order::Force => mount.force(),
            }
        }
        self.disk
            .turn(|id, outcome| mount.handle_disk(now(), id, outcome));
        let mut scratch = [0; 2 * MESSAGE_BYTES_MAX];
        self.net.turn(now(), &mut scratch, mount);
    }

    /// An appliance would start and stop its work here. This example does nothing as leader, so it
    /// has nothing to stop.
    fn follow(&mut self, _leadership: Leadership) -> Option<Remains> {
        Some(Remains::Nothing)
    }

    fn tell(&mut self, event: Event) {
        self.line.tell(&event);
    }

    fn net(&mut self, request: NetRequest) -> Result<(), Closed> {
        self.net.request(request)
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        &mut self.message
    }

    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        self.net.transmit(conn, &self.message[..length])
    }

    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        if self.server_addr == Some(request.victim.addr) {
            // The victim is an earlier boot of this board. QEMU completes all disk requests before
            // a reset.
            return Some(FenceOutcome::Drained);
        }
        let asked = self.line.ask_for_fence(request);
        (!asked).then_some(FenceOutcome::Failed)
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        self.disk.buffer()
    }

    fn disk(&mut self, request: DiskRequest) {
        self.disk.submit(request);
    }
}
