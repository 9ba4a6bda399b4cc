//! The election's I/O loop. A full *cycle* reads the superblock, reads the whole quorum region (a
//! *collect*), writes one region block, and pauses. The current stage decides after each read, and this
//! file turns its decisions into disk requests, one at a time. A candidate skips the superblock in most
//! cycles, and while it seals may read only the block that it will overwrite.
//!
//! A write that fails may still land for W (`write_time_max`), so no region write follows it until then (R2).
//!
//! The steps begin in `begin`, become requests in `poll_disk`, and end in `handle_disk`. `Voter::pause` then
//! decides when the next cycle begins. A block that lists a ballot is a *carrier* of it.

use crate::bounds::{
    ACTIVITY_WINDOW, BELL_INTERVAL, BLOCK_BYTES, COLLECT_AGE_MAX, CYCLE_PAUSE, FENCE_RETRY_PAUSE,
    HELPERS_MAX, LONE_VOTER_PAUSE_MAX, MUCH_SLOWER, REGION_BLOCKS, RETRY_PAUSE, STANDBY_PAUSE,
};
use crate::election::rules::seal::Blocks;
use crate::election::rules::votes::{CYCLES_MAX, Peer};
use crate::format::ids::{Ballot, BlockNo};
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

/// A lone voter pauses for the time that it has waited so far, divided by this.
const LONE_PAUSE_DIVISOR: u64 = 64;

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

    /// Turns a stage's decision into the next disk operation. A vote needs an unused collect first (R2).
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
            // The two guarded `Vote` arms must stay in this order, and before the unguarded one.
            Next::Vote if self.voter.seen.may_write => match self.choose_block() {
                Some(index) => self.step = CycleStep::WriteDue(index),
                None => self.pause(now, RETRY_PAUSE),
            },
            Next::Vote if now >= self.no_writes_until => self.begin_collect(now),
            // Only a leader gets here with a vote. While it may not write, it still polls the doorbell.
            Next::Vote | Next::ReadBell => self.step = CycleStep::BellDue,
            Next::Update => self.step = CycleStep::SuperWrite,
            Next::Claimed => self.pause(now, Duration::ZERO),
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
        let wanted = self.voter.inputs.wanted;
        let has_outage = self.has_outage();
        let voter = &mut self.voter;
        if matches!(self.stage, VoterStage::Off) && wanted {
            self.stage = VoterStage::enter(now, voter);
        }

        // With no ballot to void, leave even if the device is unreadable or the log is full.
        let stuck = voter.disk_failing || voter.seen.overflow.is_partial;
        if stuck && !wanted && self.stage.ballot().is_none() && !voter.published.void_due {
            self.stage = VoterStage::Off;
        }

        let transition = match &mut self.stage {
            VoterStage::Off | VoterStage::Abandoned(_) => (None, Next::Sleep),
            VoterStage::Lead(_) if has_outage => (None, Next::ReadSuper),
            VoterStage::Lead(lead) => (None, lead.next_check(now, &mut self.voter)),
            VoterStage::Stop(stop) => stop.next_try(now, &mut self.voter),
            stage if self.voter.skips_superblock(now, stage) => match self.block_to_probe(now) {
                Some(index) => return self.step = CycleStep::ProbeDue(index),
                None => (None, Next::Collect),
            },
            // The seal has shown all predecessors, so the claim needs no further collect. A lease counts
            // from the latest collect, which must therefore have completed.
            VoterStage::Silence(silence)
                if wanted && silence.is_over(&self.voter) && self.voter.seen.seal.has_completed() =>
            {
                silence.advance(now, &mut self.voter)
            }
            _ => (None, Next::ReadSuper),
        };
        self.apply_transition(now, &transition);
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
            // This voter was frozen since its collect, and may have lost its voter slot. It collects again,
            // because only a limited number of voters may write (A5).
            CycleStep::WriteDue(_) if now.since(self.voter.seen.collect_began) >= COLLECT_AGE_MAX => {
                self.voter.seen.may_write = false;
                self.voter.seen.seal.fail();
                self.pause(now, Duration::ZERO);
                None
            }
            CycleStep::WriteDue(index) => {
                let is_merged = self.voter.seen.writable().has(index);
                assert!(is_merged, "R12: a write keeps all entries of its block");
                let id = self.ids.next_id();
                let first = self.encode_vote(index, &mut buffer[..BLOCK_BYTES])?;
                self.voter.seen.may_write = safety::left_out(Rule::OneWrite);
                self.step = CycleStep::Write(id);
                Some(write_request(id, first, limit))
            }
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
            CycleStep::Write(issued) if issued == id => self.write_ended(now, outcome, took, false),
            CycleStep::Ring(issued) if issued == id && self.has_outage() => {
                // Safety does not depend on the doorbell, so the next check need not wait for W.
                self.pause(now, BELL_INTERVAL);
                match outcome.write_error() {
                    Some(_) => self.note_unwritable(now),
                    None => self.doorbell_written(now),
                }
            }
            CycleStep::Ring(issued) if issued == id => self.write_ended(now, outcome, took, true),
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
            return self.pause(now, RETRY_PAUSE.times(was_partial.into()));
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
        let tolerated = self.voter.damage_tolerated();
        // A clear top bit makes the choice prefer a damaged block.
        let random = self.voter.random() >> u8::from(core::mem::take(&mut self.voter.inputs.repairs_region));
        let spreads_void = self.voter.has_void_to_overwrite();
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

        // The first two cases overwrite a carrier, and a purge overwrites a block that lists a fenced
        // leader. Any other write spreads the ballot to a block that lacks it.
        let avoided = if spreads_void || is_careful {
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

    /// Handles the end of a write to the region, or to the doorbell if `is_ring`, and plans the next step.
    fn write_ended(&mut self, now: Instant, outcome: DiskOutcome<'_>, took: Duration, is_ring: bool) {
        let voter = &mut self.voter;
        // Taken before this write changes the estimate, because other voters know only the published value.
        let published_cycle = voter.latency.cycle();
        voter.latency.io_took(now, took);

        if let Some(error) = outcome.write_error() {
            let at = if is_ring {
                voter.seen.volume.map(|volume| volume.doorbell)
            } else {
                let index = voter.seen.seal.refuse();
                voter.seen.region_block(index)
            };
            return self.write_failed(now, at.unwrap_or_default(), error);
        }

        if is_ring {
            self.stage.has_rung(now);
        } else {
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
        }

        match &self.stage {
            VoterStage::Lead(lead) if voter.inputs.facts.serving => {
                let next = lead.wrote(now, voter);
                self.take_step(now, next);
            }
            stage @ VoterStage::Lead(lead) => {
                let pause = lead.pause_for_server(now, published_cycle, voter);
                let pause = pause.max(voter.pause(now, stage));
                self.take_step(now, Next::Pause(pause));
            }
            stage if !is_ring && stage.wants_to_ring(now, voter) => self.step = CycleStep::RingDue,
            stage => {
                let pause = voter.pause(now, stage);
                self.take_step(now, Next::Pause(pause));
            }
        }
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
    /// Whether the last collect found this node's void ballot in a block. Counts one write.
    fn has_void_to_overwrite(&mut self) -> bool {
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

    /// Whether this voter helps to seal another's ballot. Many helpers would overload the disk.
    fn helps_to_seal(&self, now: Instant) -> bool {
        let rival = self.seen.rival();
        rival.is_some_and(|rival| !self.seen.is_sealed_elsewhere(rival)) && self.has_few_peers(now)
    }

    /// Whether the next cycle skips the superblock, which is read after the seal anyway (R6). One
    /// cycle in 64 still reads it, and so does the cycle after a failure. Only there does a
    /// candidate learn that `silent_up_to` covers its ballot, so that its seal cannot succeed.
    fn skips_superblock(&self, now: Instant, stage: &VoterStage) -> bool {
        let seals = match stage {
            VoterStage::Candidate(_) | VoterStage::Seal(_) => true,
            VoterStage::Follow(_) => self.helps_to_seal(now),
            VoterStage::PreVote(ask) => ask.expects_votes(now, self),
            _ => false,
        };
        let due = self.published.write_nr.0.is_multiple_of(REGION_BLOCKS as u64);
        // The entry that overflows the log may be that of the superblock.
        seals && !due && self.seen.seal.has_completed() && !self.seen.overflow.is_partial
    }

    /// The cycle time of a much slower voter that is sealing its ballot. A seal needs blocks that
    /// stay the same between two collects, so frequent writes would prevent it.
    fn slow_sealer(&self, now: Instant) -> Option<Duration> {
        let lately = now.back(ACTIVITY_WINDOW);
        let seals = |peer: &&Peer| peer.takes_part(lately) && peer.taking_over().is_some() && !peer.sealed();
        let cycles = self.seen.peers.iter().filter(seals).map(Peer::cycle);
        let slowest = cycles.fold(Duration::ZERO, Duration::max);
        (slowest > self.latency.cycle().times(MUCH_SLOWER)).then_some(slowest)
    }

    /// Whether the active voters are too few to overload the disk.
    fn has_few_peers(&self, now: Instant) -> bool {
        self.seen.peers.count_active(self.recently(now)) <= HELPERS_MAX
    }

    /// The pause between two cycles. It is zero during an election, and long for a lone voter.
    fn pause(&mut self, now: Instant, stage: &VoterStage) -> Duration {
        let short = CYCLE_PAUSE + CYCLE_PAUSE.drawn(self.random());

        if let (None, Some(cycle)) = (stage.ballot(), self.slow_sealer(now)) {
            // Writes help the ballot to spread. After that they only disturb the seal.
            let has_spread =
                self.seen.seal.carriers().count() >= self.seen.seal_blocks() + self.seen.voters_max();
            return cycle
                .min(if has_spread { CYCLES_MAX } else { ACTIVITY_WINDOW })
                .max(short);
        }

        let lone_pause =
            |since| Duration(now.since(since).0 / LONE_PAUSE_DIVISOR).clamp(short, LONE_VOTER_PAUSE_MAX);
        // The first matching arm decides, so each stage's special cases precede its general one.
        match stage {
            // The claim may have to wait until a failed superblock write can no longer land.
            VoterStage::Claim(_) if self.failed_writes.may_outdate_reading() => short,
            // The seal is complete, but the candidate may go no further until the leader's death is
            // confirmed.
            VoterStage::Seal(_)
                if self.inputs.holds_back
                    && Ballot::same(&self.seen.seal.target(), &stage.ballot())
                    && self.seen.seal.is_sealed() =>
            {
                if self.has_active_peer(now) {
                    short
                } else {
                    ACTIVITY_WINDOW
                }
            }
            // A failover waits for these steps.
            VoterStage::Seal(_) | VoterStage::Claim(_) => Duration::ZERO,
            VoterStage::Silence(silence) if silence.is_over(self) => Duration::ZERO,
            // A blocked fence may last until an operator comes, so write only once per attempt.
            VoterStage::Silence(_) | VoterStage::Withdraw(_) if self.is_blocked_alone(now) => {
                FENCE_RETRY_PAUSE
            }
            VoterStage::Stop(_) => RETRY_PAUSE,
            VoterStage::Follow(timer) if self.helps_to_seal(now) || self.awaits_hand_over(now, *timer) => {
                Duration::ZERO
            }
            // Votes are due, so read them at once, unless so many voters would overload the disk.
            VoterStage::Candidate(_) if self.has_few_peers(now) => Duration::ZERO,
            VoterStage::PreVote(ask) if ask.expects_votes(now, self) && self.has_few_peers(now) => {
                Duration::ZERO
            }
            VoterStage::PreVote(ask) => {
                let pause = if ask.is_standing_by(now, self) {
                    STANDBY_PAUSE
                } else if !ask.is_alone(now, self) {
                    short
                } else if ask.awaits_only_the_leader(now, self) {
                    LONE_VOTER_PAUSE_MAX
                } else {
                    lone_pause(ask.since)
                };
                // No pause may delay the moment at which the leader counts as dead.
                pause.min(ask.until_dead(now, self))
            }
            // A lone follower may wait for a long time. A departing voter hurries to void its ballot.
            VoterStage::Follow(timer) if self.inputs.wanted && !self.has_active_peer(now) => {
                lone_pause(timer.since)
            }
            _ => short,
        }
    }
}
