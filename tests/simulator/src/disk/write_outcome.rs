//! What happens to the requests of a process that dies or is fenced.

use ostrakon_core::bounds::SECTOR_BYTES;
use ostrakon_core::{Event, Fault};

use super::{Area, DiskStep, PendingIo, PendingIoId, SECTORS};
use crate::check::Landed;
use crate::host::ProcId;
use crate::trace::note;
use crate::world::{SimEvent, World};

/// Result of a write whose process is dead.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WriteOutcome {
    /// Nothing more of it lands.
    Dropped,
    /// All of it has landed.
    Landed,
    /// Only some of its sectors have landed.
    Torn,
    /// The write lands later, within W of its submission.
    Late,
}

impl World {
    /// The process has died. Its reads are dropped, and each of its writes gets a random result.
    pub(crate) fn abandon_io(&mut self, proc: ProcId) {
        let tear = std::mem::take(&mut self.hosts[self.procs[proc].host].tear_next_write);
        for id in self.in_flight.of(proc) {
            let pending = self.in_flight.get(id).expect("it was just listed");
            if pending.may_land() {
                self.resolve_write(id, tear);
            } else {
                self.in_flight.remove(id);
            }
        }
    }

    fn resolve_write(&mut self, id: PendingIoId, tear: bool) {
        let pending = self.in_flight.get(id).expect("the caller found it");
        let area = self.device.area(pending.target, pending.count);
        let begun = pending.pieces.iter().any(|piece| piece.done);
        let in_region = matches!(area, Area::Region(_));
        let only_copy = self.writes_only_copy(pending);
        let fenced = self.procs[pending.proc].fenced;
        let is_state = area == Area::Store && self.options.durable.is_some();
        let kept = (fenced || is_state) && self.dice.chance(self.options.fence.late_ppm);
        let wanted = match (self.supply.write_outcome(&mut self.dice), self.dice.below(10)) {
            (Some(write_outcome), _) => write_outcome,
            (None, _) if kept => WriteOutcome::Late,
            (None, _) if tear => WriteOutcome::Torn,
            (None, 0..=3) => WriteOutcome::Dropped,
            (None, 4..=5) => WriteOutcome::Landed,
            (None, 6..=7) => WriteOutcome::Torn,
            (None, _) => WriteOutcome::Late,
        };
        // Sectors that have landed stay (A2).
        let wanted = match wanted {
            WriteOutcome::Dropped if begun => WriteOutcome::Torn,
            wanted => wanted,
        };
        let write_outcome = match wanted {
            WriteOutcome::Torn if in_region && !self.spend_torn() => WriteOutcome::Landed,
            WriteOutcome::Torn if only_copy => WriteOutcome::Landed,
            WriteOutcome::Late if in_region && !self.spend_late() => WriteOutcome::Landed,
            write_outcome => write_outcome,
        };
        note!(
            self,
            "disk",
            "the write of {area:?} by {} meets its fate: {write_outcome:?}",
            self.issuer_name(id)
        );
        match write_outcome {
            WriteOutcome::Dropped => {
                self.in_flight.remove(id);
            }
            WriteOutcome::Landed => self.land_all(id, false),
            WriteOutcome::Torn => self.land_some(id),
            WriteOutcome::Late => self.land_late(id, in_region),
        }
    }

    /// Whether this write goes to a table block whose other copy is unwritable, or has failed a
    /// write of this process. Two copies do not survive a fault in each, so it is never torn.
    fn writes_only_copy(&self, pending: &PendingIo) -> bool {
        let Area::Table { block, copy } = self.device.area(pending.target, pending.count) else {
            return false;
        };
        let layout = self.device.geometry();
        let other = layout.clients.0 + (block + (1 - copy) * layout.clients_blocks as usize) as u64;
        let failed = self.history.iter().any(|(_, by, event)| {
            *by == pending.proc
                && matches!(event, Event::Fault(Fault::Disk { first, write: true, .. }) if first.0 == other)
        });
        failed || self.device.refuses(other, pending.count)
    }

    /// The device has lost its power, so no request survives.
    pub(crate) fn abandon_all_io(&mut self) {
        for id in self.in_flight.ids() {
            if self.in_flight.get(id).is_some_and(PendingIo::may_land) {
                self.resolve_write(id, false);
            } else {
                self.in_flight.remove(id);
            }
        }
    }

