//! Low-space and store-full warnings for the health monitor, with hysteresis. Also rate-limits the event
//! for MVCC history that the store drops early for lack of space.

use ostrakon_core::{Duration, Instant};
use ostrakon_host::Fill;

/// Usage must fall by this percentage of the quota before a warning clears. MVCC history makes usage
/// fluctuate, and the warning must not flap.
const HYSTERESIS_PERCENT: u64 = 2;

/// How often usage is published. A change of the warning level is published at once.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(5);

const REMEDY: &str = "Delete keys, or expand the store with `ostrakon grow --size SIZE`. Enlarge a block \
                      device first. Only a history of fixed size needs compaction: see \
                      docs/runbooks/store.md#the-store-is-full";

#[derive(Debug, Default)]
pub(super) struct SpaceMonitor {
    refusals: u64,
    /// The usage at the last rejected put, while the store counts as full.
    full_at: Option<u64>,
    is_low: bool,
    pub(super) published: Option<Fill>,
    publish_at: Instant,
}

impl SpaceMonitor {
    /// Takes the store's usage, if it runs here, and its count of rejected puts.
    pub(super) fn update(&mut self, now: Instant, fill: Option<Fill>, refusals: u64) {
        let Some(mut fill) = fill else {
            return *self = Self::default();
        };

        let before = self.warning_level();
        let hysteresis_bytes = fill.used_bytes_max / 100 * HYSTERESIS_PERCENT;
        if std::mem::replace(&mut self.refusals, refusals) < refusals {
            self.full_at = Some(fill.used_bytes);
        }
        let has_grown = self
            .published
            .is_some_and(|old| old.used_bytes_max < fill.used_bytes_max);
        self.full_at
            .take_if(|&mut at| has_grown || fill.used_bytes + hysteresis_bytes < at);

        let slack = if self.is_low { HYSTERESIS_PERCENT } else { 0 };
        self.is_low = fill.percent() + slack >= Fill::WARNING_PERCENT;
        fill.is_full = self.full_at.is_some();

        if now >= self.publish_at || has_grown || self.warning_level() != before {
            self.published = Some(fill);
            self.publish_at = now + PUBLISH_INTERVAL;
        }
    }

    const fn warning_level(&self) -> (bool, bool) {
        (self.full_at.is_some(), self.is_low)
    }

    /// The warning with its remedy. It contains no changing number, because each new text is an event.
    pub(super) fn warning(&self) -> Option<String> {
        let percent = Fill::WARNING_PERCENT;
        match self.warning_level() {
            (true, _) => Some(format!("the store is full, and refuses puts. {REMEDY}")),
            (false, true) => Some(format!("the store has become {percent}% full. {REMEDY}")),
            (false, false) => None,
        }
    }
}

/// Batches the young revisions that the store drops into one event per interval.
#[derive(Debug, Default)]
pub(super) struct HistoryDrops {
    seen: u64,
    unreported: u64,
    report_at: Instant,
}

impl HistoryDrops {
    const INTERVAL: Duration = Duration::from_secs(60);

    /// Takes the store's count, which restarts with each leadership.
    pub(super) fn report(&mut self, now: Instant, count: u64) -> Option<u64> {
        let before = std::mem::replace(&mut self.seen, count);
        self.unreported += count.checked_sub(before).unwrap_or(count);
        if self.unreported == 0 || now < self.report_at {
            return None;
        }

        self.report_at = now + Self::INTERVAL;
        Some(std::mem::take(&mut self.unreported))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_revisions_are_reported_once_a_minute_and_none_is_missed() {
        let mut drops = HistoryDrops::default();
        let reports = [(1, 0), (2, 5), (3, 9), (4, 2), (62, 2), (200, 2)]
            .map(|(seconds, count)| drops.report(Instant(0) + Duration::from_secs(seconds), count));
        assert_eq!(reports, [None, Some(5), None, None, Some(6), None]);
    }

    #[test]
    fn space_warning_starts_at_80_percent_and_escalates_when_full() {
        let mut room = SpaceMonitor::default();
        for (used, refusals, words) in [
            (799, 0, None),
            (800, 0, Some("80% full")),
            (785, 0, Some("80% full")),
            (990, 1, Some("refuses puts")),
            (980, 1, Some("refuses puts")),
            (900, 1, Some("80% full")),
            (770, 1, None),
        ] {
            room.update(Instant(1), Some(Fill::new(used, 1_000)), refusals);
            let warning = room.warning();
            assert_eq!(warning.is_some(), words.is_some(), "{used}");
            assert!(
                warning
                    .zip(words)
                    .is_none_or(|(text, words)| text.contains(words)),
                "{used}"
            );
            assert_eq!(room.published.unwrap().is_full, words == Some("refuses puts"));
        }
    }
}
