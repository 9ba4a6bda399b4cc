//! The beginning of a generation (S1 to S3). The steps, in order:
//!
//! 1. Write the marker. From now on no earlier generation answers.
//! 2. Read all roots, and take the newest. Check that no newer one was lost (S9).
//! 3. Read its map.
//! 4. Copy its log into the own ring.
//! 5. Write the first root.
//! 6. Apply the copied records, with ordinary checkpoints: see `replay`.
//!
//! With a seat, a look comes after step 2, and another before step 5: see `seat_steps`.

use super::blocks::MAP_BYTES;
use super::layout::{COPIES, MARKERS, ROOTS};
use super::log_scan::{LogScan, LogStep};
use super::looks::Doubt;
use super::reader::BlockReader;
use super::replay::Replay;
use super::root_scan::{LossScan, RootScan};
use super::seat_steps::{SeatRecovery, TakenTurn};
use super::{Disk, Tag};
use crate::platform::disk::DiskOutcome;
use crate::platform::time::Instant;
use crate::server::stream::{Action, Transfer};
use crate::store::counters::Counters;
use crate::store::limits::Block;
use crate::store::rules::{Rule, TURNS};
use crate::store::tree::Link;

#[derive(Clone, Debug)]
#[repr(u8)]
pub(super) enum Stage {
    Marker {
        is_issued: bool,
    },
    Roots,
    /// The newest root names another layout, which needs other memory (G3).
    OtherLayout,
    /// Only with a seat: waits for this look (F4).
    LookBeforeCopy(Doubt),
    /// Only with a seat: writes this copy of the newest root again (F1).
    CompleteRoot {
        copy: u64,
        is_issued: bool,
    },
    LostRoot(LossScan),
    Map {
        next: u64,
    },
    Copy(LogScan),
    /// Only with a seat: waits for this look (F5).
    LookBeforeRoot(Doubt),
    FirstRoot,
    Replay(Replay),
    Done,
}

#[derive(Clone, Debug)]
pub(in crate::store) struct Recovery {
    /// While the recovery is stuck, this is the stage of its next try.
    pub(super) stage: Stage,
    pub(super) reader: BlockReader,
    pub(super) roots: RootScan,
    /// The recovery needs this block, which is damaged, and writes nothing more. The look confirms that.
    pub(super) stuck: Option<(u64, Doubt)>,
    pub(super) seat: SeatRecovery,
}

impl Recovery {
    /// Whether the first root was begun, and nothing has stopped the recovery.
    pub(super) const fn allows_checkpoints(&self) -> bool {
        self.stuck.is_none() && matches!(self.stage, Stage::FirstRoot | Stage::Replay(_) | Stage::Done)
    }

    pub(in crate::store) fn new(turn: Option<TakenTurn>) -> Self {
        let mut seat = SeatRecovery::default();
        seat.marker_copies = turn.map_or(&[], |turn| turn.copies);
        Self {
            seat,
            stage: Stage::Marker { is_issued: false },
            reader: BlockReader::default(),
            roots: RootScan::NEW,
            stuck: None,
        }
    }

    /// The recovery of a generation whose marker is durable already.
    pub(in crate::store) fn after_marker() -> Self {
        Self {
            stage: Stage::Roots,
            ..Self::new(None)
        }
    }

    fn read_roots(&mut self) -> Stage {
        self.roots = RootScan::NEW;
        Stage::Roots
    }
}

/// How far the recovery is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::store) enum Recovered {
    NotYet,
    /// The records of the log are due from now on.
    ReplayBegins,
    Done,
    /// The recovery needs this block, which is damaged.
    Stuck(u64),
}

