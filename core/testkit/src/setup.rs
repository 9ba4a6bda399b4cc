//! The sizes and speeds of the simulated hardware.

use ostrakon_kit::Duration;

/// The time that a request takes: a fixed part, and a part that grows with its length.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Latency {
    per_request: Duration,
    per_block: Duration,
}

impl Latency {
    /// `per_block` is the time for 4,096 bytes.
    pub const fn new(per_request: Duration, per_block: Duration) -> Self {
        Self {
            per_request,
            per_block,
        }
    }

    pub(crate) fn of(self, bytes: usize) -> Duration {
        let transfer_us = self.per_block.times(bytes as u64).0.div_ceil(4096);
        // Time must pass, or a retry loop would never reach its deadline.
        (self.per_request + Duration(transfer_us)).max(Duration(1))
    }
}

/// The hardware of a [`Pair`](crate::Pair). Start from `Setup::default()`, and change its fields.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Setup {
    /// The size of the card, a multiple of 512. The default is 4 MiB.
    pub card_bytes: usize,
    /// The default is 0.5 ms, plus 0.2 ms per block.
    pub card_read: Latency,
    /// The default is 2 ms, plus 0.4 ms per block.
    pub card_write: Latency,
    /// Whether the card serves one request at a time, which is the default. Otherwise no request waits for another.
    pub has_shared_bus: bool,
    /// Whether a write to the card is durable only after a flush. The card loses its cache when both boards lose
    /// their power together. The default is `false`.
    pub has_write_cache: bool,
    /// Half of the card writes that a reset or a power cut interrupts land whole, up to this much later. Keep it
    /// below your `write_time_max`, and do not let your fence report `Drained`. With the default of zero, all are
    /// torn at once.
    pub late_write_max: Duration,
    /// The size of the FRAM. The default is 32 KiB.
    pub fram_bytes: usize,
    /// For reads and writes. The default is that of SPI at 20 MHz.
    pub fram_transfer: Latency,
    /// The speed of the serial cable. The default is 115,200.
    pub bits_per_second: u32,
    /// The time from a reset to the start of the firmware. The default is 500 ms.
    pub boot_time: Duration,
    /// Each boot takes longer by a random time up to this. The default is 100 ms.
    pub boot_jitter: Duration,
    /// How long [`Pair::run_until`](crate::Pair::run_until) waits before it fails the test. The default is 120 s.
    pub timeout: Duration,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            card_bytes: 4 << 20,
            card_read: Latency::new(Duration(500), Duration(200)),
            card_write: Latency::new(Duration(2_000), Duration(400)),
            has_shared_bus: true,
            has_write_cache: false,
            late_write_max: Duration::ZERO,
            fram_bytes: 32 << 10,
            fram_transfer: Latency::new(Duration(10), Duration(1_640)),
            bits_per_second: 115_200,
            boot_time: Duration::from_millis(500),
            boot_jitter: Duration::from_millis(100),
            timeout: Duration::from_secs(120),
        }
    }
}

impl Setup {
    #[track_caller]
    pub(crate) fn check(&self) {
        assert!(
            self.card_bytes.is_multiple_of(512),
            "Setup::card_bytes is {}, expected a multiple of 512",
            self.card_bytes
        );
        assert!(
            self.bits_per_second > 0,
            "Setup::bits_per_second is 0, expected a speed such as 115200"
        );
    }
}
