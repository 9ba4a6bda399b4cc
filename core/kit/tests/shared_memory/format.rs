//! Telling the states of a chip apart, and the stored layout.

use std::mem::MaybeUninit;
use std::ops::Range;

use ostrakon_core::platform::checksum;
use ostrakon_core::{
    BlockNo, Config, DiskError, DiskOutcome, DiskRequest, Duration, Event, Fault, Instant, IoId,
};
use ostrakon_fakes::{MockBoard, VirtualClock, fence_param};
use ostrakon_harness::released::stored;
use ostrakon_kit::shared_memory::{AREA_BYTES_MIN, Area, Error};
use ostrakon_kit::{Disk, Kit};

use crate::chip::{CHIP_BYTES, Chip, Node, RANGE, label};
use crate::settings::{COPIES, HEADERS, OLD_COPIES};

// These offsets are from docs/internals/formats.md, and not from the code that they check.
const AREA_START: usize = 256;
const AREA_END: usize = 32_768;
const FRAMES: usize = 72;

pub(crate) const LABELS: [usize; 2] = [AREA_START + 23_832, AREA_END - LABEL_BYTES];
const LABEL_BYTES: usize = 24;
const LABEL_VERSION_AT: usize = 8;
const LABEL_CHECKSUM_AT: usize = 20;

/// Offsets in the header of every block.
mod header {
    pub(super) const MAGIC: usize = 4;
    pub(super) const VERSION: usize = 8;
    pub(super) const KIND: usize = 10;
    pub(super) const BLOCK: usize = 32;
}

/// Offsets in a superblock.
mod superblock {
    pub(super) const SEQ: usize = 64;
    pub(super) const QUORUM_COUNT: usize = 136;
    pub(super) const REGION: usize = 144;
    pub(super) const DOORBELL: usize = 152;
    pub(super) const CLIENTS: usize = 160;
    pub(super) const RESERVED: usize = 184;
}

/// Offsets in a vote block, and in its first log entry.
mod vote {
    pub(super) const WRITER: usize = 64;
    pub(super) const KIND: usize = 158;
    pub(super) const LOG_COUNT: usize = 160;
    const LOG: usize = 208;
    pub(super) const ENTRY_TERM: usize = LOG;
    pub(super) const ENTRY_RID: usize = LOG + 8;
    pub(super) const ENTRY_ADDR_FAMILY: usize = LOG + 40;
    pub(super) const ENTRY_FENCE_PARAM: usize = LOG + 68;
}

fn set_checksum(block: &mut [u8]) {
    let (field, covered) = block.split_at_mut(size_of::<u32>());
    field.copy_from_slice(&checksum::compact(covered).to_le_bytes());
}

#[track_caller]
fn assert_refused(chip: &Chip, range: Range<u32>, error: Error) {
    let before = chip.bytes();
    assert_eq!(chip.open(range), Err(error));
    assert!(chip.bytes() == before, "a refused chip was written");
}

fn formatted(fill: u8) -> Chip {
    let chip = Chip::blank(fill);
    chip.open(RANGE).unwrap();
    chip
}

#[test]
fn interrupted_format_completes_on_next_open() {
    for fill in [0, 0xff] {
        for bytes in 0..3 * LABEL_BYTES + FRAMES {
            let chip = Chip::blank(fill);
            assert_eq!(
                chip.cut_after(bytes, || chip.open(RANGE)),
                Err(Error::Bus(DiskError::Failed))
            );
            assert_eq!(Node::leader(&chip, 1).load(), Ok(None));
        }
    }
}

/// A reset of a late formatter can flip the lowest bit of a marker.
#[test]
fn torn_format_markers_do_not_corrupt_used_frames() {
    let chip = formatted(0);
    let empty = chip.bytes();
    Node::leader(&chip, 1).save(b"kept").unwrap();
    for at in (AREA_START..LABELS[0])
        .chain(HEADERS[0]..LABELS[1])
        .filter(|&at| empty[at] != 0)
    {
        chip.0.borrow_mut().bytes[at] ^= 1;
    }
    let mut node = Node::leader(&chip, 2);
    assert_eq!(node.kit.board().fenced, [fence_param(1)]);
    assert_eq!(node.load(), Ok(Some(b"kept".to_vec())));
}

