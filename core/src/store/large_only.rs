//! A wrapper for state that only store format 4 needs.
//!
//! Firmware builds cannot lead that format, and should pay neither RAM nor code for it.

use super::limits::SERVES_LARGE;

/// An `Option` that is always `None` without the feature `store-large`. It then takes no memory, and
/// the code that depends on it compiles away.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct LargeOnly<T>([Option<T>; SERVES_LARGE as usize]);

impl<T> Default for LargeOnly<T> {
    fn default() -> Self {
        Self::NONE
    }
}

impl<T> LargeOnly<T> {
    pub(super) const NONE: Self = Self([const { None }; _]);

    #[inline(always)]
    pub(super) fn get(&self) -> Option<&T> {
        self.0.first()?.as_ref()
    }

    #[inline(always)]
    pub(super) fn get_mut(&mut self) -> Option<&mut T> {
        self.0.first_mut()?.as_mut()
    }

    #[inline(always)]
    pub(super) fn set(&mut self, value: Option<T>) {
        if let Some(slot) = self.0.first_mut() {
            *slot = value;
        }
    }
}
