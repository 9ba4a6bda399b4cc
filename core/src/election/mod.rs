//! One voter's election state machine, which `Mount` and `Elector` drive. It does no I/O itself.
//!
//! Voters communicate through the *quorum region*. In each *cycle*, a voter reads the superblock, reads
//! the whole region (a *collect*), and writes one block with its vote and the *log* of elected ballots. A
//! winner *seals* its ballot (writes it to so many blocks that every later collect sees it), *silences*
//! its predecessors (makes sure that they write no more), and *claims* the superblock.
//!
//! Start with `cycle`, which orders the I/O, and `stages`, which decides what to do next. `inputs` has what
//! the node tells them, and `voter` what they share. [`rules`] has the pure decisions on which safety depends,
//! and [`crate::safety`] explains the rule numbers.

mod backoff;
mod board;
mod cycle;
mod disk_watch;
mod encode;
mod failed_writes;
mod inputs;
mod lease;
mod observed;
mod outage;
mod overflow;
mod pacing;
mod probe;
mod purge;
mod region_reader;
pub mod rules;
mod stages;
mod super_steps;
mod voter;

#[cfg(test)]
mod tests;

use crate::bounds::{DEAD_AFTER_MIN, Limits};
use crate::format::ids::{Ballot, Rid};
use crate::platform::config::{BaseConfig, Config, VoterConfig};
use crate::platform::detection::PeerSignal;
use crate::platform::event::Event;
use crate::platform::fence::{FenceOutcome, FenceRequest};
use crate::platform::request_ids::{IoIds, Owner};
use crate::platform::time::{Duration, Instant};
use crate::superblock::SuperStore;

use cycle::CycleStep;
use disk_watch::DiskWatch;
use inputs::Eviction;
pub(crate) use outage::PROMISE;
#[doc(hidden)]
pub use outage::Pairing;
use region_reader::Collect;
use stages::VoterStage;
use super_steps::Conversion;
use voter::Voter;

/// Facts about the server that runs under this node's ballot.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct LeaderFacts {
    /// The server's address is published.
    pub serving: bool,
    /// Voters that have responded since [`Election::bell_since`], including this node.
    pub voters: u16,
    /// Voters that reach this server, including those that were not seen to write.
    pub in_reach: u16,
    /// A remote client has greeted since the election.
    pub remote_seen: bool,
}

/// How this node lost its server.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Lost {
    /// The server that was lost.
    pub server: Ballot,
    /// When the server last responded.
    pub heard: Instant,
    /// The server is presumed dead without ringing the doorbell: its host has sent a crash notice, or an
    /// elector has missed its heartbeat or got a peer signal alarm.
    pub died: bool,
}

/// Election priority: how soon a voter becomes a candidate when there is no leader.
///
/// A voter always votes for others. This only changes who is likely to win, and does not affect safety.
#[doc(alias = "priority")]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Eagerness {
    /// At once, if the leader has stopped cleanly. For the host to which a leader hands over. This
    /// also ends the pause of a voter that has resigned.
    Invited,
    /// After the usual time.
    Usual,
    /// Only if no other voter has become a candidate for 2 s.
    Reluctant,
    /// Never. If all voters choose this, there is no server.
    Unwilling,
}

/// The election of one voter.
///
/// Pass inputs as they come. Call [`poll`](Self::poll) after an input, and when time has passed.
/// Then call each `poll_*` method until it returns `None`. `elected` says whether
/// the server should run.
#[derive(Clone, Debug)]
// Large fields come last, because a short offset takes less code.
#[repr(C)]
pub struct Election {
    step: CycleStep,
    ids: IoIds,
    /// When the present cycle began.
    cycle_began: Instant,
    /// When the latest disk request was issued.
    io_began: Instant,
    /// If the latest write failed, the time until which it may still land (R2). Otherwise zero.
    no_writes_until: Instant,
    /// Stands in for a read that a disabled rule skips. The `SuperStore`'s view would be too fresh,
    /// because reads for the client update it.
    #[cfg(feature = "rules-off")]
    last_read: Option<crate::superblock::SuperView>,
    conversion: Conversion,
    disk_watch: DiskWatch,
    stage: VoterStage,
    collect: Collect,
    voter: Voter,
}

impl Election {
    /// The election of a voter that does not take part yet. `seed` decides every random choice.
    // Inlined to build the value in place: a firmware stack cannot hold a second copy.
    #[inline(always)]
    pub fn new(config: &Config, voter: VoterConfig, seed: u64) -> Self {
        Self::with_limits(config, voter, seed, Limits::CAPACITY)
    }

