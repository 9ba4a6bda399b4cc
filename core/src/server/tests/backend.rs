//! What the server tells its backend.

extern crate std;

use core::cell::Cell;
use std::boxed::Box;
use std::rc::Rc;

use super::recovery::with_lost_records;
use crate::server::stream::{Backend, BadFrame, FrameBuffer, IsMounted, Phase, Seat, Site, Transfer};
use crate::testing::rid;
use crate::testing::sessions::Counter;
use crate::{DiskOutcome, Duration, Instant, Rid};

/// Records whether this client was ever reported as gone. The store then deletes its keys.
struct DepartureRecorder(Rid, Rc<Cell<bool>>);

impl Backend for DepartureRecorder {
    fn poll(&mut self, _: Instant, is_mounted: Option<IsMounted<'_>>) -> Phase {
        if is_mounted.is_some_and(|is_mounted| !is_mounted(self.0)) {
            self.1.set(true);
        }
        Phase::Running
    }
    fn start(&mut self, _: &Site) {}
    fn expect_late_writes(&mut self, _: Instant) {}
    fn handle_membership(&mut self, _: crate::server::stream::Membership) {}
    fn stop(&mut self) {}
    fn next_deadline(&self) -> Option<Instant> {
        None
    }
    fn take(&mut self, _: Seat, _: Rid, _: &[u8]) -> Result<(), BadFrame> {
        Err(BadFrame)
    }
    fn end_stream(&mut self, _: Seat) {}
    fn client_gone(&mut self) {}
    fn choose_seat(&mut self, _: &mut dyn FnMut(Seat) -> bool) -> Option<Seat> {
        None
    }
    fn give(&mut self, _: &mut FrameBuffer) -> Option<usize> {
        None
    }
    fn poll_disk(&mut self, _: Instant, _: &mut [u8]) -> Option<Transfer> {
        None
    }
    fn handle_disk(&mut self, _: Instant, _: u8, _: DiskOutcome<'_>) {}
}

#[test]
fn client_with_lost_record_is_reported_departed_only_after_recovery_time() {
    for returns in [true, false] {
        let mut world = with_lost_records();
        let is_gone = Rc::new(Cell::new(false));
        let service = Counter {
            backend: Some(Box::new(DepartureRecorder(rid(2), Rc::clone(&is_gone)))),
            ..Counter::default()
        };
        world.serve_with(0, 2, service);
        world.pass(Duration::from_secs(2));
        world.hosts[2].frozen = !returns;
        world.pass(world.nodes[0].config.recovery_time + Duration::from_secs(2));
        assert_eq!(is_gone.get(), !returns);
    }
}
