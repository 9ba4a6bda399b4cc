//! The shared disk. Each request takes some time, and random numbers decide what happens during
//! that time.
//!
//! A write lands sector by sector between its submission and its end. A read looks at sector after
//! sector between the same two moments. So a read that overlaps a write returns a mixture, and
//! content that was read does not go back, as A1 and A2 say. A write has landed when the device has
//! all its content. That may be before its last sector lands, if that sector stays the same.
//! [`super::fault_model`] limits the faults.

mod device;
mod pending;
mod write_outcome;

pub use device::{Area, Device, Moment};
use ostrakon_core::{DiskError, DiskOutcome, DiskRequest, Duration};
pub use pending::{DiskStep, PendingIo, PendingIoId, PendingIos, Piece, WriteFault};
pub(crate) use write_outcome::WriteOutcome;

use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::format::SUPER_COPIES;

use super::check::Landed;
use super::clock::Time;
use super::host::{Input, ProcId};
use super::host_fault::HostFault;
use super::trace::note;
use super::world::{SimEvent, World, violate};

/// Number of sectors in a block.
pub const SECTORS: usize = BLOCK_BYTES / SECTOR_BYTES;

/// The path between a host and the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Path {
    /// The path works.
    Fine,
    /// Every request fails.
    Failing,
    /// No request gets a response.
    Hanging,
}

/// The timing and result of a request, drawn when it is submitted.
struct Plan {
    /// Time from submission to answer.
    complete_after: Time,
    outcome: Result<(), DiskError>,
    /// The pieces of a write land within this time. `None` if they never land.
    land_within: Option<Time>,
    /// No piece lands before this time.
    land_from: Time,
    /// All sectors but the first land this much later.
    rest_later: Option<Time>,
}

impl Plan {
    /// A request that times out, and does not land.
    const fn hanging(limit: Time) -> Self {
        Self {
            complete_after: limit,
            outcome: Err(DiskError::TimedOut),
            land_within: None,
            land_from: 0,
            rest_later: None,
        }
    }

    /// Applies a scenario's scripted write faults.
    const fn apply_write_fault(&mut self, write_fault: WriteFault) {
        self.land_within = write_fault.lands_after;
        if let Some(lands_after) = write_fault.lands_after {
            self.land_from = lands_after;
        }
        self.rest_later = write_fault.rest_later;
        match write_fault.lands_after {
            _ if write_fault.fails => self.outcome = Err(DiskError::Failed),
            Some(lands_after) => self.complete_after = lands_after,
            None => {}
        }
        if let (false, Some(later)) = (write_fault.fails, write_fault.rest_later) {
            self.complete_after += later;
        }
    }
}

impl World {
    /// Virtual time within which every write has landed or never will. It is W, and a little less
    /// because clocks drift.
    pub(crate) fn write_time(&self) -> Time {
        self.options.write_time_max_ms * 990
    }

    /// A process submits a disk request. `bytes` is the content of a write.
    pub(crate) fn submit(&mut self, proc: ProcId, request: DiskRequest, bytes: &[u8]) {
        let host = self.procs[proc].host;
        let (id, limit) = match request {
            DiskRequest::Read { id, limit, .. }
            | DiskRequest::Write { id, limit, .. }
            | DiskRequest::Flush { id, limit } => (id, limit),
        };
        self.procs[proc].requests += 1;
        match request {
            DiskRequest::Read { first, count, .. } => self.submit_read(proc, id, first.0, count, limit),
            DiskRequest::Write {
                first,
                count,
                durable,
                ..
            } => {
                let bytes = &bytes[..count as usize * BLOCK_BYTES];
                // Only writes of the table and of the store are flushed.
                if !durable && !matches!(self.device.area(first.0, count), Area::Table { .. } | Area::Store) {
                    let name = &self.procs[proc].name;
                    violate!(
                        self,
                        "{name} writes block {first}, and does not ask for a durable write"
                    );
                }
                self.submit_write(proc, host, id, first.0, bytes, limit);
            }
            DiskRequest::Flush { .. } => {
                let pending = self.in_flight.add(PendingIo::flush(proc, id));
                let after = self.options.disk.latency.draw(&mut self.dice);
                self.after(after, SimEvent::Disk(DiskStep::Answer(pending)));
            }
        }
    }