    /// Like [`new`](Self::new), with explicit limits.
    #[inline(always)]
    pub(crate) fn with_limits(config: &Config, voter: VoterConfig, seed: u64, limits: Limits) -> Self {
        Self {
            voter: Voter::new(config.into(), voter, seed, limits),
            stage: VoterStage::Off,
            step: CycleStep::Pause(Instant::NEVER),
            ids: IoIds::new(Owner::Election),
            collect: Collect::new(),
            cycle_began: Instant(0),
            io_began: Instant(0),
            no_writes_until: Instant(0),
            conversion: Conversion::NotRequested,
            disk_watch: DiskWatch::NEW,
            #[cfg(feature = "rules-off")]
            last_read: None,
        }
    }

    /// Sets whether this voter should take part, as it does while it reaches no server. `lost` says
    /// how it lost its last server.
    pub fn set_wanted(&mut self, now: Instant, wanted: bool, lost: Option<Lost>) {
        let inputs = &mut self.voter.inputs;
        if (inputs.membership.wanted, inputs.leader.lost) != (wanted, lost) {
            inputs.membership.wanted = wanted;
            inputs.leader.lost = lost;
            self.wake(now);
        }
    }

    /// Sets whether a server has admitted this voter, which then skips the wait before its first write (A5).
    pub const fn set_admitted(&mut self, admitted: bool) {
        self.voter.inputs.membership.admitted = admitted;
    }

    /// Lets this voter become a candidate on a volume without a fence, where only the holders of its two
    /// *seats* (leader slots) may lead.
    #[cfg(all(feature = "store", feature = "voter"))]
    pub(crate) const fn use_seat(&mut self) {
        self.voter.inputs.membership.may_use_seat = true;
    }

    /// Makes this voter's next ballot exceed `term`. Does nothing while it has one.
    #[cfg(all(feature = "store", feature = "voter"))]
    pub(crate) fn raise_term(&mut self, term: crate::format::ids::Term) {
        if self.own().is_none() && self.voter.published.term < term {
            self.voter.published.term = term;
            self.voter.published.voted = None;
        }
    }

    /// Declares that leaders write a heartbeat. A candidate gives up when the heartbeat resumes, so it
    /// need not ring the doorbell for its predecessors. A failed ring would block its writes for W.
    pub(crate) const fn rely_on_heartbeat(&mut self) {
        self.voter.inputs.kind.has_heartbeat = true;
    }

    /// Makes a leader read the superblock and the region at once.
    pub(crate) fn check_leadership(&mut self, now: Instant) {
        if let VoterStage::Lead(lead) = &mut self.stage {
            lead.check_due = true;
            self.wake(now);
        }
    }

    /// Sets how soon this voter becomes a candidate.
    pub(crate) fn set_eagerness(&mut self, eagerness: Eagerness) {
        let before = core::mem::replace(&mut self.voter.inputs.fitness.requested, eagerness);
        if eagerness == Eagerness::Invited && before != eagerness {
            self.voter.holdoff.end();
        }
    }

    /// See [`Mount::end_holdoff`](crate::Mount::end_holdoff).
    #[cfg_attr(not(feature = "voter"), allow(dead_code))]
    pub(crate) fn end_holdoff(&mut self) {
        self.voter.holdoff.end();
    }

    /// See [`Mount::presume_leader_alive`](crate::mount::Mount::presume_leader_alive).
    #[cfg_attr(not(feature = "voter"), allow(dead_code))]
    pub(crate) const fn presume_leader_alive(&mut self, until: Instant) {
        self.voter.inputs.leader.patient_until = until;
    }

    /// Sets whether the platform knows that other hosts cannot reach this one.
    #[cfg_attr(not(feature = "voter"), allow(dead_code))]
    pub(crate) fn set_cut_off(&mut self, now: Instant, is_cut_off: bool) {
        self.voter.inputs.fitness.is_cut_off = is_cut_off;
        if !is_cut_off {
            // Earlier defeats say nothing about the network as it is now.
            self.voter.yielded.reached_others();
        }

        match &mut self.stage {
            // Voters that are backing off see this write, and start a pre-vote at once.
            VoterStage::Lead(lead) if is_cut_off => lead.refresh_at = now,
            VoterStage::PreVote(_) | VoterStage::BackOff(_) => self.stage = self.voter.become_follower(now),
            _ => {}
        }
        self.wake(now);
    }