impl Disk<'_> {
    pub(in crate::store) fn recovered(&mut self) -> Recovered {
        let is_copied = self.log.state.durable == self.log.state.end;
        match (self.recovery.stuck, &self.recovery.stage) {
            (Some((at, doubt)), _) if self.reads.looks.confirms(doubt) => Recovered::Stuck(at),
            (Some(_), _) => Recovered::NotYet,
            (_, Stage::FirstRoot)
                if is_copied && self.context.rules.may_serve(self.checkpoint.is_settled()) =>
            {
                self.recovery.stage = Stage::Replay(Replay::new(&self.log, self.context.layout.format));
                self.log.state.has_root = true;
                Recovered::ReplayBegins
            }
            (_, Stage::Done) => Recovered::Done,
            _ => Recovered::NotYet,
        }
    }

    pub(super) fn get_stuck(&mut self, at: u64) {
        self.recovery.stuck = Some((at, self.reads.looks.doubt()));
    }

    /// The turn of the root that was found.
    fn old_turn(&self) -> u64 {
        self.context
            .rules
            .turn(self.checkpoint.root.name.generation.number)
    }

    pub(super) fn old_map(&self) -> u64 {
        let slot = self.context.rules.slot(self.checkpoint.root.name.seq);
        self.context.layout.map(self.old_turn(), slot)
    }

    pub(super) fn marker_at(generation: u64) -> u64 {
        MARKERS + generation % TURNS
    }

    pub(super) fn poll_recovery(&mut self, now: Instant, out: &mut [Block]) -> Option<Transfer> {
        let context = self.context;
        let (first, count) = match self.recovery.stage {
            _ if self.recovery.stuck.is_some() => return None,
            Stage::Marker { is_issued: false } if self.recovery.reader.retry_at.is_none() => {
                self.recovery.stage = Stage::Marker { is_issued: true };
                if let Some(seat) = &context.seat {
                    return Some(self.write_seat_marker(seat, &mut out[0]));
                }
                let at = self.own_marker();
                context
                    .headers
                    .write_marker(&mut out[0], at, context.generation.number);
                return Some(Tag::Marker.transfer(Action::WriteDurably, at, 1));
            }
            Stage::CompleteRoot {
                copy,
                is_issued: false,
            } => {
                let at = self.found_root_block(copy);
                context.headers.write_root(&mut out[0], at, &self.checkpoint.root);
                self.recovery.stage = Stage::CompleteRoot {
                    copy,
                    is_issued: true,
                };
                return Some(Tag::Marker.transfer(Action::WriteDurably, at, 1));
            }
            Stage::Roots => self.recovery.roots.next_read(context),
            Stage::LostRoot(ref scan) => scan.next_read(context),
            Stage::Map { next } => (self.old_map() + next, context.layout.map_blocks() - next),
            Stage::Copy(ref scan) => scan.next_read(context, self.log.room(context)),
            Stage::Replay(ref replay) => replay.next_read(context, &self.log),
            _ => return None,
        };
        self.recovery.reader.read(now, first, count.min(out.len() as u64))
    }

    /// Every successor would need the same block, so this leader stays and tries again. The failed
    /// write may still land, but it has the same bytes.
    pub(super) fn marker_refused(&mut self, now: Instant) {
        self.recovery.stage = Stage::Marker { is_issued: false };
        self.recovery.reader.back_off(now);
    }

    pub(super) fn marker_written(&mut self) {
        let copies = &mut self.recovery.seat.marker_copies;
        copies.split_off_first();
        self.recovery.stage = match self.recovery.stage {
            Stage::CompleteRoot { copy, .. } if copy + 1 < COPIES => Stage::CompleteRoot {
                copy: copy + 1,
                is_issued: false,
            },
            _ if !copies.is_empty() => Stage::Marker { is_issued: false },
            _ => self.recovery.read_roots(),
        };
    }

    /// Takes the outcome of a read. Returns the number that this generation must take instead of its
    /// own, if any.
    pub(super) fn handle_recovery(
        &mut self,
        now: Instant,
        outcome: DiskOutcome<'_>,
        counters: &mut Counters,
    ) -> Option<u64> {
        let context = self.context;
        for (at, bytes) in self.recovery.reader.blocks(now, outcome) {
            self.reads.has_failed |= bytes.is_empty();
            // Whether the next block of this read belongs to the same step.
            let goes_on = match self.recovery.stage {
                _ if self.recovery.stuck.is_some() => false,
                Stage::Roots => match self.recovery.roots.take(context, at, bytes) {
                    true => return self.take_root(counters),
                    false => true,
                },
                Stage::LostRoot(ref mut scan) => {
                    let verdict = scan.take(context, &self.checkpoint.root, (at, bytes));
                    match verdict {
                        Some(Ok(())) => self.recovery.stage = Stage::Map { next: 0 },
                        Some(Err(lost)) => self.get_stuck_before_copy(lost.at),
                        None => {}
                    }
                    verdict.is_none()
                }
                Stage::Map { next } => self.take_map(next, at, bytes),
                Stage::Copy(_) => self.take_log(at, bytes, counters),
                Stage::Replay(ref mut replay) => {
                    if !replay.load(context, &mut self.log, at, bytes) {
                        self.get_stuck(at);
                    }
                    true
                }
                _ => false,
            };
            if !goes_on {
                break;
            }
        }
        None
    }

    /// Only the marker is written so far, so the next try begins with the roots.
    fn get_stuck_before_copy(&mut self, at: u64) {
        self.recovery.stage = Stage::Roots;
        self.get_stuck(at);
    }

    /// Reads again what was damaged. A replay begins anew, and passes the records that it has applied.
    pub(in crate::store) fn try_again(&mut self) {
        self.tree.cache.forget_damage();
        (self.recovery.stuck, self.reads.has_failed) = (None, false);
        match &mut self.recovery.stage {
            Stage::Roots => self.recovery.roots = RootScan::NEW,
            Stage::Replay(replay) => {
                *replay = Replay::new(&self.log, self.context.layout.format);
                self.recovery.reader.ignore_read();
            }
            _ => {}
        }
    }

    /// Whether the recovery has ended.
    pub(in crate::store) const fn is_recovered(&self) -> bool {
        matches!(self.recovery.stage, Stage::Done)
    }

    /// Whether earlier leaders seem to have met this block too. `None` if no root says.
    pub(in crate::store) fn has_damage_outlived_leaders(&self, block: crate::BlockNo) -> Option<bool> {
        let found = self.recovery.roots.newest?;
        let was_noted = found.damaged != 0 && self.context.page_block(found.damaged) == block;
        Some(was_noted || self.context.generation.number > found.name.generation.number + TURNS)
    }

    fn take_root(&mut self, counters: &mut Counters) -> Option<u64> {
        let roots = &self.recovery.roots;
        // The opening has refused a mirror, unless its root has landed late.
        let Some(root) = roots.newest.filter(|root| !root.has_mirror) else {
            self.get_stuck_before_copy(ROOTS);
            return None;
        };
        if self.context.other_layout(&root).is_some() {
            self.recovery.stage = Stage::OtherLayout;
            return None;
        }
        // A stuck leader has answered from the tree of its first try.
        if ![root.tree, Link::default()].contains(self.tree.root) && !self.tree.cache.forget_tree() {
            self.recovery.stage = self.recovery.read_roots();
            return None;
        }
        let number = self
            .context
            .rules
            .number_after_roots(self.context.generation.number, roots.found())
            .filter(|_| self.context.seat.is_none());
        (self.checkpoint.root, *self.tree.root, *counters) = (root, root.tree, root.counters);
        (self.tree.space.state.used, self.checkpoint.damaged) = (root.used, root.damaged);
        let charged_bytes: Option<u64> = root.charged_bytes.checked_sub(1);
        self.tree.space.reset_meter(charged_bytes, counters.revision);
        self.recovery.stage = match number {
            Some(_) => Stage::Marker { is_issued: false },
            None if self.context.seat.is_some() => Stage::LookBeforeCopy(self.reads.looks.doubt()),
            None => Stage::LostRoot(LossScan::new(roots)),
        };
        number
    }

    /// Returns whether the map has further blocks.
    fn take_map(&mut self, index: u64, at: u64, bytes: &[u8]) -> bool {
        let map = self.context.headers.read_map(bytes, at);
        let Some((_, part)) = map.filter(|&(name, _)| name == self.checkpoint.root.name) else {
            self.get_stuck_before_copy(at);
            return false;
        };
        let rest = &mut self.tree.space.map[index as usize * MAP_BYTES..];
        let length = rest.len().min(MAP_BYTES);
        rest[..length].copy_from_slice(&part[..length]);
        if rest.len() > MAP_BYTES {
            self.recovery.stage = Stage::Map { next: index + 1 };
            return true;
        }
        self.tree.space.resume_search(self.old_turn());
        if !self.context.rules.hold(Rule::KeepZones) {
            self.tree.space.forget_zones();
        }
        self.recovery.stage = Stage::Copy(LogScan::new(self.context, &self.checkpoint.root));
        false
    }

    /// Returns whether the scan goes on with the next block.
    fn take_log(&mut self, at: u64, bytes: &[u8], counters: &Counters) -> bool {
        let (context, Stage::Copy(scan)) = (self.context, &mut self.recovery.stage) else {
            return false;
        };
        match scan.take(context, at, bytes) {
            LogStep::Block(block) => self.log.adopt(block),
            LogStep::Nothing => {}
            LogStep::Again => return false,
            LogStep::Broken(number) => {
                let at = scan.place(context, number);
                self.get_stuck(at);
            }
            LogStep::Ends(_) if context.seat.is_some() && !context.rules.may_begin_first_root(false) => {
                self.recovery.stage = Stage::LookBeforeRoot(self.reads.looks.doubt());
            }
            LogStep::Ends(_) => {
                self.begin_checkpoint(counters, 0);
                self.recovery.stage = Stage::FirstRoot;
            }
        }
        true
    }
}