    fn plan(&mut self, proc: ProcId, limit: Duration, write: Option<(u64, u32)>) -> Plan {
        let host = self.procs[proc].host;
        let refused = write.is_some_and(|(first, count)| self.device.refuses(first, count));
        let refused_once = write.is_some_and(|(first, count)| self.refuses_super_once(first, count));
        let write = write.is_some();
        let limit = self.hosts[host].clock.true_span(limit);
        let profile = self.options.disk;
        let stalls = self.dice.chance(profile.stall_ppm);
        let span = if stalls { profile.stall } else { profile.latency };
        let latency = span.draw(&mut self.dice);
        let latency = self.latency_on(host, latency);
        let failing = |complete_after| Plan {
            complete_after,
            outcome: Err(DiskError::Failed),
            land_within: None,
            land_from: 0,
            rest_later: None,
        };
        if write && (self.procs[proc].cut || refused || self.has_fault(host, HostFault::ReadOnly)) {
            return failing(latency.min(limit));
        }
        match self.hosts[host].path {
            Path::Failing => return failing(latency.min(limit)),
            Path::Hanging => return Plan::hanging(limit),
            Path::Fine => {}
        }
        let fails = self.dice.chance(profile.error_ppm) || refused_once;
        let outlasts = latency > limit;
        let land_within = if !(fails || outlasts) {
            Some(latency)
        } else if self.dice.one_in(2) {
            Some(self.dice.between(0, self.write_time()))
        } else {
            None
        };
        let outcome = match (outlasts, fails) {
            (true, _) => Err(DiskError::TimedOut),
            (false, true) => Err(DiskError::Failed),
            (false, false) => Ok(()),
        };
        Plan {
            complete_after: latency.min(limit),
            outcome,
            land_within,
            land_from: 0,
            rest_later: None,
        }
    }

    /// Whether this write of the superblock fails, though the block is good. Not while the other copy may
    /// lose its content too: the design promises nothing if both fail within W.
    fn refuses_super_once(&mut self, first: u64, count: u32) -> bool {
        let Area::Super(copy) = self.device.area(first, count) else {
            return false;
        };
        let other = SUPER_COPIES[1 - copy].0;
        let at_risk = self.device.refuses(other, 1)
            || self
                .in_flight
                .iter()
                .any(|pending| pending.target == other && pending.may_land());
        !at_risk && self.dice.chance(self.options.disk.super_error_ppm)
    }

    fn submit_read(
        &mut self,
        proc: ProcId,
        id: ostrakon_core::IoId,
        first: u64,
        count: u32,
        limit: Duration,
    ) {
        if !self.device.holds(first, count) {
            violate!(
                self,
                "{} reads {count} blocks from {first}, outside the volume",
                self.procs[proc].name
            );
            return;
        }
        if let Area::Region(index) = self.device.area(first, count) {
            self.note_region_io(proc);
            // R2: a collect counts only if it begins when the last write is over.
            if !self.is_written_by(proc) {
                for block in index..index + count as usize {
                    self.procs[proc].region_read |= 1 << block;
                }
            }
        }
        let plan = self.plan(proc, limit, None);
        let sectors = count as usize * SECTORS;
        let cuts = self.cut(sectors);
        let mut pending = PendingIo::read(proc, id, first, count, plan.outcome);
        // A read in one piece usually samples the device at completion.
        if plan.outcome.is_ok() && (is_cut(cuts, sectors) || self.dice.one_in(16)) {
            pending.pieces = pieces(cuts, sectors);
            pending.since = Some(self.device.now());
        }
        // Reading changes nothing. So the content is looked up only when the read is answered.
        for piece in &mut pending.pieces {
            let after = self.dice.between(0, plan.complete_after);
            piece.looks = Some(self.turn_after(after));
        }
        let pending = self.in_flight.add(pending);
        self.after(plan.complete_after, SimEvent::Disk(DiskStep::Answer(pending)));
    }

    /// Whether a write of this process to the region is in flight, or may still land.
    fn is_written_by(&self, proc: ProcId) -> bool {
        self.in_flight.iter().any(|pending| {
            pending.proc == proc
                && pending.is_write
                && (!pending.answered || pending.may_land())
                && matches!(self.device.area(pending.first, pending.count), Area::Region(_))
        })
    }