#[test]
fn format_that_stalls_does_not_harm_the_peer() {
    for transfers in (0..450).step_by(7) {
        let chip = Chip::blank(0xff);
        let peer = chip.clone();
        chip.interrupt_after(transfers, move || Node::leader(&peer, 1).save(b"kept").unwrap());
        let mut node = Node::leader(&chip, 2);
        assert_eq!(node.kit.board().fenced, [fence_param(1)]);
        assert_eq!(node.load(), Ok(Some(b"kept".to_vec())));
    }
}

#[test]
fn one_foreign_byte_anywhere_in_the_area_is_rejected() {
    // A sample of the area, and every byte in and near the labels.
    let offsets: Vec<u32> = RANGE
        .step_by(173)
        .chain(RANGE.start..RANGE.start + 34)
        .chain(LABELS[0] as u32..LABELS[0] as u32 + 34)
        .chain(RANGE.end - 78..RANGE.end)
        .collect();
    for offset in offsets {
        let chip = Chip::blank(if offset % 2 == 0 { 0 } else { 0xff });
        // No byte of a label or a marker has this value.
        chip.0.borrow_mut().bytes[offset as usize] = 0x35;
        assert_refused(&chip, RANGE, Error::Foreign { offset });
    }
    let chip = Chip::blank(0xff);
    chip.0.borrow_mut().bytes[9_000] = 0;
    assert_refused(&chip, RANGE, Error::Foreign { offset: 9_000 });
}

#[test]
fn rejects_second_volume_on_chip_even_without_overlap() {
    let chip = Chip::with(vec![0; 128 << 10]);
    let start: u32 = 40_000;
    let end: u32 = 70_000;
    chip.open(start..end).unwrap();
    for range in [start + 1..end, start..end - 1, 0..30_000, 80_000..110_000] {
        assert_refused(&chip, range, Error::OtherArea { start, end });
    }
    for transfers in (0..600).step_by(20) {
        let chip = Chip::with(vec![0; 64 << 10]);
        let peer = chip.clone();
        chip.interrupt_after(transfers, move || _ = peer.open(0..30_000));
        assert!(chip.open(30_000..60_000).is_err() || chip.open(0..30_000).is_err());
    }
}

#[test]
fn open_adopts_an_area_that_lies_within_its_range() {
    for range in [368..CHIP_BYTES, 256..30_000, 0..25_000] {
        for chip in [Chip::blank(0xff), Chip::of_layout_1(&range)] {
            Node::leader_in_area(&chip, range.clone(), 1)
                .save(b"old")
                .unwrap();
            let before = chip.bytes();

            let mut wide = Node::leader_in_area(&chip, 0..CHIP_BYTES, 2);
            assert_eq!(wide.kit.board().fenced, [fence_param(1)]);
            assert_eq!(wide.load(), Ok(Some(b"old".to_vec())));
            wide.save(b"new").unwrap();

            assert_eq!(
                Node::in_area(&chip, range.clone(), 1).load(),
                Ok(Some(b"new".to_vec()))
            );
            for outside in [0..range.start as usize, range.end as usize..AREA_END] {
                assert!(chip.bytes()[outside.clone()] == before[outside]);
            }
        }
    }
}

#[test]
fn format_that_an_older_release_has_begun_keeps_its_layout() {
    let chip = Chip::blank(0);
    chip.0.borrow_mut().bytes[AREA_START..][..LABEL_BYTES].copy_from_slice(&label(1, &RANGE));
    chip.open(RANGE).unwrap();
    assert!(chip.bytes() == Chip::of_layout_1(&RANGE).bytes());
}

#[test]
fn newer_layout_is_not_mistaken_for_corruption() {
    for at in LABELS {
        let chip = formatted(0);
        Node::leader(&chip, 1);
        chip.0.borrow_mut().bytes[at + LABEL_VERSION_AT] = 4;
        assert_eq!(chip.open(RANGE), Ok(()), "one corrupt byte is tolerated");
        let sum = checksum::compact(&chip.bytes()[at..at + LABEL_CHECKSUM_AT]);
        chip.0.borrow_mut().bytes[at + LABEL_CHECKSUM_AT..at + LABEL_BYTES]
            .copy_from_slice(&sum.to_le_bytes());
        assert_refused(&chip, RANGE, Error::Version { found: 4 });
    }
}

