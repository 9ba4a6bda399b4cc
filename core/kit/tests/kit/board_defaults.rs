//! A board with only the methods that the guide shows, so that all others have their defaults.

use std::borrow::Borrow;

use ostrakon_core::{
    Config, Duration, Event, FenceOutcome, FenceParam, FenceRequest, Instant, Leadership, Remains,
};
use ostrakon_fakes::{MockBoard, RamDisk, VirtualClock};
use ostrakon_kit::{Board, Error, Kit};

/// Declares neither a watchdog nor an immediate fence.
pub(crate) struct GuideBoard(pub(crate) MockBoard);

impl Board for GuideBoard {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        self.0.random(bytes)
    }

    fn fence_param(&self) -> FenceParam {
        self.0.param
    }

    fn fence(&mut self, _: Instant, request: &FenceRequest) -> Option<FenceOutcome> {
        self.0.fenced.push(request.victim.fence_param);
        Some(FenceOutcome::Done)
    }

    fn follow(&mut self, now: Instant, leadership: Leadership) -> Option<Remains> {
        self.0.follow(now, leadership)
    }

    fn tell(&mut self, event: &Event) {
        self.0.tell(event);
    }
}

impl Borrow<MockBoard> for GuideBoard {
    fn borrow(&self) -> &MockBoard {
        &self.0
    }
}

#[test]
fn lease_is_refused() {
    let medium = RamDisk::formatted(&VirtualClock::default(), 0);
    let board = GuideBoard(MockBoard::new(1, 1));
    let mut kit = Kit::new(medium.time.clone(), medium.disk(64), board, ());
    let lease = |config: &mut Config| config.voter.as_mut().unwrap().lease = Some(Duration::from_secs(3));

    let error = kit.start_elector(&mut Box::new_uninit(), lease).err();
    assert_eq!(error, Some(Error::Lease));
}
