//! Monitors a voter's disk health by timing the single-block reads that it makes anyway, and schedules a
//! read when it is idle. `Mount` and `Elector` feed it their requests and completions.

use super::Election;
use crate::platform::disk::{DiskError, DiskOutcome, DiskRequest, IoId};
use crate::platform::event::{DiskTrouble, Event, Fault};
use crate::platform::time::{Duration, Instant};
use crate::superblock::SuperError;

/// An idle voter reads this often.
const IDLE_READ_INTERVAL: Duration = Duration::from_secs(5);

/// Replaces [`IDLE_READ_INTERVAL`] during trouble. Only trouble that lasts this long is reported, which
/// filters out single errors and host pauses.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A read of one block is slow if it takes longer.
const SLOW_AFTER: Duration = Duration::from_secs(1);

/// A read hangs if it takes longer. W may be too long to wait for.
const HANGS_AFTER: Duration = Duration::from_secs(5);

/// The disk has recovered after this long without trouble, so a flapping disk is reported once.
const RECOVERY_TIME: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug)]
pub(super) struct DiskWatch {
    /// The read that is being timed.
    sample: Option<IoId>,
    /// When `sample` began, or else when the last one ended.
    since: Instant,
    /// When the present trouble began; [`Instant::NEVER`] without trouble.
    troubled_from: Instant,
    /// When the last read had trouble.
    troubled_at: Instant,
    /// The worst trouble that was reported since the disk last recovered.
    reported: Option<DiskTrouble>,
}

impl DiskWatch {
    pub(super) const NEW: Self = Self {
        sample: None,
        since: Instant(0),
        troubled_from: Instant::NEVER,
        troubled_at: Instant(0),
        reported: None,
    };
}

impl Election {
    /// Records a request that was given to the platform.
    pub(crate) fn disk_begun(&mut self, now: Instant, request: &DiskRequest) {
        let watch = &mut self.disk_watch;
        if let (None, &DiskRequest::Read { id, count: 1, .. }) = (watch.sample, request) {
            watch.sample = Some(id);
            watch.since = now;
        }
    }

    /// Records the outcome of any request.
    pub(crate) fn disk_ended(&mut self, now: Instant, id: IoId, outcome: DiskOutcome<'_>) {
        let has_outage = self.has_outage();
        let watch = &mut self.disk_watch;
        if watch.sample != Some(id) {
            return;
        }

        let took = now.since(watch.since);
        watch.sample = None;
        watch.since = now;

        match outcome {
            DiskOutcome::Failed(DiskError::TimedOut) => self.note_trouble(now, DiskTrouble::Hangs),
            DiskOutcome::Failed(DiskError::Failed) => self.note_trouble(now, DiskTrouble::Fails),
            _ if took > SLOW_AFTER => self.note_trouble(now, DiskTrouble::Slow),
            // A medium error counts as healthy here: the disk did respond.
            _ if now.since(watch.troubled_at) >= RECOVERY_TIME && !has_outage => {
                watch.troubled_from = Instant::NEVER;
                if watch.reported.take().is_some() {
                    self.emit(Event::DiskReturned);
                }
            }
            _ => {}
        }
    }

    /// Records a failure to read the superblock, even if the underlying I/O succeeded.
    pub(crate) fn reading_failed(&mut self, now: Instant, error: &SuperError) {
        match error {
            SuperError::Io(DiskError::TimedOut) => self.note_trouble(now, DiskTrouble::Hangs),
            _ => self.note_trouble(now, DiskTrouble::Fails),
        }
    }

    /// Reports trouble once it has lasted for [`RETRY_INTERVAL`], and again only if it gets worse.
    pub(crate) fn note_trouble(&mut self, now: Instant, trouble: DiskTrouble) {
        let watch = &mut self.disk_watch;
        watch.troubled_from = watch.troubled_from.min(now);
        watch.troubled_at = now;
        if now.since(watch.troubled_from) >= RETRY_INTERVAL && watch.reported < Some(trouble) {
            watch.reported = Some(trouble);
            self.emit(Event::Fault(Fault::DiskTrouble(trouble)));
        }
    }

    /// Reports an outage at once, unless its failures have raised an alarm already. No further one follows.
    pub(super) fn report_outage(&mut self, now: Instant) {
        let watch = &mut self.disk_watch;
        watch.troubled_from = watch.troubled_from.min(now);
        watch.troubled_at = now;
        if watch.reported.replace(DiskTrouble::Fails) < Some(DiskTrouble::Hangs) {
            self.emit(Event::Fault(Fault::DiskTrouble(DiskTrouble::Fails)));
        }
    }

    /// When [`watch_disk`](Self::watch_disk) is due.
    pub(crate) fn disk_watch_due(&self) -> Instant {
        let watch = &self.disk_watch;
        watch.since
            + match watch.sample {
                Some(_) => HANGS_AFTER,
                None if watch.troubled_from == Instant::NEVER => IDLE_READ_INTERVAL,
                None => RETRY_INTERVAL,
            }
    }

    /// Detects a hung read. Returns whether the voter should read now, because it was idle.
    pub(crate) fn watch_disk(&mut self, now: Instant) -> bool {
        if now < self.disk_watch_due() {
            return false;
        }

        self.disk_watch.since = now;
        if self.disk_watch.sample.is_some() {
            self.note_trouble(now, DiskTrouble::Hangs);
        }
        self.disk_watch.sample.is_none()
    }

    /// The trouble that was reported, until the disk recovers.
    pub(crate) const fn disk_trouble(&self) -> Option<DiskTrouble> {
        self.disk_watch.reported
    }
}
