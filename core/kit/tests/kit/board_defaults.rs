//! A board with only the methods that the guide shows, so that all others have their defaults.

use ostrakon_core::*;
use ostrakon_fakes::{MockBoard, RamDisk, VirtualClock};
use ostrakon_kit::{BlockingDisk, Board, Error, Kit};

struct GuideBoard(MockBoard);

impl Board for GuideBoard {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        self.0.random(bytes)
    }

    fn fence_param(&self) -> FenceParam {
        self.0.param
    }

    fn fence(&mut self, _: Instant, request: &FenceRequest) -> Option<FenceOutcome> {
        self.0.fenced.push(request.victim.fence_param);
        None
    }

    fn follow(&mut self, now: Instant, leadership: Leadership) -> Option<Remains> {
        self.0.follow(now, leadership)
    }
}

fn kit<B: Board>(medium: &RamDisk, board: B) -> Kit<VirtualClock, BlockingDisk<'static, RamDisk>, B> {
    Kit::new(medium.time.clone(), medium.disk(64), board, ())
}

#[test]
fn lease_is_refused() {
    let medium = RamDisk::formatted(&VirtualClock::default(), 0);
    let mut kit = kit(&medium, GuideBoard(MockBoard::new(1, 1)));
    let lease = |config: &mut Config| config.voter.as_mut().unwrap().lease = Some(Duration::from_secs(3));

    let error = kit.start_elector(&mut Box::new_uninit(), lease).err();
    assert_eq!(error, Some(Error::Lease));
}
