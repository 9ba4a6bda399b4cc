//! Detects a read that reports success but leaves part of its buffer unfilled, by poisoning the buffer
//! first. `volume::Opener` uses it so that a broken driver cannot make a disk appear blank.

/// A pattern that fills the buffer before a read. Whatever is left of it afterwards was not read, as
/// after a short transfer or a missing cache invalidation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadMark([u8; 8]);

impl ReadMark {
    /// `seed` must differ from read to read, so that no stored data keeps looking like the mark.
    pub const fn new(seed: u64) -> Self {
        Self((!seed).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes())
    }

    /// Fills the buffer of a read.
    pub fn apply(self, buffer: &mut [u8]) {
        buffer.as_chunks_mut().0.fill(self.0);
    }

    /// Whether any aligned 8 bytes of the buffer still have the mark.
    pub fn remains_in(self, buffer: &[u8]) -> bool {
        let mark = u64::from_ne_bytes(self.0);
        // The fold has no early exit, so that it becomes vector code.
        (buffer.as_chunks().0.iter()).fold(false, |found, &word| found | (u64::from_ne_bytes(word) == mark))
    }
}