    /// Handles the level of the peer signal, and returns whether it raises an alarm or reports a stop.
    pub(crate) fn set_peer_signal(&mut self, now: Instant, signal: PeerSignal) -> bool {
        let leader = &mut self.voter.inputs.leader;
        let has_fallen = leader.update_signal(signal);
        // One loose wire cannot fake a stop, so stops are not spaced out.
        if signal == PeerSignal::Stopped {
            leader.patient_until = Instant(0);
            return has_fallen;
        }

        let raises = has_fallen && leader.may_raise_alarm(now) && !self.stage.has_won();
        if raises {
            self.voter.inputs.leader.alarm_until = self.alarm_end(now);
            self.wake(now);
        }
        raises
    }

    /// Sets whether a candidate must neither fence nor make the leader yield.
    pub(crate) fn hold_back(&mut self, now: Instant, holds_back: bool) {
        if core::mem::replace(&mut self.voter.inputs.leader.holds_back, holds_back) != holds_back {
            self.wake(now);
        }
    }

    /// Whether a peer signal alarm makes this voter start a pre-vote although it is connected. A later
    /// response from the server (`heard`) cancels the alarm.
    #[cfg_attr(not(feature = "voter"), allow(dead_code))]
    pub(crate) fn is_alarmed(&self, now: Instant, heard: Instant) -> bool {
        // An alarm raised at `heard` would end no later than this one, so the response preceded it.
        self.voter.is_alarmed(now) && self.alarm_end(heard) <= self.voter.inputs.leader.alarm_until
    }

    /// When an alarm expires. Normal failure detection has noticed a real failure by then.
    fn alarm_end(&self, raised: Instant) -> Instant {
        raised + self.voter.config.silence_max + DEAD_AFTER_MIN
    }

    /// Whether this leader is cut off from the network, and a reachable voter could take over.
    #[cfg_attr(not(feature = "voter"), allow(dead_code))]
    pub(crate) const fn has_successor(&self) -> bool {
        matches!(&self.stage, VoterStage::Lead(lead) if lead.has_successor)
    }

    /// Sets whether this voter's disk is a clone of the leader's rather than the same device. It then
    /// never becomes a candidate.
    #[cfg_attr(not(feature = "voter"), allow(dead_code))]
    pub(crate) const fn set_disk_is_clone(&mut self, disk_is_clone: bool) {
        self.voter.inputs.fitness.disk_is_clone = disk_is_clone;
    }

    /// Lets other voters go first, so that two that cannot serve do not hand over to each other forever.
    #[cfg_attr(not(feature = "voter"), allow(dead_code))]
    pub(crate) const fn set_cannot_serve(&mut self, cannot_serve: bool) {
        self.voter.inputs.fitness.cannot_serve = cannot_serve;
    }

    /// Whether this voter would become a candidate if there were no leader, is not cut off, and can fence.
    pub(crate) fn is_willing(&self, now: Instant) -> bool {
        self.voter.inputs.fitness.can_take_over() && self.voter.holdoff.is_over(now)
    }

    /// Whether [`use_seat`](Self::use_seat) was called.
    #[cfg_attr(not(feature = "voter"), allow(dead_code))]
    pub(crate) const fn may_use_seat(&self) -> bool {
        self.voter.inputs.membership.may_use_seat
    }

    /// This node has reached another host's server, so the voter count of its last leadership is obsolete.
    pub(crate) const fn reached_server(&mut self) {
        self.voter.yielded.reached_others();
    }

    /// Reports that the server does not respond to pings. A server that yields announces it, so this is a
    /// new fault, and a change of leader may help again.
    pub(crate) fn server_is_silent(&mut self, now: Instant) {
        self.voter.yielded.network_changed(now);
    }

    /// Updates the state of the server that runs under this node's ballot.
    pub(crate) fn set_facts(&mut self, now: Instant, facts: LeaderFacts) {
        let before = core::mem::replace(&mut self.voter.inputs.server.facts, facts);
        if let (true, false, VoterStage::Lead(lead)) = (facts.serving, before.serving, &mut self.stage) {
            lead.begin_to_serve(now, &self.voter);
        }
        if facts.serving != before.serving {
            self.wake(now);
        }
    }

    /// Sets whether the server is off with no write outstanding, and the platform has stepped down.
    pub(crate) fn set_server_off(&mut self, now: Instant, off: bool) {
        if off {
            self.wake(now);
        }
        self.voter.inputs.server.is_off = off;
    }

    /// The ballot under which the server should run.
    pub(crate) const fn elected(&self) -> Option<Ballot> {
        match &self.stage {
            VoterStage::Lead(lead) => Some(lead.ballot),
            _ => None,
        }
    }

