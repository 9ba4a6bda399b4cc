//! Leader discovery: picks the server that the client connects to, and tracks whether the superblock,
//! which names that server, must be read again.

use core::net::SocketAddr;

use crate::bounds::RECONNECT_WAIT_MIN;
use crate::format::ids::{Ballot, Rid};
use crate::platform::detection::Detection;
use crate::platform::net::ConnId;
use crate::platform::time::Instant;
use crate::superblock::SuperView;

/// A server, and how to reach it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Target {
    pub(super) conn: ConnId,
    /// The ballot of the server.
    pub(super) server: Ballot,
    /// `None` for the server of this node.
    pub(super) addr: Option<SocketAddr>,
}

/// Chooses the server, from the node's view of the superblock.
pub(super) struct Discovery {
    /// The failure-detection time: a voter uses its own, and a plain client its server's.
    pub(super) detection: Detection,
    /// When the election of this node last shared a read.
    pub(super) shared_at: Instant,
    /// The client has asked `Mount` for a read of the superblock.
    pub(super) awaits_reading: bool,
    /// The ballot of this node's own server, while that serves.
    pub(super) local: Option<Ballot>,
}

impl Discovery {
    pub(super) const fn new(now: Instant, detection: Detection) -> Self {
        Self {
            detection,
            shared_at: now,
            awaits_reading: false,
            local: None,
        }
    }

    /// Whether the election has just shared a read, so that the client needs none of its own.
    pub(super) fn is_fresh(&self, now: Instant) -> bool {
        now.since(self.shared_at) <= self.detection.scale(RECONNECT_WAIT_MIN)
    }

    /// Asks for a read, unless the election has just shared one.
    pub(super) fn refresh(&mut self, now: Instant) {
        self.awaits_reading |= !self.is_fresh(now);
    }

    /// The server that the node `own` should connect to.
    pub(super) fn target(&self, view: &SuperView, own: Rid) -> Option<Target> {
        if let Some(server) = self.local {
            return Some(Target {
                conn: ConnId::LOCAL,
                server,
                addr: None,
            });
        }

        let server = view.live_server().filter(|server| server.rid != own)?;
        let addr = view.state.server_addr?;
        Some(Target {
            conn: ConnId::CLIENT,
            server,
            addr: Some(addr),
        })
    }
}
