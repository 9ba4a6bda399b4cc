//! Boards whose fence may be a slow power switch.

use std::borrow::Borrow;

use ostrakon_core::{Duration, Elector, Event};
use ostrakon_fakes::{MockBoard, RamDisk, VirtualClock};
use ostrakon_kit::{Board, Clock, Kit};

use crate::board_defaults::GuideBoard;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
const SHORT_TIMEOUT: Duration = Duration::from_millis(500);

fn leads(board: &MockBoard) -> bool {
    board.leads
}

fn has_sealed(board: &MockBoard) -> bool {
    board.events.iter().any(|event| matches!(event, Event::Sealed(_)))
}

fn has_fenced(board: &MockBoard) -> bool {
    !board.fenced.is_empty()
}

/// Boots a board that does not declare its fence immediate. See [`run_until`].
fn boot_until(disk: &RamDisk, number: u8, timeout: Duration, is_done: fn(&MockBoard) -> bool) -> Duration {
    let board = GuideBoard(MockBoard::new(number, disk.time.now().0));
    run_until(disk, board, timeout, is_done)
}

/// Runs an elector with a buffer of one block, and cuts its power once it `is_done`. Returns how long it ran
/// after its seal.
fn run_until(
    disk: &RamDisk,
    board: impl Board + Borrow<MockBoard>,
    timeout: Duration,
    is_done: fn(&MockBoard) -> bool,
) -> Duration {
    let booted = disk.time.now();
    let mut kit = Kit::new(disk.time.clone(), disk.disk(1), board, ());
    let mut place = Box::new_uninit();
    let elector: &mut Elector = kit
        .start_elector(&mut place, |config| {
            config.voter.as_mut().unwrap().fence_time_max = timeout
        })
        .unwrap();

    let mut sealed = None;
    loop {
        assert!(kit.poll_elector(elector).is_continue());
        let now = disk.time.now();
        let board: &MockBoard = (*kit.board()).borrow();
        sealed = sealed.or(has_sealed(board).then_some(now));
        if is_done(board) {
            return now.since(sealed.unwrap());
        }

        assert!(now.since(booted) < Duration::from_secs(60), "{:?}", board.events);
        disk.time.advance(Duration::from_millis(2));
        disk.calls.borrow_mut().clear();
    }
}

/// A disk whose collect takes a third of a second, and whose leader has lost its power.
fn disk_of_dead_leader(number: u8, timeout: Duration) -> RamDisk {
    let mut disk = RamDisk::formatted(&VirtualClock::default(), 0);
    disk.latency = Duration::from_millis(5);
    boot_until(&disk, number, timeout, leads);
    disk
}

#[test]
fn successor_of_a_dead_leader_does_not_wait() {
    let disk = disk_of_dead_leader(1, DEFAULT_TIMEOUT);

    let waited = boot_until(&disk, 2, DEFAULT_TIMEOUT, has_fenced);
    assert!(waited < Duration::from_secs(1), "{waited:?}");
}

#[test]
fn immediate_fence_does_not_wait_for_a_dead_candidate() {
    let disk = disk_of_dead_leader(1, DEFAULT_TIMEOUT);
    boot_until(&disk, 2, DEFAULT_TIMEOUT, has_fenced);

    let waited = run_until(&disk, MockBoard::new(3, 3), DEFAULT_TIMEOUT, has_fenced);
    assert!(waited < Duration::from_secs(1), "{waited:?}");
}

#[test]
fn last_leader_does_not_wait_for_its_own_earlier_boots() {
    let disk = disk_of_dead_leader(1, DEFAULT_TIMEOUT);
    for _ in 0..3 {
        boot_until(&disk, 1, DEFAULT_TIMEOUT, has_sealed);
    }

    let waited = boot_until(&disk, 1, DEFAULT_TIMEOUT, leads);
    assert!(waited < Duration::from_secs(20), "{waited:?}");
}

#[test]
fn board_waits_if_another_board_may_be_involved() {
    // The last leader, the candidate that dies, and its successor.
    for (leader, candidate, successor) in [(1, 2, 1), (1, 2, 2), (1, 2, 3)] {
        let disk = disk_of_dead_leader(leader, DEFAULT_TIMEOUT);
        boot_until(&disk, candidate, DEFAULT_TIMEOUT, has_sealed);

        let waited = boot_until(&disk, successor, DEFAULT_TIMEOUT, has_fenced);
        assert!(
            waited >= DEFAULT_TIMEOUT,
            "{leader} {candidate} {successor}: {waited:?}"
        );
    }
}

#[test]
fn short_timeout_allows_a_failover_on_a_slow_disk() {
    let disk = disk_of_dead_leader(1, SHORT_TIMEOUT);

    let waited = boot_until(&disk, 2, SHORT_TIMEOUT, |board| has_fenced(board) && leads(board));
    assert!(waited < Duration::from_secs(20), "{waited:?}");
}

#[test]
fn successor_waits_for_the_oldest_check_despite_a_short_timeout() {
    let disk = disk_of_dead_leader(1, SHORT_TIMEOUT);
    boot_until(&disk, 2, SHORT_TIMEOUT, has_sealed);

    let waited = boot_until(&disk, 1, SHORT_TIMEOUT, has_fenced);
    assert!(waited >= Duration::from_millis(5_250), "{waited:?}");
}
