//! A timer for each entry of the table of fenced clients, in constant memory.
//!
//! An entry moves to the end of the table when its wait begins, so later entries have waited less. Entries
//! whose waits begin while one is running share the next deadline. So none waits more than twice the longest time.

use crate::platform::time::Instant;
use crate::safety;

/// As [`Wait::elapsed`]: no entry waits.
const ALL: u16 = u16::MAX;

#[derive(Clone, Debug)]
pub(super) struct Wait {
    /// The entries below this index have no wait left.
    elapsed: u16,
    /// The others below this index wait until `until`.
    covered: u16,
    pub(super) until: Instant,
    /// The deadline of the remaining entries, if any of them waits.
    next: Instant,
}

impl Wait {
    pub(super) const NONE: Self = Self {
        elapsed: ALL,
        ..Self::for_all(0, Instant::NEVER)
    };

    /// A wait for each entry of a table that has `count`.
    pub(super) const fn for_all(count: u16, until: Instant) -> Self {
        Self {
            elapsed: 0,
            covered: count,
            until,
            next: Instant::NEVER,
        }
    }

    pub(super) const fn is_running(&self) -> bool {
        self.elapsed != ALL
    }

    pub(super) const fn has_elapsed(&self, index: u16) -> bool {
        index < self.elapsed
    }

    /// Begins the wait of the last entry, which has this index.
    pub(super) fn begin(&mut self, index: u16, until: Instant) {
        if !self.is_running() {
            *self = Self {
                elapsed: index,
                ..Self::for_all(index + 1, until)
            };
        } else if safety::bounds_client_waits() {
            self.next = self.next.if_ever().map_or(until, |next| next.max(until));
        } else {
            self.covered = index + 1;
            self.until = until;
        }
    }

    /// The entry with this index has left its place, and the later ones have moved up.
    pub(super) fn note_removal(&mut self, index: u16) {
        if self.is_running() {
            self.elapsed -= u16::from(index < self.elapsed);
            self.covered -= u16::from(index < self.covered);
        }
    }

    /// Ends the waits that have expired in a table of `count` entries, and returns whether there were any.
    pub(super) fn expire(&mut self, now: Instant, count: u16) -> bool {
        if now < self.until {
            return false;
        }
        *self = if now >= self.next || self.next == Instant::NEVER {
            Self::NONE
        } else {
            Self {
                elapsed: self.covered,
                ..Self::for_all(count, self.next)
            }
        };
        true
    }
}
