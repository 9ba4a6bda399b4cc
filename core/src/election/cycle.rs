//! The election's I/O loop. A full *cycle* reads the superblock, reads the whole quorum region (a
//! *collect*), writes one region block, and pauses. The current stage decides after each read, and this
//! file turns its decisions into disk requests, one at a time. A candidate skips the superblock in most
//! cycles, and while it seals may read only the block that it will overwrite.
//!
//! A write that fails may still land for W (`write_time_max`), so no region write follows it until then (R2).
//!
//! A cycle starts in `begin`. Each [`CycleStep`] that is due becomes a request in `poll_disk`, and ends in
//! `handle_disk`. `pacing` decides when the next cycle begins. A block that lists a ballot is a *carrier*
//! of it.

use crate::bounds::{BELL_INTERVAL, BLOCK_BYTES, COLLECT_AGE_MAX, RETRY_PAUSE};
use crate::election::rules::seal::Blocks;
use crate::format::ids::BlockNo;
use crate::format::{BlockError, Doorbell};
use crate::platform::disk::{DiskError, DiskOutcome, DiskRequest, IoId};
use crate::platform::event::{Event, Fault};
use crate::platform::time::{Duration, Instant};
use crate::safety::{self, Rule};
use crate::superblock::SuperStore;

use super::Election;
use super::region_reader::CollectProgress;
use super::stages::{Next, Transition, VoterStage};
use super::voter::Voter;

/// The disk operation that is due or in flight. At most one write is outstanding, and the next one is
/// based on a collect or probe that began after it completed (R2).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum CycleStep {
    /// Waits until this time.
    Pause(Instant),
    /// A write failed or timed out: it counts as outstanding until W has passed (R2).
    Hold(Instant),
    /// A read of the superblock is due, before a collect or after it.
    SuperDue { after: bool },
    /// Reads the superblock.
    Super { after: bool },
    /// Reads the region.
    Collect,
    /// Reads the invalid blocks of the region again at this time.
    Reread(Instant),
    /// A probe is due: a read of only this region block, which is overwritten next.
    ProbeDue(usize),
    /// Probes this block.
    Probe(IoId, usize),
    /// A write to this block of the region is due.
    WriteDue(usize),
    /// Writes a block of the region.
    Write(IoId),
    /// A write to the doorbell is due.
    RingDue,
    /// Writes the doorbell.
    Ring(IoId),
    /// A read of the doorbell is due.
    BellDue,
    /// Reads the doorbell.
    Bell(IoId),
    /// Updates the superblock, for a claim (R8) or a clean stop (R9).
    SuperWrite,
}

const fn read_request(id: IoId, first: BlockNo, count: u32, limit: Duration) -> DiskRequest {
    DiskRequest::Read {
        id,
        first,
        count,
        limit,
    }
}

/// A durable write of one block.
const fn write_request(id: IoId, first: BlockNo, limit: Duration) -> DiskRequest {
    DiskRequest::Write {
        id,
        first,
        count: 1,
        durable: true,
        limit,
    }
}

impl Election {
    /// Ends a pause early.
    pub(super) fn wake(&mut self, now: Instant) {
        if let CycleStep::Pause(at) = &mut self.step {
            *at = now.min(*at);
        }
    }

    pub(super) fn pause(&mut self, now: Instant, pause: Duration) {
        self.step = CycleStep::Pause(now + pause);
    }

    /// Enters the stage that a decision names, if any, and takes its next step.
    pub(super) fn apply_transition(&mut self, now: Instant, (stage, next): &Transition) {
        if let Some(stage) = stage {
            self.stage = *stage;
        }
        if !matches!(self.stage, VoterStage::Lead(_)) {
            self.drop_outage();
            // Only a leader keeps reading while its failed write may still land.
            if now < self.no_writes_until {
                self.step = CycleStep::Hold(self.no_writes_until);
                return;
            }
        }
        self.take_step(now, *next);
    }

