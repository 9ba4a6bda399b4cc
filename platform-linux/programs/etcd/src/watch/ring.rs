//! The buffer of recent events, which the change feed fills and all watches read.
//!
//! One range deletion can exceed both this buffer and the store's history. So a large revision starts a
//! *hold*: the ring grows to retain it, and all later ones, until their watches have read them. During a
//! hold it stores only what some watch wants.
//!
//! A watch has *joined* at the first revision that arrived after its registration. From there on, a hold
//! keeps its events, and its `Matches` list their positions. Earlier events must be scanned, and may have
//! been filtered out.
//!
//! A revision above 2 MiB starts a hold, which lasts for up to 30 s and 512 MiB.

use std::collections::VecDeque;
use std::time::Duration;

use super::matches::Matches;
use crate::limits::REVISION_BYTES_MAX;
use crate::proto::Event;

const RING_BYTES_MAX: usize = 4 << 20;

/// A revision of several events is large above this size. A single event is large if it exceeds the ring.
const LARGE_BYTES: usize = RING_BYTES_MAX / 2;

/// A hold ends at most this many checks (30 s) after the last large revision, even if a client is slow.
const HOLD_CHECKS: u32 = 120;
pub(super) const HOLD_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A watch that starts in the past scans at most this many events that arrived before it. Otherwise it
/// reads the history, whose scans are shared among watches.
const SCANNED_EVENTS_MAX: u64 = 1024;

/// How much of an event the registered watches need.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Wanted {
    Nothing,
    Event,
    WithPrevious,
}

#[derive(Debug, Default)]
pub(super) struct Ring {
    events: VecDeque<Event>,
    /// The position of the first event. Positions count all events that the ring has stored.
    start: u64,
    bytes: usize,
    /// The oldest revision from which nothing was evicted. From here on, the ring has every event that the
    /// watches of that time wanted.
    first: u64,
    /// From this revision on, no event was filtered by a hold, so a watch that joined later can read it too.
    first_unfiltered: u64,
    /// The revision of the last event.
    last_revision: u64,
    /// The bytes of that revision so far, including filtered events.
    last_revision_bytes: usize,
    /// The calls of `shrink` until the hold times out. 0 outside a hold.
    hold_checks_left: u32,
}

impl Ring {
    /// Drops all events, and continues at revision `first`.
    pub(super) fn restart(&mut self, first: u64) {
        *self = Self {
            first,
            start: self.end(),
            ..Self::default()
        };
    }

    /// The position of the next event.
    pub(super) fn end(&self) -> u64 {
        self.start + self.events.len() as u64
    }

    /// The position of the first event from `revision` on.
    fn position_of(&self, revision: u64) -> u64 {
        self.start + self.events.partition_point(|event| event.revision() < revision) as u64
    }

    fn at(&self, position: u64) -> Option<&Event> {
        self.events.get((position - self.start) as usize)
    }

    pub(super) const fn is_holding(&self) -> bool {
        self.hold_checks_left > 0
    }

    pub(super) fn push(&mut self, mut event: Event, wanted: Wanted) {
        let revision = event.revision();
        let earlier_bytes = if self.last_revision == revision {
            self.last_revision_bytes
        } else {
            0
        };
        self.last_revision = revision;
        self.last_revision_bytes = earlier_bytes + event.bytes();

        let large_bytes = if earlier_bytes > 0 {
            LARGE_BYTES
        } else {
            RING_BYTES_MAX
        };
        if self.last_revision_bytes > large_bytes {
            self.hold_checks_left = HOLD_CHECKS;
        }

        if self.is_holding() {
            // A hold may drop this event or its previous value, so later watches cannot rely on its revision.
            self.first_unfiltered = revision + 1;
            match wanted {
                Wanted::Nothing => return,
                Wanted::Event => event.prev_kv = None,
                Wanted::WithPrevious => {}
            }
        }

        self.bytes += event.bytes();
        self.events.push_back(event);
        let held_bytes_max = if self.is_holding() { REVISION_BYTES_MAX } else { 0 };
        self.drop_oldest(RING_BYTES_MAX + held_bytes_max, u64::MAX);
    }

    /// The periodic check during a hold: evicts what has been read, and ends the hold if possible.
    /// `unread` is the first revision that is incomplete, or that a watch has not read.
    pub(super) fn shrink(&mut self, unread: u64) {
        self.hold_checks_left = self.hold_checks_left.saturating_sub(1);
        // During a hold, unread events stay. Once it has timed out, they are evicted too.
        self.drop_oldest(RING_BYTES_MAX, if self.is_holding() { unread } else { u64::MAX });

        // End the hold early if the ring has its normal size, and no large revision can still be unread.
        if self.bytes <= RING_BYTES_MAX && (unread > self.last_revision || self.bytes <= LARGE_BYTES) {
            self.hold_checks_left = 0;
        }
        if !self.is_holding() {
            self.events.shrink_to_fit();
        }
    }

