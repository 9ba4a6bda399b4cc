//! The leader's checks and repairs, and erasing an area.

use std::cell::Cell;
use std::ops::{ControlFlow, Range};
use std::rc::Rc;

use embassy_futures::block_on;
use ostrakon_core::{ChipPart, Duration, Event, Fault};
use ostrakon_kit::shared_memory::{
    Area, Borrowed, Error, SharedMemory, TRANSFER_BYTES_MAX, erase_area, erase_area_async,
};
use ostrakon_kit::{Clock, Order};

use crate::chip::{AsyncChip, CHIP_BYTES, Chip, Node, RANGE, label};
use crate::format::LABELS;
use crate::settings::{COPIES, HEADERS, OLD_COPIES, OLD_HEADERS};

const REGION: usize = 280;
const SUPERBLOCKS: usize = 23_832;
const SUPERBLOCK_FRAMES: [usize; 4] = [SUPERBLOCKS, 23_960, 6_168, 6_296];
const DOORBELLS: Range<usize> = 6_424..6_536;
const OLD_DOORBELLS: Range<usize> = 24_344..24_600;

fn record() -> Vec<u8> {
    (0..4_048).map(|at| (at % 251) as u8).collect()
}

fn leader_with_record() -> (Chip, Node) {
    with_leader_and_record(Chip::blank(0))
}

/// In layout 1, the copies are adjacent, and so are their headers.
fn old_leader_with_record() -> (Chip, Node) {
    with_leader_and_record(Chip::of_layout_1(&RANGE))
}

fn with_leader_and_record(chip: Chip) -> (Chip, Node) {
    let mut leader = Node::leader(&chip, 1);
    leader.save(&record()).unwrap();
    run(&mut leader, 1);
    (chip, leader)
}

fn run(node: &mut Node, seconds: u64) {
    run_for(node, Duration::from_secs(seconds));
}

fn run_for(node: &mut Node, time: Duration) {
    let end = node.time.now() + time;
    while node.time.now() < end {
        let ControlFlow::Continue(time) = node.kit.poll_elector(node.elector) else {
            panic!("the run has ended");
        };
        node.time.advance(time.max(Duration(200)));
    }
}

/// Takes the repairs that were reported.
fn repairs(node: &mut Node) -> Vec<ChipPart> {
    let events = node.kit.board().events.drain(..);
    events
        .filter_map(|event| match event {
            Event::Fault(Fault::Repaired(part)) => Some(part),
            _ => None,
        })
        .collect()
}

/// The chip without the heartbeats.
fn content(chip: &Chip) -> Vec<u8> {
    let mut bytes = chip.bytes();
    let is_layout_1 = bytes[LABELS[1] + 8] == 1;
    bytes[if is_layout_1 { OLD_DOORBELLS } else { DOORBELLS }].fill(0);
    bytes
}

fn damage(chip: &Chip, offsets: &[usize]) {
    for &at in offsets {
        chip.0.borrow_mut().bytes[at] ^= 0x40;
    }
}

/// Writes the last heartbeat to `offset`, as a flipped address bit does.
fn stray_heartbeat(chip: &Chip, offset: usize) {
    let bytes = chip.bytes();
    let length = 7 + usize::from(bytes[DOORBELLS.start + 4]);
    chip.clone()
        .write(offset as u32, &bytes[DOORBELLS][..length], Duration(1))
        .unwrap();
}

/// What an I²C read of `length` bytes does if its direction bit flips: the chip takes the idle line for the
/// offset 0xffff, and then for data.
fn misdirected_read(chip: &Chip, length: usize) {
    let ones = vec![0xff; length - 2];
    chip.clone().write(0xffff, &ones, Duration(1)).unwrap();
}