    /// Turns a stage's decision into the next disk operation.
    fn take_step(&mut self, now: Instant, next: Next) {
        match next {
            // Pauses shrink to zero just before a clock may wrap. A stop does no I/O between its pauses,
            // so it is exempt: it would spin.
            Next::Pause(pause) if matches!(self.stage, VoterStage::Stop(_)) => self.pause(now, pause),
            Next::Pause(pause) => self.pause(now, pause.min(now.wrap_watch_start().since(now))),
            Next::Sleep => self.step = CycleStep::Pause(Instant::NEVER),
            Next::ReadSuper => self.step = CycleStep::SuperDue { after: false },
            Next::ReadSuperAgain => self.step = CycleStep::SuperDue { after: true },
            Next::Collect => self.begin_collect(now),
            Next::Vote => self.begin_vote(now),
            Next::ReadBell => self.step = CycleStep::BellDue,
            Next::Update => self.step = CycleStep::SuperWrite,
            Next::Claimed => self.pause(now, Duration::ZERO),
        }
    }

    /// A write needs an unused collect, which began after any failed write could land (R2).
    fn begin_vote(&mut self, now: Instant) {
        if self.voter.seen.may_write {
            match self.choose_block() {
                Some(index) => self.step = CycleStep::WriteDue(index),
                None => self.pause(now, RETRY_PAUSE),
            }
        } else if now >= self.no_writes_until {
            self.begin_collect(now);
        } else {
            // Only a leader gets here. While it may not write, it still polls the doorbell.
            self.step = CycleStep::BellDue;
        }
    }

    /// Ends a wait that has expired.
    pub(super) fn step_poll(&mut self, now: Instant) {
        match self.step {
            CycleStep::Pause(at) | CycleStep::Hold(at) if at <= now => {
                self.step = CycleStep::Pause(now);
                self.begin(now);
            }
            CycleStep::Reread(at) if at <= now => self.step = CycleStep::Collect,
            _ => {}
        }
    }

    /// Begins the work that is due after a pause.
    fn begin(&mut self, now: Instant) {
        self.cycle_began = now;
        self.enter_or_leave(now);

        let transition = if self.voter.skips_superblock(now, &self.stage) {
            if let Some(index) = self.block_to_probe(now) {
                self.step = CycleStep::ProbeDue(index);
                return;
            }
            (None, Next::Collect)
        } else {
            self.first_step(now)
        };
        self.apply_transition(now, &transition);
    }

    /// Enters the election if this voter is wanted. Normally its stage leaves it again, after a collect.
    fn enter_or_leave(&mut self, now: Instant) {
        let voter = &mut self.voter;
        if voter.inputs.membership.wanted {
            if matches!(self.stage, VoterStage::Off) {
                self.stage = VoterStage::enter(now, voter);
            }
            return;
        }

        // With no ballot to void, leave even if the device is unreadable or the log is full.
        let is_stuck = voter.disk_failing || voter.seen.overflow.is_partial;
        if is_stuck && self.stage.ballot().is_none() && !voter.published.void_due {
            self.stage = VoterStage::Off;
        }
    }

    /// How the present stage begins a cycle.
    fn first_step(&mut self, now: Instant) -> Transition {
        let has_outage = self.has_outage();
        let voter = &mut self.voter;
        match &mut self.stage {
            VoterStage::Off | VoterStage::Abandoned(_) => (None, Next::Sleep),
            VoterStage::Lead(lead) if !has_outage => (None, lead.next_check(now, voter)),
            VoterStage::Stop(stop) => stop.next_try(now, voter),
            // The seal has shown all predecessors, so the claim needs no further collect. A lease counts
            // from the latest collect, which must therefore have completed.
            VoterStage::Silence(silence)
                if voter.inputs.membership.wanted
                    && silence.is_over(voter)
                    && voter.seen.seal.has_completed() =>
            {
                silence.advance(now, voter)
            }
            _ => (None, Next::ReadSuper),
        }
    }