    fn submit_write(
        &mut self,
        proc: ProcId,
        host: usize,
        id: ostrakon_core::IoId,
        first: u64,
        bytes: &[u8],
        limit: Duration,
    ) {
        let count = (bytes.len() / BLOCK_BYTES) as u32;
        let area = self.device.area(first, count);
        note!(self, &self.procs[proc].name, "writes {area:?}");
        self.check_submission(proc, area, first, bytes);
        if matches!(area, Area::Region(_)) {
            self.record_vote(proc, first, bytes);
        }
        self.supply.count_write();
        self.maybe_wear_out(first, bytes);
        let mut plan = self.plan(proc, limit, Some((first, count)));
        let scripted = |write_fault: &mut WriteFault| (write_fault.kind)(area);
        if let Some(write_fault) = self.hosts[host].write_fault.take_if(scripted) {
            plan.apply_write_fault(write_fault);
        }
        if self.maybe_delay_write(proc, first, bytes) {
            plan = Plan::hanging(self.hosts[host].clock.true_span(limit));
        }
        let mut target = first;
        if plan.outcome.is_ok() {
            target = self.maybe_misdirect(area, first, &mut plan);
        }
        let mut pending = PendingIo::write(proc, id, first, count, plan.outcome);
        pending.target = target;
        pending.submitted = self.now;
        pending.data = self.in_flight.buffer(bytes.len());
        pending.data.copy_from_slice(bytes);
        if plan.land_within.is_some() {
            let sectors = count as usize * SECTORS;
            pending.pieces = match plan.rest_later {
                Some(_) => vec![Piece::new(0, 1), Piece::new(1, sectors)],
                None => pieces(self.cut(sectors), sectors),
            };
            self.maybe_tear(area, plan.outcome, &mut pending);
        }
        let pieces = pending.pieces.len();
        let pending = self.in_flight.add(pending);
        for piece in 0..pieces {
            let within = plan.land_within.unwrap_or(0);
            let later = if piece > 0 {
                plan.rest_later.unwrap_or(0)
            } else {
                0
            };
            let after = self.dice.between(plan.land_from, within) + later;
            self.after(after, SimEvent::Disk(DiskStep::Piece(pending, piece)));
        }
        self.after(plan.complete_after, SimEvent::Disk(DiskStep::Answer(pending)));
    }

    /// Writes may be lost only in the region and at the doorbell. They may go to a wrong block only
    /// within the region and the budget.
    fn maybe_misdirect(&mut self, area: Area, first: u64, plan: &mut Plan) -> u64 {
        let profile = self.options.disk;
        let in_region = matches!(area, Area::Region(_));
        if !in_region && area != Area::Doorbell {
            return first;
        }
        if self.dice.chance(profile.lost_ppm) {
            note!(self, "disk", "loses the write of block {first}");
            plan.land_within = None;
        } else if in_region && self.dice.chance(profile.misdirected_ppm) && self.spend_torn() {
            let target = self.device.random_region_block(&mut self.dice);
            note!(
                self,
                "disk",
                "misdirects the write of block {first} to block {target}"
            );
            return target;
        }
        first
    }

    /// A failing region write may leave only some of its sectors, within the budget.
    fn maybe_tear(&mut self, area: Area, outcome: Result<(), DiskError>, pending: &mut PendingIo) {
        let fails = outcome.is_err() && matches!(area, Area::Region(_));
        if fails && self.dice.chance(self.options.disk.torn_error_ppm) && self.spend_torn() {
            let (from, to) = self.part_of(SECTORS);
            note!(
                self,
                "disk",
                "of the failing write of block {} sectors {from} to {to} land",
                pending.target
            );
            pending.pieces = vec![Piece::new(from, to)];
            pending.torn = true;
        }
    }

    /// Positions at which a request is cut into pieces. Usually there are none, and sometimes two
    /// random ones.
    fn cut(&mut self, sectors: usize) -> [usize; 2] {
        if !self.dice.chance(self.options.disk.split_ppm) {
            return [0, sectors];
        }
        let mut cuts = [0, 0].map(|_: i32| self.dice.between(0, sectors as u64) as usize);
        cuts.sort_unstable();
        cuts
    }

    /// Handles an event of the disk.
    pub(crate) fn disk_step(&mut self, step: DiskStep) {
        match step {
            DiskStep::Piece(id, piece) => self.land(id, piece),
            DiskStep::Answer(id) => self.answer(id),
        }
    }

    /// One piece of a write lands.
    pub(crate) fn land(&mut self, id: PendingIoId, piece: usize) {
        let Some(pending) = self.in_flight.get_mut(id) else {
            return;
        };
        if pending.pieces[piece].done {
            return;
        }
        pending.pieces[piece].done = true;
        let Piece { from, to, .. } = pending.pieces[piece];
        self.device.write_sectors(
            pending.target,
            from,
            &pending.data[from * SECTOR_BYTES..to * SECTOR_BYTES],
        );
        let in_region = matches!(self.device.area(pending.target, pending.count), Area::Region(_));
        if !in_region && self.device.blocks(pending.target, pending.count) == pending.data {
            // The device has all of the write's content, so the remaining pieces change nothing. They must
            // not land later over the writes of others. Only in the region they may, because a region write
            // counts as in flight until it was answered.
            for piece in &mut pending.pieces {
                piece.done = true;
            }
        }
        if pending.pieces.iter().all(|piece| piece.done) {
            if !pending.torn {
                // A1: the last write to complete decides the content, whatever was written
                // meanwhile.
                self.device.write_sectors(pending.target, 0, &pending.data);
            }
            let proc = pending.proc;
            let target = pending.target;
            let count = pending.count;
            let torn = pending.torn;
            let misplaced = pending.target != pending.first;
            if pending.answered {
                self.in_flight.remove(id);
            }
            self.landed(Landed {
                proc,
                first: target,
                count,
                damaged: torn || misplaced,
            });
        }
    }

