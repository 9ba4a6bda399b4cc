//! The election's superblock I/O, through the node's [`SuperStore`]: reads before and after a collect (a
//! read of the whole quorum region), and the first and last writes of a leadership, the *claim* (R8) and
//! the *clean stop* (R9).
//!
//! The claim names a new leader in the superblock. The clean stop records that it writes no more, so that
//! nobody needs to fence it. The `safety` module describes the numbered rules.

use super::Election;
use super::cycle::CycleStep;
use super::rules::succession;
use super::stages::lead::Lead;
use super::stages::{Next, VoterStage};
use super::voter::Voter;
use crate::format::{PackedEntry, SUPER_COPIES, SuperBlock, VolumeFormat};
use crate::platform::disk::{DiskOutcome, DiskRequest, IoId};
use crate::platform::event::{Event, Fault, GaveUp};
use crate::platform::time::{Duration, Instant};
use crate::safety::{self, Rule};
use crate::superblock::{Reading, Refused, SuperError, SuperStore, SuperView};

/// Whether this node's superblock updates convert the volume to short blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Conversion {
    NotRequested,
    Requested,
    /// The medium packs its blocks. A conversion would only lock older releases out.
    Pointless,
}

impl Election {
    /// Begins a read, before a collect or `after` it.
    pub(super) fn begin_reading(&mut self, now: Instant, supers: &mut SuperStore, after: bool) {
        self.voter.failed_writes.reading_begins(now);
        #[cfg(feature = "rules-off")]
        if let Some(old) = self.last_read
            && self.skips_reading(after)
        {
            return self.super_read(now, supers, Reading::stale(old), after);
        }
        supers.restart_read();
        self.step = CycleStep::Super { after };
    }

    /// Whether a test has disabled the rule that requires this read.
    #[cfg(feature = "rules-off")]
    fn skips_reading(&self, after: bool) -> bool {
        match self.stage {
            VoterStage::Claim(claim) => after && !claim.issued && safety::left_out(Rule::ReadAgain),
            VoterStage::Stop(_) => !after && safety::left_out(Rule::StopReads),
            _ => false,
        }
    }

    fn record_view(&mut self, view: &SuperView) {
        self.voter.seen.set_superblock(view);
        #[cfg(feature = "rules-off")]
        self.last_read.replace(*view);
    }

