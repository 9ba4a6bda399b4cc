//! Zero-copy views of a transaction's encoded compares and operations.
//!
//! Elements are addressed by byte offset, so that the leader can resume a request between steps.

use core::marker::PhantomData;

use super::bytes::{Input, Output};

/// What a store allows in a request.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct Limits {
    pub(in crate::store) key_bytes: usize,
    pub(in crate::store) list_length: usize,
}

/// An element of a list. Each begins with its keys.
pub(in crate::store) trait Element<'a>: Sized {
    /// The length of its longest key.
    fn key_bytes(&self) -> usize;
    fn encode(&self, out: &mut Output<'_>);
    fn decode(input: &mut Input<'a>) -> Option<Self>;
}

/// The encoded elements of a list.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct List<'a, T>(&'a [u8], PhantomData<T>);

impl<'a, T: Element<'a>> List<'a, T> {
    pub(super) const fn new(bytes: &'a [u8]) -> Self {
        Self(bytes, PhantomData)
    }

    /// The element at this offset, and the offset of the next one.
    pub(in crate::store) fn at(&self, offset: u32) -> Option<(T, u32)> {
        let mut input = Input(self.0.get(offset as usize..)?);
        let element = T::decode(&mut input)?;
        Some((element, (self.0.len() - input.0.len()) as u32))
    }

    pub(in crate::store) fn iter(&self) -> impl Iterator<Item = T> + use<'a, T> {
        let mut input = Input(self.0);
        core::iter::from_fn(move || T::decode(&mut input))
    }

    pub(super) fn is_valid(&self, limits: Limits) -> bool {
        let mut input = Input(self.0);
        let mut budget = 0..limits.list_length;
        while !input.0.is_empty() {
            let element = budget.next().and_then(|_| T::decode(&mut input));
            if element.is_none_or(|element| element.key_bytes() > limits.key_bytes) {
                return false;
            }
        }
        true
    }
}
