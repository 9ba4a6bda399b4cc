//! Bounds-checked cursors for encoding and decoding frames, rows and blocks.
//!
//! Numbers are little-endian.

/// Bytes that are not read yet. Each method returns `None` if the field is cut short or invalid.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct Input<'a>(pub(in crate::store) &'a [u8]);

impl<'a> Input<'a> {
    pub(in crate::store) fn bytes(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.bytes(N)?.try_into().ok()
    }

    pub(in crate::store) fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_le_bytes)
    }

    pub(in crate::store) fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_le_bytes)
    }

    pub(in crate::store) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub(in crate::store) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    pub(in crate::store) fn flag(&mut self) -> Option<bool> {
        self.u8().filter(|&byte| byte <= 1).map(|byte| byte == 1)
    }

    /// A byte string with a 16-bit length prefix.
    pub(in crate::store) fn short(&mut self) -> Option<&'a [u8]> {
        let length = self.u16()?;
        self.bytes(length.into())
    }

    /// A byte string with a 32-bit length prefix.
    pub(in crate::store) fn long(&mut self) -> Option<&'a [u8]> {
        let length = self.u32()?;
        self.bytes(length.try_into().ok()?)
    }

    /// Returns `value` if nothing is left.
    pub(in crate::store) fn end<T>(self, value: T) -> Option<T> {
        self.0.is_empty().then_some(value)
    }
}

/// An output buffer. `length` keeps counting after an overflow, so the caller learns the size needed.
#[derive(Debug)]
pub(in crate::store) struct Output<'a> {
    buffer: &'a mut [u8],
    pub(in crate::store) length: usize,
}

impl<'a> Output<'a> {
    pub(in crate::store) const fn new(buffer: &'a mut [u8]) -> Self {
        Self { buffer, length: 0 }
    }

    pub(in crate::store) const fn remaining(&self) -> usize {
        self.buffer.len().saturating_sub(self.length)
    }

    pub(in crate::store) const fn fits(&self) -> bool {
        self.length <= self.buffer.len()
    }

    pub(in crate::store) fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        let end = self.length.saturating_add(bytes.len());
        if let Some(target) = self.buffer.get_mut(self.length..end) {
            target.copy_from_slice(bytes);
        }
        self.length = end;
        self
    }

    pub(in crate::store) fn u8(&mut self, number: u8) -> &mut Self {
        self.bytes(&[number])
    }

    pub(in crate::store) fn u32(&mut self, number: u32) -> &mut Self {
        self.bytes(&number.to_le_bytes())
    }

    pub(in crate::store) fn u64(&mut self, number: u64) -> &mut Self {
        self.bytes(&number.to_le_bytes())
    }

    /// See [`Input::short`]. Bytes that are too long get a length that every reader refuses.
    pub(in crate::store) fn short(&mut self, bytes: &[u8]) -> &mut Self {
        let length = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
        self.bytes(&length.to_le_bytes()).bytes(bytes)
    }

    /// See [`Input::long`].
    pub(in crate::store) fn long(&mut self, bytes: &[u8]) -> &mut Self {
        self.u32(bytes.len().try_into().unwrap_or(u32::MAX)).bytes(bytes)
    }
}
