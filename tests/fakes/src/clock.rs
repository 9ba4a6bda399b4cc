//! Virtual time.

use std::cell::Cell;
use std::rc::Rc;

use ostrakon_core::{Duration, Instant};
use ostrakon_kit::Clock;

/// A clock that the test advances. Its clones are the same clock.
#[derive(Clone, Default)]
pub struct VirtualClock(Rc<Cell<Instant>>);

impl VirtualClock {
    /// Moves the clock forward.
    pub fn advance(&self, time: Duration) {
        self.0.set(self.0.get() + time);
    }
}

impl Clock for VirtualClock {
    fn now(&self) -> Instant {
        self.0.get()
    }

    fn span(&self) -> Duration {
        Duration(u64::MAX)
    }
}