#[test]
fn leader_restores_each_redundant_part_exactly() {
    let (chip, mut leader) = leader_with_record();
    let intact = content(&chip);
    for (offsets, part) in [
        (&[COPIES[0]][..], ChipPart::Settings),
        (&[COPIES[1] + 130, COPIES[1] + 4_047], ChipPart::Settings),
        (&[HEADERS[0]], ChipPart::Settings),
        (&[HEADERS[1] + 6, COPIES[1]], ChipPart::Settings),
        (&[HEADERS[0], COPIES[1]], ChipPart::Settings),
        (&[SUPERBLOCKS], ChipPart::Superblock),
        (&[SUPERBLOCK_FRAMES[3] + 6], ChipPart::Superblock),
    ] {
        damage(&chip, offsets);
        run(&mut leader, 11);
        assert_eq!(repairs(&mut leader), [part], "{offsets:?}");
        assert!(content(&chip) == intact, "{offsets:?}");
    }
    damage(&chip, &SUPERBLOCK_FRAMES);
    run(&mut leader, 25);
    assert_eq!(repairs(&mut leader), [ChipPart::Superblock; 4]);
    assert!(content(&chip) == intact && leader.kit.board().leads);
}

/// The longest stray write, and one of a heartbeat's size, at each step across `boundary`. None reaches a label.
fn strays_across(boundary: usize) -> impl Iterator<Item = Range<usize>> {
    [(TRANSFER_BYTES_MAX, 61), (40, 13)]
        .into_iter()
        .flat_map(move |(length, step)| {
            (0..=length)
                .step_by(step)
                .map(move |before| boundary - before..LABELS[1].min(boundary - before + length))
        })
}

#[test]
fn leader_repairs_one_stray_write_on_both_copies_or_both_headers() {
    let (chip, mut leader) = old_leader_with_record();
    let intact = content(&chip);
    for stray in [OLD_COPIES[1], OLD_HEADERS[1]]
        .into_iter()
        .flat_map(strays_across)
    {
        // Zeros can make a header look unused.
        for (fill, loads) in [(0x11, false), (0x11, true), (0, true)] {
            chip.0.borrow_mut().bytes[stray.clone()].fill(fill);
            if loads {
                assert_eq!(leader.load(), Ok(Some(record())), "{stray:?}");
            }
            run(&mut leader, if loads { 0 } else { 25 });
            // A header is one byte shorter than its frame.
            for at in OLD_HEADERS {
                chip.0.borrow_mut().bytes[at + 23] = 0;
            }
            assert!(content(&chip) == intact, "{stray:?}, {loads}");
            run(&mut leader, 1);
            assert!(repairs(&mut leader).contains(&ChipPart::Settings), "{stray:?}");
        }
    }
}

#[test]
fn repair_does_not_spread_damage_that_is_newer_than_its_comparison() {
    for delay_ms in (0..5_000).step_by(250) {
        let (chip, mut leader) = leader_with_record();
        let intact = content(&chip);
        damage(&chip, &[COPIES[0] + 4_000]);
        run_for(&mut leader, Duration::from_millis(delay_ms));
        damage(&chip, &[COPIES[1]]);
        run(&mut leader, 25);
        assert!(content(&chip) == intact, "{delay_ms}");
    }
}

/// The save is cut in the repair's source, after it has committed the repair's target.
#[test]
fn repair_does_not_resume_after_a_save() {
    for delay_ms in (0..5_000).step_by(250) {
        let (chip, mut leader) = leader_with_record();
        damage(&chip, &[COPIES[0] + 4_000]);
        run_for(&mut leader, Duration::from_millis(delay_ms));
        chip.cut_after(4_200, || leader.save(&[7; 4_048])).unwrap_err();
        run(&mut leader, 25);
        assert!(leader.load() == Ok(Some(vec![7; 4_048])), "{delay_ms}");
    }
}

#[test]
fn header_that_looks_unused_does_not_hide_the_record() {
    let (chip, mut leader) = old_leader_with_record();
    chip.0.borrow_mut().bytes[OLD_HEADERS[0]..OLD_HEADERS[1] + 6].fill(0);
    assert_eq!(leader.load(), Ok(Some(record())));
}

