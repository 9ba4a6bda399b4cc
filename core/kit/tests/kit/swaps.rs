//! The card of a running elector or voter is swapped (V9).

use std::ops::ControlFlow;

use ostrakon_core::*;
use ostrakon_fakes::{MockBoard, RamDisk, VirtualClock, format_volume};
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

/// Sector sizes and buffer sizes in blocks, for each place where a late check saves the write's data.
const DISKS: [(u32, usize); 3] = [(512, 1), (4_096, 1), (4_096, 2)];

fn formatted(sector_bytes: u32) -> RamDisk {
    let mut medium = RamDisk::new(&VirtualClock::default(), sector_bytes);
    format_volume(&mut medium, 0);
    medium
}

struct Superloop {
    kit: Kit<VirtualClock, BlockingDisk<'static, RamDisk>, MockBoard>,
    elector: &'static mut Elector,
    time: VirtualClock,
}

impl Superloop {
    fn start(medium: &RamDisk) -> Self {
        Self::with(medium, 64, |_| {})
    }

    fn with(medium: &RamDisk, buffer_blocks: usize, adjust: impl FnOnce(&mut Config)) -> Self {
        let time = medium.time.clone();
        let mut kit = Kit::new(time.clone(), medium.disk(buffer_blocks), MockBoard::new(1, 1), ());
        let elector = kit.start_elector(Box::leak(Box::new_uninit()), adjust).unwrap();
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

        let foreign = swap(&medium);
        assert_eq!(board.run(5_000, 2), Some(Err(Error::DiskLost)));
        assert!(*medium.bytes.borrow() == foreign && !board.kit.board().leads);
    }
}

#[test]
fn elector_in_a_slow_superloop_has_no_failed_write() {
    for (sector_bytes, buffer_blocks) in DISKS {
        let mut board = Superloop::with(&formatted(sector_bytes), buffer_blocks, |_| {});
        assert!((0..20_000).any(|_| board.run(1, 2).is_none() && board.kit.board().leads));

        assert_eq!(board.run(600, 100), None);
        let board = board.kit.board();
        assert!(board.leads && !board.events.iter().any(|event| matches!(event, Event::Fault(_))));
    }
}

#[test]
fn elector_leads_in_a_superloop_of_over_a_second() {
    let mut board = Superloop::with(&formatted(512), 64, |config| {
        config.silence_max = Duration::from_secs(20);
        config.write_time_max = Duration::from_secs(10);
    });

    assert_eq!(board.run(1_500, 1_100), None);
    let board = board.kit.board();
    assert!(board.leads, "{:?}", board.events);
    // Core times a read until the poll that completes it.
    let slow = Fault::DiskTrouble(DiskTrouble::Slow);
    let is_failure = |event: &Event| matches!(event, Event::Fault(fault) if *fault != slow);
    assert!(!board.events.iter().any(is_failure), "{:?}", board.events);
}

#[test]
fn write_that_an_elector_has_delayed_does_not_reach_another_card() {
    for (sector_bytes, buffer_blocks) in DISKS {
        for polls in 0..8 {
            let medium = formatted(sector_bytes);
            let mut board = Superloop::with(&medium, buffer_blocks, |_| {});
            assert!((0..20_000).any(|_| board.run(1, 2).is_none() && board.kit.board().leads));
            // At this pace, some poll ends with a write that the next one executes.
            board.run(polls, 100);

            let foreign = swap(&medium);
            assert_eq!(board.run(5_000, 2), Some(Err(Error::DiskLost)));
            assert!(*medium.bytes.borrow() == foreign);
        }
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
