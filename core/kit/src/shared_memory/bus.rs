//! The chip's driver, and a single transfer through it.

use core::pin::Pin;
use core::task::{Context, Poll, Waker};

use ostrakon_core::{DiskError, Duration};

use super::blocks::FIRST_READ_BYTES_MIN;
use super::header::Commit;
use super::{Area, TRANSFER_BYTES_MAX};

/// A blocking driver for byte-writable, non-volatile memory that both boards reach.
///
/// - Hold the bus for a whole call, so that it overlaps no call of the peer. **Reset a peer that does not
///   release the bus**: see the [arbitration rules](crate::Disk#bus-arbitration).
/// - Return within `limit`, and transfer nothing after returning.
/// - A completed write is durable. An interrupted one leaves each of its bytes either old or new. The last
///   new byte may also have a wrong lowest bit, as after a reset on I²C.
/// - Do not retry or read back: the kit does both. A write that the chip refuses may return `Ok` or
///   [`DiskError::Medium`]. Return `TimedOut` if `limit` expires, and `Failed` for any other error.
/// - Check that the chip answers before you open it, for example by its device ID. A chip whose reads
///   return only zeros or ones looks blank, and gets a label written to it.
///
/// Offsets count from the start of the chip. A call transfers 1 to [`TRANSFER_BYTES_MAX`] bytes.
pub trait SharedMemory {
    /// Fills `bytes` from the chip, bypassing any cache.
    ///
    /// # Errors
    /// If the transfer fails or times out.
    fn read(&mut self, offset: u32, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError>;

    /// Writes `bytes` to the chip.
    ///
    /// # Errors
    /// If the transfer fails or times out.
    fn write(&mut self, offset: u32, bytes: &[u8], limit: Duration) -> Result<(), DiskError>;

    /// The bits WPEN, BP1 and BP0 of an SPI chip's status register, as the last call found them. The kit
    /// reports them if they protect a part of the area. A wrapper should forward this call.
    fn block_protection(&self) -> u8 {
        0
    }
}

pub(super) use sealed::{Bus, Direction};

mod sealed {
    use super::{DiskError, Duration};

    #[derive(Clone, Copy, PartialEq, Eq)]
    pub enum Direction {
        Read,
        Write,
    }

    /// A blocking or an async driver.
    pub trait Bus {
        const IS_BLOCKING: bool;

        fn status_bits(&self) -> u8;

        fn transfer(
            &mut self,
            direction: Direction,
            offset: u32,
            bytes: &mut [u8],
            limit: Duration,
        ) -> impl Future<Output = Result<(), DiskError>>;
    }
}

impl<M: SharedMemory> Bus for M {
    const IS_BLOCKING: bool = true;

    fn status_bits(&self) -> u8 {
        self.block_protection()
    }

    fn transfer(
        &mut self,
        direction: Direction,
        offset: u32,
        bytes: &mut [u8],
        limit: Duration,
    ) -> impl Future<Output = Result<(), DiskError>> {
        let result = match direction {
            Direction::Read => self.read(offset, bytes, limit),
            Direction::Write => self.write(offset, bytes, limit),
        };
        core::future::poll_fn(move |_| Poll::Ready(result))
    }
}

/// Runs a future that awaits only a blocking driver.
pub(super) fn run_blocking<T>(future: Pin<&mut impl Future<Output = T>>) -> T {
    match future.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => unreachable!(),
    }
}

/// Neither blank nor a marker, so a read that leaves the buffer unfilled yields nothing valid.
pub(super) const UNREAD: u8 = 0x5a;

/// The driver, and the buffer at whose start every transfer begins.
pub(super) struct Chip<'a, M> {
    pub(super) area: Area,
    /// The area has a label, which can prove that the bus works.
    pub(super) is_formatted: bool,
    pub(super) first_read_bytes: u8,
    /// In layout 1, one stray write can destroy both headers. A leader therefore remembers the newest
    /// one. Any other board forgets it in each turn, because its peer may save.
    pub(super) commit: Commit,
    pub(super) buffer: &'a mut [u8; TRANSFER_BYTES_MAX],
    pub(super) bus: M,
}

impl<'a, M: Bus> Chip<'a, M> {
    pub(super) const fn new(bus: M, area: Area, buffer: &'a mut [u8; TRANSFER_BYTES_MAX]) -> Self {
        Self {
            area,
            is_formatted: false,
            first_read_bytes: FIRST_READ_BYTES_MIN,
            commit: Commit::UNKNOWN,
            buffer,
            bus,
        }
    }

    /// The result of the last read.
    #[inline(never)]
    pub(super) fn received(&self, length: usize) -> &[u8] {
        self.buffer.get(..length).unwrap_or_default()
    }

    pub(super) fn transfer(
        &mut self,
        direction: Direction,
        offset: u32,
        length: usize,
        limit: Duration,
    ) -> impl Future<Output = Result<(), DiskError>> {
        if direction == Direction::Read {
            self.buffer.fill(UNREAD);
        }
        self.bus
            .transfer(direction, offset, &mut self.buffer[..length], limit)
    }
}
