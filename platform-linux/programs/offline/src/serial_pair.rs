//! Recognizes the volume of a firmware pair with a serial link. Its leader publishes a placeholder address,
//! which may belong to an unrelated machine in this host's network.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ostrakon_core::BootId;

use super::{Region, Volume};

/// What the kit's `Options::serial` publishes for the two slots.
const PLACEHOLDERS: [SocketAddr; 2] = [placeholder(1), placeholder(2)];

const fn placeholder(slot: u8) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, slot)), 7000)
}

impl Volume {
    /// A Linux voter may really have such an address. Unlike firmware, it also publishes a boot ID.
    #[doc(hidden)]
    pub fn has_serial_leader(&self) -> bool {
        let state = self.state();
        if state.server_addr.is_none_or(|addr| !PLACEHOLDERS.contains(&addr)) {
            return false;
        }

        let log = Region::read(self).live_entries(self.view().silent_up_to());
        let leader = state.server.and_then(|ballot| log.get(&ballot));
        leader.is_some_and(|entry| entry.boot == BootId::default())
    }
}
