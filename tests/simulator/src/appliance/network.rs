//! Presents the serial link either as it is, or as a network that may have other hosts.

use ostrakon_core::platform::net::NetSink;
use ostrakon_core::{Closed, ConnId, Instant, NetRequest};
use ostrakon_kit::{LinkState, Network};

pub(super) struct Cable<N> {
    pub(super) link: N,
    pub(super) is_networked: bool,
}

impl<N: Network> Network for Cable<N> {
    fn restart(&mut self, seed: u64) {
        self.link.restart(seed);
    }

    fn request(&mut self, request: NetRequest) -> Result<(), Closed> {
        self.link.request(request)
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        self.link.message_buffer()
    }

    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        self.link.send(conn, length)
    }

    fn has_room(&mut self, conn: ConnId) -> bool {
        self.link.has_room(conn)
    }

    fn flush(&mut self, now: Instant) -> Option<Instant> {
        self.link.flush(now)
    }

    fn receive(&mut self, now: Instant, sink: &mut impl NetSink) {
        self.link.receive(now, sink);
    }

    fn cut_since(&self) -> Option<Instant> {
        self.link.cut_since()
    }

    fn link_state(&self) -> Option<LinkState> {
        self.link.link_state()
    }

    fn is_point_to_point(&self) -> bool {
        !self.is_networked && self.link.is_point_to_point()
    }
}