    /// Handles the completion of a read.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(super) fn handle_reading(
        &mut self,
        now: Instant,
        supers: &mut SuperStore,
        id: IoId,
        outcome: DiskOutcome<'_>,
        after: bool,
    ) {
        let checksum = self.voter.config.checksum;
        let mut merge = |entry: &PackedEntry| self.voter.merge_named(entry);
        let result = supers.handle_read(id, outcome, checksum, &mut merge);

        if result.is_some() {
            self.voter.latency.io_took(now, now.since(self.io_began));
        }
        match result {
            Some(Ok(reading)) => self.super_read(now, supers, reading, after),
            Some(Err(error)) => self.super_failed(now, error),
            None => {}
        }
    }

    /// Acts on a completed read. The check of `silent_up_to` (R6) comes first, so that an overtaken ballot
    /// neither fences nor claims.
    fn super_read(&mut self, now: Instant, supers: &mut SuperStore, reading: Reading, after: bool) {
        self.record_view(&reading);
        self.voter.note_leader(now);
        if self.stage.is_overtaken(&reading) && safety::holds(Rule::CheckSilent) {
            self.stage.overtaken(now, &mut self.voter);
        }
        // Another shared memory chip has the same volume ID, but not this claim.
        if self.has_outage() && self.elected().is_some_and(|own| !reading.names(own)) {
            self.stop_leading(now);
        }

        let transition = match &mut self.stage {
            stage if after => stage.decide_on_superblock(now, &reading, &mut self.voter),
            VoterStage::Stop(stop) => stop.advance(now, &reading, false, &mut self.voter),
            VoterStage::Off => (None, Next::AT_ONCE),
            _ => (None, Next::Collect),
        };
        self.apply_transition(now, &transition);

        // Both the update and the server's later writes start from the state that this read has found.
        match transition.1 {
            Next::Update => self.begin_update(supers, reading),
            Next::Claimed => _ = supers.write_from(reading),
            _ => {}
        }
    }

    fn super_failed(&mut self, now: Instant, error: SuperError) {
        self.reading_failed(now, &error);
        if !self.voter.disk_failing {
            self.voter.emit(Event::Fault(Fault::Super(error)));
        }
        self.voter.disk_failing = true;
        self.read_failed(now, None);
    }

    /// Begins the claim or the clean stop. The first claim of a ballot tries both copies.
    fn begin_update(&mut self, supers: &mut SuperStore, reading: Reading) {
        // `refused` is the copy of the superblock whose last write failed, if any.
        let refused = self.voter.failed_writes.failed_copy.take();
        let refused = if self.stage.is_claimed() { refused } else { None };
        supers.update(reading, refused, |state| {
            if self.converts(state) {
                state.geometry.format = VolumeFormat::Short;
            }
            match &self.stage {
                VoterStage::Claim(claim) => succession::claim(state, claim.ballot),
                VoterStage::Stop(stop) => succession::stop(state, stop.ballot),
                _ => unreachable!("no other stage writes the superblock"),
            }
        });
    }

    /// Makes the next claim or clean stop convert the volume to short blocks. Returns whether this leader must
    /// stop for that.
    pub(crate) fn request_conversion(&mut self, supers: &SuperStore) -> bool {
        if self.conversion == Conversion::NotRequested {
            self.conversion = Conversion::Requested;
        }
        self.elected().is_some()
            && !self.has_outage()
            && supers.view().is_some_and(|view| self.converts(&view.state))
    }

    /// A volume with seats has no single writer of the superblock, so it keeps its version.
    fn converts(&self, state: &SuperBlock) -> bool {
        self.conversion == Conversion::Requested
            && state.geometry.format == VolumeFormat::Original
            && !state.geometry.has_seats()
    }

    /// Issues the next write of the update, unless the lease has expired.
    pub(super) fn request_super_write(
        &mut self,
        now: Instant,
        supers: &mut SuperStore,
        buffer: &mut [u8],
    ) -> Option<DiskRequest> {
        let writer = supers.writer().filter(|writer| writer.is_due())?;
        // `stops` is true only in a test that has disabled the rule that a clean stop needs a valid lease.
        let stops = matches!(self.stage, VoterStage::Stop(_)) && safety::left_out(Rule::StopWithinRight);
        if !self.voter.lease_holds(now) && !stops {
            // If the lease is renewed later, the update restarts from a fresh read.
            self.pause(now, Duration::ZERO);
            return None;
        }

        if let VoterStage::Claim(claim) = &mut self.stage {
            // From now on the claim may land, so the ballot can no longer simply be declared void (R3).
            claim.issued = true;
        }

        let voter = &self.voter;
        let own = self.stage.ballot();
        let leader = own.map(|own| PackedEntry::from(&voter.entry(own)));
        let limit = voter.config.write_time_max;
        let checksum = voter.config.checksum;
        writer.poll_disk(self.ids.next_id(), limit, checksum, leader.as_ref(), buffer)
    }

    /// Handles the completion of a write.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(super) fn handle_update(
        &mut self,
        now: Instant,
        supers: &mut SuperStore,
        id: IoId,
        outcome: DiskOutcome<'_>,
    ) {
        let Some(result) = &supers.handle_update(id, outcome) else {
            return;
        };
        self.voter.latency.io_took(now, now.since(self.io_began));
        // Keep cycling after a failure too, or the other voters would elect a new leader.
        self.pause(now, Duration::ZERO);

        match result {
            Ok(view) => self.record_view(view),
            &Err(refused) => return self.super_write_failed(now, refused),
        }

        self.stage = match &self.stage {
            VoterStage::Claim(claim) => Lead::begin(now, claim.ballot, &mut self.voter),
            VoterStage::Stop(stop) => self.voter.stopped(now, stop, true),
            _ => return,
        };
    }

    /// The same update may go to the other copy at once. Any other update waits until the failed
    /// write cannot land.
    fn super_write_failed(&mut self, now: Instant, Refused { copy, error }: Refused) {
        self.disk_fault(SUPER_COPIES[copy], true, error);
        let quiet_at = self.write_expiry(now);
        self.voter.failed_writes.failed(now, copy, quiet_at);
        if matches!(self.stage, VoterStage::Claim(_)) && safety::left_out(Rule::NoVoidAfterClaim) {
            self.stage.withdraw(now, &mut self.voter, GaveUp::ServerFailed);
        }
    }
}

impl Voter {
    /// Merges the log entry that a superblock copy holds of its server. That leader is thus silenced even if
    /// no region block lists it (R1, R7).
    fn merge_named(&mut self, entry: &PackedEntry) {
        self.note_named(entry);
        if safety::holds(Rule::SilenceNamed) {
            self.merge(entry);
        }
    }
}
