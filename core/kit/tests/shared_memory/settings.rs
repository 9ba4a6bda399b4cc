//! The settings record under torn writes, races and corruption.

use std::cell::RefCell;
use std::rc::Rc;

use ostrakon_core::platform::checksum;
use ostrakon_kit::Order;
use ostrakon_kit::shared_memory::Error;

use crate::chip::{Chip, Node, RANGE};

pub(crate) const COPIES: [usize; 2] = [24_136, 28_648];
pub(crate) const HEADERS: [usize; 2] = [24_112, 32_720];
/// The same in layout 1.
pub(crate) const OLD_COPIES: [usize; 2] = [24_600, 28_648];
pub(crate) const OLD_HEADERS: [usize; 2] = [32_696, 32_720];
const HEADER_BYTES: usize = 23;

/// A record that ends with its own CRC, as many settings structures do.
fn record(fill: u8, length: usize) -> Vec<u8> {
    let mut bytes = vec![fill; length - 4];
    bytes.extend(checksum::compact(&bytes).to_le_bytes());
    bytes
}

fn pair() -> (Chip, Node, Node) {
    let chip = Chip::blank(0xff);
    (chip.clone(), Node::leader(&chip, 1), Node::new(&chip, 2))
}

#[test]
fn leader_saves_and_both_boards_load_settings() {
    let (_, mut leader, mut standby) = pair();
    assert_eq!(standby.load(), Ok(None));
    assert_eq!(standby.save(b"x"), Err(Error::NotLeader));
    for length in [0, 1, 127, 128, 129, 4_048] {
        let settings: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
        leader.save(&settings).unwrap();
        assert_eq!(standby.load(), Ok(Some(settings)));
    }
    assert_eq!(
        leader.save(&[0; 4_049]),
        Err(Error::TooLong {
            found: 4_049,
            capacity: 4_048
        })
    );
    assert_eq!(
        standby.kit.load(standby.elector, &mut [0; 4_047]),
        Err(Error::BufferTooSmall { needed: 4_048 })
    );
}

#[test]
fn save_leaves_nothing_of_a_longer_record() {
    let has_secret = |chip: &Chip| chip.bytes().windows(8).any(|bytes| bytes == b"password");
    let secret = b"password".repeat(500);
    for chip in [Chip::blank(0xff), Chip::of_layout_1(&RANGE)] {
        let mut leader = Node::leader(&chip, 1);
        leader.save(&secret).unwrap();
        leader.save(b"").unwrap();
        assert!(!has_secret(&chip));

        // No header tells the successor how much of a copy this save has used.
        chip.cut_after(3_000, || leader.save(&secret)).unwrap_err();
        let mut successor = Node::leader(&chip, 2);
        assert_eq!(successor.load(), Ok(Some(Vec::new())));
        assert!(has_secret(&chip));
        successor.save(b"fan").unwrap();
        assert!(!has_secret(&chip));
    }
}

/// The newer records begin with the oldest, so its header still matches their data.
#[test]
fn headers_that_change_between_their_reads_do_not_bring_back_an_older_record() {
    for transfers in 0..6 {
        let chip = Chip::blank(0);
        let mut leader = Node::leader(&chip, 1);
        let mut standby = Node::new(&chip, 2);
        standby.elector.force();
        leader.save(b"a").unwrap();
        chip.cut_after(2 + HEADER_BYTES, || leader.save(b"ab"))
            .unwrap_err();
        assert_eq!(chip.cut_after(0, || leader.load()), Ok(Some(b"ab".to_vec())));

        // This save commits the first copy, and tears the header of the second.
        let shared = chip.clone();
        chip.interrupt_after(transfers, move || {
            shared
                .cut_after(2 * 3 + HEADER_BYTES + 2, || leader.save(b"abc"))
                .unwrap_err();
        });
        assert!(standby.load().unwrap().unwrap().starts_with(b"ab"), "{transfers}");
    }
}

#[test]
fn successor_must_load_settings_before_saving() {
    let (chip, mut leader, _) = pair();
    leader.save(b"old").unwrap();
    let mut successor = Node::leader(&chip, 2);
    assert_eq!(successor.save(b"new"), Err(Error::Stale));
    assert_eq!(successor.load(), Ok(Some(b"old".to_vec())));
    assert_eq!(successor.save(b"new"), Ok(()));
}

#[test]
fn save_fails_after_leadership_loss() {
    let (_, mut leader, mut standby) = pair();
    leader.kit.board().orders.push(Order::Unmount);
    assert_eq!(leader.save(b"late"), Err(Error::Deposed));
    assert_eq!(standby.load(), Ok(None));
}

