//! The part of core that runs on a host.

use super::Host;
use crate::{Ballot, ConnId, DiskOutcome, FenceOutcome, Instant, IoId, Memory, Mount, Platform, Service};

/// A whole mount, or some of its state machines. A node that never fences, or has no network,
/// keeps the default methods for that.
pub trait Node {
    /// Polls the node, and gives its requests to the host. Returns whether its state machines have
    /// input for each other, so that it needs another turn.
    fn turn(&mut self, host: &mut Host) -> bool;
    fn deadline(&mut self, now: Instant) -> Option<Instant>;
    fn io_ended(&mut self, now: Instant, id: IoId, outcome: DiskOutcome<'_>);
    fn fence_ended(&mut self, _now: Instant, _victim: Ballot, _outcome: FenceOutcome) {}
    /// A connection comes in. It is `local` if it comes from the node's own client.
    fn accept(&mut self, _now: Instant, _local: bool) -> Option<ConnId> {
        None
    }
    fn connected(&mut self, _now: Instant, _conn: ConnId) {}
    fn closed(&mut self, _now: Instant, _conn: ConnId) {}
    /// Returns how many bytes the node consumed.
    fn receive(&mut self, _now: Instant, _conn: ConnId, _bytes: &mut [u8]) -> usize {
        0
    }
}

impl<M: Memory, S: Service> Node for Mount<M, S> {
    fn turn(&mut self, host: &mut Host) -> bool {
        if host.ignores_net {
            self.poll(host.now());
            while self.poll_net(host.now()).is_some() {}
        }
        let ended = Mount::turn(self, host).is_some();
        assert!(!ended || self.next_deadline().is_none());
        // A mount must ask for its next turn through its deadline.
        false
    }
    fn deadline(&mut self, _now: Instant) -> Option<Instant> {
        self.next_deadline()
    }
    fn io_ended(&mut self, now: Instant, id: IoId, outcome: DiskOutcome<'_>) {
        self.handle_disk(now, id, outcome);
    }
    fn fence_ended(&mut self, now: Instant, victim: Ballot, outcome: FenceOutcome) {
        self.handle_fence(now, victim, outcome);
    }
    fn accept(&mut self, now: Instant, local: bool) -> Option<ConnId> {
        assert!(!local, "a mount hides its local connection from the platform");
        self.handle_accept(now)
    }
    fn connected(&mut self, now: Instant, conn: ConnId) {
        self.handle_connected(now, conn);
    }
    fn closed(&mut self, now: Instant, conn: ConnId) {
        self.handle_closed(now, conn);
    }
    fn receive(&mut self, now: Instant, conn: ConnId, bytes: &mut [u8]) -> usize {
        self.handle_bytes(now, conn, bytes)
    }
}