    /// Whether a successor has silenced this ballot, as the superblock says.
    pub(crate) fn is_replaced(&self, ballot: Ballot) -> bool {
        self.voter.seen.silent_up_to().covers(ballot)
    }

    /// The time after which no write of a fenced predecessor can land (A4).
    pub(crate) const fn settles_at(&self) -> Instant {
        self.voter.victims_quiet_at
    }

    /// Sets how long another voter's write may take. This node's W is the lower bound.
    pub(crate) fn set_others_write_time(&mut self, time: Duration) {
        self.voter.victims_write_time = time.max(self.voter.config.write_time_max);
    }

    /// Whether another host or an earlier start has written under this rid.
    pub(crate) fn is_rid_in_use(&self, supers: &SuperStore) -> bool {
        // The superblock cannot name this node before its first write to the region.
        let named = supers.view().and_then(|view| view.state.server);
        let is_named = named.is_some_and(|server| server.rid == self.voter.config.rid);
        self.voter.is_rid_in_use || (is_named && self.voter.published.write_nr.0 == 0)
    }

    /// The ballot of this node that is neither void nor stopped cleanly.
    pub(crate) const fn own(&self) -> Option<Ballot> {
        self.stage.ballot()
    }

    /// This node's ballot, once its claim was issued (R8).
    pub(crate) fn claimed(&self) -> Option<Ballot> {
        if self.stage.is_claimed() { self.own() } else { None }
    }

    pub(crate) const fn config(&self) -> &BaseConfig {
        &self.voter.config
    }

    /// Queues an event on behalf of the `Mount` or `Elector`.
    pub(crate) fn emit(&mut self, event: Event) {
        self.voter.emit(event);
    }

    /// The predecessors whose fence was confirmed before this node led.
    pub(crate) fn fenced_predecessors(&self) -> impl Iterator<Item = Rid> {
        let fenced = self
            .voter
            .victims
            .iter()
            .filter(|victim| victim.fence_confirmed() && victim.ballot.rid != self.voter.config.rid);
        fenced.map(|victim| victim.ballot.rid)
    }

    /// A predecessor whose failing fence has blocked this voter's last ballot, and is still needed.
    #[cfg(all(feature = "store", feature = "voter"))]
    pub(crate) fn unfenceable_predecessor(&self) -> Option<crate::format::LogEntry> {
        self.voter
            .victims
            .iter()
            .filter(|victim| victim.resists_fence() && victim.ballot.rid != self.voter.config.rid)
            .filter_map(|victim| self.voter.seen.log.of_rid(victim.ballot.rid))
            .find(|entry| !entry.fence_confirmed)
    }

    #[cfg(all(feature = "store", feature = "voter"))]
    pub(crate) fn log_entry(&self, rid: Rid) -> Option<crate::format::LogEntry> {
        self.voter.seen.log.of_rid(rid)
    }

    /// Whether this rid was seen to write in the region at `since` or later.
    pub(crate) fn wrote_since(&self, rid: Rid, since: Instant) -> bool {
        self.voter.seen.wrote_since(rid, since)
    }

    /// Ends any candidacy or leadership, because this node leaves.
    pub(crate) fn leave(&mut self, now: Instant) {
        self.voter.inputs.membership.is_leaving = true;
        self.set_wanted(now, false, None);
        self.resign(now);
    }

    /// Begins a clean stop if this node leads.
    pub fn resign(&mut self, now: Instant) {
        if matches!(self.stage, VoterStage::Lead(_)) {
            self.stop_leading(now);
        }
    }

    fn stop_leading(&mut self, now: Instant) {
        if let Some(ballot) = self.stage.ballot() {
            self.stage = self.voter.stop_leading(now, ballot, None);
            self.wake(now);
        }
    }

    /// Suspends this node's candidacies, because it won and could not serve. It still votes. The holdoff
    /// grows with each consecutive failure.
    pub(crate) fn leave_to_others(&mut self, now: Instant) {
        self.voter.holdoff.begin(now);
    }

    /// Whether this voter is no candidate for a while, because it has failed to serve.
    #[cfg_attr(not(feature = "voter"), allow(dead_code))]
    pub(crate) fn is_holding_off(&self, now: Instant) -> bool {
        self.voter.holdoff.is_pausing(now)
    }

    /// Whether this node has failed to serve, and other voters have not had their turn yet. They
    /// may need its vote.
    pub(crate) fn gives_others_a_turn(&self, now: Instant) -> bool {
        let holdoff = &self.voter.holdoff;
        let waits = matches!(self.stage, VoterStage::Stop(_)) || holdoff.is_pausing(now);
        waits && self.voter.has_active_peer(now)
    }

