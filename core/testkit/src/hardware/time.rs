//! The clock and the delay.

use ostrakon_kit::bounds::BLOCK_BYTES;
use ostrakon_kit::checksum::{Checksum, Zeros};
use ostrakon_kit::{Config, Duration, Instant, embedded_hal, embedded_hal_async};

use crate::boot::{self, with_world};

/// The virtual time, which both boards and the test share. It does not restart at a boot.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Clock;

impl ostrakon_kit::Clock for Clock {
    fn now(&self) -> Instant {
        boot::count_poll();
        with_world(|world, _| world.now)
    }

    fn span(&self) -> Duration {
        Duration(u64::MAX)
    }

    fn replace_checksums(&self, config: &mut Config) {
        config.checksum = crc32c::crc32c;
        config.padded = padded_checksum;
    }
}

/// The same result as core's routine, whose loop would take half of an unoptimized test's time. A comparison of
/// slices runs in the C library instead.
fn padded_checksum(bytes: &[u8], zeros: Zeros, checksum: Checksum) -> Option<u32> {
    static ZEROS: [u8; BLOCK_BYTES] = [0; _];

    let content = bytes.strip_suffix(ZEROS.get(..zeros.bytes())?)?;
    Some(zeros.behind(checksum(content)))
}

/// The `DelayNs` of `embedded-hal` and `embedded-hal-async`. Use it also to simulate a long computation.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Delay;

fn end_of_delay(time_ns: u32) -> Instant {
    with_world(|world, _| world.now + Duration(time_ns.div_ceil(1000).max(1).into()))
}

impl embedded_hal::delay::DelayNs for Delay {
    fn delay_ns(&mut self, time_ns: u32) {
        boot::wait_until(end_of_delay(time_ns));
    }
}

impl embedded_hal_async::delay::DelayNs for Delay {
    async fn delay_ns(&mut self, time_ns: u32) {
        boot::wait_until_async(end_of_delay(time_ns)).await;
    }
}
