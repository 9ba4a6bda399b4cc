//! Size probe for a mount (a node with a network) on the Rust kit. It is never run: `ostrakon-size`
//! measures the code reachable from its two entry points, and the sizes of its two statics.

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
/// A plain client never leads, so it needs no slots.
#[cfg(not(feature = "voter"))]
type Slots = ();

/// `Ends` is the mount's service: the store's endpoints, or nothing.
type Node = Mount<Slots, Ends>;

/// This symbol's size is the total static RAM: the mount, the kit, and the network, store and disk buffers.
#[unsafe(no_mangle)]
pub static OSTRAKON_PROBE_RAM: [u8; size_of::<(Node, Controller<Net>, network::Buffers, ServiceMemory)>()
    + BLOCK_BYTES] = [0; _];

/// This symbol's size is that of the mount.
#[unsafe(no_mangle)]
pub static OSTRAKON_PROBE_MOUNT: [u8; size_of::<Node>()] = [0; _];

/// Entry point for measuring startup.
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

/// Entry point for measuring the event loop.
#[cfg(not(feature = "store"))]
#[unsafe(no_mangle)]
#[inline(never)]
pub fn ostrakon_probe_loop(kit: &mut Controller<Net>, mount: &mut Node) -> Result<Unmounted, Error> {
    kit.run_mount(mount)
}

/// Entry point for measuring the event loop, with the application's store calls between iterations.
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
        kit.wait(mount, deadline);
        store::serve(user, mount.service());
    }
}
