//! Presents the serial link either as it is, or as a network that may have other hosts. Its `listen` can
//! fail, and it counts how connections end.

use ostrakon_core::{Closed, ConnId, Instant, NetRequest, NetSink};
use ostrakon_kit::{LinkState, Network};

use super::hardware::Hardware;

pub(super) struct Cable<'a, N> {
    pub(super) hardware: Hardware<'a>,
    pub(super) link: N,
    pub(super) is_networked: bool,
}

impl<N: Network> Network for Cable<'_, N> {
    fn restart(&mut self, seed: u64) {
        self.link.restart(seed);
    }

    fn request(&mut self, request: NetRequest) -> Result<(), Closed> {
        let board = &mut self.hardware.chassis().boards[self.hardware.board];
        match request {
            NetRequest::Listen(_) if board.cannot_listen => return Err(Closed),
            NetRequest::Close(_) => board.closes += 1,
            _ => {}
        }
        self.link.request(request)
    }

    fn abort_connection(&mut self, conn: ConnId) {
        self.hardware.chassis().boards[self.hardware.board].aborts += 1;
        self.link.abort_connection(conn);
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
