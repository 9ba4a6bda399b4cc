//! The probe for firmware in Rust: one mount, its buffers, and the loop on a board.

use core::mem::MaybeUninit;

use ostrakon_core::bounds::{BLOCK_BYTES, MESSAGE_BYTES_MAX};
use ostrakon_core::format::ids::Ballot;
use ostrakon_core::mount::{Leadership, Mount, Platform, Remains};
use ostrakon_core::platform::checksum;
use ostrakon_core::platform::config::Config;
use ostrakon_core::platform::disk::{DiskOutcome, DiskRequest};
use ostrakon_core::platform::event::Event;
use ostrakon_core::platform::fence::{FenceOutcome, FenceRequest};
use ostrakon_core::platform::net::{Closed, ConnId, NetRequest};
use ostrakon_core::platform::time::Instant;
use ostrakon_core::server::Memory;
use ostrakon_core::server::service::Service;
use ostrakon_core::session::handshake::SEED_BYTES;

#[cfg(feature = "store")]
use crate::store::{self, Ends};
#[cfg(not(feature = "store"))]
use ostrakon_core::server::service::NoService as Ends;

/// Slots for eight clients and four unauthenticated connections.
#[cfg(feature = "voter")]
type Slots = ostrakon_core::server::FixedMemory<8, 12>;
/// A plain client serves nobody.
#[cfg(not(feature = "voter"))]
type Slots = ();

/// Input of the board.
pub enum Input<'a> {
    /// A disk request ended.
    Disk(ostrakon_core::platform::disk::IoId, DiskOutcome<'a>),
    /// A connection came in.
    Accept,
    /// A connection is established.
    Connected(ConnId),
    /// A connection is gone.
    Closed(ConnId),
    /// Bytes came in.
    Bytes(ConnId, &'a mut [u8]),
    /// A fence was answered.
    Fenced(Ballot, FenceOutcome),
    /// The user wants to leave.
    Unmount,
}

/// An invented board, behind a trait object, so that none of it is measured.
pub trait Board {
    /// The configuration and the seed.
    fn config(&self) -> (Config, [u8; SEED_BYTES]);
    /// The clock.
    fn now(&self) -> Instant;
    /// The next input and its time, waiting until `deadline` at most. Bytes that the disk read are
    /// in `block`.
    fn input<'a>(
        &'a mut self,
        deadline: Option<Instant>,
        block: &'a mut [u8],
    ) -> (Instant, Option<Input<'a>>);
    /// Receives a connection's name, and the number of bytes consumed.
    fn took(&mut self, conn: Option<ConnId>, bytes: usize);
    /// Prints.
    fn tell(&mut self, event: &Event);
    /// The network.
    fn net(&mut self, request: NetRequest) -> Result<(), Closed>;
    /// Sends.
    fn send(&mut self, conn: ConnId, message: &[u8]) -> Result<(), Closed>;
    /// Starts or stops acting as leader, and says what is left.
    fn follow(&mut self, leadership: Leadership) -> Option<Remains>;
    /// Fences.
    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome>;
    /// Starts a transfer.
    fn disk(&mut self, request: DiskRequest, buffer: &mut [u8]);
    /// Whether the one buffer is free.
    fn disk_is_idle(&self) -> bool;
    /// Whether a connection can take a frame.
    #[cfg(feature = "store")]
    fn has_room(&mut self, conn: ConnId) -> bool;
    /// The user of the store.
    #[cfg(feature = "store")]
    fn user(&mut self) -> &mut dyn store::User;
}

/// Memory of one mount, all buffers counted.
pub struct Firmware {
    mount: Mount<Slots, Ends>,
    block: [u8; BLOCK_BYTES],
    message: [u8; MESSAGE_BYTES_MAX],
    #[cfg(feature = "store")]
    _room: store::Room,
}

/// As large as all RAM needed. `ostrakon-size` reads the length of this symbol.
#[unsafe(no_mangle)]
pub static OSTRAKON_PROBE_RAM: [u8; size_of::<Firmware>()] = [0; size_of::<Firmware>()];

/// As large as the mount.
#[unsafe(no_mangle)]
pub static OSTRAKON_PROBE_MOUNT: [u8; size_of::<Mount<Slots, Ends>>()] = [0; size_of::<Mount<Slots, Ends>>()];

/// Begins a mount.
#[unsafe(no_mangle)]
#[inline(never)]
pub fn ostrakon_probe_start(platform: &mut dyn Board, place: &mut MaybeUninit<Mount<Slots, Ends>>) {
    let (mut config, seed) = platform.config();
    config.transfer_blocks = 1;
    config.checksum = checksum::compact;
    if cfg!(not(feature = "voter")) {
        config = Config {
            checksum: checksum::compact,
            transfer_blocks: 1,
            ..Config::client(config.rid)
        };
    }
    let now = platform.now();
    #[cfg(feature = "store")]
    let ends = store::ends(platform.user());
    #[cfg(not(feature = "store"))]
    let ends = Ends;
    Mount::new_in(place, now, config, seed, ends);
}

/// The loop.
#[unsafe(no_mangle)]
#[inline(never)]
pub fn ostrakon_probe_loop(board: &mut dyn Board, firmware: &mut Firmware) {
    let Firmware {
        mount,
        block,
        message,
        ..
    } = firmware;
    let mut port = Port {
        board,
        block,
        message,
    };
    #[cfg(not(feature = "store"))]
    mount.run(&mut port);
    #[cfg(feature = "store")]
    while mount.turn(&mut port).is_none() {
        let deadline = mount.next_deadline();
        port.wait(mount, deadline);
        store::serve(port.board.user(), mount.service());
    }
}

/// The platform: a board and its two buffers.
struct Port<'a> {
    board: &'a mut dyn Board,
    block: &'a mut [u8; BLOCK_BYTES],
    message: &'a mut [u8; MESSAGE_BYTES_MAX],
}

impl Platform for Port<'_> {
    fn now(&self) -> Instant {
        self.board.now()
    }

    fn wait<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>, deadline: Option<Instant>) {
        let mut taken = None;
        let (now, input) = self.board.input(deadline, self.block);
        match input {
            Some(Input::Disk(id, outcome)) => mount.handle_disk(now, id, outcome),
            Some(Input::Accept) => taken = Some((mount.handle_accept(now), 0)),
            Some(Input::Connected(conn)) => mount.handle_connected(now, conn),
            Some(Input::Closed(conn)) => mount.handle_closed(now, conn),
            Some(Input::Bytes(conn, bytes)) => {
                taken = Some((Some(conn), mount.handle_bytes(now, conn, bytes)))
            }
            Some(Input::Fenced(victim, outcome)) => mount.handle_fence(now, victim, outcome),
            Some(Input::Unmount) => mount.unmount(now),
            None => {}
        }
        if let Some((conn, bytes)) = taken {
            self.board.took(conn, bytes);
        }
    }

    fn follow(&mut self, leadership: Leadership) -> Option<Remains> {
        self.board.follow(leadership)
    }

    fn tell(&mut self, event: Event) {
        self.board.tell(&event);
    }

    fn net(&mut self, request: NetRequest) -> Result<(), Closed> {
        self.board.net(request)
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        self.message
    }

    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        self.board.send(conn, &self.message[..length])
    }

    #[cfg(feature = "store")]
    fn has_room(&mut self, conn: ConnId) -> bool {
        self.board.has_room(conn)
    }

    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        self.board.fence(request)
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        self.board.disk_is_idle().then_some(&mut self.block[..])
    }

    fn disk(&mut self, request: DiskRequest) {
        self.board.disk(request, self.block);
    }
}
