//! The beginning of a generation (S1 to S3). The steps, in order:
//!
//! 1. Write the marker. From now on no earlier generation answers.
//! 2. Read all roots, and take the newest. Check that no newer one was lost.
//! 3. Read its map.
//! 4. Copy its log into the own ring.
//! 5. Write the first root.
//! 6. Apply the copied records, with ordinary checkpoints: see `replay`.
//!
//! With a seat, a look comes after step 2, and another before step 5: see `seat_steps`.

use super::blocks::{MAP_BYTES, Root};
use super::layout::{COPIES, MAPS, MARKERS, ROOTS};
use super::looks::Doubt;
use super::reader::BlockReader;
use super::replay::Replay;
use super::seat_steps::{SeatRecovery, TakenTurn};
use super::{Disk, Tag};
use crate::platform::disk::DiskOutcome;
use crate::platform::time::Instant;
use crate::server::stream::{Action, Transfer};
use crate::store::counters::Counters;
use crate::store::limits::Block;
use crate::store::rules::{LogName, Rule, SLOTS, TURNS};

#[derive(Clone, Debug)]
pub(super) enum Stage {
    Marker {
        is_issued: bool,
    },
    Roots {
        next: u64,
        newest: Option<Root>,
    },
    /// Only with a seat: waits for this look (F4).
    LookBeforeCopy(Doubt),
    /// Only with a seat: writes this copy of the newest root again (F1).
    CompleteRoot {
        copy: u64,
        is_issued: bool,
    },
    /// Reads the first block of each root slot's map.
    LostRoot {
        slot: u64,
    },
    Map {
        next: u64,
    },
    /// `end` is the first block that does not belong to the log. The blocks behind it are read too,
    /// because they may show that it was damaged after it was written. `next` counts copies.
    Copy {
        next: u64,
        end: Option<u64>,
    },
    /// Only with a seat: waits for this look (F5).
    LookBeforeRoot(Doubt),
    FirstRoot,
    Replay(Replay),
    Done,
    /// The recovery needs this block, which is damaged. Nothing more is written.
    Stuck(u64),
}

#[derive(Clone, Debug)]
pub(in crate::store) struct Recovery {
    pub(super) stage: Stage,
    pub(super) reader: BlockReader,
    /// This log block seemed to be damaged, and is read a second time.
    doubted: Option<u64>,
    /// One bit for each block of the roots that the device cannot read.
    unreadable: u32,
    /// The device could read no copy of the present log block so far.
    is_log_unreadable: bool,
    /// The look that confirms [`Stage::Stuck`].
    stuck: Option<Doubt>,
    pub(super) seat: SeatRecovery,
}

impl Recovery {
    /// Whether the first root was begun, and nothing has stopped the recovery.
    pub(super) const fn allows_checkpoints(&self) -> bool {
        matches!(self.stage, Stage::FirstRoot | Stage::Replay(_) | Stage::Done)
    }

    pub(in crate::store) fn new(turn: Option<TakenTurn>) -> Self {
        let mut seat = SeatRecovery::default();
        seat.marker_copies = turn.map_or(&[], |turn| turn.copies);
        Self {
            seat,
            stage: Stage::Marker { is_issued: false },
            reader: BlockReader::default(),
            doubted: None,
            unreadable: 0,
            is_log_unreadable: false,
            stuck: None,
        }
    }
}

/// How far the recovery is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::store) enum Recovered {
    NotYet,
    /// The records of the log are due from now on.
    ReplayBegins,
    Done,
    /// See [`Stage::Stuck`].
    Stuck(u64),
}

