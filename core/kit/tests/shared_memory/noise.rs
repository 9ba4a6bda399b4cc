//! Misread bits, corrupted writes and failed transfers, each at every step of an operation.

use std::cell::Cell;
use std::ops::ControlFlow;
use std::rc::Rc;

use ostrakon_core::{DiskError, Duration, Event, Fault};
use ostrakon_kit::Clock;
use ostrakon_kit::shared_memory::Error;

use crate::chip::{Chip, Node, RANGE};
use crate::format::transfer;
use crate::settings::{COPIES, HEADERS};

/// Runs `work` while `wire` may change the bytes and the result of each transfer. It receives the number of
/// the transfer.
fn with_wire<T>(
    chip: &Chip,
    mut wire: impl FnMut(usize, &mut [u8]) -> Result<(), DiskError> + 'static,
    work: impl FnOnce() -> T,
) -> T {
    let mut numbers: std::ops::RangeFrom<usize> = 0..;
    chip.0.borrow_mut().wire = Some(Box::new(move |bytes| wire(numbers.next().unwrap(), bytes)));
    let result = work();
    chip.0.borrow_mut().wire = None;
    result
}

/// Lets `glitch` change one transfer.
fn with_glitch<T>(chip: &Chip, at: usize, glitch: Glitch, work: impl FnOnce() -> T) -> T {
    with_wire(
        chip,
        move |number, bytes| if number == at { glitch(bytes) } else { Ok(()) },
        work,
    )
}

type Glitch = fn(&mut [u8]) -> Result<(), DiskError>;

const FLIP: Glitch = |bytes| {
    bytes[0] ^= 1;
    Ok(())
};
const FAIL: Glitch = |_| Err(DiskError::Failed);
/// The bus recovers just before a frame's marker.
const LATE_START: Glitch = |bytes| {
    for byte in bytes.iter_mut().take(6) {
        *byte = 0xff;
    }
    Ok(())
};

fn glitches(transfers: usize) -> impl Iterator<Item = (usize, Glitch)> {
    (0..transfers).flat_map(|at| [FLIP, FAIL, LATE_START].map(|glitch| (at, glitch)))
}

/// Returns the error that ends the run within `seconds`, if any.
fn run(node: &mut Node, seconds: u64) -> Option<ostrakon_kit::Error> {
    let end = node.time.now() + Duration::from_secs(seconds);
    while node.time.now() < end {
        match node.kit.poll_elector(node.elector) {
            ControlFlow::Continue(time) => node.time.advance(time.max(Duration(200))),
            ControlFlow::Break(outcome) => return Some(outcome.unwrap_err()),
        }
    }
    None
}

#[test]
fn bus_glitch_does_not_affect_formatting() {
    let clean = Chip::blank(0);
    clean.open(RANGE).unwrap();
    for (at, glitch) in glitches(460) {
        let chip = Chip::blank(0);
        assert_eq!(
            with_glitch(&chip, at, glitch, || chip.open(RANGE)),
            Ok(()),
            "{at}"
        );
        assert!(chip.bytes() == clean.bytes(), "{at}");
    }
}

#[test]
fn misread_does_not_hide_foreign_data() {
    for at in 0..20 {
        let chip = Chip::blank(0);
        // The first byte of the scan's second read.
        chip.0.borrow_mut().bytes[344] = 1;
        let before = chip.bytes();
        assert_eq!(
            with_glitch(&chip, at, FLIP, || chip.open(RANGE)),
            Err(Error::Foreign { offset: 344 })
        );
        assert!(chip.bytes() == before);
    }
}

#[test]
fn glitch_does_not_change_a_block() {
    for block in [16, 64, 128] {
        for (at, glitch) in glitches(7) {
            let chip = Chip::blank(0);
            let disk: &mut _ = &mut chip.disk();
            let found = with_glitch(&chip, at, glitch, || {
                transfer(disk, block, Some(&[1; 40]))?;
                transfer(disk, block, None)
            });
            assert_eq!(
                found.map(|bytes| bytes[..40] == [1; 40]),
                Ok(true),
                "block {block}, transfer {at}"
            );
        }
    }
}

