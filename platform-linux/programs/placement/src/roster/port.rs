//! The ports that a standby announces, and what counts as reaching one.

use std::io::ErrorKind;
use std::net::SocketAddr;

use ostrakon_host::Part;

use super::{Role, Voter};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Port {
    pub(crate) addr: SocketAddr,
    has_listener: bool,
    pub(crate) is_for_clients: bool,
}

impl Port {
    /// Evaluates a connection attempt. Without a listener, a refusal is the best possible answer.
    pub(crate) fn is_reached(self, result: Result<(), ErrorKind>) -> bool {
        result.is_ok() || (!self.has_listener && result == Err(ErrorKind::ConnectionRefused))
    }
}

impl Voter {
    /// Whether a network may lie between this voter and `peer`.
    pub(crate) const fn is_remote_from(&self, peer: SocketAddr) -> bool {
        !(self.addr.ip().is_loopback() && peer.ip().is_loopback())
    }

    /// The ports that `peer` would have to reach if this voter led. The server address comes first.
    pub(crate) fn ports_to_test(&self, peer: SocketAddr) -> impl Iterator<Item = Port> {
        let is_tested = self.role != Role::OnlyVotes && self.is_remote_from(peer);
        let addrs = if is_tested {
            [Some(self.addr), self.replication_addr]
        } else {
            [None, None]
        };
        addrs
            .into_iter()
            .zip([self.listens, true])
            .filter_map(|(addr, has_listener)| {
                Some(Port {
                    addr: addr?,
                    has_listener,
                    is_for_clients: false,
                })
            })
    }

    /// The gateway's port, if `peer` has one to compare it with. A failed gateway is reported as such.
    pub(crate) fn client_port_to_test(&self, peer: &Self) -> Option<Port> {
        let addr = self.client_addr?;
        (addr != peer.client_addr?
            && self.is_remote_from(peer.addr)
            && !self.impaired.contains_key(&Part::Gateway))
        .then_some(Port {
            addr,
            has_listener: true,
            is_for_clients: true,
        })
    }

    /// A firewall may admit only clients, so a closed port is a fault only if that of `peer` is open.
    pub(super) fn blocked_client_port(&self, peer: &Self) -> Option<Port> {
        let port = self.client_port_to_test(peer)?;
        (!*peer.client_ports.get(&port.addr)? && *self.client_ports.get(&peer.client_addr?)?).then_some(port)
    }
}
