//! The conversion from layout 1 to layout 2.

use std::cell::Cell;
use std::ops::Range;
use std::task::{Context, Waker};

use embassy_futures::{block_on, yield_now};
use ostrakon_core::{DiskError, Duration};
use ostrakon_fakes::fence_param;
use ostrakon_harness::released::stored;
use ostrakon_kit::pins::ResetPeer;
use ostrakon_kit::shared_memory::{Area, AsyncSharedMemory, Error, convert_area, convert_area_async};
use ostrakon_seeds::Scale;

use crate::chip::{AsyncChip, CHIP_BYTES, Chip, Node, RANGE, label};
use crate::flips::{area, flips, record};
use crate::format::{LAYOUT_1, transfer};
use crate::settings::{COPIES, HEADERS, OLD_COPIES, OLD_HEADERS};

#[derive(Default)]
struct Peer {
    is_held: Cell<bool>,
    resets: Cell<u32>,
}

impl ResetPeer for &Peer {
    fn reset_peer(&mut self) -> bool {
        unreachable!("a pulse would let the peer boot")
    }

    fn hold_peer_in_reset(&mut self) -> bool {
        self.resets.set(self.resets.get() + 1);
        self.is_held.set(true);
        true
    }

    fn can_hold_peer(&self) -> bool {
        true
    }

    fn release_peer(&mut self) -> bool {
        self.is_held.set(false);
        true
    }

    fn is_peer_in_reset(&self) -> bool {
        self.is_held.get()
    }
}

fn convert_with(chip: &Chip, range: &Range<u32>, peer: impl ResetPeer) -> Result<(), Error> {
    let area = Area::new(CHIP_BYTES, range.clone()).unwrap();
    convert_area(chip.clone(), area, &mut [0; _], peer)
}

fn convert(chip: &Chip, range: &Range<u32>) -> Result<(), Error> {
    let peer = Peer::default();
    let result = convert_with(chip, range, &peer);
    assert!(!peer.is_held.get());
    result
}

/// A chip of layout 1 whose leader has saved a record that fills it.
fn old_chip(range: &Range<u32>) -> Chip {
    let chip = Chip::of_layout_1(range);
    Node::leader_in_area(&chip, range.clone(), 1)
        .save(&record(range, 1))
        .unwrap();
    chip
}

#[track_caller]
fn assert_has_record(chip: &Chip, range: &Range<u32>, case: impl std::fmt::Debug) {
    let loaded = Node::in_area(chip, range.clone(), 2).load();
    assert!(loaded == Ok(Some(record(range, 1))), "{range:?}, {case:?}");
}

fn labels(chip: &Chip, version: u32, range: &Range<u32>) -> usize {
    let label = label(version, range);
    chip.bytes()
        .windows(label.len())
        .filter(|&bytes| bytes == label)
        .count()
}

#[test]
fn each_open_warns_until_the_chip_is_converted() {
    let chip = Chip::of_layout_1(&RANGE);
    let warning = |number| Node::leader(&chip, number).kit.board().warning;
    assert_eq!([1, 2].map(warning), [Some(ostrakon_kit::Error::OldLayout); 2]);

    convert(&chip, &RANGE).unwrap();
    assert_eq!(warning(3), None);
}

