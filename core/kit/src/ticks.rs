//! Converts the kit's sleep times to RTOS scheduler ticks, for implementations of `Board::sleep` and for
//! the C API's `ostrakon_kit_ticks`.

use ostrakon_core::Duration;

/// Schedulers with 16-bit ticks treat 0xffff as "wait forever".
const TICKS_MAX: u32 = 0xfffe;

/// The tick rate of a scheduler, such as `configTICK_RATE_HZ` of FreeRTOS.
///
/// Conversions round up, but keep zero as zero. The kit requests a zero sleep before each blocking disk
/// request, so adding a tick would delay every request. Rounding down would make the loop spin before
/// each deadline.
///
/// This board sleeps under an RTOS, and also reports a power-good pin:
///
/// ```
/// use ostrakon_kit::*;
///
/// const TICKS: TickRate = TickRate::new(100).unwrap();
///
/// struct Controller {
///     peer_has_power: fn() -> bool,
///     /// Blocks for so many ticks, or until an interrupt.
///     wait_for_notification: fn(u32),
/// }
///
/// impl Board for Controller {
///     fn peer_signal(&mut self) -> Option<PeerSignal> {
///         Some(if (self.peer_has_power)() { PeerSignal::Alive } else { PeerSignal::Down })
///     }
///
///     fn sleep(&mut self, time_max: Duration) {
///         TICKS.wait(time_max, self.wait_for_notification);
///     }
/// #
/// #   fn fence_param(&self) -> FenceParam { todo!() }
/// #   fn fence(&mut self, _: Instant, _: &FenceRequest) -> Option<FenceOutcome> { todo!() }
/// #   fn follow(&mut self, _: Instant, _: Leadership) -> Option<Remains> { todo!() }
/// }
/// ```
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TickRate {
    period_us: u32,
}

impl TickRate {
    /// A rate of `hz` ticks per second. `None` for 0.
    pub const fn new(hz: u32) -> Option<Self> {
        match hz {
            0 => None,
            _ => Some(Self {
                period_us: 1_000_000_u32.div_ceil(hz),
            }),
        }
    }

    /// Converts `time_max` to ticks, rounded up and capped at 65,534.
    pub fn ticks(self, time_max: Duration) -> u32 {
        let time_us = u32::try_from(time_max.0).unwrap_or(u32::MAX);
        time_us.div_ceil(self.period_us).min(TICKS_MAX)
    }

    /// Implements [`Board::sleep`](crate::Board::sleep): calls `block` with at least one tick, unless
    /// `time_max` is zero. `block` may return early.
    pub fn wait(self, time_max: Duration, block: impl FnOnce(u32)) {
        if let ticks @ 1.. = self.ticks(time_max) {
            block(ticks);
        }
    }

    /// Like [`wait`](Self::wait), for the `sleep` of an async run.
    pub async fn wait_async(self, time_max: Duration, block: impl AsyncFnOnce(u32)) {
        if let ticks @ 1.. = self.ticks(time_max) {
            block(ticks).await;
        }
    }
}
