//! A bare-metal node's static IP configuration, and the construction of the kit's TCP network from that
//! configuration and a NIC.

use core::net::Ipv4Addr;

use ostrakon_core::{Duration, Instant};
use ostrakon_kit::Error;
use ostrakon_kit::tcp::{Ethernet, Tcp, TcpMemory};

use crate::Nic;

/// Network configuration of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NetConfig {
    /// Address of the node.
    pub ip: Ipv4Addr,
    /// Length of the network prefix.
    pub prefix: u8,
    /// Gateway to other networks.
    pub gateway: Ipv4Addr,
    /// How long the link may stay down before the network counts as lost.
    pub down_time_max: Duration,
}

impl NetConfig {
    /// The addresses of QEMU's user network.
    pub const QEMU: Self = Self {
        ip: Ipv4Addr::new(10, 0, 2, 15),
        prefix: 24,
        gateway: Ipv4Addr::new(10, 0, 2, 2),
        down_time_max: Duration::from_secs(20),
    };

    /// Builds the kit's network on `nic`, with link monitoring. `seed` must be random.
    ///
    /// # Errors
    /// If an address is wrong.
    // Not inlined, so that its temporaries do not stay on the stack while the node runs.
    #[inline(never)]
    pub fn network<const SOCKETS: usize>(
        &self,
        mut nic: Nic,
        now: Instant,
        seed: [u8; 8],
        memory: &'static mut TcpMemory<SOCKETS>,
    ) -> Result<Tcp<Nic, SOCKETS>, Error> {
        let addresses = Ethernet::new(nic.address(), self.ip, self.prefix, Some(self.gateway));
        let interface = addresses.interface(&mut nic, now, u64::from_le_bytes(seed))?;
        let mut network = Tcp::new(nic, interface, memory, Nic::is_up);
        network.set_down_time_max(self.down_time_max);
        Ok(network)
    }
}
