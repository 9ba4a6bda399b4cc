//! Detects that another formatted chip was swapped in under power, which violates A2.
//!
//! All chips have the same volume ID, so only the superblock's history tells them apart: its sequence number
//! never decreases, and a leader's claim stays until that leader stops or is reset.

use ostrakon_core::{Duration, Instant};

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
    pub(super) claim: Option<Claim>,
    check_at: Instant,
    /// The sequence number that each copy had last.
    sequences: [u32; 2],
}

impl SwapDetector {
    pub(super) const NEW: Self = Self {
        is_swapped: false,
        claim: None,
        check_at: Instant(0),
        sequences: [0; _],
    };

    /// The claim, if it must be reread before the next request.
    pub(super) fn claim_to_check(&self, now: Instant) -> Option<Claim> {
        if now >= self.check_at { self.claim } else { None }
    }

    /// `found` is the hash of the claim's copy, or `None` if that copy is corrupt.
    pub(super) fn check_claim(&mut self, now: Instant, found: Option<u32>) {
        self.is_swapped |= self
            .claim
            .zip(found)
            .is_some_and(|(claim, found)| claim.hash != found);
        self.check_at = now + CHECK_INTERVAL;
    }

    pub(super) fn check_superblock(&mut self, copy: usize, block: &[u8]) {
        let sequence = read_u32(block, SEQUENCE_AT);
        self.is_swapped |= sequence < core::mem::replace(&mut self.sequences[copy], sequence);
    }
}