#[test]
fn one_destroyed_label_loses_nothing_and_is_not_overwritten() {
    for (at, fill) in LABELS
        .into_iter()
        .flat_map(|at| [(at, 0), (at, 0x33), (at, 0xff)])
    {
        let chip = formatted(0);
        let mut leader = Node::leader(&chip, 1);
        leader.save(b"old").unwrap();
        chip.0.borrow_mut().bytes[at..at + LABEL_BYTES].fill(fill);
        // A torn header must not look like a failed transfer now.
        chip.cut_after(10, || leader.save(b"torn")).unwrap_err();
        let mut successor = Node::leader(&chip, 2);
        assert_eq!(successor.kit.board().fenced, [fence_param(1)]);
        assert_eq!(successor.load(), Ok(Some(b"old".to_vec())));
        successor.save(b"new").unwrap();
        assert_eq!(Node::new(&chip, 1).load(), Ok(Some(b"new".to_vec())));
        assert_eq!(chip.bytes()[at..at + LABEL_BYTES], [fill; LABEL_BYTES]);
    }
}

#[test]
fn one_stray_write_on_a_label_and_its_neighbours_does_not_keep_the_chip_from_opening() {
    let old_labels = [AREA_START, LABELS[1]];
    for (image, labels) in [(formatted(0), LABELS), (Chip::of_layout_1(&RANGE), old_labels)] {
        for (at, before) in labels
            .into_iter()
            .flat_map(|at| [0, 100, 256].map(|before| (at, before)))
        {
            let chip = Chip::with(image.bytes());
            chip.0.borrow_mut().bytes[at - before..AREA_END.min(at - before + 368)].fill(0x33);
            assert_eq!(chip.open(RANGE), Ok(()), "{at}, {before}");
        }
    }
}

#[test]
fn foreign_data_far_beyond_one_label_is_rejected_until_label_is_restored() {
    for (damage, intact) in [(LABELS[0] - 4_096..HEADERS[0], 1), (20_000..AREA_END, 0)] {
        let chip = formatted(0);
        Node::leader(&chip, 1).save(b"kept").unwrap();
        let label = label(3, &RANGE);
        chip.0.borrow_mut().bytes[damage].fill(0x33);
        chip.0.borrow_mut().bytes[LABELS[intact]..][..LABEL_BYTES].copy_from_slice(&label);
        assert_refused(&chip, RANGE, Error::LabelCorrupt);
        chip.0.borrow_mut().bytes[LABELS[1 - intact]..][..LABEL_BYTES].copy_from_slice(&label);
        assert_eq!(chip.open(RANGE), Ok(()));
    }
    let chip = formatted(0);
    for at in LABELS {
        chip.0.borrow_mut().bytes[at..at + LABEL_BYTES].fill(0x33);
    }
    assert_refused(
        &chip,
        RANGE,
        Error::Foreign {
            offset: LABELS[0] as u32,
        },
    );
}

#[test]
fn small_or_protected_chip_is_rejected() {
    assert_eq!(
        Area::new(8_192, 0..8_192),
        Err(Error::AreaTooSmall { found: 8_192 })
    );
    assert_eq!(
        Area::new(16_384, RANGE),
        Err(Error::ChipTooSmall {
            found: 16_384,
            needed: CHIP_BYTES
        })
    );
    assert_eq!(
        Area::new(CHIP_BYTES, 0..AREA_BYTES_MIN).unwrap().settings_bytes(),
        0
    );
    assert_eq!(
        Chip::with(vec![0; 8_192]).open(RANGE),
        Err(Error::Aliased {
            offset: LABELS[0] as u32 % 8_192
        })
    );
    let chip = Chip::blank(0xff);
    chip.0.borrow_mut().is_write_protected = true;
    assert_refused(
        &chip,
        RANGE,
        Error::Unwritable {
            offset: LABELS[0] as u32,
        },
    );
}

#[test]
fn configuration_that_could_overflow_a_frame_is_rejected() {
    let start = |param_bytes: usize, adjust: fn(&mut Config)| -> Option<ostrakon_kit::Error> {
        let mut board = MockBoard::new(1, 1);
        board.param.0[param_bytes - 1] = 1;
        Kit::new(VirtualClock::default(), Chip::blank(0).disk(), board, ())
            .start_elector(&mut MaybeUninit::uninit(), adjust)
            .err()
    };
    assert_eq!(start(8, |_| {}), None);
    assert_eq!(start(9, |_| {}), Some(ostrakon_kit::Error::FenceParamLength(9)));
    let unsupported: [fn(&mut Config); 5] = [
        |config| config.host.0 = 1,
        |config| config.boot.0[15] = 1,
        |config| config.voter.as_mut().unwrap().can_fence = false,
        |config| config.voter.as_mut().unwrap().lease = Some(Duration::from_secs(1)),
        |config| config.voter.as_mut().unwrap().server_addr.set_port(1),
    ];
    for adjust in unsupported {
        assert_eq!(start(1, adjust), Some(ostrakon_kit::Error::SharedMemoryConfig));
    }
}