    /// Begins a read of the whole region, and resets what the last one has found.
    pub(super) fn begin_collect(&mut self, now: Instant) {
        let seen = &mut self.voter.seen;
        seen.collect_began = now;
        seen.may_write = false;
        seen.begin_merge(self.stage.ballot().is_some());
        seen.begin_purge_scan();
        self.collect.begin(seen.seal.region(), seen.seal.invalid_blocks());
        if safety::left_out(Rule::MergeAllTerms) {
            seen.log.clear();
        }

        // The collect finds the carriers of one ballot, and `choose_block` steers the next write by them.
        // That is this node's own ballot, or else the void one that it erases, or else the highest, which
        // it helps to seal.
        let void = self.voter.published.void_to_erase.map(|(ballot, _)| ballot);
        let target = self.stage.ballot_in_log().or(void).or_else(|| seen.log.highest());
        seen.seal.begin(target);
        self.step = CycleStep::Collect;
    }

    pub(crate) const fn is_write_due(&self) -> bool {
        matches!(
            self.step,
            CycleStep::WriteDue(_) | CycleStep::RingDue | CycleStep::SuperWrite
        )
    }

    /// The next disk request; a write is put into `buffer`.
    pub fn poll_disk(
        &mut self,
        now: Instant,
        supers: &mut SuperStore,
        buffer: &mut [u8],
    ) -> Option<DiskRequest> {
        if let CycleStep::SuperDue { after } = self.step {
            self.begin_reading(now, supers, after);
        }

        let limit = self.voter.config.write_time_max;
        let request = match self.step {
            CycleStep::Super { .. } => {
                let id = self.ids.next_id();
                supers.poll_read(id, limit)
            }
            CycleStep::Collect => {
                let id = self.ids.next_id();
                let transfer = self.voter.config.transfer_blocks as usize;
                let (first, count) = self.collect.request(now, id, transfer)?;
                let first = self.voter.seen.region_block(first)?;
                Some(read_request(id, first, count as u32, limit))
            }
            CycleStep::ProbeDue(index) => {
                let id = self.ids.next_id();
                self.step = CycleStep::Probe(id, index);
                Some(read_request(id, self.voter.seen.region_block(index)?, 1, limit))
            }
            CycleStep::WriteDue(index) => self.request_vote(now, index, buffer),
            CycleStep::RingDue => {
                let id = self.ids.next_id();
                let first = self.encode_ring(self.promises(supers), &mut buffer[..BLOCK_BYTES])?;
                self.step = CycleStep::Ring(id);
                Some(write_request(id, first, limit))
            }
            CycleStep::BellDue => {
                let id = self.ids.next_id();
                let first = self.voter.seen.volume?.doorbell;
                self.step = CycleStep::Bell(id);
                Some(read_request(id, first, 1, limit))
            }
            CycleStep::SuperWrite => self.request_super_write(now, supers, buffer),
            _ => None,
        };

        if request.is_some() {
            self.io_began = now;
        }
        request
    }

    /// The write of this voter's state to the region block `index`.
    fn request_vote(&mut self, now: Instant, index: usize, buffer: &mut [u8]) -> Option<DiskRequest> {
        // This voter was frozen since its collect, and may have lost its voter slot. It collects again,
        // because only a limited number of voters may write (A5).
        if now.since(self.voter.seen.collect_began) >= COLLECT_AGE_MAX {
            self.voter.seen.may_write = false;
            self.voter.seen.seal.fail();
            self.pause(now, Duration::ZERO);
            return None;
        }

        let is_merged = self.voter.seen.writable().has(index);
        assert!(is_merged, "R12: a write keeps all entries of its block");

        let id = self.ids.next_id();
        let first = self.encode_vote(index, &mut buffer[..BLOCK_BYTES])?;
        self.voter.seen.may_write = safety::left_out(Rule::OneWrite);
        self.step = CycleStep::Write(id);
        Some(write_request(id, first, self.voter.config.write_time_max))
    }

