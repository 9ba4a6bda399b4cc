//! Tells a write that has not finished from corruption.
//!
//! Log blocks and checkpoint records have two copies, which land at different times. A slow disk or a crash
//! can therefore leave one copy with its old content, or with a mix of old and new sectors (A1). Such a copy is
//! corrupt only if a later write proves that it was durable, or if no mix of sectors explains it.

use std::ops::Range;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::rules::RootName;
use ostrakon_core::store::tools::Root;

use super::{Result, Source};
use crate::checksum;

const SECTOR_BYTES: usize = 512;

/// Fields of the block header: see docs/internals/formats.md.
const CHECKSUM: Range<usize> = 0..4;
/// The magic number, the version, the kind and the volume.
const IDENTITY: Range<usize> = 4..32;
const BLOCK_NUMBER: Range<usize> = 32..40;
/// The generation and the number of a log block or a checkpoint record, which no other write shares.
const NAME: Range<usize> = 64..88;

/// What a block held before the write.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Before {
    /// A block of the same kind and volume.
    SameKind,
    /// Formatting leaves most blocks alone.
    Anything,
}

/// Whether an interrupted write of `new` could have left `found`, which is empty if it is unreadable.
fn is_partial_write(found: &[u8], new: &[u8], before: Before) -> bool {
    if found.len() != BLOCK_BYTES {
        return false;
    }

    let is_new = |range: Range<usize>| found[range.clone()] == new[range];
    if is_new(CHECKSUM) || (is_new(IDENTITY) && is_new(NAME)) {
        // The first sector has landed. An old sector could differ by only one byte, but far more rarely than
        // a bit flips.
        let differences = found.iter().zip(new).filter(|(found, new)| found != new);
        is_new(0..SECTOR_BYTES) && differences.count() > 1
    } else {
        before == Before::Anything || (is_new(IDENTITY) && is_new(BLOCK_NUMBER))
    }
}

/// The number below which the blocks of this checkpoint's log, which ends at `end`, are known to have been
/// durable in all copies.
pub(super) fn durable_log_end(source: &Source<'_>, checkpoint: &Root, end: u64) -> Result<u64> {
    let codec = &source.codec;
    let mut durable = checkpoint.log_until;
    // The last blocks know most. Those of an incomplete write may lie past the end.
    for number in end.saturating_sub(1)..=end + codec.log_overshoot() {
        for at in codec.log_blocks(checkpoint.name, number) {
            if let Some((name, known)) = codec.read_log(&source.read(at)?, at)
                && name.generation == checkpoint.name.generation
            {
                durable = durable.max(known);
            }
        }
    }
    Ok(durable)
}

/// Whether the invalid copy `at` of a log block that is not known to be durable may be an unfinished write.
pub(super) fn is_log_write(source: &Source<'_>, checkpoint: &Root, number: u64, at: u64) -> Result<bool> {
    let codec = &source.codec;
    let Some(other) = codec
        .log_blocks(checkpoint.name, number)
        .find(|&other| other != at)
    else {
        return Ok(false);
    };

    let mut new = source.read(other)?;
    if new.len() != BLOCK_BYTES {
        return Ok(false);
    }
    // The copies differ only in their address.
    new[BLOCK_NUMBER].copy_from_slice(&source.volume_block(at).0.to_le_bytes());
    let sum = checksum(&new[CHECKSUM.end..]);
    new[CHECKSUM].copy_from_slice(&sum.to_le_bytes());

    let ring = codec.log_numbers(checkpoint);
    let before = if number >= ring.end - ring.start {
        Before::SameKind
    } else {
        Before::Anything
    };
    let found = source.read(at)?;
    Ok(found == new || is_partial_write(&found, &new, before))
}

/// Whether `found`, the wrong copy `at` of the newest checkpoint record, may be an unfinished write of `new`.
pub(super) fn is_checkpoint_write(
    source: &Source<'_>,
    checkpoint: &Root,
    at: u64,
    found: &[u8],
    new: &[u8],
) -> Result<bool> {
    let codec = &source.codec;
    let name = checkpoint.name;
    // From format 3 on, the first copy is durable before the second is written.
    let is_first = codec.layout().version() >= 3
        && codec
            .root(checkpoint)
            .next()
            .is_some_and(|(first, _)| first == at);
    // Formatting writes the label last.
    if is_first || name.generation.number == 0 {
        return Ok(false);
    }

    // The next checkpoint begins only after this one is durable (S4).
    let is_next = |map: &RootName| map.generation == name.generation && map.seq > name.seq;
    if source.maps()?.iter().any(is_next) {
        return Ok(false);
    }

    let mut inherited_seq = None;
    for slot in codec.root_blocks() {
        let older = codec.read_root(&source.read(slot)?, slot).map(|older| older.name);
        let inherited = older.filter(|older| older.generation.number < name.generation.number);
        inherited_seq = inherited_seq.max(inherited.map(|older| older.seq));
    }

    Ok(match inherited_seq.map(|seq| name.seq.saturating_sub(seq)) {
        // A leader alternates between two slots, so it has overwritten a record, and changed only one sector.
        Some(3..) if name.generation.term != super::local_leader::TOOLS_TERM.0 => {
            codec.read_root(found, at).is_some()
        }
        // It logs nothing of its own before its first checkpoint is durable (S2).
        Some(1) => {
            let has_logged = codec.judge_log(checkpoint, |at| source.read(at))?.0 > checkpoint.log_until;
            !has_logged && is_partial_write(found, new, Before::Anything)
        }
        _ => is_partial_write(found, new, Before::Anything),
    })
}

/// The checkpoint record that an interrupted write over foreign data would have left in these bytes. A record
/// fills part of one sector, and the rest of its block is zero.
pub(super) fn torn_checkpoint(found: &[u8]) -> Option<Vec<u8>> {
    let mut new = found.get(..SECTOR_BYTES)?.to_vec();
    new.resize(BLOCK_BYTES, 0);
    is_partial_write(found, &new, Before::Anything).then_some(new)
}
