//! What a client knows about who serves, and whether it has to read the super block again.

use core::net::SocketAddr;

use crate::bounds::RECONNECT_WAIT_MIN;
use crate::format::ids::{Ballot, Rid};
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

/// Knows the newest server, and never goes back to an older one.
pub(super) struct Directory {
    view: Option<SuperView>,
    /// When the election of this mount last shared a reading.
    pub(super) shared_at: Instant,
    /// The client has asked the mount for a reading of the super block.
    pub(super) awaits_reading: bool,
    /// The highest ballot that a super block named, or under which this mount served.
    newest: Option<Ballot>,
    local: Option<Ballot>,
}

impl Directory {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            view: None,
            shared_at: now,
            awaits_reading: false,
            newest: None,
            local: None,
        }
    }

    /// The newest reading of the super block.
    pub(super) const fn view(&self) -> Option<&SuperView> {
        self.view.as_ref()
    }

    /// Keeps a reading. Returns `false`, and ignores the reading, if a newer server is known.
    pub(super) fn adopt(&mut self, view: &SuperView) -> bool {
        if view.state.server < self.newest {
            return false;
        }
        self.newest = view.state.server;
        self.view = Some(*view);
        true
    }

    /// The ballot of this mount's own server, while that serves.
    pub(super) const fn local(&self) -> Option<Ballot> {
        self.local
    }

    pub(super) fn set_local(&mut self, server: Option<Ballot>) {
        self.local = server;
        self.newest = self.newest.max(server);
    }

    pub(super) fn has_successor(&self, server: Ballot) -> bool {
        Some(server) < self.newest
    }

    /// Whether the election has just shared a reading, so that the client needs none of its own.
    pub(super) fn is_fresh(&self, now: Instant) -> bool {
        self.view.is_some() && now.since(self.shared_at) <= RECONNECT_WAIT_MIN
    }

    /// Asks for a reading, unless the election has just shared one.
    pub(super) fn refresh(&mut self, now: Instant) {
        self.awaits_reading |= now.since(self.shared_at) > RECONNECT_WAIT_MIN;
    }

    /// The server that the mount `own` should connect to.
    pub(super) fn target(&self, own: Rid) -> Option<Target> {
        if let Some(server) = self.local {
            return Some(Target {
                conn: ConnId::LOCAL,
                server,
                addr: None,
            });
        }
        let view = self.view()?;
        let server = view.live_server().filter(|server| server.rid != own)?;
        let addr = view.state.server_addr?;
        (!self.has_successor(server)).then_some(Target {
            conn: ConnId::CLIENT,
            server,
            addr: Some(addr),
        })
    }
}
