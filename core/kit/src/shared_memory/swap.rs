//! Detects that another formatted chip was swapped in under power. The election assumes that data persists
//! until it is overwritten (A2). On the other chip, the peer would not find this leader, and could lead too.
//!
//! All chips have the same volume ID, so only the superblock's history tells them apart: its sequence number
//! never decreases, and a leader's claim stays until that leader stops or is reset.

use ostrakon_core::{DiskError, Duration, Instant};

use super::layout::read_u32;

/// Less than the peer needs to notice the other chip and to win an election on it.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The offset of `seq` in a superblock. Its low half outlasts the chip: each leadership adds two.
const SEQUENCE_AT: usize = 64;

/// A superblock copy that names this board as leader.
#[derive(Clone, Copy)]
pub(super) struct Claim {
    /// Its first frame.
    pub(super) frame: u8,
    /// The hash of its packed bytes.
    pub(super) hash: u32,
}

pub(super) struct SwapDetector {
    pub(super) is_swapped: bool,
    /// The last check found another history.
    is_suspect: bool,
    /// A transfer has failed, so the chip may have been replaced since.
    pub(super) may_be_blank: bool,
    pub(super) claim: Option<Claim>,
    check_at: Instant,
    /// The sequence number that each copy had last.
    sequences: [u32; 2],
}

impl SwapDetector {
    pub(super) const NEW: Self = Self {
        is_swapped: false,
        is_suspect: false,
        may_be_blank: false,
        claim: None,
        check_at: Instant(0),
        sequences: [0; _],
    };

    /// The claim, if it must be reread before the next request.
    pub(super) fn claim_to_check(&self, now: Instant) -> Option<Claim> {
        if now >= self.check_at { self.claim } else { None }
    }

    /// `found` is the hash of the claim's copy, or `None` if that copy is corrupt.
    pub(super) fn check_claim(&mut self, now: Instant, found: Option<u32>) -> Result<(), DiskError> {
        self.record_check(matches!((self.claim, found), (Some(claim), Some(found)) if claim.hash != found))?;
        self.check_at = now + CHECK_INTERVAL;
        Ok(())
    }

    pub(super) fn check_superblock(&mut self, copy: usize, block: &[u8]) -> Result<(), DiskError> {
        let sequence = read_u32(block, SEQUENCE_AT);
        self.record_check(sequence < self.sequences[copy])?;
        self.sequences[copy] = sequence;
        Ok(())
    }

    /// Fails the attempt that found another history, and believes only its retry. One read proves nothing: a
    /// flipped address bit can fetch a valid old frame that a stray write has left.
    fn record_check(&mut self, is_foreign: bool) -> Result<(), DiskError> {
        self.is_swapped |= is_foreign && self.is_suspect;
        self.is_suspect = is_foreign;
        if is_foreign {
            Err(DiskError::Failed)
        } else {
            Ok(())
        }
    }
}
