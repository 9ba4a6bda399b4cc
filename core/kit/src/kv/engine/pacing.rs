//! Shares the CPU between a node and its application. A turn issues at most one disk request, and a
//! failover or a factory reset needs thousands.
//!
//! - A node that is polled late *catches up*: it runs several turns before it returns to the application.
//! - A node that stays busy *pauses*, so that tasks of lower priority run.

use ostrakon_core::{Duration, Instant};

/// A shorter delay is scheduling jitter, and starts no catch-up.
const DELAY_MIN: Duration = Duration::from_millis(1);

/// The longest catch-up. It lasts twice the delay, so that disk work keeps two thirds of its speed.
const CATCH_UP_MAX: Duration = Duration::from_millis(200);

/// Ends a catch-up if the clock does not advance, as when its tick interrupt is masked.
const TURNS_PER_TICK_MAX: u8 = u8::MAX;

/// The busy time after which a pause is due.
const BUSY_MAX: Duration = Duration::from_millis(100);

/// Two ticks at 1 kHz, because a sleep of one tick may end at once.
const PAUSE: Duration = Duration::from_millis(2);

/// Ends a pause in which the board cannot sleep, because unread input wakes it until a turn runs.
const WAKEUPS_MAX: u8 = u8::MAX;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pace {
    Idle,
    Busy,
    CatchingUp,
    Paused,
}

pub(super) struct Pacer {
    pace: Pace,
    /// The turns that have ended since the clock last advanced.
    turns_in_tick: u8,
    /// The polls during the current pause.
    wakeups: u8,
    turn_ended_at: Instant,
    /// When the next turn is due, or when the catch-up ends.
    due: Instant,
    /// The start of the busy time, moved forward by each short idle time since.
    busy_since: Instant,
}

impl Pacer {
    pub(super) const NEW: Self = Self {
        pace: Pace::Idle,
        turns_in_tick: 0,
        wakeups: 0,
        turn_ended_at: Instant(0),
        due: Instant::NEVER,
        busy_since: Instant(0),
    };

    pub(super) fn is_catching_up(&self) -> bool {
        self.pace == Pace::CatchingUp
    }

    /// Whether a turn that ends now, with more work to do, is followed by a pause.
    pub(super) fn is_pause_due(&self, now: Instant) -> bool {
        now.since(self.busy_since) >= BUSY_MAX
    }

    /// Returns the rest of the pause if no turn may run yet. One wakeup does not end a pause, because a
    /// stale one from the disk would then cancel every pause.
    pub(super) fn begin_turn(&mut self, now: Instant) -> Option<Duration> {
        match self.pace {
            Pace::CatchingUp => return None,
            Pace::Paused if (self.turn_ended_at..self.due).contains(&now) && self.wakeups < WAKEUPS_MAX => {
                self.wakeups += 1;
                return Some(self.due.since(now));
            }
            Pace::Paused => {
                self.busy_since = now;
                self.wakeups = 0;
            }
            // Only time that really passed counts as a pause: between back-to-back calls, none does.
            Pace::Idle => {
                let idle = now.since(self.turn_ended_at);
                self.busy_since = if idle < PAUSE { self.busy_since + idle } else { now };
            }
            Pace::Busy => {}
        }

        // `due` changes its meaning here: from when this turn was due, to when the catch-up ends.
        let delay = now.since(self.due);
        if delay >= DELAY_MIN {
            self.pace = Pace::CatchingUp;
            self.due = now + CATCH_UP_MAX.min(delay + delay);
        }
        None
    }

    /// Takes the sleep that the turn allows, and returns the sleep to make.
    pub(super) fn end_turn(&mut self, now: Instant, mut sleep: Duration, awaits_disk: bool) -> Duration {
        self.turns_in_tick = if now > self.turn_ended_at {
            0
        } else {
            self.turns_in_tick.saturating_add(1)
        };
        self.turn_ended_at = now;

        let may_catch_up = now < self.due && self.turns_in_tick < TURNS_PER_TICK_MAX;
        if sleep > Duration::ZERO && !awaits_disk {
            self.pace = Pace::Idle;
        } else if matches!(self.pace, Pace::CatchingUp) && may_catch_up {
            return sleep.min(self.due.since(now));
        } else if self.is_pause_due(now) {
            self.pace = Pace::Paused;
            sleep = PAUSE;
        } else {
            // While a non-blocking disk works, a late poll looks like disk latency. So after a catch-up or a
            // pause, ask for a turn at once: its lateness shows how long the application delays the node.
            if matches!(self.pace, Pace::CatchingUp | Pace::Paused) {
                sleep = Duration::ZERO;
            }
            self.pace = Pace::Busy;
        }

        self.due = now + sleep;
        sleep
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The turns of one poll that comes late, if the node always has more work.
    fn turns(delay: Duration, turn_time: Duration) -> u32 {
        let mut pacer = Pacer::NEW;
        let mut now = Instant(delay.0);
        let mut count: u32 = 0;
        pacer.end_turn(Instant(0), Duration::ZERO, true);
        while count == 0 || pacer.is_catching_up() {
            assert_eq!(pacer.begin_turn(now), None);
            (now, count) = (now + turn_time, count + 1);
            pacer.end_turn(now, Duration::ZERO, true);
        }
        count
    }

    #[test]
    fn catch_up_iterations_scale_with_delay_up_to_a_limit() {
        for (delay_us, expected) in [(0, 1), (999, 1), (20_000, 40), (100_000, 200), (9_000_000, 200)] {
            assert_eq!(turns(Duration(delay_us), Duration(1_000)), expected);
        }
        assert_eq!(turns(Duration(20_000), Duration::ZERO), 256);
    }

    #[test]
    fn pacing_pause_ends_if_board_cannot_sleep() {
        let mut pacer = Pacer::NEW;
        for now in [Instant(100_000), Instant(200_000)] {
            assert_eq!(pacer.end_turn(now, Duration::ZERO, true), PAUSE);
            let refused = (0..1_000).map_while(|_| pacer.begin_turn(now)).count();
            assert_eq!(refused, usize::from(WAKEUPS_MAX));
        }
    }

    #[test]
    fn pause_survives_wakeup_but_not_backward_clock_step() {
        let mut pacer = Pacer::NEW;
        assert_eq!(pacer.end_turn(Instant(100_000), Duration::ZERO, true), PAUSE);
        assert_eq!(pacer.begin_turn(Instant(100_500)), Some(Duration(1_500)));
        assert_eq!(pacer.begin_turn(Instant(5)), None);
    }
}
