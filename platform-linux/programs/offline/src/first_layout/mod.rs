//! Translates the oldest volume layout, which predates format 1, for `ostrakon upgrade`.
//!
//! Its blocks carry version 1, like those of format 1. It differs in three places:
//!
//! - The superblock points to a ring of fence records, in bytes that format 1 keeps zero.
//! - A client's record ends with a fence parameter, where format 1 has a fingerprint.
//! - The ring lies between the client table and the reserved blocks.

mod fences;

use std::ops::Range;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::{BlockError, Field};

use super::checksum;
pub use fences::{FenceRecord, FenceRing};

/// The superblock field that holds the ring's first block.
const RING_FIELD: Range<usize> = 176..184;

/// No ring can begin at this block. So the first release rejects a superblock with this value, while
/// later releases still recognize the first layout.
const IMPOSSIBLE_RING: u64 = 1;

const CHECKSUM_BYTES: usize = 4;
const RECORDS_FROM: usize = 100;
const RECORD_BYTES: usize = 108;
const FENCE_PARAM_FROM: usize = 68;

/// Whether a superblock copy was rejected because it has the first layout. Fields are validated after the
/// checksum, so corruption cannot cause this error.
pub(super) const fn is_old_superblock(error: &BlockError) -> bool {
    matches!(
        error,
        BlockError::Field {
            name: Field::Reserved176,
            ..
        }
    )
}

/// Translates a superblock copy to format 1.
pub(super) fn translate_superblock(bytes: &[u8]) -> Vec<u8> {
    edited(bytes, |block| block[RING_FIELD].fill(0))
}

/// Makes a superblock copy unmountable for every release, but keeps its content.
pub(super) fn closed_superblock(bytes: &[u8]) -> Vec<u8> {
    edited(bytes, |block| {
        block[RING_FIELD].copy_from_slice(&IMPOSSIBLE_RING.to_le_bytes());
    })
}

/// Translates a client table block to format 1, with empty fingerprints.
pub(super) fn translate_table(bytes: &[u8]) -> Vec<u8> {
    edited(bytes, |block| {
        for record in block[RECORDS_FROM..].as_chunks_mut::<RECORD_BYTES>().0 {
            record[FENCE_PARAM_FROM..].fill(0);
        }
    })
}

/// Edits a block and updates its checksum. A corrupt block stays unchanged, so that it remains invalid.
fn edited(bytes: &[u8], edit: impl FnOnce(&mut [u8])) -> Vec<u8> {
    let mut block = bytes.to_vec();
    if is_intact(bytes) {
        edit(&mut block);
        let sum = checksum(&block[CHECKSUM_BYTES..]);
        block[..CHECKSUM_BYTES].copy_from_slice(&sum.to_le_bytes());
    }
    block
}

fn is_intact(bytes: &[u8]) -> bool {
    bytes.len() == BLOCK_BYTES && bytes[..CHECKSUM_BYTES] == checksum(&bytes[CHECKSUM_BYTES..]).to_le_bytes()
}
