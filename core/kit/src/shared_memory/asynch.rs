//! The calls of this module for an async driver.

use core::ops::ControlFlow;

use ostrakon_core::elector::servicing::Goal;
use ostrakon_core::{DiskError, Duration, Elector, Unmounted};

use super::bus::{Bus, Direction};
use super::{Area, BUFFER_BYTES, Error, MemoryDisk};
use crate::servicing::conclude_turn;
use crate::{Board, Clock, HandoverError, Kit};

/// An async driver, with the contract of [`SharedMemory`](super::SharedMemory). The kit awaits each call
/// to completion, so the driver must enforce `limit`.
// The futures need not be `Send`, as in `embedded-io-async`.
#[allow(async_fn_in_trait)]
pub trait AsyncSharedMemory {
    /// Fills `bytes` from the chip, bypassing any cache.
    ///
    /// # Errors
    /// If the transfer fails or times out.
    async fn read(&mut self, offset: u32, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError>;

    /// Writes `bytes` to the chip.
    ///
    /// # Errors
    /// If the transfer fails or times out.
    async fn write(&mut self, offset: u32, bytes: &[u8], limit: Duration) -> Result<(), DiskError>;

    /// As [`SharedMemory::block_protection`](super::SharedMemory::block_protection).
    fn block_protection(&self) -> u8 {
        0
    }
}

/// Marks a [`MemoryDisk`] whose driver is async.
///
/// Do not cancel the kit's calls. If one is dropped during a transfer, the driver's state is unknown, so
/// all further transfers fail, and the elector ends with `DiskLost`.
pub struct Async<M> {
    is_transferring: bool,
    memory: M,
}

impl<M> Async<M> {
    const fn new(memory: M) -> Self {
        Self {
            is_transferring: false,
            memory,
        }
    }
}

/// [`erase_area`](super::erase_area) for an async driver.
///
/// # Errors
/// As for `erase_area`.
pub async fn erase_area_async(
    memory: impl AsyncSharedMemory,
    area: Area,
    buffer: &mut [u8],
) -> Result<(), Error> {
    super::erase::erase(Async::new(memory), area, buffer).await
}

/// [`convert_area`](super::convert_area) for an async driver. Dropping the future releases the peer, and
/// leaves the chip as a power failure would.
///
/// # Errors
/// As for `convert_area`.
#[cfg(feature = "embedded-hal")]
pub async fn convert_area_async(
    memory: impl AsyncSharedMemory,
    area: Area,
    buffer: &mut [u8; BUFFER_BYTES],
    peer: impl crate::pins::ResetPeer,
) -> Result<(), Error> {
    super::convert::convert(Async::new(memory), area, buffer, peer).await
}

impl<M: AsyncSharedMemory> Bus for Async<M> {
    const IS_BLOCKING: bool = false;

    fn status_bits(&self) -> u8 {
        self.memory.block_protection()
    }

    async fn transfer(
        &mut self,
        direction: Direction,
        offset: u32,
        bytes: &mut [u8],
        limit: Duration,
    ) -> Result<(), DiskError> {
        // The flag is still set only if the future of an earlier transfer was dropped.
        if core::mem::replace(&mut self.is_transferring, true) {
            return Err(DiskError::Failed);
        }

        let result = match direction {
            Direction::Read => self.memory.read(offset, bytes, limit).await,
            Direction::Write => self.memory.write(offset, bytes, limit).await,
        };
        self.is_transferring = false;
        result
    }
}

impl<'a, M: AsyncSharedMemory> MemoryDisk<'a, Async<M>> {
    /// [`open_or_format`](MemoryDisk::open_or_format) for an async driver.
    ///
    /// # Errors
    /// As for `open_or_format`.
    pub async fn open_or_format_async(
        memory: M,
        area: Area,
        buffer: &'a mut [u8; BUFFER_BYTES],
    ) -> Result<Self, Error> {
        let mut disk = Self::unopened(Async::new(memory), area, buffer);
        disk.chip.open_or_format().await?;
        Ok(disk)
    }
}

impl<C: Clock, M: AsyncSharedMemory, B: Board> Kit<C, MemoryDisk<'_, Async<M>>, B> {
    /// [`poll_elector`](Kit::poll_elector) for an async driver. It awaits at most one disk request, and on
    /// the leader the checks of the chip that fit before the next deadline.
    pub async fn poll_elector_async(
        &mut self,
        elector: &mut Elector,
    ) -> ControlFlow<Result<Unmounted, crate::Error>, Duration> {
        self.disk.execute(&self.clock).await;
        // `?` returns the `Break` of an elector that has ended. The sleep time is computed after the scrub.
        self.poll_elector(elector)?;
        self.disk.scrub(&self.clock, elector).await;
        ControlFlow::Continue(self.time_to_sleep(elector.next_deadline(), None))
    }

    /// [`switch_over`](Kit::switch_over) for an async driver. `sleep` replaces [`Board::sleep`].
    ///
    /// # Errors
    /// As for `switch_over`.
    pub async fn switch_over_async(
        &mut self,
        elector: &mut Elector,
        sleep: impl AsyncFnMut(Duration),
    ) -> Result<(), HandoverError> {
        self.run_call_async(elector, sleep, Goal::SwitchOver).await
    }

    /// [`leave_for_update`](Kit::leave_for_update) for an async driver. `sleep` replaces [`Board::sleep`].
    ///
    /// # Errors
    /// As for `leave_for_update`.
    pub async fn leave_for_update_async(
        &mut self,
        elector: &mut Elector,
        sleep: impl AsyncFnMut(Duration),
    ) -> Result<(), HandoverError> {
        self.run_call_async(elector, sleep, Goal::LeaveForUpdate).await
    }

    async fn run_call_async(
        &mut self,
        elector: &mut Elector,
        mut sleep: impl AsyncFnMut(Duration),
        goal: Goal,
    ) -> Result<(), HandoverError> {
        loop {
            let verdict = self.advance_call(elector, goal);
            let turned = self.poll_elector_async(elector).await;
            // Even a refusal sleeps, or a caller's retries would starve other tasks.
            if let ControlFlow::Continue(time) = turned {
                sleep(time).await;
            }
            if let ControlFlow::Break(result) = conclude_turn(elector, verdict, turned) {
                return result;
            }
        }
    }

    /// [`load`](Kit::load) for an async driver.
    ///
    /// # Errors
    /// As for `load`.
    pub async fn load_async<'b>(
        &mut self,
        elector: &mut Elector,
        buffer: &'b mut [u8],
    ) -> Result<Option<&'b [u8]>, Error> {
        self.load_settings(elector, buffer).await
    }

    /// [`save`](Kit::save) for an async driver.
    ///
    /// # Errors
    /// As for `save`.
    pub async fn save_async(&mut self, elector: &mut Elector, settings: &[u8]) -> Result<(), Error> {
        self.save_settings(elector, settings).await
    }
}