#[test]
fn glitch_neither_fails_a_save_nor_returns_an_older_record() {
    let chip = Chip::blank(0);
    let mut leader = Node::leader(&chip, 1);
    for (at, glitch) in glitches(14) {
        assert_eq!(with_glitch(&chip, at, glitch, || leader.save(b"old")), Ok(()));
        // Only the first copy has the newest record.
        chip.0.borrow_mut().bytes[COPIES[0]] ^= 1;
        chip.cut_after(26, || leader.save(b"new")).unwrap_err();
        assert_eq!(
            with_glitch(&chip, at, glitch, || leader.load()),
            Ok(Some(b"new".to_vec()))
        );
    }
}

#[test]
fn inconsistent_reads_fail_load_and_save() {
    let chip = Chip::blank(0);
    let mut leader = Node::leader(&chip, 1);
    leader.save(&[1; 77]).unwrap();
    let before = chip.bytes();
    let misread = |number: usize, bytes: &mut [u8]| {
        if bytes.len() == 77 {
            bytes[number % 77] ^= 1;
        }
        Ok(())
    };
    with_wire(&chip, misread, || {
        assert_eq!(leader.load(), Err(Error::Bus(DiskError::Failed)));
        assert_eq!(leader.save(b"new"), Err(Error::Bus(DiskError::Failed)));
    });
    assert!(chip.bytes() == before);
}

#[test]
fn retried_clean_stop_does_not_overwrite_superblock_of_successor() {
    let chip = Chip::blank(0);
    let mut leader = Node::leader(&chip, 1);
    let disk: &mut _ = &mut chip.disk();
    let claim = transfer(disk, 32, None).unwrap();
    leader.elector.resign(leader.time.now());
    run(&mut leader, 1);
    let stop = transfer(disk, 32, None).unwrap();
    assert!(stop != claim);
    let disk: &mut _ = &mut chip.disk();
    transfer(&mut chip.disk(), 32, Some(&claim)).unwrap();
    // The peer takes over between the write of the second frame and its read-back.
    let peer = chip.clone();
    chip.interrupt_after(4, move || _ = Node::leader(&peer, 2));
    assert_eq!(transfer(disk, 32, Some(&stop)), Err(DiskError::Failed));
    assert!(![claim, stop].contains(&transfer(disk, 32, None).unwrap()));
}

#[test]
fn write_protection_is_reported_once_and_is_not_fatal() {
    // An SPI chip ignores the write, and some I²C chips do not acknowledge it.
    for (is_write_protected, write_budget) in [(true, None), (false, Some(0))] {
        let chip = Chip::blank(0);
        let mut leader = Node::leader(&chip, 1);
        chip.0.borrow_mut().is_write_protected = is_write_protected;
        chip.0.borrow_mut().write_budget = write_budget;
        assert_eq!(run(&mut leader, 30), None);
        let is_report = |event: &&Event| **event == Event::Fault(Fault::WriteProtected);
        assert_eq!(leader.kit.board().events.iter().filter(is_report).count(), 1);
        assert!(leader.kit.board().leads);
    }
}

#[test]
fn dead_bus_after_failed_writes_is_not_reported_as_write_protection() {
    let chip = Chip::blank(0);
    let mut leader = Node::leader(&chip, 1);
    assert_eq!(chip.cut_after(0, || run(&mut leader, 1)), None);
    assert_eq!(
        with_wire(&chip, |_, _| Err(DiskError::Failed), || run(&mut leader, 30)),
        Some(ostrakon_kit::Error::DiskLost)
    );
    assert!(
        !leader
            .kit
            .board()
            .events
            .contains(&Event::Fault(Fault::WriteProtected))
    );
}

