//! A bus that reports success without reaching the chip, as a dead SPI bus does.

use std::mem::MaybeUninit;
use std::ops::ControlFlow;

use ostrakon_core::{DiskError, Duration, Elector};
use ostrakon_kit::Error::DiskLost;
use ostrakon_kit::shared_memory::Error;

use crate::chip::{Chip, Node};
use crate::format::{LABELS, transfer};

/// Runs `work` with `length` dead transfers, which follow `start` good ones.
fn with_outage<T>(chip: &Chip, (start, length): (usize, usize), work: impl FnOnce() -> T) -> T {
    let shared = chip.clone();
    chip.interrupt_after(start, move || shared.0.borrow_mut().dead_transfers = length);
    let result = work();
    chip.0.borrow_mut().interruption = None;
    chip.0.borrow_mut().dead_transfers = 0;
    result
}

fn outages() -> impl Iterator<Item = (usize, usize)> {
    (0..12).flat_map(|start| (1..12).map(move |length| (start, length)))
}

#[test]
fn only_a_corrupt_frame_is_a_medium_error() {
    let chip = Chip::blank(0);
    let disk: &mut _ = &mut chip.disk();
    transfer(disk, 64, Some(&[1; 200])).unwrap();
    for outage in outages() {
        let error = with_outage(&chip, outage, || transfer(disk, 64, None)).err();
        assert_ne!(error, Some(DiskError::Medium), "{outage:?}");
    }
    chip.0.borrow_mut().bytes[256..648].fill(0xff);
    assert_eq!(transfer(disk, 64, None), Err(DiskError::Medium));
}

#[test]
fn bus_outage_does_not_overwrite_sole_valid_superblock() {
    let chip = Chip::blank(0);
    let disk: &mut _ = &mut chip.disk();
    transfer(disk, 16, Some(&[1; 40])).unwrap();
    for length in [0, 1] {
        with_outage(&chip, (0, length), || {
            chip.cut_after(20, || transfer(disk, 16, Some(&[2; 40])))
        })
        .unwrap_err();
    }
    assert_eq!(transfer(disk, 16, None).map(|block| block[0]), Ok(1));
}

#[test]
fn bus_outage_does_not_commit_torn_all_ones_record() {
    let chip = Chip::blank(0);
    let mut leader = Node::leader(&chip, 1);
    for outage in outages() {
        leader.save(&[1; 8]).unwrap();
        _ = with_outage(&chip, outage, || chip.cut_after(25, || leader.save(&[0xff; 8])));
        assert_eq!(leader.load(), Ok(Some(vec![1; 8])), "{outage:?}");
    }
}

#[test]
fn bus_outage_is_not_reported_as_corruption_even_with_one_label() {
    for at in LABELS {
        let chip = Chip::blank(0);
        let mut leader = Node::leader(&chip, 1);
        leader.save(b"kept").unwrap();
        chip.0.borrow_mut().bytes[at..at + 24].fill(0xff);
        for outage in outages() {
            match with_outage(&chip, outage, || leader.load()) {
                Ok(settings) => assert_eq!(settings.unwrap(), b"kept"),
                Err(error) => assert_eq!(error, Error::Bus(DiskError::Failed)),
            }
        }
        assert_eq!(leader.load(), Ok(Some(b"kept".to_vec())));
    }
}

#[test]
fn load_overlapping_bus_outage_and_save_reports_no_corruption() {
    let chip = Chip::blank(0);
    let mut leader = Node::leader(&chip, 1);
    let mut standby = Node::new(&chip, 2);
    leader.save(b"old").unwrap();
    // The elector has no transfers of its own to shift these counts.
    standby.elector.force();
    let shared = chip.clone();
    chip.interrupt_after(4, move || {
        shared.0.borrow_mut().dead_transfers = 2;
        shared.interrupt_after(4, move || leader.save(b"new").unwrap());
    });
    assert_eq!(standby.load(), Ok(Some(b"new".to_vec())));
}

#[test]
fn chip_loss_during_load_stops_elector() {
    let chip = Chip::blank(0);
    let mut node = Node::leader(&chip, 1);
    assert!(with_outage(&chip, (0, usize::MAX), || (0..1_000).any(|_| {
        node.time.advance(Duration::from_millis(20));
        node.load() == Err(Error::Kit(DiskLost))
    })));
    for _ in 0..3 {
        assert_eq!(
            node.kit.poll_elector(node.elector),
            ControlFlow::Break(Err(DiskLost))
        );
        assert!(!node.kit.board().leads);
    }
    let mut place: MaybeUninit<Elector> = MaybeUninit::uninit();
    let elector = node.kit.start_elector(&mut place, |_| {}).unwrap();
    assert!(node.kit.poll_elector(elector).is_continue());
}