/// Reads a block, or writes one that begins with `data`.
pub(crate) fn transfer(disk: &mut impl Disk, block: u64, data: Option<&[u8]>) -> Result<Vec<u8>, DiskError> {
    let id = IoId(0);
    let first = BlockNo(block);
    let count: u32 = 1;
    let limit = Duration(1);
    disk.buffer().unwrap().fill(0);
    if let Some(data) = data {
        disk.buffer().unwrap()[..data.len()].copy_from_slice(data);
    }
    let write = DiskRequest::Write {
        id,
        first,
        count,
        durable: true,
        limit,
    };
    disk.submit(
        Instant(0),
        data.map_or(
            DiskRequest::Read {
                id,
                first,
                count,
                limit,
            },
            |_| write,
        ),
    );
    let mut result: Result<Vec<u8>, DiskError> = Ok(Vec::new());
    disk.complete(&VirtualClock::default(), |_, outcome| match outcome {
        DiskOutcome::Read(bytes) => result = Ok(bytes.to_vec()),
        DiskOutcome::Failed(error) => result = Err(error),
        DiskOutcome::Done => {}
    });
    result
}

#[test]
fn superblock_survives_consecutive_torn_writes() {
    let chip = Chip::blank(0);
    let disk: &mut _ = &mut chip.disk();
    for cuts in (0..110).flat_map(|first| (0..110).map(move |second| [first, second])) {
        transfer(disk, 16, Some(&[1; 40])).unwrap();
        let mut old: u8 = 1;
        for (new, cut) in [(2, cuts[0]), (3, cuts[1])] {
            let has_failed = chip
                .cut_after(cut, || transfer(disk, 16, Some(&[new; 40])))
                .is_err();
            let found = transfer(disk, 16, None).unwrap();
            assert!(found[..40] == [new; 40] || has_failed && found[..40] == [old; 40]);
            old = found[0];
        }
    }
}

#[test]
fn recovers_from_election_log_overflow() {
    const BALLOTS: u8 = 20;
    const REGION_FIRST_BLOCK: u64 = 64;
    const KIND_VOTE: u8 = 1;
    const FAMILY_IPV4: u8 = 4;
    let chip = Chip::blank(0);
    let disk: &mut _ = &mut chip.disk();
    for number in 1..=BALLOTS {
        let at = REGION_FIRST_BLOCK + u64::from(number);
        let mut block = transfer(disk, at, None).unwrap();
        for offset in [vote::WRITER, vote::ENTRY_RID, vote::ENTRY_FENCE_PARAM] {
            block[offset..][..8].fill(number);
        }
        block[vote::KIND] = KIND_VOTE;
        block[vote::LOG_COUNT] = 1;
        block[vote::ENTRY_TERM] = number;
        block[vote::ENTRY_ADDR_FAMILY] = FAMILY_IPV4;
        set_checksum(&mut block);
        transfer(disk, at, Some(&block)).unwrap();
    }
    let mut node = Node::leader(&chip, 99);
    let board = node.kit.board();
    assert!(board.events.contains(&Event::Fault(Fault::LogFull)));
    assert!((1..=BALLOTS).all(|number| board.fenced.iter().any(|param| param.0[7] == number)));
}

#[test]
fn dead_bus_does_not_look_like_a_new_volume() {
    for fill in [0, 0xff] {
        let chip = Chip::blank(fill);
        let disk: &mut _ = &mut chip.disk();
        let mut node = Node::new(&chip, 1);
        chip.0.borrow_mut().bytes.fill(fill);
        for block in [16, 32, 64, 127, 128, 129] {
            assert_eq!(transfer(disk, block, None), Err(DiskError::Failed));
        }
        assert_eq!(node.load(), Err(Error::Bus(DiskError::Failed)));
    }
}

