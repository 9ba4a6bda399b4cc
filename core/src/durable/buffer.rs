//! The bounded byte string through which an application edits its state and writes a response.

use core::ops::{Deref, DerefMut};

use super::{Error, Problem};

/// Bytes of variable length, up to a limit of the [`Spec`](super::Spec). It dereferences to a slice.
#[derive(Debug)]
pub struct Buffer<'a> {
    memory: &'a mut [u8],
    length: usize,
    overflow: Error,
    /// Whether all growth has fitted, and the application has not refused these bytes.
    pub(super) result: Result<(), Error>,
}

impl<'a> Buffer<'a> {
    /// An empty buffer, for unit tests of an application. It fails with `overflow` when `memory` is full.
    pub const fn new(memory: &'a mut [u8], overflow: Error) -> Self {
        Self {
            memory,
            length: 0,
            overflow,
            result: Ok(()),
        }
    }

    /// The limit, in bytes.
    pub const fn capacity(&self) -> usize {
        self.memory.len()
    }

    /// Sets the length. New bytes are zero.
    ///
    /// # Errors
    /// If that exceeds the limit. The contents are then unchanged.
    pub fn resize(&mut self, length: usize) -> Result<(), Error> {
        let Some(added) = self.memory.get_mut(self.length.min(length)..length) else {
            self.result = Err(self.overflow);
            return self.result;
        };
        added.fill(0);
        self.length = length;
        Ok(())
    }

    /// Appends bytes.
    ///
    /// # Errors
    /// As for [`resize`](Self::resize).
    pub fn extend(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let end = self.length;
        self.resize(end + bytes.len())?;
        self[end..].copy_from_slice(bytes);
        Ok(())
    }

    /// Keeps at most `length` bytes.
    pub fn truncate(&mut self, length: usize) {
        self.length = self.length.min(length);
    }

    /// What an application without [`restored`](super::Application::restored) does with an imported state.
    #[doc(hidden)]
    pub const fn refuse_restore(&mut self) {
        self.result = Err(Error::Unavailable(Problem::RestoreUnsupported));
    }
}

impl Deref for Buffer<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory[..self.length]
    }
}

impl DerefMut for Buffer<'_> {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory[..self.length]
    }
}
