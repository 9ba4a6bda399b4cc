//! Pins and delays from closures.

use std::rc::Rc;

use ostrakon_core::Duration;
use ostrakon_kit::embedded_hal::delay::DelayNs;
use ostrakon_kit::embedded_hal::digital::{ErrorKind, ErrorType, InputPin, OutputPin};
use ostrakon_kit::embedded_hal_async;

/// The guide's W.
pub const LIMIT: Duration = Duration::from_millis(200);
/// The guide's `hold_max`.
pub const HOLD_MAX: Duration = Duration::from_millis(50);

/// The closure receives the level to drive, or `None` for a read. It returns the line's level, or `None` for
/// an error.
pub struct Pin<'a>(Box<dyn FnMut(Option<bool>) -> Option<bool> + 'a>);

impl<'a> Pin<'a> {
    /// A pin that calls `access`.
    pub fn new(access: impl FnMut(Option<bool>) -> Option<bool> + 'a) -> Self {
        Self(Box::new(access))
    }

    /// A pin on a plain wire.
    pub fn wire(level: &'a std::cell::Cell<bool>) -> Self {
        Self::new(|driven| {
            level.set(driven.unwrap_or(level.get()));
            Some(level.get())
        })
    }
}

impl ErrorType for Pin<'_> {
    type Error = ErrorKind;
}

impl OutputPin for Pin<'_> {
    fn set_low(&mut self) -> Result<(), ErrorKind> {
        (self.0)(Some(false)).map(drop).ok_or(ErrorKind::Other)
    }

    fn set_high(&mut self) -> Result<(), ErrorKind> {
        (self.0)(Some(true)).map(drop).ok_or(ErrorKind::Other)
    }
}

impl InputPin for Pin<'_> {
    fn is_high(&mut self) -> Result<bool, ErrorKind> {
        (self.0)(None).ok_or(ErrorKind::Other)
    }

    fn is_low(&mut self) -> Result<bool, ErrorKind> {
        self.is_high().map(|is_high| !is_high)
    }
}

/// The closure receives microseconds.
#[derive(Clone)]
pub struct Delay<'a>(Rc<dyn Fn(u64) + 'a>);

impl<'a> Delay<'a> {
    /// A delay that calls `wait`.
    pub fn new(wait: impl Fn(u64) + 'a) -> Self {
        Self(Rc::new(wait))
    }
}

impl DelayNs for Delay<'_> {
    fn delay_ns(&mut self, time_ns: u32) {
        (self.0)(u64::from(time_ns) / 1000);
    }
}

impl embedded_hal_async::delay::DelayNs for Delay<'_> {
    async fn delay_ns(&mut self, time_ns: u32) {
        DelayNs::delay_ns(self, time_ns);
        crate::yield_now().await;
    }
}