#[test]
fn repair_of_both_copies_survives_a_cut_at_any_byte() {
    let (chip, mut leader) = old_leader_with_record();
    let mut standby = Node::new(&chip, 2);
    for cut in 0..=256 {
        chip.0.borrow_mut().bytes[OLD_COPIES[1] - 20..OLD_COPIES[1] + 20].fill(0xfe);
        assert_eq!(chip.cut_after(cut, || leader.load()), Ok(Some(record())));
        assert_eq!(standby.load(), Ok(Some(record())), "{cut}");
    }
}

#[test]
fn leader_restores_both_headers_from_its_last_load() {
    let (chip, _) = leader_with_record();
    let mut successor = Node::leader(&chip, 2);
    successor.load().unwrap();
    damage(&chip, &HEADERS);
    run(&mut successor, 15);
    assert_eq!(Node::new(&chip, 3).load(), Ok(Some(record())));
}

/// The newer record begins with the older one, so the older header would still match its data.
#[test]
fn only_a_running_leader_trusts_a_remembered_header() {
    let chip = Chip::blank(0);
    let mut former = Node::leader(&chip, 1);
    let mut standby = Node::new(&chip, 2);
    former.save(b"fan=1").unwrap();
    standby.load().unwrap();
    former.elector.resign(former.time.now());
    former.load().unwrap();
    let mut leader = Node::leader(&chip, 3);
    leader.load().unwrap();
    leader.save(b"fan=10").unwrap();
    damage(&chip, &HEADERS);
    for node in [&mut former, &mut standby] {
        assert_eq!(node.load(), Err(Error::SettingsCorrupt));
    }
}

#[test]
fn core_rewrites_damaged_vote_blocks() {
    let (chip, mut leader) = leader_with_record();
    let markers = [3, 63].map(|frame| REGION + frame * 368 + 6);
    damage(&chip, &markers);
    run(&mut leader, 50);
    assert_eq!(repairs(&mut leader), [ChipPart::VoteBlock; 2]);
    assert_eq!(markers.map(|at| chip.bytes()[at]), [0x83, 0xbf]);
    assert_eq!(Node::leader(&chip, 2).kit.board().fenced.len(), 1);
}

#[test]
fn load_repairs_only_on_the_leader_and_writes_only_the_damage() {
    for (offsets, written, reports) in [
        (&[COPIES[1] + 200][..], 128, 1),
        (&[COPIES[0] + 200], 128, 1),
        (&[HEADERS[1]], 23, 1),
        (&[HEADERS[0], COPIES[1]], 23 + 128, 2),
    ] {
        let (chip, mut leader) = leader_with_record();
        let intact = content(&chip);
        let mut standby = Node::new(&chip, 2);
        damage(&chip, offsets);
        let damaged = content(&chip);
        assert_eq!(standby.load(), Ok(Some(record())));
        assert!(content(&chip) == damaged);
        // The heartbeat that is due must not count below.
        leader.kit.poll_elector(leader.elector).continue_value().unwrap();
        leader.time.advance(Duration(1));
        assert_eq!(chip.cut_after(0, || leader.load()), Ok(Some(record())));
        assert_eq!(chip.cut_after(written, || leader.load()), Ok(Some(record())));
        assert!(content(&chip) == intact, "{offsets:?}");
        run(&mut leader, 1);
        assert_eq!(repairs(&mut leader), vec![ChipPart::Settings; reports]);
    }
}