#[test]
fn swapped_chip_stops_both_boards() {
    let chip = Chip::blank(0);
    let other = Chip::blank(0);
    other.open(RANGE).unwrap();
    let leader = Node::leader(&chip, 1);
    let mut standby = Node::new(&chip, 2);
    assert!((0..5).all(|_| standby.kit.poll_elector(standby.elector).is_continue()));
    chip.0.borrow_mut().bytes = other.bytes();
    for mut node in [leader, standby] {
        node.time.advance(Duration::from_millis(50));
        assert_eq!(run(&mut node, 1), Some(ostrakon_kit::Error::DiskLost));
        assert!(
            node.kit
                .board()
                .events
                .contains(&Event::Fault(Fault::DiskSwapped))
        );
        assert!(!node.kit.board().leads && chip.bytes() == other.bytes());
    }
}

/// A stray write leaves a valid frame at a wrong address, which a read with the same flipped bit finds later.
#[test]
fn one_stale_superblock_is_no_swapped_chip() {
    const FIRST_FRAMES: [usize; 2] = [23_832, 6_168];
    let chip = Chip::blank(0);
    drop(Node::leader(&chip, 1));
    let old = chip.bytes();
    let leader = Node::leader(&chip, 2);
    let mut standby = Node::new(&chip, 3);
    assert!((0..5).all(|_| standby.kit.poll_elector(standby.elector).is_continue()));
    let new = chip.bytes();
    for mut node in [leader, standby] {
        let was_misread = Rc::new(Cell::new(false));
        let flag = Rc::clone(&was_misread);
        let frames = FIRST_FRAMES.map(|at| (new[at..][..64].to_vec(), old[at..][..256].to_vec()));
        let wire = move |_, bytes: &mut [u8]| {
            if let Some((_, stale)) = frames.iter().find(|(current, _)| bytes.starts_with(current))
                && !flag.replace(true)
            {
                bytes.copy_from_slice(&stale[..bytes.len()]);
            }
            Ok(())
        };
        assert_eq!(with_wire(&chip, wire, || run(&mut node, 1)), None);
        assert!(was_misread.get());
    }
}

#[test]
fn misread_does_not_complete_a_torn_header() {
    let chip = Chip::blank(0);
    let mut leader = Node::leader(&chip, 1);
    leader.save(b"old").unwrap();
    // The next save begins with the first copy, whose header then lacks one bit.
    chip.0.borrow_mut().bytes[COPIES[0]] ^= 1;
    chip.cut_after(26, || leader.save(b"new")).unwrap_err();
    chip.0.borrow_mut().bytes[HEADERS[0]] ^= 1;
    for at in 0..6 {
        assert_eq!(
            with_glitch(&chip, at, FLIP, || leader.load()),
            Ok(Some(b"old".to_vec()))
        );
    }
}

// In the next two tests, the first copy has only the start of the record. The splice then matches too, but a
// save must not begin with the second copy.

#[test]
fn misread_does_not_select_the_splice() {
    for at in 0..20 {
        let chip = Chip::blank(0);
        let mut leader = Node::leader(&chip, 1);
        leader.save(&[1; 512]).unwrap();
        chip.0.borrow_mut().bytes[COPIES[0] + 400] = 2;
        with_glitch(&chip, at, FLIP, || chip.cut_after(400, || leader.save(&[3; 512]))).unwrap_err();
        assert_eq!(leader.load(), Ok(Some(vec![1; 512])), "{at}");
    }
}

#[test]
fn save_over_a_splice_begins_with_the_uncommitted_copy() {
    let chip = Chip::blank(0);
    let mut leader = Node::leader(&chip, 1);
    chip.cut_after(512 + 23 + 400, || leader.save(&[1; 512]))
        .unwrap_err();
    // A load on the leader would complete the first copy.
    let interrupted = chip.bytes();
    leader.load().unwrap();
    chip.0.borrow_mut().bytes = interrupted;
    // This bit is misread throughout the save.
    chip.0.borrow_mut().bytes[COPIES[1]] ^= 1;
    chip.cut_after(450, || leader.save(&[3; 512])).unwrap_err();
    chip.0.borrow_mut().bytes[COPIES[1]] ^= 1;
    assert_eq!(leader.load(), Ok(Some(vec![1; 512])));
}