#[test]
fn released_chip_keeps_its_leader_and_its_settings() {
    let blocks = |chip: &Chip| {
        let disk = &mut chip.disk();
        [16, 32]
            .into_iter()
            .chain(64..80)
            .chain(81..128)
            .map(|block| transfer(disk, block, None).unwrap())
            .collect::<Vec<_>>()
    };
    for is_async in [false, true] {
        let chip = Chip::with(stored(LAYOUT_1).unwrap());
        let before = blocks(&chip);
        let peer = Peer::default();
        let converted = if is_async {
            let area = Area::new(CHIP_BYTES, RANGE).unwrap();
            block_on(convert_area_async(
                AsyncChip(chip.clone()),
                area,
                &mut [0; _],
                &peer,
            ))
        } else {
            convert_with(&chip, &RANGE, &peer)
        };

        assert_eq!(
            (converted, peer.resets.get(), peer.is_held.get()),
            (Ok(()), 1, false)
        );
        assert_eq!([1, 2].map(|version| labels(&chip, version, &RANGE)), [0, 2]);
        assert!(blocks(&chip) == before);
        assert!(COPIES.iter().all(|&at| chip.bytes()[at..].starts_with(b"fan=70")));
        assert_eq!(
            chip.bytes()[HEADERS[0] + 7..][..16],
            chip.bytes()[HEADERS[1] + 7..][..16]
        );

        let mut node = Node::leader(&chip, 2);
        assert_eq!(node.kit.board().fenced, [fence_param(1)]);
        assert_eq!(node.load(), Ok(Some(b"fan=70".to_vec())));
    }
}

#[test]
fn converted_chip_is_not_written_and_its_peer_is_not_reset() {
    let chip = old_chip(&RANGE);
    convert(&chip, &RANGE).unwrap();
    let peer = Peer::default();
    assert_eq!(chip.cut_after(0, || convert_with(&chip, &RANGE, &peer)), Ok(()));
    assert_eq!(peer.resets.get(), 0);
}

#[test]
fn nothing_is_written_unless_the_peer_is_in_reset() {
    let chip = old_chip(&RANGE);
    let before = chip.bytes();
    let pulse = || -> bool { panic!("a needless reset") };
    assert_eq!(convert_with(&chip, &RANGE, pulse), Err(Error::PeerNotHeld));
    assert!(chip.bytes() == before);

    // Something else releases the line, as the arbiter may.
    let peer: &'static Peer = Box::leak(Box::default());
    chip.interrupt_after(200, || peer.is_held.set(false));
    assert_eq!(convert_with(&chip, &RANGE, peer), Err(Error::PeerNotHeld));
    assert_has_record(&chip, &RANGE, "released");
}

#[test]
fn corrupt_settings_are_refused_without_a_reset() {
    for (places, length) in [(OLD_COPIES, 1), (OLD_HEADERS, 24)] {
        let chip = old_chip(&RANGE);
        for at in places.into_iter().flat_map(|at| at..at + length) {
            chip.0.borrow_mut().bytes[at] ^= 0x5a;
        }
        let before = chip.bytes();

        let peer = Peer::default();
        assert_eq!(convert_with(&chip, &RANGE, &peer), Err(Error::SettingsCorrupt));
        assert!(chip.bytes() == before && peer.resets.get() == 0);
    }
}

/// Every transfer is pending once.
struct SlowChip(AsyncChip);

impl AsyncSharedMemory for SlowChip {
    async fn read(&mut self, offset: u32, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        yield_now().await;
        self.0.read(offset, bytes, limit).await
    }

    async fn write(&mut self, offset: u32, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        yield_now().await;
        self.0.write(offset, bytes, limit).await
    }
}

#[test]
fn dropped_conversion_releases_the_peer() {
    let chip = old_chip(&RANGE);
    let before = chip.bytes();
    let area = Area::new(CHIP_BYTES, RANGE).unwrap();
    let (peer, buffer) = (Peer::default(), &mut [0; _]);
    let memory = SlowChip(AsyncChip(chip.clone()));
    let mut future = Box::pin(convert_area_async(memory, area, buffer, &peer));
    while chip.bytes() == before {
        assert!(
            future
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_pending()
        );
    }
    assert!(peer.is_held.get());

    drop(future);
    assert!(!peer.is_held.get());
    assert_has_record(&chip, &RANGE, "dropped");
}

#[test]
fn next_call_finishes_a_conversion_that_left_a_label_of_each_layout() {
    let range = area(368, 0);
    let image = old_chip(&range).bytes();
    let label_counts = |chip: &Chip| [1, 2].map(|version| labels(chip, version, &range));
    let mut cut_chips = (0..).step_by(8).map_while(|cut| {
        let chip = Chip::with(image.clone());
        chip.cut_after(cut, || convert(&chip, &range))
            .is_err()
            .then_some(chip)
    });
    let chip = cut_chips.find(|chip| label_counts(chip) == [1, 1]).unwrap();

    assert_eq!(convert(&chip, &range), Ok(()));
    assert_eq!(label_counts(&chip), [0, 2]);
    assert_has_record(&chip, &range, "finished");
}

