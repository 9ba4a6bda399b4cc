//! The background scrub: slowly reads every B+tree page from the device, to find corruption before a
//! request does. The scheduler polls it while the store serves.
//!
//! It goes level by level, leaves first. The checked page bypasses the cache, but its ancestors do not.

use super::checkpoint::birth;
use super::looks::Doubt;
use super::reader::TRIES;
use super::{Disk, Tag};
use crate::platform::disk::{DiskError, DiskOutcome};
use crate::platform::time::{Duration, Instant};
use crate::server::stream::{Action, Transfer};
use crate::store::tree::{Link, RowKey, Scanned, Stall};

/// The target duration of a full pass, within the following bounds on the pause between pages.
const ROUND_TIME: Duration = Duration::from_secs(24 * 3600);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The pause between passes. It also limits how often a corrupt page is reported.
const REST: Duration = Duration::from_secs(3600);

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
        damage: Option<Doubt>,
    },
}

#[derive(Clone, Debug, Default)]
pub(in crate::store) struct Patrol {
    stage: Stage,
    /// The next page is the one on this level that covers `cursor`.
    level: u8,
    cursor: RowKey,
    /// The page budget for this level. Without it, history could grow faster than the scrub advances.
    steps_left: u32,
    /// Failed reads of the current page, other than medium errors.
    failures: u8,
}

impl Patrol {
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
    pub(in crate::store) fn patrol(&mut self, now: Instant) -> Option<u32> {
        let read = match self.reads.patrol.stage {
            Stage::Off => {
                self.reads.patrol.stage = Stage::Pause(now + PAUSE_MAX);
                return None;
            }
            Stage::Pause(until) if now < until => return None,
            Stage::Due(_) | Stage::Issued(_) => return None,
            Stage::Pause(_) | Stage::Find => {
                self.reads.patrol.stage = Stage::Find;
                None
            }
            Stage::Read {
                damage: Some(doubt), ..
            } if !self.reads.looks.confirms(doubt) => return None,
            Stage::Read { link, damage } => Some((link, damage.is_some())),
        };
        let mut next = self.reads.patrol.cursor.clone();
        let (found, scanned) = self.tree.pass_page(self.reads.patrol.level, &mut next);
        let damaged = match (found, read) {
            (Err(Stall::Wait), _) => return None,
            (Ok(found), Some((link, is_damaged))) if found == link && self.reads.patrol.failures == 0 => {
                is_damaged.then_some(link.place)
            }
            (Ok(link), _) if self.is_written(link) => {
                self.reads.patrol.stage = Stage::Due(link);
                return None;
            }
            // Not on disk yet, or below a corrupt inner page, which the cache's own read reports.
            (Ok(_) | Err(Stall::Damaged(_)), _) => None,
        };
        let is_root = found.map_or_else(
            |stall| stall == Stall::Damaged(self.tree.root.place),
            |link| link == *self.tree.root,
        );
        self.patrol_on(now, (scanned == Scanned::More).then_some(next), is_root);
        damaged
    }

    /// Moves to the next page of this level, or else to the next level.
    fn patrol_on(&mut self, now: Instant, next: Option<RowKey>, ends_round: bool) {
        let pause = Duration(ROUND_TIME.0 / u64::from(self.tree.space.state.used.max(1)));
        let (patrol, pause) = (&mut self.reads.patrol, pause.clamp(PAUSE_MIN, PAUSE_MAX));
        patrol.failures = 0;
        patrol.steps_left = match patrol.cursor.is_empty() {
            true => self.tree.space.state.used,
            false => patrol.steps_left.saturating_sub(1),
        };
        let next = next.filter(|_| patrol.steps_left > 0);
        patrol.level = if ends_round {
            0
        } else {
            patrol.level + u8::from(next.is_none())
        };
        patrol.cursor = next.filter(|_| !ends_round).unwrap_or_default();
        patrol.stage = Stage::Pause(now + if ends_round { REST } else { pause });
    }

    /// Whether a checkpoint has written this page.
    pub(in crate::store) fn is_written(&self, link: Link) -> bool {
        let may_be_frozen = !self.checkpoint.is_settled() && link.birth == birth(self.checkpoint.root.name);
        link.birth != *self.tree.birth && !may_be_frozen
    }

    pub(super) fn poll_patrol(&mut self) -> Option<Transfer> {
        let Stage::Due(link) = self.reads.patrol.stage else {
            return None;
        };
        self.reads.patrol.stage = Stage::Issued(link);
        Some(Tag::Patrol.transfer(Action::Read, self.context.layout.page(link.place), 1))
    }

    pub(super) fn patrol_read(&mut self, outcome: DiskOutcome<'_>) {
        let Stage::Issued(link) = self.reads.patrol.stage else {
            return;
        };
        let failures = core::mem::take(&mut self.reads.patrol.failures) + 1;
        let is_damaged = match outcome {
            DiskOutcome::Read(bytes) => self.verify_page(bytes, link).is_none(),
            DiskOutcome::Failed(DiskError::Medium) => true,
            _ => {
                // Retry after the leadership check, which proves that the device still responds.
                self.reads.patrol.failures = failures % TRIES;
                true
            }
        };
        let damage = is_damaged.then(|| self.reads.looks.doubt());
        self.reads.patrol.stage = Stage::Read { link, damage };
    }
}
