//! Golden bytes, derived from `docs/internals/formats.md` independently of this crate. They must never
//! change. They include each block's checksum, which also pins the unlisted trailing zeros.

use super::golden_fields::{ANSWER, CLIENTS, DOORBELL, EMPTY, GREETING, QUORUM, SUPER, WELCOME};
use super::wire::{sample_answer, sample_greeting, sample_welcome};
use super::*;
use crate::format::wire::{Greeting, Message, Welcome};
use crate::format::{SUPER_COPIES, Shortener, VolumeFormat, expand_blocks};

/// Offset, name and bytes of each field; `00*24` stands for 24 zeros.
type Fields = &'static [(usize, &'static str, &'static str)];

fn bytes_of(fields: Fields) -> Vec<u8> {
    let mut bytes = Vec::new();
    for &(offset, name, text) in fields {
        assert_eq!(bytes.len(), offset, "offset of {name}");
        match text.strip_prefix("00*") {
            Some(count) => {
                let count = count.parse::<usize>().expect("a count of zeros");
                bytes.resize(offset + count, 0);
            }
            None => bytes.extend((0..text.len()).step_by(2).map(|digit| {
                let pair = &text[digit..digit + 2];
                u8::from_str_radix(pair, 16).expect("two hexadecimal digits")
            })),
        }
    }
    bytes
}

fn block_of(fields: Fields) -> Vec<u8> {
    let mut bytes = bytes_of(fields);
    bytes.resize(BLOCK_BYTES, 0);
    bytes
}

/// Names the first field that differs, instead of printing two whole blocks.
fn same_bytes(fields: Fields, golden: &[u8], written: &[u8]) {
    if let Some(offset) = (0..golden.len()).find(|&offset| golden[offset] != written[offset]) {
        let field = fields.iter().rfind(|field| field.0 <= offset);
        panic!("byte {offset} differs, in {field:?}");
    }
    assert_eq!(golden.len(), written.len());
}

#[test]
fn superblock_matches_golden_bytes() {
    let golden = block_of(SUPER);
    same_bytes(SUPER, &golden, &super_sample().bytes);
    let read = SuperBlock::decode(&golden, SUPER_COPIES[1], None, hardware);
    assert_eq!(read, Ok(sample_super()));
    assert_eq!(SuperBlock::leader(&golden), Some(&sample_leader()));
}

#[test]
fn superblock_of_version_5_matches_golden_bytes() {
    for (format, voters_max, crc) in [
        (VolumeFormat::Short, 16, 0x6ab04030_u32),
        (VolumeFormat::Pair, 4, 0x699519e5_u32),
    ] {
        let mut golden = block_of(SUPER);
        golden[..4].copy_from_slice(&crc.to_le_bytes());
        golden[8] = 5;
        golden[139] = voters_max;

        let mut state = sample_super();
        state.geometry.format = format;
        let mut written = [0; BLOCK_BYTES];
        state.encode_led(Some(&sample_leader()), SUPER_COPIES[1], hardware, &mut written);
        same_bytes(SUPER, &golden, &written);
        assert_eq!(
            SuperBlock::decode(&golden, SUPER_COPIES[1], None, hardware),
            Ok(state)
        );
    }
}

#[test]
fn short_doorbell_matches_golden_bytes() {
    let golden = block_of(DOORBELL);
    let mut short = golden.clone();
    short[12] = 1;
    short[512..].fill(0xee);

    let mut state = sample_super();
    state.geometry.format = VolumeFormat::Pair;
    let mut superblock = [0; BLOCK_BYTES];
    state.encode(SUPER_COPIES[0], hardware, &mut superblock);
    let mut shortener = Shortener::NEW;
    shortener.observe(&superblock, hardware);
    let (first, sectors) = shortener
        .shorten(&golden)
        .expect("a pair's volume allows short blocks");
    assert_eq!((&first[..], sectors), (&short[..512], 1));

    expand_blocks(&mut short);
    same_bytes(DOORBELL, &golden, &short);
}

#[test]
fn empty_quorum_block_matches_golden_bytes() {
    let golden = block_of(EMPTY);
    same_bytes(EMPTY, &golden, &empty_sample().bytes);
    let read = RegionBlock::decode(&golden, BlockNo(64), VOLUME, hardware);
    assert!(matches!(read, Ok(RegionBlock::Empty)));
}

#[test]
fn quorum_block_matches_golden_bytes() {
    let golden = block_of(QUORUM);
    same_bytes(QUORUM, &golden, &quorum_sample().bytes);
    match RegionBlock::decode(&golden, BlockNo(70), VOLUME, hardware) {
        Ok(RegionBlock::Written(head, log)) => {
            assert_eq!(head, sample_head());
            assert!(log.eq(sample_log()));
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn doorbell_matches_golden_bytes() {
    let golden = block_of(DOORBELL);
    same_bytes(DOORBELL, &golden, &bell_sample().bytes);
    let read = Doorbell::decode(&golden, BlockNo(128), VOLUME, hardware);
    assert_eq!(read, Ok(sample_bell()));
}

#[test]
fn client_table_matches_golden_bytes() {
    let golden = block_of(CLIENTS);
    same_bytes(CLIENTS, &golden, &clients_sample().bytes);
    let table = TableBlock::decode(&golden, BlockNo(129), VOLUME, hardware).expect("the golden table");
    assert_eq!(table.seq, 0x99);
    assert_eq!([0, 1, 2].map(|index| table.record(index)), sample_records());
    assert!((3..100).all(|index| table.record(index).is_none()));
}

#[test]
fn frame_matches_golden_bytes() {
    let golden = bytes_of(ANSWER);
    let mut written = [0xa5; 64];
    let length = sample_answer().encode(&mut written).expect("room enough");
    same_bytes(ANSWER, &golden, &written[..length]);
    assert_eq!(Message::decode(&golden), Ok(sample_answer()));
}

#[test]
fn greeting_matches_golden_bytes() {
    let golden = bytes_of(GREETING);
    let mut written = [0xa5; Greeting::BYTES];
    sample_greeting().encode(&mut written);
    same_bytes(GREETING, &golden, &written);
    assert_eq!(Greeting::decode(&golden), Ok(sample_greeting()));
}

#[test]
fn welcome_matches_golden_bytes() {
    let golden = bytes_of(WELCOME);
    let mut written = [0xa5; Welcome::BYTES];
    sample_welcome().encode(&mut written);
    same_bytes(WELCOME, &golden, &written);
    assert_eq!(Welcome::decode(&golden), Ok(sample_welcome()));
}