#[test]
fn standby_and_deposed_leader_repair_nothing() {
    let (chip, mut leader) = leader_with_record();
    let mut standby = Node::new(&chip, 2);
    damage(&chip, &[COPIES[1], SUPERBLOCKS + 128]);
    let damaged = content(&chip);
    for _ in 0..3_000 {
        for node in [&mut leader, &mut standby] {
            node.time.advance(Duration(10_000));
        }
        // Undoes the leader's repairs.
        chip.0.borrow_mut().bytes[COPIES[1]] = damaged[COPIES[1]];
        chip.0.borrow_mut().bytes[SUPERBLOCKS + 128] = damaged[SUPERBLOCKS + 128];
        assert!(standby.kit.poll_elector(standby.elector).is_continue());
        assert!(content(&chip)[SUPERBLOCKS..] == damaged[SUPERBLOCKS..]);
        assert!(leader.kit.poll_elector(leader.elector).is_continue());
    }
    assert!(leader.kit.board().leads);
    chip.0.borrow_mut().bytes[COPIES[1]] = damaged[COPIES[1]];
    leader.kit.board().orders.push(Order::Unmount);
    assert_eq!(leader.load(), Ok(Some(record())));
    assert_eq!(chip.bytes()[COPIES[1]], damaged[COPIES[1]]);
}

#[test]
fn repair_or_save_that_is_cut_at_any_byte_keeps_a_split_record() {
    let chip = Chip::blank(0);
    let mut leader = Node::leader(&chip, 1);
    let mut standby = Node::new(&chip, 2);
    for cut in 0..80 {
        leader.load().unwrap();
        leader.save(b"old").unwrap();
        damage(&chip, &[HEADERS[cut % 2], COPIES[1 - cut % 2]]);
        _ = chip.cut_after(cut, || leader.save(b"new"));
        let found = standby.load().unwrap().unwrap();
        assert!(found == b"old" || found == b"new", "{cut}");
    }
}

#[test]
fn save_notices_a_chunk_that_a_stray_write_has_replaced() {
    let (chip, mut leader) = leader_with_record();
    let shared = chip.clone();
    // By then the save has read the old record, and written the first chunks of the new one.
    chip.interrupt_after(60, move || damage(&shared, &[COPIES[1]]));
    leader.save(&[5; 4_048]).unwrap();
    assert!(
        COPIES
            .iter()
            .all(|&at| chip.bytes()[at..].starts_with(&[5; 4_048]))
    );
}

#[test]
fn damaged_header_of_an_unused_record_is_repaired() {
    let chip = Chip::blank(0xff);
    let mut leader = Node::leader(&chip, 1);
    for at in HEADERS {
        damage(&chip, &[at]);
        run(&mut leader, 11);
        assert_eq!(repairs(&mut leader), [ChipPart::Settings]);
    }
    assert_eq!(leader.load(), Ok(None));
}

#[test]
fn label_is_repaired_only_under_a_stray_frame() {
    let (chip, mut leader) = leader_with_record();
    let label = chip.bytes()[LABELS[0]..][..24].to_vec();
    for (at, offset) in [
        (LABELS[0], LABELS[0] - 16),
        (LABELS[1], LABELS[1] - 8),
        (LABELS[1], LABELS[1] + 16),
    ] {
        stray_heartbeat(&chip, offset);
        run(&mut leader, 11);
        assert!(repairs(&mut leader).contains(&ChipPart::Label));
        assert_eq!(chip.bytes()[at..][..24], label);
    }
    // The frame does not explain the first byte.
    stray_heartbeat(&chip, LABELS[1] + 16);
    damage(&chip, &[LABELS[1]]);
    let damaged = content(&chip);
    run(&mut leader, 25);
    assert!(repairs(&mut leader).is_empty() && content(&chip) == damaged);
}

#[test]
fn misdirected_read_of_an_idle_leader_spares_a_label_at_byte_256() {
    let (chip, mut leader) = old_leader_with_record();
    let longest = Rc::new(Cell::new(0));
    let shared = longest.clone();
    chip.0.borrow_mut().wire = Some(Box::new(move |bytes| {
        shared.set(shared.get().max(bytes.len()));
        Ok(())
    }));
    run(&mut leader, 25);
    misdirected_read(&chip, longest.get());
    assert!(chip.bytes()[256..].starts_with(&label(1, &RANGE)));
}

