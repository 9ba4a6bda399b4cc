//! The card of a running elector or voter is swapped (V9).

use std::ops::ControlFlow;

use ostrakon_core::*;
use ostrakon_fakes::{MockBoard, RamDisk, VirtualClock};
use ostrakon_kit::{BlockingDisk, Error, Kit};

use crate::line::line;
use crate::mounts::{self, Voter};

/// Replaces the card while no request runs, so that none fails. Returns the new card's content.
pub(crate) fn swap(medium: &RamDisk) -> Vec<u8> {
    let foreign = vec![0x5a; medium.bytes.borrow().len()];
    medium.bytes.replace(foreign.clone());
    medium.time.advance(Duration::from_millis(100));
    foreign
}

struct Superloop {
    kit: Kit<VirtualClock, BlockingDisk<'static, RamDisk>, MockBoard>,
    elector: &'static mut Elector,
    time: VirtualClock,
}

impl Superloop {
    fn start(medium: &RamDisk) -> Self {
        let time = medium.time.clone();
        let mut kit = Kit::new(time.clone(), medium.disk(64), MockBoard::new(1, 1), ());
        let elector = kit.start_elector(Box::leak(Box::new_uninit()), |_| {}).unwrap();
        Self { kit, elector, time }
    }

    /// Returns the result of the run, if it ends.
    fn run(&mut self, polls: u64, period_ms: u64) -> Option<Result<Unmounted, Error>> {
        for _ in 0..polls {
            if let ControlFlow::Break(outcome) = self.kit.poll_elector(self.elector) {
                return Some(outcome);
            }
            self.time.advance(Duration::from_millis(period_ms));
        }
        None
    }
}

#[test]
fn elector_writes_nothing_to_another_card() {
    // The swap comes at each point of two heartbeats.
    for polls in (1_000..1_110).step_by(5) {
        let medium = RamDisk::formatted(&VirtualClock::default(), 0);
        let mut board = Superloop::start(&medium);
        board.run(polls, 2);
        assert!(board.kit.board().leads);
        while board.kit.poll_elector(board.elector) == ControlFlow::Continue(Duration::ZERO) {}

        let foreign = swap(&medium);
        assert_eq!(board.run(5_000, 2), Some(Err(Error::DiskLost)));
        assert!(*medium.bytes.borrow() == foreign && !board.kit.board().leads);
    }
}

#[test]
fn elector_in_a_slow_superloop_has_no_failed_write() {
    let medium = RamDisk::formatted(&VirtualClock::default(), 0);
    let mut board = Superloop::start(&medium);

    assert_eq!(board.run(600, 100), None);
    let board = board.kit.board();
    assert!(board.leads && !board.events.iter().any(|event| matches!(event, Event::Fault(_))));
}

#[test]
fn write_that_an_elector_has_delayed_for_seconds_fails() {
    for polls in 0..8 {
        let medium = RamDisk::formatted(&VirtualClock::default(), 0);
        let mut board = Superloop::start(&medium);
        board.run(1_000, 2);
        // At this pace, some poll ends with a write that the next one executes.
        board.run(polls, 100);

        let foreign = swap(&medium);
        medium.time.advance(Duration::from_secs(2));
        assert_eq!(board.run(5_000, 2), Some(Err(Error::DiskLost)));
        assert!(*medium.bytes.borrow() == foreign);
    }
}

#[test]
fn voter_writes_nothing_to_another_card() {
    let medium = RamDisk::formatted(&VirtualClock::default(), 8);
    let ports = line(&medium.time, 115_200, None, 1);
    let mut first = Voter::start(&medium, 1, 1, ports[0].link(0));
    mounts::run(&medium, 3, &mut [&mut first]);
    let mut second = Voter::start(&medium, 2, 2, ports[1].link(0));
    mounts::run(&medium, 3, &mut [&mut first, &mut second]);

    // The leader deletes the standby's record without reading first.
    let foreign = swap(&medium);
    second.kit.board().orders.push(ostrakon_kit::Order::Unmount);
    mounts::run(&medium, 10, &mut [&mut first, &mut second]);
    assert!(*medium.bytes.borrow() == foreign);
    assert_eq!(first.ended, Some(Err(Error::DiskLost)));
}
