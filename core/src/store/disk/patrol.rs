//! The *patrol* reads each page of the tree from the device, to find damage before a request does.
//!
//! It takes one level after the other, the leaves first. The page that it checks does not enter the
//! cache. Only the inner pages above it do.

use super::checkpoint::birth;
use super::looks::Doubt;
use super::reader::TRIES;
use super::{Disk, Tag};
use crate::platform::disk::{DiskError, DiskOutcome};
use crate::platform::time::{Duration, Instant};
use crate::server::stream::{Action, Transfer};
use crate::store::tree::{Link, RowKey, Scanned, Stall};

/// A round is spread over this time, as far as the limits of the pause between two pages allow.
const ROUND_TIME: Duration = Duration::from_secs(24 * 3600);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The pause between two rounds. So a damaged page is reported at most this often.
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
    /// The page was read. It may have left the tree meanwhile, and then the result means nothing.
    Read {
        link: Link,
        damage: Option<Doubt>,
    },
}

#[derive(Clone, Debug, Default)]
pub(in crate::store) struct Patrol {
    stage: Stage,
    /// The next page is the one of this level that has this key.
    level: u8,
    cursor: RowKey,
    /// The pages that this level may still take. History can grow faster than the patrol goes.
    steps_left: u32,
    /// The reads of the present page that have failed without a verdict of the device.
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
    /// Does one step if that is due. Returns the place of a page that the patrol has found damaged.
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
            // The cache reports the damage of an inner page.
            (Ok(_) | Err(Stall::Damaged(_)), _) => None,
        };
        let is_root = found.map_or_else(
            |stall| stall == Stall::Damaged(self.tree.root.place),
            |link| link == *self.tree.root,
        );
        self.patrol_on(now, (scanned == Scanned::More).then_some(next), is_root);
        damaged
    }

    /// Goes on to the next page of the level, or else to the next level.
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
                // The next try follows the look, which shows that the device answers.
                self.reads.patrol.failures = failures % TRIES;
                true
            }
        };
        let damage = is_damaged.then(|| self.reads.looks.doubt());
        self.reads.patrol.stage = Stage::Read { link, damage };
    }
}
