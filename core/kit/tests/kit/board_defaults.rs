//! A board with only the methods that the guide shows, so that all others have their defaults.

use ostrakon_core::*;
use ostrakon_fakes::{MockBoard, RamDisk, VirtualClock};
use ostrakon_kit::{BlockingDisk, Board, Clock, Error, Kit};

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

/// Runs a new elector until it requests a fence, and returns how long that took.
fn time_to_fence<B: Board>(medium: &RamDisk, board: B, has_fenced: fn(&mut B) -> bool) -> Duration {
    let began = medium.time.now();
    let mut kit = kit(medium, board);
    let mut place = Box::new_uninit();
    let elector = kit.start_elector(&mut place, |_| {}).unwrap();

    while !has_fenced(kit.board()) {
        assert!(medium.time.now().since(began) < Duration::from_secs(40));
        medium.time.advance(Duration::from_millis(2));
        assert!(kit.poll_elector(elector).is_continue());
    }
    medium.time.now().since(began)
}

#[test]
fn successor_waits_out_the_attempt_of_a_dead_candidate() {
    let medium = RamDisk::formatted(&VirtualClock::default(), 0);
    let guide_board = |number| GuideBoard(MockBoard::new(number, number.into()));
    let has_fenced = |board: &mut GuideBoard| !board.0.fenced.is_empty();
    time_to_fence(&medium, guide_board(1), |board| board.0.leads);

    // A dead leader has no attempt running.
    assert!(time_to_fence(&medium, guide_board(2), has_fenced) < Duration::from_secs(8));
    let after_dead_candidate = medium.bytes.borrow().clone();
    assert!(time_to_fence(&medium, guide_board(3), has_fenced) > Duration::from_secs(30));

    medium.bytes.replace(after_dead_candidate);
    let immediate = time_to_fence(&medium, MockBoard::new(3, 3), |board| !board.fenced.is_empty());
    assert!(immediate < Duration::from_secs(15));
}