    fn answer(&mut self, id: PendingIoId) {
        let Some(pending) = self.in_flight.get_mut(id) else {
            return;
        };
        let proc = pending.proc;
        let io = pending.io;
        let host = self.procs[proc].host;
        if pending.outcome.is_ok() && self.hosts[host].path != Path::Fine {
            // The path has failed during the request. Its effect stays, but the process gets an
            // error.
            pending.outcome = Err(DiskError::Failed);
        }
        if pending.answered {
            return;
        }
        pending.answered = true;
        let outcome = pending.outcome;
        if let Err(error) = outcome {
            note!(
                self,
                &self.procs[proc].name,
                "disk request {} fails: {error:?}",
                io.0
            );
        }
        let pending = self.in_flight.get(id).expect("it was there a moment ago");
        let first = pending.first;
        let count = pending.count;
        let is_write = pending.is_write;
        let over = !is_write || pending.pieces.iter().all(|piece| piece.done);
        let medium = !is_write && count > 0 && self.device.is_bad(first, count);
        if !self.is_running(proc) {
            self.queue_disk_result(proc, id, medium);
        } else {
            let mut process = self.hosts[host].process.take().expect("it runs");
            let now = self.hosts[host].clock.local(self.now);
            let mount = &mut process.mount;
            match (outcome, is_write) {
                (Err(error), _) => mount.handle_disk(now, io, DiskOutcome::Failed(error)),
                (Ok(()), true) => mount.handle_disk(now, io, DiskOutcome::Done),
                (Ok(()), false) if count == 0 => mount.handle_disk(now, io, DiskOutcome::Done),
                (Ok(()), false) if medium => {
                    mount.handle_disk(now, io, DiskOutcome::Failed(DiskError::Medium));
                }
                (Ok(()), false) => self
                    .device
                    .as_seen(first, count, &pending.pieces, |device, seen| {
                        let _known = device.use_checksum_cache();
                        mount.handle_disk(now, io, DiskOutcome::Read(seen));
                    }),
            }
            self.put_process(host, process);
            self.touch(host);
        }
        let in_super = is_write && matches!(self.device.area(first, count), Area::Super(_));
        if over {
            self.in_flight.remove(id);
        }
        // The hardest failover: a leader leaves while its last write may still land.
        if outcome.is_err() && in_super && self.options.disk.super_error_ppm > 0 && self.dice.one_in(4) {
            self.unmount(host);
        }
    }

    /// Keeps the result for a paused process until it runs again.
    fn queue_disk_result(&mut self, proc: ProcId, id: PendingIoId, medium: bool) {
        let pending = self.in_flight.get(id).expect("the caller looked it up");
        let result = match pending.outcome {
            Err(error) => Err(error),
            Ok(()) if medium => Err(DiskError::Medium),
            Ok(()) if pending.is_write || pending.count == 0 => Ok(None),
            Ok(()) => {
                let first = pending.first;
                let count = pending.count;
                let keep = |_: &Device, seen: &[u8]| seen.to_vec();
                Ok(Some(self.device.as_seen(first, count, &pending.pieces, keep)))
            }
        };
        let io = pending.io;
        let host = self.procs[proc].host;
        if let Some(process) = self.hosts[host]
            .process
            .as_mut()
            .filter(|process| process.id == proc)
        {
            process.inbox.push(Input::Disk(io, result));
        }
    }
}

/// The pieces of a request that is cut at these positions: one, two or three.
fn pieces([first, second]: [usize; 2], sectors: usize) -> Vec<Piece> {
    [(0, first), (first, second), (second, sectors)]
        .into_iter()
        .filter(|(from, to)| from < to)
        .map(|(from, to)| Piece::new(from, to))
        .collect()
}

/// Whether these positions cut the request at all.
fn is_cut(cuts: [usize; 2], sectors: usize) -> bool {
    cuts.iter().any(|&cut| cut != 0 && cut != sectors)
}
