//! The background scrub: slowly reads every B+tree page from the device, to find corruption before a
//! request does. The scheduler polls it while the store serves.
//!
//! It goes level by level, leaves first. The checked page bypasses the cache, but its ancestors do not.
//!
//! A bad page is reported only after a *leadership check* has shown that no successor has reused its block.

use super::checkpoint::checkpoint_tag;
use super::leadership_check::RequiredCheck;
use super::reader::{RETRY_BUDGET, retry_cost};
use super::{Disk, Tag};
use crate::platform::disk::DiskOutcome;
use crate::platform::time::{Duration, Instant};
use crate::server::stream::{Action, Transfer};
use crate::store::tree::{Link, RowKey, Scanned, Stall};

/// The target duration of a full pass, within the following bounds on the pause between pages.
const PASS_TIME: Duration = Duration::from_secs(24 * 3600);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The pause between passes. It also limits how often a corrupt page is reported.
const PASS_PAUSE: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, Debug, Default)]
#[repr(u8)]
enum Stage {
    #[default]
    Off,
    Pause(Instant),
    /// Looks for the next page.
    Find,
    Due(Link),
    Issued(Link),
    /// The read has completed. Its result is discarded if the page has left the tree meanwhile.
    Read {
        link: Link,
        suspect: Option<RequiredCheck>,
    },
}

#[derive(Clone, Debug, Default)]
pub(in crate::store) struct Scrub {
    stage: Stage,
    /// The next page is the one on this level that covers `cursor`.
    level: u8,
    cursor: RowKey,
    /// The page budget for this level. Without it, history could grow faster than the scrub advances.
    steps_left: u32,
    /// The cost of the bad reads of the current page. While it is not 0, the page is read again.
    failures: u8,
}

impl Scrub {
    pub(super) const fn next_deadline(&self) -> Option<Instant> {
        match self.stage {
            Stage::Pause(until) => Some(until),
            _ => None,
        }
    }

    pub(in crate::store) const fn stop(&mut self) {
        self.stage = Stage::Off;
    }
}

impl Disk<'_> {
    /// Runs one step, if due. Returns the number of a corrupt page, once a leadership check confirms it (S7).
    pub(in crate::store) fn scrub(&mut self, now: Instant) -> Option<u32> {
        // The page that has just been read, if any, and whether it was bad.
        let read = match self.reads.scrub.stage {
            Stage::Off => {
                self.reads.scrub.stage = Stage::Pause(now + PAUSE_MAX);
                return None;
            }
            Stage::Pause(until) if now < until => return None,
            Stage::Due(_) | Stage::Issued(_) => return None,
            Stage::Pause(_) | Stage::Find => {
                self.reads.scrub.stage = Stage::Find;
                None
            }
            // A successor may have reused the block, so a bad read waits for a leadership check (S7).
            Stage::Read {
                suspect: Some(check), ..
            } if !self.reads.checks.confirms(check) => return None,
            Stage::Read { link, suspect } => Some((link, suspect.is_some())),
        };

        // Look up the page at the cursor, both before its read and again afterwards.
        let mut next = self.reads.scrub.cursor.clone();
        let (found, scanned) = self.tree.skip_page(self.reads.scrub.level, &mut next);
        let corrupt_page = match (found, read) {
            (Err(Stall::Wait), _) => return None,
            // The result counts only if the tree still links to that page. A freed block may have been
            // reused.
            (Ok(found), Some((link, is_corrupt))) if found == link && self.reads.scrub.failures == 0 => {
                is_corrupt.then_some(link.place)
            }
            // The page has not been read yet, has been replaced meanwhile, or needs another attempt.
            (Ok(link), _) if self.is_written(link) => {
                self.reads.scrub.stage = Stage::Due(link);
                return None;
            }
            // Not on disk yet, or below a corrupt inner page, which the cache's own read reports.
            (Ok(_) | Err(Stall::Corrupt(_)), _) => None,
        };

        // The root is the only page of the last level, so it ends the pass, even if it is corrupt.
        let is_root = found.map_or_else(
            |stall| stall == Stall::Corrupt(self.tree.root.place),
            |link| link == *self.tree.root,
        );
        self.advance_scrub(now, (scanned == Scanned::More).then_some(next), is_root);
        corrupt_page
    }

    /// Moves to the next page of this level, or else to the next level.
    fn advance_scrub(&mut self, now: Instant, next: Option<RowKey>, ends_pass: bool) {
        let pause = Duration(PASS_TIME.0 / u64::from(self.tree.space.state.used.max(1)));
        let scrub = &mut self.reads.scrub;
        let pause = pause.clamp(PAUSE_MIN, PAUSE_MAX);

        scrub.failures = 0;
        // An empty cursor marks the first page of a level, which gets a new budget.
        scrub.steps_left = if scrub.cursor.is_empty() {
            self.tree.space.state.used
        } else {
            scrub.steps_left.saturating_sub(1)
        };
        let next = if scrub.steps_left > 0 { next } else { None };

        scrub.level = if ends_pass {
            0
        } else {
            scrub.level + u8::from(next.is_none())
        };
        scrub.cursor = match next {
            Some(next) if !ends_pass => next,
            _ => RowKey::new(),
        };

        scrub.stage = Stage::Pause(now + if ends_pass { PASS_PAUSE } else { pause });
    }

    /// Whether a checkpoint has written this page. Until then its block holds older content, which would
    /// look corrupt.
    pub(in crate::store) fn is_written(&self, link: Link) -> bool {
        // A link's `birth` is the tag of the checkpoint that writes the page. That is the next checkpoint
        // for a dirty page, and the one in progress for a frozen page.
        let may_be_frozen =
            !self.checkpoint.is_settled() && link.birth == checkpoint_tag(self.checkpoint.record.name);
        link.birth != *self.tree.dirty_tag && !may_be_frozen
    }

    pub(super) fn poll_scrub(&mut self) -> Option<Transfer> {
        let Stage::Due(link) = self.reads.scrub.stage else {
            return None;
        };
        self.reads.scrub.stage = Stage::Issued(link);
        Some(Tag::Scrub.transfer(Action::Read, self.context.layout.page(link.place), 1))
    }

    pub(super) fn handle_scrub_read(&mut self, outcome: DiskOutcome<'_>) {
        let Stage::Issued(link) = self.reads.scrub.stage else {
            return;
        };

        let spent = self.reads.scrub.failures + retry_cost(outcome);
        let is_corrupt =
            !matches!(outcome, DiskOutcome::Read(bytes) if self.verify_page(bytes, link).is_some());
        // Retry after the leadership check, which proves that the device still responds.
        self.reads.scrub.failures = if is_corrupt && spent < RETRY_BUDGET {
            spent
        } else {
            0
        };

        let suspect = if is_corrupt {
            Some(self.reads.checks.require())
        } else {
            None
        };
        self.reads.scrub.stage = Stage::Read { link, suspect };
    }
}