    /// Handles the outcome of a disk request.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub fn handle_disk(&mut self, now: Instant, supers: &mut SuperStore, id: IoId, outcome: DiskOutcome<'_>) {
        let took = now.since(self.io_began);
        match self.step {
            CycleStep::Super { after } => self.handle_reading(now, supers, id, outcome, after),
            CycleStep::Collect => {
                let Some(result) = self.collect.handle(now, id, outcome, &mut self.voter) else {
                    return;
                };
                self.voter.latency.io_took(now, took);
                match result {
                    Ok(CollectProgress::Read) => {}
                    Ok(CollectProgress::Pause(pause)) => self.step = CycleStep::Reread(now + pause),
                    Ok(CollectProgress::Complete) => self.collected(now),
                    Err(error) => self.read_failed(now, Some(error)),
                }
            }
            CycleStep::Probe(issued, index) if issued == id => self.probed(now, index, outcome),
            CycleStep::Write(issued) if issued == id => self.vote_ended(now, outcome, took),
            CycleStep::Ring(issued) if issued == id => self.ring_ended(now, outcome, took),
            CycleStep::Bell(issued) if issued == id => {
                self.voter.latency.io_took(now, took);
                self.bell_read(now, outcome);
            }
            CycleStep::SuperWrite => self.handle_update(now, supers, id, outcome),
            _ => {}
        }
    }

    /// Finishes a collect. The merge and the purge come first, so that the stage decides on the final
    /// log. Peers are marked as known last, so that the stage can tell which of them are new.
    fn collected(&mut self, now: Instant) {
        let voter = &mut self.voter;
        voter.seen.seal.complete();
        voter.seen.count_sighting();
        voter.disk_failing = false;
        voter.latency.cycle_took(now.since(self.cycle_began));

        let was_partial = voter.seen.overflow.is_partial;
        // The log has overflowed, so this collect is discarded. The first repeat begins at once (R12).
        if !voter.end_merge(now, self.stage.ballot_in_log()) {
            return self.pause(now, if was_partial { RETRY_PAUSE } else { Duration::ZERO });
        }

        let seals = self.stage.ballot_in_log().is_some();
        let may_evict = self.stage.may_evict(voter);
        voter.seen.purge.voters = voter.count_voters(now) as u8;
        voter
            .seen
            .advance_purge(now, voter.victims_write_time, seals, may_evict);

        // R2: a collect that began while a failed write could still land permits no write.
        voter.seen.may_write = voter.seen.collect_began >= self.no_writes_until;
        let transition = self.stage.decide(now, &mut self.voter);
        self.apply_transition(now, &transition);
        if self.has_outage() {
            self.continue_check(now);
        }
        self.voter.seen.peers.settle();
    }

    /// Chooses the block for the next write. `None` if every block lists an entry that did not fit into the
    /// merged log, and so must not be overwritten (R12).
    ///
    /// Normally that is a block which lacks the ballot being sealed. To erase a void or purged ballot, it
    /// is a block which still lists it.
    fn choose_block(&mut self) -> Option<usize> {
        // A requested repair lowers the tolerance, and applies to this write only.
        let tolerated = self.voter.damage_tolerated();
        let repairs = core::mem::take(&mut self.voter.repairs_region);
        // A clear top bit makes the choice prefer a damaged block.
        let random = self.voter.random() >> u8::from(repairs);
        let erases_void = self.voter.spend_void_write();
        let seal = &self.voter.seen.seal;
        let writable = self.voter.seen.writable();
        let mut damage = seal.damage().or(self.collect.persistently_bad());

        // After a failed write a voter seems dead for W (R2), and a leader may be fenced for that.
        // So the owner of a sealed ballot keeps to one good block, and leaves repairs to others.
        let is_careful = self.stage.is_sealed() && seal.carriers().count() >= self.voter.seen.seal_blocks();
        if self.stage.is_sealed() && damage.count() <= tolerated {
            damage = Blocks::NONE;
            if let (true, Some(index)) = (is_careful, seal.own_carrier())
                && writable.has(index)
            {
                return Some(index);
            }
        }

        // An erasure and a careful write overwrite a carrier, and a purge overwrites a block that lists a
        // fenced leader. Any other write spreads the ballot to a block that lacks it.
        let avoided = if erases_void || is_careful {
            seal.carriers().complement()
        } else {
            match self.voter.seen.blocks_to_purge() {
                Some(holders) => holders.complement(),
                None => seal.carriers(),
            }
        };

        let excluded = seal.refused().or(writable.complement());
        let index = crate::election::rules::block_choice::choose(avoided, damage, excluded, random);
        // If each writable block has refused a write, one of them is tried again.
        writable.has(index).then_some(index).or(writable.nth(0))
    }

    /// Handles the end of a write to the region, and plans the next step.
    fn vote_ended(&mut self, now: Instant, outcome: DiskOutcome<'_>, took: Duration) {
        let published_cycle = self.measure_write(now, took);
        let voter = &mut self.voter;
        if let Some(error) = outcome.write_error() {
            let index = voter.seen.seal.refuse();
            let at = voter.seen.region_block(index);
            return self.write_failed(now, at.unwrap_or_default(), error);
        }

        if let VoterStage::Lead(lead) = &mut self.stage {
            lead.plan_refresh(now, voter);
        }
        // Timeouts must allow for a collect, so a cycle with a probe is not measured.
        if voter.seen.collect_began >= self.cycle_began {
            voter.latency.cycle_took(now.since(self.cycle_began));
        }
        voter.published.void_due = false;
        voter.published.wrote = true;
        self.no_writes_until = Instant(0);

        if self.stage.wants_to_ring(now, voter) {
            self.step = CycleStep::RingDue;
        } else {
            self.end_cycle(now, published_cycle);
        }
    }

    /// Handles the end of a write to the doorbell, and plans the next step.
    fn ring_ended(&mut self, now: Instant, outcome: DiskOutcome<'_>, took: Duration) {
        if self.has_outage() {
            // Safety does not depend on the doorbell, so the next check need not wait for W.
            self.pause(now, BELL_INTERVAL);
            return match outcome.write_error() {
                Some(_) => self.note_unwritable(now),
                None => self.doorbell_written(now),
            };
        }

        let published_cycle = self.measure_write(now, took);
        if let Some(error) = outcome.write_error() {
            let at = self.voter.seen.volume.map(|volume| volume.doorbell);
            return self.write_failed(now, at.unwrap_or_default(), error);
        }

        self.stage.has_rung(now);
        self.end_cycle(now, published_cycle);
    }

    /// Adds a write to the measured times. Returns the cycle time from before, because other voters know only that.
    fn measure_write(&mut self, now: Instant, took: Duration) -> Duration {
        let published_cycle = self.voter.latency.cycle();
        self.voter.latency.io_took(now, took);
        published_cycle
    }

    /// Plans what follows the last write of a cycle.
    fn end_cycle(&mut self, now: Instant, published_cycle: Duration) {
        let voter = &mut self.voter;
        let next = match &self.stage {
            VoterStage::Lead(lead) if voter.inputs.server.facts.serving => lead.wrote(now, voter),
            VoterStage::Lead(lead) => {
                let for_server = lead.pause_for_server(now, published_cycle, voter);
                Next::Pause(for_server.max(voter.pause(now, &self.stage)))
            }
            stage => Next::Pause(voter.pause(now, stage)),
        };
        self.take_step(now, next);
    }

    /// The time after which a write that has just failed cannot land. W counts from now, because
    /// the process may have been frozen between the request and the write.
    pub(super) fn write_expiry(&self, now: Instant) -> Instant {
        let outstanding = if safety::holds(Rule::OneWrite) {
            self.voter.config.write_time_max
        } else {
            Duration::ZERO
        };
        now + outstanding
    }

    /// Suspends region writes for W (R2). A leader stops if two writes in a row fail.
    fn write_failed(&mut self, now: Instant, first: BlockNo, error: DiskError) {
        self.disk_fault(first, true, error);
        self.voter.seen.seal.fail();
        // Only a successful region write resets this time.
        let is_second_failure = self.no_writes_until != Instant(0);
        self.no_writes_until = self.write_expiry(now);

        if matches!(self.stage, VoterStage::Lead(_)) && !is_second_failure {
            // A single block may be bad. The leader keeps serving, and tries another block after W.
            self.pause(now, Duration::ZERO);
            return self.count_leader_failure(now);
        }

        if is_second_failure {
            self.give_leader_time(now);
        }
        // A stop wakes the cycle, which shortens a pause but not a hold.
        self.step = CycleStep::Hold(self.no_writes_until);
        self.leader_failed(now);
    }

    /// Ends a cycle whose read has failed. `error` is `None` if the caller has already reported the fault.
    pub(super) fn read_failed(&mut self, now: Instant, error: Option<DiskError>) {
        self.voter.seen.seal.fail();
        if let (Some(error), Some(region)) = (error, self.voter.seen.region_block(0)) {
            self.disk_fault(region, false, error);
        }
        self.pause(now, RETRY_PAUSE);
        self.count_leader_failure(now);
    }

    /// Marks the disk as failing. Of consecutive faults, only the first is reported.
    pub(super) fn disk_fault(&mut self, first: BlockNo, write: bool, error: DiskError) {
        if !self.voter.disk_failing {
            self.voter.emit(Event::Fault(Fault::Disk { first, write, error }));
        }
        self.voter.disk_failing = true;
    }

    /// Counts a leader's I/O failure, and stops it after too many in a row.
    fn count_leader_failure(&mut self, now: Instant) {
        if !self.has_outage()
            && let VoterStage::Lead(lead) = &mut self.stage
            && lead.read_failed()
        {
            self.await_failed_writes(now);
            self.leader_failed(now);
        }
    }

    /// Delays the clean stop, because writes of this host's program may have failed as well, and may still land.
    pub(super) fn await_failed_writes(&mut self, now: Instant) {
        self.voter.victims_quiet_at = self.voter.victims_quiet_at.max(self.write_expiry(now));
    }

    /// Stops a leader whose device fails, unless it may begin an outage. Its server closes all connections at
    /// once. The ballot stays live until the device works again or a successor silences it.
    fn leader_failed(&mut self, now: Instant) {
        if matches!(self.stage, VoterStage::Lead(_)) && !self.begin_outage(now) {
            self.voter.disk_failing = true;
            self.stop_leading(now);
        }
    }

    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    fn bell_read(&mut self, now: Instant, outcome: DiskOutcome<'_>) {
        let Some(volume) = &self.voter.seen.volume else {
            return;
        };

        let at = volume.doorbell;
        let volume = volume.id;
        let bell = match outcome {
            DiskOutcome::Read(bytes) => Doorbell::decode(bytes, at, volume, self.voter.config.checksum),
            // The disk has responded, so this counts as a corrupt doorbell, and not as a disk fault.
            DiskOutcome::Failed(DiskError::Medium) | DiskOutcome::Done => {
                Err(BlockError::Length { found: 0 })
            }
            DiskOutcome::Failed(error) => {
                self.disk_fault(at, false, error);
                self.pause(now, RETRY_PAUSE);
                return self.count_leader_failure(now);
            }
        };

        self.voter.disk_failing = false;
        let next = match &mut self.stage {
            VoterStage::Lead(lead) => lead.bell_seen(now, bell, &mut self.voter),
            _ => Next::AT_ONCE,
        };
        self.take_step(now, next);
    }
}

impl Voter {
    /// Counts one write against the budget for erasing this node's void ballot. Returns whether a block still lists it.
    fn spend_void_write(&mut self) -> bool {
        let Some((ballot, writes)) = self.published.void_to_erase else {
            return false;
        };
        if self.seen.seal.target() != Some(ballot) {
            return false;
        }

        let writes_left = writes.saturating_sub(1);
        let is_listed = writes_left > 0 && self.seen.seal.carriers().count() > 0;
        self.published.void_to_erase = is_listed.then_some((ballot, writes_left));
        is_listed
    }
}
