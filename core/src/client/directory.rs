//! What a client knows about who serves, and whether it has to read the super block again.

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
    /// `None` for the server of this mount.
    pub(super) addr: Option<SocketAddr>,
}

/// Chooses the server, from the mount's view of the super block.
pub(super) struct Directory {
    /// The own setting of a voter, and the server's for a plain client.
    pub(super) detection: Detection,
    /// When the election of this mount last shared a reading.
    pub(super) shared_at: Instant,
    /// The client has asked the mount for a reading of the super block.
    pub(super) awaits_reading: bool,
    /// The ballot of this mount's own server, while that serves.
    pub(super) local: Option<Ballot>,
}

impl Directory {
    pub(super) const fn new(now: Instant, detection: Detection) -> Self {
        Self {
            detection,
            shared_at: now,
            awaits_reading: false,
            local: None,
        }
    }

    /// Whether the election has just shared a reading, so that the client needs none of its own.
    pub(super) fn is_fresh(&self, now: Instant) -> bool {
        now.since(self.shared_at) <= self.detection.scale(RECONNECT_WAIT_MIN)
    }

    /// Asks for a reading, unless the election has just shared one.
    pub(super) fn refresh(&mut self, now: Instant) {
        self.awaits_reading |= !self.is_fresh(now);
    }

    /// The server that the mount `own` should connect to.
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