// The stored image of each layout, on a chip of zeros.
pub(crate) const LAYOUT_1: &str = "c0e7558b/fram.img";
const LAYOUT_2: &str = "0.10.0/fram.img";
const LAYOUT_3: &str = "0.11.0/fram.img";

#[test]
fn chip_of_each_layout_keeps_its_leader_and_its_settings() {
    for image in [LAYOUT_1, LAYOUT_2, LAYOUT_3] {
        let mut node = Node::leader(&Chip::with(stored(image).unwrap()), 2);
        assert_eq!(node.kit.board().fenced, [fence_param(1)]);
        assert_eq!(node.load(), Ok(Some(b"fan=70".to_vec())));
    }
}

// The election's frames depend on its random choices, so the next two tests compare only labels and settings.

#[test]
fn chip_of_layout_1_stays_in_it() {
    let chip = Chip::of_layout_1(&RANGE);
    Node::leader(&chip, 1).save(b"fan=70").unwrap();
    for range in [0..AREA_START + LABEL_BYTES, OLD_COPIES[0]..AREA_END] {
        assert!(chip.bytes()[range.clone()] == stored(LAYOUT_1).unwrap()[range]);
    }
}

#[test]
fn blank_chip_gets_layout_3() {
    let chip = Chip::blank(0);
    Node::leader(&chip, 1).save(b"fan=70").unwrap();
    for range in [
        0..AREA_START + LABEL_BYTES,
        LABELS[0]..COPIES[0] + 4_048,
        COPIES[1]..AREA_END,
    ] {
        assert!(chip.bytes()[range.clone()] == stored(LAYOUT_3).unwrap()[range]);
    }
}

#[test]
fn format_writes_only_the_documented_labels_and_markers() {
    for (start, capacity, first_label) in [(0, 0, 23_832), (367, 64, 23_832), (368, 3_992, 0)] {
        let range = start..start + AREA_BYTES_MIN + 2 * capacity as u32;
        let mut expected = vec![0; range.len()];
        let end = expected.len();
        for at in [first_label, end - LABEL_BYTES] {
            expected[at..][..LABEL_BYTES].copy_from_slice(&label(3, &range));
        }
        let region = (0..64).map(|frame| {
            if frame == 16 {
                23_976 + capacity
            } else {
                24 + frame * 368
            }
        });
        let frames = region.chain([23_576, 23_704, 5_912, 6_040, 6_168, 6_224, 23_856, end - 48]);
        for (at, marker) in frames.zip(128..) {
            expected[at + 6] = marker;
        }

        let chip = Chip::blank(0);
        chip.open(range.clone()).unwrap();
        assert!(chip.bytes()[start as usize..][..end] == expected, "{range:?}");
        assert_eq!(Area::new(CHIP_BYTES, range).unwrap().settings_bytes(), capacity);
    }
}

/// Core computes these blocks, but they are part of each layout. Never change them.
#[test]
fn unused_frames_decode_to_golden_blocks() {
    assert_unused_frames(&Chip::of_layout_1(&RANGE), 1, 0);
    assert_unused_frames(&Chip::blank(0), 5, 4);
}

fn assert_unused_frames(chip: &Chip, version: u8, voters_max: u8) {
    const VOTERS_MAX_AT: usize = 139;
    let disk: &mut _ = &mut chip.disk();
    let superblock: &[(usize, u8)] = &[
        (header::VERSION, version),
        (VOTERS_MAX_AT, voters_max),
        (header::KIND, 1),
        (superblock::SEQ, 1),
        (superblock::QUORUM_COUNT, 1),
        (superblock::REGION, 64),
        (superblock::DOORBELL, 128),
        (superblock::CLIENTS, 130),
        (superblock::RESERVED, 130),
    ];
    for (block, fields) in [
        (16, superblock),
        (32, superblock),
        (64, &[(header::KIND, 2)]),
        (128, &[(header::KIND, 3)]),
    ] {
        let mut expected: Vec<u8> = vec![0; 4096];
        expected[header::MAGIC..header::VERSION].copy_from_slice(b"OSTR");
        expected[header::VERSION] = 1;
        expected[header::BLOCK] = block;
        for &(at, byte) in fields {
            expected[at] = byte;
        }
        set_checksum(&mut expected);
        assert_eq!(transfer(disk, block.into(), None), Ok(expected));
    }
}
