//! A server that its program can reach while an async loop borrows the whole mount.

use core::cell::RefCell;

use super::{Application, Server};
use crate::format::ids::Rid;
use crate::platform::disk::DiskOutcome;
use crate::platform::time::Instant;
use crate::server::stream::{
    Backend, BadFrame, FrameBuffer, IsMounted, Membership, Phase, Seat, Site, Transfer,
};

impl<A: Application, M: AsMut<[u8]>> Backend for &RefCell<Server<A, M>> {
    fn start(&mut self, site: &Site) {
        self.borrow_mut().start(site);
    }
    fn expect_late_writes(&mut self, until: Instant) {
        self.borrow_mut().expect_late_writes(until);
    }
    fn accepts(&self, frame: &[u8]) -> bool {
        self.borrow().accepts(frame)
    }
    fn is_unfit(&self) -> bool {
        self.borrow().is_unfit()
    }
    fn is_required(&self) -> bool {
        self.borrow().is_required()
    }
    fn finish(&mut self) -> bool {
        self.borrow_mut().finish()
    }
    fn stop(&mut self) {
        self.borrow_mut().stop();
    }
    fn poll(&mut self, now: Instant, is_mounted: Option<IsMounted<'_>>) -> Phase {
        self.borrow_mut().poll(now, is_mounted)
    }
    fn next_deadline(&self) -> Option<Instant> {
        self.borrow().next_deadline()
    }
    fn take(&mut self, seat: Seat, client: Rid, frame: &[u8]) -> Result<(), BadFrame> {
        self.borrow_mut().take(seat, client, frame)
    }
    fn end_stream(&mut self, seat: Seat) {
        self.borrow_mut().end_stream(seat);
    }
    fn client_gone(&mut self) {
        self.borrow_mut().client_gone();
    }
    fn handle_membership(&mut self, change: Membership) {
        self.borrow_mut().handle_membership(change);
    }
    fn choose_seat(&mut self, has_room: &mut dyn FnMut(Seat) -> bool) -> Option<Seat> {
        self.borrow_mut().choose_seat(has_room)
    }
    fn give(&mut self, frame: &mut FrameBuffer) -> Option<usize> {
        self.borrow_mut().give(frame)
    }
    fn poll_disk(&mut self, now: Instant, buffer: &mut [u8]) -> Option<Transfer> {
        self.borrow_mut().poll_disk(now, buffer)
    }
    fn handle_disk(&mut self, now: Instant, tag: u8, outcome: DiskOutcome<'_>) {
        self.borrow_mut().handle_disk(now, tag, outcome);
    }
}