    /// A fence has acted. Each of the victim's writes has landed, is dropped, or is held back by
    /// the array and lands within W.
    pub(crate) fn drop_fenced_io(&mut self, proc: ProcId) {
        let cut = self.procs[proc].cut;
        for id in self.in_flight.of(proc) {
            let pending = self.in_flight.get(id).expect("it was just listed");
            let begun = pending.pieces.iter().any(|piece| piece.done);
            if !pending.may_land() || self.outlives_fence(id) {
                continue;
            }
            if !begun && self.dice.one_in(2) {
                self.forget_or_fail(id, cut);
            } else {
                self.land_all(id, cut);
            }
        }
    }

    /// Whether the array holds back this write of a fenced process.
    fn outlives_fence(&mut self, id: PendingIoId) -> bool {
        if !self.dice.chance(self.options.fence.late_ppm) {
            return false;
        }
        let pending = self.in_flight.get(id).expect("the caller found it");
        let counts =
            matches!(self.device.area(pending.target, pending.count), Area::Region(_)) && !pending.late;
        if counts && !self.spend_late() {
            return false;
        }
        let pending = self.in_flight.get_mut(id).expect("the caller found it");
        pending.late |= counts;
        true
    }

    fn issuer_name(&self, id: PendingIoId) -> &str {
        self.in_flight
            .get(id)
            .map_or("?", |pending| &self.procs[pending.proc].name)
    }

    /// A process that was cut off gets an error for its write. A dead one gets nothing.
    fn forget_or_fail(&mut self, id: PendingIoId, cut: bool) -> Option<PendingIo> {
        let pending = self.in_flight.take(id)?;
        if cut && !pending.answered {
            let mut refused = PendingIo::write(
                pending.proc,
                pending.io,
                pending.first,
                pending.count,
                Err(ostrakon_core::DiskError::Failed),
            );
            refused.submitted = self.now;
            let refused = self.in_flight.add(refused);
            let after = self.options.disk.latency.draw(&mut self.dice);
            self.after(after, SimEvent::Disk(DiskStep::Answer(refused)));
        }
        Some(pending)
    }

    fn land_all(&mut self, id: PendingIoId, cut: bool) {
        let Some(pending) = self.forget_or_fail(id, cut) else {
            return;
        };
        if pending.torn {
            self.write_pieces(&pending, 0, usize::MAX);
        } else {
            self.device.write_sectors(pending.target, 0, &pending.data);
        }
        self.landed(Landed {
            proc: pending.proc,
            first: pending.target,
            count: pending.count,
            damaged: pending.torn || pending.target != pending.first,
        });
    }

    fn land_some(&mut self, id: PendingIoId) {
        let Some(pending) = self.in_flight.take(id) else {
            return;
        };
        // Sectors that have landed stay. Of the others, the first or the last ones land.
        let sectors = pending.count as usize * SECTORS;
        let (from, to) = self.part_of(sectors);
        self.write_pieces(&pending, from, to);
        if self.options.disk.corrupts_sectors {
            self.device.rot(pending.target, &mut self.dice);
        }
        self.landed(Landed {
            proc: pending.proc,
            first: pending.target,
            count: pending.count,
            damaged: true,
        });
    }

    /// The first or the last of this many sectors.
    pub(super) fn part_of(&mut self, sectors: usize) -> (usize, usize) {
        let cut = self.dice.between(1, sectors as u64 - 1) as usize;
        if self.dice.one_in(2) {
            (0, cut)
        } else {
            (cut, sectors)
        }
    }

    /// Writes the sectors `from` to `to` that have not landed yet.
    fn write_pieces(&mut self, pending: &PendingIo, from: usize, to: usize) {
        for piece in pending.pieces.iter().filter(|piece| !piece.done) {
            let (from, to) = (piece.from.max(from), piece.to.min(to));
            if from < to {
                let bytes = &pending.data[from * SECTOR_BYTES..to * SECTOR_BYTES];
                self.device.write_sectors(pending.target, from, bytes);
            }
        }
    }

    /// The request gets a new id, so that events planned for it have no effect.
    fn land_late(&mut self, id: PendingIoId, in_region: bool) {
        let Some(mut pending) = self.in_flight.take(id) else {
            return;
        };
        pending.answered = true;
        pending.late = in_region;
        let end = (pending.submitted + self.write_time()).max(self.now);
        let pieces = pending.pieces.clone();
        let id = self.in_flight.add(pending);
        for (index, _) in pieces.iter().enumerate().filter(|(_, piece)| !piece.done) {
            let at = self.dice.between(self.now, end);
            self.at(at, SimEvent::Disk(DiskStep::Piece(id, index)));
        }
    }
}
