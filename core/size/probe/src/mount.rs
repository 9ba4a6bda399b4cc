//! The probe for firmware in Rust: one mount on the kit.

use core::mem::MaybeUninit;
use core::net::SocketAddr;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{Config, Mount, Unmounted};
use ostrakon_kit::Error;

use crate::hardware::{Controller, Hardware};
use crate::network::{self, Net};
#[cfg(feature = "store")]
use crate::store::{self, Ends, ServiceMemory, User};
#[cfg(not(feature = "store"))]
use ostrakon_core::NoService as Ends;

/// Without the store there is no further memory.
#[cfg(not(feature = "store"))]
type ServiceMemory = ();

/// Slots for eight clients and four unauthenticated connections.
#[cfg(feature = "voter")]
type Slots = ostrakon_core::FixedMemory<8, 12>;
/// A plain client serves nobody.
#[cfg(not(feature = "voter"))]
type Slots = ();

type Node = Mount<Slots, Ends>;

/// As large as all RAM needed. `ostrakon-size` reads the length of this symbol.
#[unsafe(no_mangle)]
pub static OSTRAKON_PROBE_RAM: [u8; size_of::<(Node, Controller<Net>, network::Buffers, ServiceMemory)>()
    + BLOCK_BYTES] = [0; _];

/// As large as the mount.
#[unsafe(no_mangle)]
pub static OSTRAKON_PROBE_MOUNT: [u8; size_of::<Node>()] = [0; _];

/// Begins a mount.
#[unsafe(no_mangle)]
#[inline(never)]
pub fn ostrakon_probe_start(
    hardware: Hardware,
    wire: network::Hardware,
    server_addr: Option<SocketAddr>,
    adjust: fn(&mut Config),
    #[cfg(feature = "store")] user: &mut dyn User,
    kit: &mut MaybeUninit<Controller<Net>>,
    place: &mut MaybeUninit<Node>,
) -> Result<(), Error> {
    let kit = kit.write(hardware.kit(wire.network()?)?);
    let started = kit.start_mount(place, server_addr, |config| {
        adjust(config);
        #[cfg(feature = "store")]
        return store::ends(user);
        #[cfg(not(feature = "store"))]
        Ends
    });
    started.map(drop)
}

/// The loop.
#[cfg(not(feature = "store"))]
#[unsafe(no_mangle)]
#[inline(never)]
pub fn ostrakon_probe_loop(kit: &mut Controller<Net>, mount: &mut Node) -> Result<Unmounted, Error> {
    kit.run_mount(mount)
}

/// The loop, with the work of the store's user between two turns.
#[cfg(feature = "store")]
#[unsafe(no_mangle)]
#[inline(never)]
pub fn ostrakon_probe_loop(
    kit: &mut Controller<Net>,
    mount: &mut Node,
    user: &mut dyn User,
) -> Result<Unmounted, Error> {
    loop {
        if let Some(outcome) = kit.turn_mount(mount) {
            return outcome;
        }
        let deadline = mount.next_deadline();
        ostrakon_core::Platform::wait(kit, mount, deadline);
        store::serve(user, mount.service());
    }
}
