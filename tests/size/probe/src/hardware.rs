//! Placeholder drivers for the Rust size probes. They forward to trait objects, so no driver code is
//! measured, and the optimizer cannot drop the code that handles their results.

use ostrakon_core::*;
use ostrakon_kit::{BlockingDisk, Board, CounterClock, Driver, Error, Kit, Order};

/// A typical kit: a 32-bit counter and a blocking disk.
pub type Controller<N> = Kit<CounterClock<fn() -> u64>, BlockingDisk<'static, AnyDriver>, AnyBoard, N>;

/// The parts that a firmware supplies.
pub struct Hardware {
    counter: fn() -> u64,
    driver: AnyDriver,
    board: AnyBoard,
    block: &'static mut [u8; bounds::BLOCK_BYTES],
}

impl Hardware {
    /// Builds the kit.
    #[inline(always)]
    pub(crate) fn kit<N>(self, network: N) -> Result<Controller<N>, Error> {
        let clock = CounterClock::new(self.counter, 32, 32_768)?;
        let disk = BlockingDisk::new(self.driver, self.block)?;
        Ok(Kit::new(clock, disk, self.board, network))
    }
}

/// Forwards to an unknown disk driver.
pub struct AnyDriver(&'static mut dyn Driver);

impl Driver for AnyDriver {
    fn sector_bytes(&self) -> u32 {
        self.0.sector_bytes()
    }

    fn sectors(&self) -> u64 {
        self.0.sectors()
    }

    fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        self.0.read(sector, bytes, limit)
    }

    fn write(&mut self, sector: u64, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        self.0.write(sector, bytes, limit)
    }

    fn flush(&mut self, limit: Duration) -> Result<(), DiskError> {
        self.0.flush(limit)
    }
}

/// Forwards to an unknown board. `peer_signal` and `link_changed` keep their empty defaults.
pub struct AnyBoard(&'static mut dyn Board);

impl Board for AnyBoard {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        self.0.random(bytes)
    }

    fn fence_param(&self) -> FenceParam {
        self.0.fence_param()
    }

    fn fence(&mut self, now: Instant, request: &FenceRequest) -> Option<FenceOutcome> {
        self.0.fence(now, request)
    }

    /// As on the guides' boards. The benchmarks state what a power switch adds.
    fn is_fence_immediate(&self) -> bool {
        true
    }

    fn follow(&mut self, now: Instant, leadership: Leadership) -> Option<Remains> {
        self.0.follow(now, leadership)
    }

    fn sleep(&mut self, time_max: Duration) {
        self.0.sleep(time_max);
    }

    fn next_order(&mut self, now: Instant) -> Option<Order> {
        self.0.next_order(now)
    }

    fn supports_lease(&self) -> bool {
        self.0.supports_lease()
    }

    fn guard(&mut self, now: Instant, until: Option<Instant>) {
        self.0.guard(now, until);
    }

    fn tell(&mut self, event: &Event) {
        self.0.tell(event);
    }

    fn warn(&mut self, error: Error) {
        self.0.warn(error);
    }

    fn hear(&mut self, leader: Option<Ballot>) {
        self.0.hear(leader);
    }
}
