//! Detects piped `kv import` input that repeats its keys endlessly, and so would never fill the store.
//!
//! Each new key adds to a byte allowance, and each duplicate draws from it. Memory is bounded, because
//! only recent keys and a sample of all keys are remembered:
//!
//! - The table of recent keys catches short cycles, and counts each of their duplicates.
//! - The sample catches cycles that are too long for that table. A key's hash decides whether it is sampled,
//!   so a sampled key is recognized each time. It is weighted to stand for the keys outside the sample.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

/// The capacity of both the table of recent hashes and the sample.
const REMEMBERED: usize = 1 << 16;

/// A fixed cost added to each record's size, because parsing a small record takes time too.
const KEY_WEIGHT_BYTES: u64 = 1024;

/// The initial allowance. Each new key adds `REPEATS_PER_KEY` times its weight.
const FREE_BYTES: u64 = 64 << 20;
const REPEATS_PER_KEY: u64 = 8;

pub(super) struct Repeats {
    hasher: RandomState,
    /// Key hashes, indexed by their remainder. Each replaces the previous one in its slot.
    recent: Vec<u64>,
    /// The hashes that begin with `sample_bits` zeros. Each stands for 2^`sample_bits` keys.
    sample: HashSet<u64>,
    sample_bits: u32,
    /// The weight in bytes that further duplicates may have.
    allowance: u64,
    /// The duplicates that were detected, for the error message.
    count: u64,
}

impl Repeats {
    pub(super) fn new() -> Self {
        Self {
            hasher: RandomState::new(),
            recent: vec![0; REMEMBERED],
            sample: HashSet::new(),
            sample_bits: 0,
            allowance: FREE_BYTES,
            count: 0,
        }
    }

    /// Accounts for one record. Fails once duplicates have used up the allowance.
    pub(super) fn admit(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        let hash = self.hasher.hash_one(key);
        let weight = KEY_WEIGHT_BYTES + (key.len() + value.len()) as u64;
        let is_recent = std::mem::replace(&mut self.recent[hash as usize % REMEMBERED], hash) == hash;
        // Any key but a recent one is accounted for through the sample, so scale its weight.
        let weight = if is_recent {
            weight
        } else {
            weight << self.sample_bits
        };

        if !is_recent && hash.leading_zeros() < self.sample_bits {
            // The key is outside the sample, so it is unknown whether it is new.
            return Ok(());
        } else if !is_recent && self.sample.insert(hash) {
            // The key is new.
            self.allowance = self.allowance.saturating_add(REPEATS_PER_KEY * weight);
            if self.sample.len() > REMEMBERED {
                // One more leading zero halves the sample, and doubles the weight of each key in it.
                self.sample_bits += 1;
                self.sample
                    .retain(|hash| hash.leading_zeros() >= self.sample_bits);
            }
            return Ok(());
        }

        // The key is a duplicate: either a recent one, or one that the sample already had.
        self.count += 1;
        self.allowance = self.allowance.checked_sub(weight).ok_or_else(|| {
            format!(
                "the input has repeated its keys at least {} times, and may be endless. If it is finite, \
                 save it as a file, and import that",
                self.count
            )
        })?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused_after(keys: impl Iterator<Item = u32>, value: &[u8]) -> Option<usize> {
        let mut repeats = Repeats::new();
        keys.map(u32::to_be_bytes)
            .position(|key| repeats.admit(&key, value).is_err())
    }

    #[test]
    fn rejects_excessive_duplicate_keys() {
        assert!(refused_after(std::iter::repeat_n(7, 70_000), b"v").is_some());
        assert!(refused_after(std::iter::repeat_n(7, 100), &vec![0; 1 << 20]).is_some());
        assert!(refused_after((0..1000).cycle().take(90_000), b"v").is_some());
        assert!(refused_after((0..100_000).cycle().take(1_100_000), b"v").is_some());
        assert_eq!(refused_after((0..20_000).flat_map(|key| [key; 8]), b"v"), None);
    }
}