#[test]
fn save_to_a_protected_chip_is_not_acknowledged() {
    let (chip, mut leader, _) = pair();
    chip.0.borrow_mut().is_write_protected = true;
    assert!(matches!(leader.save(b"lost"), Err(Error::Unwritable { .. })));
}

#[test]
fn consecutive_torn_saves_never_roll_back_visible_record() {
    const SAVE_BYTES: usize = 2 * (12 + HEADER_BYTES);
    let (chip, mut leader, mut standby) = pair();
    let unused = chip.bytes();
    leader.save(&record(1, 12)).unwrap();
    for start in [unused, chip.bytes()] {
        for cuts in (0..=SAVE_BYTES).flat_map(|first| (0..=SAVE_BYTES).map(move |second| [first, second])) {
            chip.0.borrow_mut().bytes.clone_from(&start);
            for (new, cut) in [(record(2, 12), cuts[0]), (record(3, 12), cuts[1])] {
                // The load must not repair what the previous save has left.
                let old = chip.cut_after(0, || leader.load()).unwrap();
                assert_eq!(
                    chip.cut_after(cut, || leader.save(&new)).is_ok(),
                    cut == SAVE_BYTES
                );
                let found = standby.load().unwrap();
                assert!(
                    found == old && cut < SAVE_BYTES || found == Some(new) && cut > 12,
                    "{cuts:?}"
                );
            }
        }
    }
}

#[test]
fn load_that_races_a_save_returns_the_old_or_the_new_record() {
    let (chip, leader, mut standby) = pair();
    let leader = Rc::new(RefCell::new(leader));
    for transfers in 0..7 {
        for cut in 0..=2 * (300 + HEADER_BYTES) {
            leader.borrow_mut().load().unwrap();
            leader.borrow_mut().save(&record(1, 300)).unwrap();
            let shared = chip.clone();
            let saver = leader.clone();
            chip.interrupt_after(transfers, move || {
                _ = shared.cut_after(cut, || saver.borrow_mut().save(&record(2, 300)));
            });
            let during = standby.load().unwrap().unwrap();
            assert!(chip.0.borrow().interruption.is_none());
            assert!(during == record(1, 300) || during == record(2, 300));
            assert!(standby.load().unwrap().unwrap() >= during);
        }
    }
}

#[test]
fn one_corrupt_copy_is_tolerated_and_two_are_reported() {
    for [one, other] in [COPIES, HEADERS, [COPIES[1], COPIES[0]], [HEADERS[1], COPIES[0]]] {
        let (chip, mut leader, mut standby) = pair();
        leader.save(b"first").unwrap();
        chip.0.borrow_mut().bytes[one] ^= 1;
        chip.cut_after(3, || leader.save(b"torn")).unwrap_err();
        assert_eq!(standby.load(), Ok(Some(b"first".to_vec())));
        chip.0.borrow_mut().bytes[other] ^= 1;
        // The first leader would remember the header.
        let mut leader = Node::leader(&chip, 3);
        assert_eq!(leader.load(), Err(Error::SettingsCorrupt));
        leader.save(b"second").unwrap();
        assert_eq!(leader.load(), Ok(Some(b"second".to_vec())));
    }
}

#[test]
fn load_that_races_two_saves_reports_no_corruption() {
    const COPY_BYTES: usize = 12 + HEADER_BYTES;
    let (chip, mut leader, mut standby) = pair();
    leader.save(&record(1, 12)).unwrap();
    // The chip after each write of three consecutive saves.
    let mut states: Vec<Vec<u8>> = Vec::new();
    for fill in [2, 3, 4] {
        let start = chip.bytes();
        for cut in [12, COPY_BYTES, COPY_BYTES + 12, 2 * COPY_BYTES] {
            chip.0.borrow_mut().bytes.clone_from(&start);
            _ = chip.cut_after(cut, || leader.save(&record(fill, 12)));
            states.push(chip.bytes());
        }
    }
    // Each attempt reads the headers, and then finds their data overwritten in both copies.
    let [first, second, third] = [1, 6, 10].map(|index| states[index].clone());
    let shared = chip.clone();
    chip.0.borrow_mut().bytes = first;
    chip.interrupt_after(4, move || {
        shared.0.borrow_mut().bytes = second;
        shared
            .clone()
            .interrupt_after(6, move || shared.0.borrow_mut().bytes = third);
    });
    // The elector has no transfers of its own to shift these counts.
    standby.elector.force();
    assert_eq!(standby.load(), Ok(Some(record(4, 12))));
}
