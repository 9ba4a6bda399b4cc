//! Shows the peer that the holder of the bus waits for its device, and does not hang.
//!
//! The holder inverts its turn line again and again during its driver's delays, and restores it before it lowers its
//! request. Exclusion does not depend on that line, and every release of the arbiter takes a change for progress.

use core::cell::{Cell, RefCell};

use embedded_hal::delay::DelayNs;
use embedded_hal::digital::{ErrorKind, ErrorType, OutputPin};
use ostrakon_core::Duration;

use super::Lines;

/// Twice the poll interval of a waiting arbiter.
const STEP_US_MIN: u32 = 100;
const STEP_US_MAX: u32 = 20_000;
/// A longer delay is split, so that it shows progress too.
const DELAY_NS_MAX: u32 = 10_000_000;

/// One hold of the bus.
#[derive(Clone, Copy)]
struct Hold {
    is_inverted: bool,
    waited_us: u32,
    /// The value of `waited_us` at which the line changes next.
    changes_at_us: u32,
}

/// A board's own arbitration lines, shared between its [`Arbiter`](super::Arbiter) and its driver's delay. With
/// [`with_progress_limit`](super::Arbiter::with_progress_limit), the peer then resets a hung holder of the bus much
/// sooner than after `hold_max`, and still waits for a slow or dead card.
pub struct Progress<P> {
    /// The level that the arbiter has given the turn line.
    turn: Cell<bool>,
    /// `None` while the request is low.
    hold: Cell<Option<Hold>>,
    hold_max: Duration,
    lines: RefCell<Lines<P>>,
}

impl<P: OutputPin> Progress<P> {
    /// `hold_max` is the arbiter's. A driver that has waited for longer shows no more progress, so an endless
    /// loop is reset too.
    pub const fn new(lines: Lines<P>, hold_max: Duration) -> Self {
        Self {
            turn: Cell::new(false),
            hold: Cell::new(None),
            hold_max,
            lines: RefCell::new(lines),
        }
    }

    /// The lines to pass to [`Arbiter::new`](super::Arbiter::new) as `own`.
    pub const fn lines(&self) -> Lines<ProgressPin<'_, P>> {
        let request = ProgressPin {
            progress: self,
            is_request: true,
        };
        let turn = ProgressPin {
            progress: self,
            is_request: false,
        };
        Lines::new(request, turn)
    }

    /// Wraps the driver's delay, blocking or async, so that it calls [`note_wait`](Self::note_wait). Do not give
    /// the result to the arbiter.
    pub const fn delay<D>(&self, delay: D) -> ProgressDelay<'_, P, D> {
        ProgressDelay {
            progress: self,
            delay,
        }
    }

    /// For a driver that waits without a delay: call this in each round of its loop, with the time of one round.
    /// It does nothing outside a hold of the bus.
    pub fn note_wait(&self, time_us: u32) {
        let Some(mut hold) = self.hold.get() else { return };
        hold.waited_us = hold.waited_us.saturating_add(time_us);

        if hold.waited_us >= hold.changes_at_us && u64::from(hold.waited_us) < self.hold_max.0 {
            // The steps grow, because a peer that polls at a fixed rate could miss every change of a fixed one.
            let step_us = (hold.waited_us / 4).clamp(STEP_US_MIN, STEP_US_MAX);
            hold.changes_at_us = hold.waited_us.saturating_add(step_us);
            hold.is_inverted = !hold.is_inverted;
            // The release of the bus reports a pin that fails.
            let _ = self.drive(false, self.turn.get() ^ hold.is_inverted);
        }
        self.hold.set(Some(hold));
    }

    fn drive(&self, is_request: bool, is_high: bool) -> Result<(), ErrorKind> {
        let mut lines = self.lines.try_borrow_mut().map_err(|_| ErrorKind::Other)?;
        let pin = if is_request {
            &mut lines.request
        } else {
            &mut lines.turn
        };
        pin.set_state(is_high.into()).map_err(|_| ErrorKind::Other)
    }

    fn set_request(&self, is_high: bool) -> Result<(), ErrorKind> {
        let hold = is_high.then_some(Hold {
            is_inverted: false,
            waited_us: 0,
            changes_at_us: 0,
        });
        let restored = match self.hold.replace(hold) {
            Some(ended) if ended.is_inverted => self.drive(false, self.turn.get()),
            _ => Ok(()),
        };
        self.drive(true, is_high).and(restored)
    }

    fn set_turn(&self, is_high: bool) -> Result<(), ErrorKind> {
        self.drive(false, is_high)?;
        self.turn.set(is_high);
        Ok(())
    }
}

/// A line of [`Progress::lines`].
pub struct ProgressPin<'a, P> {
    progress: &'a Progress<P>,
    is_request: bool,
}

impl<P: OutputPin> ProgressPin<'_, P> {
    fn set(&self, is_high: bool) -> Result<(), ErrorKind> {
        if self.is_request {
            self.progress.set_request(is_high)
        } else {
            self.progress.set_turn(is_high)
        }
    }
}

impl<P> ErrorType for ProgressPin<'_, P> {
    type Error = ErrorKind;
}

impl<P: OutputPin> OutputPin for ProgressPin<'_, P> {
    fn set_low(&mut self) -> Result<(), ErrorKind> {
        self.set(false)
    }

    fn set_high(&mut self) -> Result<(), ErrorKind> {
        self.set(true)
    }
}

/// The result of [`Progress::delay`].
pub struct ProgressDelay<'a, P, D> {
    progress: &'a Progress<P>,
    delay: D,
}

impl<P, D: Clone> Clone for ProgressDelay<'_, P, D> {
    fn clone(&self) -> Self {
        Self {
            progress: self.progress,
            delay: self.delay.clone(),
        }
    }
}

impl<P: OutputPin, D> ProgressDelay<'_, P, D> {
    /// Takes the next part from a delay, and shows progress for it.
    fn next_part(&self, left_ns: &mut u32) -> u32 {
        let part_ns = (*left_ns).min(DELAY_NS_MAX);
        *left_ns -= part_ns;
        self.progress.note_wait(part_ns.div_ceil(1000));
        part_ns
    }
}

impl<P: OutputPin, D: DelayNs> DelayNs for ProgressDelay<'_, P, D> {
    fn delay_ns(&mut self, mut time_ns: u32) {
        while time_ns > 0 {
            let part_ns = self.next_part(&mut time_ns);
            self.delay.delay_ns(part_ns);
        }
    }
}

#[cfg(feature = "embedded-hal-async")]
impl<P: OutputPin, D: embedded_hal_async::delay::DelayNs> embedded_hal_async::delay::DelayNs
    for ProgressDelay<'_, P, D>
{
    async fn delay_ns(&mut self, mut time_ns: u32) {
        while time_ns > 0 {
            let part_ns = self.next_part(&mut time_ns);
            self.delay.delay_ns(part_ns).await;
        }
    }
}