impl Disk<'_> {
    pub(in crate::store) fn recovered(&mut self) -> Recovered {
        let is_copied = self.log.state.durable == self.log.state.end;
        match self.recovery.stage {
            Stage::FirstRoot if is_copied && self.context.rules.may_serve(self.checkpoint.is_settled()) => {
                self.recovery.stage = Stage::Replay(Replay::new(&self.log, self.context.layout.format));
                Recovered::ReplayBegins
            }
            Stage::Done => Recovered::Done,
            Stage::Stuck(at) => {
                let looks = &mut self.reads.looks;
                let doubt = *self.recovery.stuck.get_or_insert_with(|| looks.doubt());
                if looks.confirms(doubt) {
                    Recovered::Stuck(at)
                } else {
                    Recovered::NotYet
                }
            }
            _ => Recovered::NotYet,
        }
    }

    /// The turn of the root that was found.
    fn old_turn(&self) -> u64 {
        self.context
            .rules
            .turn(self.checkpoint.root.name.generation.number)
    }

    fn old_map(&self) -> u64 {
        let slot = self.context.rules.slot(self.checkpoint.root.name.seq);
        self.context.layout.map(self.old_turn(), slot)
    }

    /// The block of a copy in the old ring. Copies count through all log blocks.
    fn old_log(&self, copy: u64) -> u64 {
        let (layout, copies) = (&self.context.layout, self.context.layout.log_copies());
        layout.log(self.old_turn(), copy / copies).0 + copy % copies
    }

    pub(super) fn marker_at(generation: u64) -> u64 {
        MARKERS + generation % TURNS
    }

    pub(super) fn poll_recovery(&mut self, now: Instant, out: &mut [Block]) -> Option<Transfer> {
        let (context, layout) = (self.context, &self.context.layout);
        let (first, count) = match self.recovery.stage {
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
            Stage::Roots { next, .. } => (next, MAPS - next),
            Stage::LostRoot { slot } => (layout.map(slot / SLOTS, slot % SLOTS), 1),
            Stage::Map { next } => (self.old_map() + next, layout.map_blocks() - next),
            Stage::Copy { next, end } => {
                let (copies, number) = (layout.log_copies(), next / layout.log_copies());
                let (_, to_ring_end) = layout.log(self.old_turn(), number);
                let wanted = end.map_or(self.log.room(context), |end| {
                    end + layout.batch_blocks() + 1 - number
                });
                (
                    self.old_log(next),
                    (wanted.min(to_ring_end) * copies).saturating_sub(next % copies),
                )
            }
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
        self.recovery.unreadable = 0;
        self.recovery.stage = match self.recovery.stage {
            Stage::CompleteRoot { copy, .. } if copy + 1 < COPIES => Stage::CompleteRoot {
                copy: copy + 1,
                is_issued: false,
            },
            _ if !copies.is_empty() => Stage::Marker { is_issued: false },
            _ => Stage::Roots {
                next: ROOTS,
                newest: None,
            },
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
        for (at, bytes) in self.recovery.reader.blocks(now, outcome) {
            self.recovery.stage = match self.recovery.stage {
                Stage::Roots { newest, .. } => {
                    self.recovery.unreadable |= u32::from(bytes.is_empty()) << (at - ROOTS);
                    let rules = self.context.rules;
                    let is_newer =
                        |root: &Root| newest.is_none_or(|newest| rules.is_newer(root.name, newest.name));
                    let root = self.context.headers.read_root(bytes, at);
                    if let Some(root) = &root {
                        self.recovery.seat.count_root(rules, root.name, newest.as_ref());
                    }
                    let newest = root.filter(is_newer).or(newest);
                    if at + 1 == MAPS {
                        return self.take_root(newest, counters);
                    }
                    Stage::Roots { next: at + 1, newest }
                }
                Stage::LostRoot { slot } => self.look_for_lost_root(slot, at, bytes),
                Stage::Map { next } => self.take_map(next, at, bytes),
                // The first copy was valid.
                Stage::Copy { next, .. } if at + 1 == self.old_log(next) => continue,
                Stage::Copy { next, .. } if at != self.old_log(next) => break,
                Stage::Copy { next, end } => self.take_log(next, end, (at, bytes), counters),
                Stage::Replay(ref mut replay) => match replay.load(self.context, &mut self.log, at, bytes) {
                    true => continue,
                    false => Stage::Stuck(at),
                },
                _ => break,
            };
        }
        None
    }

    fn take_root(&mut self, newest: Option<Root>, counters: &mut Counters) -> Option<u64> {
        // The opening has refused a mirror, unless its root has landed late.
        let Some(root) = newest.filter(|root| !root.has_mirror) else {
            self.recovery.stage = Stage::Stuck(ROOTS);
            return None;
        };
        let number = self
            .context
            .rules
            .renumber(self.context.generation.number, root.name.generation.number)
            .filter(|_| self.context.seat.is_none());
        (self.checkpoint.root, *self.tree.root, *counters) = (root, root.tree, root.counters);
        (self.tree.space.state.used, self.checkpoint.damaged) = (root.used, root.damaged);
        self.recovery.stage = match number {
            Some(_) => Stage::Marker { is_issued: false },
            None if self.context.seat.is_some() => Stage::LookBeforeCopy(self.reads.looks.doubt()),
            None => Stage::LostRoot { slot: 0 },
        };
        number
    }

    /// A later generation than that of the newest root has either died early, or its roots are
    /// damaged. A map shows the damage, if it is two checkpoints ahead of the newest root.
    fn look_for_lost_root(&self, slot: u64, at: u64, bytes: &[u8]) -> Stage {
        let newest = self.checkpoint.root.name;
        let map = self.context.headers.read_map(bytes, at).map(|(name, _)| name);
        let is_ahead = map
            .is_some_and(|map| map.generation.number > newest.generation.number && map.seq >= newest.seq + 2);
        let copies = (1 << COPIES) - 1;
        let is_unreadable = self.recovery.unreadable >> (slot * COPIES) & copies == copies;
        let later = newest.generation.number + 1..self.context.generation.number;
        let may_have_root = later
            .take(TURNS as usize)
            .any(|number| self.context.rules.turn(number) == slot / SLOTS);
        match slot + 1 {
            _ if is_unreadable && may_have_root => Stage::Stuck(ROOTS + slot * COPIES),
            // The root before that map stood in the other slot of its turn.
            _ if is_ahead => Stage::Stuck(ROOTS + (slot ^ 1) * COPIES),
            slot if slot < TURNS * SLOTS => Stage::LostRoot { slot },
            _ => Stage::Map { next: 0 },
        }
    }

    fn take_map(&mut self, index: u64, at: u64, bytes: &[u8]) -> Stage {
        let map = self.context.headers.read_map(bytes, at);
        let Some((_, part)) = map.filter(|&(name, _)| name == self.checkpoint.root.name) else {
            return Stage::Stuck(at);
        };
        let rest = &mut self.tree.space.map[index as usize * MAP_BYTES..];
        let length = rest.len().min(MAP_BYTES);
        rest[..length].copy_from_slice(&part[..length]);
        if rest.len() > MAP_BYTES {
            return Stage::Map { next: index + 1 };
        }
        self.tree.space.resume_search(self.old_turn());
        if !self.context.rules.hold(Rule::KeepZones) {
            self.tree.space.forget_zones();
        }
        let next = self.checkpoint.root.log_from * self.context.layout.log_copies();
        Stage::Copy { next, end: None }
    }

    fn take_log(
        &mut self,
        copy: u64,
        end: Option<u64>,
        (at, bytes): (u64, &[u8]),
        counters: &Counters,
    ) -> Stage {
        let (context, root, next) = (self.context, &self.checkpoint.root, copy + 1);
        let (copies, number) = (context.layout.log_copies(), copy / context.layout.log_copies());
        let (generation, block) = (root.name.generation, context.headers.read_log(bytes, at));
        let expected = LogName { generation, number };
        if let Some(block) =
            block.filter(|block| end.is_none() && context.rules.continues_log(expected, block.name()))
        {
            self.log.adopt(block);
            let fills_ring = number + 1 - root.log_from == context.layout.ring();
            return Stage::Copy {
                next: (number + 1) * copies,
                end: fills_ring.then_some(number + 1),
            };
        }
        let is_unreadable = &mut self.recovery.is_log_unreadable;
        *is_unreadable = bytes.is_empty() && (*is_unreadable || copy.is_multiple_of(copies));
        if end.is_none() && !next.is_multiple_of(copies) {
            return Stage::Copy { next, end };
        } else if end.is_none() && *is_unreadable {
            // A block that the device cannot read may have records.
            return Stage::Stuck(at);
        }
        let end = end.unwrap_or(number);
        let later = block.filter(|block| block.name().generation == generation);
        let known_durable = later.map_or(0, |block| block.durable.get()).max(root.log_until);
        if end < known_durable && self.recovery.doubted.replace(end) != Some(end) {
            return Stage::Copy {
                next: end * copies,
                end: None,
            };
        } else if end < known_durable {
            return Stage::Stuck(context.layout.log(self.old_turn(), end).0);
        }
        if next / copies <= end + context.layout.batch_blocks() {
            return Stage::Copy { next, end: Some(end) };
        }
        if context.seat.is_some() && !context.rules.may_begin_first_root(false) {
            return Stage::LookBeforeRoot(self.reads.looks.doubt());
        }
        self.begin_checkpoint(counters, 0);
        Stage::FirstRoot
    }
}
