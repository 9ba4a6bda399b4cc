//! Lends a driver to a call that takes it by value.

use ostrakon_core::{DiskError, Duration};

/// Lends any blocking or async driver to [`open_or_format`](super::MemoryDisk::open_or_format), so that the
/// driver and its arbiter's state survive a failed attempt. For the kit's own drivers, `&mut driver` works
/// too.
// A blanket implementation for `&mut M` would conflict with one that a program has for its own driver.
pub struct Borrowed<'a, M>(&'a mut M);

impl<'a, M> Borrowed<'a, M> {
    /// Borrows `memory`.
    pub const fn new(memory: &'a mut M) -> Self {
        Self(memory)
    }
}

/// Implements both driver traits for `$outer`, by forwarding to the `$inner` that it refers to.
macro_rules! forward {
    (<$($parameter:ident),*> $outer:ty => $inner:ty $(, $field:tt)?) => {
        #[deny(clippy::missing_trait_methods)]
        impl<$($parameter),*> super::SharedMemory for $outer
        where
            $inner: super::SharedMemory,
        {
            fn read(&mut self, offset: u32, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
                <$inner>::read(self$(.$field)?, offset, bytes, limit)
            }

            fn write(&mut self, offset: u32, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
                <$inner>::write(self$(.$field)?, offset, bytes, limit)
            }

            fn block_protection(&self) -> u8 {
                <$inner>::block_protection(self$(.$field)?)
            }
        }

        #[cfg(feature = "async")]
        #[deny(clippy::missing_trait_methods)]
        impl<$($parameter),*> super::AsyncSharedMemory for $outer
        where
            $inner: super::AsyncSharedMemory,
        {
            async fn read(&mut self, offset: u32, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
                <$inner>::read(self$(.$field)?, offset, bytes, limit).await
            }

            async fn write(&mut self, offset: u32, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
                <$inner>::write(self$(.$field)?, offset, bytes, limit).await
            }

            fn block_protection(&self) -> u8 {
                <$inner>::block_protection(self$(.$field)?)
            }
        }
    };
}

forward!(<M> Borrowed<'_, M> => M, 0);
#[cfg(feature = "embedded-hal")]
forward!(<S> &mut crate::fram::SpiFram<S> => crate::fram::SpiFram<S>);
#[cfg(feature = "embedded-hal")]
forward!(<I, C> &mut crate::fram::I2cFram<I, C> => crate::fram::I2cFram<I, C>);
#[cfg(feature = "embedded-hal")]
forward!(<M, A, C> &mut crate::pins::Arbitrated<M, A, C> => crate::pins::Arbitrated<M, A, C>);
