//! Reads the first volume layout, which commit 5e30c49 wrote.
//!
//! Its blocks carry version 1, like those of format 1. It differs in three places:
//!
//! - The super block names a ring of fence records, in bytes that format 1 keeps zero.
//! - A client's record ends with a fence parameter, where format 1 has a fingerprint.
//! - The ring lies between the client table and the reserved blocks.

mod fences;

use std::ops::Range;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::{BlockError, Field};

use super::checksum;
pub(crate) use fences::{FenceRecord, FenceRing};

/// The field of the super block that names the ring's first block.
const RING_FIELD: Range<usize> = 176..184;

/// No ring can begin at this block. So the first release refuses a super block that names it, and
/// later releases take it for the first layout.
const IMPOSSIBLE_RING: u64 = 1;

const CHECKSUM_BYTES: usize = 4;
const RECORDS_FROM: usize = 100;
const RECORD_BYTES: usize = 108;
const FENCE_PARAM_FROM: usize = 68;

/// Whether a copy of the super block was refused because it has the first layout. Fields are
/// judged after the checksum, so damage does not look like this.
pub(super) const fn is_its_super(error: &BlockError) -> bool {
    matches!(
        error,
        BlockError::Field {
            name: Field::Reserved176,
            ..
        }
    )
}

/// A copy of the super block, as format 1 would have it.
pub(super) fn translate_super(bytes: &[u8]) -> Vec<u8> {
    edited(bytes, |block| block[RING_FIELD].fill(0))
}

/// A copy of the super block that keeps its content, but with which no release can mount.
pub(super) fn closed_super(bytes: &[u8]) -> Vec<u8> {
    edited(bytes, |block| {
        block[RING_FIELD].copy_from_slice(&IMPOSSIBLE_RING.to_le_bytes())
    })
}

/// A block of the client table, as format 1 would have it without fingerprints.
pub(super) fn translate_table(bytes: &[u8]) -> Vec<u8> {
    edited(bytes, |block| {
        for record in block[RECORDS_FROM..].chunks_exact_mut(RECORD_BYTES) {
            record[FENCE_PARAM_FROM..].fill(0);
        }
    })
}

/// A damaged block stays as it is, so that it does not get a right checksum.
fn edited(bytes: &[u8], edit: impl FnOnce(&mut [u8])) -> Vec<u8> {
    let mut block = bytes.to_vec();
    if is_whole(bytes) {
        edit(&mut block);
        let sum = checksum(&block[CHECKSUM_BYTES..]);
        block[..CHECKSUM_BYTES].copy_from_slice(&sum.to_le_bytes());
    }
    block
}

fn is_whole(bytes: &[u8]) -> bool {
    bytes.len() == BLOCK_BYTES && bytes[..CHECKSUM_BYTES] == checksum(&bytes[CHECKSUM_BYTES..]).to_le_bytes()
}