    /// Makes this node only vote from now on, because its server can never serve this volume.
    pub(crate) const fn only_vote(&mut self) {
        self.voter.holdoff.make_permanent();
    }

    /// Whether the device failed under the leader: its server stops answering at once.
    pub(crate) const fn is_disk_failing(&self) -> bool {
        self.voter.disk_failing
    }

    /// When the doorbell began to ring; `None` while it is quiet. During the ringing the server
    /// pings its voters and counts their answers.
    pub(crate) const fn bell_since(&self) -> Option<Instant> {
        match &self.stage {
            VoterStage::Lead(lead) => lead.bell_since,
            _ => None,
        }
    }

    /// Whether this node can neither stop cleanly nor void its ballot. The host must then remount with a
    /// fresh rid.
    pub(crate) const fn is_abandoned(&self) -> bool {
        matches!(self.stage, VoterStage::Abandoned(_))
    }

    /// Whether only the last reads and writes of a clean stop are left (R9).
    pub(crate) const fn is_stopping(&self) -> bool {
        matches!(self.stage, VoterStage::Stop(stop) if stop.drained)
    }

    /// Whether this voter takes no part and has no I/O outstanding.
    pub(crate) const fn is_off(&self) -> bool {
        matches!(
            (&self.stage, self.step),
            (VoterStage::Off | VoterStage::Abandoned(_), CycleStep::Pause(_))
        )
    }

    /// During a pre-vote: the votes for this voter, including its own, and the votes needed.
    pub(crate) fn votes_while_asking(&self) -> Option<(u16, u16)> {
        match &self.stage {
            VoterStage::PreVote(ask) if ask.votes > 0 => Some((ask.votes, self.voter.seen.quorum_count())),
            _ => None,
        }
    }

    /// Whether this voter waits only because its leader answers the doorbell, and is likely to be the
    /// next candidate: it can elect itself, or it takes turns with others while the network is down.
    #[cfg_attr(not(feature = "voter"), allow(dead_code))]
    pub(crate) fn stands_by_alone(&self) -> bool {
        matches!(&self.stage, VoterStage::PreVote(ask) if ask.is_outvoted())
            && (self.voter.seen.quorum_count() == 1 || self.voter.yielded.was_alone())
    }

    /// This voter has read in the client table that it was evicted.
    #[cfg_attr(not(feature = "voter"), allow(dead_code))]
    pub(crate) const fn note_eviction(&mut self) {
        let eviction = &mut self.voter.inputs.membership.eviction;
        if matches!(eviction, Eviction::None) {
            *eviction = Eviction::Noted;
        }
    }

    /// Whether this evicted voter should remount now; true only once. After a recent yield it waits,
    /// because a new mount would forget the yield, and depose the leader again.
    #[cfg_attr(not(feature = "voter"), allow(dead_code))]
    pub(crate) fn take_eviction(&mut self, now: Instant) -> bool {
        let eviction = &mut self.voter.inputs.membership.eviction;
        let is_due = match eviction {
            Eviction::None => false,
            Eviction::Noted => self.voter.yielded.is_stable(now),
            Eviction::PreventsCandidacy => true,
        };
        if is_due {
            *eviction = Eviction::None;
        }
        is_due
    }

    /// Handles the outcome of a fence request.
    pub(crate) fn handle_fence(&mut self, now: Instant, victim: Ballot, outcome: FenceOutcome) {
        self.stage.fence_answered(now, victim, outcome, &mut self.voter);
        if !self.voter.is_blocked_alone(now) {
            self.wake(now);
        }
    }

    /// Begins the next cycle when it is due, and reports an expired lease.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub fn poll(&mut self, now: Instant) {
        self.voter.medium.end_bus_pause_if_due(now);
        self.step_poll(now);
        if let VoterStage::Lead(lead) = &mut self.stage {
            lead.report_lease_expiry(now, &mut self.voter);
        }
    }

    /// The next predecessor to fence.
    pub(crate) fn poll_fence(&mut self, now: Instant) -> Option<FenceRequest> {
        self.stage.next_fence(now, &mut self.voter)
    }

    /// The next event to report.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.voter.next_event()
    }

    /// The latest time for the next call of [`poll`](Self::poll).
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let step_due = match self.step {
            CycleStep::Pause(at) | CycleStep::Hold(at) | CycleStep::Reread(at) => at,
            _ => Instant::NEVER,
        };
        step_due.min(self.voter.medium.bus_pause_ends()).if_ever()
    }
}
