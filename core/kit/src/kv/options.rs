//! The options passed to `Node::new`: which controller of the pair this is, its address, the call
//! timeout, and whether automatic formatting and maintenance are enabled.

use core::net::{IpAddr, Ipv4Addr, SocketAddr};

use ostrakon_core::Duration;

use super::Slot;
use super::engine::PickBackend;

/// The default call timeout: several times the default failover time.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The settings of a [`Node`](super::Node).
#[derive(Clone, Copy, Debug)]
#[must_use]
pub struct Options {
    pub(super) slot: Slot,
    pub(super) server_addr: SocketAddr,
    pub(super) timeout: Duration,
    pub(super) maintenance: Option<PickBackend>,
    pub(super) formats_blank: bool,
}

impl Options {
    /// For a controller with a serial link. The two controllers must have different slots.
    ///
    /// The pair publishes 10.0.0.1:7000 or 10.0.0.2:7000 as a placeholder. `ostrakon status` does not connect to
    /// firmware at these addresses, and reports `unknown` with the state on the disk. So give a pair with TCP
    /// another port.
    pub const fn serial(slot: Slot) -> Self {
        // The link ignores the address, but logs and `ostrakon status` show it.
        let host = if matches!(slot, Slot::First) { 1 } else { 2 };
        Self::tcp(
            slot,
            SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, host)), 7000),
        )
    }

    /// For a controller that listens at `server_addr` while it leads.
    pub const fn tcp(slot: Slot, server_addr: SocketAddr) -> Self {
        Self {
            slot,
            server_addr,
            timeout: TIMEOUT,
            maintenance: None,
            formats_blank: true,
        }
    }

    /// The address that this controller publishes while it leads.
    pub const fn server_addr(&self) -> SocketAddr {
        self.server_addr
    }

    /// Sets how long a call waits for a response. The default is 60 s.
    pub const fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Forbids automatic formatting, for a commissioned unit. On a blank disk, calls then fail with
    /// [`OpenError::Blank`](super::OpenError::Blank), or `Unfinished` after an interrupted format, and
    /// only [`Node::reformat`](super::Node::reformat) formats it. Use this on both controllers.
    pub const fn without_formatting(self) -> Self {
        Self {
            formats_blank: false,
            ..self
        }
    }

    /// Enables verification, repair and factory reset, and links in their code. The leader executes them,
    /// so set this on both controllers.
    pub const fn with_maintenance(self) -> Self {
        Self {
            maintenance: Some(|maintained| maintained),
            ..self
        }
    }
}