/// Cuts the power after every `stride` bytes of the conversion of `image`.
fn cut_everywhere(image: &[u8], range: &Range<u32>, stride: usize) {
    for cut in (0..).step_by(stride) {
        let chip = Chip::with(image.to_vec());
        if chip.cut_after(cut, || convert(&chip, range)).is_ok() {
            return assert!(cut > 0);
        }
        assert_has_record(&chip, range, cut);

        if cut.is_multiple_of(16) {
            let mut leader = Node::leader_in_area(&chip, range.clone(), 2);
            assert_eq!(leader.kit.board().fenced, [fence_param(1)], "{range:?}, {cut}");
        }
        convert(&chip, range).unwrap();
        assert_eq!(
            [1, 2].map(|version| labels(&chip, version, range)),
            [0, 2],
            "{cut}"
        );
        assert_has_record(&chip, range, cut);
    }
}

#[test]
fn power_cut_at_any_byte_loses_nothing() {
    let stride = Scale::from_env().stride(23);
    for (range, stride) in [(area(368, 0), 1), (area(0, 200), 1), (368..CHIP_BYTES, stride)] {
        cut_everywhere(&old_chip(&range).bytes(), &range, stride);
    }
}

#[test]
fn power_cut_loses_nothing_on_a_damaged_chip() {
    let image = old_chip(&RANGE).bytes();
    let seam = OLD_COPIES[1] - 20..OLD_COPIES[1] + 20;
    let in_copy = |copy: usize| OLD_COPIES[copy] + 500..OLD_COPIES[copy] + 600;
    let header = |copy: usize| OLD_HEADERS[copy]..OLD_HEADERS[copy] + 24;
    let first_label = 0..365;
    let last_label = 32_744..32_768;
    for damage in [
        seam,
        in_copy(0),
        in_copy(1),
        header(0),
        header(1),
        first_label,
        last_label,
    ] {
        let mut image = image.clone();
        image[damage].fill(0x33);
        cut_everywhere(&image, &RANGE, Scale::from_env().stride(61));
    }
}

#[test]
fn flipped_address_bit_loses_nothing() {
    for (range, stride) in [(area(368, 64), 1), (0..CHIP_BYTES, Scale::from_env().stride(4))] {
        let image = old_chip(&range).bytes();
        let clean = Chip::with(image.clone());
        convert(&clean, &range).unwrap();
        let writes = clean.0.borrow().writes;

        for flip in flips(0..writes).step_by(stride) {
            let chip = Chip::with(image.clone());
            chip.0.borrow_mut().flip = Some(flip);
            assert_eq!(convert(&chip, &range), Ok(()), "{range:?}, {flip:?}");
            assert_has_record(&chip, &range, flip);
        }
    }
}

/// The cut follows the stray write at once, or after a part of the next write.
#[test]
fn flipped_address_bit_and_a_power_cut_do_not_keep_the_chip_from_opening() {
    for range in [area(0, 64), area(368, 64)] {
        let image = old_chip(&range).bytes();
        let clean = Chip::with(image.clone());
        convert(&clean, &range).unwrap();
        let writes = clean.0.borrow().writes;

        for (flip, bytes_after) in flips(0..writes).flat_map(|flip| [(flip, 0), (flip, 12)]) {
            let chip = Chip::with(image.clone());
            chip.0.borrow_mut().flip = Some(flip);
            chip.0.borrow_mut().budget_after_flip = Some(bytes_after);
            _ = convert(&chip, &range);
            assert_eq!(
                Chip::with(chip.bytes()).open(range.clone()),
                Ok(()),
                "{range:?}, {flip:?}"
            );
        }
    }
}
