//! Fuzzes blocks of each kind: with any content, or damaged and with a corrected checksum.

use arbitrary::{Result, Unstructured};
use ostrakon_core::bounds::{BLOCK_BYTES, TERM_MAX};
use ostrakon_core::format::{
    BlockError, CLIENTS_PER_BLOCK, Doorbell, QuorumHead, RegionBlock, Shortener, TableBlock, encode_empty,
    encode_quorum, encode_table_block, expand_blocks, identify, intact_header, is_whole, names_volume,
    stated_sectors,
};
use ostrakon_core::platform::checksum::padded;
use ostrakon_core::{BlockNo, LogEntry, SuperBlock, VolumeId};

use crate::any::{any_bell, any_head, any_log, any_record, any_super, maybe};
use crate::mutate::{checksum, damage, repair};

type Block = [u8; BLOCK_BYTES];

/// Makes a block, damages it, and decodes it as every kind.
pub fn run(u: &mut Unstructured<'_>) -> Result<()> {
    let at = BlockNo(u.arbitrary()?);
    let volume = VolumeId(u.arbitrary()?);
    let mut bytes = any_block(u, at, volume)?;
    if u.ratio(7, 8)? {
        damage(u, &mut bytes)?;
    }
    if u.ratio(15, 16)? {
        repair(&mut bytes);
    } else if is_whole(&bytes, at, &volume, checksum) {
        let found = bytes;
        repair(&mut bytes);
        assert!(bytes == found, "a block with a wrong checksum counts as intact");
    }
    let length = if u.ratio(1, 32)? {
        u.int_in_range(0..=BLOCK_BYTES)?
    } else {
        BLOCK_BYTES
    };
    check_decoders(&bytes[..length], at, volume);
    check_decode_after(u, &bytes, at, volume)
}

/// Decoding a region block after a similar one must give the same result as decoding it alone.
fn check_decode_after(u: &mut Unstructured<'_>, before: &Block, at: BlockNo, volume: VolumeId) -> Result<()> {
    let Ok(RegionBlock::Written(_, entries)) = RegionBlock::decode(before, at, volume, checksum) else {
        return Ok(());
    };
    let mut bytes = *before;
    damage(u, &mut bytes)?;
    repair(&mut bytes);
    let after = RegionBlock::decode_after(&bytes, at, volume, checksum, padded, Some(&entries));
    let alone = RegionBlock::decode(&bytes, at, volume, checksum);
    assert_eq!(
        decoded_content(after),
        decoded_content(alone),
        "decoding depends on the previous block"
    );
    Ok(())
}

/// The decoded content of a block.
fn decoded_content(
    read: core::result::Result<RegionBlock<'_>, BlockError>,
) -> core::result::Result<Option<(QuorumHead, Vec<LogEntry>)>, BlockError> {
    Ok(match read? {
        RegionBlock::Empty => None,
        RegionBlock::Written(head, entries) => Some((head, entries.collect())),
    })
}

/// A valid block of any kind and content, or any bytes.
fn any_block(u: &mut Unstructured<'_>, at: BlockNo, volume: VolumeId) -> Result<Block> {
    let mut block = [0xa5; BLOCK_BYTES];
    match u.int_in_range(0..=5)? {
        0 => SuperBlock {
            volume,
            ..any_super(u)?
        }
        .encode(at, checksum, &mut block),
        1 => encode_quorum(&any_head(u)?, &any_log(u)?, at, volume, checksum, &mut block),
        2 => encode_empty(at, volume, checksum, &mut block),
        3 => any_bell(u)?.encode(at, volume, checksum, &mut block),
        4 => {
            let mut records = Vec::new();
            for _ in 0..u.int_in_range(0..=CLIENTS_PER_BLOCK)? {
                records.push(maybe(u, any_record)?);
            }
            let seq = u.arbitrary()?;
            encode_table_block(seq, records.into_iter(), at, volume, checksum, &mut block);
        }
        _ => u.fill_buffer(&mut block)?,
    }
    Ok(block)
}

/// Decodes a block as every kind. At most one decoder may accept it, and encoding the result must
/// give the same bytes.
fn check_decoders(bytes: &[u8], at: BlockNo, volume: VolumeId) {
    let mut accepted = 0;
    let mut same = |mut again: Block| {
        accepted += 1;
        // A format gives its version to blocks that voters encode in version 1.
        if again[8..10] != bytes[8..10] {
            again[8..10].copy_from_slice(&bytes[8..10]);
            repair(&mut again);
        }
        assert!(bytes == again, "a block does not round-trip");
    };
    let mut again = [0xa5; BLOCK_BYTES];
    if let Ok(state) = SuperBlock::decode(bytes, at, Some(volume), checksum) {
        assert_eq!(identify(bytes, at, checksum), Ok(volume));
        assert_eq!(
            SuperBlock::peek_server(bytes).map(|(server, _)| server),
            state.server
        );
        state.encode_led(SuperBlock::leader(bytes), at, checksum, &mut again);
        same(again);
    }
    match RegionBlock::decode(bytes, at, volume, checksum) {
        Ok(RegionBlock::Empty) => {
            encode_empty(at, volume, checksum, &mut again);
            same(again);
        }
        Ok(RegionBlock::Written(head, entries)) => {
            let absurd = entries.absurd();
            let log: Vec<LogEntry> = entries.collect();
            assert!(log.iter().all(|entry| entry.ballot.term.0 <= TERM_MAX));
            encode_quorum(&head, &log, at, volume, checksum, &mut again);
            // The decoder leaves out entries with absurd terms, so such a block cannot be encoded
            // again.
            if absurd == 0 {
                same(again);
            }
        }
        Err(error) => drop(error.to_string()),
    }
    if let Ok(bell) = Doorbell::decode(bytes, at, volume, checksum) {
        bell.encode(at, volume, checksum, &mut again);
        same(again);
    }
    if let Ok(table) = TableBlock::decode(bytes, at, volume, checksum) {
        let records = (0..CLIENTS_PER_BLOCK).map(|index| table.record(index));
        encode_table_block(table.seq, records, at, volume, checksum, &mut again);
        same(again);
    }
    assert!(accepted <= 1, "a block decodes as two kinds");
    // The mirror replaces a block that is not intact.
    let is_whole = is_whole(bytes, at, &volume, checksum);
    assert!(is_whole || accepted == 0, "a valid block counts as damaged");
    let named = intact_header(bytes, at, checksum).map(|(_, volume)| volume);
    assert_eq!(named == Some(volume), is_whole);
    assert!(names_volume(bytes, &volume) || !is_whole);

    let mut expanded = bytes.to_vec();
    expand_blocks(&mut expanded);
    assert!(
        accepted == 0 || expanded == bytes,
        "expansion changes a valid block"
    );
    check_short_form(&expanded);
}

/// Whatever follows a short block on the disk, its expansion is the whole block again.
fn check_short_form(whole: &[u8]) {
    let mut shortener = Shortener::NEW;
    shortener.observe(whole, checksum);
    let Some((first, sectors)) = shortener.shorten(whole) else {
        return;
    };
    // A corrupt length is lost, which does no harm.
    if whole[12] != 0 {
        return;
    }

    let mut stored = whole.to_vec();
    stored[..first.len()].copy_from_slice(&first);
    stored[sectors * first.len()..].fill(0xa5);
    assert_eq!(stated_sectors(&stored), sectors);

    expand_blocks(&mut stored);
    assert!(stored == whole, "a short block does not round-trip");
}
