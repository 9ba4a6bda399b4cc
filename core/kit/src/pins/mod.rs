//! Bus arbitration and fencing for two boards, from `embedded-hal` pins. The guide is
//! `docs/firmware/adapters.md`.

mod arbiter;
#[cfg(any(
    feature = "blocking",
    feature = "shared-memory",
    feature = "embedded-hal-async"
))]
mod arbitrated;
mod board;
mod either;
mod heartbeat;
mod progress;
mod reset;

pub use arbiter::{Arbiter, Lines};
#[cfg(any(
    feature = "blocking",
    feature = "shared-memory",
    feature = "embedded-hal-async"
))]
pub use arbitrated::Arbitrated;
pub use board::{PinBoard, fence_param};
pub use either::EitherPin;
pub use heartbeat::HeartbeatWire;
#[doc(hidden)]
pub use heartbeat::OptionalWire;
pub use progress::{Progress, ProgressDelay, ProgressPin};
#[doc(hidden)]
pub use reset::LineMonitor;
pub use reset::{ResetLine, ResetPeer};

/// Converts any error of a HAL.
pub(crate) fn transfer_failed<E>(_: E) -> ostrakon_core::DiskError {
    ostrakon_core::DiskError::Failed
}

/// Waits for at least `time_us`, even with a delay that only counts timer ticks, as `embassy_time::Delay` does.
/// Its first tick can come at once, so a first, minimal delay waits for that tick.
pub(crate) fn delay_at_least(delay: &mut impl embedded_hal::delay::DelayNs, time_us: u32) {
    delay.delay_ns(1);
    delay.delay_us(time_us);
}
