//! The place of a node in its network.

use core::net::Ipv4Addr;

use ostrakon_core::{Duration, Instant};
use ostrakon_kit::Error;
use ostrakon_kit::tcp::{Ethernet, Tcp, TcpMemory};

use crate::Card;

/// Network configuration of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place {
    /// Address of the node.
    pub ip: Ipv4Addr,
    /// Length of the network prefix.
    pub prefix: u8,
    /// Gateway to other networks.
    pub gateway: Ipv4Addr,
    /// The network counts as lost after the card has not worked for this long.
    pub cut_max: Duration,
}

impl Place {
    /// The addresses of QEMU's user network.
    pub const QEMU: Self = Self {
        ip: Ipv4Addr::new(10, 0, 2, 15),
        prefix: 24,
        gateway: Ipv4Addr::new(10, 0, 2, 2),
        cut_max: Duration::from_secs(20),
    };

    /// The kit's network on a card. `seed` must be random.
    ///
    /// # Errors
    /// If an address is wrong.
    // Not inlined, so that its temporary values are not on the stack of a mount.
    #[inline(never)]
    pub fn network<const SOCKETS: usize>(
        &self,
        mut card: Card,
        now: Instant,
        seed: [u8; 8],
        memory: &'static mut TcpMemory<SOCKETS>,
    ) -> Result<Tcp<Card, SOCKETS>, Error> {
        let addresses = Ethernet::new(card.address(), self.ip, self.prefix, Some(self.gateway));
        let interface = addresses.interface(&mut card, now, u64::from_le_bytes(seed))?;
        let mut network = Tcp::new(card, interface, memory);
        network.watch(Card::works, self.cut_max);
        Ok(network)
    }
}