    /// Evicts events until `bytes_max` is met, but none from revision `below` on.
    fn drop_oldest(&mut self, bytes_max: usize, below: u64) {
        while self.bytes > bytes_max
            && self
                .events
                .front()
                .is_some_and(|oldest| oldest.revision() < below)
            && let Some(oldest) = self.events.pop_front()
        {
            self.bytes -= oldest.bytes();
            self.start += 1;
            self.first = self.first.max(oldest.revision() + 1);
        }
    }

    /// Drops the events of later revisions, which the feed will receive again.
    pub(super) fn drop_above(&mut self, revision: u64) {
        while self.events.back().is_some_and(|last| last.revision() > revision) {
            self.bytes -= self.events.pop_back().map_or(0, |last| last.bytes());
        }
        self.last_revision = revision;
        self.last_revision_bytes = 0;
    }

    /// Whether the ring has a watch's events from `revision` on. Filtering has taken that watch into
    /// account since revision `joined`.
    fn covers(&self, revision: u64, joined: u64) -> bool {
        // A revision is complete for this watch if it is unfiltered, or the filter knew the watch.
        revision >= self.first.max(self.first_unfiltered.min(joined))
    }

    /// The events from `revision` on that may concern a watch, whose `matches` begin at revision `joined`.
    /// `None` if any may be missing, or the history is cheaper to read.
    pub(super) fn events_from(
        &self,
        revision: u64,
        joined: u64,
        matches: &Matches,
    ) -> Option<impl Iterator<Item = &Event>> {
        // All events from before the watch joined are candidates. After that, only its matches are.
        let first = self.position_of(revision);
        let matched_from = self.position_of(joined.max(revision));
        (self.covers(revision, joined) && matched_from - first <= SCANNED_EVENTS_MAX).then(|| {
            let positions = (first..matched_from).chain(matches.within(matched_from..self.end()));
            positions.filter_map(|position| self.at(position))
        })
    }

    /// Drops a watch's matches below `revision`. Returns the first revision that it may still need to read,
    /// or `None` if it has read all its events.
    pub(super) fn next_unread(&self, revision: u64, joined: u64, matches: &Matches) -> Option<u64> {
        let next = matches.advance(self.position_of(revision));
        if revision >= joined && self.covers(revision, joined) {
            self.at(next?).map(Event::revision)
        } else {
            // The matches may be incomplete here, so assume that the watch has an event at once.
            Some(revision)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::KeyValue;

    /// Each event has 0.4 of the ring's size in its previous value.
    fn ring(revisions: &[i64], wanted: Wanted) -> Ring {
        let mut ring = Ring::default();
        ring.restart(2);
        for &mod_revision in revisions {
            let value = vec![0; RING_BYTES_MAX * 2 / 5].into();
            let event = Event {
                kind: 0,
                kv: KeyValue {
                    mod_revision,
                    ..KeyValue::default()
                },
                prev_kv: Some(KeyValue {
                    value,
                    ..KeyValue::default()
                }),
            };
            ring.push(event, wanted);
        }
        ring
    }

    fn count(ring: &Ring, revision: u64, joined: u64) -> Option<usize> {
        let all = Matches::default();
        for position in 0..ring.end() {
            all.add(position);
        }
        ring.events_from(revision, joined, &all).map(Iterator::count)
    }

    #[test]
    fn ring_evicts_small_revisions_even_if_unread() {
        let ring = ring(&[2, 3, 4], Wanted::WithPrevious);
        assert_eq!((count(&ring, 2, 2), count(&ring, 3, 5)), (None, Some(2)));
    }

    #[test]
    fn ring_holds_large_revision_until_read_or_timeout() {
        for (unread, looks) in [(4, 1), (2, HOLD_CHECKS - 1)] {
            let mut ring = ring(&[2, 2, 2, 2, 3], Wanted::WithPrevious);
            ring.shrink(2);
            assert_eq!(count(&ring, 2, 2), Some(5));
            for _ in 0..looks {
                ring.shrink(unread);
            }
            assert_eq!((count(&ring, 2, 2), count(&ring, 3, 2)), (None, Some(1)));
            assert!(!ring.is_holding() && ring.bytes <= RING_BYTES_MAX);
        }
    }

    #[test]
    fn new_watch_does_not_read_partially_cached_revision() {
        for (wanted, kept) in [(Wanted::Event, 5), (Wanted::Nothing, 1)] {
            let ring = ring(&[2, 2, 2, 2, 3], wanted);
            assert!(ring.bytes < LARGE_BYTES);
            assert_eq!(
                [count(&ring, 2, 2), count(&ring, 2, 4), count(&ring, 3, 4)],
                [Some(kept), None, None]
            );
        }
    }
}
