//! Debounces a leader's count of its standbys (`Spares`), and decides when to report it as an event.
//! Shared by `Mount` and `Elector`.

use core::mem::replace;

use zerocopy::transmute;

use crate::platform::event::Spares;
use crate::platform::time::{Duration, Instant};

/// The time between two counts.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);

/// The time that voters get to find a new leader, before it counts them.
const FIRST_COUNT_AFTER: Duration = Duration::from_secs(9);

/// The loss of a ready standby is reported at once. Any other change needs two equal counts, because a
/// voter that has just joined does not know yet what it can do.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StandbyCount {
    due: Instant,
    /// The last count, packed into one integer to save code. 0 means none, because `needed` is never 0.
    last: u64,
    reported: u64,
}

impl StandbyCount {
    pub(crate) const NEW: Self = Self {
        due: Instant::NEVER,
        last: 0,
        reported: 0,
    };

    /// Forgets all counts. Call this in each turn until the leader serves.
    pub(crate) fn restart(&mut self, now: Instant) {
        *self = Self {
            due: now + FIRST_COUNT_AFTER,
            ..Self::NEW
        };
    }

    /// Makes a count due at once, because a standby has announced its departure.
    pub(crate) const fn recount(&mut self) {
        if self.reported != 0 {
            self.due = Instant(0);
        }
    }

    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.due <= now
    }

    /// Records a count. Returns whether to report it.
    pub(crate) fn note(&mut self, now: Instant, found: Spares) -> bool {
        self.due = now + COUNT_INTERVAL;
        let number: u64 = transmute!([found.ready, found.voting, found.unknown, found.needed]);
        let agrees = replace(&mut self.last, number) == number;
        let [ready, ..]: [u16; 4] = transmute!(self.reported);
        (agrees || found.ready < ready) && replace(&mut self.reported, number) != number
    }

    pub(crate) const fn reported(&self) -> Option<Spares> {
        let [ready, voting, unknown, needed]: [u16; 4] = transmute!(self.reported);
        match needed {
            0 => None,
            _ => Some(Spares {
                ready,
                voting,
                unknown,
                needed,
            }),
        }
    }
}
