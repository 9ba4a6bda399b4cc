//! Delays a clean shutdown until the peer can serve on its own, even without the witness.
//!
//! The resync source first finishes the resync. The host then announces its departure, and stays until
//! the peer has obtained its consent to run standalone (C5). Both waits are bounded.

use ostrakon_core::{Duration, Instant};

use super::Mirror;
use crate::report::{Degraded, Redundancy};
use crate::rules::Standing;

/// The longest wait for a resync. The systemd units' stop timeout is 60 s.
const RESYNC_TIME_MAX: Duration = Duration::from_secs(45);

/// How long to wait for a peer, which may have just started, to connect, and to open its replica.
const LINK_TIME: Duration = Duration::from_secs(2);
const OPEN_TIME: Duration = Duration::from_secs(8);

/// The longest wait for the peer to go standalone. It may first have to wait out a failed write.
const RELEASE_TIME_MAX: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, Debug)]
pub(super) enum Shutdown {
    NotRequested,
    FinishingResync { since: Instant, until: Instant },
    Announced { since: Instant },
}

impl Mirror {
    /// Requests a shutdown, and returns whether the node may unmount: a leader first finishes a resync.
    /// The platform repeats the call in each event loop iteration.
    pub fn request_shutdown(&mut self, now: Instant) -> bool {
        let (since, until) = match self.shutdown {
            Shutdown::NotRequested => (now, now + LINK_TIME),
            Shutdown::FinishingResync { since, until } => (since, until),
            Shutdown::Announced { .. } => return true,
        };

        let is_source = self.leader().is_some() || self.node.replica.is_standalone();
        // Stopping the source of an unfinished resync would leave no replica that can lead. So it waits
        // while the resync runs, or may be about to start.
        let until = if !is_source || self.node.is_peer_shutting_down() {
            now
        } else {
            match self.report(now).replicas {
                Redundancy::Resyncing(_) | Redundancy::One(Degraded::Resync) => now + LINK_TIME,
                Redundancy::One(Degraded::Peer) if self.node.peer_addr().is_some() => until,
                Redundancy::One(Degraded::PeerReplica) => until.max(since + OPEN_TIME),
                Redundancy::One(_) | Redundancy::Two => now,
            }
        };

        self.node.is_shutting_down = now >= until.min(since + RESYNC_TIME_MAX);
        self.shutdown = if self.node.is_shutting_down {
            Shutdown::Announced { since: now }
        } else {
            Shutdown::FinishingResync { since, until }
        };
        self.node.is_shutting_down
    }

    /// Whether the process should outlive its mount, because the peer is about to ask for consent (C5).
    pub fn is_needed_by_peer(&self, now: Instant) -> bool {
        let (Shutdown::Announced { since }, Some(peer)) = (self.shutdown, self.node.link.peer()) else {
            return false;
        };
        peer.header
            .is_some_and(|header| header.standing == Standing::Paired)
            && !peer.is_shutting_down
            && self.node.replica.header().is_some()
            && now.since(since) < RELEASE_TIME_MAX
    }
}