#[test]
fn misdirected_read_reaches_no_label_of_a_new_chip() {
    let range = 0..CHIP_BYTES;
    let chip = Chip::blank(0);
    Node::leader_in_area(&chip, range.clone(), 1)
        .save(b"kept")
        .unwrap();
    misdirected_read(&chip, 368);
    damage(&chip, &[LABELS[1]]);
    assert_eq!(
        Node::leader_in_area(&chip, range, 2).load(),
        Ok(Some(b"kept".to_vec()))
    );
}

#[test]
fn settings_survive_a_misdirected_read_and_the_loss_of_both_labels() {
    let (chip, mut leader) = old_leader_with_record();
    misdirected_read(&chip, 368);
    assert_eq!(Node::new(&chip, 2).load(), Ok(Some(record())));
    run(&mut leader, 50);
    assert_eq!(repairs(&mut leader), [ChipPart::VoteBlock]);
    assert_eq!(Node::new(&chip, 2).load(), Ok(Some(record())));

    damage(&chip, &[LABELS[1]]);
    assert!(matches!(chip.open(RANGE), Err(Error::Foreign { .. })));
    for at in [RANGE.start, RANGE.end - 24] {
        chip.clone().write(at, &label(1, &RANGE), Duration(1)).unwrap();
    }
    assert_eq!(Node::new(&chip, 2).load(), Ok(Some(record())));
}

#[test]
fn damage_on_a_protected_chip_does_not_end_the_leadership() {
    let (chip, mut leader) = leader_with_record();
    damage(&chip, &[COPIES[0], SUPERBLOCKS, REGION + 6]);
    chip.0.borrow_mut().is_write_protected = true;
    run(&mut leader, 200);
    assert_eq!(leader.load(), Ok(Some(record())));
    assert!(leader.kit.board().leads && repairs(&mut leader).is_empty());
}

#[test]
fn erase_clears_only_the_area_of_a_used_chip() {
    let range = 256..CHIP_BYTES - 3;
    let area = Area::new(CHIP_BYTES, range.clone()).unwrap();
    for is_async in [false, true] {
        let mut chip = Chip::blank(0x33);
        assert_eq!(chip.open(range.clone()), Err(Error::Foreign { offset: 256 }));
        let erased = if is_async {
            block_on(erase_area_async(
                Borrowed::new(&mut AsyncChip(chip.clone())),
                area,
                &mut [0; 368],
            ))
        } else {
            erase_area(Borrowed::new(&mut chip), area, &mut [0; 368])
        };
        assert_eq!((erased, chip.open(range.clone())), (Ok(()), Ok(())));
        assert!(chip.bytes().starts_with(&[0x33; 256]) && chip.bytes().ends_with(&[0x33; 3]));
        assert_eq!(
            erase_area(chip, area, &mut [0; 367]),
            Err(Error::BufferTooSmall { needed: 368 })
        );
    }
}

#[test]
fn interrupted_erase_leaves_the_area_intact_or_foreign() {
    let area = Area::new(CHIP_BYTES, RANGE).unwrap();
    let images = [leader_with_record().0.bytes(), old_leader_with_record().0.bytes()];
    for (image, cut) in images
        .iter()
        .flat_map(|image| [10, 24, 30, 48, 60, 72, 1_000, 30_000].map(|cut| (image, cut)))
    {
        let chip = Chip::with(image.clone());
        chip.cut_after(cut, || erase_area(chip.clone(), area, &mut [0; 368]))
            .unwrap_err();
        match chip.open(RANGE) {
            Ok(()) => assert_eq!(Node::new(&chip, 2).load(), Ok(Some(record()))),
            Err(error) => assert!(matches!(error, Error::Foreign { .. }), "{cut}: {error}"),
        }
    }
}
