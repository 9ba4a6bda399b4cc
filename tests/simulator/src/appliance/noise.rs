//! Noise on the disk's bus. It hits the reads of both boards, whether they are mounted or not.

use ostrakon_core::{DiskError, Instant};

use crate::dice::Dice;

/// What noise does to a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadError {
    /// The driver reports an error.
    Fails,
    /// The driver, or the kit's diagnosis, blames a good block.
    FalseMedium,
    /// The data line floats high.
    AllOnes,
    /// One bit flips unnoticed.
    FlipsBit,
}

/// A period of noise.
#[derive(Clone, Copy, Debug)]
pub struct Noise {
    /// Its effect.
    pub error: ReadError,
    /// The share of the reads that it hits.
    pub percent: u64,
    /// Its end.
    pub until: Instant,
}

impl Noise {
    pub(super) fn disturb(
        &mut self,
        now: Instant,
        read: &mut [u8],
        dice: &mut Dice,
    ) -> Result<(), DiskError> {
        if now < self.until && dice.below(100) < self.percent {
            match self.error {
                ReadError::Fails => return Err(DiskError::Failed),
                ReadError::FalseMedium => return Err(DiskError::Medium),
                ReadError::AllOnes => read.fill(u8::MAX),
                ReadError::FlipsBit => read[dice.below(read.len() as u64) as usize] ^= 1 << dice.below(8),
            }
        }
        Ok(())
    }
}
